"""The commands backup list, backup now and backup point."""

import argparse
import json
import time
from functools import partial

from .account import as_server_user
from .backup_config import BackupConfig
from .backup_service import write_status
from .backup_source import Source
from .catalog import Catalog, Point, format_time
from .common import Failure, Progress, retry, say
from .progress import progress
from .repository import check_pgbackrest

CREATE_POINT = "SELECT json_object_agg(node, lsn) FROM orochi.create_restore_point(:'name')"
#: After these seconds, a retried backup counts as progress. pgBackRest waits 60 for a failing archiver.
EARLY_FAILURE = 120
SCHEDULED_PREFIX = "scheduled_"


def print_table(rows: list[list[object]]) -> None:
    cells = [list(map(str, row)) for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    for row in cells:
        print("  ".join(map(str.ljust, row, widths)).rstrip())


def backup_list(options: argparse.Namespace) -> None:
    check_pgbackrest(options.bindir)
    catalog = Catalog.read(BackupConfig.of_options(options, BackupConfig.find()))
    backups, points = sorted(catalog.backups, key=lambda backup: backup.source["node"]), catalog.points
    if options.json:
        print(json.dumps({
            "backups": [{"node": backup.source["node"], "stanza": backup.stanza, "label": backup.label, "type": backup.kind, "start": backup.start,
                         "stop": backup.stop, "bytes": backup.size} for backup in backups],
            "restore_points": [{"name": point.name, "time": point.time, "nodes": [part._asdict() for part in point.positions]} for point in points]}, indent=2))
        return
    print_table([["node", "type", "finished", "size", "label"],
                 *([backup.source["node"], backup.kind, format_time(backup.stop), f"{backup.size >> 20} MB", backup.label] for backup in backups)])
    shown = [point for point in points if options.all or point in (points[0], points[-1]) or not point.name.startswith(SCHEDULED_PREFIX)]
    print()
    print_table([["time", "nodes", "restore point"], *([format_time(point.time), len(point.positions), point.name] for point in shown)])
    if len(shown) < len(points):
        print(f"and {len(points) - len(shown)} more, which --all lists")


def backup_now(options: argparse.Namespace) -> None:
    with as_server_user():
        source = Source(BackupConfig.load(), options)
        if not (primaries := source.local_primaries()):
            raise Failure("this machine has no primary: see orochi_ctl status")
        for data, state in primaries.items():
            if not state["status"]:
                write_status(source.config, Catalog.read(source.config), data)
            with progress(f"back up node {state['node']}"):
                source.back_up(data, "full" if options.full else "incr")
        say("the backup is complete")


def check_backups(source: Source) -> None:
    """Fails until every node has a backup of its current timeline."""
    catalog = Catalog.read(source.config)
    for state in source.all_primaries():
        if not any(backup.timeline == state["timeline"] and backup.source["tablespaces"] == state["tablespaces"]
                   for backup in catalog.backups_of(state["stanza"])):
            error, seconds = json.loads(state["status"] or "{}").get("error"), state["backup_seconds"]
            if error and (seconds or 0) < EARLY_FAILURE:
                raise Failure(f"that of node {state['node']} has failed, and is being retried: {error}")
            if seconds is not None:
                raise Progress(f"that of node {state['node']} has been running for {seconds} s")
            raise Failure(f"that of node {state['node']} is not running (see journalctl -u orochi-backup on the machine of its primary)")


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
        create_point(source, time.strftime("setup_%Y%m%dT%H%M%SZ", time.gmtime()), options.timeout)
