"""Upgrades one data directory with pg_upgrade. Use this module as the servers' user."""

import contextlib
import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .backup_config import COPY_FILE, STATUS_FILE
from .common import Failure, Json, quote, retry
from .configuration import CONFIGURATION_FILES, configure
from .deployment import USER, Deployment, Server, environment_with
from .files import copy, remove, sync
from .members import CLUSTER
from .ownership import check_stopped, tablespaces_of
from .programs import Instance, Programs, lock
from .recovery import STOP_TIMEOUT, PrivateServer
from .repository import WITH_PARENT, major_version

#: The identifiers of Orochi's distributed transactions, as a regular expression.
DISTRIBUTED_GID = "^orochi_[0-9]+_[0-9a-f]{32}(_[0-9]+)?$"
FOREIGN_PREPARED = f"SELECT coalesce(json_agg(gid ORDER BY prepared), '[]') FROM pg_prepared_xacts WHERE gid !~ '{DISTRIBUTED_GID}'"
TRANSACTIONS = f"""SELECT json_build_object('foreign_prepared', ({FOREIGN_PREPARED}),
    'committed', (SELECT coalesce(json_agg(name), '[]') FROM orochi_internal.distributed_transaction WHERE is_committed))"""
PREPARED = "SELECT json_build_object('gids', coalesce(json_agg(gid ORDER BY prepared), '[]')) FROM pg_prepared_xacts"
#: These refer to standbys and slots that the new cluster does not have.
REPLICATION_SETTINGS = ("synchronous_standby_names", "synchronized_standby_slots", "primary_conninfo", "primary_slot_name")
#: Until backup setup has added the new cluster to the repository. Turning archive_mode on later would need a restart.
SUSPENDED_ARCHIVING = {"archive_mode": "on", "archive_command": "true"}
#: For the servers that pg_upgrade starts. They do not archive, and wait for no standby.
PG_UPGRADE_SETTINGS = {
    "ident_file": "/dev/null", "ssl": "off", "logging_collector": "off", "log_destination": "stderr", "log_statement": "none", "shared_buffers": "128MB",
    "huge_pages": "off", "archive_command": "", "archive_library": "", "synchronous_standby_names": "", "default_transaction_read_only": "off",
    "orochi.http_port": "0"}
REPORT_FILE = re.compile(r"/[^\s\"]*/pg_upgrade_output\.d/[^\s\"]+")


def staged(server: Server) -> Path:
    """Where the new data directory is built."""
    return server.data.with_suffix(".upgrading")


def explain_failure(output: str) -> str:
    """pg_upgrade's last lines, and those of the files that they refer to."""
    lines = [line.rstrip() for line in output.splitlines() if line.strip() and not line.endswith(" ok")][-12:]
    for file in map(Path, dict.fromkeys(REPORT_FILE.findall(output))):
        if file.is_file():
            lines += [f"{file.name}:", *file.read_text(errors="replace").splitlines()[-12:]]
    return "\n    ".join(["", *lines])


