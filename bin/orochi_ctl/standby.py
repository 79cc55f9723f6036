"""The command create-standby."""

import argparse
import contextlib
import json
import os
import re
from dataclasses import dataclass, field
from pathlib import Path

from .clone import Clone
from .common import Failure, Json, say
from .configuration import CONFIGURATION_FILES, RECOVERY_DEFAULTS, configure, reset_settings
from .files import empty, remove, write
from .members import CLUSTER, DESCRIBE, LAYOUT, conninfo, primary_of, refuse_password
from .ownership import declared_location, other_user
from .programs import Instance

CONFIGURATION = """SELECT json_build_object(
    'pg_hba.conf', pg_read_file(current_setting('hba_file')), 'pg_ident.conf', pg_read_file(current_setting('ident_file'), 0, 1000000, true),
    'listen_addresses', current_setting('listen_addresses'), 'advertise_host', current_setting('orochi.advertise_host', true),
    'data', current_setting('data_directory'),
    'files', json_build_array(current_setting('config_file'), current_setting('hba_file'), current_setting('ident_file')),
    'settings', (SELECT json_object_agg(name, setting ORDER BY seqno) FROM pg_file_settings
                 WHERE sourcefile NOT LIKE '%/postgresql.auto.conf' AND name IS NOT NULL))"""
#: A standby must not inherit these. The values are relative to its data directory.
PRIMARY_PATHS = {"data_directory": ".", "hba_file": "pg_hba.conf", "ident_file": "pg_ident.conf", "external_pid_file": "external.pid"}


@dataclass
class Standby:
    """What distinguishes a new standby from its primary."""

    host: str
    port: int
    settings: Json
    config_file: Path | None = None
    tablespace_mapping: list[str] = field(default_factory=list)
    waldir: str | None = None


def mapped_locations(mappings: list[str], layout: Json) -> dict[str, Path]:
    locations: dict[str, Path] = {}
    for mapping in mappings:
        paths = [Path(os.path.normpath(path.replace("\\=", "="))) for path in re.split(r"(?<!\\)=", mapping)]
        if len(paths) != 2 or not all(path.is_absolute() for path in paths):
            raise Failure(f"invalid tablespace mapping {mapping}: expected OLD=NEW with absolute paths")
        locations |= {oid: paths[1] for oid, path in layout["tablespaces"].items() if paths[0] in (Path(path), declared_location(path))}
    return locations


def inherit_configuration(data: Path, configuration: Json) -> None:
    """Completes the copied files with those that the primary has outside its data directory, as on Debian."""
    for name, used in zip(CONFIGURATION_FILES, configuration["files"], strict=True):
        if Path(used) != Path(configuration["data"], name) or not (data / name).exists():
            write(data / name, configuration.get(name) or "")
            if name == "postgresql.conf":
                configure(data / name, configuration["settings"] or {})
    config_file = data / "postgresql.conf"
    own = {name: str(data / path) for name, path in PRIMARY_PATHS.items()} | {"orochi.nofailover": "off"}
    configure(config_file, reset_settings(data, config_file, own))


def configure_standby(data: Path, configuration: Json, standby: Standby) -> None:
    # A query that delays replay also delays promotion.
    own = {"port": standby.port, "max_standby_streaming_delay": "1s", "orochi.nofailover": None, **dict.fromkeys(PRIMARY_PATHS)}
    if standby.config_file:
        for name in CONFIGURATION_FILES:
            remove(data / name)
    else:
        inherit_configuration(data, configuration)
    if configuration["advertise_host"]:
        own["orochi.advertise_host"] = standby.host
    if not {"*", "0.0.0.0", "::", standby.host} & set(re.split(r"[\s,]+", configuration["listen_addresses"])):
        own["listen_addresses"] = standby.host
    configure(data / "postgresql.auto.conf", reset_settings(data, standby.config_file or data / "postgresql.conf", RECOVERY_DEFAULTS))
    configure(data / "postgresql.auto.conf", own | standby.settings)


def create(instance: Instance, server: str, standby: Standby) -> None:
    """Registers the standby with the primary that `server` connects to, and clones that."""
    data = instance.data
    if any(data.iterdir()):
        raise Failure(f"{data} is not empty; if an interrupted run has left it, remove it")
    data.chmod(0o700)
    identity = instance.query(server, "SELECT orochi.add_standby(:'host', :port)", host=standby.host, port=standby.port)["invitation"]
    clone = Clone(instance, data / CLUSTER)
    try:
        source, configuration, layout = (instance.query(server, sql) for sql in (DESCRIBE, CONFIGURATION, LAYOUT))
        primary = primary_of(source["peers"], source["peers"]["node"])
        (data / CLUSTER).mkdir()
        clone.prepare(identity, layout, mapped_locations(standby.tablespace_mapping, layout))
        # Through the address and role that the standby will use, so that a mistake shows now.
        clone.fetch(conninfo(primary, identity), identity, [f"--waldir={standby.waldir}"] * bool(standby.waldir) + ["--no-sync"] * (not source["fsync"]))
        clone.commit()
        clone.finish()
        configure_standby(data, configuration, standby)
        instance.set_primary(primary, identity)
        write(data / CLUSTER / "invitation.json", json.dumps(identity))
    except BaseException:
        with contextlib.suppress(Failure, OSError):
            clone.finish()
        if not other_user(data, data):
            empty(data)
        try:
            instance.query(server, "SELECT orochi.remove_replica(:member)", member=identity["member"])
        except Failure:
            say(f"member {identity['member']} is still registered: rerun this command, or call orochi.remove_replica()")
        raise
    say(f"member {identity['member']} is a standby of node {primary['node']}")


def create_standby(options: argparse.Namespace) -> None:
    refuse_password(options.primary)
    if options.config_file and not options.config_file.is_file():
        raise Failure(f"{options.config_file} does not exist: create it, or omit --config-file to copy the primary's configuration")
    settings = {"orochi.machine": options.machine, "orochi.nofailover": "on" if options.nofailover else None, **dict(options.set)}
    standby = Standby(options.host, options.port, settings, options.config_file, options.tablespace_mapping, options.waldir)
    options.pgdata.mkdir(parents=True, exist_ok=True)
    create(Instance(options.pgdata, options.bindir), options.primary, standby)
    say("start its server")
