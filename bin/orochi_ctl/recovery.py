"""Restores one node into a new directory, and recovers it in a server that no client and no other node can reach."""

import contextlib
import os
import re
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from .backup_config import BackupConfig
from .backup_source import SERVER_SETTINGS
from .catalog import TIMELINE_GAP, Backup, Catalog, Position
from .client import with_options
from .common import Failure, Json, retry
from .configuration import RECOVERY_DEFAULTS, configure
from .deployment import USER, environment_with
from .files import remove, walk
from .ownership import declared_location, tablespaces_of
from .programs import Instance, Programs, lock
from .progress import progress
from .repository import WITH_PARENT, Repository, major_version

#: The limit at the time of the restore point is unknown.
SPARE_PREPARED_TRANSACTIONS = 1000
PRIVATE_PORT = 5432
STOP_TIMEOUT = 120
#: No member has this number.
TABLESPACE_PREFIX = "orochi_0_"


class PrivateServer:
    """A child process with its own socket directory. Unless `settings` say otherwise, it neither listens on TCP nor archives."""

    def __init__(self, programs: Programs, data: Path, config_file: Path, settings: Json, access_rules: tuple[str, ...] = ()) -> None:
        self.programs, self.directory = programs, Path(tempfile.mkdtemp(prefix="orochi-"))
        (self.directory / "hba").write_text("\n".join(["local all all trust", *access_rules, ""]))
        self.settings = {
            "config_file": config_file, "data_directory": data, "hba_file": self.directory / "hba", "ident_file": "/dev/null",
            "external_pid_file": self.directory / "pid", "unix_socket_directories": self.directory, "listen_addresses": "", "port": PRIVATE_PORT, "ssl": "off",
            "logging_collector": "off", "log_destination": "stderr", "lc_messages": "C", "log_statement": "none", "shared_buffers": "128MB",
            "huge_pages": "off", "autovacuum": "off", "archive_command": "", "archive_library": "", "archive_cleanup_command": "", "recovery_end_command": "",
            "synchronous_standby_names": "", "primary_conninfo": "", "max_logical_replication_workers": 0, **settings}
        with (self.directory / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*WITH_PARENT, programs.bindir / "postgres", "-D", data, *(f"--{name}={value}" for name, value in self.settings.items())],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/", env=environment_with({}), pass_fds=programs.locks)

    def close(self) -> None:
        self.process.send_signal(signal.SIGINT)
        self.process.wait()
        remove(self.directory)

    def log_tail(self) -> str:
        with (self.directory / "log").open("rb") as log:
            log.seek(max(log.seek(0, 2) - 4000, 0))
            return "\n".join(log.read().decode(errors="replace").splitlines()[-12:])

    def await_ready(self) -> None:
        """Has no time limit: a recovery that cannot continue ends the server."""
        while self.process.poll() is None:
            with contextlib.suppress(FileNotFoundError):
                if Path(self.settings["data_directory"], "postmaster.pid").read_text().split()[-1:] == ["ready"]:
                    return
            time.sleep(0.2)
        raise Failure(f"the server in {self.settings['data_directory']} has stopped:\n{self.log_tail()}")

    def query(self, database: str, sql: str) -> Json:
        return self.programs.query(with_options("", {"host": self.directory, "port": self.settings["port"], "user": USER, "dbname": database}), sql)


def check_version(backups: list[Backup], bindir: Path) -> None:
    for backup in backups:
        if backup.source["major"] != major_version(bindir):
            raise Failure(f"the backup {backup.label} is of PostgreSQL {backup.source['major']}: use the orochi_ctl of that version")


def check_space(directory: Path, needed: int, hint: str) -> None:
    free = shutil.disk_usage(next(path for path in (directory, *directory.parents) if path.exists())).free
    if needed > free:
        raise Failure(f"the restore needs at least {needed >> 20} MB in {directory}, but {free >> 20} MB is free: add space, or {hint}")


