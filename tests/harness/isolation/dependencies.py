"""Checks a history of list appends. Elements are unique, so the final lists give the order of all versions.

Snapshots and commits must fit into one order, in which each snapshot sees exactly the earlier commits. A transaction has one snapshot,
or one per statement at READ COMMITTED. The order exists if these edges form no cycle:

    ww       commit -> commit of the next version
    wr       commit -> snapshot that read its version, or the snapshot of the next version's writer (at READ COMMITTED, the one after the write)
    rw       snapshot -> commit of the version after the one it read
    then     snapshot -> next snapshot or commit of its transaction
    session  last event of a transaction -> first event of the session's next one

Committed SERIALIZABLE transactions must also have no cycle among themselves when each is a single event (G2).

Real time is checked separately: a snapshot must see each commit that any client knew of before it began. As edges, it would also order
the commits of unrelated sessions for a snapshot that is concurrent with both, which is not promised.
"""

import itertools
import math
from collections import defaultdict
from dataclasses import dataclass
from typing import NamedTuple

from .graph import Graph
from .history import COMMITTED, READ_COMMITTED, SERIALIZABLE, Anomaly, Transaction, check_writes


class Append(NamedTuple):
    key: int
    element: int


@dataclass(slots=True)
class Read:
    """Lists by key, from one snapshot."""

    lists: dict
    began: float
    ended: float


class _Event(NamedTuple):
    transaction: Transaction
    name: str = "commit"

    def __str__(self):
        return f"T{self.transaction.id} {self.name}"


def _classify(cycle):
    edges = [kind for _, (kind, _) in cycle]
    if edges.count("rw") > 1:
        return "long fork"
    name = "G-single" if "rw" in edges else "G1c" if "wr" in edges else "G0"
    return f"{name} with session order" if "session" in edges else name


def _cycle_anomaly(kind, cycle):
    path = "".join(f"{event} -[{edge}{'' if key is None else f' on key {key}'}]-> " for event, (edge, key) in cycle)
    return Anomaly(kind, f"{path}{cycle[0][0]}", [event.transaction for event, _ in cycle])


