"""Schemas of the query fuzzer whose tables under test are heaps, with or without a columnstore index."""

from .querygen_data import METHOD, Table
from .querygen_schema import Schema


class HeapSchema(Schema):
    """Both schemas have heaps. Only the settings of the queries differ."""

    def _step(self, sql: str, data: str | None = None, only: str | None = None) -> None:
        super()._step(sql.replace(METHOD, "heap"), data, only)

    def _options(self, table: Table, parts: list[str]) -> None:
        # Free space allows HOT updates. With the lowest fill factor, a large table has several segments.
        for part in parts:
            self._step(f"ALTER TABLE {part} SET (fillfactor = {self.random.choice((10, 50, 90))})", only="c")

    def _compact(self, parts: list[str]) -> None:
        for part in parts:
            self._step(f"VACUUM {part}", only="c")


class ColumnstoreSchema(HeapSchema):
    """Each table of schema c has an index on all columns, and blocks that have changed since the last refresh."""

    def __init__(self, seed: str) -> None:
        #: The number of columns in each table's widest index.
        self.indexed: dict[str, int] = {}
        super().__init__(seed)

    def _load(self, table: Table, first: int, last: int) -> None:
        # An early index sees the later changes, and lacks the columns that are added.
        if self.random.random() < 0.3:
            self._index(table)
        super()._load(table, first, last)
        if self.random.random() < 0.3:
            self._refresh(table)

    def _table(self, name: str, rows: int, few: int, many: int) -> None:
        super()._table(name, rows, few, many)
        r = self.random
        table = self.tables[-1]
        self._refresh(table)
        # The first table is always partly covered.
        for _ in range(r.randrange(1 if len(self.tables) == 1 else 0, 5)):
            self._change_few_blocks(table)
            if r.random() < 0.3:
                # The blocks become all-visible again, so only the index knows that they have changed.
                self._step(f"VACUUM (INDEX_CLEANUP {r.choice(('ON', 'ON', 'AUTO', 'OFF'))}) {name}", only="c")

    def _index(self, table: Table) -> None:
        if self.indexed.get(table.name) == len(table.columns):
            return
        self.indexed[table.name] = len(table.columns)
        names = [column.name for column in table.columns]
        self.random.shuffle(names)
        self._step(f"CREATE INDEX ON {table.name} USING columnstore ({', '.join(names)})", only="c")

    def _refresh(self, table: Table) -> None:
        self._index(table)
        self._step(f"VACUUM (INDEX_CLEANUP ON) {table.name}", only="c")
        self._step(f"SELECT orochi.columnstore_refresh('{table.name}')", only="c")

    def _change_few_blocks(self, table: Table) -> None:
        r = self.random
        low = r.randrange(table.rows + 1)
        where = r.choice((f"id BETWEEN {low} AND {low + r.choice((1, 5, 100, 250))}", f"id % 401 = {low % 401}"))
        if r.random() < 0.2:
            self._step(f"BEGIN; UPDATE {table.name} SET km = NULL WHERE {where}; ROLLBACK")
        self._change(table, where)
