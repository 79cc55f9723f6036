"""Generations: each history of a database has an archive of its own.

A setup, a restore and a major upgrade each begin a generation, in which every node has one pgBackRest stanza. A server's archive_command names its
generation, so a data directory never writes into the archive of another history.
"""

import re
import secrets
import shlex
import sys
import time
from pathlib import Path

from .configuration import read_settings

#: The generation that version 0.5.0 has begun. Its name appears in no stanza and no archive_command.
INITIAL = "initial"
STANZA_PREFIX = "orochi-"
#: pgBackRest requires its name in archive_command.
ARCHIVE_COMMAND = re.compile(r" backup pgbackrest-push(?: --generation ([\w-]+))? %p$")
#: In a data directory: copies of the archive's timeline history files.
TIMELINES = "pgsql_tmp.timelines"
#: Makes a promotion skip the timelines of the archive. A server that is still starting would insist on following the newest one.
RESTORE_COMMAND = f"test -f {TIMELINES}/%f && test ! -e pg_wal/%f && grep -q ^ready postmaster.pid && cp {TIMELINES}/%f %p"
#: archive_mode stays on, because turning it off needs a restart.
DISABLED_SETTINGS = {"archive_command": "true", "archive_timeout": "0", "restore_command": ""}


def new_generation() -> str:
    return f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime())}-{secrets.token_hex(3)}"


def stanza_name(system_identifier: object, generation: str) -> str:
    suffix = "" if generation == INITIAL else f"-{generation}"
    return f"{STANZA_PREFIX}{system_identifier}{suffix}"


def stanza_of(data: Path, generation: str) -> str:
    """A node shares its stanza with its standbys."""
    with (data / "global/pg_control").open("rb") as control:
        return stanza_name(int.from_bytes(control.read(8), sys.byteorder), generation)


def system_of_stanza(stanza: str) -> str:
    return stanza.removeprefix(STANZA_PREFIX).partition("-")[0]


def generation_of_stanza(stanza: str) -> str:
    return stanza.removeprefix(STANZA_PREFIX).partition("-")[2] or INITIAL


def generation_of_command(archive_command: str) -> str | None:
    """None for a command that is not ours."""
    match = ARCHIVE_COMMAND.search(archive_command)
    return (match[1] or INITIAL) if match else None


def generation_of_data(data: Path) -> str | None:
    """The generation into which a server archives, whether or not it is running."""
    commands = [value for _, name, value in read_settings(data / "postgresql.auto.conf") if name == "archive_command"]
    return generation_of_command(commands[-1]) if commands else None


def archive_settings(program: Path, generation: str) -> dict[str, str]:
    option = "" if generation == INITIAL else f" --generation {generation}"
    command = shlex.quote(str(program)).replace("%", "%%") + f" backup pgbackrest-push{option} %p"
    return {"archive_command": command, "archive_timeout": "5min", "archive_mode": "on", "restore_command": RESTORE_COMMAND}
