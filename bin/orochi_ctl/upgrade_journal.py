"""How the machines agree on a major upgrade: a two-phase commit, in which each keeps a journal and reads those of the others.

No machine stops its servers until all have passed their checks. None gives up its old data until all have upgraded their nodes.
A machine that has cancelled begins another upgrade only when all old servers run again, so journals of two attempts never meet.
"""

import json
import os
from dataclasses import asdict, dataclass, field
from typing import NamedTuple

from .common import Failure, Json
from .deployment import ETC, Address, address_of, install

JOURNAL_FILE = ETC / "upgrade.json"
#: The phases, in their order. Each says what this machine has completed. UPGRADED is its vote.
READY, BEGUN, PAUSED, STOPPED, UPGRADED, DECIDED, RETIRED, INSTALLED, RESUMED, DONE = PHASES = (
    "ready", "begun", "paused", "stopped", "upgraded", "decided", "retired", "installed", "resumed", "done")
CANCELLING = "cancelling"
CANCELLED = "cancelled"
#: In these, no other command may change the cluster. Afterwards, join can replace a machine that is lost during the rest of the upgrade.
EXCLUSIVE_PHASES = (BEGUN, PAUSED, STOPPED, UPGRADED, DECIDED, RETIRED, INSTALLED, CANCELLING)


@dataclass
class UpgradeJournal:
    old_major: int
    new_major: int
    old_bindir: str
    new_bindir: str
    machines: list[str]
    #: The directory for the old data.
    kept: str
    phase: str = READY
    #: The process that wrote this.
    pid: int = 0
    #: This machine may have paused the old cluster's failover.
    needs_resume: bool = False
    #: From STOPPED: what `OldServer.describe` has found in each of this machine's data directories.
    servers: list[Json] = field(default_factory=list)
    #: From UPGRADED: the ports of the servers that this machine has upgraded, and whether pg_upgrade has linked their files.
    primaries: list[int] = field(default_factory=list)
    is_linked: bool = False

    @staticmethod
    def parse(record: Json) -> "UpgradeJournal":
        try:
            return UpgradeJournal(**record)
        except TypeError:
            raise Failure(f"{JOURNAL_FILE} has an unknown format: install the same version of Orochi on all machines") from None

    @staticmethod
    def find() -> "UpgradeJournal | None":
        return UpgradeJournal.parse(json.loads(JOURNAL_FILE.read_text())) if JOURNAL_FILE.exists() else None

    @property
    def is_under_way(self) -> bool:
        """The command must be repeated or cancelled."""
        return self.phase not in (READY, DONE, CANCELLED)

    @property
    def is_cancelled(self) -> bool:
        return self.phase in (CANCELLING, CANCELLED)

    def has_reached(self, phase: str) -> bool:
        return self.phase in PHASES[PHASES.index(phase):]

    def has_plan_of(self, other: "UpgradeJournal") -> bool:
        return (self.old_major, self.new_major, self.machines) == (other.old_major, other.new_major, other.machines)

    def record(self, phase: str) -> None:
        self.phase = phase
        self.pid = os.getpid()
        self.needs_resume |= phase == BEGUN
        install(JOURNAL_FILE, json.dumps(asdict(self), indent=2))


class Outcome(NamedTuple):
    """What the stopped cluster consists of."""

    primaries: list[Address]
    #: The distributed transactions whose coordinators have committed.
    committed: set[str]


def find_outcome(servers: list[Json]) -> Outcome:
    """Only a node's last primary has all its commits. That server wrote down its role before it accepted any, so the newest membership names it."""
    newest = max(servers, key=lambda server: server["peers"]["version"])["peers"]
    by_address = {address_of(server): server for server in servers}
    if set(map(address_of, newest["members"])) != by_address.keys():
        raise Failure("the cluster's membership has changed since the checks")
    primaries = [address_of(member) for member in newest["members"] if member["role"] == "primary"]
    committed: set[str] = set()
    for address in primaries:
        server = by_address[address]
        if server["is_standby"]:
            raise Failure(f"{address} was stopped before it had finished its promotion")
        if server["foreign_prepared"]:
            raise Failure(f"{address} has the prepared transaction \"{server['foreign_prepared'][0]}\", which its application must finish")
        committed.update(server["committed"])
    return Outcome(primaries, committed)


def check_cancellable(own: UpgradeJournal, others: dict[str, UpgradeJournal], force: bool) -> None:
    """After its vote, a machine needs proof that no other can decide. With `force`, the operator vouches for the silent ones."""
    if own.phase != UPGRADED or force or any(other.is_cancelled for other in others.values()):
        return
    raise Failure("the other machines may be using their upgraded data: cancel first on one whose pg_upgrade has not finished, or repeat the upgrade")
