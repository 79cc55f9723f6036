"""The options that init and join record, and this machine's servers and files. Only Raft knows the current members and their roles."""

import ipaddress
import json
import os
import pwd
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from .common import Failure, Json
from .files import write
from .members import conninfo, removal_marker

#: The operating system user of the servers, and the cluster's superuser.
USER = "postgres"
ETC = Path("/etc/orochi")
MANIFEST, CONFIG_FILE, HBA_FILE, IDENT_FILE, PASSWORD_FILE = (
    ETC / name for name in ("deployment.json", "postgresql.conf", "pg_hba.conf", "pg_ident.conf", "pgpass"))
CERTIFICATE, KEY, AUTHORITY = (ETC / name for name in ("server.crt", "server.key", "ca.crt"))
DATA_ROOT = Path("/var/lib/postgresql/orochi")
MIN_MACHINES = 3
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

    #: The machines that init was given. Others may have joined or replaced them.
    machines: list[str]
    layout: str
    port: int
    database: str
    locale: str
    tls: bool
    allow: list[str]
    settings: dict[str, str]

    def __post_init__(self) -> None:
        if len({host.lower() for host in self.machines}) < max(len(self.machines), MIN_MACHINES) or not all(map(HOST.fullmatch, self.machines)):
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

    @property
    def ports(self) -> list[int]:
        """Those of each machine's servers."""
        return [self.port, self.port + 1] if self.layout == "ring" else [self.port]

    def founding_role(self, host: str) -> str:
        if self.layout == "ring" or host == self.founder.host:
            return "primary"
        return "witness" if host == self.machines[-1] else "standby"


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
    def assignment(self) -> Path:
        """Names the node that provision is to clone."""
        return self.data.with_suffix(".assignment")

    @property
    def removal_marker(self) -> Path:
        return removal_marker(self.data)

    @property
    def own_config_file(self) -> Path:
        """Includes CONFIG_FILE, and adds the settings of this server."""
        return ETC / f"{self.address.port}.conf"

    @property
    def config_file(self) -> Path:
        """The file that the unit uses. Version 0.4.0 had only the machine's."""
        return self.own_config_file if self.own_config_file.exists() else CONFIG_FILE

    @property
    def unit(self) -> Path:
        return Path(f"/etc/systemd/system/orochi-{self.address.port}.service")


@dataclass
class Deployment:
    topology: Topology
    host: str
    data_root: str
    #: What the server on the first port was created as. If empty, it follows from the order of the machines of init.
    role: str = ""
    #: This machine's --set, --memory in megabytes, and --nofailover.
    settings: dict[str, str] = field(default_factory=dict)
    memory: int | None = None
    nofailover: bool = False

    @staticmethod
    def parse(manifest: Json) -> "Deployment":
        try:
            return Deployment(Topology(**manifest["topology"]), **{name: value for name, value in manifest.items() if name != "topology"})
        except (KeyError, TypeError):
            raise Failure(f"{MANIFEST} has an unknown format: install the same version of Orochi on all machines") from None

    @staticmethod
    def load() -> "Deployment":
        if not MANIFEST.exists():
            raise Failure(f"{MANIFEST} does not exist: run this command on a machine that init or join has set up")
        return Deployment.parse(json.loads(MANIFEST.read_text()))

    @property
    def shared(self) -> Path:
        """The directory of shared.py."""
        return Path(self.data_root, "shared")

    def servers(self) -> list[Server]:
        roles = zip(self.topology.ports, [self.role or self.topology.founding_role(self.host), "standby"], strict=False)
        return [Server(Address(self.host, port), role, Path(self.data_root, str(port))) for port, role in roles]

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


def server_account() -> Json:
    """Options of subprocess.run for a program that runs as the servers' user."""
    try:
        user = pwd.getpwnam(USER)
    except KeyError:
        raise Failure(f"the user {USER} does not exist: install PostgreSQL's server package") from None
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": os.getgrouplist(USER, user.pw_gid) if os.geteuid() == 0 else None}


def install(file: Path, text: str) -> None:
    """Writes a file in /etc. The servers' user owns the secrets, and the files that other machines update."""
    account = server_account()
    if file in (PASSWORD_FILE, KEY, AUTHORITY):
        write(file, text, 0o644 if file == AUTHORITY else 0o600, (account["user"], account["group"]))
    elif file.parent == ETC and file != CERTIFICATE:
        write(file, text, 0o640, (0, account["group"]))
    else:
        write(file, text, 0o644)
