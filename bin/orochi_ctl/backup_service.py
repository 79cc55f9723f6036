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

from . import replacement
from .account import as_server_user
from .backup_config import BACKUP_FILE, BackupConfig, config_directory
from .backup_source import Source, check_archiving, stanza_lock
from .backup_status import write_disabled_status, write_error, write_status
from .catalog import POINT_PREFIX, Backup, Catalog, Point, Position, parse_lsn
from .common import Failure, Json, say
from .deployment import MANIFEST, Deployment
from .generations import stanza_of
from .programs import Programs
from .repository import Repository
from .wal import fork_points, segment_start
from .wal_chain import WalArchive, serve_skipped_timelines

#: All in seconds.
POLL_INTERVAL = 5
REFRESH_INTERVAL = 60
RETRY_INTERVAL = 30
#: The other nodes leave a new restore point to the first one for this long.
PUBLISH_DELAY = 30
#: Other errors than those of a backup are usual during a failover, so health() reports them only after this time.
ERROR_DELAY = 30
MAX_POINTS_AT_ONCE = 100
READ_REPOSITORY = "read the repository"


def base_backup(catalog: Catalog, state: Json, timeline: int, lsn: int) -> Backup | None:
    """The node's latest backup that leads to a position in its history."""
    ends = {ancestor: min(end, lsn) for ancestor, end in fork_points(state["history"]).items() if ancestor < timeline} | {timeline: lsn}
    for backup in reversed(catalog.backups_of(state["stanza"])):
        # The replay of CREATE TABLESPACE would write into the files of the original server.
        if backup.stop_lsn <= ends.get(backup.timeline, 0) and state["tablespaces"].keys() <= backup.source["tablespaces"].keys():
            return backup
    return None


def position_of(catalog: Catalog, state: Json, name: str) -> Position | None:
    """None if no backup of the node leads to the point."""
    if not (point := state["points"].get(name)):
        return None
    timeline = int(point["file"][:8], 16)
    backup = base_backup(catalog, state, timeline, parse_lsn(point["lsn"]))
    return Position(state["node"], state["stanza"], backup.label, timeline, point["lsn"]) if backup else None


def last_needed_lsn(state: Json, position: Position) -> int:
    """Recovery stops when it has read the record after the point, which can reach into the next segment."""
    lsn = parse_lsn(position.lsn)
    size = state["segment_size"]
    timeline_end = fork_points(state["history"]).get(position.timeline, parse_lsn(state["lsn"]))
    complete_end = timeline_end - timeline_end % size
    return max(lsn - 1, min(lsn + size, complete_end - 1))


def lost_wal(archive: WalArchive, catalog: Catalog, state: Json) -> str | None:
    """The first file since the node's latest backup that is neither in the archive nor on its way there. Read the state before the archive."""
    size = state["segment_size"]
    lsn = parse_lsn(state["lsn"])
    archived_end = segment_start(state["queued"], size) if state["queued"] else lsn - lsn % size
    backup = base_backup(catalog, state, state["timeline"], lsn)
    if not backup or backup.timeline != state["timeline"]:
        return None
    return archive.first_missing(backup, state["timeline"], archived_end - 1)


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