class OldServer:
    """A server of the old major version."""

    def __init__(self, deployment: Deployment, server: Server, old_bindir: Path, new_bindir: Path) -> None:
        self.deployment = deployment
        self.server = server
        self.old_bindir = old_bindir
        self.new_bindir = new_bindir

    def private_server(self) -> contextlib.closing[PrivateServer]:
        """Without Orochi and background workers, nothing changes the data. Its shutdown is clean, which pg_upgrade requires."""
        data = self.server.data
        retry("the programs of an earlier upgrade", STOP_TIMEOUT, lambda: check_stopped(data))
        instance = Instance(data, self.old_bindir)
        os.close(instance.locks.pop())
        instance.environment = environment_with({})
        libraries = [name for name in instance.setting(self.server.config_file, "shared_preload_libraries").split(",") if "orochi" not in name]
        settings = {"shared_preload_libraries": ",".join(libraries), "max_worker_processes": 0,
                    "max_prepared_transactions": instance.control_data()["max_prepared_xacts setting"]}
        return contextlib.closing(PrivateServer(instance, data, self.server.config_file, settings))

    def describe(self) -> Json:
        """What `find_outcome` needs to know about the stopped server."""
        data = self.server.data
        peers = json.loads((data / CLUSTER / "peers.json").read_text())
        is_standby = (data / "standby.signal").exists()
        description = {**self.server.address._asdict(), "peers": peers, "is_standby": is_standby, "foreign_prepared": [], "committed": []}
        if peers["node"] is not None and not is_standby:
            with self.private_server() as server:
                server.await_ready()
                description |= server.query(self.deployment.topology.database, TRANSACTIONS)
        return description

    def finish_transactions(self, committed: set[str]) -> int:
        """Resolves the distributed transactions that the shutdown has interrupted, and returns their number.

        This is the rule of the extension's own recovery: a transaction has committed exactly if its coordinator has its commit record.
        All coordinators are stopped, so no record can appear later.
        """
        if not any((self.server.data / "pg_twophase").iterdir()):
            return 0
        database = self.deployment.topology.database
        with self.private_server() as server:
            server.await_ready()
            gids = server.query(database, PREPARED)["gids"]
            statements = [f"{'COMMIT' if gid in committed else 'ROLLBACK'} PREPARED E{quote(gid)};" for gid in gids]
            server.query(database, "SET default_transaction_read_only = off; " + "\n".join(statements))
        return len(gids)

    def new_tablespace_directories(self) -> list[Path]:
        pattern = f"PG_{major_version(self.new_bindir)}_*"
        return [directory for location in tablespaces_of(self.server.data).values() for directory in location.glob(pattern)]

    def await_programs(self, directories: dict[Path, Path]) -> None:
        """Stops the servers of a killed pg_upgrade, given as data and bin directories. All its processes have inherited the lock."""
        def attempt() -> None:
            for data, bindir in directories.items():
                with contextlib.suppress(Failure):
                    Programs(bindir).run("pg_ctl", "stop", "-D", data, "--mode=fast")
            os.close(lock(staged(self.server)))

        retry("the programs of an earlier upgrade", STOP_TIMEOUT, attempt)

    def discard_check(self) -> None:
        """The old server may be running."""
        if staged(self.server).exists():
            self.await_programs({staged(self.server): self.new_bindir})
            remove(staged(self.server))

    def discard_upgrade(self) -> None:
        """Makes the old data directory usable again. Its unit must be stopped. Linked files are intact, because the new server has never run on them."""
        if not staged(self.server).exists():
            return
        self.await_programs({staged(self.server): self.new_bindir, self.server.data: self.old_bindir})
        disabled = self.server.data / "global/pg_control.old"
        if disabled.exists():
            disabled.rename(disabled.with_suffix(""))
            sync(disabled.parent)
        for directory in self.new_tablespace_directories():
            remove(directory)
        remove(staged(self.server))

    def create_new_directory(self, new: Instance, has_backups: bool) -> None:
        control = Programs(self.old_bindir, environment_with({"LC_ALL": "C"})).run("pg_controldata", self.server.data)
        options = [f"--wal-segsize={int(re.findall(r'Bytes per WAL segment: *([0-9]+)', control)[0]) >> 20}"]
        if not re.search(r"Data page checksum version: *0", control):
            options.append("--data-checksums")
        elif major_version(self.new_bindir) >= 18:
            options.append("--no-data-checksums")
        new.run("initdb", "-D", new.data, "-U", USER, "--auth=peer", "--encoding=UTF8", f"--locale={self.deployment.topology.locale}", "--no-sync", *options)
        for name in CONFIGURATION_FILES:
            remove(new.data / name)
        for name in "postgresql.auto.conf", STATUS_FILE, COPY_FILE:
            remove(new.data / name)
            copy(self.server.data / name, new.data / name)
        configure(new.data / "postgresql.auto.conf", dict.fromkeys(REPLICATION_SETTINGS) | (SUSPENDED_ARCHIVING if has_backups else {}))

    @contextlib.contextmanager
    def new_directory(self, has_backups: bool) -> Iterator[Instance]:
        staged(self.server).mkdir()
        sync(self.server.data.parent)
        new = Instance(staged(self.server), self.new_bindir)
        new.environment = environment_with({})
        try:
            self.create_new_directory(new, has_backups)
            yield new
        finally:
            os.close(new.locks.pop())

    def run_pg_upgrade(self, new: Instance, *options: str) -> None:
        with tempfile.TemporaryDirectory(prefix="orochi-") as scratch:
            Path(scratch, "hba").write_text("local all all trust\n")
            settings = {"config_file": self.server.config_file, "hba_file": f"{scratch}/hba", "external_pid_file": f"{scratch}/pid", **PG_UPGRADE_SETTINGS}
            server_options = " ".join(f"-c {name}={value}" for name, value in settings.items())
            command = [*WITH_PARENT, str(self.new_bindir / "pg_upgrade"), f"--old-bindir={self.old_bindir}", f"--old-datadir={self.server.data}",
                       f"--new-datadir={new.data}", f"--username={USER}", f"--socketdir={scratch}", f"--old-options={server_options}",
                       f"--new-options={server_options}", f"--jobs={len(os.sched_getaffinity(0))}", *options]
            done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace",
                                  cwd=scratch, env=environment_with({"LC_ALL": "C"}), pass_fds=new.locks)
        if done.returncode != 0:
            raise Failure(f"pg_upgrade failed for {self.server.address}:{explain_failure(done.stdout)}")
