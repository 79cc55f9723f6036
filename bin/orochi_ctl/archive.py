"""Archives the WAL that a former primary has not archived, before a rewind or clone discards it."""

import contextlib
import filecmp
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from functools import cached_property
from pathlib import Path

from .common import Failure, say
from .files import copy, entries, remove, sync
from .ownership import WAL_FILES, WAL_SEGMENT
from .programs import Instance
from .wal import fork_points, precedes_fork

QUEUED = """SELECT json_object_agg(left(name, -6), true) FROM pg_ls_archive_statusdir()
    WHERE name LIKE '%.ready' AND current_setting('archive_mode') <> 'off'"""
HISTORY = "SELECT json_build_object('text', pg_read_file('pg_wal/' || :'timeline' || '.history', 0, 10000000, true))"
QUERY_TIMEOUT = 30
#: Tells archive_push.py that the file is part of the node's history, although this server is not its primary.
RESCUE_VARIABLE = "OROCHI_RESCUE"


class Archiver:
    """Files that cannot be archived in time are kept in a directory outside the data directory.

    Files that the new primary has queued are left to it: with a command that refuses to overwrite, a second copy would block its archiver.
    """

    def __init__(self, instance: Instance, config_file: Path, kept: Path, timeout: float) -> None:
        self.instance, self.config_file, self.kept, self.timeout = instance, config_file, kept, timeout

    @cached_property
    def settings(self) -> dict[str, str]:
        return {name: self.instance.setting(self.config_file, name) for name in ("archive_mode", "archive_command", "archive_library", "restore_command")}

    def shell(self, setting: str, name: str, path: Path) -> bool:
        """Runs a command as PostgreSQL does, which substitutes the path without quoting."""
        if not self.settings[setting] or shlex.quote(str(path)) != str(path):
            return False
        values = {"%p": str(path), "%f": name, "%r": "0" * 24, "%%": "%"}
        command = re.sub(r"%[pfr%]", lambda match: values[match[0]], self.settings[setting])
        environment = os.environ | {RESCUE_VARIABLE: "1"}
        with subprocess.Popen(command, shell=True, cwd=self.instance.data, env=environment, stdin=subprocess.DEVNULL, start_new_session=True) as process:
            try:
                return process.wait(self.timeout) == 0
            except subprocess.TimeoutExpired:
                say(f"{setting} timed out for {name}")
                return False
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)

    def archive(self, path: Path) -> bool:
        """Also succeeds if the command fails, but the archive has an identical file. A relative path is in the data directory."""
        if not self.settings["archive_library"] and self.shell("archive_command", path.name, path):
            say(f"archived {path.name}")
            return True
        with tempfile.TemporaryDirectory() as scratch:
            restored = Path(scratch, path.name)
            return self.shell("restore_command", path.name, restored) and restored.exists() and filecmp.cmp(restored, self.instance.data / path, shallow=False)

    def rescue(self, primary: str, timeline: str) -> None:
        """Afterwards, the archive needs nothing from pg_wal."""
        wal = self.instance.data / "pg_wal"
        ready = sorted(status for status in wal.glob("archive_status/*.ready") if (wal / status.stem).exists())
        if not ready or self.settings["archive_mode"] == "off":
            return
        forks = fork_points(self.instance.query(primary, HISTORY, QUERY_TIMEOUT, timeline=timeline)["text"] or "")
        queued = self.instance.query(primary, QUEUED, QUERY_TIMEOUT)
        deadline, failed = time.monotonic() + self.timeout, []
        for status in ready:
            if status.stem in queued or (self.kept / status.stem).exists() or not precedes_fork(wal / status.stem, forks):
                continue
            if time.monotonic() < deadline and self.archive(Path("pg_wal", status.stem)):
                status.rename(status.with_suffix(".done"))
            else:
                failed.append(wal / status.stem)
        if failed:
            self.keep(failed)
            self.report()

    def keep(self, files: list[Path]) -> None:
        """If a failing archive has filled the disk, segments that crash recovery does not need are moved. A rewind may then fail, and a clone follows."""
        self.kept.mkdir(parents=True, exist_ok=True)
        is_short = shutil.disk_usage(self.kept).free < 2 * sum(file.stat().st_size for file in files)
        redo, partial = self.instance.control_data()["Latest checkpoint's REDO WAL file"], self.kept / "incomplete"
        for file in files:
            if is_short and WAL_SEGMENT.fullmatch(file.name) and file.name[8:] < redo[8:]:
                with contextlib.suppress(OSError):
                    file.rename(self.kept / file.name)
                    continue
            remove(partial)
            copy(file, partial)
            partial.rename(self.kept / file.name)
        sync(self.kept)
        sync(self.kept.parent)

    def kept_files(self) -> list[Path]:
        return sorted(path for path in entries(self.kept) if WAL_FILES.fullmatch(path.name))

    def retry_kept(self, primary: str | None) -> bool:
        """Returns whether no file is left."""
        if not self.kept_files():
            return True
        try:
            queued = self.instance.query(primary, QUEUED, QUERY_TIMEOUT) if primary else {}
            deadline = time.monotonic() + self.timeout
            for file in self.kept_files():
                if file.name not in queued and time.monotonic() < deadline and self.archive(file):
                    file.unlink()
        except Failure as failure:
            say(str(failure))
        if self.kept_files():
            self.report()
            return False
        with contextlib.suppress(OSError):
            self.kept.rmdir()
        return True

    def report(self) -> None:
        say(f"warning: the WAL archive may lack the files in {self.kept}: run orochi_ctl archive-wal, or delete those that the archive has")
