"""The commands backup setup and backup disable, which run on one machine and change all. Every step can be repeated."""

import argparse
import contextlib
import json
import math
import shlex
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from . import backup_unit, preflight, shared
from .account import as_server_user
from .backup import SCHEDULE_POINTS, await_first_point
from .backup_config import BACKUP_FILE, COPY_FILE, STATUS_FILE, BackupConfig
from .backup_source import Source, stanza_lock
from .backup_status import write_disabled_status
from .catalog import SCHEDULED_PREFIX, SETUP_PREFIX, Catalog
from .common import Failure, Json, Step, perform, quote, retry, say
from .configuration import configure
from .credentials import admitted_hosts
from .deployment import ETC, address_of, install
from .files import read_json, remove
from .generations import DISABLED_SETTINGS, archive_settings, generation_of_command, generation_of_stanza, new_generation, stanza_of, system_of_stanza
from .programs import lock, run
from .progress import confirm
from .remote import Machines
from .replacement import is_running
from .repository import Repository, check_pgbackrest
from .restart import restart
from .setup import make_directory

#: archive_command reads as "(disabled)" while archive_mode is off.
SERVER_STATE = f"""SELECT json_build_object('is_archiving', current_setting('archive_mode') <> 'off', 'wal_level', current_setting('wal_level'),
    'archiver', current_setting('archive_library') || replace(current_setting('archive_command'), '(disabled)', ''),
    'has_extension', to_regclass('orochi.restore_points') IS NOT NULL, 'has_unit', (pg_stat_file('{backup_unit.UNIT}', true)).size > 0,
    'has_bucket', current_setting('orochi.s3_bucket', true) <> '', 'copy', pg_read_file('{COPY_FILE}', 0, 10000, true)::json)"""
FIRST_NODE_CONFIG = f"""SELECT json_build_object('archiver', current_setting('archive_command'),
    'config', nullif(pg_read_file('{ETC / BACKUP_FILE}', 0, 10000000, true), '')::json)"""
#: The table has every name that was ever used, also after a restore or pg_upgrade.
KNOWN_POINTS = """SELECT json_object_agg(name, true) FROM orochi_internal.restore_point WHERE name IN (SELECT json_array_elements_text(:'names'))"""
UNSCHEDULE_POINTS = "SELECT json_build_object('jobs', count(orochi.delete_job(job_id)::text)) FROM orochi.jobs WHERE proc = 'orochi.restore_point_job'"


def install_standalone(config: BackupConfig, options: argparse.Namespace) -> None:
    for name, text in config.files().items():
        install(ETC / name, text)
    guard = backup_unit.guard_file(config.standalone["unit"])
    make_directory(guard.parent)
    install(guard, backup_unit.guard_text(options.program, options.bindir, Path(config.standalone["data"])))
    install(backup_unit.UNIT, backup_unit.text(options.program, options.bindir))
    run("systemctl", "daemon-reload")
    run("systemctl", "enable", backup_unit.UNIT.name)
    run("systemctl", "restart", backup_unit.UNIT.name)


def check_unit(unit: str) -> None:
    if run("systemctl", "show", "--value", "--property=LoadState", "--", unit).strip() != "loaded":
        raise Failure(f"systemd has no unit {unit}: pass that of the server as --unit")


