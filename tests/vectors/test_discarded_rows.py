"""A complete scan loses no row when a join, a subquery or another node discards most of what it returns."""

import contextlib

import pytest

from harness import settings
from harness.session import ok
from harness.vector_search import FORCE_INDEX, plan, vector

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
#: Poor indexes, which find many rows late.
OPTIONS = {"hnsw": "m = 2, ef_construction = 4", "ivfflat": "lists = 150"}
JOIN = "SELECT id FROM items JOIN shares USING (tag) ORDER BY {0}"
#: Each has at most 12 qualifying rows.
QUERIES = [
    f"{JOIN} LIMIT 12",
    f"{JOIN}, id LIMIT 20 OFFSET 3",
    f"{JOIN} FETCH FIRST 12 ROWS WITH TIES",
    f"{JOIN} LIMIT 12 FOR UPDATE OF items",
    "SELECT id FROM items WHERE tag IN (TABLE shares) OR id < 0 ORDER BY {0} LIMIT 12",
    "SELECT id FROM items WHERE (SELECT count(*) FROM shares s WHERE s.tag = items.tag) > 0 ORDER BY {0} LIMIT 12",
    "SELECT id FROM items WHERE tag + 0 * random() = 7 ORDER BY {0} LIMIT 12",
    "SELECT id * 100 + rank() OVER (ORDER BY {0}) FROM items JOIN shares USING (tag) ORDER BY {0} LIMIT 12",
    "SELECT id FROM (SELECT * FROM items ORDER BY {0} OFFSET 0) s WHERE tag = 7 LIMIT 12",
    "SELECT generate_series(id, id - (tag <> 7)::int) FROM items ORDER BY {0} LIMIT 12",
]
DISTANCE = f"v <-> '{[0.5] * 16}'"


@pytest.fixture(name="db")
def connection(server, database):
    with contextlib.closing(server.connect(database)) as session:
        yield session


def create(db, kind, table=""):
    ok(db, f"""CREATE TABLE items (id int, tag int, v vector(16)) {table};
        INSERT INTO items SELECT id, id % 50, {vector('id', 16)} FROM generate_series(1, 600) id; CREATE TABLE shares AS SELECT 7 AS tag;
        CREATE TABLE queries AS SELECT v AS wanted FROM items LIMIT 4; CREATE INDEX ON items USING {kind} (v vector_l2_ops) WITH ({OPTIONS[kind]});
        ANALYZE items, shares; {FORCE_INDEX}; SET hnsw.ef_search = 2; SET orochi.enable_vectorized_execution = off""")


@pytest.mark.slow(unless="hnsw-heap")
@pytest.mark.parametrize("table", ["", "USING columnar", """PARTITION BY RANGE (id); CREATE TABLE low PARTITION OF items FOR VALUES FROM (0) TO (300);
    CREATE TABLE high PARTITION OF items DEFAULT"""], ids=["heap", "columnar", "partitioned"])
@pytest.mark.parametrize("kind", OPTIONS)
def test_all_rows_in_order(db, kind, table):
    create(db, kind, table)
    for query in QUERIES:
        by_index, by_sort = (f"SELECT ARRAY({query.format(distance)}) FROM queries" for distance in ("v <-> wanted", "(v <-> wanted) + 0"))
        # Before PostgreSQL 17, an ordering operator cannot feed an incremental sort.
        assert "Order By:" in plan(db, by_index) or (", id" in query and db.server_version < 170000), query
        assert ok(db, by_index) == ok(db, by_sort), query
    ok(db, f"EXPLAIN ANALYZE {JOIN.format(DISTANCE)} LIMIT 12")


@pytest.mark.slow
@pytest.mark.parametrize("kind", OPTIONS)
def test_side_effects_happen_once(db, kind):
    create(db, kind)
    exact = [row for row, in ok(db, JOIN.format(f"({DISTANCE}) + 0"))]
    query = f"{JOIN.format(DISTANCE)} LIMIT 12"
    numbered = ok(db, "CREATE SEQUENCE calls; " + query.replace("SELECT id", "SELECT nextval('calls'), id"))
    assert numbered == [(str(number), row) for number, row in enumerate(exact, 1)]
    ok(db, f"BEGIN; DECLARE c CURSOR FOR {query} FOR UPDATE OF items")
    for row in exact:
        assert ok(db, "FETCH c") == ok(db, "DELETE FROM items WHERE CURRENT OF c RETURNING id") == [(row,)]


@pytest.mark.slow
def test_skip_locked_and_wide_rows(server, database, db):
    create(db, "hnsw")
    exact = ok(db, JOIN.format(f"({DISTANCE}) + 0"))
    with contextlib.closing(server.connect(database)) as other:
        ok(other, "BEGIN; SELECT FROM items WHERE tag <> 7 FOR UPDATE")
        assert ok(db, f"SELECT id FROM items ORDER BY {DISTANCE} LIMIT 12 FOR UPDATE SKIP LOCKED") == exact
    wide = JOIN.format(DISTANCE).replace("SELECT id", "SELECT id, repeat(repeat('x', 10000), 1000 + id) AS body")
    assert ok(db, f"SELECT id FROM ({wide} LIMIT 12) s WHERE octet_length(body) > 0") == exact
