"""Restores one node into a new directory, and recovers it in a server that no client and no other node can reach."""

import contextlib
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timezone
from pathlib import Path

from . import quarantine
from .backup_config import COPY_FILE, DISCARDED_FILE, STATUS_FILE, BackupConfig
from .catalog import Backup, Point, Position
from .client import with_options
from .common import Failure, Json, retry, say
from .configuration import RECOVERY_DEFAULTS, configure
from .deployment import USER, environment_with
from .files import remove, walk, write
from .generations import DISABLED_SETTINGS
from .members import EXPECTED
from .ownership import declared_location, tablespaces_of
from .programs import Instance, Programs, lock
from .progress import progress
from .repository import WITH_PARENT, Repository, major_version
from .wal import fork_points
from .wal_chain import WalArchive

#: The limit at the time of the restore point is unknown.
SPARE_PREPARED_TRANSACTIONS = 1000
PRIVATE_PORT = 5432
STOP_TIMEOUT = 120
RECOVERY_MARGIN = 1 << 30
#: No member has this number.
TABLESPACE_PREFIX = "orochi_0_"
END_OF_WAL = "recovery ended before configured recovery target was reached"
READ_WRITE = "SET default_transaction_read_only = off; "
DATABASES = "SELECT json_object_agg(datname, true) FROM pg_database WHERE datallowconn AND datconnlimit <> -2"
#: The nodes that the distributed database knows, if it has ever been part of a cluster.
NODES = """SELECT $$SELECT json_build_object('count', count(DISTINCT member->>'node'))
        FROM orochi_internal.node_identity, json_array_elements(record::json->'peers'->'members') member$$
    WHERE to_regclass('orochi_internal.node_identity') IS NOT NULL \\gexec"""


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


def free_space(directory: Path) -> int:
    return shutil.disk_usage(next(path for path in (directory, *directory.parents) if path.exists())).free


def has_ample_space(directory: Path, backup: Backup) -> bool:
    """Whether a recovery fits next to the old data, with the WAL and the growth since its backup."""
    return free_space(directory) > 2 * backup.size + RECOVERY_MARGIN


def check_space(directory: Path, needed: int, hint: str) -> None:
    free = free_space(directory)
    if needed > free:
        raise Failure(f"the restore needs at least {needed >> 20} MB in {directory}, but {free >> 20} MB is free: add space, or {hint}")


