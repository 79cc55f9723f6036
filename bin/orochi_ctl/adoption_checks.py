"""Inspects a running standalone server, and refuses one that cannot become the first node of a deployment."""

import argparse
import json
import os
import re
from dataclasses import dataclass
from pathlib import Path

from .account import as_server_user
from .backup_config import BACKUP_FILE
from .backup_source import SECRET_SETTING
from .client import QUERY_TIMEOUT, with_options
from .common import Failure, Json
from .deployment import ETC, USER, environment_with, server_account
from .files import entries
from .members import CLUSTER, refuse_during_restore
from .programs import Programs, run
from .repository import local_socket, major_version

#: `locale_provider` is c for libc.
STATE = """SELECT json_build_object(
    'is_superuser', current_setting('is_superuser')::boolean,
    'in_recovery', pg_is_in_recovery(),
    'bindir', (SELECT setting FROM pg_config WHERE name = 'BINDIR'),
    'encoding', pg_encoding_to_char(encoding), 'collate', datcollate, 'ctype', datctype, 'locale_provider', datlocprovider,
    'extension', (SELECT to_json(extension) FROM pg_available_extensions extension WHERE name = 'orochi' AND installed_version IS NOT NULL),
    'databases', (SELECT json_agg(datname ORDER BY datname) FROM pg_database WHERE datallowconn AND NOT datistemplate),
    'tablespaces', (SELECT coalesce(json_agg(path ORDER BY path), '[]') FROM pg_tablespace, pg_tablespace_location(oid) path WHERE path LIKE '/%'),
    'running', (SELECT json_object_agg(lower(name), json_build_object('value', setting, 'default', boot_val, 'source', source)) FROM pg_settings),
    'entries', (SELECT coalesce(json_agg(entry ORDER BY seqno), '[]') FROM pg_file_settings entry),
    'rules', (SELECT json_agg(json_build_object('line', line_number, 'type', type, 'address', address, 'netmask', netmask, 'method', auth_method,
                                                'has_error', error IS NOT NULL)) FROM pg_hba_file_rules))
    FROM pg_database WHERE datname = current_database()"""


@dataclass
class Standalone:
    """What adoption needs to know about the server, also after it has been stopped and moved. Contains secrets."""

    data: str
    unit: str
    database: str
    #: The result of STATE.
    state: Json
    hba_text: str
    ident_text: str
    #: The contents of its backup.json, or nothing.
    backup: Json

    def setting(self, name: str) -> str:
        return self.state["running"][name]["value"]


def local_conninfo(data: Path, database: str) -> str:
    sockets, port = local_socket(data)
    return with_options("", {"host": sockets, "port": port, "user": USER, "dbname": database, "application_name": "orochi admin"})


def unit_property(unit: str, name: str) -> str:
    return run("systemctl", "show", "--value", f"--property={name}", "--", unit).strip()


def postmaster_of(data: Path) -> Path | None:
    """Its directory in /proc."""
    try:
        process = Path("/proc", (data / "postmaster.pid").read_text().partition("\n")[0])
        return process if (process / "cwd").samefile(data) else None
    except OSError:
        return None


def check_directory(data: Path, bindir: Path) -> None:
    if not (data / "global/pg_control").exists():
        raise Failure(f"{data} is not a data directory: pass the server's data_directory as --adopt")
    major = (data / "PG_VERSION").read_text().strip()
    if major != str(major_version(bindir)):
        raise Failure(f"{data} is of PostgreSQL {major}, but {bindir} is not: run the orochi_ctl of PostgreSQL {major}, or upgrade the server first")
    if data.stat().st_uid != server_account()["user"]:
        raise Failure(f"{data} does not belong to {USER}, as whom the servers of a deployment run: change its owner and the user of its unit")
    if (data / CLUSTER / "member.json").exists():
        raise Failure(f"the server in {data} is already a member of a cluster, and only a standalone server can be adopted: "
                      "extend that cluster with orochi.add_node() and orochi_ctl create-standby")
    refuse_during_restore(data)
    for link in [*entries(data), *entries(data / "pg_tblspc")]:
        # A relative link must stay within the directory, and an absolute one must leave it.
        if link.is_symlink() and link.readlink().is_absolute() == link.resolve().is_relative_to(data):
            raise Failure(f"the link {link} would break when {data} is moved: point it to an absolute path outside that directory")


def check_unit(data: Path, unit: str) -> None:
    if unit_property(unit, "LoadState") != "loaded":
        raise Failure(f"systemd has no unit {unit}: pass that of the server as --unit")
    postmaster = postmaster_of(data)
    if not postmaster:
        raise Failure(f"the server in {data} is not running: start {unit}, so that its settings can be read")
    if unit not in re.split(r"[/\n]", (postmaster / "cgroup").read_text()):
        raise Failure(f"the server in {data} was not started by {unit}: pass its own unit as --unit, or restart it with systemctl")


