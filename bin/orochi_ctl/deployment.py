"""What init and join record about the cluster and this machine, and the servers that follow from it."""

import ipaddress
import json
import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from .common import Failure, Json
from .members import conninfo

#: The operating system user of the servers, and the cluster's superuser.
USER = "postgres"
ETC = Path("/etc/orochi")
MANIFEST, CONFIG_FILE, HBA_FILE, IDENT_FILE, PASSWORD_FILE = (
    ETC / name for name in ("deployment.json", "postgresql.conf", "pg_hba.conf", "pg_ident.conf", "pgpass"))
CERTIFICATE, KEY, AUTHORITY = (ETC / name for name in ("server.crt", "server.key", "ca.crt"))
SOCKETS = Path("/run/postgresql")
HOST = re.compile(r"[A-Za-z0-9:][A-Za-z0-9_.:-]*")


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


def address_of(member: Json) -> Address:
    return Address(member["host"], member["port"])


@dataclass
class Topology:
    """The part that all machines share: init defines it, and join fetches it."""

    machines: list[str]
    layout: str
    port: int
    database: str
    locale: str
    tls: bool
    allow: list[str]
    settings: dict[str, str]

    def __post_init__(self) -> None:
        if len(self.machines) < 3 or len({host.lower() for host in self.machines}) < len(self.machines) or not all(map(HOST.fullmatch, self.machines)):
            raise Failure("--machines needs at least three distinct host names or addresses, separated by commas")
        if not 1024 <= self.port < 65535:
            raise Failure("--port must be between 1024 and 65534")
        if not (0 < len(self.database.encode()) < 64 and self.database.isprintable()) or self.database in ("template0", "template1"):
            raise Failure(f"invalid database name {self.database!r}")
        try:
            self.allow = [network if network in ("samenet", "all") else str(ipaddress.ip_network(network)) for network in self.allow]
        except ValueError as error:
            raise Failure(f"invalid --allow: {error}") from None

    @property
    def founder(self) -> Address:
        return Address(self.machines[0], self.port)

    def replica_sets(self) -> list[list[Address]]:
        """The servers of each node, beginning with its initial primary."""
        if self.layout == "single":
            return [[Address(host, self.port) for host in self.machines[:-1]]]
        successors = [*self.machines[1:], self.machines[0]]
        return [[Address(host, self.port), Address(successor, self.port + 1)] for host, successor in zip(self.machines, successors, strict=True)]

    def roles(self) -> dict[Address, str]:
        """The initial role of each server."""
        roles = {address: "primary" if address == servers[0] else "standby" for servers in self.replica_sets() for address in servers}
        return roles | ({Address(self.machines[-1], self.port): "witness"} if self.layout == "single" else {})


@dataclass
class Server:
    """A server of this machine. It is named after its port, because its role changes."""

    address: Address
    initial_role: str
    data: Path

    @property
    def staging(self) -> Path:
        """The data directory until it is complete."""
        return self.data.with_suffix(".incomplete")

    @property
    def unit(self) -> Path:
        return Path(f"/etc/systemd/system/orochi-{self.address.port}.service")


@dataclass
class Deployment:
    topology: Topology
    host: str
    data_root: str

    @staticmethod
    def parse(manifest: Json) -> "Deployment":
        try:
            return Deployment(Topology(**manifest["topology"]), manifest["host"], manifest["data_root"])
        except (KeyError, TypeError):
            raise Failure(f"{MANIFEST} has an unknown format: install the same version of Orochi on all machines") from None

    @staticmethod
    def load() -> "Deployment":
        return Deployment.parse(json.loads(MANIFEST.read_text()))

    def servers(self) -> list[Server]:
        roles = sorted(self.topology.roles().items())
        return [Server(address, role, Path(self.data_root, str(address.port))) for address, role in roles if address.host == self.host]

    def fixed_options(self) -> Json:
        """What a repeated command cannot change."""
        shared = {name: getattr(self.topology, name) for name in ("machines", "layout", "port", "database", "locale", "tls")}
        return shared | {"host": self.host, "data-root": self.data_root}

    def libpq_variables(self) -> dict[str, str]:
        return {"PGPASSFILE": str(PASSWORD_FILE), **tls_variables(AUTHORITY if self.topology.tls else None)}


def tls_variables(authority: Path | None) -> dict[str, str]:
    return {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": str(authority)} if authority else {}


def environment_with(variables: dict[str, str]) -> dict[str, str]:
    """Without the caller's libpq variables, which the servers do not have."""
    return {name: value for name, value in os.environ.items() if not name.startswith("PG")} | variables


def superuser_at(address: Address, database: str) -> str:
    return conninfo(address._asdict(), {"user": USER, "database": database})


def escape_password_field(text: str) -> str:
    return re.sub(r"[\\:]", r"\\\g<0>", text)


def stored_password() -> str:
    if not (match := re.search(rf":\*:\*:{USER}:(.+)", PASSWORD_FILE.read_text())):
        raise Failure(f"{PASSWORD_FILE} has no password for {USER}")
    return re.sub(r"\\(.)", r"\1", match[1])
