"""Debits and credits are inserted in pairs. A multi-node UPDATE, DELETE or read takes both rows of a pair or neither."""

import bisect
import threading
from collections import Counter
from contextlib import contextmanager

from ..history import ABORTED, COMMITTED, UNKNOWN, Anomaly, check_writes
from .base import Workload


class Batches(Workload):
    """The facts are amounts: plus and minus the id of the transaction that inserted them."""

    name = "batches"
    distribution = {"entries": "amount"}
    writers = {"insert_pair": 6, "mark": 2, "delete": 2}
    readers = {"read": 2}

    def __init__(self, access_method):
        super().__init__(access_method)
        self._sweeping = threading.Lock()

    def tables(self):
        return f"CREATE TABLE entries (amount int, batch int) USING {self.access_method}"

    @contextmanager
    def admit(self, action):
        """Two statements that change all rows could deadlock."""
        if action not in ("mark", "delete"):
            yield True
        elif self._sweeping.locked():
            yield False
        else:
            with self._sweeping:
                yield True

    def insert_pair(self, client):
        client.note(client.transaction.id, -client.transaction.id)
        client.execute_last("INSERT INTO entries VALUES (%s), (%s)", *client.transaction.facts)

    def mark(self, client):
        client.note(*(amount for amount, in client.execute("UPDATE entries SET batch = %s WHERE batch IS NULL RETURNING amount", client.transaction.id)))

    def delete(self, client):
        client.note(*(amount for amount, in client.execute("DELETE FROM entries RETURNING amount")))

    def read(self, client):
        client.note(*(amount for amount, in client.execute_last("SELECT amount FROM entries")))

    def check(self, history, query, since):
        inserts = {transaction.id: transaction for transaction in history if transaction.action == "insert_pair"}
        deletes = [transaction for transaction in history if transaction.action == "delete"]
        stored = [amount for amount, in query("SELECT amount FROM entries")]
        stored += [amount for delete in deletes if delete.outcome == COMMITTED for amount in delete.facts]
        maybe_deleted = {amount for delete in deletes if delete.outcome == UNKNOWN for amount in delete.facts}
        yield from check_writes({insert: insert.facts for insert in inserts.values()}, stored, maybe_deleted)
        yield from self._split_pairs([transaction for transaction in history if transaction.action != "insert_pair"], inserts, since)
        yield from self._missed_pairs([delete for delete in deletes if delete.outcome == COMMITTED and delete.began >= since], inserts)

    @staticmethod
    def _split_pairs(scans, inserts, since):
        """Only the statement that splits a pair is at fault, and not those that find the other half later."""
        split = set()
        for scan in sorted(scans, key=lambda scan: scan.is_read_only):
            halves = {pair for pair, count in Counter(map(abs, scan.facts)).items() if count != 2} - split
            if halves and scan.has_valid_reads(since):
                yield Anomaly(f"{scan.action} at {scan.level} took half a commit", f"pairs {sorted(halves)}", [scan, *(inserts[pair] for pair in halves)])
            if not scan.is_read_only and scan.outcome != ABORTED:
                split |= halves

    @staticmethod
    def _missed_pairs(deletes, inserts):
        starts = [delete.began for delete in deletes]
        for position, delete in enumerate(deletes):
            for insert in {inserts[abs(amount)] for amount in delete.facts}:
                if insert.outcome == COMMITTED and (first := bisect.bisect(starts, insert.ended)) < position:
                    yield Anomaly("missed acknowledged commit", f"T{deletes[first].id} left a row of T{insert.id}", [insert, deletes[first], delete])
