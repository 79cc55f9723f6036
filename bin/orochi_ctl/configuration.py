"""Finds, reads and edits PostgreSQL's configuration files."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

from .common import Failure, Json, quote, say
from .files import write

DEBIAN_CONFIGURATION = Path("/etc/postgresql")
CONFIGURATION_FILES = ("postgresql.conf", "pg_hba.conf", "pg_ident.conf")
#: A primary ignores these. With other values, a standby stops or delays replay, or cannot run its Raft member.
RECOVERY_DEFAULTS = {
    "recovery_target": "", "recovery_target_name": "", "recovery_target_time": "", "recovery_target_xid": "", "recovery_target_lsn": "",
    "recovery_target_timeline": "latest", "recovery_target_action": "pause", "recovery_target_inclusive": "on", "recovery_min_apply_delay": "0",
    "hot_standby": "on"}
#: The name, and the quoted or bare value, in a line of a configuration file. The equals sign is optional.
SETTING = re.compile(r"\s*([\w.]+)\s*=?\s*(?:'((?:[^'\\]|\\.|'')*)'|([^\s#]*))")
BEGIN, END = "# BEGIN orochi_ctl: init and join replace this block. Add your own lines outside it.\n", "# END orochi_ctl\n"


def split_block(file: Path, text: str) -> tuple[str, str, str]:
    """The text before, in and after the generated block."""
    before, _, rest = text.partition(BEGIN)
    block, end, after = rest.partition(END)
    if not end:
        raise Failure(f"{file} has lost its orochi_ctl markers: move it aside, and repeat init or join")
    return before, block, after


def with_block(file: Path, lines: list[str], text: str | None = None) -> str:
    """The file's text, or the given one, with the generated block replaced."""
    if text is None:
        text = file.read_text(errors="surrogateescape") if file.exists() else BEGIN + END
    before, _, after = split_block(file, text)
    return before + BEGIN + "".join(f"{line}\n" for line in lines) + END + after


def read_settings(file: Path) -> Iterator[tuple[str, str, str]]:
    if os.path.isfile(file):
        yield from parse_settings(file.read_text(errors="surrogateescape"))


def parse_settings(text: str) -> Iterator[tuple[str, str, str]]:
    """Each line of a configuration file with its name and value, which are empty for a comment."""
    for line in text.removesuffix("\n").split("\n"):
        name, quoted, bare = match.groups("") if (match := SETTING.match(line)) else ("", "", "")
        yield line, name, re.sub(r"[\\'](.)", r"\1", quoted) or bare


def configure(file: Path, settings: Json) -> None:
    """The value None removes a setting."""
    replaced = {name.lower() for name in settings}
    kept = [line for line, name, _ in read_settings(file) if name.lower() not in replaced]
    write(file, "\n".join([*kept, *(f"{name} = {quote(value)}" for name, value in settings.items() if value is not None), ""]))


def is_readable(file: Path) -> bool:
    return os.access(file, os.R_OK)


def with_includes(*files: Path) -> list[Path]:
    """The files and all that they include, whether or not those exist."""
    found = list(files)
    for file in filter(is_readable, found):
        for _, name, value in read_settings(file):
            if name.lower() in ("include", "include_if_exists", "include_dir"):
                path = Path(os.path.normpath(file.parent / value))
                included = sorted(path.glob("[!.]*.conf")) if name.lower() == "include_dir" else [path]
                found.extend(path for path in included if path not in found)
    return found


def reset_settings(data: Path, config_file: Path, defaults: dict[str, str]) -> Json:
    """Removes settings from the data directory's configuration files. Returns overrides for other files, which other servers may read too."""
    overrides = {}
    for file in filter(is_readable, with_includes(config_file, data / "postgresql.auto.conf")):
        # An override needs the same spelling: otherwise PostgreSQL applies both entries, and may see two recovery targets.
        found = {name: defaults[name.lower()] for _, name, value in read_settings(file) if value != defaults.get(name.lower(), value)}
        if found:
            say(f"resetting {', '.join(found)}, found in {file}")
            if file.is_relative_to(data) and file.resolve() == file and os.access(file.parent, os.W_OK):
                configure(file, dict.fromkeys(found))
            else:
                overrides.update(found)
    return overrides


def find_config_file(data: Path, last_options: Path) -> Path:
    """The postgresql.conf with which the server was last started, or else that of the Debian cluster with this data directory."""
    command = last_options.read_text(errors="surrogateescape") if last_options.exists() else ""
    named = [Path(path) for path in re.findall(r'config[-_]file=(/[^"]*)"', command)]
    implied = [Path(path) / "postgresql.conf" for path in re.findall(r'"-D(?:" ")?(/[^"]*)"', command)]
    default = data / "postgresql.conf"
    debian = (file for file in filter(is_readable, DEBIAN_CONFIGURATION.glob("*/*/postgresql.conf"))
              if any(name == "data_directory" and Path(value).resolve() == data for _, name, value in read_settings(file)))
    return next((path for path in [*named[-1:], default, *implied] if path.exists()), None) or next(debian, default)
