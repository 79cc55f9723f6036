"""The steps of init and join, and the command join. Every step can be repeated, so an interrupted command is finished by running it again."""

import argparse
import json
import os
import pwd
import subprocess
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from pathlib import Path

from . import backup_unit, change_lock, choices, client_rules, preflight, rebalance, shared, templates
from .client import QUERY_TIMEOUT, Client, is_cluster, with_options
from .common import Failure, Json, Step, perform, retry, say
from .configuration import BEGIN, END, with_block
from .credentials import bundle, password_file, passwords_in
from .deployment import (
    AUTHORITY,
    CERTIFICATE,
    CONFIG_FILE,
    ETC,
    HBA_FILE,
    IDENT_FILE,
    KEY,
    MANIFEST,
    MIN_MACHINES,
    PASSWORD_FILE,
    USER,
    Address,
    Deployment,
    Server,
    address_of,
    environment_with,
    install,
    server_account,
    superuser_at,
    tls_variables,
)
from .files import sync, write
from .members import refuse_during_restore
from .placement import Placement
from .programs import Programs, lock, run
from .provision import JOIN_STATE
from .reconcile import Reconciler
from .remote import Machines, read_file

CREATE_DATABASE = "SELECT format('CREATE DATABASE %I', :'name') WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'name') \\gexec"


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


@dataclass
class Inheritance:
    """What a machine gets from the cluster that it joins."""

    hosts: list[str]
    shared_files: dict[str, str] = field(default_factory=dict)
    authorities: str = ""
    #: The machine whose servers it takes over.
    replaces: str | None = None
    needs_introduction: bool = False
    #: The text with which configuration files begin if they do not exist yet. Their generated blocks are replaced.
    initial_files: dict[Path, str] = field(default_factory=dict)