class Recovery:
    """Use it as the servers' user. `data` must be a locked, empty directory."""

    def __init__(self, instance: Instance, point: Point, position: Position, backup: Backup, config_file: Path | None) -> None:
        self.instance = instance
        self.data = instance.data
        self.point = point
        self.position = position
        self.backup = backup
        self.config_file = config_file or self.data / "postgresql.conf"
        #: For a moment: the LSN up to which the archive had WAL before the recovery began.
        self.archive_end = 0
        self.is_at_end_of_archive = False
        instance.environment = environment_with({})

    def target_options(self) -> list[str]:
        """The target of a restore point is its LSN, because a name can be used again after a restore."""
        if self.point.name:
            return ["--type=lsn", f"--target={self.position.lsn}", "--target-exclusive"]
        return ["--type=time", f"--target={datetime.fromtimestamp(self.point.time, timezone.utc):%Y-%m-%d %H:%M:%S.%f}+00"]  # noqa: UP017

    def download(self, repository: Repository, tablespaces: dict[str, Path]) -> None:
        def state() -> str:
            size = sum(path.lstat().st_size for root in (self.data, *tablespaces.values()) for path in walk(root))
            return f"{min(100, 100 * size // self.backup.size)}% of {self.backup.size >> 20} MB"

        position = self.position
        if not self.point.name:
            self.archive_end = WalArchive(repository, position.stanza).chain_end(self.backup, position.timeline)
        with progress(f"node {position.node}: download the backup {position.label}", state):
            repository.run("restore", f"--stanza={position.stanza}", f"--pg1-path={self.data}", f"--set={position.label}", *self.target_options(),
                           f"--target-timeline={position.timeline}", "--target-action=promote",
                           *(f"--tablespace-map={oid}={path}" for oid, path in tablespaces.items()),
                           # For one that was created as the backup began.
                           f"--tablespace-map-all={self.data}.tablespaces-{time.time_ns()}")

    def start_replay(self, target: Json) -> PrivateServer:
        """Without background workers, nothing acts on the outside world.

        With hot_standby, PostgreSQL 15 can fail at a timeline switch with prepared transactions.
        """
        libraries = [name for name in self.instance.setting(self.config_file, "shared_preload_libraries").split(",") if "orochi" not in name]
        prepared = int(self.instance.control_data()["max_prepared_xacts setting"]) + SPARE_PREPARED_TRANSACTIONS
        settings = {"shared_preload_libraries": ",".join(libraries), "max_worker_processes": 0, "hot_standby": "off", "archive_mode": "on",
                    "max_prepared_transactions": prepared, "recovery_min_apply_delay": 0, "recovery_prefetch": "off"}
        server = PrivateServer(self.instance, self.data, self.config_file, settings | target)
        try:
            with progress(f"node {self.position.node}: replay the WAL up to {self.position.lsn or self.point}",
                          lambda: "".join(re.findall(r'restored log file "\w+"', server.log_tail())[-1:])):
                server.await_ready()
        except BaseException:
            server.close()
            raise
        return server

    def recovered_server(self) -> PrivateServer:
        """PostgreSQL reaches a time only if a later commit is archived. Otherwise the end of the archive has the state of that time, as far as it is known."""
        try:
            return self.start_replay({})
        except Failure as failure:
            if self.point.name or END_OF_WAL not in str(failure):
                raise
            last = re.findall(r"last completed transaction was at log time (.*)", str(failure))
            say(f"the archive has no commit after {last[-1] if last else 'the backup ' + self.backup.label}")
            self.is_at_end_of_archive = True
        return self.start_replay({"recovery_target_time": ""})

    def check_moment(self, server: PrivateServer) -> None:
        if server.query(self.backup.source["database"], NODES).get("count", 0) > 1:
            raise Failure(f"the cluster had several nodes at that time, so {self.point} is not consistent: pass --point")
        if not self.is_at_end_of_archive:
            return
        # PostgreSQL takes a failed download for the end of the archive.
        history = max(self.data.glob("pg_wal/*.history")).read_text()
        if max(fork_points(history).values()) < self.archive_end - self.backup.segment_size:
            raise Failure("the recovery has ended before the end of the archive: check the repository, and repeat the command")

    def replay(self, statements: str = "", in_each_database: str = "") -> None:
        """Recovers to the target, begins a new timeline, runs the statements, and shuts down. The new WAL waits for the archiver of the next start."""
        with contextlib.closing(self.recovered_server()) as server:
            if not self.point.name:
                self.check_moment(server)
            server.query("template1", READ_WRITE + statements)
            for database in server.query("template1", DATABASES) if in_each_database else []:
                server.query(database, READ_WRITE + in_each_database)
        if self.instance.control_data()["Database cluster state"] != "shut down":
            raise Failure(f"the server in {self.data} did not shut down cleanly after its recovery")
        configure(self.data / "postgresql.auto.conf", dict.fromkeys([*RECOVERY_DEFAULTS, "restore_command"]))
        for name in "postmaster.opts", DISCARDED_FILE:
            remove(self.data / name)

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


@dataclass
class Destination:
    """The server that a restored node becomes."""

    data: Path
    #: None if it is in the data directory.
    config_file: Path | None
    bindir: Path
    is_copy: bool
    #: For postgresql.auto.conf. None removes a setting.
    settings: Json
    statements: str = ""


def isolate_copy(data: Path, config: BackupConfig) -> None:
    configure(data / "postgresql.auto.conf", DISABLED_SETTINGS | quarantine.SETTINGS)
    remove(data / STATUS_FILE)
    write(data / COPY_FILE, json.dumps({"repository": config.repository}))


def stage(config: BackupConfig, point: Point, position: Position, backup: Backup, destination: Destination) -> None:
    """Builds `staged(destination.data)`. Each tablespace gets a new subdirectory of its location, as in a clone."""
    discard_staged(destination.data)
    data = staged(destination.data)
    data.mkdir(parents=True)
    recovery = Recovery(Instance(data, destination.bindir), point, position, backup, destination.config_file)
    tablespaces = {oid: declared_location(path) / f"{TABLESPACE_PREFIX}{secrets.token_hex(6)}" for oid, path in backup.source["tablespaces"].items()}
    try:
        with Repository.temporary(config) as repository:
            recovery.download(repository, tablespaces)
            recovery.replay(destination.statements, quarantine.PAUSE if destination.is_copy else "")
        configure(data / "postgresql.auto.conf", destination.settings)
        # The backup may be older than the cluster.
        if len(point.positions) > 1:
            write(data / EXPECTED, "")
        if destination.is_copy:
            isolate_copy(data, config)
    finally:
        os.close(recovery.instance.locks.pop())
