"""Keeps membership changes and upgrades from running at the same time.

A command first opens a session on every server, whose application_name says what it does, and then looks for the sessions of other commands.
So of two commands at least one sees the other, if they reach a common server. This needs no quorum, which a join may be about to repair.
The sessions end with the command, however it ends.
"""

import contextlib
import hashlib
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from .client import CONNECT_TIMEOUT, Client, with_options
from .common import Failure
from .deployment import Address
from .upgrade_journal import EXCLUSIVE_PHASES, JOURNAL_FILE, UpgradeJournal

#: A join that completes a new cluster, or repairs a machine that is a member.
JOIN = "join"
#: A join that adds or replaces a machine.
ADD = "add"
REMOVE = "remove"
ROLLING_UPGRADE = "update"
MAJOR_UPGRADE = "upgrade"
#: Several machines run these together.
SHARED_KINDS = (JOIN, MAJOR_UPGRADE)
COMMANDS = {ADD: "join", ROLLING_UPGRADE: "upgrade"}

PING_INTERVAL = 5
#: The server ends the session of a machine that has vanished.
SESSION_OPTIONS = "-c idle_session_timeout=30s"
PREFIX = "orochi_ctl change"
SURVEY = f"""SELECT json_build_object(
    'sessions', (SELECT coalesce(json_agg(application_name), '[]') FROM pg_stat_activity WHERE usename = user AND application_name LIKE '{PREFIX} %'),
    'upgrade', (SELECT pg_read_file(:'file')::json->>'phase' WHERE (pg_stat_file(:'file', true)).size > 0))"""


class Holder(NamedTuple):
    kind: str
    #: Identifies the machine, because the server truncates a long application_name.
    digest: str
    host: str

    @staticmethod
    def create(kind: str, host: str) -> "Holder":
        return Holder(kind, hashlib.sha256(host.encode()).hexdigest()[:8], host)

    @staticmethod
    def parse(application_name: str) -> "Holder":
        kind, _, rest = application_name.removeprefix(f"{PREFIX} ").partition(" ")
        digest, _, host = rest.partition(" ")
        return Holder(kind, digest, host)

    @property
    def application_name(self) -> str:
        return f"{PREFIX} {self.kind} {self.digest} {self.host}"

    def conflicts_with(self, other: "Holder") -> bool:
        # The commands of one machine exclude each other with a file lock.
        if other.digest == self.digest:
            return False
        return other.kind != self.kind or self.kind not in SHARED_KINDS


def keep_session(client: Client, address: Address, holder: Holder, has_tried: threading.Event) -> None:
    """Reconnects when the server restarts. psql exits with this process, because its input closes."""
    server = with_options(client.conninfo(address), {"application_name": holder.application_name, "options": SESSION_OPTIONS})
    command = [str(client.programs.bindir / "psql"), "-XAtqw", "--set=ON_ERROR_STOP=1", "-d", server]
    while True:
        with contextlib.suppress(OSError), subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
                                                            bufsize=0, cwd="/", env=client.programs.environment) as psql:
            assert psql.stdin and psql.stdout
            while psql.stdin.write(b"SELECT 1;\n") and psql.stdout.readline():
                has_tried.set()
                time.sleep(PING_INTERVAL)
        has_tried.set()
        time.sleep(PING_INTERVAL)


def refuse_during_upgrade(host: str, phase: str | None, kind: str) -> None:
    if phase in EXCLUSIVE_PHASES and kind != MAJOR_UPGRADE:
        raise Failure(f"a major upgrade is unfinished on {host}: repeat orochi_ctl upgrade there, or run orochi_ctl upgrade --cancel")


def check_server(client: Client, address: Address, holder: Holder) -> None:
    try:
        found = client.query(address, SURVEY, 3 * CONNECT_TIMEOUT, file=JOURNAL_FILE)
    except Failure:
        # Machines that are down can be replaced and removed.
        return
    for other in map(Holder.parse, found["sessions"]):
        if holder.conflicts_with(other):
            raise Failure(f"orochi_ctl {COMMANDS.get(other.kind, other.kind)} is running on {other.host}: wait until it has finished")
    refuse_during_upgrade(address.host, found["upgrade"], holder.kind)


def acquire(client: Client, addresses: list[Address], host: str, kind: str) -> None:
    """Holds the lock until this process exits. `addresses` are the cluster's servers, and `host` is this machine."""
    if journal := UpgradeJournal.find():
        refuse_during_upgrade(host, journal.phase, kind)
    holder = Holder.create(kind, host)
    attempts = {address: threading.Event() for address in addresses}
    for address, has_tried in attempts.items():
        threading.Thread(target=keep_session, args=(client, address, holder, has_tried), daemon=True).start()
    deadline = time.monotonic() + 3 * CONNECT_TIMEOUT
    for has_tried in attempts.values():
        has_tried.wait(max(0, deadline - time.monotonic()))
    with ThreadPoolExecutor(16) as pool:
        for check in [pool.submit(check_server, client, address, holder) for address in addresses]:
            check.result()
