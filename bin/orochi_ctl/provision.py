"""The command provision, which creates a data directory of a deployment. The directory gets its name only when it is complete."""

import argparse
import json
import os
import time

from . import shared
from .client import Client
from .clone import Clone
from .common import Failure, Json, retry, say
from .configuration import CONFIGURATION_FILES, configure
from .credentials import admitted_hosts, stored_password
from .deployment import MANIFEST, USER, Address, Deployment, Server, address_of
from .files import empty, remove, sync, write
from .members import CLUSTER
from .ownership import check_stopped, tablespaces_of
from .placement import Placement
from .programs import Instance, lock
from .standby import Standby, create

#: A standby's unit starts over after this time, so that a boot does not wait for a missing machine.
TIMEOUT = 60
JOIN_STATE = "SELECT json_build_object('unfinished', to_regclass('orochi_internal.unfinished_join') IS NOT NULL)"
#: add_node() copies the cluster-wide settings too, but these would then need a restart.
STARTUP_SETTINGS = """SELECT json_object_agg(name, file.setting ORDER BY seqno) FROM pg_file_settings file JOIN pg_settings USING (name)
    WHERE context = 'postmaster' AND name = ANY (string_to_array(current_setting('orochi.managed_settings', true), ', '))"""


def assignment_of(server: Server) -> Json:
    return json.loads(server.assignment.read_text()) if server.assignment.exists() else {}


def find_source(deployment: Deployment, server: Server, client: Client) -> Address | None:
    """The primary to clone, or None for a new node or witness."""
    if server.initial_role == "witness":
        return None
    members = client.current_members(deployment.topology.founder)
    placement, node = Placement(deployment.topology, admitted_hosts(), members), assignment_of(server).get("node")
    if server.address in placement.members or node not in placement.nodes:
        node = placement.node_of(server.address)
    if node is None and server.initial_role == "primary":
        return None
    if node is None:
        raise Failure(f"{', '.join(placement.missing)} has not joined yet" if placement.missing else "no node needs this standby")
    primary = next(address_of(member) for member in members if member["node"] == node and member["role"] == "primary")
    if primary == server.address:
        raise Failure(f"{server.address} is a primary, but {server.data} is missing: let the node fail over, or restore it")
    if client.query(primary, JOIN_STATE)["unfinished"]:
        raise Failure(f"{primary.host} has not joined yet")
    return primary


def clear_old_data(server: Server, members: list[Json]) -> None:
    """Makes room for an assignment, unless the server is a member. Deletes only a standby that was released as redundant."""
    if server.address in map(address_of, members):
        return
    check_stopped(server.data)
    identity, released = server.data / CLUSTER / "member.json", assignment_of(server)["released"]
    if identity.exists() and json.loads(identity.read_text())["member"] == released and not server.data.is_symlink():
        say(f"deleting the data of the former standby {released}")
        for location in tablespaces_of(server.data).values():
            say(f"keeping its files in the tablespace location {location}")
        remove(server.staging)
        server.data.rename(server.staging)
        remove(server.staging)
    else:
        kept = server.data.rename(server.data.with_suffix(time.strftime(".former-%Y%m%d-%H%M%S")))
        say(f"keeping the former data in {kept}: delete it if you do not need it")


def build(deployment: Deployment, server: Server, instance: Instance, primary: str | None, settings: Json) -> None:
    Clone(instance, instance.data / CLUSTER).finish()
    empty(instance.data)
    if primary:
        create(instance, primary, Standby(server.address.host, server.address.port, {"orochi.machine": None}, server.config_file))
    else:
        instance.run("initdb", "-D", instance.data, "-U", USER, "--pwfile=/dev/stdin", "--auth=scram-sha-256", "--data-checksums", "--encoding=UTF8",
                     f"--locale={deployment.topology.locale}", stdin=stored_password() + "\n")
        for name in CONFIGURATION_FILES:
            remove(instance.data / name)
        configure(instance.data / "postgresql.auto.conf", shared.load(deployment, shared.SETTINGS) | settings)
    instance.data.rename(server.data)
    sync(server.data.parent)


def create_data(deployment: Deployment, server: Server, client: Client, options: argparse.Namespace) -> None:
    primary = None if options.first else retry("the primary", TIMEOUT, lambda: find_source(deployment, server, client))
    settings = {} if options.first or primary else retry("the cluster", TIMEOUT, lambda: client.on_any(STARTUP_SETTINGS))
    # The programs of a killed run may still be working.
    root_lock = retry("another clone or an earlier run", TIMEOUT, lambda: lock(server.data.parent))
    if not server.data.exists():
        server.staging.mkdir(exist_ok=True)
        instance = Instance(server.staging, options.bindir)
        instance.locks.append(root_lock)
        build(deployment, server, instance, client.conninfo(primary) if primary else None, settings)


def provision(options: argparse.Namespace) -> None:
    if options.pgdata.exists() and not options.pgdata.with_suffix(".assignment").exists():
        return
    deployment = Deployment.load()
    server = next((server for server in deployment.servers() if server.data == options.pgdata), None)
    if server is None:
        raise Failure(f"{options.pgdata} is not a data directory of {MANIFEST}")
    client = Client.of_deployment(deployment, options)
    os.environ.update(deployment.libpq_variables())
    if (assignment := assignment_of(server)).get("has_old_data"):
        if server.data.exists():
            clear_old_data(server, retry("the cluster", TIMEOUT, lambda: client.current_members(deployment.topology.founder)))
        write(server.assignment, json.dumps(assignment | {"has_old_data": False}))
    if not server.data.exists():
        create_data(deployment, server, client, options)
    remove(server.assignment)
