"""The command provision, which creates a data directory of a deployment. The directory gets its name only when it is complete."""

import argparse
import os

from .client import MEMBERS, Client
from .clone import Clone
from .common import Failure, Json, retry
from .configuration import CONFIGURATION_FILES
from .deployment import CONFIG_FILE, MANIFEST, USER, Address, Deployment, Server, address_of, stored_password
from .files import empty, remove, sync
from .members import CLUSTER
from .programs import Instance, lock
from .standby import Standby, create

#: A standby's unit starts over after this time, so that a boot does not wait for a missing machine.
TIMEOUT = 60
JOIN_STATE = "SELECT json_build_object('unfinished', to_regclass('orochi_internal.unfinished_join') IS NOT NULL)"


def find_source(deployment: Deployment, server: Server, client: Client, members: list[Json]) -> Address | None:
    """The primary to clone, or None for a new server. On a replaced machine, the initial primary is a standby too."""
    topology = deployment.topology
    replica_set = next((servers for servers in topology.replica_sets() if server.address in servers), [])
    nodes = {member["node"] for member in members if address_of(member) in replica_set}
    primary = next((address_of(member) for member in members if member["node"] in nodes and member["role"] == "primary"), None)
    if primary == server.address:
        raise Failure(f"{server.address} is a primary, but {server.data} is missing: let the node fail over, or restore it")
    if primary is None and server.initial_role != "standby":
        return None
    # In a ring, add_node() founds the cluster. Otherwise the first standby may have to.
    if primary is None and topology.layout == "single" and len(members) == 1:
        return topology.founder
    if primary is None or client.query(primary, JOIN_STATE)["unfinished"]:
        raise Failure(f"{replica_set[0].host} has not joined yet")
    return primary


def cluster_members(deployment: Deployment, client: Client) -> list[Json]:
    """Of the servers that are still on their own, only the founder speaks for the cluster."""
    members = client.members()
    return members if len(members) > 1 else client.query(deployment.topology.founder, MEMBERS)["members"] or []


def build(deployment: Deployment, server: Server, instance: Instance, primary: str | None) -> None:
    Clone(instance, instance.data / CLUSTER).finish()
    empty(instance.data)
    if primary:
        create(instance, primary, Standby(server.address.host, server.address.port, {"orochi.machine": None}, CONFIG_FILE))
    else:
        instance.run("initdb", "-D", instance.data, "-U", USER, "--pwfile=/dev/stdin", "--auth=scram-sha-256", "--data-checksums", "--encoding=UTF8",
                     f"--locale={deployment.topology.locale}", stdin=stored_password() + "\n")
        for name in CONFIGURATION_FILES:
            remove(instance.data / name)
    instance.data.rename(server.data)
    sync(server.data.parent)


def provision(options: argparse.Namespace) -> None:
    if options.pgdata.exists():
        return
    deployment = Deployment.load()
    server = next((server for server in deployment.servers() if server.data == options.pgdata), None)
    if server is None:
        raise Failure(f"{options.pgdata} is not a data directory of {MANIFEST}")
    client = Client.of_deployment(deployment, options)
    os.environ.update(deployment.libpq_variables())
    primary = None if options.first else retry("the primary", TIMEOUT, lambda: find_source(deployment, server, client, cluster_members(deployment, client)))
    # The programs of a killed run may still be working.
    root_lock = retry("an earlier run", TIMEOUT, lambda: lock(server.data.parent))
    if not server.data.exists():
        server.staging.mkdir(exist_ok=True)
        instance = Instance(server.staging, options.bindir)
        instance.locks.append(root_lock)
        build(deployment, server, instance, client.conninfo(primary) if primary else None)
