"""Reads and changes files on the cluster's machines, over a superuser's connection to one of their servers. See receive.py for the other side."""

import argparse
import json

from .client import QUERY_TIMEOUT, Client
from .common import Failure, Json
from .credentials import admitted_hosts
from .deployment import Address, Deployment, address_of, server_account
from .programs import run

#: Keeps the following statements, which may contain secrets, out of the log and the statistics.
UNLOGGED = """SET log_statement = none; SET log_min_error_statement = panic; SET log_min_duration_statement = -1; SET log_min_duration_sample = -1;
    SET log_transaction_sample_rate = 0; SET track_activities = off; SET pg_stat_statements.track = none; SET auto_explain.log_min_duration = -1;"""
SEND = """SELECT setting || '/orochi_ctl receive' AS program FROM pg_config WHERE name = 'BINDIR' \\gset
    COPY (SELECT '{}') TO PROGRAM :'program'"""


def read_file(client: Client, address: Address, file: object) -> str:
    return client.query(address, "SELECT json_build_object('text', pg_read_file(:'file'))", file=file)["text"]


class Machines:
    """The machines of this machine's cluster."""

    def __init__(self, deployment: Deployment, client: Client, options: argparse.Namespace) -> None:
        self.deployment, self.client, self.options = deployment, client, options

    @staticmethod
    def of_options(options: argparse.Namespace) -> "Machines":
        deployment = Deployment.load()
        return Machines(deployment, Client.of_deployment(deployment, options), options)

    def members(self) -> list[Json]:
        return self.client.current_members(self.deployment.topology.founder)

    def others(self, members: list[Json]) -> dict[str, list[Address]]:
        """The other machines that have joined, with their reachable servers."""
        joined = [host for host in admitted_hosts() if host != self.deployment.host and any(member["host"] == host for member in members)]
        return {host: [address_of(member) for member in members if member["host"] == host and member["reachable"]] for host in joined}

    def require_reachable(self, members: list[Json]) -> None:
        if lost := [host for host, servers in self.others(members).items() if not servers]:
            raise Failure(f"cannot reach {', '.join(lost)}: start, replace or remove that machine first")

    def require_idle(self, members: list[Json]) -> None:
        """The caller holds this machine's lock, so at most one of two simultaneous commands passes."""
        for host in (host for host, servers in self.others(members).items() if servers):
            self.send(host, members, "store", files={})
            try:
                self.send(host, members, "require_idle")
            except Failure:
                raise Failure(f"another orochi_ctl is working on {host}: wait until it has finished") from None

    def send(self, host: str, members: list[Json], action: str, **arguments: object) -> None:
        """Calls a method of receive.Receiver on a machine, as the servers' user. This machine needs no running server."""
        request = json.dumps({"action": action, "arguments": arguments}).encode().hex()
        if host == self.deployment.host:
            run(self.options.program, "receive", "--bindir", self.options.bindir, stdin=request, timeout=QUERY_TIMEOUT, **server_account())
            return
        reason = "it is unreachable"
        for address in self.others(members).get(host, []):
            try:
                self.client.query(address, f"\\set VERBOSITY terse\n{UNLOGGED} {SEND.format(request)}")
                return
            except Failure as failure:
                reason = f"{failure} (it needs this version of orochi_ctl; see journalctl -u orochi-{address.port} there)"
        raise Failure(f"could not update {host}: {reason}")

    def broadcast(self, members: list[Json], action: str, **arguments: object) -> list[str]:
        """Sends to all reachable machines, and to this one last. Returns the unreachable ones."""
        others = self.others(members)
        for host in [*(host for host, servers in others.items() if servers), self.deployment.host]:
            self.send(host, members, action, **arguments)
        return [host for host, servers in others.items() if not servers]
