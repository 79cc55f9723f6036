"""The command remove, which takes a machine out of the cluster. It deletes no data on that machine."""

import argparse
from collections.abc import Iterator
from functools import partial

from . import change_lock, preflight
from .common import Failure, Step, perform, retry, say
from .credentials import admitted_hosts
from .deployment import ETC, MIN_MACHINES, Address, address_of
from .programs import lock, run
from .rebalance import move_shards
from .reconcile import Reconciler
from .remote import Machines

OTHER_DATABASES = """SELECT json_build_object('names', string_agg(quote_ident(datname), ', ')) FROM pg_database
    WHERE datname NOT IN (current_database(), 'postgres', 'template0', 'template1')"""


class Removal:
    def __init__(self, machines: Machines, host: str) -> None:
        self.machines, self.client, self.host, self.timeout = machines, machines.client, host, machines.options.timeout
        self.reconciler = Reconciler(machines, host)
        self.placement = self.reconciler.observe()
        self.first = Address(host, machines.deployment.topology.port)
        node = self.placement.members.get(self.first, {}).get("node")
        #: The node that leaves with the machine. There is none if another machine has become its home.
        self.node = None if node in self.placement.homes else node
        #: This machine is already out of the cluster, and may not know its successor.
        self.has_left = host == machines.deployment.host and all(address.host != host for address in self.placement.members)

    def check(self) -> None:
        members, remaining = self.reconciler.members, self.placement.machines
        if self.host not in admitted_hosts():
            raise Failure(f"{self.host} is not one of the machines that orochi_ctl manages: {', '.join(admitted_hosts())}")
        if self.machines.deployment.host not in (*remaining, self.host):
            raise Failure("this machine is not in the cluster: run this command on one that is")
        if len(remaining) < MIN_MACHINES:
            raise Failure(f"automatic failover needs {MIN_MACHINES} machines: run orochi_ctl join --replace {self.host} on a new one instead")
        for primary in (member for member in members if member["role"] == "primary"):
            if not primary["reachable"]:
                raise Failure(f"the primary of node {primary['node']} is unreachable: start it, or wait for the failover")
            if primary["node"] == self.node and (names := self.client.query(address_of(primary), OTHER_DATABASES)["names"]):
                raise Failure(f"node {self.node} has databases that would leave the cluster with it: {names}. Move or drop them first")

    def remove_node(self) -> None:
        self.reconciler.observe()
        primaries = {member["node"]: address_of(member) for member in self.reconciler.members if member["role"] == "primary"}
        if primaries.pop(self.node, None):
            self.client.with_notices().query(next(iter(primaries.values())), "SELECT orochi.remove_node(:node)", self.timeout, node=self.node)

    def stop_former_node(self) -> None:
        """Clients whose connection strings still list it must get another server."""
        if self.first in self.reconciler.observe().members:
            raise Failure(f"{self.first} is still a member")
        if self.reconciler.is_up(self.host):
            self.machines.send(self.host, self.reconciler.members, "retire", port=self.first.port, stop=True)

    def disable_units(self) -> None:
        for server in self.machines.deployment.servers():
            self.machines.send(self.host, [], "retire", port=server.address.port, stop=False)
            run("systemctl", "disable", "--now", server.unit.name)
        self.machines.broadcast(self.reconciler.members, "forget", machine=self.host)

    def exclude_other_commands(self) -> None:
        servers = [address_of(member) for member in self.reconciler.members if member["reachable"]]
        change_lock.acquire(self.client, servers, self.machines.deployment.host, change_lock.REMOVE)
        self.machines.require_idle(self.reconciler.members)

    def steps(self) -> Iterator[Step]:
        yield "check that the machines accept changes", self.exclude_other_commands
        if self.node:
            yield f"drain node {self.node}", partial(move_shards, self.client, f"orochi.drain_node({self.node}, wait => false)", self.timeout)
            yield f"remove node {self.node}", partial(retry, "the node's removal", self.timeout, self.remove_node)
        if self.node or self.first not in self.placement.members:
            yield f"stop {self.first}", partial(retry, f"{self.first} to stop", self.timeout, self.stop_former_node)
        yield f"move the standbys off {self.host}", self.reconciler.run
        if self.host == self.machines.deployment.host:
            yield "disable this machine's units", self.disable_units


def remove(options: argparse.Namespace) -> None:
    preflight.check_system()
    removal = Removal(Machines.of_options(options), options.machine)
    lock(ETC)
    if removal.has_left:
        perform([("disable this machine's units", removal.disable_units)], options.dry_run)
        return
    removal.check()
    perform(removal.steps(), options.dry_run)
    if not options.dry_run:
        say(f"{options.machine} has left the cluster, and keeps its files")
        removal.reconciler.report()
