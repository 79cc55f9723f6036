"""Moves standbys until the cluster matches its placement. A node gives up a server only while it has a primary and a current standby without it."""

import contextlib
import time

from .client import describe
from .common import Failure, Json, Progress, retry, say
from .credentials import admitted_hosts
from .deployment import Address, address_of
from .operations import print_connection_string, switch_over
from .placement import Placement
from .remote import Machines

#: A standby with less lag can take the place of another.
MAX_LAG_BYTES = 16 << 20
#: Seconds after which an assignment is sent again if its standby has not registered.
ASSIGNMENT_TIMEOUT = 30
#: Seconds after which a complete cluster that cannot fail over is reported as such.
SETTLE_TIMEOUT = 30
CLONE_PROGRESS = """SELECT json_build_object('copied', pg_size_pretty(backup_streamed), 'total', pg_size_pretty(backup_total))
    FROM pg_stat_progress_basebackup JOIN pg_stat_activity USING (pid) WHERE application_name = 'orochi admin' AND backup_total > 0
    ORDER BY backend_start DESC LIMIT 1"""


def is_running(member: Json) -> bool:
    return member["reachable"] and (member["role"] != "standby" or member["lag_bytes"] is not None)


class Reconciler:
    """`leaving` is a machine that is being replaced or removed."""

    def __init__(self, machines: Machines, leaving: str | None = None) -> None:
        self.machines, self.client, self.deployment, self.leaving = machines, machines.client, machines.deployment, leaving
        self.members: list[Json] = []
        #: The member IDs of standbys that were redundant when they were removed, so that their data can be deleted.
        self.released: dict[Address, int] = {}
        self.assigned_at: dict[tuple[Address, int], float] = {}

    def observe(self) -> Placement:
        self.members = self.machines.members()
        return Placement(self.deployment.topology, admitted_hosts(), self.members, self.leaving)

    def is_up(self, host: str) -> bool:
        return host == self.deployment.host or any(member["host"] == host and member["reachable"] for member in self.members)

    def check_running(self, member: Json) -> None:
        if is_running(member):
            return
        for primary in (other for other in self.members if other["node"] == member["node"] and other["role"] == "primary" and other["reachable"]):
            if clone := self.client.query(address_of(primary), CLONE_PROGRESS):
                raise Progress(f"{address_of(member)} has copied {clone['copied']} of {clone['total']}")
        raise Failure(f"{address_of(member)} is not ready (see journalctl -u orochi-{member['port']} on that machine)")

    def make_redundant(self, member: Json) -> None:
        """Fails until the server is a standby that its node does not need."""
        others = [other for other in self.members if other["node"] == member["node"] and other["host"] not in (member["host"], self.leaving)]
        current = [other for other in others if is_running(other) and (other["lag_bytes"] or 0) < MAX_LAG_BYTES]
        if len(current) < 2:
            for other in others:
                self.check_running(other)
            raise Failure(f"node {member['node']} needs {address_of(member)} until another standby has caught up")
        if member["role"] == "primary":
            switch_over(self.client, self.members, member["node"], min(current, key=lambda other: (other["port"], not other["in_sync"])))
            raise Progress(f"{address_of(member)} is becoming a standby")
        if not any(other["role"] == "primary" for other in current):
            raise Failure(f"the primary of node {member['node']} is unreachable")

    def release(self, member: Json) -> None:
        address = address_of(member)
        if member["node"]:
            self.make_redundant(member)
        # The machine must be able to follow its next assignment, or to keep the server stopped.
        if address.host != self.leaving:
            self.machines.send(address.host, self.members, "store", files={})
        elif self.is_up(address.host):
            self.machines.send(address.host, self.members, "retire", port=address.port, stop=not member["reachable"])
            with contextlib.suppress(Failure):
                self.client.query(address, "SELECT orochi.restart_server()")
        self.client.on_any(f"SELECT orochi.remove_replica({member['member']})")
        self.released[address] = member["member"]
        say(f"removed {describe(member)}")

    def assign(self, address: Address, node: int) -> None:
        sent = self.assigned_at.get((address, node))
        if sent is None or time.monotonic() > sent + ASSIGNMENT_TIMEOUT:
            self.machines.send(address.host, self.members, "assign", port=address.port, node=node, released=self.released.get(address))
            self.assigned_at[address, node] = time.monotonic()
        if sent is None:
            say(f"{address} becomes a standby of node {node}")

    def step(self) -> Placement:
        """Fails until nothing is left to do on the reachable machines."""
        placement, first = self.observe(), self.deployment.servers()[0].address
        has_joined = first in placement.members or first.host == self.leaving
        assignments = {address: node for address, node in placement.assignments().items() if has_joined and self.is_up(address.host)}
        for address, node in assignments.items():
            if member := placement.members.get(address):
                self.release(member)
                raise Progress(f"{address} is leaving node {member['node']}")
            self.assign(address, node)
        for address, member in placement.staying.items():
            if self.is_up(address.host):
                self.check_running(member)
        if waiting := next(iter(assignments), None) if has_joined else first:
            raise Failure(f"{waiting} has not registered yet (see journalctl -u orochi-{waiting.port} on that machine)")
        for address, member in placement.members.items():
            if address.host == self.leaving:
                self.release(member)
                raise Progress(f"{address} is leaving the cluster")
        return placement

    def check_failover(self) -> None:
        for member in self.client.members():
            if member["failover_safe"] is False:
                raise Failure(f"{describe(member)}: {member['detail']}")

    def run(self) -> bool:
        """Returns whether the cluster is complete."""
        placement = retry("the standbys", self.machines.options.timeout, self.step)
        if self.leaving:
            self.machines.broadcast(self.members, "forget", machine=self.leaving)
        if placement.missing:
            say(f"this machine is ready; run orochi_ctl join on {', '.join(placement.missing)}")
        return not placement.missing

    def report(self) -> None:
        try:
            retry("failover_safe", SETTLE_TIMEOUT, self.check_failover)
            say("the cluster is complete, and every node can fail over")
        except Failure as failure:
            say(f"warning: the cluster is complete, but {failure}")
        print_connection_string(self.client, self.deployment.topology)
