"""The commands init and join. Every step can be repeated, so an interrupted command is finished by running it again."""

import argparse
import contextlib
import json
import os
import pwd
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import asdict
from functools import partial
from pathlib import Path

from . import preflight, templates
from .client import QUERY_TIMEOUT, Client, describe, with_options
from .common import Failure, Json, retry, say
from .deployment import (
    AUTHORITY,
    CERTIFICATE,
    CONFIG_FILE,
    ETC,
    HBA_FILE,
    IDENT_FILE,
    KEY,
    MANIFEST,
    PASSWORD_FILE,
    USER,
    Address,
    Deployment,
    Server,
    Topology,
    address_of,
    environment_with,
    superuser_at,
    tls_variables,
)
from .files import sync, write
from .programs import Programs, lock, run
from .provision import JOIN_STATE, cluster_members

CREATE_DATABASE = "SELECT format('CREATE DATABASE %I', :'name') WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'name') \\gexec"
#: Seconds after which a complete cluster that cannot fail over is reported as such.
SETTLE_TIMEOUT = 30


def make_directory(path: Path) -> None:
    """With its parents, and readable for all."""
    mask = os.umask(0o022)
    try:
        path.mkdir(parents=True, exist_ok=True)
    finally:
        os.umask(mask)
    sync(path.parent)


def disable_debian_cluster(cluster: Json) -> None:
    write(Path(cluster["configdir"], "start.conf"), "# orochi_ctl has given this cluster's port to Orochi.\nmanual\n", 0o644)
    if cluster["running"]:
        run("pg_ctlcluster", "--mode", "fast", cluster["version"], cluster["cluster"], "stop")


class Setup:
    """Sets up the servers of this machine."""

    def __init__(self, deployment: Deployment, password: str, options: argparse.Namespace) -> None:
        self.deployment, self.topology, self.options, self.servers = deployment, deployment.topology, options, deployment.servers()
        self.client, self.account = Client.of_deployment(deployment, options), preflight.server_account()
        settings = templates.server_settings(deployment, options)
        blocks = {CONFIG_FILE: settings, HBA_FILE: templates.access_rules(deployment), IDENT_FILE: [],
                  PASSWORD_FILE: templates.password_entries(deployment, password)}
        copies = {CERTIFICATE: options.tls_cert, KEY: options.tls_key, AUTHORITY: options.tls_ca} if self.topology.tls else {}
        units = {server.unit: templates.unit(deployment, server, options.program, options.bindir) for server in self.servers}
        preflight.check_ownership(deployment, [*blocks, *copies, *units])
        preflight.check_settings(deployment, settings, options.bindir)
        preflight.check_data_root(Path(deployment.data_root))
        if self.topology.tls:
            preflight.check_certificate(deployment.host, options)
        self.conflicts = preflight.conflicting_clusters(deployment, options.disable_debian_cluster)
        self.files = {MANIFEST: json.dumps(asdict(deployment), indent=2) + "\n", **{file: templates.with_block(file, lines) for file, lines in blocks.items()},
                      **{file: source.read_text(errors="surrogateescape") for file, source in copies.items()}, **units}

    def steps(self) -> Iterator[tuple[str, Callable[[], object]]]:
        sizes = templates.machine_settings(self.deployment, self.options)
        for file, text in self.files.items():
            if not file.exists() or file.read_text(errors="surrogateescape") != text:
                details = " with the defaults " + ", ".join(f"{name} = {value}" for name, value in sizes.items()) if file == CONFIG_FILE else ""
                yield f"write {file}{details}", partial(self.install, file, text)
        for cluster in self.conflicts:
            yield f"stop the Debian cluster {cluster['version']}/{cluster['cluster']}, and set it to manual start", partial(disable_debian_cluster, cluster)
        yield f"prepare {self.deployment.data_root}", self.create_data_root
        for server in self.servers:
            if server.initial_role == "standby":
                yield f"start {server.unit.name}, which clones a standby into {server.data} once its primary has joined", partial(self.start, server)
                continue
            if not server.data.exists():
                yield f"create {server.data}", partial(self.provision, server)
            yield f"start {server.unit.name}", partial(self.start, server)
            yield f"register {server.address} as a {'witness' if server.initial_role == 'witness' else 'node'}", partial(self.register, server)
        yield "wait for the standbys", self.await_cluster

    def run(self) -> None:
        if self.options.dry_run:
            for description, _ in self.steps():
                print(f"would {description}")
            return
        make_directory(ETC)
        lock(ETC)
        for description, action in self.steps():
            say(description)
            action()

    def install(self, file: Path, text: str) -> None:
        if file in (PASSWORD_FILE, KEY):
            write(file, text, 0o600, (self.account["user"], self.account["group"]))
        elif file in (MANIFEST, CONFIG_FILE, HBA_FILE, IDENT_FILE):
            write(file, text, 0o640, (0, self.account["group"]))
        else:
            write(file, text, 0o644)

    def create_data_root(self) -> None:
        root = Path(self.deployment.data_root)
        make_directory(root)
        os.chown(root, self.account["user"], self.account["group"], follow_symlinks=False)

    def provision(self, server: Server) -> None:
        # If the unit is enabled, the server has lost its data, and must not found a second cluster.
        is_first = self.options.command == "init" and not (server.unit.parent / "multi-user.target.wants" / server.unit.name).is_symlink()
        command = [self.options.program, "provision", "-D", server.data, "--bindir", self.options.bindir, *["--first"] * is_first]
        if subprocess.run(command, cwd="/", env=environment_with({"HOME": pwd.getpwnam(USER).pw_dir}), **self.account).returncode != 0:
            raise Failure(f"could not create {server.data}")

    def start(self, server: Server) -> None:
        run("systemctl", "enable", server.unit.name)
        is_active = run("systemctl", "show", "--value", "--property=ActiveState", server.unit.name).strip() == "active"
        run("systemctl", "--no-block", "reload" if is_active else "start", server.unit.name)

    def register(self, server: Server) -> None:
        if not (server.data / "standby.signal").exists():
            retry(f"{server.address} (see journalctl -u {server.unit.stem})", self.options.timeout, partial(self.try_register, server))

    def try_register(self, server: Server) -> None:
        is_member = (server.data / "orochi_cluster/member.json").exists()
        if not is_member:
            maintenance = with_options(self.client.conninfo(server.address), {"dbname": "postgres"})
            self.client.programs.query(maintenance, CREATE_DATABASE, QUERY_TIMEOUT, name=self.topology.database)
            self.client.query(server.address, "RESET search_path; CREATE EXTENSION IF NOT EXISTS orochi")
        if server.address == self.topology.founder:
            return
        members = cluster_members(self.deployment, self.client)
        if is_member and server.address in map(address_of, members) and not self.client.query(server.address, JOIN_STATE)["unfinished"]:
            return
        others = [address_of(member) for member in members if member["role"] == "primary" and member["reachable"] and address_of(member) != server.address]
        function = "add_witness" if server.initial_role == "witness" else "add_node"
        self.client.query(others[0] if others and len(members) > 1 else self.topology.founder, f"SELECT orochi.{function}(:'host', :port)",
                          self.options.timeout, host=server.address.host, port=server.address.port)

    def check_servers(self) -> list[str]:
        """Fails until all servers that can exist are running. Returns the machines that have yet to join."""
        members = {address_of(member): member for member in self.client.members()}
        joined = {self.deployment.host, self.topology.founder.host, *(address.host for address in members)}
        for primary, *standbys in self.topology.replica_sets():
            expected = [standby for standby in standbys if {primary.host, standby.host} <= joined]
            for address in [primary, *expected] if expected else []:
                member = members.get(address)
                if not (member and member["reachable"] and (member["role"] == "primary" or member["lag_bytes"] is not None)):
                    raise Failure(f"{address} is not ready (see journalctl -u orochi-{address.port} on that machine)")
        return [host for host in self.topology.machines if host not in joined]

    def check_failover(self) -> None:
        for member in self.client.members():
            if member["failover_safe"] is False:
                raise Failure(f"{describe(member)}: {member['detail']}")

    def await_cluster(self) -> None:
        if missing := retry("the standbys", self.options.timeout, self.check_servers):
            say(f"this machine is ready; run orochi_ctl join on {', '.join(missing)}")
            return
        try:
            retry("failover_safe", SETTLE_TIMEOUT, self.check_failover)
            say("the cluster is complete, and every node can fail over")
        except Failure as failure:
            say(f"warning: the cluster is complete, but {failure}")
        servers = [address for servers in self.topology.replica_sets() for address in servers]
        client = {"host": ",".join(address.host for address in servers), "port": ",".join(str(address.port) for address in servers),
                  "dbname": self.topology.database, "target_session_attrs": "read-write", "connect_timeout": 2}
        print(with_options("", client | ({"sslmode": "verify-full"} if self.topology.tls else {})).strip())


