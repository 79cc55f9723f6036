"""How the machines agree on a restore: a two-phase commit, in which each keeps a journal and reads those of the others.

No machine recovers data until all have stopped their old servers, so no failover can take the same timeline. None installs it until all have
recovered theirs. Silence never counts as a vote, so an old standby on a machine that is down cannot be promoted later.
"""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path

from .catalog import Point
from .client import CONNECT_TIMEOUT
from .common import Failure, Progress
from .deployment import ETC, Address, Deployment, install
from .generations import INITIAL, new_generation
from .journal_access import JournalAccess

JOURNAL_FILE = ETC / "restore.json"
#: The phases, in their order. Each says what this machine has completed.
CONFIRMED, STOPPED, RECOVERED, DECIDED, RETIRED, INSTALLED, RESUMED, DONE = PHASES = (
    "confirmed", "stopped", "recovered", "decided", "retired", "installed", "resumed", "done")
CANCELLED = "cancelled"
READ_JOURNAL = "SELECT pg_read_file(:'file', 0, 10000000, true)"


@dataclass
class Journal:
    #: The serialized restore point, and the machines in the order of its nodes.
    point: str
    machines: list[str]
    #: The values of --point and --time, by which a repeated command is recognized.
    request: list[object]
    #: The directory for the old data.
    kept: str
    deletes_old_data: bool
    phase: str = CONFIRMED
    attempt: str = field(default_factory=new_generation)
    #: The attempts of all machines when this one began to recover.
    attempts: dict[str, str] = field(default_factory=dict)
    #: Since its old servers last ran, this machine has reported RECOVERED, on which another may have decided.
    has_voted: bool = False
    #: Since then, it has begun to move or delete their data.
    is_irreversible: bool = False
    is_copy: bool = False
    #: There is no space for both, so the old data is deleted before the download.
    deletes_first: bool = False
    #: The generations of the original, and whether this machine has been backing up the last one.
    lineage: list[str] = field(default_factory=lambda: [INITIAL])
    is_of_original: bool = True

    @staticmethod
    def find() -> "Journal | None":
        return Journal(**json.loads(JOURNAL_FILE.read_text())) if JOURNAL_FILE.exists() else None

    @property
    def is_open(self) -> bool:
        return self.phase not in (DONE, CANCELLED)

    @property
    def generation(self) -> str:
        """That of the restored cluster. All machines recover for the same attempts."""
        return self.attempts[self.machines[0]]

    def has_reached(self, phase: str) -> bool:
        return self.phase in PHASES[PHASES.index(phase):]

    def has_plan_of(self, other: "Journal") -> bool:
        return (self.point, self.machines, self.is_copy) == (other.point, other.machines, other.is_copy)

    def record(self, phase: str) -> None:
        self.phase = phase
        self.has_voted |= phase == RECOVERED
        self.is_irreversible |= phase == DECIDED
        install(JOURNAL_FILE, json.dumps(asdict(self), indent=2))


class Agreement:
    """Reads the other machines' journals through the servers on their first ports."""

    def __init__(self, deployment: Deployment, journal: Journal, password: str, bindir: Path) -> None:
        self.deployment = deployment
        self.journal = journal
        self.access = JournalAccess(deployment, password, bindir)
        self.others = [host for host in journal.machines if host != deployment.host]
        self.errors: dict[str, str] = {}

    def ask(self, host: str) -> Journal | None:
        self.errors.pop(host, None)
        try:
            record = self.access.client.query(Address(host, self.deployment.topology.port), READ_JOURNAL, 3 * CONNECT_TIMEOUT, file=JOURNAL_FILE)
            return Journal(**record) if record else None
        except (Failure, TypeError) as error:
            self.errors[host] = str(error).splitlines()[0].rpartition("failed: ")[2]
            return None

    def survey(self) -> dict[str, Journal]:
        with ThreadPoolExecutor(16) as pool:
            return {host: journal for host, journal in zip(self.others, pool.map(self.ask, self.others), strict=True) if journal}

    def waiting_attempts(self, journals: dict[str, Journal]) -> dict[str, str]:
        """Fails unless all machines have stopped their servers for this plan."""
        waiting = {host: journal for host, journal in journals.items() if journal.phase in (STOPPED, RECOVERED)}
        for host, other in waiting.items():
            if not other.has_plan_of(self.journal):
                raise Failure(f"{host} restores {Point.parse(other.point)} on {','.join(other.machines)}: pass the same --point, --machines and --copy on all")
        if missing := [host + (f" ({self.errors[host]})" if host in self.errors else "") for host in self.others if host not in waiting]:
            raise Failure(f"run this command on {', '.join(missing)}")
        return {host: journal.attempt for host, journal in (waiting | {self.deployment.host: self.journal}).items()}

    def decide(self, since: float) -> bool:
        """Fails while the outcome is open. False if a machine has begun again, because its old servers may have run in between."""
        journals, attempts = self.survey(), self.journal.attempts
        if any(other.has_reached(DECIDED) and other.attempts == attempts for other in journals.values()):
            return True
        if silent := [host for host in self.others if host not in journals]:
            raise Failure(f"no answer yet from {', '.join(silent)}; if the command has ended there, repeat it")
        if self.waiting_attempts(journals) != attempts:
            return False
        if working := [host for host, other in journals.items() if other.phase != RECOVERED or other.attempts != attempts]:
            raise Progress(f"still recovering after {(time.monotonic() - since) // 10 * 10:.0f} s: {', '.join(working)}")
        return True

    def check_resumed(self) -> None:
        if not any(other.has_reached(RESUMED) and other.attempts == self.journal.attempts for other in self.survey().values()):
            raise Failure("the restored nodes have not formed a cluster yet")
