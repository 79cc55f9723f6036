"""Upgrades a deployment to a new major version. The command runs on all machines at the same time, and a repeated one continues where its journal ends.

Each node is upgraded where its primary ran. All other servers are then created again, in their former places.
"""

import json
import os
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from . import change_lock, shared
from .account import as_server_user
from .backup_config import BackupConfig
from .client import CONNECT_TIMEOUT, describe
from .common import Failure, Progress, perform, retry, say
from .credentials import admitted_hosts, stored_password
from .deployment import Address, Deployment, Server, address_of
from .files import remove, sync, write
from .journal_access import PLACEHOLDER, JournalAccess
from .members import CLUSTER
from .ownership import check_stopped, tablespaces_of
from .programs import run
from .progress import confirm, progress
from .reconcile import Reconciler
from .recovery import STOP_TIMEOUT
from .remote import Machines
from .repository import major_version
from .restore_cluster import READ_WRITE, RESUME, RESUME_INTERVAL, SERVER_SUFFIXES, units_of
from .setup import Setup
from .unit_holds import hold, hold_file, release
from .upgrade_check import UpgradeCheck, expected_addresses, new_setup
from .upgrade_journal import (
    BEGUN,
    CANCELLED,
    CANCELLING,
    DECIDED,
    DONE,
    INSTALLED,
    JOURNAL_FILE,
    PAUSED,
    READY,
    RESUMED,
    RETIRED,
    STOPPED,
    UPGRADED,
    UpgradeJournal,
    check_cancellable,
    find_outcome,
)
from .upgrade_server import SUSPENDED_ARCHIVING, OldServer, staged
from .upgrade_versions import databases_of, query_database, running_bindir

READ_JOURNAL = """SELECT json_build_object('journal', journal, 'is_running', (pg_stat_file('/proc/' || (journal->>'pid'), true)).isdir)
    FROM (SELECT pg_read_file(:'file')::json WHERE (pg_stat_file(:'file', true)).size > 0) file (journal)"""
#: Every machine analyzes its own nodes.
ANALYZE = f"{READ_WRITE} SET orochi.enable_ddl_propagation = off; SET lock_timeout = 0; ANALYZE"


class Cancelled(Exception):
    """Unlike a Failure, it ends a wait."""


class Answer(NamedTuple):
    journal: UpgradeJournal
    #: The command that wrote the journal has not ended.
    is_running: bool


class Peers:
    """Reads the other machines' journals, through their old servers, their placeholders or their new servers."""

    def __init__(self, deployment: Deployment, hosts: list[str], bindir: Path) -> None:
        self.ports = deployment.topology.ports
        self.access = JournalAccess(deployment, stored_password(), bindir)
        self.hosts = [host for host in hosts if host != deployment.host]
        #: The machines on which no server has answered the last survey.
        self.silent: list[str] = []

    def ask(self, host: str) -> Answer | None:
        for port in self.ports:
            try:
                found = self.access.client.query(Address(host, port), READ_JOURNAL, 3 * CONNECT_TIMEOUT, file=JOURNAL_FILE)
            except Failure:
                continue
            return Answer(UpgradeJournal.parse(found["journal"]), bool(found["is_running"])) if found else None
        self.silent.append(host)
        return None

    def survey(self) -> dict[str, Answer]:
        self.silent = []
        with ThreadPoolExecutor(16) as pool:
            answers = list(pool.map(self.ask, self.hosts))
        return {host: answer for host, answer in zip(self.hosts, answers, strict=True) if answer}

    def journals(self) -> dict[str, UpgradeJournal]:
        return {host: answer.journal for host, answer in self.survey().items()}

    def under_way(self) -> list[str]:
        return [host for host, journal in self.journals().items() if journal.is_under_way]

    def have_begun(self) -> bool:
        """Fails while that is unclear: a machine is silent while it stops its servers."""
        if self.under_way():
            return True
        if self.silent:
            raise Failure(f"no answer from {', '.join(sorted(self.silent))}")
        return False


