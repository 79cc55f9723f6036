"""The checks before a major upgrade. Each machine checks the cluster's state and its own servers, while they run."""

import argparse
import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from . import choices
from .account import as_server_user
from .backup_config import BackupConfig
from .client import describe
from .common import Failure, Json, say
from .credentials import admitted_hosts, stored_password
from .deployment import AUTHORITY, CERTIFICATE, KEY, Address, Deployment, Server, address_of
from .operations import is_paused
from .ownership import tablespaces_of
from .progress import progress
from .rebalance import ENDED, MOVES
from .recovery import check_replaceable
from .rejoin import SIZES
from .remote import Machines
from .repository import check_pgbackrest
from .setup import Inheritance, Setup
from .upgrade_server import FOREIGN_PREPARED, OldServer
from .upgrade_versions import control_file, databases_of, extensions_of, installed_versions

SERVER_STATE = f"""SELECT json_build_object('library', orochi.version(), 'prepared', ({FOREIGN_PREPARED}),
    'slots', (SELECT string_agg(slot_name, ', ') FROM pg_replication_slots WHERE slot_type = 'logical'),
    'subscriptions', (SELECT string_agg(subname, ', ') FROM pg_subscription),
    'archiver', current_setting('archive_library') || replace(current_setting('archive_command'), '(disabled)', ''))"""
#: From this major version on, pg_upgrade carries over logical slots and the state of subscriptions.
KEEPS_LOGICAL_REPLICATION = 17
#: pg_upgrade --check refuses even the prepared transactions that exist for a moment during each distributed commit.
CHECK_ATTEMPTS = 30


def expected_addresses(deployment: Deployment) -> list[Address]:
    return [Address(host, port) for host in admitted_hosts() for port in deployment.topology.ports]


def new_setup(machines: Machines) -> Setup:
    """What a repeated join with the new version would do. Creating it checks the settings, the certificate and the ports."""
    deployment = choices.earlier_deployment() or machines.deployment
    options = argparse.Namespace(**vars(machines.options), tls_cert=CERTIFICATE, tls_key=KEY, tls_ca=AUTHORITY, disable_debian_cluster=False)
    authorities = AUTHORITY.read_text(errors="replace") if deployment.topology.tls else ""
    return Setup(deployment, stored_password(), options, Inheritance(admitted_hosts(), authorities=authorities))


def membership_problems(members: list[Json], expected: list[Address]) -> Iterator[str]:
    for member in members:
        if address_of(member) not in expected:
            yield f"{describe(member)} was added by hand: remove it from the cluster, or upgrade the whole cluster by hand"
        elif not member["reachable"]:
            yield f"{describe(member)} is unreachable: start, replace or remove its machine"
    for address in expected:
        if address not in map(address_of, members):
            yield f"{address} is not in the cluster: run orochi_ctl join on that machine"


def space_problems(needs: list[tuple[Path, int]]) -> Iterator[str]:
    """`needs` has directories and bytes. Several can be on one file system."""
    totals: Counter[int] = Counter()
    directories: dict[int, Path] = {}
    for directory, size in needs:
        device = directory.stat().st_dev
        totals[device] += size
        directories.setdefault(device, directory)
    for device, directory in directories.items():
        free = shutil.disk_usage(directory).free
        if totals[device] > free:
            yield f"the upgrade needs at least {totals[device] >> 20} MB in {directory}, but {free >> 20} MB is free: add space; --link needs less"