def fetch_topology(address: Address, password: str, options: argparse.Namespace) -> Topology:
    programs = Programs(options.bindir, environment_with({"PGPASSWORD": password, **tls_variables(options.tls_ca)}))
    manifest = Client(programs, superuser_at(address, "postgres"), []).query(address, "SELECT pg_read_file(:'file')", file=MANIFEST)
    return Deployment.parse(manifest).topology


def init(options: argparse.Namespace) -> None:
    preflight.check_system()
    topology = Topology(options.machines.split(","), options.layout, options.port, options.database, options.locale, preflight.uses_tls(options),
                        options.allow or ["samenet"], dict(options.set))
    if preflight.own_host(topology.machines, options.host) != topology.founder.host:
        raise Failure(f"run init on {topology.founder.host}, the first of --machines, and join on the others")
    password = preflight.read_password(options.password_file)
    setup = Setup(Deployment(topology, topology.founder.host, str(options.data_root)), password, options)
    for host in [] if setup.servers[0].data.exists() else topology.machines[1:]:
        existing = None
        with contextlib.suppress(Failure):
            existing = fetch_topology(Address(host, topology.port), password, options)
        if existing:
            raise Failure(f"{host} already belongs to a cluster: to replace this machine, run orochi_ctl join {host}")
    setup.run()


def join(options: argparse.Namespace) -> None:
    preflight.check_system()
    uses_tls, password = preflight.uses_tls(options), preflight.read_password(options.password_file)
    topology = fetch_topology(Address(options.member, options.port), password, options)
    if topology.tls != uses_tls:
        raise Failure(f"the cluster {'uses TLS: pass' if topology.tls else 'does not use TLS: omit'} --tls-cert, --tls-key and --tls-ca")
    Setup(Deployment(topology, preflight.own_host(topology.machines, options.host), str(options.data_root)), password, options).run()
