"""How a restore takes over from servers that it cannot reach. They leave each other notes, which are files next to a generation's WAL.

    asked-ID     a restore on other machines wants to replace this generation
    running-ID   the answer of a machine on which one of its servers runs; the restore is then refused
    replaced-N   a restore has replaced the generation, so its servers stop and do not start again
    revived-N    restore --cancel has undone that. The note with the highest number counts
"""

import argparse
import contextlib
import re
import secrets
import tempfile
import time
from pathlib import Path

from .account import as_server_user
from .backup_config import BackupConfig
from .catalog import Catalog
from .common import Failure, retry, say
from .deployment import Deployment
from .files import remove, write
from .generations import STANZA_PREFIX, generation_of_data, generation_of_stanza
from .ownership import check_stopped
from .programs import Programs
from .progress import progress
from .repository import Repository
from .wal_chain import WalArchive

#: In a data directory. It keeps the server stopped while the repository is unreachable.
REPLACED_MARKER = "pgsql_tmp.replaced"
NOTE_PREFIX = "orochi-"
REPLACED = "replaced"
REVIVED = "revived"
#: All in seconds.
WATCH_INTERVAL = 10
ANSWER_TIMEOUT = 25
#: A server starts without the repository's answer after this time.
START_TIMEOUT = 5
REFUSAL = "a restore on other machines has replaced the data in {}: delete it, or run orochi_ctl restore --cancel to use it anyway"


def decisions(names: list[str]) -> list[tuple[int, str]]:
    """The numbers and kinds of the notes `replaced` and `revived`, in their order."""
    matches = (re.fullmatch(rf"({REPLACED}|{REVIVED})-(\d+)", name) for name in names)
    return sorted((int(match[2]), match[1]) for match in matches if match)


class Notes:
    """Those of one generation. Every stanza gets each note, so reading one is enough. archive-push is pgBackRest's only command that stores a file."""

    def __init__(self, repository: Repository, generation: str) -> None:
        self.repository = repository
        self.generation = generation
        #: Where the last `read` has found the archive.
        self.directory: str | None = None

    def stanzas(self) -> list[str]:
        names = self.repository.names_in("archive")
        return [name for name in names if name.startswith(STANZA_PREFIX) and generation_of_stanza(name) == self.generation]

    def read(self) -> list[str]:
        names = self.repository.names_in(self.directory) if self.directory else []
        for stanza in [] if names else self.stanzas():
            self.directory = WalArchive(self.repository, stanza).path
            if names := self.repository.names_in(self.directory):
                break
        if not names and self.has_expired():
            return [f"{REPLACED}-1"]
        return [name.removeprefix(NOTE_PREFIX) for name in names if name.startswith(NOTE_PREFIX)]

    def has_expired(self) -> bool:
        """A later generation has deleted this one, and with it the notes."""
        catalog = Catalog(self.repository.stanzas())
        is_ancestor = any(self.generation in backup.source.get("ancestors", []) for backup in catalog.backups)
        return is_ancestor and not catalog.of_generations([self.generation]).stanzas

    def write(self, name: str) -> None:
        with tempfile.TemporaryDirectory(prefix="orochi-") as directory:
            file = Path(directory, NOTE_PREFIX + name)
            file.write_text(f"{name}\n")
            for stanza in self.stanzas():
                # Otherwise its creation or deletion is unfinished.
                if "archive.info" in self.repository.names_in(f"archive/{stanza}"):
                    self.repository.run("archive-push", f"--stanza={stanza}", str(file))

    def discard(self, *names: str) -> None:
        """A repository may forbid that."""
        with contextlib.suppress(Failure):
            for stanza in self.stanzas():
                directory = WalArchive(self.repository, stanza).path
                for name in names:
                    self.repository.run("repo-rm", f"{directory}/{NOTE_PREFIX}{name}")

    def is_replaced(self) -> bool:
        return [kind for _, kind in decisions(self.read())][-1:] == [REPLACED]

    def decide(self, kind: str) -> None:
        """A repeated call writes the same note again, because the first may not have reached all stanzas."""
        number, latest = max(decisions(self.read()), default=(0, ""))
        self.write(f"{kind}-{number if latest == kind else number + 1}")

    def is_answered(self) -> bool:
        request = secrets.token_hex(8)
        has_answer = False
        with progress("ask through the repository whether the original is still running"):
            self.write(f"asked-{request}")
            deadline = time.monotonic() + ANSWER_TIMEOUT
            while not has_answer and time.monotonic() < deadline:
                time.sleep(1)
                has_answer = f"running-{request}" in self.read()
        self.discard(f"asked-{request}", f"running-{request}")
        return has_answer


