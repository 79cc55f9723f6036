"""The command backup run, which each machine runs as a service.

It backs up whichever local servers are primaries, so the schedule continues after a failover. All its state is in the repository.
"""

import argparse
import contextlib
import json
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from .account import as_server_user
from .backup_config import BACKUP_FILE, STATUS_FILE, BackupConfig, config_directory
from .backup_source import PRIMARY_STATE, SUPERSEDED, Source, stanza_lock
from .catalog import POINT_PREFIX, Backup, Catalog, Point, Position, parse_lsn
from .common import Failure, Json, say
from .deployment import MANIFEST, Deployment
from .files import remove, write
from .repository import Repository, stanza_of
from .wal import fork_points

#: All in seconds.
POLL_INTERVAL = 5
REFRESH_INTERVAL = 60
RETRY_INTERVAL = 30
#: The other nodes leave a new restore point to the first one for this long.
PUBLISH_DELAY = 30
MAX_POINTS_AT_ONCE = 100


def position_of(catalog: Catalog, state: Json, name: str) -> Position | None:
    """None if no backup of the node leads to the point."""
    def leads_there(backup: Backup) -> bool:
        # The replay of CREATE TABLESPACE would write into the files of the original server.
        return backup.stop_lsn <= ends.get(backup.timeline, 0) and state["tablespaces"].keys() <= backup.source["tablespaces"].keys()

    if not (point := state["points"].get(name)):
        return None
    timeline = int(point["file"][:8], 16)
    ends = {ancestor: end for ancestor, end in fork_points(state["history"]).items() if ancestor < timeline} | {timeline: parse_lsn(point["lsn"])}
    backup = next(filter(leads_there, reversed(catalog.backups_of(state["stanza"]))), None)
    return Position(state["node"], state["stanza"], backup.label, timeline, point["lsn"]) if backup else None


def due_backup(config: BackupConfig, catalog: Catalog, stanza: str, source: Json, nodes: list[int], now: float) -> str | None:
    """The type of the backup that a node needs now."""
    backups, scheduled = catalog.backups_of(stanza), now - (now - config.start_at) % config.backup_interval
    if not backups:
        return "full"
    if backups[-1].start >= scheduled:
        return "incr" if backups[-1].source != source else None
    # A node cannot publish restore points during its backup, so the second one waits for the first.
    is_first_done = any(backup.source["node"] == nodes[0] and backup.start >= scheduled for backup in catalog.backups)
    if source["node"] in nodes[1:2] and not is_first_done and backups[-1].source == source and now < scheduled + config.backup_interval / 2:
        return None
    has_recent_full = any(backup.kind == "full" and now - backup.start < config.full_interval - config.backup_interval / 2 for backup in backups)
    return "incr" if has_recent_full else "full"


def write_status(config: BackupConfig, catalog: Catalog, data: Path, error: str | None = None) -> None:
    """Without a backup, the horizon stays where it is: the first one may be running, or the repository may not be mounted."""
    stanza, file, earlier = stanza_of(data), data / STATUS_FILE, {}
    with contextlib.suppress(FileNotFoundError, ValueError):
        earlier = json.loads(file.read_text())
    backups = catalog.backups_of(stanza)
    points = (point for point in reversed(catalog.points) if any(position.stanza == stanza for position in point.positions))
    status = {"horizon": backups[0].start if backups else earlier.get("horizon", int(time.time())), "last_backup": backups[-1].stop if backups else None,
              "last_point": next((int(point.time) for point in points), None), "backup_interval": config.backup_interval,
              "point_interval": config.point_interval, "error": error}
    if status != earlier:
        write(file, json.dumps(status))


