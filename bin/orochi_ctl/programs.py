"""Runs PostgreSQL's programs."""

import fcntl
import json
import os
import subprocess
from pathlib import Path
from typing import Any

from .common import Failure, Json, say
from .configuration import configure
from .members import conninfo, slot_name


def run(*command: object, stdin: str = "", shows_notices: bool = False, **options: Any) -> str:  # noqa: ANN401
    """Returns the output. `options` are those of subprocess.run."""
    name = Path(str(command[0])).name
    try:
        done = subprocess.run(list(map(str, command)), input=stdin, capture_output=True, text=True, errors="replace", cwd="/", **options)
    except subprocess.TimeoutExpired:
        raise Failure(f"{name} timed out") from None
    if done.returncode != 0:
        raise Failure(f"{name} failed: {done.stderr.strip()}")
    for line in done.stderr.splitlines() if shows_notices else []:
        say(line)
    return done.stdout


class Programs:
    """The programs of one PostgreSQL installation."""

    def __init__(self, bindir: Path, environment: dict[str, str] | None = None, shows_notices: bool = False) -> None:
        self.bindir, self.environment, self.shows_notices = bindir, environment, shows_notices
        self.locks: list[int] = []

    def run(self, program: str, *arguments: object, stdin: str = "", timeout: float | None = None) -> str:
        return run(self.bindir / program, *arguments, stdin=stdin, shows_notices=self.shows_notices, timeout=timeout, env=self.environment, pass_fds=self.locks)

    def query(self, server: str, sql: str, timeout: float | None = None, **variables: object) -> Json:
        """Runs statements that return one JSON value or nothing. `variables` are psql's."""
        assignments = (f"--set={name}={value}" for name, value in {"ON_ERROR_STOP": 1, **variables}.items())
        script = f"SET search_path = pg_catalog; SET statement_timeout = 0; {sql}"
        return json.loads(self.run("psql", "-XAtqw", "-d", server, *assignments, stdin=script, timeout=timeout).strip() or "{}")


def lock(directory: Path) -> int:
    """Returns the descriptor that holds the lock."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise Failure(f"another orochi_ctl is working on {directory}") from None
    return descriptor


class Instance(Programs):
    """A locked data directory, and PostgreSQL's programs for it."""

    def __init__(self, data: Path, bindir: Path) -> None:
        super().__init__(bindir)
        self.data = data.resolve()
        # The programs inherit the lock, because they outlive this command if it is killed.
        self.locks.append(lock(self.data))

    def setting(self, config_file: Path, name: str) -> str:
        """The value that the configuration files give."""
        return self.run("postgres", "-C", name, "-D", self.data, f"--config-file={config_file}", f"--data_directory={self.data}").removesuffix("\n")

    def control_data(self) -> dict[str, str]:
        output = run(self.bindir / "pg_controldata", self.data, env=os.environ | {"LC_ALL": "C"})
        return {name: value.strip() for name, _, value in (line.partition(":") for line in output.splitlines())}

    def set_primary(self, primary: Json, identity: Json) -> None:
        slot = slot_name(identity)
        configure(self.data / "postgresql.auto.conf", {"primary_conninfo": conninfo(primary, identity, slot), "primary_slot_name": slot})
