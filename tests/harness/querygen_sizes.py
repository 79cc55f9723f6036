"""Schemas of the query fuzzer that steer the planner: tiny tables that look expensive, and indexed ones with true statistics."""

from .querygen_data import METHOD
from .querygen_heaps import ColumnstoreSchema
from .querygen_schema import Schema


class _Tiny(Schema):
    """Tables of at most 150 rows, often with B-trees. In half of the schemas, the statistics claim a hundred times as many rows."""

    policies = (*Schema.policies, "CASE WHEN id % 2 = 0 THEN EXISTS (SELECT FROM members WHERE m = id % 7) ELSE id % 7 <> 3 END",
                "CASE id % 3 WHEN 0 THEN is_member(id % 7) ELSE (SELECT count(*) FROM members WHERE m = id % 7) > 0 END")

    def __init__(self, seed):
        super().__init__(seed)
        if self.random.random() < 0.5:
            self._step("UPDATE pg_class SET reltuples = 100 * reltuples WHERE relnamespace = current_schema()::regnamespace AND reltuples > 0")

    def _table(self, name, rows, few, many):
        r = self.random
        super()._table(name, r.choice((12, 40, 60) if self.tables else (90, 150)), few, many // 20)
        for key in r.sample(("id", "kf", "km", "kf, id"), r.randrange(3)):
            self._step(f"CREATE INDEX ON {name} ({key})")
        self._step(f"ANALYZE {name}")

    def _change(self, table, where):
        # PostgreSQL postpones a subquery until after a sort only if it costs something, which a scan of an empty table does not.
        super()._change(table, f"({where}) AND id % 4 <> 0")


class _Indexed(Schema):
    """Two tables of some thousand rows and small ones, with B-trees on id and km. Both sides have the same layout and fresh statistics."""

    def _table(self, name, rows, few, many):
        rows = {0: 12_000, 1: 3000}.get(len(self.tables), 60)
        super()._table(name, rows, 2 + few % 7, 3000)
        self._step(f"CREATE UNIQUE INDEX ON {name} (id); CREATE INDEX ON {name} (km)")
        # Without index cleanup, changed blocks stay uncovered.
        self._step(f"VACUUM (ANALYZE, INDEX_CLEANUP OFF) {name}")

    def _step(self, sql, data=None, only=None):
        super()._step(sql, data, None if sql.startswith("VACUUM") else only)

    def _parts(self, name, definition, mixed):
        self._step(f"CREATE TABLE {name} ({definition}) USING {'heap' if mixed else METHOD}", only="c")
        return [] if mixed else [name]

    def _options(self, table, parts):
        """Another fill factor or row order would justify another plan."""

    def _protect(self):
        """A policy would decide which conditions an index can serve."""


class TinyColumnarSchema(_Tiny):
    pass


class TinyColumnstoreSchema(_Tiny, ColumnstoreSchema):
    pass


class IndexedColumnarSchema(_Indexed):
    pass


class IndexedColumnstoreSchema(_Indexed, ColumnstoreSchema):
    pass
