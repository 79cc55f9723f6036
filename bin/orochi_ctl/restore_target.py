"""Chooses what a restore returns to, and checks that the repository has all that it needs."""

import re
from dataclasses import dataclass
from pathlib import Path

from .account import as_server_user
from .backup_config import BackupConfig
from .catalog import Backup, Catalog, Point, Position, format_time, parse_lsn
from .common import Failure, say
from .generations import INITIAL
from .ownership import tablespaces_of
from .progress import progress
from .replacement import Notes, local_directories
from .repository import Repository
from .wal_chain import WalArchive


def latest_generation(catalog: Catalog) -> str:
    """For a machine that belongs to none."""
    if not catalog.points:
        return catalog.backups[-1].generation if catalog.backups else INITIAL
    points = catalog.points_by_generation()
    latest = catalog.points[-1].generation
    if concurrent := [name for name in points if name != latest and points[name][-1].time > points[latest][0].time]:
        raise Failure(f"the generations {', '.join([*concurrent, latest])} have been in use at the same time: pass one of them as --generation")
    return latest


@dataclass
class History:
    """The part of the repository that a command sees: one generation and its ancestors."""

    config: BackupConfig
    lineage: list[str]
    catalog: Catalog
    #: This machine has been backing up the last generation of the lineage.
    is_own: bool
    #: The generations outside the lineage, with their latest restore points.
    others: dict[str, Point]

    @staticmethod
    def read(config: BackupConfig, earlier: BackupConfig | None, generation: str | None) -> "History":
        """`earlier` is this machine's own configuration."""
        with as_server_user(), Repository.temporary(config) as repository:
            everything = Catalog(repository.stanzas())
            own = None
            if earlier and earlier.repository == config.repository and not Notes(repository, earlier.generation).is_replaced():
                own = earlier.lineage
        points = everything.points_by_generation()
        if generation and generation not in points:
            raise Failure(f"the repository has no restore point of the generation {generation}: it has {', '.join(points) or 'none'}")
        if own and generation in (None, own[-1]):
            lineage = own
        elif generation:
            lineage = everything.lineage_of(generation)
        else:
            lineage = everything.lineage_of(latest_generation(everything))
        others = {name: found[-1] for name, found in points.items() if name not in lineage}
        return History(config, lineage, everything.of_generations(lineage), lineage == own, others)

    @property
    def points(self) -> list[Point]:
        """An ancestor that has kept running does not count as later."""
        return sorted(self.catalog.points, key=lambda point: self.lineage.index(point.generation))

    @property
    def backups(self) -> list[Backup]:
        return sorted(self.catalog.backups, key=lambda backup: self.lineage.index(backup.generation))

    def choose_point(self, name: str | None, time: float | None) -> Point:
        """The latest match. After a restore, a name can occur twice."""
        if not self.points:
            raise Failure("the repository has no restore point")
        matches = [point for point in self.points if name in (None, point.name) and (time is None or point.time <= time)]
        if not matches and time is not None:
            raise Failure(f"there is no restore point before {format_time(time)}: the earliest is {self.points[0]}")
        if not matches:
            raise Failure(f'the repository has no restore point "{name}": see orochi_ctl backup list --all')
        return matches[-1]

    def choose(self, name: str | None, time: float | None) -> Point:
        """On a single node every moment is consistent, so a time needs no restore point."""
        moment = self.choose_moment(time) if time is not None else None
        return moment or self.choose_point(name, time)

    def choose_moment(self, time: float) -> Point | None:
        # The end of a backup is rounded down to seconds.
        backups = [backup for backup in self.backups if backup.stop + 1 <= time]
        if not backups or not backups[-1].is_of_single_node:
            return None
        backup = backups[-1]
        known = (backup.timeline, backup.stop_lsn)
        if points := [point for point in self.points if backup.stop <= point.time <= time]:
            position, *other_nodes = points[-1].positions
            if other_nodes:
                return None
            backup = self.catalog.backup_for(position)
            known = (position.timeline, parse_lsn(position.lsn))
        if not self.later_tablespaces(backup, time) <= backup.source["tablespaces"].keys():
            say(f"a tablespace was created after the backup {backup.label}, so only a restore point can be reached")
            return None
        timeline = self.timeline_at(backup.stanza, known, time)
        return Point(time, "", (Position(backup.source["node"], backup.stanza, backup.label, timeline, ""),))

    def later_tablespaces(self, backup: Backup, time: float) -> set[str]:
        """The replay of CREATE TABLESPACE would write into the files of the original server."""
        if later := [other for other in self.catalog.backups_of(backup.stanza) if other.stop + 1 > time]:
            return set(later[0].source["tablespaces"])
        own = BackupConfig.find()
        directories: list[Path] = local_directories(own) if own else []
        return {oid for data in directories for oid in tablespaces_of(data)}

    def timeline_at(self, stanza: str, known: tuple[int, int], time: float) -> int:
        """Of the timelines that lead on from the last known position: that of the next restore point, or else the newest."""
        with as_server_user(), Repository.temporary(self.config) as repository:
            archive = WalArchive(repository, stanza)
            candidates = [known[0], *(timeline for timeline in archive.timelines if timeline > known[0] and archive.includes(timeline, *known))]
        later = [position.timeline for point in self.points if point.time > time for position in point.positions if position.stanza == stanza]
        return later[0] if later and later[0] in candidates else candidates[-1]

    def gaps(self, points: list[Point]) -> dict[Point, str]:
        """For each of the points that cannot be reached, the reason."""
        found = {}
        with as_server_user(), Repository.temporary(self.config) as repository:
            archives = {stanza: WalArchive(repository, stanza) for stanza in self.catalog.stanzas}
            for point in points:
                for position in point.positions:
                    backup = self.catalog.backup_for(position)
                    if file := archives[position.stanza].missing_for(backup, position):
                        found[point] = f"the archive of node {position.node} lacks {file}"
        return found

    def check_reachable(self, point: Point) -> None:
        if reason := self.gaps([point]).get(point):
            raise Failure(f"cannot restore {point}, because {reason}: choose another one of orochi_ctl backup list --all")

    def check_checksums(self, point: Point) -> None:
        """Reads the files of all nodes, for a restore that has no space to try them before it deletes the old data."""
        with as_server_user(), Repository.temporary(self.config) as repository:
            for position in point.positions:
                with progress(f"node {position.node}: verify the repository before the old data is deleted"):
                    report = repository.run("verify", f"--stanza={position.stanza}", "--output=text", "--verbose")
                wal = re.findall(r"total WAL checked: (\d+), total valid WAL: (\d+)", report)
                if f"backup: {position.label}, status: valid," not in report or not wal or any(checked != valid for checked, valid in wal):
                    raise Failure(f"the repository has damaged files of node {position.node}: add space, so that the restore can keep the old data\n{report}")


def report_completion(point: Point, is_copy: bool) -> None:
    if is_copy:
        say("the copy has no backups, only reads cold chunks, and has its pipelines, mirrors, jobs and subscriptions paused")
    say(f"the restore is complete: the data is at {point}")
