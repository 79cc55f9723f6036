"""The archive_command, which runs in the data directory."""

import argparse
import contextlib
import json
import os
import shutil
import time
from pathlib import Path

from .archive import RESCUE_VARIABLE
from .backup_config import DISCARDED_FILE, STATUS_FILE, BackupConfig
from .common import Failure, say
from .files import read_json, write
from .generations import stanza_of
from .members import CLUSTER
from .ownership import WAL_SEGMENT
from .repository import Repository, is_witness
from .wal_chain import HISTORY_FILE, WalArchive

#: Exists from a failed attempt until the next successful one.
FAILURE_MARKER = "pgsql_tmp.archive-failed"
#: Without --wal-limit, the queue may take this share of its volume.
DEFAULT_SHARE = 0.2
MEGABYTE = 1 << 20


def check_acknowledged(data: Path) -> None:
    """A standby that was promoted by hand has a timeline that its node does not, unless resume_node() makes it the primary."""
    peers = read_json(data / CLUSTER / "peers.json")
    member = read_json(data / CLUSTER / "member.json").get("member")
    for peer in peers.get("members", []):
        if peer["node"] == peers["node"] and peer["role"] == "primary" and peer["member"] != member:
            raise Failure(f"this server does not archive, because {peer['host']}:{peer['port']} is the primary of its node")


def queued_segments(wal: Path) -> list[Path]:
    return sorted(wal / status.stem for status in wal.glob("archive_status/*.ready") if WAL_SEGMENT.fullmatch(status.stem))


def queue_limit(wal: Path) -> int:
    """In bytes. The queue never grows beyond the space that is left."""
    volume = shutil.disk_usage(wal)
    limit = int(volume.total * DEFAULT_SHARE)
    with contextlib.suppress(Failure, OSError, ValueError):
        if megabytes := BackupConfig.load().wal_limit:
            limit = megabytes * MEGABYTE
    return min(limit, volume.free)


def record_discard(data: Path, name: str, limit: int) -> None:
    """Extends the recorded period, unless a backup has ended it."""
    record = read_json(data / DISCARDED_FILE)
    status = read_json(data / STATUS_FILE)
    if not record or (status.get("last_backup") or 0) > record["until"]:
        failing_since = int((data / FAILURE_MARKER).stat().st_mtime)
        record = {"first": name, "since": status.get("last_point") or failing_since}
    write(data / DISCARDED_FILE, json.dumps(record | {"last": name, "until": int(time.time()), "limit_mb": limit // MEGABYTE}))


def discard_if_over_limit(data: Path, file: Path) -> bool:
    """Only while the archive fails. It makes no further attempt then, because one that times out would let the queue grow."""
    if not (data / FAILURE_MARKER).exists():
        return False
    queued = queued_segments(data / "pg_wal")
    limit = queue_limit(data / "pg_wal")
    if not queued or len(queued) * queued[-1].stat().st_size <= limit:
        return False
    record_discard(data, file.name, limit)
    say(f"warning: discarding {file.name}, because archiving fails and more than {limit // MEGABYTE} MB of WAL is waiting")
    return True


def push(data: Path, file: Path, generation: str) -> None:
    repository = Repository()
    stanza = stanza_of(data, generation)
    if match := HISTORY_FILE.fullmatch(file.name):
        WalArchive(repository, stanza).check_own_timeline(int(match[1], 16), file.read_text())
    repository.run("archive-push", f"--stanza={stanza}", f"--pg1-path={data}", str(file))


def backup_pgbackrest_push(options: argparse.Namespace) -> None:
    data = Path.cwd()
    file = data / options.file
    if is_witness(data):
        return
    if RESCUE_VARIABLE in os.environ:
        push(data, file, options.generation)
        return
    if discard_if_over_limit(data, file):
        return
    try:
        check_acknowledged(data)
        push(data, file, options.generation)
    except (Failure, OSError):
        with contextlib.suppress(FileExistsError):
            (data / FAILURE_MARKER).touch(exist_ok=False)
        raise
    (data / FAILURE_MARKER).unlink(missing_ok=True)