class BackupSetup:
    """`earlier` is this machine's configuration so far."""

    def __init__(self, config: BackupConfig, earlier: BackupConfig | None, options: argparse.Namespace) -> None:
        self.config = config
        self.earlier = earlier
        self.options = options
        self.machines = None if config.standalone else Machines.of_options(options)

    @property
    def source(self) -> Source:
        return Source(self.config, self.options)

    def query(self, sql: str, **variables: object) -> Json:
        with as_server_user():
            return self.source.on_first_node(sql, **variables)

    def query_standalone(self, sql: str) -> Json:
        with as_server_user():
            return self.source.query(self.source.directories[0], sql)

    def leads(self) -> bool:
        """In a cluster that was set up by hand, each machine runs these commands, and that of the first node's primary decides."""
        return bool(self.machines) or self.source.primaries()[0] is None

    def server_states(self) -> dict[str, Json]:
        if not self.machines:
            return {"the server": self.query_standalone(SERVER_STATE)}
        members = self.machines.members()
        self.machines.require_reachable(members)
        if others := {member["host"] for member in members} ^ set(admitted_hosts()):
            raise Failure(f"run orochi_ctl join on {', '.join(sorted(others))} first")
        return {str(address_of(member)): self.machines.client.query(address_of(member), SERVER_STATE) for member in members}

    def check_server(self, server: str, state: Json) -> None:
        is_ours = generation_of_command(state["archiver"]) is not None
        if not state["has_extension"]:
            raise Failure(f"the database {self.source.database} does not have the extension orochi: pass one that does as --database")
        if self.machines and not state["has_unit"]:
            raise Failure(f"{server} was set up by an older version: repeat orochi_ctl init or join on that machine")
        if state["wal_level"] == "minimal":
            raise Failure(f"{server} has wal_level = minimal: set it to replica, and restart the server")
        if state["archiver"] not in ("", "true") and not is_ours:
            raise Failure(f"{server} already archives its WAL: to end those backups, reset archive_command and archive_library, and reload")
        if is_ours and self.earlier and self.earlier.repository != self.config.repository:
            raise Failure(f"backups go to {self.earlier.repository}: to change that, run orochi_ctl backup disable first")
        if state["copy"] and state["copy"]["repository"] == self.config.repository:
            raise Failure(f"{server} is a copy, and {self.config.repository} belongs to its original: choose another path")

    def prepare(self) -> None:
        """Makes the checks, and chooses the generation."""
        check_pgbackrest(self.options.bindir)
        if not self.machines:
            check_unit(self.config.standalone["unit"])
        states = self.server_states()
        for server, state in states.items():
            self.check_server(server, state)
        with as_server_user():
            self.config.check_writable()
        if not self.leads():
            self.config = self.config_of_first_node()
        elif not self.continues_generation(states):
            has_bucket = any(state["has_bucket"] for state in states.values())
            self.config = replace(self.config, generation=new_generation(), ancestors=self.find_ancestors(has_bucket))

    def config_of_first_node(self) -> BackupConfig:
        first = self.query(FIRST_NODE_CONFIG)
        config = BackupConfig.parse(first["config"]) if first["config"] else None
        if not config or generation_of_command(first["archiver"]) != config.generation:
            raise Failure("run orochi_ctl backup setup on the machine of the first node's primary first")
        if config.repository != self.config.repository:
            raise Failure(f"the backups of the first node go to {config.repository}: pass that as --repository")
        if not Catalog.read(self.config).of_generations([config.generation]).stanzas:
            raise Failure(f"{config.repository} differs between the machines: use S3, or mount the same file system on all")
        return replace(config, options=self.config.options, authority=self.config.authority, wal_limit=self.config.wal_limit,
                       standalone=config.standalone | self.config.standalone)

    def continues_generation(self, states: dict[str, Json]) -> bool:
        """Only if the same servers have been archiving into it all along."""
        earlier = self.earlier
        if not earlier or earlier.repository != self.config.repository or earlier.standalone.get("data") != self.config.standalone.get("data"):
            return False
        if any(generation_of_command(state["archiver"]) != earlier.generation for state in states.values()):
            return False
        # pg_upgrade changes the system identifier.
        with as_server_user():
            return self.source.all_primaries()[0]["stanza"] in Catalog.read(self.config).stanzas

    def find_ancestors(self, has_bucket: bool) -> list[str]:
        """The generations of the repository that are this database's past."""
        catalog = Catalog.read(self.config)
        if self.earlier and self.earlier.repository == self.config.repository:
            return [name for name in self.earlier.lineage if catalog.of_generations([name]).stanzas]
        with as_server_user():
            systems = {state["system"] for state in self.source.all_primaries()}
            statuses = [read_json(data / STATUS_FILE) for data in self.source.node_directories()]
        own = {generation_of_stanza(stanza) for stanza in catalog.stanzas if system_of_stanza(stanza) in systems}
        dated = [point for point in catalog.points if point.name.startswith((SCHEDULED_PREFIX, SETUP_PREFIX))]
        first_points = {point.generation: point.name for point in reversed(dated)}
        known = self.query(KNOWN_POINTS, names=json.dumps(list(first_points.values())))
        visited = [point.generation for point in dated if point.name in known]
        if catalog.stanzas and not own and not visited:
            raise Failure(f"{self.config.repository} has the backups of another cluster: choose another path, or run orochi_ctl restore")
        has_kept_objects = any(status and status.get("disabled_until", math.inf) > time.time() for status in statuses)
        if catalog.points and has_bucket and statuses and not has_kept_objects:
            say("warning: the earlier backups may lack cold objects by now, so only --generation offers them, and they do not expire")
            return []
        # Setups that were interrupted have left generations without a restore point.
        unfinished = sorted(own - catalog.points_by_generation().keys())
        lineage = catalog.lineage_of(visited[-1]) if visited else []
        return list(dict.fromkeys([*lineage, *unfinished]))

    def store(self) -> None:
        if self.machines:
            shared.publish(self.machines, self.config.files())
        else:
            install_standalone(self.config, self.options)

    def prepare_machines(self, check: bool = False) -> None:
        command = [str(self.options.program), "backup", "prepare", "--bindir", str(self.options.bindir), *["--check"] * check]
        backup_prepare(argparse.Namespace(bindir=self.options.bindir, check=check))
        if self.machines:
            for host, servers in self.machines.others(self.machines.members()).items():
                try:
                    self.machines.client.query(servers[0], "COPY (SELECT WHERE false) TO PROGRAM :'command'", self.options.timeout, command=shlex.join(command))
                except (Failure, IndexError):
                    raise Failure(f"{host} cannot use the repository: for the cause, run orochi_ctl backup prepare --check there") from None

    def configure(self, settings: dict[str, str]) -> None:
        if self.machines:
            shared.publish_settings(self.machines, settings)
        else:
            statements = "".join(f"ALTER SYSTEM SET {name} = E{quote(value)}; " for name, value in settings.items())
            self.query_standalone(statements + "SELECT json_build_object('reloaded', pg_reload_conf())")

    def check_archiving(self) -> None:
        for server, state in self.server_states().items():
            if not state["is_archiving"]:
                raise Failure(f"{server} still has archive_mode = off")

    def restart(self) -> None:
        if self.machines:
            restart(argparse.Namespace(**vars(self.options), dbname=None, pending=True))
        else:
            run("systemctl", "restart", "--", self.config.standalone["unit"])
        retry("the restart", self.options.timeout, self.check_archiving)

    def await_backups(self) -> None:
        """In a cluster that was set up by hand, that must wait for the last machine."""
        with as_server_user():
            waiting = [] if self.machines else [str(state["node"]) for state in self.source.all_primaries() if not state["is_archiving"]]
        if waiting:
            say(f"there are no restore points until you run orochi_ctl backup setup on the machines of these nodes: {', '.join(waiting)}")
        else:
            await_first_point(self.config, self.options)

    def steps(self) -> Iterator[Step]:
        yield "store the configuration", self.store
        yield f"add the nodes to {self.config.repository}", self.prepare_machines
        if self.machines:
            yield "check that all machines see the same repository", partial(self.prepare_machines, check=True)
        yield f"schedule a restore point every {self.config.point_interval} s", partial(self.query, SCHEDULE_POINTS, seconds=self.config.point_interval)
        yield "turn on WAL archiving", partial(self.configure, archive_settings(self.options.program, self.config.generation))
        if not all(state["is_archiving"] for state in self.server_states().values()):
            yield "restart the servers one at a time" if self.machines else f"restart {self.config.standalone['unit']}", self.restart
        yield "wait for the first backups and a restore point", self.await_backups

    def disable_cluster(self, machines: Machines) -> None:
        self.configure(DISABLED_SETTINGS)
        self.query(UNSCHEDULE_POINTS)
        shared.publish(machines, dict.fromkeys(self.config.files(), ""))

    def disable_standalone(self) -> None:
        """Needs neither the server nor the rest of its cluster."""
        data = Path(self.config.standalone["data"])
        if is_running(data):
            self.configure(DISABLED_SETTINGS)
            try:
                if self.leads():
                    self.query(UNSCHEDULE_POINTS)
            except Failure as failure:
                say(f"warning: could not delete the job orochi.restore_point_job: {failure}")
        elif (data / "postgresql.auto.conf").exists():
            with as_server_user():
                configure(data / "postgresql.auto.conf", DISABLED_SETTINGS)
        if backup_unit.UNIT.exists():
            run("systemctl", "disable", "--now", backup_unit.UNIT.name)
        with as_server_user():
            write_disabled_status(data)
        remove_guard(self.config)
        for file in [backup_unit.UNIT, *(ETC / name for name in self.config.files())]:
            remove(file)