class MajorUpgrade:
    def __init__(self, machines: Machines, journal: UpgradeJournal, machine_lock: int) -> None:
        self.machines = machines
        self.client = machines.client
        self.deployment = machines.deployment
        self.options = machines.options
        self.journal = journal
        self.machine_lock = machine_lock
        self.servers = self.deployment.servers()
        self.peers = Peers(self.deployment, journal.machines, self.options.bindir)
        self.kept = Path(self.deployment.data_root, journal.kept)
        self.has_backups = BackupConfig.find() is not None

    @property
    def primaries(self) -> list[Server]:
        return [server for server in self.servers if server.address.port in self.journal.primaries]

    def old_server(self, server: Server) -> OldServer:
        return OldServer(self.deployment, server, Path(self.journal.old_bindir), self.options.bindir)

    def node_of(self, server: Server) -> int | None:
        return next(old["peers"]["node"] for old in self.journal.servers if address_of(old) == server.address)

    def wait(self, what: str, attempt: Callable[[], object]) -> None:
        retry(what, self.options.timeout, attempt)

    def survey(self) -> dict[str, Answer]:
        """For an upgrade that has begun."""
        answers = self.peers.survey()
        for host, answer in answers.items():
            if answer.journal.is_cancelled:
                raise Cancelled(f"the upgrade was cancelled on {host}")
        return answers

    def check_ready(self) -> None:
        """Fails until the commands of all machines are waiting, or one has seen that."""
        answers = self.peers.survey()
        if any(answer.journal.is_under_way and not answer.journal.is_cancelled for answer in answers.values()):
            return
        waiting = {host: answer.journal for host, answer in answers.items() if answer.journal.phase == READY and answer.is_running}
        for host, other in waiting.items():
            if not other.has_plan_of(self.journal):
                raise Failure(f"{host} upgrades {', '.join(other.machines)} to PostgreSQL {other.new_major}: use the same version on all machines")
        if missing := [host for host in self.peers.hosts if host not in waiting]:
            raise Failure(f"run this command on {', '.join(missing)}")
        # The checks of the first machine may be hours old.
        check = UpgradeCheck(self.machines, self.journal.old_major, Path(self.journal.old_bindir))
        check.check_cluster(self.machines.members())
        if check.problems:
            raise Failure(check.problems[0])

    def pause_failover(self) -> None:
        """The machines do not stop at the same moment. Once one has stopped, the others may lack the quorum for this."""
        if not any(answer.journal.has_reached(PAUSED) for answer in self.survey().values()):
            self.client.on_any("SELECT orochi.pause_failover()", 3 * CONNECT_TIMEOUT)

    def stop_old_servers(self) -> None:
        units = units_of(self.deployment)
        with progress("stop this machine's servers"):
            for unit in units:
                hold(unit)
            run("systemctl", "daemon-reload")
            run("systemctl", "stop", *units)

    def await_phase(self, phase: str, activity: str) -> list[UpgradeJournal]:
        """Waits until all machines have reached a phase, without a limit while their commands are running. Returns the journals that it has read."""
        def attempt() -> list[UpgradeJournal]:
            answers = self.survey()
            journals = [answer.journal for answer in answers.values()]
            # That machine has seen all votes, and others may have gone silent since.
            if any(journal.has_reached(DECIDED) for journal in journals):
                return journals
            behind = [host for host in self.peers.hosts if host not in answers or not answers[host].journal.has_reached(phase)]
            if silent := [host for host in behind if host not in answers or not answers[host].is_running]:
                raise Failure(f"no answer yet from {', '.join(silent)}; if the command has ended there, repeat it")
            if behind:
                raise Progress(f"still {activity} after {(time.monotonic() - start) // 10 * 10:.0f} s: {', '.join(behind)}")
            return journals

        start = time.monotonic()
        return retry("the other machines", self.options.timeout, attempt)

    def upgrade_nodes(self) -> None:
        journals = [self.journal, *self.await_phase(STOPPED, "stopping")]
        outcome = find_outcome([server for journal in journals for server in journal.servers])
        primaries = [server for server in self.servers if server.address in outcome.primaries]
        for server in primaries:
            old = self.old_server(server)
            with progress(f"upgrade node {self.node_of(server)} in {server.data}"), as_server_user():
                old.discard_upgrade()
                if count := old.finish_transactions(outcome.committed):
                    say(f"resolved the distributed transactions that the shutdown has interrupted: {count}")
                with old.new_directory(self.has_backups) as new:
                    old.run_pg_upgrade(new, *["--link"] * self.options.link)
        self.journal.primaries = [server.address.port for server in primaries]
        self.journal.is_linked = self.options.link

    def check_resumed_elsewhere(self) -> None:
        if not any(journal.has_reached(RESUMED) for journal in self.peers.journals().values()):
            raise Failure("they have not formed a cluster yet")

    def agree(self) -> None:
        journal = self.journal
        with self.peers.access.placeholder():
            if not journal.has_reached(STOPPED):
                with as_server_user():
                    journal.servers = [self.old_server(server).describe() for server in self.servers]
                journal.record(STOPPED)
            if not journal.has_reached(UPGRADED):
                self.upgrade_nodes()
                journal.record(UPGRADED)
            if not journal.has_reached(DECIDED):
                say("wait until all machines have upgraded their nodes")
                self.await_phase(UPGRADED, "upgrading")
                journal.record(DECIDED)
            # A machine without a node would be silent, and the others may not have seen its vote yet.
            if not self.primaries:
                self.wait("the upgraded nodes", self.check_resumed_elsewhere)

    def retire_old_data(self) -> None:
        say(f"move the old data to {self.kept}")
        for server in self.servers:
            check_stopped(server.data)
        with as_server_user():
            self.kept.mkdir(exist_ok=True)
            for path in (server.data.with_suffix(suffix) for server in self.servers for suffix in SERVER_SUFFIXES):
                if path.exists():
                    path.rename(self.kept / path.name)
            sync(self.kept)
            sync(self.kept.parent)

    def install_data(self) -> None:
        with as_server_user():
            for server in self.servers:
                if server not in self.primaries:
                    remove(staged(server))
                elif staged(server).exists():
                    staged(server).rename(server.data)
            sync(self.kept.parent)
        if self.has_backups:
            settings = shared.load(self.deployment, shared.SETTINGS) | SUSPENDED_ARCHIVING
            self.machines.send(self.deployment.host, [], "store", files={shared.SETTINGS: json.dumps(settings)})

    def is_founded(self, server: Server) -> bool:
        return (server.data / CLUSTER / "pgsql_tmp.original").exists() and self.client.reaches_majority(server.address)

    def resume_nodes(self) -> None:
        """The call on the last node founds the new Raft group."""
        waiting: dict[str, Server] = {}
        for server in self.primaries:
            # While this command was interrupted, the node may have got a standby and failed over.
            if not (server.data / "standby.signal").exists():
                status = self.client.query(server.address, READ_WRITE + RESUME, self.options.timeout)["status"]
                if not status.endswith("is active"):
                    waiting[status] = server
        for status, server in waiting.items():
            deadline = time.monotonic() + RESUME_INTERVAL
            while time.monotonic() < deadline and not self.is_founded(server):
                time.sleep(1)
            raise Failure(status)

    def form_cluster(self, setup: Setup) -> None:
        if self.primaries:
            with progress("start the upgraded nodes, and form a new cluster"):
                for server in self.primaries:
                    release(server.unit.name)
                    setup.start(server)
                self.wait(f"the nodes (see journalctl -u {self.primaries[0].unit.stem})", self.resume_nodes)
        with as_server_user():
            for server in self.servers:
                if server not in self.primaries and (node := self.node_of(server)):
                    write(server.assignment, json.dumps({"node": node, "has_old_data": False, "released": None}))
        say("the cluster accepts clients")

    def analyze(self, node: int | None) -> None:
        """The node may have switched back to its first port by now."""
        primary = next(address_of(member) for member in self.machines.members() if member["node"] == node and member["role"] == "primary")
        for database in databases_of(self.client, primary):
            query_database(self.client, primary, database, ANALYZE, None)

    def check_complete(self, reconciler: Reconciler) -> None:
        placement = reconciler.observe()
        for member in placement.members.values():
            reconciler.check_running(member)
        for address in expected_addresses(self.deployment):
            if address not in placement.members:
                raise Failure(f"{address} has not registered yet; if the command has ended on that machine, repeat it")

    def restart_backups(self) -> None:
        say("set up the backups of the new cluster")
        # That command takes the lock itself.
        os.close(self.machine_lock)
        command = [self.options.program, "backup", "setup", "--bindir", self.options.bindir, "--timeout", str(self.options.timeout)]
        if subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL).returncode != 0:
            raise Failure("the cluster is upgraded, but has no backup")

    def complete(self, setup: Setup) -> None:
        for unit in units_of(self.deployment):
            release(unit)
        *local_steps, _ = setup.steps()
        perform(local_steps, dry_run=False)
        for node in map(self.node_of, self.primaries):
            with progress(f"analyze node {node}"):
                self.wait("ANALYZE", partial(self.analyze, node))
        self.wait("the standbys", partial(self.check_complete, setup.reconciler))
        if self.has_backups and self.deployment.host == self.journal.machines[0]:
            self.restart_backups()
        setup.reconciler.report()

    def proceed(self) -> None:
        journal = self.journal
        if journal.phase == READY:
            say("wait until all machines run orochi_ctl upgrade")
            self.wait("the other machines", self.check_ready)
            journal.record(BEGUN)
        if journal.phase == BEGUN:
            self.wait("automatic failover to pause", self.pause_failover)
            journal.record(PAUSED)
        if journal.phase == PAUSED:
            self.stop_old_servers()
        if not journal.has_reached(RETIRED):
            self.agree()
            self.retire_old_data()
            journal.record(RETIRED)
        if not journal.has_reached(INSTALLED):
            self.install_data()
            journal.record(INSTALLED)
        setup = new_setup(self.machines)
        if not journal.has_reached(RESUMED):
            perform(setup.file_steps(), dry_run=False)
            self.form_cluster(setup)
            journal.record(RESUMED)
        self.complete(setup)
        journal.record(DONE)

    def report_old_data(self) -> None:
        paths = [self.kept]
        for server in self.servers:
            for location in tablespaces_of(self.kept / server.data.name).values():
                paths += location.glob(f"PG_{self.journal.old_major}_*")
        advice = "it cannot be started again, so delete it" if self.journal.is_linked and self.primaries else "delete it when you no longer need it"
        say(f"the old data is in {', '.join(map(str, paths))}: {advice}")

    def run(self) -> None:
        self.journal.record(self.journal.phase)
        try:
            self.proceed()
        except Cancelled as cancelled:
            raise Failure(f"{cancelled}: run orochi_ctl upgrade --cancel here too") from None
        except (Failure, OSError, KeyboardInterrupt):
            if self.journal.has_reached(DECIDED):
                say("the upgrade is unfinished: repeat this command")
            elif self.journal.is_under_way:
                say("the upgrade is unfinished: repeat this command, or run orochi_ctl upgrade --cancel on all machines")
            raise
        self.report_old_data()
        say(f"the upgrade to PostgreSQL {self.journal.new_major} is complete")


