"""A complete scan returns as many rows as an exact sort: under distance limits, with ties, and with vectors that have no index entry."""

import contextlib

import pytest

from harness import settings
from harness.session import blocks, ok
from harness.vector_search import FORCE_INDEX, plan, vector

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
#: Poor indexes, which find many rows late.
OPTIONS = {"hnsw": "m = 2, ef_construction = 4", "ivfflat": "lists = 60"}
TABLES = {"heap": "WITH (fillfactor = 50)", "columnar": "USING columnar", "hypertable": "; SELECT orochi.create_hypertable('items', 'id', 150)"}
KINDS = pytest.mark.parametrize("kind", OPTIONS)
#: Enough for both kinds to quantize.
DIMENSIONS = 40
ZERO = str([0] * DIMENSIONS)


@pytest.fixture(name="db")
def connection(server, database):
    with contextlib.closing(server.connect(database)) as session:
        yield session


def create(db, kind, table="heap", key="v vector_cosine_ops", predicate="true"):
    """400 rows, some with a NULL or a zero vector. The update creates HOT chains in a heap. Returns query vectors."""
    ok(db, f"""CREATE TABLE items (id int NOT NULL, tag int, note int, v vector({DIMENSIONS})) {TABLES[table]};
        INSERT INTO items SELECT id, id % 10, 0, CASE id % 37 WHEN 0 THEN NULL WHEN 9 THEN '{ZERO}' ELSE {vector('id', DIMENSIONS)} END
            FROM generate_series(1, 400) id""")
    ok(db, f"CREATE INDEX ON items USING {kind} ({key}) INCLUDE (tag) WITH ({OPTIONS[kind]}) WHERE {predicate}")
    ok(db, f"""UPDATE items SET note = 1 WHERE id % 3 = 0; DELETE FROM items WHERE id IN (74, 83); CREATE TABLE shares AS SELECT 7 AS tag;
        ANALYZE items, shares; {FORCE_INDEX}; SET hnsw.ef_search = 2""")
    return [value for value, in ok(db, "SELECT v FROM items WHERE id <= 2")]


def check(db, query, distance):
    """The index gives the rows of an exact sort, with the first column in the same order."""
    by_index, by_sort = (query.format(d=f"({distance})", order=f"({distance}){suffix}") for suffix in ("", " + 0"))
    assert "Order By:" in plan(db, by_index), query
    exact = ok(db, by_sort)
    for found in (ok(db, by_index), ok(db, f"DECLARE c CURSOR FOR {by_index}; FETCH ALL c")):
        assert [row[0] for row in found] == [row[0] for row in exact] and set(found) == set(exact), query


@pytest.mark.gate
@pytest.mark.slow(keep=2)
@KINDS
@pytest.mark.parametrize("table", TABLES)
def test_distance_limits(db, kind, table):
    """A zero vector passes the limits that are written as a similarity, because NaN is greater than any number."""
    for value in [*create(db, kind, table), ZERO]:
        for source in ("WHERE {d} < 0.7", "WHERE 1 - {d} > 0.3", "WHERE {d} < 0.9 AND tag = 3", "JOIN shares USING (tag) WHERE {d} <= 0.9"):
            check(db, f"SELECT {{d}}, id FROM items {source} ORDER BY {{order}} LIMIT 399", f"v <=> '{value}'")


@KINDS
@pytest.mark.parametrize("table", TABLES)
@pytest.mark.parametrize("metric, operator", [("cosine", "<=>"), ("l2", "<->")])
def test_null_and_zero_vectors(db, kind, table, metric, operator):
    value, _ = create(db, kind, table, f"v vector_{metric}_ops")
    for source in ("WHERE tag = 1", "WHERE id % 37 IN (0, 1, 9)", "WHERE v IS NULL", "JOIN shares USING (tag)"):
        check(db, f"SELECT {{d}}, id FROM items {source} ORDER BY {{order}} LIMIT 50", f"v {operator} '{value}'")
    check(db, "SELECT {d}, id FROM items WHERE tag = 1 ORDER BY {order} LIMIT 50", f"v {operator} (SELECT NULL::vector)")
    check(db, "SELECT {d}, id FROM items ORDER BY {order} LIMIT (SELECT NULL::int)", f"v {operator} '{value}'")
    check(db, "SELECT ARRAY(SELECT {d} FROM items WHERE tag = t ORDER BY {order} LIMIT 50) FROM generate_series(0, 2) t", f"v {operator} '{value}'")


@KINDS
def test_partial_index_on_an_expression(db, kind):
    key = f"nullif(v, CASE WHEN tag = 5 THEN v END)::halfvec({DIMENSIONS})"
    value, _ = create(db, kind, key=f"({key}) halfvec_cosine_ops", predicate="id < 200")
    check(db, "SELECT {d}, id FROM items WHERE id < 200 ORDER BY {order} LIMIT 300", f"{key} <=> '{value}'")


@KINDS
def test_nodes_that_read_past_the_limit(db, kind):
    key = f"binary_quantize(v)::bit({DIMENSIONS})"
    for value in create(db, kind, "columnar", f"({key}) bit_hamming_ops"):
        for query in ("SELECT {d}, id FROM items ORDER BY {order} FETCH FIRST 9 ROWS WITH TIES",
                      "SELECT {d}, count(*) OVER (ORDER BY {order} ROWS BETWEEN CURRENT ROW AND 999 FOLLOWING) FROM items ORDER BY {order} LIMIT 3",
                      "SELECT count(*) FROM (SELECT id FROM items WHERE v IS NOT NULL ORDER BY {order} OFFSET 0) s JOIN items USING (id) LIMIT 1"):
            check(db, query, f"{key} <~> binary_quantize('{value}'::vector)")


@KINDS
def test_a_chunk_without_vectors_is_not_read_if_others_fill_the_limit(db, kind):
    value, _ = create(db, kind, "hypertable")
    query = f"SELECT id FROM items ORDER BY v <=> '{value}' LIMIT 3"
    before = blocks(db, query)
    ok(db, "INSERT INTO items SELECT 1000 FROM generate_series(1, 20000)")
    assert blocks(db, query) < before + 30


@pytest.mark.parametrize("method", ["hnsw", "ivfflat"])
@pytest.mark.parametrize("operator, opclass, radius", [("<=>", "cosine", 1.2), ("<->", "l2", 1e19), ("<#>", "ip", 1e-30)])
def test_distances_that_overflow_or_underflow(session, method, operator, opclass, radius):
    ok(session, f"""CREATE TABLE extremes USING heap AS SELECT g AS id, ARRAY[sin(g) * s, cos(g * 3) * s, sin(g * 7) * s]::vector(3) AS v
            FROM generate_series(1, 700) g, LATERAL (SELECT (ARRAY[1e-35, 1e-23, 1e-20, 1, 1e19, 1e25, 1e38])[1 + g % 7]::float8 AS s) scale;
        CREATE INDEX ON extremes USING {method} (v vector_{opclass}_ops); SET enable_seqscan = off; SET jit = off""")
    for scale in (1, 1e-23, 1e20):
        distance = f"(v {operator} '{[scale, -2 * scale, scale]}')"
        for condition in ("true", f"{distance} < {radius}", f"{distance} < {radius} / 9", f"1 - {distance} > 0.7"):
            query = f"SELECT id FROM extremes WHERE {condition} ORDER BY {distance} {{}} LIMIT 800"
            assert "Index Scan" in str(ok(session, "EXPLAIN " + query.format("")))
            assert sorted(ok(session, query.format(""))) == sorted(ok(session, query.format("+ 0"))), query
