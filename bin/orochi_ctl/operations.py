"""The commands status, pause, resume and switchover."""

import argparse
import json
import sys

from .client import Client
from .common import Failure, Json, retry, say
from .deployment import address_of

#: The exit status of `status` if the cluster needs attention.
DEGRADED = 3
TAKEOVER_TIMEOUT = 60
#: The function is missing until the extension has been updated from version 0.3.0.
PAUSED = """SELECT $$SELECT json_build_object('paused', orochi.failover_paused())$$ WHERE to_regproc('orochi.failover_paused') IS NOT NULL \\gexec"""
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
