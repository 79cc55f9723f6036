"""Determines which files belong to this server alone, and may therefore be replaced."""

import contextlib
import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .common import Failure, Json
from .files import entries, write

#: What belongs to the database rather than to this server. Everything else in the data directory survives a rewind or clone.
DATABASE_FILES = re.compile(
    r"base|global|PG_VERSION|pg_(commit_ts|dynshmem|logical|multixact|notify|replslot|serial|snapshots|stat|stat_tmp|subtrans|tblspc|twophase|wal|xact)"
    r"|backup_(label|manifest).*|tablespace_map.*|postmaster\.pid|.*\.signal|promote")
WAL_SEGMENT = re.compile(r"[0-9A-F]{24}")
WAL_FILES = re.compile(r"[0-9A-F]{24}(\.partial|\.[0-9A-F]{8}\.backup)?|[0-9A-F]{8}\.history|archive_status|summaries|xlogtemp\.\d+|RECOVERY(XLOG|HISTORY)")
#: Names that identify a data directory, a tablespace or a WAL directory.
SERVER_FILES = re.compile(r"PG_VERSION|PG_\d+_\d+|[0-9A-F]{24}")
#: A directory that one clone has created, named by the member and a random number.
PRIVATE_DIRECTORY = re.compile(r"orochi_\d+_[0-9a-f]{12}")


def running_servers() -> Iterator[Path]:
    """The /proc entries of PostgreSQL's processes, whose working directory is their data directory."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "comm").read_text().strip() in ("postgres", "postmaster"):
                yield process


def check_stopped(data: Path) -> None:
    """The lock file is no proof: its process id is reused after a reboot, and backends outlive a killed postmaster."""
    for process in running_servers():
        with contextlib.suppress(OSError):
            if (process / "cwd").samefile(data):
                raise Failure(f"the server in {data} is running (process {process.name})")


def tablespaces_of(data: Path) -> dict[str, Path]:
    """Locations by OID."""
    return {link.name: link.resolve() for link in entries(data / "pg_tblspc") if link.is_symlink()}


def declared_location(location: str) -> Path:
    """A tablespace's location without the private subdirectory that a clone has added."""
    return Path(location).parent if PRIVATE_DIRECTORY.fullmatch(Path(location).name) else Path(location)


def other_user(data: Path, *directories: Path) -> Path | None:
    """Another server with files in one of the directories. It finds running servers and adjacent data directories, so None is no proof."""
    servers = set()
    for process in running_servers():
        with contextlib.suppress(OSError):
            servers.add((process / "cwd").readlink())
    with contextlib.suppress(OSError):
        servers.update(entries(data.parent))
        servers.update(path / data.name for path in entries(data.parent.parent))
    existing = [directory for directory in directories if directory.is_dir()]
    for server in servers:
        with contextlib.suppress(OSError):
            if (server / "PG_VERSION").exists() and not server.samefile(data):
                used = [server.resolve(), (server / "pg_wal").resolve(), *tablespaces_of(server).values()]
                if any(parent.samefile(directory) for path in used if path.exists() for parent in (path, *path.parents) for directory in existing):
                    return server
    return None


def check_exclusive(data: Path, system: int) -> None:
    """Fails if another server has files where this one's database files and WAL would be replaced."""
    wal = (data / "pg_wal").resolve()
    replaced = [path for path in entries(data) if DATABASE_FILES.fullmatch(path.name)]
    if other := other_user(data, *replaced):
        shared = next((path for path in replaced if other_user(data, path)), data)
        raise Failure(f"the server in {other} also uses {shared.resolve()}: give each server its own directory, or run create-standby with new directories")
    for path in entries(wal):
        if WAL_SEGMENT.fullmatch(path.name):
            with path.open("rb") as segment:
                header = segment.read(36)
            # xlp_sysid counts if xlp_seg_size is right, which it is not in an unused or corrupt segment.
            if int.from_bytes(header[32:], sys.byteorder) == path.stat().st_size and int.from_bytes(header[24:32], sys.byteorder) not in (0, system % 2**64):
                raise Failure(f"{path} is WAL of another server: link {data / 'pg_wal'} to an empty directory")


@dataclass
class Ownership:
    """Records the tablespace locations that only this server uses.

    The files of a tablespace do not identify their server, and a standby that replays CREATE TABLESPACE joins a directory that is in use.
    But that statement always calls chmod() on the location, and tables are only in its subdirectories.
    So a location that was claimed while empty is exclusive until its ctime changes.
    """

    data: Path
    cluster: Path

    def __post_init__(self) -> None:
        self.file = self.cluster / "pgsql_tmp.tablespaces"

    def stamps(self) -> Json:
        return json.loads(self.file.read_text()) if self.file.exists() else {}

    def stamp(self, location: Path) -> list[object]:
        return [self.data.stat().st_ino, str(location), location.stat().st_ino, location.stat().st_ctime_ns]

    def owns(self, oid: str, location: Path) -> bool:
        return location.is_dir() and self.stamps().get(oid) == self.stamp(location) and not other_user(self.data, location)

    def claim(self, oid: str, location: Path) -> None:
        write(self.file, json.dumps(self.stamps() | {oid: self.stamp(location)}))

    @contextlib.contextmanager
    def changing(self, oid: str, location: Path) -> Iterator[None]:
        """Keeps the claim while entries are added or removed, and claims an empty location."""
        is_own = not entries(location) or self.owns(oid, location)
        yield
        if is_own and not other_user(self.data, location):
            self.claim(oid, location)
