"""The commands backup list, backup now and backup point."""

import argparse
import json
import time
from functools import partial

from .account import as_server_user
from .backup_config import BackupConfig
from .backup_service import base_backup, lost_wal
from .backup_source import Source, check_archiving
from .backup_status import write_status
from .catalog import SCHEDULED_PREFIX, SETUP_PREFIX, Backup, Catalog, Point, format_time, parse_lsn
from .common import Failure, Json, Progress, retry, say
from .progress import progress
from .repository import Repository, check_pgbackrest
from .restore_target import History
from .wal_chain import WalArchive

CREATE_POINT = "SELECT json_object_agg(node, lsn) FROM orochi.create_restore_point(:'name')"
SCHEDULE_POINTS = "SELECT json_build_object('job', orochi.schedule_restore_points(make_interval(secs => :seconds)))"
#: After these seconds, a retried backup counts as progress. pgBackRest waits 60 for a failing archiver.
EARLY_FAILURE = 120


def print_table(rows: list[list[object]]) -> None:
    cells = [list(map(str, row)) for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    for row in cells:
        print("  ".join(map(str.ljust, row, widths)).rstrip())


def print_json(backups: list[Backup], points: list[Point]) -> None:
    print(json.dumps({
        "backups": [{"node": backup.source["node"], "stanza": backup.stanza, "label": backup.label, "type": backup.kind, "start": backup.start,
                     "stop": backup.stop, "bytes": backup.size, "generation": backup.generation} for backup in backups],
        "restore_points": [{"name": point.name, "time": point.time, "nodes": [part._asdict() for part in point.positions], "generation": point.generation}
                           for point in points]}, indent=2))


def print_tables(backups: list[Backup], points: list[Point], shows_all: bool) -> None:
    rows: list[list[object]] = [["node", "type", "finished", "size", "label", "generation"]]
    rows += [[backup.source["node"], backup.kind, format_time(backup.stop), f"{backup.size >> 20} MB", backup.label, backup.generation] for backup in backups]
    has_generations = len({backup.generation for backup in backups}) > 1
    print_table(rows if has_generations else [row[:-1] for row in rows])
    shown = [point for point in points if shows_all or point in (points[0], points[-1]) or not point.name.startswith(SCHEDULED_PREFIX)]
    print()
    print_table([["time", "nodes", "restore point"], *([format_time(point.time), len(point.positions), point.name] for point in shown)])
    if len(shown) < len(points):
        print(f"and {len(points) - len(shown)} more, which --all lists")


def backup_list(options: argparse.Namespace) -> None:
    check_pgbackrest(options.bindir)
    earlier = BackupConfig.find()
    history = History.read(BackupConfig.of_options(options, earlier), earlier, options.generation)
    gaps = history.gaps(history.points)
    backups = sorted(history.backups, key=lambda backup: backup.source["node"])
    points = [point for point in history.points if point not in gaps]
    if options.json:
        print_json(backups, points)
        return
    print_tables(backups, points, options.all)
    if gaps:
        say(f"warning: {len(gaps)} restore points are omitted, because {next(iter(gaps.values()))}")
    for generation, point in history.others.items():
        say(f"--generation {generation} lists another history, which ends with {point}")


def backup_now(options: argparse.Namespace) -> None:
    with as_server_user():
        source = Source(BackupConfig.load(), options)
        if not (primaries := source.local_primaries()):
            raise Failure("this machine has no primary: see orochi_ctl status")
        for data, state in primaries.items():
            if not state["status"]:
                write_status(source.config, Catalog.read(source.config).of_generations(source.config.lineage), data)
            with progress(f"back up node {state['node']}"):
                source.back_up(data, "full" if options.full else "incr")
        say("the backup is complete")


def check_backup(catalog: Catalog, state: Json) -> None:
    """Fails until a node has a backup of its current timeline, from which its WAL leads on without a gap."""
    check_archiving(state)
    backup = base_backup(catalog, state, state["timeline"], parse_lsn(state["lsn"]))
    if backup and backup.timeline == state["timeline"] and not lost_wal(WalArchive(Repository(), state["stanza"]), catalog, state):
        return
    error = json.loads(state["status"] or "{}").get("error")
    seconds = state["backup_seconds"]
    if error and (seconds or 0) < EARLY_FAILURE:
        raise Failure(f"that of node {state['node']} has failed, and is being retried: {error}")
    if seconds is not None:
        raise Progress(f"that of node {state['node']} has been running for {seconds} s")
    raise Failure(f"that of node {state['node']} is not running (see journalctl -u orochi-backup on the machine of its primary)")


def check_backups(source: Source) -> None:
    catalog = Catalog.read(source.config)
    for state in source.all_primaries():
        check_backup(catalog, state)


def create_point(source: Source, name: str, timeout: int) -> None:
    """Returns when the point can be restored."""
    def published() -> Point:
        for point in Catalog.read(source.config).points:
            if point.name == name and {str(position.node): position.lsn for position in point.positions} == positions:
                return point
        raise Failure("it is not in the repository yet (see orochi.health() and journalctl -u orochi-backup)")

    positions = source.on_first_node(CREATE_POINT, name=name)
    say(f"{retry('the restore point', timeout, published)} is in the repository")


def backup_point(options: argparse.Namespace) -> None:
    with as_server_user():
        source = Source(BackupConfig.load(), options)
        retry("the backups", options.timeout, partial(check_backups, source))
        create_point(source, options.name, options.timeout)


def await_first_point(config: BackupConfig, options: argparse.Namespace) -> None:
    with as_server_user():
        source = Source(config, options)
        retry("the backups", options.timeout, partial(check_backups, source))
        create_point(source, time.strftime(f"{SETUP_PREFIX}%Y%m%dT%H%M%SZ", time.gmtime()), options.timeout)