class Service:
    def __init__(self, config: BackupConfig, options: argparse.Namespace) -> None:
        self.options = options
        self.config = config
        self.repository = Repository()
        #: The current generation, and the same with its ancestors.
        self.catalog = Catalog({})
        self.history = Catalog({})
        self.refresh_at = 0.0
        self.check_archive_at = 0.0
        self.backups: dict[Path, threading.Thread] = {}
        #: By action: its error, and since when it has been failing.
        self.errors: dict[str, tuple[str, float]] = {}
        #: The cluster's nodes, and the time at which this service first saw exactly these.
        self.nodes: list[int] = []
        self.nodes_since = 0.0
        #: The stanzas and LSNs of the points that can never be published, because the nodes have changed since or WAL is missing.
        self.skipped: set[tuple[str, str]] = set()

    @contextlib.contextmanager
    def attempt(self, action: str) -> Iterator[None]:
        """Logs a lasting error once."""
        try:
            yield
            self.errors.pop(action, None)
        except (Failure, OSError, json.JSONDecodeError) as error:
            earlier, since = self.errors.get(action, ("", time.monotonic()))
            if earlier != str(error):
                say(f"could not {action}: {error}")
            self.errors[action] = (str(error), since)

    def error_of(self, data: Path) -> str | None:
        """For the status file."""
        delays = {READ_REPOSITORY: ERROR_DELAY, f"serve {data}": ERROR_DELAY, f"back up {data}": 0}
        errors = self.errors.copy()
        for action, delay in delays.items():
            if action in errors and time.monotonic() >= errors[action][1] + delay:
                return errors[action][0]
        return None

    def refresh(self) -> None:
        self.history = Catalog(self.repository.stanzas()).of_generations(self.config.lineage)
        self.catalog = self.history.of_generations([self.config.generation])
        self.refresh_at = time.monotonic() + min(REFRESH_INTERVAL, self.config.point_interval)

    def poll(self) -> None:
        source = Source(self.config, self.options)
        # Publishing a point refreshes the catalog too, so the archive has its own timer.
        checks_archive = time.monotonic() >= self.check_archive_at
        if checks_archive or time.monotonic() >= self.refresh_at:
            with self.attempt(READ_REPOSITORY):
                self.refresh()
        is_readable = READ_REPOSITORY not in self.errors
        if checks_archive and is_readable:
            self.check_archive_at = self.refresh_at
        for data in source.node_directories():
            if is_readable:
                with self.attempt(f"serve {data}"):
                    write_status(self.config, self.history, data, self.error_of(data))
                    self.serve(source, data, checks_archive)
            else:
                write_error(self.config, data, self.error_of(data))

    def serve(self, source: Source, data: Path, checks_archive: bool) -> None:
        archive = WalArchive(self.repository, stanza_of(data, self.config.generation))
        if checks_archive:
            archive.copy_timelines(data)
        if not (state := source.state(data)):
            self.errors.pop(f"back up {data}", None)
            return
        check_archiving(state)
        serve_skipped_timelines(data, state["timeline"])
        if (nodes := source.nodes(data)) != self.nodes:
            self.nodes = nodes
            self.nodes_since = time.time()
        self.start_backup(source, data, state, checks_archive)
        self.publish_points(source, data, state)

    def start_backup(self, source: Source, data: Path, state: Json, checks_archive: bool) -> None:
        def due() -> str | None:
            kind = due_backup(self.config, self.catalog, state["stanza"], source.describe(data, state), self.nodes, time.time())
            if not kind and checks_archive and lost_wal(WalArchive(self.repository, state["stanza"]), self.catalog, state):
                return "incr"
            return kind

        def back_up(kind: str) -> None:
            say(f"starting a backup ({kind}) of node {state['node']}")
            with self.attempt(f"back up {data}"):
                source.back_up(data, kind)
                say(f"the backup of node {state['node']} is complete")
                self.refresh_at = 0
                return
            time.sleep(RETRY_INTERVAL)

        if data in self.backups and self.backups[data].is_alive():
            return
        if due():
            # The state must not be older than the backups with which it is compared.
            self.refresh()
            state = source.state(data)
            if state and (kind := due()):
                self.backups[data] = threading.Thread(target=back_up, args=(kind,), daemon=True)
                self.backups[data].start()
                return
        if checks_archive:
            self.errors.pop(f"back up {data}", None)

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

    def is_archived(self, point: Point, states: list[Json], archives: dict[str, WalArchive]) -> bool:
        """Whether the archive has every file from each node's backup to the point."""
        for state, position in zip(states, point.positions, strict=True):
            backup = self.catalog.backup_for(position)
            if archives[position.stanza].first_missing(backup, position.timeline, last_needed_lsn(state, position)):
                return False
        return True

    def publish_points(self, source: Source, data: Path, state: Json) -> None:
        """Records the points that can be restored."""
        stanza = state["stanza"]
        with stanza_lock(stanza, wait=False) as is_locked:
            if not (is_locked and self.unpublished(state)):
                return
            self.refresh()
            states = source.all_primaries()
            if [other["node"] for other in states] != self.nodes:
                return
            for other in states:
                check_archiving(other)
            archives = {other["stanza"]: WalArchive(self.repository, other["stanza"]) for other in states}
            annotations = []
            for name in self.unpublished(state)[:MAX_POINTS_AT_ONCE]:
                own = state["points"][name]
                point = self.complete_point(states, name)
                if point and self.is_archived(point, states, archives):
                    annotations.append(f"--annotation={POINT_PREFIX}{point.time}={point.serialize()}")
                elif self.catalog.points and self.catalog.points[-1].time > own["time"] + PUBLISH_DELAY:
                    self.skipped.add((stanza, own["lsn"]))
            if annotations:
                self.repository.run("annotate", f"--stanza={stanza}", f"--set={self.catalog.backups_of(stanza)[-1].label}", *annotations)
                self.refresh()
                write_status(self.config, self.history, data, self.error_of(data))

    def watch_restores(self) -> None:
        """In a thread of its own, because a restore waits only briefly for the answer."""
        watcher = replacement.Watcher(self.config, Programs(self.options.bindir))
        while True:
            with self.attempt("check for a restore on other machines"):
                watcher.poll()
            time.sleep(replacement.WATCH_INTERVAL)


def is_disabled() -> bool:
    """A configuration that is merely missing must not release any objects."""
    return MANIFEST.exists() and (config_directory() / BACKUP_FILE).exists() and not BackupConfig.find()


def backup_run(options: argparse.Namespace) -> None:
    """Waits for backup setup. Exits when the configuration changes, and is then restarted by its unit."""
    with as_server_user(), contextlib.suppress(KeyboardInterrupt):
        while not (config := BackupConfig.find()):
            for server in Deployment.load().servers() if is_disabled() else []:
                write_disabled_status(server.data)
            time.sleep(POLL_INTERVAL)
        service = Service(config, options)
        threading.Thread(target=service.watch_restores, daemon=True).start()
        while BackupConfig.find() == config:
            with service.attempt("check the backups"):
                service.poll()
            time.sleep(POLL_INTERVAL)
