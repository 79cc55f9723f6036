"""Restores a server that was set up by hand. The old server runs until the new data is ready, and an interrupted command starts from the beginning.

If it is a node of a cluster, the command runs on the machine of each node.
"""

import argparse
import contextlib
import os
from dataclasses import replace
from pathlib import Path

from . import backup_unit, preflight, replacement
from .account import as_server_user
from .backup_config import BackupConfig
from .backup_setup import BackupSetup, check_unit
from .backup_source import SERVER_SETTINGS, Source, peer_conninfo, peer_programs
from .backup_verify import external_config_file
from .catalog import Position
from .client import QUERY_TIMEOUT
from .common import Failure, Json, perform, quote, retry, say
from .configuration import CONFIGURATION_FILES, read_settings
from .deployment import ETC, address_of
from .files import entries, read_json, remove, sync, write
from .generations import DISABLED_SETTINGS, new_generation
from .members import CLUSTER, DESCRIBE
from .ownership import check_stopped
from .programs import lock, run
from .progress import confirm, progress
from .recovery import (
    NODES,
    READ_WRITE,
    Destination,
    check_replaceable,
    check_space,
    check_version,
    discard_staged,
    has_ample_space,
    kept_suffix,
    stage,
    staged,
)
from .repository import local_socket
from .restore_cluster import RESUME
from .restore_target import History, report_completion
from .setup import make_directory

DEPLOYMENT_OPTIONS = ("password_file", "tls_cert", "tls_key", "tls_ca", "no_tls", "data_root", "memory", "set", "unset", "allow", "port",
                      "disable_debian_cluster", "start_over")
#: They name the old standbys and the old primary.
REPLICATION_SETTINGS = ("primary_conninfo", "primary_slot_name", "synchronous_standby_names", "synchronized_standby_slots")
SWITCH_WAL = "SELECT json_build_object('file', pg_walfile_name(pg_switch_wal()))"
IS_QUEUED = "SELECT json_build_object('is_queued', (pg_stat_file('pg_wal/archive_status/' || :'file' || '.ready', true)).size IS NOT NULL)"
#: Seconds for which a restore to a moment waits for the old server's last WAL.
ARCHIVE_TIMEOUT = 30


