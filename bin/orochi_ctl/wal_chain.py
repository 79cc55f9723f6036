"""Finds gaps in the archived WAL that leads on from a backup, and keeps a server's timelines apart from those of the archive."""

import re
from functools import cached_property
from pathlib import Path

from .catalog import Backup, Position, parse_lsn
from .common import Failure
from .files import entries, remove, write
from .generations import TIMELINES
from .repository import Repository
from .wal import fork_points, history_name, segment_name, segment_start

SEGMENT_FILE = re.compile(r"([0-9A-F]{24})-[0-9a-f]+(\.[a-z0-9]+)?")
HISTORY_FILE = re.compile(r"([0-9A-F]{8})\.history")


class WalArchive:
    """The archive of one stanza. It lists each directory once, so use a new object to see later files."""

    def __init__(self, repository: Repository, stanza: str) -> None:
        self.repository = repository
        self.stanza = stanza
        self.directories: dict[str, set[str]] = {}
        self.histories: dict[int, str] = {}
        #: By backup label and timeline: the number of the first segment that has not been found yet.
        self.chain_ends: dict[tuple[str, int], int] = {}

    @cached_property
    def path(self) -> str:
        """pgBackRest has a directory for each major version. A stanza of ours has only one."""
        versions = [name for name in self.repository.names_in(f"archive/{self.stanza}") if re.fullmatch(r"\d+-\d+", name)]
        return f"archive/{self.stanza}/{max(versions, default='none')}"

    @cached_property
    def timelines(self) -> list[int]:
        """Those with a history file."""
        matches = map(HISTORY_FILE.fullmatch, self.repository.names_in(self.path))
        return sorted(int(match[1], 16) for match in matches if match)

    def history(self, timeline: int) -> str:
        """Empty if the archive has none."""
        if timeline in self.timelines and timeline not in self.histories:
            self.histories[timeline] = self.repository.run("repo-get", f"{self.path}/{history_name(timeline)}")
        return self.histories.get(timeline, "")

    def includes(self, timeline: int, ancestor: int, lsn: int) -> bool:
        """Whether a timeline has the WAL of another one up to an LSN."""
        return timeline == ancestor or lsn <= fork_points(self.history(timeline)).get(ancestor, -1)

    def has_segment(self, name: str) -> bool:
        directory = name[:16]
        if directory not in self.directories:
            matches = map(SEGMENT_FILE.fullmatch, self.repository.names_in(f"{self.path}/{directory}"))
            self.directories[directory] = {match[1] for match in matches if match}
        return name in self.directories[directory]

    def segment_on(self, timeline: int, number: int, size: int) -> str:
        """The file that a recovery along a timeline reads. The segment of a fork belongs to the later timeline."""
        for ancestor, end in sorted(fork_points(self.history(timeline)).items()):
            if number < end // size:
                return segment_name(ancestor, number, size)
        return segment_name(timeline, number, size)

    def chain_end(self, backup: Backup, timeline: int, limit: int | None = None) -> int:
        """The LSN at which the gapless WAL from a backup ends. The search stops at the segment that has the LSN `limit`."""
        size = backup.segment_size
        number = self.chain_ends.get((backup.label, timeline), segment_start(backup.first_segment, size) // size)
        while (limit is None or number * size <= limit) and self.has_segment(self.segment_on(timeline, number, size)):
            number += 1
        self.chain_ends[backup.label, timeline] = number
        return number * size

    def first_missing(self, backup: Backup, timeline: int, lsn: int) -> str | None:
        """The first file that a recovery from a backup up to an LSN would not find."""
        if timeline > 1 and timeline not in self.timelines:
            return history_name(timeline)
        end = self.chain_end(backup, timeline, lsn)
        return None if end > lsn else self.segment_on(timeline, end // backup.segment_size, backup.segment_size)

    def missing_for(self, backup: Backup, position: Position) -> str | None:
        """A position without an LSN needs only what makes the backup consistent."""
        end = parse_lsn(position.lsn) if position.lsn else backup.stop_lsn
        return self.first_missing(backup, position.timeline, end - 1)

    def check_own_timeline(self, timeline: int, history: str) -> None:
        """pgBackRest would overwrite the history file, and with it the way to the archived WAL."""
        if timeline in self.timelines and fork_points(self.history(timeline)) != fork_points(history):
            raise Failure(f"the archive has another timeline {timeline} than this server: run orochi_ctl backup disable and backup setup")

    def copy_timelines(self, data: Path) -> None:
        """Gives the server's restore_command exactly the history files of the archive, so that a failover does not depend on the repository."""
        directory = data / TIMELINES
        directory.mkdir(exist_ok=True)
        names = {history_name(timeline): timeline for timeline in self.timelines}
        for file in entries(directory):
            if file.name not in names:
                remove(file)
        for name, timeline in names.items():
            if not (directory / name).exists():
                write(directory / name, self.history(timeline))


def serve_skipped_timelines(data: Path, timeline: int) -> None:
    """A standby asks its primary for the history of every timeline that it passes, also of one that the promotion has skipped."""
    for file in entries(data / TIMELINES):
        match = HISTORY_FILE.fullmatch(file.name)
        if match and int(match[1], 16) < timeline and not (data / "pg_wal" / file.name).exists():
            write(data / "pg_wal" / file.name, file.read_text())
