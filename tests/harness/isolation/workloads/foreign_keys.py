"""Children with a deferred foreign key to co-located parents, which are being deleted, and an immediate one to a reference table.

No snapshot has an orphan, and a row that a client has seen satisfies a foreign key until someone deletes it.
"""

import math

from ..history import ABORTED, COMMITTED, Anomaly, check_writes
from .base import Workload

_ORPHANS = """SELECT parent, id FROM children c WHERE id > %s
    AND (NOT EXISTS (SELECT FROM parents p WHERE p.id = c.parent) OR category > 0 AND NOT EXISTS (SELECT FROM categories k WHERE k.id = c.category))"""


class ForeignKeys(Workload):
    name = "foreign keys"
    distribution = {"parents": "id", "children": "parent", "categories": None}
    writers = {"add_families": 3, "add_child": 4, "add_orphan": 1, "add_category": 1, "delete_parent": 3}
    readers = {"find_orphans": 1}

    def __init__(self, access_method):
        super().__init__(access_method)
        #: When the first attempt to delete each parent began.
        self._doomed = {}

    def tables(self):
        return f"""CREATE TABLE parents (id int PRIMARY KEY) USING {self.access_method}; CREATE TABLE categories (id int PRIMARY KEY);
            CREATE TABLE children (parent int, id int, category int, PRIMARY KEY (parent, id)) USING {self.access_method}; CREATE INDEX ON children (id)"""

    def setup(self):
        return """ALTER TABLE children ADD CONSTRAINT has_parent FOREIGN KEY (parent) REFERENCES parents ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED;
            ALTER TABLE children ADD CONSTRAINT has_category FOREIGN KEY (category) REFERENCES categories"""

    @staticmethod
    def _newest(client, table):
        return [newest for newest, in client.execute(f"SELECT id FROM {table} ORDER BY id DESC LIMIT 1")]

    @staticmethod
    def _add_children_first(client, parents):
        own = client.transaction.id
        client.note(("child", own, own), ("child", -own, own), *(("parent", parent) for parent in parents))
        client.execute("INSERT INTO children VALUES (%s, %s), (%s, %s)", own, own, -own, own)
        client.execute(f"INSERT INTO parents VALUES {', '.join('(%s)' for _ in parents)}", *parents)

    def add_families(self, client):
        self._add_children_first(client, [client.transaction.id, -client.transaction.id])

    def add_orphan(self, client):
        """Must fail at COMMIT, and leave nothing on the other node."""
        self._add_children_first(client, [client.transaction.id])

    def add_category(self, client):
        client.note(("category", client.transaction.id))
        client.execute_last("INSERT INTO categories VALUES (%s)", client.transaction.id)

    def add_child(self, client):
        if client.random.random() < 0.5:
            client.execute("SET CONSTRAINTS ALL IMMEDIATE")
        for parent in self._newest(client, "parents"):
            for category in self._newest(client, "categories"):
                client.note(("child", parent, client.transaction.id))
                client.execute("INSERT INTO children VALUES (%s, %s, %s)", parent, client.transaction.id, category)

    def delete_parent(self, client):
        for parent in self._newest(client, "parents"):
            self._doomed.setdefault(parent, client.clock())
            client.note(*(deleted for deleted, in client.execute("DELETE FROM parents WHERE id = %s RETURNING id", parent)))

    def find_orphans(self, client):
        client.expect(not client.execute_last(_ORPHANS, client.transaction.id - 500), "orphan in a snapshot")

    def expects_error(self, transaction):
        code, message = transaction.error
        if code != "23503":
            return False
        if transaction.action == "add_child":
            (_, parent, _), = transaction.facts
            return not transaction.has_valid_reads() or ("has_category" not in message and self._doomed.get(parent, math.inf) < transaction.ended)
        return transaction.action == "add_orphan"

    def check(self, history, query, _since):
        writes = {transaction: transaction.facts for transaction in history if transaction.action != "delete_parent"}
        deletes = [(parent, delete) for delete in history if delete not in writes and delete.outcome != ABORTED for parent in delete.facts]
        stored = query("SELECT 'parent', id FROM parents") + query("SELECT 'child', parent, id FROM children") + query("SELECT 'category', id FROM categories")
        parents = {row[1] for row in stored if row[0] == "parent"}
        deleted = {parent for parent, _ in deletes} - parents
        yield from check_writes(writes, stored, {row for rows in writes.values() for row in rows if row[1] in deleted})
        yield from (Anomaly("lost write", f"parent {parent} remains", [delete])
                    for parent, delete in deletes if delete.outcome == COMMITTED and parent in parents)
        for parent, child in query(_ORPHANS % 0):
            yield Anomaly("orphan", f"child {child} of {parent}", [other for other in history if other.id == child or parent in other.facts])