class StandaloneRestore:
    def __init__(self, history: History, options: argparse.Namespace) -> None:
        if given := [name for name in DEPLOYMENT_OPTIONS if getattr(options, name)]:
            raise Failure(f"--{given[0].replace('_', '-')} does not apply to a standalone server")
        self.history = history
        self.options = options
        self.data = Path(history.config.standalone["data"])
        self.unit = history.config.standalone["unit"]
        self.kept = self.data.with_name(f"{self.data.name}.{kept_suffix()}")
        self.point = history.choose(options.point, options.time)
        self.hosts = options.machines.split(",") if options.machines else []
        self.position = self.own_position()
        self.backup = history.catalog.backup_for(self.position)
        self.config = replace(history.config, standalone=history.config.standalone | {"database": self.backup.source["database"]})
        self.source = Source(self.config, options)
        self.deletes_first = options.delete_old_data and not has_ample_space(self.data.parent, self.backup)

    def own_position(self) -> Position:
        positions = self.point.positions
        if self.hosts:
            host = preflight.own_host(self.hosts, self.options.host)
            if len(self.hosts) != len(positions) or host not in self.hosts:
                raise Failure(f"{self.point} has {len(positions)} nodes: pass that many --machines, including this one")
            return positions[self.hosts.index(host)]
        if self.options.host:
            raise Failure("--host needs --machines")
        node = read_json(self.data / CLUSTER / "peers.json").get("node")
        for position in positions:
            if len(positions) == 1 or position.node == node:
                return position
        raise Failure(f"{self.point} has {len(positions)} nodes: pass their machines as --machines, in the order of the nodes")

    def check(self) -> None:
        data = self.data
        if self.backup.source["deployment"]:
            raise Failure("these are the backups of a deployment: omit -D and --unit")
        if entries(data) and not ((data / "PG_VERSION").exists() or (data / "base").is_dir() and (data / "pg_xact").is_dir()):
            raise Failure(f"{data} is not a data directory")
        check_version([self.backup], self.options.bindir)
        check_unit(self.unit)
        check_replaceable(data)
        self.history.check_reachable(self.point)
        self.check_cluster_stopped(data)
        if not (self.options.delete_old_data or staged(data).exists()):
            check_space(data.parent, self.backup.size, "pass --delete-old-data")

    def check_cluster_stopped(self, directory: Path) -> None:
        """resume_node() would put the restored node into the old cluster. A restored server does not answer until all nodes are resumed."""
        own = read_json(self.data / CLUSTER / "member.json").get("member")
        for peer in read_json(directory / CLUSTER / "peers.json").get("members", []):
            answer: Json = {}
            with as_server_user(), contextlib.suppress(Failure):
                answer = peer_programs(self.options.bindir).query(peer_conninfo(directory, peer), DESCRIBE, QUERY_TIMEOUT)
            if answer and answer["member"] != own:
                raise Failure(f"{address_of(peer)} of the old cluster is running: stop all its nodes, standbys and witnesses first")

    def summary(self) -> str:
        if self.options.copy:
            effect = f"This creates a copy of {self.point}. The original and its backups stay as they are."
        else:
            effect = f"This returns to {self.point}, and undoes all later changes. The original cannot start again, also if it is on another machine."
        return f"{effect}\nIt stops {self.unit}, and " + (f"DELETES {self.data}." if self.options.delete_old_data else f"moves {self.data} to {self.kept}.")

    def archive_last_wal(self) -> None:
        """The moment may be in the segment that the old server is still writing."""
        def check_archived() -> None:
            if self.source.query(self.data, IS_QUEUED, file=file)["is_queued"]:
                raise Failure(f"{file} is not archived")

        try:
            with as_server_user():
                file = self.source.query(self.data, SWITCH_WAL)["file"]
                retry("the archiver", ARCHIVE_TIMEOUT, check_archived)
        except Failure as failure:
            say(f"warning: the old server's last changes cannot be restored: {failure}")

    def stop(self) -> None:
        say(f"stop {self.unit}")
        stops_backups = backup_unit.UNIT.exists() and not self.options.copy
        run("systemctl", "stop", "--", self.unit, *[backup_unit.UNIT.name] * stops_backups)
        check_stopped(self.data)

    def destination(self) -> Destination:
        """Archiving begins with the new generation."""
        settings: Json = dict.fromkeys(REPLICATION_SETTINGS)
        if self.hosts or self.options.copy:
            # The address belongs to this server, not to the original.
            own = {name: value for _, name, value in read_settings(self.data / "postgresql.auto.conf") if name in SERVER_SETTINGS}
            settings = dict.fromkeys(["orochi.advertise_host", "orochi.machine"]) | own | settings
        return Destination(self.data, external_config_file(self.data), self.options.bindir, self.options.copy, settings | DISABLED_SETTINGS)

    def own_configuration(self) -> dict[str, str]:
        """A copy keeps the port and the access rules of the server that it replaces."""
        files = [self.data / name for name in CONFIGURATION_FILES] if self.options.copy else []
        with as_server_user():
            return {file.name: file.read_text(errors="surrogateescape") for file in files if file.exists()}

    def recover(self) -> None:
        destination = self.destination()
        own_files = self.own_configuration()
        if self.deletes_first:
            self.history.check_checksums(self.point)
            self.stop()
        with as_server_user():
            if self.deletes_first and self.data.exists():
                remove(self.data.rename(self.kept))
            try:
                stage(self.config, self.point, self.position, self.backup, destination)
                for name, text in own_files.items():
                    write(staged(self.data) / name, text)
                if not self.options.copy:
                    self.check_cluster_stopped(staged(self.data))
                elif (staged(self.data) / CLUSTER / "member.json").exists() and not self.hosts:
                    raise Failure("the original belongs to a cluster: pass the machines of the copy's nodes as --machines")
            except Failure:
                discard_staged(self.data)
                raise

    def replace_data(self) -> None:
        if not self.options.copy:
            may_leave_out = not self.history.is_own or (self.data / CLUSTER / "member.json").exists()
            replacement.mark_replaced(self.config, self.history.lineage[-1], [self.data], self.options.timeout, may_leave_out)
        self.stop()
        with as_server_user():
            if os.path.lexists(self.data):
                self.data.rename(self.kept)
            staged(self.data).rename(self.data)
            sync(self.data.parent)
        run("systemctl", "start", "--", self.unit)

    def resume_node(self) -> None:
        """With the addresses of all nodes given, a restored node never looks for the old cluster."""
        membership = self.data / CLUSTER / "pgsql_tmp.original"
        if not (self.data / CLUSTER / "member.json").exists() and not self.source.query(self.data, NODES).get("count"):
            return
        if not membership.exists():
            port = local_socket(self.data)[1]
            for position, host in zip(self.point.positions, self.hosts, strict=False):
                self.source.query(self.data, f"{READ_WRITE} SELECT orochi.update_node({position.node}, E{quote(host)}, {port})")
        status = self.source.query(self.data, READ_WRITE + RESUME, self.options.timeout)["status"]
        if not status.endswith("is active"):
            raise Failure(f"{status}: run this command on the machine of each node")

    def start_backups(self) -> None:
        config = replace(self.config, generation=new_generation(), ancestors=self.history.lineage)
        setup = BackupSetup(config, BackupConfig.find(), argparse.Namespace(**vars(self.options), force=False))
        if not setup.leads():
            setup.config = retry("the backups of the first node", self.options.timeout, setup.config_of_first_node)
        perform(setup.steps(), dry_run=False)

    def run(self) -> None:
        options = self.options
        self.check()
        if options.dry_run:
            print(self.summary())
            return
        confirm(self.summary(), options)
        make_directory(ETC)
        lock(ETC)
        if not (options.copy or self.history.is_own):
            replacement.refuse_if_running(self.config, self.history.lineage[-1])
        if not self.point.name and self.history.is_own and not options.copy and replacement.is_running(self.data):
            self.archive_last_wal()
        self.recover()
        self.replace_data()
        with as_server_user(), progress(f"start {self.unit}"):
            retry(f"the server (see journalctl -u {self.unit})", options.timeout, self.resume_node)
        say("the restored data is available")
        if options.delete_old_data:
            with as_server_user():
                remove(self.kept)
        elif self.kept.exists():
            say(f"the old data is in {self.kept}: delete it when you no longer need it")
        try:
            if not options.copy:
                self.start_backups()
        except (Failure, OSError, KeyboardInterrupt):
            say("the restored data has no backup yet: run orochi_ctl backup setup")
            raise
        report_completion(self.point, options.copy)
