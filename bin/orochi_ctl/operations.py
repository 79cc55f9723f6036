"""The commands status, connection-string, pause, resume and switchover."""

import argparse
import json
import sys

from .client import QUERY_TIMEOUT, Client, with_options
from .common import Failure, Json, retry, say
from .deployment import Deployment, Topology, address_of

#: The exit status of `status` if the cluster needs attention.
DEGRADED = 3
TAKEOVER_TIMEOUT = 60
#: The function is missing until the extension has been updated from version 0.3.0.
PAUSED = """SELECT $$SELECT json_build_object('paused', orochi.failover_paused())$$ WHERE to_regproc('orochi.failover_paused') IS NOT NULL \\gexec"""
LOAD_BALANCING = {"load_balance_hosts": "random"}
#: A client notices a vanished machine at about the time that the failover ends.
LOSS_DETECTION = {"keepalives_idle": 2, "keepalives_interval": 1, "tcp_user_timeout": 5000}
COLUMNS = ("node", "member", "role", "host", "port", "reachable", "voter", "in_sync", "lag_bytes", "failover_safe", "detail")


def is_paused(client: Client) -> bool:
    return bool(client.query(client.answering, PAUSED).get("paused"))


def cell(value: object) -> str:
    return "" if value is None else ("no", "yes")[value] if isinstance(value, bool) else str(value)


def status(options: argparse.Namespace) -> None:
    client = Client.of_options(options)
    members, paused = client.members(), is_paused(client)
    if options.json:
        print(json.dumps({"failover_paused": paused, "members": members}, indent=2))
    else:
        rows = [list(COLUMNS), *([cell(member[name]) for name in COLUMNS] for member in members)]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        for row in rows:
            print("  ".join(map(str.ljust, row, widths)).rstrip())
        if paused:
            print("Automatic failover is paused: run orochi_ctl resume.")
    if paused or any(member["detail"] for member in members):
        sys.exit(DEGRADED)


def print_connection_string(client: Client, topology: Topology, is_ordered: bool = False) -> None:
    servers = [member for member in client.current_members(topology.founder) if member["node"]]
    options = {"host": ",".join(member["host"] for member in servers), "port": ",".join(str(member["port"]) for member in servers),
               "dbname": topology.database, "target_session_attrs": "read-write", "connect_timeout": 2, **({"sslmode": "verify-full"} if topology.tls else {})}
    options |= LOSS_DETECTION
    if len({member["node"] for member in servers}) > 1 and not is_ordered:
        try:
            client.programs.query(with_options(client.conninfo(client.answering), LOAD_BALANCING), "", QUERY_TIMEOUT)
            options |= LOAD_BALANCING
            say("clients need libpq 16 or later for load_balance_hosts, which spreads them over the nodes; omit it for older ones")
        except Failure:
            say("clients need libpq 16 or later for load_balance_hosts=random, which spreads them over the nodes; add it for those")
    print(with_options("", options).strip())


def connection_string(options: argparse.Namespace) -> None:
    deployment = Deployment.load()
    print_connection_string(Client.of_deployment(deployment, options), deployment.topology, options.ordered)


def pause(options: argparse.Namespace) -> None:
    Client.of_options(options).on_any("SELECT orochi.pause_failover()")
    say("automatic failover is paused")


def resume(options: argparse.Namespace) -> None:
    Client.of_options(options).on_any("SELECT orochi.resume_failover()")
    say("automatic failover is enabled")


def switch_over(client: Client, members: list[Json], node: int, target: Json | None) -> None:
    """Calls the function on a standby, because the old primary shuts down."""
    old = next(member for member in members if member["node"] == node and member["role"] == "primary")
    standby = target or next((member for member in members if member["node"] == node and member["in_sync"]), None)
    if standby is None:
        raise Failure(f"node {node} has no standby that is in sync: see orochi_ctl status")
    # Version 0.3.0 has only the first form.
    call = "SELECT orochi.switchover(:node)" if standby["in_sync"] else "SELECT orochi.switchover(:node, :target)"
    client.query(address_of(standby), call, node=node, target=standby["member"])

    def new_primary() -> Json:
        new = next(member for member in client.members() if member["node"] == node and member["role"] == "primary")
        if new["member"] == old["member"]:
            raise Failure(f"{address_of(old)} is still the primary")
        return new

    say(f"{address_of(retry('the switchover', TAKEOVER_TIMEOUT, new_primary))} is now the primary of node {node}")


def switchover(options: argparse.Namespace) -> None:
    client = Client.of_options(options)
    members = client.members()
    standbys = [member for member in members if member["role"] == "standby" and options.node in (None, member["node"])
                and options.to in (None, str(member["member"]), member["host"], str(address_of(member)))]
    if not standbys:
        raise Failure("no such standby: orochi_ctl status lists them")
    if len({member["member" if options.to else "node"] for member in standbys}) > 1:
        raise Failure(f"name a node, or one of these standbys with --to: {', '.join(str(address_of(member)) for member in standbys)}")
    switch_over(client, members, standbys[0]["node"], standbys[0] if options.to else None)
