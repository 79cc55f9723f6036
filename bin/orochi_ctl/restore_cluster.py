"""Restores a deployment. The command runs on all machines at the same time, and a repeated one continues where its journal ends."""

import argparse
import contextlib
import ipaddress
import json
import shlex
import socket
import time
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

from . import adoption_settings, backup_unit, choices, preflight, quarantine, replacement, shared, unit_holds, upgrade_journal
from .account import as_server_user
from .backup import SCHEDULE_POINTS, await_first_point, check_backups
from .backup_config import COPY_FILE, BackupConfig
from .backup_source import SERVER_SETTINGS, Source
from .catalog import Point
from .client import CONNECT_TIMEOUT, Client
from .common import Failure, Json, perform, quote, retry, say
from .configuration import CONFIGURATION_FILES
from .credentials import admitted_hosts, stored_password
from .deployment import AUTHORITY, CONFIG_FILE, ETC, MANIFEST, USER, Address, Deployment, Topology, address_of, install
from .files import remove, sync, write
from .generations import DISABLED_SETTINGS, archive_settings
from .members import CLUSTER, restore_marker
from .ownership import check_stopped
from .programs import lock, run
from .progress import confirm, progress
from .recovery import (
    NODES,
    READ_WRITE,
    Destination,
    check_replaceable,
    check_space,
    check_version,
    discard_staged,
    has_ample_space,
    kept_suffix,
    stage,
    staged,
)
from .remote import UNLOGGED
from .restore_journal import CANCELLED, DECIDED, DONE, INSTALLED, RECOVERED, RESUMED, RETIRED, STOPPED, Agreement, Journal
from .restore_target import History, report_completion
from .setup import Inheritance, Setup, make_directory

#: A server's data directory, and the state that provision and prestart keep next to it.
SERVER_SUFFIXES = ("", ".incomplete", ".assignment", ".rejoin", ".unarchived")
RESUME = "SET default_transaction_isolation = 'read committed'; SELECT json_build_object('status', orochi.resume_node())"
#: Seconds after which a waiting node calls resume_node() again.
RESUME_INTERVAL = 30


def units_of(deployment: Deployment) -> list[str]:
    return [unit.name for unit in (backup_unit.UNIT, *(server.unit for server in deployment.servers())) if unit.exists()]


def latest_deployment(history: History) -> Json:
    if not history.backups:
        raise Failure("the repository has no restore point")
    if not (latest := history.backups[-1].source["deployment"]):
        raise Failure("these are the backups of a standalone server: pass -D and --unit")
    return latest


def choose_journal(history: History, options: argparse.Namespace) -> tuple[Journal, bool]:
    """The journal to follow, and whether it is new."""
    earlier, request = Journal.find(), [options.point, options.time]
    machines = options.machines.split(",") if options.machines else None
    if earlier and earlier.is_open and not options.start_over:
        is_same = (request == earlier.request or options.point == Point.parse(earlier.point).name) and machines in (None, earlier.machines)
        if is_same and options.copy == earlier.is_copy and (options.delete_old_data == earlier.deletes_old_data or earlier.has_reached(DECIDED)):
            return earlier, False
        if earlier.has_reached(DECIDED):
            raise Failure(f"the restore of {Point.parse(earlier.point)} is unfinished: repeat its command, or pass --start-over on all machines")
    point = history.choose(options.point, options.time)
    journal = Journal(point.serialize(), machines or latest_deployment(history)["machines"], request, kept_suffix(), options.delete_old_data,
                      is_copy=options.copy, lineage=history.lineage, is_of_original=history.is_own)
    if earlier and earlier.phase == DONE and not options.start_over and (earlier.point == journal.point or earlier.request == request):
        raise Failure(f"this machine has completed such a restore, of {Point.parse(earlier.point)}: to restore again, pass --start-over on all machines")
    if earlier and earlier.is_open:
        journal.has_voted, journal.is_irreversible = earlier.has_voted, earlier.is_irreversible
    return journal, True


