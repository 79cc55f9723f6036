"""Queries on the servers of a running cluster."""

import argparse
import contextlib
import re
from urllib.parse import quote as percent_encode

from .common import Failure, Json, quote
from .credentials import admitted_hosts
from .deployment import MANIFEST, Address, Deployment, address_of, environment_with, superuser_at
from .members import refuse_password
from .programs import Programs

CONNECT_TIMEOUT = 5
QUERY_TIMEOUT = 60
MEMBERS = "SELECT json_build_object('members', json_agg(status)) FROM orochi.replication_status() status"


def with_options(server: str, options: Json) -> str:
    """Overrides options of a connection string, a URI or a database name."""
    if re.match(r"postgres(ql)?://", server):
        return server + "?&"["?" in server] + "&".join(f"{name}={percent_encode(str(value), safe='')}" for name, value in options.items())
    return " ".join([server if "=" in server or not server else f"dbname={quote(server)}", *(f"{name}={quote(value)}" for name, value in options.items())])


def describe(member: Json) -> str:
    return f"{member['role']} {address_of(member)}"


class Client:
    """Uses one connection string for all servers, with their addresses substituted. The address None leaves it unchanged."""

    def __init__(self, programs: Programs, server: str, addresses: list[Address | None]) -> None:
        self.programs, self.server, self.addresses = programs, server, addresses
        #: The server that gave the last result of `members`.
        self.answering: Address | None = None

    @staticmethod
    def of_deployment(deployment: Deployment, options: argparse.Namespace, hosts: list[str] | None = None) -> "Client":
        topology, programs = deployment.topology, Programs(options.bindir, environment_with(deployment.libpq_variables()))
        hosts = list(dict.fromkeys([deployment.host, *(hosts or admitted_hosts() or topology.machines)]))
        return Client(programs, superuser_at(topology.founder, topology.database), [Address(host, port) for host in hosts for port in topology.ports])

    @staticmethod
    def of_options(options: argparse.Namespace) -> "Client":
        if options.dbname is None and MANIFEST.exists():
            return Client.of_deployment(Deployment.load(), options)
        refuse_password(options.dbname or "")
        return Client(Programs(options.bindir), options.dbname or "", [None])

    def with_notices(self) -> "Client":
        """For calls whose notices and warnings the operator must see."""
        return Client(Programs(self.programs.bindir, self.programs.environment, shows_notices=True), self.server, self.addresses)

    def conninfo(self, address: Address | None) -> str:
        target = {**address._asdict(), "hostaddr": "", "target_session_attrs": "any"} if address else {}
        return with_options(self.server, {"application_name": "orochi admin", "connect_timeout": CONNECT_TIMEOUT, **target})

    def query(self, address: Address | None, sql: str, timeout: float = QUERY_TIMEOUT, **variables: object) -> Json:
        return self.programs.query(self.conninfo(address), sql, timeout, **variables)

    def members(self) -> list[Json]:
        """The rows of replication_status(), if possible from a server that reaches a majority of a cluster."""
        best: list[Json] = []
        failures = []
        for address in self.addresses:
            try:
                members = self.query(address, MEMBERS)["members"] or []
            except Failure as failure:
                failures.append(failure)
                continue
            if is_cluster(members) and has_majority(members):
                self.answering, self.addresses = address, list(dict.fromkeys([address, *self.addresses, *map(address_of, members)]))
                return members
            if len(members) > len(best):
                self.answering, best = address, members
        if not best:
            raise Failure(f"no server of the cluster answers: {failures[0] if failures else 'they are still joining'}")
        return best

    def current_members(self, founder: Address) -> list[Json]:
        """A membership that decisions can rely on. Of the servers that are still on their own, only the founder speaks for the cluster."""
        members = self.members()
        if not is_cluster(members):
            members = self.query(founder, MEMBERS)["members"] or []
        if not has_majority(members):
            raise Failure("the cluster has no quorum: see orochi_ctl status")
        return members if is_cluster(members) else [members[0] | founder._asdict()]

    def reaches_majority(self, address: Address) -> bool:
        """False also if that server does not answer."""
        with contextlib.suppress(Failure):
            return has_majority(self.query(address, MEMBERS)["members"] or [])
        return False

    def on_any(self, sql: str, timeout: float = QUERY_TIMEOUT) -> Json:
        """Prefers a primary."""
        members = self.members()
        primaries = [address_of(member) for member in members if member["role"] == "primary" and member["reachable"]]
        return self.query(primaries[0] if primaries and len(members) > 1 else self.answering, sql, timeout)


def is_cluster(members: list[Json]) -> bool:
    """A standalone server lists itself as localhost. A forced failover can leave a cluster of one."""
    return len(members) > 1 or any(member["host"] != "localhost" for member in members)


def has_majority(members: list[Json]) -> bool:
    voters = [member["reachable"] for member in members if member["voter"]]
    return 2 * sum(voters) > len(voters)
