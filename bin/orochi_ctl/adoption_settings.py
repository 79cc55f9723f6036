"""Decides what becomes of an adopted server's settings and access rules. Messages name settings without their values, which may be secret."""

import argparse
import ipaddress
import pwd
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from . import templates
from .adoption_checks import Standalone
from .common import Failure, Json
from .configuration import RECOVERY_DEFAULTS
from .deployment import HBA_FILE, PASSWORD_FILE, SOCKETS, USER, Topology
from .resources import MAX_CONNECTIONS

#: Lists the cluster-wide settings, which add_node() copies.
MANAGED = "orochi.managed_settings"
#: The deployment decides these: addresses, certificates, shared memory, and what replication and rewinds need.
REPLACED = {
    *templates.RESERVED, *RECOVERY_DEFAULTS, "listen_addresses", "unix_socket_directories", "cluster_name", "orochi.machine", "orochi.nofailover",
    "ssl_cert_file", "ssl_key_file", "ssl_passphrase_command", "password_encryption", "shared_buffers", "effective_cache_size", "orochi.shared_cache_mb",
    "primary_conninfo", "primary_slot_name", "synchronized_standby_slots", "sync_replication_slots", "max_standby_streaming_delay",
    "wal_retrieve_retry_interval", "full_page_writes", "allow_alter_system"}
#: Lower values are replaced. The units are those of pg_settings.
MINIMUMS = {"max_connections": MAX_CONNECTIONS, "max_worker_processes": 32, "max_wal_senders": 10, "max_replication_slots": 10,
            "wal_keep_size": 256, "max_slot_wal_keep_size": 0}
#: A deployment has other defaults than PostgreSQL for these, which would change the results of queries.
PRESERVED_DEFAULTS = ("timezone", "lc_monetary", "lc_numeric", "lc_time", "default_text_search_config")
#: Those of orochi_ctl's backups, which are the same on all nodes.
BACKUP_SETTINGS = ("archive_mode", "archive_command", "archive_timeout", "restore_command")
#: The WAL files of all nodes have the same names, so other archivers must stay with their node.
NODE_SETTINGS = {*BACKUP_SETTINGS, "archive_library", "archive_cleanup_command", "recovery_end_command"}
#: Another server may be unable to start with these, as with absolute directories.
HOST_SETTINGS = {"huge_pages", "huge_page_size", "unix_socket_group", "orochi.http_address"}
FILE_SUFFIXES = ("_file", "_files", "_keyfile")
DIRECTORY_SUFFIXES = ("_dir", "_directory")
#: In pg_hba.conf and pg_ident.conf, outside comments.
INCLUSION = re.compile(r"^\s*include(_if_exists|_dir)?\s|^[^#\n]*(?<![^\s,])@", re.MULTILINE)


@dataclass
class SettingsPlan:
    #: For all machines, like those of init --set.
    common: dict[str, str] = field(default_factory=dict)
    #: For this server's PORT.conf.
    own: dict[str, str] = field(default_factory=dict)
    #: The new contents of postgresql.auto.conf, which standbys clone.
    auto: dict[str, str] = field(default_factory=dict)
    #: The names of the settings that are not carried over.
    replaced: list[str] = field(default_factory=list)


def configured_settings(server: Standalone) -> dict[str, str]:
    """Those of the configuration files and the command line."""
    running = server.state["running"]
    settings = {name: running[name]["default"] for name in PRESERVED_DEFAULTS}
    for entry in server.state["entries"]:
        name = (entry["name"] or "").lower()
        is_overridden = running.get(name, {}).get("source") in ("command line", "override")
        if entry["error"] and not is_overridden:
            raise Failure(f"line {entry['sourceline']} of {entry['sourcefile']} is invalid or waits for a restart: correct it, or restart the server")
        settings[name] = entry["setting"]
    for name, setting in running.items():
        if setting["source"] == "command line":
            settings[name] = setting["value"]
    return settings


def is_replaced(server: Standalone, name: str) -> bool:
    if name == "wal_level":
        return server.setting(name) == "minimal"
    if name == "max_prepared_transactions":
        return int(server.setting(name)) < max(int(server.setting("max_connections")), MAX_CONNECTIONS)
    if name in MINIMUMS:
        return int(server.setting(name)) < MINIMUMS[name]
    return name in REPLACED


def check_location(server: Standalone, name: str, value: str) -> None:
    """The data directory is moved, and new nodes do not get its files."""
    is_relative_file = name.endswith(FILE_SUFFIXES) and name.startswith(("ssl_", "orochi.")) and value and not value.startswith("/")
    if is_relative_file or re.search(rf"{re.escape(server.data)}(?![\w.-])", value):
        raise Failure(f"{name} refers to the data directory, which will be moved: use a path outside it, and reload the server")


def plan_settings(server: Standalone, options: argparse.Namespace) -> SettingsPlan:
    settings = configured_settings(server)
    managed = settings.pop(MANAGED, "").replace(",", " ").split()
    overridden = {*options.unset, *(name.lower() for name, _ in options.set)}
    if server.backup and (refused := overridden.intersection(BACKUP_SETTINGS)):
        raise Failure(f"the server's backups depend on {', '.join(sorted(refused))}: omit that from --set and --unset")
    plan = SettingsPlan()
    for name, value in settings.items():
        if name in overridden:
            continue
        if is_replaced(server, name):
            plan.replaced.append(name)
            continue
        check_location(server, name, value)
        if name in NODE_SETTINGS or name in managed:
            plan.auto[name] = value
        elif name in HOST_SETTINGS or name.endswith(DIRECTORY_SUFFIXES) and value.startswith("/"):
            plan.own[name] = value
        else:
            plan.common[name] = value
    if server.setting("data_checksums") == "off":
        if "wal_log_hints" in overridden:
            raise Failure("the server has no data checksums, so pg_rewind needs wal_log_hints, which adoption turns on: omit it from --set and --unset")
        plan.auto.pop("wal_log_hints", None)
        plan.common["wal_log_hints"] = "on"
    if still_managed := [name for name in managed if name in plan.auto]:
        plan.auto[MANAGED] = ", ".join(still_managed)
    return plan