class _Checker:
    def __init__(self, history, final, since):
        self.history, self.final, self.since = history, final, since
        self.appends = {transaction: [fact for fact in transaction.facts if isinstance(fact, Append)] for transaction in history}
        self.author = {append: transaction for transaction, appends in self.appends.items() for append in appends}
        self.writers = {key: [self.author.get((key, element)) for element in elements] for key, elements in final.items()}
        # A transaction with an unknown outcome has committed if its elements are there.
        self.committed = {transaction for transaction in history if transaction.outcome == COMMITTED}.union(*self.writers.values())
        self.order, self.serial_order = Graph(), Graph()
        #: (time, writer, witness): from this time on, the client of the witness knew that the writer had committed.
        self.sightings = [(transaction.ended, transaction, transaction) for transaction in history if transaction.outcome == COMMITTED]
        #: (time, transaction, key, writer): what began at this time did not see the writer.
        self.misses = []
        self.overwritten = defaultdict(list)

    def anomalies(self):
        if broken := list(check_writes(self.appends, (Append(key, element) for key, elements in self.final.items() for element in elements))):
            # The final lists are no reliable version order then.
            yield from broken
            return
        self._add_version_order()
        last_events = {}
        for transaction in self.history:
            if transaction.has_valid_reads(self.since):
                yield from self._add_reads(transaction)
            self._add_session_order(transaction, last_events)
        yield from self._stale_snapshots()
        yield from (_cycle_anomaly(_classify(cycle), cycle) for cycle in self.order.cycles())
        yield from (_cycle_anomaly("G2", cycle) for cycle in self.serial_order.cycles())

    @staticmethod
    def _snapshot(transaction, index=None):
        return _Event(transaction, f"snapshot of operation {index + 1}" if transaction.level == READ_COMMITTED else "snapshot")

    def _snapshot_after_append(self, transaction, key):
        if transaction.level != READ_COMMITTED:
            return self._snapshot(transaction)
        rest = itertools.dropwhile(lambda entry: isinstance(entry[1], Read) or entry[1].key != key, enumerate(transaction.facts))
        return next((self._snapshot(transaction, index) for index, fact in rest if isinstance(fact, Read)), None)

    def _depend(self, source, target, kind, key):
        pair = source.transaction, target.transaction
        if all(transaction.began >= self.since for transaction in pair):
            self.order.add(source, target, (kind, key))
            if all(transaction.level == SERIALIZABLE and transaction in self.committed for transaction in pair):
                self.serial_order.add(*map(_Event, pair), (kind, key))

    def _add_version_order(self):
        for key, writers in self.writers.items():
            for earlier, later in itertools.pairwise(writer for writer, _ in itertools.groupby(writers)):
                self.overwritten[later].append(earlier)
                self._depend(_Event(earlier), _Event(later), "ww", key)
                if snapshot := self._snapshot_after_append(later, key):
                    self._depend(_Event(earlier), snapshot, "wr", key)
                if earlier.began >= self.since:
                    self.misses.append((earlier.began, earlier, key, later))

    def _add_session_order(self, transaction, last_events):
        events = []
        if transaction.has_valid_reads(self.since):
            events = [self._snapshot(transaction, index) for index, fact in enumerate(transaction.facts)
                      if isinstance(fact, Read) or (transaction.level != READ_COMMITTED and transaction in self.committed)]
        if transaction.began >= self.since and transaction in self.committed and self.appends[transaction]:
            events.append(_Event(transaction))
        for event in events:
            if last := last_events.get(transaction.session):
                self.order.add(last, event, ("then" if last.transaction is transaction else "session", None))
            last_events[transaction.session] = event

    def _add_reads(self, transaction):
        own = defaultdict(list)
        for index, fact in enumerate(transaction.facts):
            if isinstance(fact, Append):
                own[fact.key].append(fact.element)
                continue
            for key, elements in fact.lists.items():
                if anomaly := self._check_list(transaction, key, elements, own[key]):
                    yield anomaly
                elif not own[key]:
                    # A transaction's own version says nothing about its snapshot.
                    self._add_read(self._snapshot(transaction, index), fact, key)

    def _check_list(self, reader, key, elements, own):
        final, writers = self.final[key], self.writers[key]
        foreign = [element for element in elements if self.author.get((key, element)) is not reader]
        count = len(foreign)
        if elements != foreign + own:
            return Anomaly("internal", f"key {key} is {elements} after own appends {own}", [reader])
        if foreign != final[:count]:
            aborted = [(key, element) for element in foreign if element not in final]
            return Anomaly("G1a" if aborted else "incompatible order", f"T{reader.id} read key {key} as {elements}, and it ends as {final}",
                           [reader, *filter(None, map(self.author.get, aborted))])
        if 0 < count < len(final) and writers[count - 1] is writers[count]:
            return Anomaly("G1b", f"T{reader.id} read an intermediate version of key {key}", [reader, writers[count]])
        return None

    def _add_read(self, snapshot, read, key):
        reader, count, writers = snapshot.transaction, len(read.lists[key]), self.writers[key]
        if count:
            self._depend(_Event(writers[count - 1]), snapshot, "wr", key)
            self.sightings.append((read.ended, writers[count - 1], reader))
        if count < len(writers):
            self._depend(snapshot, _Event(writers[count]), "rw", key)
            self.misses.append((read.began if reader.level == READ_COMMITTED else reader.began, reader, key, writers[count]))

    def _stale_snapshots(self):
        known = {}
        for time, writer, witness in sorted(self.sightings, key=lambda sighting: sighting[0]):
            implied = [writer]
            while implied:
                if (transaction := implied.pop()) not in known:
                    known[transaction] = time, witness
                    implied += self.overwritten.get(transaction, ())
        for began, reader, key, writer in self.misses:
            time, witness = known.get(writer, (math.inf, None))
            if time < began:
                kind = "missed acknowledged commit" if witness is writer else "missed observed commit"
                yield Anomaly(kind, f"at {began:.4f}, T{reader.id} missed T{writer.id} on key {key}, known to T{witness.id} since {time:.4f}",
                              [reader, writer, witness])


def check_lists(history, final, since=0):
    """`history` has each session's transactions in order, and their facts are Appends and Reads. `final` has the lists by key."""
    return _Checker(history, final, since).anomalies()