def mount_of(path: Path) -> str:
    """The mount that has the path, or would have it. A rename cannot leave a mount, even for another one of the same file system."""
    existing = next(candidate for candidate in (path, *path.parents) if candidate.exists())
    descriptor = os.open(existing, os.O_PATH)
    try:
        return re.findall(r"mnt_id:\s*(\d+)", Path(f"/proc/self/fdinfo/{descriptor}").read_text())[0]
    finally:
        os.close(descriptor)


def check_movable(data: Path, data_root: Path) -> None:
    if data_root.is_relative_to(data):
        raise Failure(f"--data-root {data_root} is inside {data}: choose a directory next to it")
    if mount_of(data) != mount_of(data.parent):
        raise Failure(f"{data} is a mount point, which cannot be renamed: move the server's files into a subdirectory first")
    if mount_of(data) != mount_of(data_root):
        raise Failure(f"{data} and {data_root} are on different file systems, and adoption does not copy data: "
                      f"pass a --data-root such as {data.parent / 'orochi'}")


def read_state(data: Path, database: str, bindir: Path) -> Json:
    programs = Programs(bindir, environment_with({"PGCLIENTENCODING": "UTF8"}))
    server = local_conninfo(data, database)
    try:
        with as_server_user():
            return programs.query(server, STATE, QUERY_TIMEOUT)
    except Failure as failure:
        raise Failure(f"cannot inspect the database {database}: pass the one to distribute as --database, and let the superuser {USER} "
                      f"log in over the Unix socket without a password ({failure})") from None


def check_state(server: Standalone, bindir: Path) -> None:
    state = server.state
    if not state["is_superuser"]:
        raise Failure(f"the role {USER} is not a superuser: run ALTER ROLE {USER} SUPERUSER")
    if state["in_recovery"]:
        raise Failure(f"the server in {server.data} is a standby: adopt its primary, or promote it")
    if Path(state["bindir"]).resolve() != bindir:
        raise Failure(f"the server runs the programs in {state['bindir']}, not those in {bindir}: run the orochi_ctl of that installation")
    extension = state["extension"]
    if not extension:
        raise Failure(f"the database {server.database} does not have the extension orochi: create it, or pass another --database")
    if extension["installed_version"] != extension["default_version"]:
        raise Failure(f"the database {server.database} has Orochi {extension['installed_version']}, but new nodes would get "
                      f"{extension['default_version']}: run ALTER EXTENSION orochi UPDATE")
    if not re.search(r"\borochi\b", server.setting("shared_preload_libraries")):
        raise Failure("the server does not preload orochi: add it to shared_preload_libraries, and restart the server")
    if state["encoding"] != "UTF8":
        raise Failure(f"the database {server.database} has the encoding {state['encoding']}, but a cluster needs UTF8: dump it, and restore it in a deployment")
    if "postgres" not in state["databases"]:
        raise Failure("the server has no database postgres, through which other machines join: run CREATE DATABASE postgres")
    if server.setting("synchronous_standby_names"):
        raise Failure("the server has synchronous standbys, but a deployment manages its own: reset synchronous_standby_names, and reload")
    for name in re.findall(r"([\w.-]+)=", Path(server.data, "postmaster.opts").read_text(errors="replace")):
        if SECRET_SETTING.fullmatch(name.replace("-", "_")):
            raise Failure(f"the secret {name} is on the server's command line: move it to postgresql.conf, and restart the server")


def choose_locale(server: Standalone, options: argparse.Namespace) -> str:
    """The locale of initdb for new nodes, which must sort and classify text as the first one does."""
    def normalized(locale: str) -> str:
        return locale.lower().replace("-", "")

    state = server.state
    if options.locale and normalized(options.locale) != normalized(state["collate"]):
        raise Failure(f"the database {server.database} has the locale {state['collate']}: omit --locale")
    has_plain_locale = state["locale_provider"] == "c" and normalized(state["collate"]) == normalized(state["ctype"])
    if options.layout == "ring" and not has_plain_locale:
        raise Failure(f"new nodes cannot match the database {server.database}, which does not use one libc locale for LC_COLLATE and LC_CTYPE: "
                      "pass --layout single, or dump it, and restore it in a deployment")
    return options.locale or state["collate"]


def read_backup_record(data: Path) -> Json:
    file = ETC / BACKUP_FILE
    record = json.loads(file.read_text() or "{}") if file.exists() else {}
    if record and Path(record["standalone"]["data"]).resolve() != data:
        raise Failure(f"{file} is for the server in {record['standalone']['data']}, and a machine can back up only one: run orochi_ctl backup disable first")
    return record


def read_optional(file: str) -> str:
    """With the privileges of the server, which has named the file."""
    with as_server_user():
        return Path(file).read_text(errors="surrogateescape") if Path(file).exists() else ""


def inspect(data: Path, unit: str, options: argparse.Namespace) -> Standalone:
    check_directory(data, options.bindir)
    check_unit(data, unit)
    state = read_state(data, options.database, options.bindir)
    hba_text = read_optional(state["running"]["hba_file"]["value"])
    ident_text = read_optional(state["running"]["ident_file"]["value"])
    server = Standalone(str(data), unit, options.database, state, hba_text, ident_text, read_backup_record(data))
    check_state(server, options.bindir)
    return server