def is_remote(rule: Json) -> bool:
    """Whether a rule of pg_hba.conf can match a client on another machine."""
    if rule["type"] == "local" or rule["address"] in ("samehost", "localhost"):
        return False
    if not rule["netmask"]:
        return True
    prefix_length = int(ipaddress.ip_address(rule["netmask"])).bit_count()
    return not ipaddress.ip_network((rule["address"], prefix_length), strict=False).is_loopback


def newly_reachable_rules(server: Standalone) -> list[Json]:
    """The rules that admit more clients once the server listens on all addresses."""
    if {"*", "0.0.0.0"} & set(re.split(r"[\s,]+", server.setting("listen_addresses"))):
        return []
    return [rule for rule in server.state["rules"] if rule["method"] != "reject" and is_remote(rule)]


def check_rules(server: Standalone, uses_tls: bool) -> None:
    file = server.setting("hba_file")
    for name, text in (file, server.hba_text), (server.setting("ident_file"), server.ident_text):
        if INCLUSION.search(text):
            raise Failure(f"{name} includes other files, which the other machines would lack: put their contents into it")
    for rule in server.state["rules"]:
        if rule["has_error"]:
            raise Failure(f"line {rule['line']} of {file} is invalid or cannot match: correct it, as pg_hba_file_rules explains")
        if rule["type"] == "hostssl" and not uses_tls:
            raise Failure(f"line {rule['line']} of {file} admits clients only with TLS: pass --tls-cert, --tls-key and --tls-ca")
    for rule in newly_reachable_rules(server):
        if rule["method"] == "trust":
            raise Failure(f"line {rule['line']} of {file} would admit other machines without a password, because a deployment listens on all addresses: "
                          "restrict or remove that rule")


def line_numbers(rules: list[Json]) -> str:
    return ", ".join(str(rule["line"]) for rule in rules)


def describe_access(server: Standalone, topology: Topology) -> Iterator[str]:
    file = server.setting("hba_file")
    networks = ", ".join([*topology.allow, "samehost"])
    yield (f"clients keep the rules of {file}, in {HBA_FILE} on all machines. "
           f"The exception is {USER}, which logs in with the given password from {networks}, and by peer authentication over the socket")
    if rules := newly_reachable_rules(server):
        yield f"warning: the server will listen on all addresses, so more clients can reach these lines of {file}: {line_numbers(rules)}"
    unencrypted = [rule for rule in server.state["rules"] if rule["type"] in ("host", "hostnossl") and rule["method"] != "reject" and is_remote(rule)]
    if topology.tls and unencrypted:
        yield f"warning: these lines of {file} still admit other machines without TLS: {line_numbers(unencrypted)}"
    if server.setting("ssl") == "on" and not topology.tls:
        yield "warning: the server offers TLS, but the deployment will not: to keep it, pass --tls-cert, --tls-key and --tls-ca"
    if int(server.setting("port")) != topology.port:
        yield f"warning: the port changes from {server.setting('port')} to {topology.port}: to keep it, pass --port on all machines"
    directories = [Path(directory.strip()).resolve() for directory in server.setting("unix_socket_directories").split(",")]
    if directories != [SOCKETS]:
        yield f"warning: the Unix socket will be only in {SOCKETS}"
    if (old_passwords := Path(pwd.getpwnam(USER).pw_dir, ".pgpass")).exists():
        yield f"warning: the server will read {PASSWORD_FILE} instead of {old_passwords}: add the entries that its own connections need"


def describe_settings(server: Standalone, plan: SettingsPlan, topology: Topology) -> Iterator[str]:
    yield f"settings for all machines: {', '.join(sorted(plan.common))}"
    if plan.own:
        yield f"settings for this server only: {', '.join(sorted(plan.own))}"
    if plan.auto:
        yield f"settings in postgresql.auto.conf: {', '.join(sorted(plan.auto))}"
    if plan.replaced:
        yield f"settings that the deployment replaces: {', '.join(sorted(plan.replaced))}"
    if files := sorted(name for name, value in plan.common.items() if name.endswith(FILE_SUFFIXES) and value):
        yield f"the other machines need the files of {', '.join(files)}"
    if server.setting("shared_preload_libraries") != "orochi":
        yield f"the other machines need the libraries {server.setting('shared_preload_libraries')}"
    if tablespaces := server.state["tablespaces"]:
        yield f"the other machines need the tablespace directories {', '.join(tablespaces)}, owned by {USER}"
    archiver = plan.auto.get("archive_library") or plan.auto.get("archive_command")
    if not server.backup and server.setting("archive_mode") != "off" and archiver not in (None, "", "true"):
        yield "warning: only the first node and its standbys keep the server's WAL archiver: give your backup tool the new data directory"
    if topology.layout == "ring":
        yield "tables that are not distributed, and other databases, stay on the first node only"