def mark_replaced(config: BackupConfig, generation: str, old_directories: list[Path], timeout: int, may_leave_out: bool) -> None:
    """If the restore leaves no known server out, a repository that is full or read-only must not stop it."""
    def attempt() -> None:
        with as_server_user(), Repository.temporary(config) as repository:
            for name in sorted(generations):
                Notes(repository, name).decide(REPLACED)

    # After --generation, this machine's old servers may belong to another generation than the restored data.
    generations = {generation, *filter(None, map(generation_of_data, old_directories))}
    try:
        retry("the repository", timeout if may_leave_out else WATCH_INTERVAL, attempt)
    except Failure as failure:
        if may_leave_out:
            raise
        say(f"warning: could not mark the old data as replaced: {failure}")


def refuse_if_running(config: BackupConfig, generation: str) -> None:
    with as_server_user(), Repository.temporary(config) as repository:
        if retry("the repository", ANSWER_TIMEOUT, Notes(repository, generation).is_answered):
            raise Failure("a server of the original is still running: pass --copy for a drill or for staging, or stop all its servers to replace it")


def local_directories(config: BackupConfig) -> list[Path]:
    """Includes a witness."""
    return [Path(config.standalone["data"])] if config.standalone else [server.data for server in Deployment.load().servers()]


def is_running(data: Path) -> bool:
    try:
        check_stopped(data)
    except Failure:
        return True
    return False


def update_marker(data: Path, names: list[str]) -> None:
    """Without a decision the marker stays, because the repository may just not be mounted."""
    _, latest = max(decisions(names), default=(0, ""))
    if latest == REPLACED:
        write(data / REPLACED_MARKER, "")
    elif latest == REVIVED:
        remove(data / REPLACED_MARKER)


class Watcher:
    """Answers for this machine's running servers, and stops those that have been replaced."""

    def __init__(self, config: BackupConfig, programs: Programs) -> None:
        self.config = config
        self.programs = programs
        self.notes: dict[str, Notes] = {}

    def poll(self) -> None:
        servers: dict[str, list[Path]] = {}
        for data in filter(is_running, local_directories(self.config)):
            if generation := generation_of_data(data):
                servers.setdefault(generation, []).append(data)
        for generation, directories in servers.items():
            notes = self.notes.setdefault(generation, Notes(Repository(), generation))
            names = notes.read()
            for data in directories:
                update_marker(data, names)
                if (data / REPLACED_MARKER).exists():
                    say(REFUSAL.format(data))
                    self.programs.run("pg_ctl", "stop", "--no-wait", "-D", data)
            for answer in {name.replace("asked-", "running-") for name in names} - set(names):
                notes.write(answer)


def check_start(data: Path) -> None:
    """Fails if the server has been replaced."""
    try:
        config = BackupConfig.find()
        if config and data in local_directories(config) and (generation := generation_of_data(data)):
            update_marker(data, Notes(Repository(timeout=START_TIMEOUT), generation).read())
    except (Failure, OSError, ValueError) as error:
        say(f"could not check whether a restore has replaced this server: {error}")
    if (data / REPLACED_MARKER).exists():
        raise Failure(REFUSAL.format(data))


def backup_check_start(_options: argparse.Namespace) -> None:
    with as_server_user():
        for data in local_directories(BackupConfig.load()):
            check_start(data)