class Setup:
    """Sets up the servers of this machine."""

    def __init__(self, deployment: Deployment, password: str, options: argparse.Namespace, inherited: Inheritance) -> None:
        self.deployment, self.topology, self.options, self.servers = deployment, deployment.topology, options, deployment.servers()
        self.client, self.account, self.inherited = Client.of_deployment(deployment, options, inherited.hosts), server_account(), inherited
        self.machines = Machines(deployment, self.client, options)
        self.reconciler = Reconciler(self.machines, inherited.replaces)
        settings = templates.lines_of(templates.server_settings(deployment))
        has_client_rules = client_rules.SERVERS_ONLY in self.current_text(HBA_FILE)
        rules = client_rules.server_rules(deployment) if has_client_rules else templates.access_rules(deployment)
        blocks = {CONFIG_FILE: settings, HBA_FILE: rules, IDENT_FILE: [],
                  **{server.own_config_file: templates.lines_of(templates.own_settings(deployment, server)) for server in self.servers}}
        tls_files = self.tls_files() if self.topology.tls else {}
        units = {server.unit: templates.unit(deployment, server, options.program, options.bindir) for server in self.servers}
        units[backup_unit.UNIT] = backup_unit.text(options.program, options.bindir)
        backup_unit.check_new_machine(inherited.shared_files, options.bindir)
        self.check_ownership([*blocks, PASSWORD_FILE, *tls_files, *units])
        preflight.check_settings(deployment, settings, options.bindir)
        preflight.check_data_root(Path(deployment.data_root))
        self.conflicts = self.conflicting_clusters()
        self.files = {MANIFEST: json.dumps(asdict(deployment), indent=2) + "\n",
                      **{file: with_block(file, lines, self.current_text(file)) for file, lines in blocks.items()},
                      PASSWORD_FILE: password_file([*inherited.hosts, deployment.host], password), **tls_files, **units}

    def check_ownership(self, files: list[Path]) -> None:
        preflight.check_ownership(self.deployment, files)

    def conflicting_clusters(self) -> list[Json]:
        return preflight.conflicting_clusters(self.deployment, self.options.disable_debian_cluster)

    def current_text(self, file: Path) -> str:
        if file.exists():
            return file.read_text(errors="surrogateescape")
        return self.inherited.initial_files.get(file, BEGIN + END)

    def tls_files(self) -> dict[Path, str]:
        options, trusted = self.options, self.inherited.authorities
        preflight.check_certificate(self.deployment.host, options)
        preflight.check_certificate(self.deployment.host, options, trusted)
        certificate, key, authorities = (file.read_text(errors="surrogateescape") for file in (options.tls_cert, options.tls_key, options.tls_ca))
        # While the CA is being rotated, the cluster uses two.
        return {CERTIFICATE: certificate, KEY: key, AUTHORITY: bundle(trusted, authorities)}

    def file_steps(self) -> Iterator[Step]:
        """Everything that needs no server."""
        sizes = templates.machine_settings(self.deployment)
        for file, text in self.files.items():
            # Version 0.4.0 gave the CA file to root.
            if not file.exists() or file.read_text(errors="surrogateescape") != text or file == AUTHORITY and file.owner() != USER:
                details = " with the defaults " + ", ".join(f"{name} = {value}" for name, value in sizes.items()) if file == CONFIG_FILE else ""
                yield f"write {file}{details}", partial(install, file, text)
        for cluster in self.conflicts:
            yield f"stop the Debian cluster {cluster['version']}/{cluster['cluster']}, and set it to manual start", partial(disable_debian_cluster, cluster)
        yield f"prepare {self.deployment.data_root}", self.create_data_root
        if files := self.inherited.shared_files:
            yield f"copy {', '.join(files)} to {self.deployment.shared}", partial(self.machines.send, self.deployment.host, [], "store", files=files)

    def steps(self) -> Iterator[Step]:
        yield from self.file_steps()
        if self.inherited.needs_introduction:
            yield f"introduce {self.deployment.host} to the other machines", partial(retry, "the other machines", self.options.timeout, self.introduce)
        for server in self.servers:
            if server.initial_role == "standby":
                yield f"start {server.unit.name}, which clones a standby into {server.data} once its primary has joined", partial(self.start, server)
            else:
                yield from self.server_steps(server)
        yield f"start {backup_unit.UNIT.name}", backup_unit.start
        yield "place the standbys" + (f", and remove {self.inherited.replaces}" if self.inherited.replaces else ""), self.complete

    def server_steps(self, server: Server) -> Iterator[Step]:
        """For a node or a witness."""
        if not server.data.exists():
            yield f"create {server.data}", partial(self.provision, server)
        yield f"start {server.unit.name}", partial(self.start, server)
        yield f"register {server.address} as a {'witness' if server.initial_role == 'witness' else 'node'}", partial(self.register, server)

    def run(self) -> None:
        refuse_during_restore(self.servers[0].data)
        if not self.options.dry_run:
            make_directory(ETC)
            lock(ETC)
        perform(self.steps(), self.options.dry_run)

    def introduce(self) -> None:
        """Lets the other servers log in here, and tells this machine's standbys whose place they take."""
        placement, own = self.reconciler.observe(), self.deployment.host
        for host, servers in self.machines.others(self.reconciler.members).items():
            if servers and own not in passwords_in(read_file(self.client, servers[0], PASSWORD_FILE)):
                self.machines.send(host, self.reconciler.members, "admit", machine=own)
            elif not servers and own not in self.inherited.hosts and host != self.inherited.replaces:
                say(f"warning: {host} is unreachable: if it returns, repeat orochi_ctl join there")
        # A former primary restarts for its assignment, and its old unit does not run provision.
        run("systemctl", "daemon-reload")
        for server in self.servers:
            if server.initial_role == "standby" and server.address not in placement.members and (node := placement.node_of(server.address)):
                self.reconciler.assign(server.address, node)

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
        if self.options.command == "init":
            return
        members = self.machines.members()
        if is_member and server.address in map(address_of, members) and not self.client.query(server.address, JOIN_STATE)["unfinished"]:
            return
        others = [address_of(member) for member in members if member["role"] == "primary" and member["reachable"] and address_of(member) != server.address]
        if not others:
            raise Failure("no primary of the cluster is reachable")
        function = "add_witness" if server.initial_role == "witness" else "add_node"
        self.client.with_notices().query(others[0], f"SELECT orochi.{function}(:'host', :port)", self.options.timeout, **server.address._asdict())

    def complete(self) -> None:
        is_complete = self.reconciler.run()
        if self.options.command == "init":
            self.publish_options()
        elif self.options.rebalance:
            rebalance.balance(self.client, self.options.timeout)
        elif is_complete and self.servers[0].initial_role == "primary":
            rebalance.offer(self.client, self.options.timeout)
        if is_complete:
            self.reconciler.report()

    def publish_options(self) -> None:
        """So that join finds them on any machine."""
        chosen = {"allow": self.topology.allow, "settings": self.topology.settings}
        try:
            if chosen != shared.load(self.deployment, shared.INIT_OPTIONS):
                shared.publish(self.machines, {shared.INIT_OPTIONS: json.dumps(chosen)})
        except Failure as failure:
            say(f"warning: the other machines have not received --allow and --set: {failure}")