def remove_guard(config: BackupConfig) -> None:
    guard = backup_unit.guard_file(config.standalone["unit"])
    remove(guard)
    with contextlib.suppress(OSError):
        guard.parent.rmdir()
    run("systemctl", "daemon-reload")


def backup_setup(options: argparse.Namespace) -> None:
    preflight.check_system()
    earlier = BackupConfig.find()
    config = BackupConfig.of_options(options, earlier)
    # After pg_upgrade, the old server stays stopped.
    has_moved = earlier and earlier.standalone.get("data") != config.standalone.get("data")
    if earlier and has_moved and is_running(Path(earlier.standalone["data"])):
        raise Failure(f"{ETC / BACKUP_FILE} is for another server, and a machine can back up only one: run orochi_ctl backup disable first")
    setup = BackupSetup(config, earlier, options)
    setup.prepare()
    if not options.dry_run:
        make_directory(ETC)
        lock(ETC)
        if earlier and has_moved:
            remove_guard(earlier)
    perform(setup.steps(), options.dry_run)


def backup_disable(options: argparse.Namespace) -> None:
    preflight.check_system()
    config = BackupConfig.load()
    setup = BackupSetup(config, config, options)
    lock(ETC)
    confirm(f"This ends all backups. {config.repository} keeps its contents, but the cold objects that only those need will be deleted "
            f"after {config.keep_days} days.", options)
    if setup.machines:
        setup.disable_cluster(setup.machines)
    else:
        setup.disable_standalone()
    say("backups are disabled")


def backup_prepare(options: argparse.Namespace) -> None:
    check_pgbackrest(options.bindir)
    with as_server_user():
        config = BackupConfig.load()
        source, catalog = Source(config, options), Catalog.read(config)
        for data, state in source.local_primaries().items():
            if state["stanza"] not in catalog.stanzas:
                with stanza_lock(state["stanza"], wait=True):
                    Repository().run_for(data, state["stanza"], "stanza-create")
                catalog = Catalog.read(config)
        for data in source.node_directories():
            if options.check and stanza_of(data, config.generation) not in catalog.stanzas:
                raise Failure(f"{config.repository} differs between the machines: use S3, or mount the same file system on all")