class Recovery:
    """Use it as the servers' user. `data` must be a locked, empty directory."""

    def __init__(self, instance: Instance, position: Position, backup: Backup, config_file: Path | None) -> None:
        self.instance, self.data, self.position, self.backup = instance, instance.data, position, backup
        self.config_file = config_file or self.data / "postgresql.conf"
        instance.environment = environment_with({})

    def download(self, repository: Repository, tablespaces: dict[str, Path]) -> None:
        """The target is an LSN, because a name can be used again after a restore."""
        def state() -> str:
            size = sum(path.lstat().st_size for root in (self.data, *tablespaces.values()) for path in walk(root))
            return f"{min(100, 100 * size // self.backup.size)}% of {self.backup.size >> 20} MB"

        position = self.position
        with progress(f"node {position.node}: download the backup {position.label}", state):
            repository.run("restore", f"--stanza={position.stanza}", f"--pg1-path={self.data}", f"--set={position.label}", "--type=lsn",
                           f"--target={position.lsn}", "--target-exclusive", f"--target-timeline={position.timeline}", "--target-action=promote",
                           *(f"--tablespace-map={oid}={path}" for oid, path in tablespaces.items()),
                           # For one that was created as the backup began.
                           f"--tablespace-map-all={self.data}.tablespaces-{time.time_ns()}")

    @contextlib.contextmanager
    def reserving_timelines(self, last: int) -> Iterator[None]:
        """Recovery ends on the first later timeline that has no history file."""
        files = [self.data / f"pg_wal/{timeline:08X}.history" for timeline in range(self.position.timeline + 1, last + 1)]
        for file in files:
            file.touch()
        yield
        for file in files:
            remove(file)

    def replay(self, statements: str = "") -> None:
        """Recovers to the point, begins a new timeline, runs the statements, and shuts down. The new WAL waits for the archiver of the next start.

        Without background workers, nothing acts on the outside world. With hot_standby, PostgreSQL 15 can fail at a timeline switch with prepared transactions.
        """
        libraries = [name for name in self.instance.setting(self.config_file, "shared_preload_libraries").split(",") if "orochi" not in name]
        prepared = int(self.instance.control_data()["max_prepared_xacts setting"]) + SPARE_PREPARED_TRANSACTIONS
        settings = {"shared_preload_libraries": ",".join(libraries), "max_worker_processes": 0, "hot_standby": "off", "archive_mode": "on",
                    "max_prepared_transactions": prepared, "recovery_min_apply_delay": 0, "recovery_prefetch": "off"}
        with contextlib.closing(PrivateServer(self.instance, self.data, self.config_file, settings)) as server, \
                progress(f"node {self.position.node}: replay the WAL up to {self.position.lsn}",
                         lambda: "".join(re.findall(r'restored log file "\w+"', server.log_tail())[-1:])):
            server.await_ready()
            server.query("template1", f"SET default_transaction_read_only = off; {statements}")
        if self.instance.control_data()["Database cluster state"] != "shut down":
            raise Failure(f"the server in {self.data} did not shut down cleanly after its recovery")
        # The archive has the whole segment, and may have a different partial one from a failover.
        for status in self.data.glob("pg_wal/archive_status/*.partial.ready"):
            status.rename(status.with_suffix(".done"))
        own = SERVER_SETTINGS if self.backup.source["deployment"] else ()
        configure(self.data / "postgresql.auto.conf", dict.fromkeys([*RECOVERY_DEFAULTS, "restore_command", *own]))
        remove(self.data / "postmaster.opts")

    @contextlib.contextmanager
    def read_only_server(self) -> Iterator[PrivateServer]:
        """Makes the directory a standby without a primary, on which Orochi runs no jobs and deletes no objects."""
        (self.data / "standby.signal").touch()
        settings = {"hot_standby": "on", "archive_mode": "off", "restore_command": "", "orochi.http_port": 0,
                    "max_prepared_transactions": self.instance.control_data()["max_prepared_xacts setting"]}
        with contextlib.closing(PrivateServer(self.instance, self.data, self.config_file, settings)) as server:
            server.await_ready()
            yield server


def kept_suffix() -> str:
    return time.strftime("before-restore-%Y%m%d-%H%M%S")


def check_replaceable(data: Path) -> None:
    if data.is_symlink() or os.path.ismount(data):
        raise Failure(f"cannot replace {data}, which is a mount point or a symbolic link: mount or link its parent instead")


def staged(data: Path) -> Path:
    """Where the replacement of a data directory is built."""
    return data.with_name(f"{data.name}.restoring")


def discard_staged(data: Path) -> None:
    if staged(data).exists():
        os.close(retry("the programs of an earlier restore", STOP_TIMEOUT, lambda: lock(staged(data))))
        for location in tablespaces_of(staged(data)).values():
            if location.name.startswith(TABLESPACE_PREFIX):
                remove(location)
        remove(staged(data))


def stage(config: BackupConfig, position: Position, backup: Backup, data: Path, config_file: Path | None, bindir: Path, settings: Json,
          statements: str = "") -> None:
    """Builds `staged(data)`. Each tablespace gets a new subdirectory of its location, as in a clone."""
    discard_staged(data)
    staged(data).mkdir(parents=True)
    recovery = Recovery(Instance(staged(data), bindir), position, backup, config_file)
    tablespaces = {oid: declared_location(path) / f"{TABLESPACE_PREFIX}{secrets.token_hex(6)}" for oid, path in backup.source["tablespaces"].items()}
    try:
        with Repository.temporary(config) as repository:
            recovery.download(repository, tablespaces)
            with recovery.reserving_timelines(Catalog(repository.stanzas()).newest_timeline(position.stanza) + TIMELINE_GAP):
                recovery.replay(statements)
        configure(staged(data) / "postgresql.auto.conf", settings)
    finally:
        os.close(recovery.instance.locks.pop())