class UpgradeCheck:
    def __init__(self, machines: Machines, old_major: int, old_bindir: Path) -> None:
        self.machines = machines
        self.client = machines.client
        self.deployment = machines.deployment
        self.options = machines.options
        self.old_major = old_major
        self.old_bindir = old_bindir
        self.problems: list[str] = []

    def attempt(self, check: Callable[[], object]) -> None:
        try:
            check()
        except Failure as failure:
            self.problems.append(str(failure))

    def check_cluster(self, members: list[Json]) -> None:
        self.problems += membership_problems(members, expected_addresses(self.deployment))
        if is_paused(self.client):
            self.problems.append("automatic failover is paused: run orochi_ctl resume")
        if any(move["state"] not in ENDED for move in self.client.on_any(MOVES)["moves"]):
            self.problems.append("shards are being moved: wait for orochi.shard_moves() to finish, or cancel the moves")

    def check_extensions(self, address: Address, version: str) -> None:
        for database in databases_of(self.client, address):
            for name, extension in extensions_of(self.client, address, database).items():
                if name == "orochi" and extension["version"] != version:
                    self.problems.append(f"the database {database} on {address} has Orochi {extension['version']}, but the new PostgreSQL has {version}: "
                                         f"install the same version for both, and run {self.old_bindir}/orochi_ctl upgrade first")
                elif not control_file(self.options.bindir, name).exists():
                    self.problems.append(f"the database {database} on {address} has the extension {name}: install it for the new PostgreSQL, or drop it")

    def check_server(self, server: Server, role: str) -> None:
        address = server.address
        version = installed_versions(self.options.bindir).orochi
        state = self.client.query(address, SERVER_STATE)
        check_replaceable(server.data)
        if state["library"] != version:
            self.problems.append(f"{address} runs Orochi {state['library']}, but the new PostgreSQL has {version}: "
                                 f"install the same version for both, and run {self.old_bindir}/orochi_ctl upgrade first")
        for directory in self.old_server(server).new_tablespace_directories():
            self.problems.append(f"{directory} is in the way of an upgraded tablespace: move it aside")
        if role != "primary":
            return
        self.check_extensions(address, version)
        for gid in state["prepared"]:
            self.problems.append(f"{address} has the prepared transaction \"{gid}\": commit it or roll it back")
        if state["slots"] and self.old_major < KEEPS_LOGICAL_REPLICATION:
            say(f"warning: {address} will lose its logical replication slots: {state['slots']}")
        if state["subscriptions"] and self.old_major < KEEPS_LOGICAL_REPLICATION:
            say(f"warning: these subscriptions on {address} will be disabled, and lose their positions: {state['subscriptions']}")
        if state["archiver"] not in ("", "true") and not BackupConfig.find():
            say(f"warning: {address} archives its WAL, and will continue to: prepare the archive for a new cluster")

    def check_space(self, roles: dict[Address, str]) -> None:
        """The old data stays, and the standbys are cloned again."""
        needs = []
        for server in self.deployment.servers():
            if roles[server.address] == "primary" and self.options.link:
                continue
            locations = tablespaces_of(server.data)
            for oid, size in self.client.query(server.address, SIZES).items():
                needs.append((locations.get(oid, server.data.parent), size))
        self.problems += space_problems(needs)

    def old_server(self, server: Server) -> OldServer:
        return OldServer(self.deployment, server, self.old_bindir, self.options.bindir)

    def check_with_pg_upgrade(self, server: Server) -> None:
        old = self.old_server(server)
        has_backups = BackupConfig.find() is not None
        with progress(f"run pg_upgrade --check for {server.address}"), as_server_user():
            old.discard_check()
            try:
                with old.new_directory(has_backups) as new:
                    for _ in range(CHECK_ATTEMPTS):
                        try:
                            old.run_pg_upgrade(new, "--check", *["--link"] * self.options.link)
                            return
                        except Failure as failure:
                            if "contains prepared transactions" not in str(failure):
                                raise
            finally:
                old.discard_check()
        raise Failure(f"pg_upgrade --check always finds prepared transactions on {server.address}: stop the clients, and pause jobs and pipelines")

    def raise_problems(self) -> None:
        if self.problems:
            raise Failure("\n  ".join(["the upgrade would fail, and nothing was changed:", *dict.fromkeys(self.problems)]))

    def run(self) -> None:
        """Reports all problems together. pg_upgrade, which takes longest, runs only if there is no other."""
        members = self.machines.members()
        roles = {address_of(member): member["role"] for member in members if member["reachable"]}
        servers = self.deployment.servers()
        self.check_cluster(members)
        self.attempt(partial(new_setup, self.machines))
        if BackupConfig.find():
            self.attempt(partial(check_pgbackrest, self.options.bindir))
        if all(server.address in roles for server in servers):
            for server in servers:
                self.attempt(partial(self.check_server, server, roles[server.address]))
            self.attempt(partial(self.check_space, roles))
        self.raise_problems()
        for server in servers:
            if roles[server.address] == "primary":
                self.attempt(partial(self.check_with_pg_upgrade, server))
        self.raise_problems()