def first_contact(address: Address, password: str, options: argparse.Namespace, database: str = "postgres") -> Client:
    """For a machine that has no password file yet."""
    programs = Programs(options.bindir, environment_with({"PGPASSWORD": password, **tls_variables(options.tls_ca)}))
    return Client(programs, superuser_at(address, database), [address])


def fetch_deployment(address: Address, password: str, options: argparse.Namespace) -> Deployment:
    return Deployment.parse(json.loads(read_file(first_contact(address, password, options), address, MANIFEST)))


def choose_role(placement: Placement, host: str, hosts: list[str]) -> str:
    """Also refuses a join that cannot succeed."""
    first, replaced = Address(host, placement.topology.port), placement.leaving
    earlier, member = Deployment.load() if MANIFEST.exists() else None, placement.members.get(first)
    if replaced == host:
        raise Failure("omit --replace if the new machine has the name of the old one")
    if replaced and replaced not in hosts and not (earlier and member):
        raise Failure(f"cannot replace {replaced}, which is not one of {', '.join(hosts)}")
    if member and placement.members.get(Address(replaced or "", first.port), member)["node"] != member["node"]:
        raise Failure(f"{host} is already in the cluster: run orochi_ctl remove {replaced} instead")
    if replaced in hosts and len({*placement.machines, *placement.missing, host}) < MIN_MACHINES:
        raise Failure(f"automatic failover needs {MIN_MACHINES} machines: replace {replaced} with a new one")
    if earlier and member:
        return earlier.servers()[0].initial_role
    role = placement.role_of(host)
    lost = set(placement.machines) - {address.host for address, member in placement.members.items() if member["reachable"]}
    if role == "primary" and lost and host not in placement.missing:
        raise Failure(f"cannot add a node while {min(lost)} is unreachable: start that machine, or pass --replace {min(lost)}")
    return role


def join(options: argparse.Namespace) -> None:
    preflight.check_system()
    preflight.refuse_during_adoption()
    uses_tls, password, address = preflight.uses_tls(options), preflight.read_password(options.password_file), Address(options.member, options.port)
    peer = fetch_deployment(address, password, options)
    if peer.topology.tls != uses_tls:
        raise Failure(f"the cluster {'uses TLS: pass' if peer.topology.tls else 'does not use TLS: omit'} --tls-cert, --tls-key and --tls-ca")
    client = first_contact(address, password, options, peer.topology.database)
    inherited = Inheritance(list(passwords_in(read_file(client, address, PASSWORD_FILE))), shared.fetch(client, address, peer),
                            read_file(client, address, AUTHORITY) if uses_tls else "", options.replace)
    inherited.initial_files = client_rules.fetch(client, address)
    topology = replace(peer.topology, **json.loads(inherited.shared_files.get(shared.INIT_OPTIONS, "{}")))
    host = preflight.own_host(inherited.hosts, options.host)
    # Repeating the command may be what repairs the quorum.
    members = client.members()
    placement = Placement(topology, [*inherited.hosts, host], members if is_cluster(members) else client.current_members(topology.founder), options.replace)
    if not options.dry_run:
        adds_machine = options.replace or host not in (*placement.machines, *placement.missing)
        servers = [address_of(member) for member in members if member["reachable"]] if is_cluster(members) else [address]
        change_lock.acquire(client, servers, host, change_lock.ADD if adds_machine else change_lock.JOIN)
    inherited.needs_introduction = any(Address(host, port) not in placement.members for port in topology.ports)
    Setup(choices.choose(topology, host, choose_role(placement, host, inherited.hosts), options), password, options, inherited).run()
