"""What clients observed, and the anomalies found in it. Times are seconds since the start of the run, on the clients' monotonic clock."""

import math
from collections import Counter
from dataclasses import dataclass, field

LEVELS = READ_COMMITTED, REPEATABLE_READ, SERIALIZABLE = "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"
COMMITTED, ABORTED, UNKNOWN = "committed", "aborted", "unknown"


@dataclass(slots=True)
class Statement:
    sql: str
    parameters: tuple
    is_prepared: bool
    began: float
    ended: float = math.inf
    rows: list = None

    def __str__(self):
        result = "" if self.rows is None else f" -> {self.rows}"
        return f"{self.began:.4f} to {self.ended:.4f} {'(prepared) ' * self.is_prepared}{self.sql % self.parameters}{result}"


@dataclass(slots=True, eq=False)
class Transaction:
    id: int
    level: str = READ_COMMITTED
    #: Identifies the connection.
    session: str = ""
    began: float = 0
    ended: float = math.inf
    outcome: str = UNKNOWN
    #: The name of the workload's method.
    action: str = ""
    is_read_only: bool = False
    #: SQLSTATE and message.
    error: tuple = None
    statements: list = field(default_factory=list)
    #: What the workload records for its check.
    facts: list = field(default_factory=list)
    #: Invariants that its results broke.
    violations: list = field(default_factory=list)

    def has_valid_reads(self, since=0):
        """SERIALIZABLE promises nothing before COMMIT. Nor is anything promised before `since`."""
        return self.began >= since and (self.level != SERIALIZABLE or self.outcome == COMMITTED)

    def __str__(self):
        head = f"T{self.id} {self.action}, {self.level}, {self.session}: {self.outcome} {' '.join(self.error or ())}"
        return "\n    ".join([head, *map(str, self.statements)])


@dataclass
class Anomaly:
    kind: str
    detail: str
    transactions: list = ()

    def __str__(self):
        return "\n  ".join([f"{self.kind}: {self.detail}", *map(str, sorted(set(self.transactions), key=lambda transaction: transaction.began))])


def check_writes(writes, stored, maybe_deleted=frozenset()):
    """Atomicity and durability: compares the items that each transaction wrote with those of the final state."""
    stored = Counter(stored)
    for transaction, items in writes.items():
        counts = {item: stored.pop(item, 0) for item in items}
        found = {count for item, count in counts.items() if count or item not in maybe_deleted}
        if found - {0, 1}:
            kind = "duplicated write"
        elif len(found) > 1:
            kind = "partial commit"
        elif found == {0} and transaction.outcome == COMMITTED:
            kind = "lost write"
        elif found == {1} and transaction.outcome == ABORTED:
            kind = "aborted write"
        else:
            continue
        yield Anomaly(kind, f"copies in the final state: {counts}", [transaction])
    yield from (Anomaly("unexpected write", f"{item} was rolled back or never written") for item in stored)