def plan(machines: Machines, old_major: int) -> UpgradeJournal:
    """Makes the checks, which need the old cluster to run."""
    first = machines.deployment.servers()[0]
    try:
        old_bindir = running_bindir(machines.client, first.address)
    except Failure as failure:
        raise Failure(f"{first.address} must be running for the checks: {failure}") from None
    UpgradeCheck(machines, old_major, old_bindir).run()
    kept = time.strftime("before-upgrade-%Y%m%d-%H%M%S")
    new_bindir = machines.options.bindir
    return UpgradeJournal(old_major, major_version(new_bindir), str(old_bindir), str(new_bindir), sorted(admitted_hosts()), kept)


def summary(deployment: Deployment, journal: UpgradeJournal, links: bool) -> str:
    lines = [f"This upgrades {', '.join(journal.machines)} from PostgreSQL {journal.old_major} to {journal.new_major}.",
             "The cluster is down from when all machines run this command until its nodes are upgraded.",
             f"This machine's old data then moves to {Path(deployment.data_root, journal.kept)}."]
    if links:
        lines.append("With --link, it is unusable from then on.")
    return "\n".join(lines)


def choose_journal(machines: Machines, earlier: UpgradeJournal | None, old_major: int) -> UpgradeJournal:
    """The checks are made again until the upgrade has begun."""
    if earlier and earlier.phase == CANCELLING:
        raise Failure("an earlier upgrade is being cancelled: repeat orochi_ctl upgrade --cancel first")
    if earlier and earlier.is_under_way:
        return earlier
    peers = Peers(machines.deployment, admitted_hosts(), machines.options.bindir)
    try:
        if hosts := peers.under_way():
            raise Failure(f"an earlier upgrade is unfinished on {hosts[0]}: repeat it there, or run orochi_ctl upgrade --cancel")
        return plan(machines, old_major)
    except Failure:
        # The others may have begun just before this machine's last command ended.
        if not (earlier and earlier.phase == READY and retry("the other machines", machines.options.timeout, peers.have_begun)):
            raise
    earlier.phase = BEGUN
    return earlier


