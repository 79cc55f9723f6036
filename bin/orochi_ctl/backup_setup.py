"""The commands backup setup and backup disable, which run on one machine and change all. Every step can be repeated."""

import argparse
import shlex
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from . import backup_unit, preflight, shared
from .account import as_server_user
from .backup import await_first_point
from .backup_config import BACKUP_FILE, STATUS_FILE, BackupConfig
from .backup_source import Source, stanza_lock
from .catalog import Catalog
from .common import Failure, Json, Step, perform, quote, retry, say
from .credentials import admitted_hosts
from .deployment import ETC, address_of, install
from .files import remove
from .programs import lock, run
from .progress import confirm
from .remote import Machines
from .repository import Repository, check_pgbackrest, stanza_of
from .restart import restart
from .setup import make_directory

#: archive_mode stays on, because turning it off needs a restart.
DISABLED_SETTINGS = {"archive_command": "true", "archive_timeout": "0"}
#: archive_command reads as "(disabled)" while archive_mode is off.
SERVER_STATE = f"""SELECT json_build_object('is_archiving', current_setting('archive_mode') <> 'off', 'wal_level', current_setting('wal_level'),
    'archiver', current_setting('archive_library') || replace(current_setting('archive_command'), '(disabled)', ''),
    'has_extension', to_regclass('orochi.restore_points') IS NOT NULL, 'has_unit', (pg_stat_file('{backup_unit.UNIT}', true)).size > 0)"""
SCHEDULE_POINTS = "SELECT json_build_object('job', orochi.schedule_restore_points(make_interval(secs => :seconds)))"
UNSCHEDULE_POINTS = "SELECT json_build_object('jobs', count(orochi.delete_job(job_id)::text)) FROM orochi.jobs WHERE proc = 'orochi.restore_point_job'"
#: pgBackRest requires its name in archive_command.
PUSH = " backup pgbackrest-push %p"


def archive_settings(program: Path) -> dict[str, str]:
    return {"archive_command": shlex.quote(str(program)).replace("%", "%%") + PUSH, "archive_timeout": "5min", "archive_mode": "on"}


def install_standalone(config: BackupConfig, options: argparse.Namespace) -> None:
    for name, text in config.files().items():
        install(ETC / name, text)
    install(backup_unit.UNIT, backup_unit.text(options.program, options.bindir))
    backup_unit.start()


def check_unit(unit: str) -> None:
    if run("systemctl", "show", "--value", "--property=LoadState", "--", unit).strip() != "loaded":
        raise Failure(f"systemd has no unit {unit}: pass that of the server as --unit")


class BackupSetup:
    def __init__(self, config: BackupConfig, options: argparse.Namespace) -> None:
        self.config, self.options, self.source = config, options, Source(config, options)
        self.machines = None if config.standalone else Machines.of_options(options)

    def query(self, sql: str, **variables: object) -> Json:
        with as_server_user():
            return self.source.on_first_node(sql, **variables)

    def server_states(self) -> dict[str, Json]:
        if not self.machines:
            return {"the server": self.query(SERVER_STATE)}
        members = self.machines.members()
        self.machines.require_reachable(members)
        if others := {member["host"] for member in members} ^ set(admitted_hosts()):
            raise Failure(f"run orochi_ctl join on {', '.join(sorted(others))} first")
        return {str(address_of(member)): self.machines.client.query(address_of(member), SERVER_STATE) for member in members}

    def check(self, earlier: BackupConfig | None) -> None:
        check_pgbackrest(self.options.bindir)
        if not self.machines:
            check_unit(self.config.standalone["unit"])
        for server, state in self.server_states().items():
            if not state["has_extension"]:
                raise Failure(f"the database {self.source.database} does not have the extension orochi: pass one that does as --database")
            if self.machines and not state["has_unit"]:
                raise Failure(f"{server} was set up by an older version: repeat orochi_ctl init or join on that machine")
            if state["wal_level"] == "minimal":
                raise Failure(f"{server} has wal_level = minimal: set it to replica, and restart the server")
            if state["archiver"] not in ("", "true") and not state["archiver"].endswith(PUSH):
                raise Failure(f"{server} already archives its WAL: to end those backups, reset archive_command and archive_library, and reload")
            if state["archiver"].endswith(PUSH) and earlier and earlier.repository != self.config.repository:
                raise Failure(f"backups go to {earlier.repository}: to change that, run orochi_ctl backup disable first")
        with as_server_user():
            own = {state["stanza"] for state in self.source.all_primaries()}
        stanzas = Catalog.read(self.config).stanzas
        if stanzas and not own & stanzas.keys():
            raise Failure(f"{self.config.repository} has the backups of another cluster: choose another path, or run orochi_ctl restore")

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
            self.query(statements + "SELECT json_build_object('reloaded', pg_reload_conf())")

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

    def steps(self) -> Iterator[Step]:
        yield "store the configuration", self.store
        yield f"add the nodes to {self.config.repository}", self.prepare_machines
        if self.machines:
            yield "check that all machines see the same repository", partial(self.prepare_machines, check=True)
        yield f"schedule a restore point every {self.config.point_interval} s", partial(self.query, SCHEDULE_POINTS, seconds=self.config.point_interval)
        yield "turn on WAL archiving", partial(self.configure, archive_settings(self.options.program))
        if not all(state["is_archiving"] for state in self.server_states().values()):
            yield "restart the servers one at a time" if self.machines else f"restart {self.config.standalone['unit']}", self.restart
        yield "wait for the first backups and a restore point", partial(await_first_point, self.config, self.options)

    def forget(self) -> None:
        if self.machines:
            shared.publish(self.machines, dict.fromkeys(self.config.files(), ""))
            return
        run("systemctl", "disable", "--now", backup_unit.UNIT.name)
        with as_server_user():
            remove(self.source.directories[0] / STATUS_FILE)
        for file in [*(ETC / name for name in self.config.files()), backup_unit.UNIT]:
            remove(file)


def backup_setup(options: argparse.Namespace) -> None:
    preflight.check_system()
    earlier = BackupConfig.find()
    setup = BackupSetup(BackupConfig.of_options(options, earlier), options)
    if earlier and earlier.standalone.get("data") != setup.config.standalone.get("data"):
        raise Failure(f"{ETC / BACKUP_FILE} is for another server, and a machine can back up only one: run orochi_ctl backup disable first")
    setup.check(earlier)
    if not options.dry_run:
        make_directory(ETC)
        lock(ETC)
    perform(setup.steps(), options.dry_run)


def backup_disable(options: argparse.Namespace) -> None:
    preflight.check_system()
    setup = BackupSetup(BackupConfig.load(), options)
    lock(ETC)
    confirm(f"This ends all backups. {setup.config.repository} keeps its contents, but the cold objects that only those need will be deleted.", options)
    setup.configure(DISABLED_SETTINGS)
    setup.query(UNSCHEDULE_POINTS)
    setup.forget()
    say("backups are disabled")


def backup_prepare(options: argparse.Namespace) -> None:
    check_pgbackrest(options.bindir)
    with as_server_user():
        config = BackupConfig.load()
        source, catalog = Source(config, options), Catalog.read(config)
        for data in source.local_primaries():
            if stanza_of(data) not in catalog.stanzas:
                with stanza_lock(stanza_of(data), wait=True):
                    Repository().run_for(data, "stanza-create")
                catalog = Catalog.read(config)
        for data in source.node_directories():
            if options.check and stanza_of(data) not in catalog.stanzas:
                raise Failure(f"{config.repository} differs between the machines: use S3, or mount the same file system on all")
