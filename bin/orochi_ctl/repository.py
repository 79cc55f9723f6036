"""Runs pgBackRest on the backup repository."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .backup_config import AUTHORITY_FILE, PGBACKREST_FILE, BackupConfig, config_directory
from .common import Failure, Json, say
from .deployment import USER, environment_with
from .generations import STANZA_PREFIX
from .members import CLUSTER
from .programs import run

#: The first release of pgBackRest that works with each major version. Annotations need 2.41.
MINIMUM_VERSIONS = {15: (2, 41), 16: (2, 46), 17: (2, 53), 18: (2, 56)}
#: Prefix of a command that must not outlive this program.
WITH_PARENT = ("setpriv", "--pdeathsig", "INT")
#: They do not access the repository, and refuse its options on the command line.
LOCAL_ACTIONS = ("start", "stop")


def is_witness(data: Path) -> bool:
    peers = data / CLUSTER / "peers.json"
    return peers.exists() and json.loads(peers.read_text())["node"] is None


def major_version(bindir: Path) -> int:
    return int(re.findall(r"\d+", run(bindir / "postgres", "--version"))[0])


def check_pgbackrest(bindir: Path) -> None:
    major = major_version(bindir)
    needed = MINIMUM_VERSIONS[major]
    if not shutil.which("pgbackrest") or tuple(map(int, re.findall(r"\d+", run("pgbackrest", "version")))) < needed:
        raise Failure(f"backups of PostgreSQL {major} need pgBackRest {needed[0]}.{needed[1]} or later: install the package pgbackrest")


class Repository:
    """Use it as the servers' user."""

    def __init__(self, directory: Path | None = None, timeout: float | None = None) -> None:
        self.timeout = timeout
        directory = directory or config_directory()
        self.command = ["pgbackrest", f"--config={directory / PGBACKREST_FILE}"]
        self.storage_options: list[str] = []
        if (directory / AUTHORITY_FILE).stat().st_size:
            self.storage_options.append(f"--repo1-storage-ca-file={directory / AUTHORITY_FILE}")

    @staticmethod
    @contextlib.contextmanager
    def temporary(config: BackupConfig) -> Iterator["Repository"]:
        """For a configuration that need not be installed."""
        if config.directory and not (config.directory.is_dir() and os.access(config.directory, os.R_OK)):
            raise Failure(f"{config.directory} is not a directory that {USER} can read: create or mount it")
        with tempfile.TemporaryDirectory(prefix="orochi-") as directory:
            for name, text in config.files().items():
                Path(directory, name).write_text(text)
            yield Repository(Path(directory))

    def run(self, action: str, *arguments: str) -> str:
        options = [] if action in LOCAL_ACTIONS else self.storage_options
        try:
            done = subprocess.run([*WITH_PARENT, *self.command, *options, action, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True,
                                  errors="replace", cwd="/", env=environment_with({}), timeout=self.timeout)
        except subprocess.TimeoutExpired:
            raise Failure(f"pgbackrest {action} timed out") from None
        # pgBackRest only warns about a misspelled option.
        if done.returncode != 0 or "contains invalid option" in done.stderr:
            # Newer versions print errors of the command line to stdout.
            usage_error = done.stdout if done.stdout.startswith("P00  ERROR:") else ""
            raise Failure(f"pgbackrest {action} failed: {(done.stderr or usage_error).strip()}")
        if done.stderr:
            say(f"pgbackrest {action}: {done.stderr.strip()}")
        return done.stdout

    def run_for(self, data: Path, stanza: str, action: str, *arguments: str) -> None:
        """For the actions that connect to the server."""
        sockets, port = local_socket(data)
        self.run(action, f"--stanza={stanza}", f"--pg1-path={data}", f"--pg1-socket-path={sockets}", f"--pg1-port={port}", f"--pg1-user={USER}", *arguments)

    def stanzas(self) -> dict[str, Json]:
        """The command info reports an unreachable repository as a stanza with the status 99."""
        found = json.loads(self.run("info", "--output=json"))
        for status in (repository["status"] for stanza in found for repository in stanza["repo"]):
            if status["code"] == 99:
                raise Failure(f"could not read the backup repository: {status['message']}")
        return {stanza["name"]: stanza for stanza in found if stanza["name"].startswith(STANZA_PREFIX)}

    def names_in(self, directory: str) -> list[str]:
        """Empty if the directory is missing."""
        return self.run("repo-ls", directory).splitlines()

    def delete_stanza(self, stanza: str) -> None:
        """pgBackRest demands a stop file, and the name of a data directory in which no server runs."""
        self.run("start", f"--stanza={stanza}")
        self.run("stop", f"--stanza={stanza}")
        self.run("stanza-delete", f"--stanza={stanza}", "--force", "--pg1-path=/nonexistent")


def local_socket(data: Path) -> tuple[str, str]:
    """The socket directory and the port."""
    lock_file = data / "postmaster.pid"
    lines = lock_file.read_text().splitlines() if lock_file.exists() else []
    if len(lines) < 5 or not lines[4]:
        raise Failure(f"the server in {data} is not running, or has no Unix socket")
    return lines[4], lines[3]