def upgrade(machines: Machines, earlier: UpgradeJournal | None, old_major: int, machine_lock: int) -> None:
    deployment = machines.deployment
    options = machines.options
    if not options.check:
        change_lock.acquire(machines.client, expected_addresses(deployment), deployment.host, change_lock.MAJOR_UPGRADE)
    journal = choose_journal(machines, earlier, old_major)
    if options.check:
        if journal.is_under_way:
            raise Failure(f"the upgrade to PostgreSQL {journal.new_major} has already begun: repeat it without --check")
        say(f"this machine can be upgraded from PostgreSQL {journal.old_major} to {journal.new_major}")
        return
    if journal.is_under_way:
        say(f"continue the upgrade to PostgreSQL {journal.new_major}")
    else:
        confirm(summary(deployment, journal, options.link), options)
    MajorUpgrade(machines, journal, machine_lock).run()


def await_permission(journal: UpgradeJournal, peers: Peers, force: bool, timeout: int) -> None:
    """Another machine's old servers need a moment until they serve its journal."""
    def attempt() -> bool:
        others = peers.journals()
        if any(other.has_reached(DECIDED) for other in others.values()):
            return False
        check_cancellable(journal, others, force)
        return True

    if journal.has_reached(DECIDED) or journal.phase == UPGRADED and not retry("the other machines", timeout, attempt):
        raise Failure("it is too late to cancel, because all nodes have been upgraded: repeat orochi_ctl upgrade")


