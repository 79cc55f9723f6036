"""The backups and restore points in the repository.

They are described in pgBackRest's annotations, so a restore needs nothing but the repository, and the descriptions expire with their backups.
"""

import json
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import NamedTuple

from .account import as_server_user
from .backup_config import BackupConfig
from .common import Failure, Json
from .generations import generation_of_stanza
from .repository import Repository
from .wal import segment_start

BACKUP_KEY = "orochi"
POINT_PREFIX = "orochi-point-"
#: Those of restore points that are named after their time.
SCHEDULED_PREFIX, SETUP_PREFIX = "scheduled_", "setup_"
DEFAULT_SEGMENT_SIZE = 16 << 20


def format_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, timezone.utc):%Y-%m-%d %H:%M:%S} UTC"  # noqa: UP017


def parse_lsn(text: str) -> int:
    high, low = text.split("/")
    return (int(high, 16) << 32) + int(low, 16)


@dataclass
class Backup:
    stanza: str
    label: str
    kind: str
    start: int
    stop: int
    timeline: int
    stop_lsn: int
    first_segment: str
    last_segment: str
    size: int
    #: The `node`, its `tablespaces`, and what else a restore must know. A change causes a new backup.
    source: Json

    @staticmethod
    def parse(stanza: str, info: Json) -> "Backup":
        times = info["timestamp"]
        wal = info["archive"]
        return Backup(stanza, info["label"], info["type"], times["start"], times["stop"], int(wal["stop"][:8], 16), parse_lsn(info["lsn"]["stop"]),
                      wal["start"], wal["stop"], info["info"]["size"], json.loads(info["annotation"][BACKUP_KEY]))

    @property
    def generation(self) -> str:
        return generation_of_stanza(self.stanza)

    @property
    def segment_size(self) -> int:
        """Version 0.5.0 did not record it, but it follows from the segment in which the backup ends."""
        candidates = [DEFAULT_SEGMENT_SIZE, *(1 << bits for bits in range(20, 31))]
        matching = (size for size in candidates if 0 <= self.stop_lsn - segment_start(self.last_segment, size) <= size)
        return self.source.get("segment_size") or next(matching, DEFAULT_SEGMENT_SIZE)

    @property
    def is_of_single_node(self) -> bool:
        """Version 0.5.0 did not record the nodes."""
        if "nodes" in self.source:
            return len(self.source["nodes"]) == 1
        return not self.source["deployment"] or self.source["deployment"]["layout"] == "single"


class Position(NamedTuple):
    """A node's part of a restore point, and the backup from which recovery reaches it."""

    node: int
    stanza: str
    label: str
    timeline: int
    #: Empty for a moment.
    lsn: str


class Point(NamedTuple):
    """A published restore point. Without a name, it is a moment in the WAL of a single node."""

    time: float
    name: str
    positions: tuple[Position, ...]

    @staticmethod
    def parse(text: str) -> "Point":
        time, name, positions = json.loads(text)
        return Point(time, name, tuple(Position(*position) for position in positions))

    def serialize(self) -> str:
        return json.dumps(self, separators=(",", ":"))

    @property
    def generation(self) -> str:
        return generation_of_stanza(self.positions[0].stanza)

    def __str__(self) -> str:
        if not self.name:
            return f"the state of {format_time(self.time)}"
        return f'restore point "{self.name}" of {format_time(self.time)}'


class Catalog:
    """Its lists are ordered by time."""

    def __init__(self, stanzas: dict[str, Json]) -> None:
        self.stanzas = stanzas
        described = [(name, info) for name, stanza in stanzas.items() for info in stanza["backup"] if BACKUP_KEY in info.get("annotation", {})]
        self.backups = sorted((Backup.parse(*entry) for entry in described), key=lambda backup: backup.stop)
        self.by_label = {(backup.stanza, backup.label): backup for backup in self.backups}
        points = sorted(Point.parse(text) for _, info in described for key, text in info["annotation"].items() if key.startswith(POINT_PREFIX))
        complete = [point for point in points if all((position.stanza, position.label) in self.by_label for position in point.positions)]
        # Several nodes may have published the same point.
        self.points = list({(point.time, point.name): point for point in complete}.values())

    @staticmethod
    def read(config: BackupConfig) -> "Catalog":
        with as_server_user(), Repository.temporary(config) as repository:
            return Catalog(repository.stanzas())

    def backups_of(self, stanza: str) -> list[Backup]:
        return [backup for backup in self.backups if backup.stanza == stanza]

    def newest_label(self, stanza: str) -> str:
        """Includes backups without an annotation."""
        return max((info["label"] for info in self.stanzas[stanza]["backup"]), default="")

    def of_generations(self, generations: list[str]) -> "Catalog":
        return Catalog({name: stanza for name, stanza in self.stanzas.items() if generation_of_stanza(name) in generations})

    def points_by_generation(self) -> dict[str, list[Point]]:
        found: dict[str, list[Point]] = {}
        for point in self.points:
            found.setdefault(point.generation, []).append(point)
        return found

    def lineage_of(self, generation: str) -> list[str]:
        """Its ancestors, and then itself."""
        backups = [backup for backup in self.backups if backup.generation == generation]
        ancestors = backups[-1].source.get("ancestors", []) if backups else []
        return [*ancestors, generation]

    def expired_stanzas(self, current: list[str], limit: float) -> list[str]:
        """Of the stanzas that no node uses, those without which a restore can still go back to the time `limit`."""
        old_points = [point for point in self.points if point.time <= limit]
        if not old_points:
            return []
        used_since = old_points[-1].time
        needed = {position.stanza for point in self.points if point.time >= used_since for position in point.positions}
        needed.update(backup.stanza for backup in self.backups if backup.stop >= used_since)
        # That of a node which is joining has no backup yet.
        generations = set(map(generation_of_stanza, current))
        needed.update(name for name in self.stanzas if generation_of_stanza(name) in generations and not self.backups_of(name))
        return sorted(self.stanzas.keys() - needed - set(current))

    def backup_for(self, position: Position) -> Backup:
        if not (backup := self.by_label.get((position.stanza, position.label))):
            raise Failure(f"the backup {position.label} of node {position.node} is no longer in the repository: choose another restore point")
        return backup