class Service:
    def __init__(self, config: BackupConfig, options: argparse.Namespace) -> None:
        self.options, self.config, self.repository = options, config, Repository()
        self.catalog, self.refresh_at = Catalog({}), 0.0
        self.backups: dict[Path, threading.Thread] = {}
        self.errors: dict[str, str] = {}
        #: The cluster's nodes, and the time at which this service first saw exactly these.
        self.nodes: list[int] = []
        self.nodes_since = 0.0
        #: The stanzas and LSNs of the points that can never be published, because the nodes have changed since.
        self.skipped: set[tuple[str, str]] = set()

    @contextlib.contextmanager
    def attempt(self, action: str) -> Iterator[None]:
        """Logs a lasting error once."""
        try:
            yield
            self.errors.pop(action, None)
        except (Failure, OSError, json.JSONDecodeError) as error:
            if self.errors.get(action) != str(error):
                say(f"could not {action}: {error}")
            self.errors[action] = str(error)

    def refresh(self) -> None:
        self.catalog, self.refresh_at = Catalog(self.repository.stanzas()), time.monotonic() + min(REFRESH_INTERVAL, self.config.point_interval)

    def poll(self) -> None:
        source = Source(self.config, self.options)
        if time.monotonic() >= self.refresh_at:
            self.refresh()
        for data in source.node_directories():
            with self.attempt(f"serve {data}"):
                state = source.query(data, PRIMARY_STATE)
                if state and self.catalog.is_superseded(state["stanza"], state["timeline"]):
                    write_status(self.config, Catalog({}), data, SUPERSEDED)
                    raise Failure(SUPERSEDED)
                write_status(self.config, self.catalog, data, self.errors.get(f"back up {data}"))
                if state.get("is_archiving"):
                    if (nodes := source.nodes(data)) != self.nodes:
                        self.nodes, self.nodes_since = nodes, time.time()
                    with self.attempt(f"publish the restore points of {data}"):
                        self.publish_points(source, state)
                    self.start_backup(source, data, state)

    def start_backup(self, source: Source, data: Path, state: Json) -> None:
        def due() -> str | None:
            return due_backup(self.config, self.catalog, state["stanza"], source.describe(data, state), self.nodes, time.time())

        def back_up(kind: str) -> None:
            say(f"starting a backup ({kind}) of node {state['node']}")
            with self.attempt(f"back up {data}"):
                source.back_up(data, kind)
                say(f"the backup of node {state['node']} is complete")
                return
            time.sleep(RETRY_INTERVAL)

        if data in self.backups and self.backups[data].is_alive() or not due():
            return
        self.refresh()
        if kind := due():
            self.backups[data] = threading.Thread(target=back_up, args=(kind,), daemon=True)
            self.backups[data].start()

    def unpublished(self, state: Json) -> list[str]:
        """The newest come first."""
        known = self.skipped | {(position.stanza, position.lsn) for point in self.catalog.points for position in point.positions
                                if point.name in state["points"]}
        limit = time.time() - PUBLISH_DELAY * (state["node"] != self.nodes[0])
        points = sorted(state["points"].items(), key=lambda item: -item[1]["time"])
        return [name for name, point in points
                if point["time"] <= limit and (state["stanza"], point["lsn"]) not in known and position_of(self.catalog, state, name)]

    def complete_point(self, states: list[Json], name: str) -> Point | None:
        """None if the point cannot be restored with the backups of exactly these nodes."""
        positions = tuple(position for state in states if (position := position_of(self.catalog, state, name)))
        if len(positions) < len(states):
            return None
        # Each node notes the time after all have written the point, so the point has no commit from after this time.
        point = Point(max(state["points"][name]["time"] for state in states), name, positions)
        previous = next((other.positions for other in reversed(self.catalog.points) if other.time < point.time), ())
        has_lost_node = any(position.node not in self.nodes for position in previous)
        return None if has_lost_node and point.time < self.nodes_since else point

    def publish_points(self, source: Source, state: Json) -> None:
        """Records the points whose WAL all nodes have archived."""
        stanza = state["stanza"]
        with stanza_lock(stanza, wait=False) as is_locked:
            if not (is_locked and self.unpublished(state)):
                return
            self.refresh()
            states, annotations = source.all_primaries(), []
            if [other["node"] for other in states] != self.nodes or self.catalog.is_superseded(stanza, state["timeline"]):
                return
            for name in self.unpublished(state)[:MAX_POINTS_AT_ONCE]:
                own, point = state["points"][name], self.complete_point(states, name)
                if point and all(self.repository.has_segment(self.catalog.stanzas[other["stanza"]], other["points"][name]["file"]) for other in states):
                    annotations.append(f"--annotation={POINT_PREFIX}{point.time}={point.serialize()}")
                elif not point and self.catalog.points and self.catalog.points[-1].time > own["time"] + PUBLISH_DELAY:
                    self.skipped.add((stanza, own["lsn"]))
            if annotations:
                self.repository.run("annotate", f"--stanza={stanza}", f"--set={self.catalog.backups_of(stanza)[-1].label}", *annotations)
                self.refresh_at = 0


def is_disabled() -> bool:
    """A configuration that is merely missing must not release any objects."""
    return MANIFEST.exists() and (config_directory() / BACKUP_FILE).exists() and not BackupConfig.find()


def backup_run(options: argparse.Namespace) -> None:
    """Waits for backup setup. Exits when the configuration changes, and is then restarted by its unit."""
    with as_server_user(), contextlib.suppress(KeyboardInterrupt):
        while not (config := BackupConfig.find()):
            for server in Deployment.load().servers() if is_disabled() else []:
                remove(server.data / STATUS_FILE)
            time.sleep(POLL_INTERVAL)
        service = Service(config, options)
        while BackupConfig.find() == config:
            with service.attempt("check the backups"):
                service.poll()
            time.sleep(POLL_INTERVAL)