def resume_failover(machines: Machines) -> None:
    """A failover before all old servers are back would replace primaries that are merely stopped."""
    for member in machines.members():
        if not member["reachable"]:
            raise Failure(f"{describe(member)} is unreachable: run this command on that machine, or orochi_ctl resume if it is lost")
    machines.client.on_any("SELECT orochi.resume_failover()")


def restart_old_servers(deployment: Deployment, journal: UpgradeJournal) -> None:
    # A killed command has left it behind.
    placeholder = Path(deployment.data_root, PLACEHOLDER)
    retry("the programs of the upgrade", STOP_TIMEOUT, partial(check_stopped, placeholder))
    with as_server_user():
        remove(placeholder)
    for server in deployment.servers():
        if hold_file(server.unit.name).exists():
            with as_server_user():
                OldServer(deployment, server, Path(journal.old_bindir), Path(journal.new_bindir)).discard_upgrade()
    units = units_of(deployment)
    for unit in units:
        release(unit)
    run("systemctl", "daemon-reload")
    run("systemctl", "start", "--no-block", *units)


def cancel(machines: Machines, journal: UpgradeJournal | None) -> None:
    """Starts the old servers again, if no machine can have decided to give them up."""
    options = machines.options
    if not journal or journal.phase == DONE:
        raise Failure("this machine has no unfinished major upgrade")
    if journal.is_under_way:
        await_permission(journal, Peers(machines.deployment, journal.machines, options.bindir), options.force, options.timeout)
        journal.record(CANCELLING)
        restart_old_servers(machines.deployment, journal)
    journal.record(CANCELLED)
    if journal.needs_resume:
        say("wait for the old servers of all machines, and resume automatic failover")
        retry("the other machines", options.timeout, partial(resume_failover, machines))
        journal.needs_resume = False
        journal.record(CANCELLED)
    say("the upgrade is cancelled")