def check_allowed(topology: Topology) -> None:
    """The machines would refuse each other's logins."""
    if {"samenet", "all"} & set(topology.allow):
        return
    networks = [ipaddress.ip_network(network) for network in topology.allow]
    for host in topology.machines:
        with contextlib.suppress(OSError, ValueError):
            addresses = [ipaddress.ip_address(found[4][0]) for found in socket.getaddrinfo(host, 0)]
            if not any(address.is_loopback or address in network for address in addresses for network in networks):
                raise Failure(f"{host} is outside {', '.join(topology.allow)}: pass the networks of these machines and their clients as --allow")


class ClusterRestore:
    """The first machine gets the first node, and so on. All other servers are created as by join."""

    def __init__(self, history: History, options: argparse.Namespace) -> None:
        self.history = history
        self.config = history.config
        self.catalog = history.catalog
        self.options = options
        self.earlier = choices.earlier_deployment()
        self.journal, self.is_new = choose_journal(history, options)
        self.point = Point.parse(self.journal.point)
        self.topology = self.choose_topology()
        if len(self.journal.machines) < len(self.point.positions):
            raise Failure(f"{self.point} has {len(self.point.positions)} nodes: pass that many --machines")
        self.host = self.own_host()
        self.positions = dict(zip(self.journal.machines, self.point.positions, strict=False))
        self.deployment = choices.choose(self.topology, self.host, self.topology.founding_role(self.host), options)
        self.servers, self.password = self.deployment.servers(), preflight.read_password(options.password_file)
        self.agreement = Agreement(self.deployment, self.journal, self.password, options.bindir)
        self.kept = Path(self.deployment.data_root, self.journal.kept)

    def choose_topology(self) -> Topology:
        """The original's, except for what describes the site."""
        recorded = latest_deployment(self.history)
        options = self.options
        local = self.earlier.topology.settings | self.earlier.settings if self.earlier else {}
        wanted = {name: value for name, value in recorded["settings"].items() if name not in options.unset}
        settings = {name: value for name, value in wanted.items() if value is not None}
        secrets = wanted.keys() - settings.keys()
        known = choices.changed_settings(local, options)
        if missing := secrets - known.keys():
            raise Failure(f"backups do not record the secrets of init --set: pass --set or --unset for {', '.join(sorted(missing))}")
        site = asdict(self.earlier.topology) if self.earlier else recorded
        uses_tls = preflight.uses_tls(options)
        if uses_tls and options.no_tls:
            raise Failure("this machine uses TLS: omit --no-tls")
        if site["tls"] and not uses_tls and not options.no_tls:
            raise Failure("the cluster uses TLS: pass --tls-cert, --tls-key and --tls-ca, or --no-tls")
        allow = options.allow or (recorded if self.journal.is_of_original and not self.journal.is_copy else site)["allow"]
        settings |= {name: known[name] for name in sorted(secrets)}
        return replace(Topology(**recorded), machines=self.journal.machines, port=options.port or site["port"], tls=uses_tls, allow=allow, settings=settings)

    def own_host(self) -> str:
        with contextlib.suppress(Failure):
            if (host := preflight.own_host(self.journal.machines, self.options.host)) in self.journal.machines:
                return host
        raise Failure(f"cannot tell which of {', '.join(self.journal.machines)} this machine is: pass one of them as --host, or other --machines")

    def setup(self, deployment: Deployment, hosts: list[str], files: dict[str, str]) -> Setup:
        trusted = AUTHORITY.read_text(errors="replace") if AUTHORITY.exists() else ""
        authorities = trusted + self.options.tls_ca.read_text(errors="replace") if self.topology.tls else ""
        return Setup(deployment, self.password, self.options, Inheritance(hosts, files, authorities))

    def preliminary_setup(self) -> Setup:
        """Until the decision, a machine stays fit for its old cluster."""
        if not self.earlier:
            return self.setup(self.deployment, self.journal.machines, {})
        old = self.earlier.topology
        topology = replace(self.topology, machines=old.machines, allow=old.allow, settings=old.settings)
        return self.setup(replace(self.deployment, topology=topology, role=self.earlier.role), admitted_hosts() or old.machines, {})

    def outsiders(self) -> list[Address]:
        """The old servers on machines that take no part, and those that were added by hand."""
        original = Topology(**latest_deployment(self.history))
        addresses = set() if self.journal.is_copy else {Address(host, port) for host in original.machines for port in original.ports}
        for server in self.servers:
            with contextlib.suppress(OSError, ValueError):
                addresses.update(map(address_of, json.loads((server.data / CLUSTER / "peers.json").read_text())["members"]))
        return sorted(address for address in addresses if address.host not in self.journal.machines or address.port not in self.topology.ports)

    def check_outsiders(self) -> None:
        for address in self.outsiders():
            with contextlib.suppress(OSError), socket.create_connection(address, CONNECT_TIMEOUT):
                raise Failure(f"{address} of the old cluster is running: add its machine to --machines, or stop and disable its servers")

    def check(self) -> None:
        journal = self.journal
        root = Path(self.deployment.data_root)
        backups = [self.catalog.backup_for(position) for position in self.point.positions]
        self.check_outsiders()
        check_version(backups, self.options.bindir)
        self.history.check_reachable(self.point)
        for server in self.servers:
            check_replaceable(server.data)
        if not (journal.deletes_old_data or staged(self.servers[0].data).exists()):
            largest = sorted(backup.size for backup in backups)[-len(self.servers):]
            check_space(root, sum(largest) * (self.deployment.role != "witness"), "pass --delete-old-data")
        if journal.deletes_old_data and (position := self.positions.get(self.host)):
            journal.deletes_first = not has_ample_space(root, self.catalog.backup_for(position))

    def summary(self) -> str:
        machines = ", ".join(self.journal.machines)
        if self.journal.is_copy:
            lines = [f"This creates a copy of {self.point} on {machines}. The original and its backups stay as they are."]
        else:
            lines = [f"This returns to {self.point} on {machines}, and undoes all later changes."]
        if old := " and ".join(str(server.data) for server in self.servers if server.data.exists()):
            lines.append("It stops this machine's servers, and " + (f"DELETES {old}." if self.journal.deletes_old_data else f"moves {old} to {self.kept}."))
        if others := ", ".join(map(str, self.outsiders())):
            lines.append(f"The servers at {others} are left out, and must never start again. Those that reach the repository will refuse to.")
        return "\n".join(lines)

    def stop_old_servers(self) -> None:
        with progress("stop this machine's servers"):
            with as_server_user():
                for server in self.servers:
                    write(restore_marker(server.data), "")
            run("systemctl", "disable", "--now", *units_of(self.deployment))
        for server in self.servers:
            check_stopped(server.data)

    def destination(self) -> Destination:
        settings: Json = dict.fromkeys(SERVER_SETTINGS)
        if not self.catalog.backup_for(self.point.positions[0]).source["deployment"]:
            # The backup is from before the server was adopted.
            settings |= dict.fromkeys(adoption_settings.REPLACED)
        if not self.journal.is_copy:
            settings |= archive_settings(self.options.program, self.journal.generation)
        # The password may have been rotated since the restore point.
        statements = f"{UNLOGGED} ALTER ROLE {USER} PASSWORD E{quote(self.password)}"
        return Destination(self.servers[0].data, CONFIG_FILE, self.options.bindir, self.journal.is_copy, settings, statements)

    def recover(self) -> None:
        journal, data = self.journal, self.servers[0].data
        target = f"--point {shlex.quote(self.point.name)}" if self.point.name else "with the same --time"
        say(f"wait until all machines run orochi_ctl restore {target}")
        journal.attempts = retry("the other machines", self.options.timeout, lambda: self.agreement.waiting_attempts(self.agreement.survey()))
        self.check_outsiders()
        if not (journal.is_copy or journal.is_of_original):
            replacement.refuse_if_running(self.config, journal.lineage[-1])
        if journal.deletes_first:
            journal.is_irreversible = True
            journal.record(STOPPED)
            self.retire_old_data()
        with as_server_user():
            discard_staged(data)
            if position := self.positions.get(self.host):
                stage(self.config, self.point, position, self.catalog.backup_for(position), self.destination())
                # A backup from before the server became a deployment may have them.
                for name in CONFIGURATION_FILES:
                    remove(staged(data) / name)
        journal.record(RECOVERED)

    def agree(self) -> None:
        with self.agreement.access.placeholder():
            while not self.journal.has_reached(DECIDED):
                if self.journal.phase == STOPPED:
                    self.recover()
                say("wait until all machines have recovered their nodes")
                is_decided = retry("the other machines", self.options.timeout, partial(self.agreement.decide, time.monotonic()))
                self.journal.record(DECIDED if is_decided else STOPPED)
            if not self.journal.is_copy:
                old_directories = [server.data for server in self.servers]
                may_leave_out = not self.journal.is_of_original or bool(self.outsiders())
                replacement.mark_replaced(self.config, self.journal.lineage[-1], old_directories, self.options.timeout, may_leave_out)
            # A machine without a node would be silent, and the others may not have seen its vote yet.
            if self.host not in self.positions:
                retry("the restored nodes", self.options.timeout, self.agreement.check_resumed)

    def retire_old_data(self) -> None:
        for server in self.servers:
            check_stopped(server.data)
        with as_server_user():
            for path in (server.data.with_suffix(suffix) for server in self.servers for suffix in SERVER_SUFFIXES):
                if path.exists():
                    self.kept.mkdir(exist_ok=True)
                    path.rename(self.kept / path.name)
                    sync(self.kept)
            if self.journal.deletes_old_data:
                remove(self.kept)
            sync(self.kept.parent)

    def install_data(self) -> None:
        install(MANIFEST, json.dumps(asdict(self.deployment), indent=2) + "\n")
        # The restore also ends a major upgrade that could not be finished.
        for unit in units_of(self.deployment):
            unit_holds.release(unit)
        remove(upgrade_journal.JOURNAL_FILE)
        with as_server_user():
            if staged(data := self.servers[0].data).exists():
                staged(data).rename(data)
            for server in self.servers:
                remove(restore_marker(server.data))
            sync(data.parent)

    def resume_node(self, client: Client) -> None:
        """With the addresses of all nodes given, a restored node never looks for the old cluster."""
        server = self.servers[0]
        membership = server.data / CLUSTER / "pgsql_tmp.original"
        if not (server.data / CLUSTER / "member.json").exists() and not client.query(server.address, NODES).get("count"):
            # The backup is from before the server became a cluster.
            return
        if not membership.exists():
            calls = (f"SELECT orochi.update_node({position.node}, E{quote(host)}, {self.topology.port});" for host, position in self.positions.items())
            client.query(server.address, READ_WRITE + "".join(calls))
        status = client.query(server.address, READ_WRITE + RESUME, self.options.timeout)["status"]
        if not status.endswith("is active"):
            deadline = time.monotonic() + RESUME_INTERVAL
            while time.monotonic() < deadline and not (membership.exists() and client.reaches_majority(server.address)):
                time.sleep(1)
            raise Failure(status)

    def check_joined(self, client: Client) -> None:
        if missing := set(self.journal.machines) - {member["host"] for member in client.members()}:
            raise Failure(f"not in the cluster yet: {', '.join(sorted(missing))}")

    def new_config(self) -> BackupConfig:
        return replace(self.config, generation=self.journal.generation, ancestors=self.journal.lineage)

    def start_cluster(self) -> None:
        settings = shared.load(self.deployment, shared.SETTINGS)
        if self.journal.is_copy:
            settings |= DISABLED_SETTINGS | quarantine.SETTINGS
        else:
            settings |= archive_settings(self.options.program, self.journal.generation)
        if not (self.journal.is_copy or (self.servers[0].data / COPY_FILE).exists()):
            # This machine may have held a copy before.
            settings = {name: value for name, value in settings.items() if name not in quarantine.SETTINGS}
        files = {shared.SETTINGS: json.dumps(settings), shared.INIT_OPTIONS: json.dumps({"allow": self.topology.allow, "settings": self.topology.settings})}
        if not self.journal.is_copy:
            files |= self.new_config().files()
        setup = self.setup(self.deployment, self.journal.machines, files)
        await_machines = partial(retry, "the other machines", self.options.timeout, lambda: self.check_joined(setup.client))
        if self.host in self.positions:
            for _, action in setup.file_steps():
                action()
            with progress(f"start node {self.positions[self.host].node}, and form a new cluster"):
                setup.start(self.servers[0])
                if not self.journal.has_reached(RESUMED):
                    retry(f"the nodes (see journalctl -u {self.servers[0].unit.stem})", self.options.timeout, lambda: self.resume_node(setup.client))
                    self.journal.record(RESUMED)
            say("the restored data is available")
            await_machines()
        *local_steps, completion = setup.steps()
        perform(local_steps, dry_run=False)
        await_machines()
        perform([completion], dry_run=False)

    def await_backups(self) -> None:
        config = self.new_config()
        with as_server_user():
            source = Source(config, self.options)
            retry("the backups", self.options.timeout, partial(check_backups, source))
            if self.host == self.journal.machines[0]:
                retry("the first node", self.options.timeout, partial(source.on_first_node, SCHEDULE_POINTS, seconds=config.point_interval))
                await_first_point(config, self.options)

    def run(self) -> None:
        journal, preliminary = self.journal, self.preliminary_setup()
        check_allowed(self.topology)
        if self.is_new:
            self.check()
        if self.options.dry_run:
            return print(self.summary())
        if self.is_new:
            confirm(self.summary(), self.options)
        else:
            say(f"continue the restore of {self.point}")
        if self.is_new and journal.deletes_first:
            self.history.check_checksums(self.point)
        make_directory(ETC)
        lock(ETC)
        if not self.is_new and Journal.find() != journal:
            raise Failure("another orochi_ctl has changed the restore: repeat this command")
        journal.record(journal.phase)
        try:
            if not journal.has_reached(RETIRED):
                perform(preliminary.file_steps(), dry_run=False)
                self.stop_old_servers()
                if not journal.has_reached(STOPPED):
                    journal.record(STOPPED)
                self.agree()
                self.retire_old_data()
                journal.record(RETIRED)
            if not journal.has_reached(INSTALLED):
                self.install_data()
                journal.record(INSTALLED)
            self.start_cluster()
            if not journal.is_copy:
                say("wait for the first backups of the restored cluster")
                self.await_backups()
        except (Failure, OSError, KeyboardInterrupt):
            say("the restore is unfinished: repeat this command" + ("" if journal.is_irreversible else ", choose another point, or run restore --cancel"))
            raise
        journal.record(DONE)
        if self.kept.exists():
            say(f"the old data is in {self.kept}: delete it when you no longer need it")
        return report_completion(self.point, journal.is_copy)


def cancel(options: argparse.Namespace) -> None:
    """Starts the old servers again, if no machine can have decided to install its restored data."""
    deployment = Deployment.load()
    lock(ETC)
    journal = Journal.find()
    if not journal or journal.phase == DONE:
        raise Failure("this machine has no unfinished restore")
    if journal.is_irreversible:
        raise Failure("it is too late to cancel: repeat the restore, or pass --start-over on all machines to choose another point")
    if journal.has_voted and journal.is_open:
        others = Agreement(deployment, journal, stored_password(), options.bindir).survey()
        if not any(other.phase == CANCELLED and other.attempt == journal.attempts.get(host) for host, other in others.items()):
            raise Failure("the other machines may be using their restored data: cancel first on one whose recovery has not finished, or repeat the restore")
    if options.dry_run:
        return print("would cancel the restore, and start the old servers")
    journal.record(CANCELLED)
    with as_server_user():
        for server in deployment.servers():
            discard_staged(server.data)
            remove(restore_marker(server.data))
    if any(server.data.exists() for server in deployment.servers()):
        run("systemctl", "enable", "--now", "--no-block", *units_of(deployment))
    return say("the restore is cancelled on this machine")
