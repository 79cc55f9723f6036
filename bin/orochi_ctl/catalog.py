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
from .repository import Repository

BACKUP_KEY = "orochi"
POINT_PREFIX = "orochi-point-"
#: A restore leaves this many timelines unused. If old servers come back and fail over, their WAL then has other names than that of the restored ones.
TIMELINE_GAP = 10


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
    size: int
    #: The `node`, its `tablespaces`, and what else a restore must know. A change causes a new backup.
    source: Json

    @staticmethod
    def parse(stanza: str, info: Json) -> "Backup":
        return Backup(stanza, info["label"], info["type"], info["timestamp"]["start"], info["timestamp"]["stop"], int(info["archive"]["stop"][:8], 16),
                      parse_lsn(info["lsn"]["stop"]), info["info"]["size"], json.loads(info["annotation"][BACKUP_KEY]))


class Position(NamedTuple):
    """A node's part of a restore point, and the backup from which recovery reaches it."""

    node: int
    stanza: str
    label: str
    timeline: int
    lsn: str


class Point(NamedTuple):
    time: float
    name: str
    positions: tuple[Position, ...]

    @staticmethod
    def parse(text: str) -> "Point":
        time, name, positions = json.loads(text)
        return Point(time, name, tuple(Position(*position) for position in positions))

    def serialize(self) -> str:
        return json.dumps(self, separators=(",", ":"))

    def __str__(self) -> str:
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

    def newest_timeline(self, stanza: str) -> int:
        return max((int(archive["max"][:8], 16) for archive in self.stanzas[stanza]["archive"] if archive["max"]), default=1)

    def is_superseded(self, stanza: str, timeline: int) -> bool:
        """Whether a restored copy has taken over from the server on this timeline."""
        return stanza in self.stanzas and self.newest_timeline(stanza) > timeline + TIMELINE_GAP // 2

    def backup_for(self, position: Position) -> Backup:
        if not (backup := self.by_label.get((position.stanza, position.label))):
            raise Failure(f"the backup {position.label} of node {position.node} is no longer in the repository: choose another restore point")
        return backup

    def choose(self, name: str | None, time: float | None) -> Point:
        """The latest match. After a restore, a name can occur twice."""
        if not self.points:
            raise Failure("the repository has no restore point")
        matches = [point for point in self.points if name in (None, point.name) and (time is None or point.time <= time)]
        if not matches and time is not None:
            raise Failure(f"there is no restore point before {format_time(time)}: the earliest is {self.points[0]}")
        if not matches:
            raise Failure(f'the repository has no restore point "{name}": see orochi_ctl backup list --all')
        return matches[-1]
