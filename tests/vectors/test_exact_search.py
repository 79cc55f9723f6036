"""Exact nearest-neighbor search on columnar tables skips rows by distance bounds, and returns what a heap returns."""

import re

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.once]
ROWS = settings.size(4000, 100_000)
DIMENSIONS = 40
QUERY = str([(d * 37 % 19 - 9) / 10 for d in range(DIMENSIONS)])
OPERATORS = ("<->", "<=>", "<#>", "<+>")


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database, options={"max_parallel_workers_per_gather": "0", "jit": "off"})
    yield session
    session.close()


def create(db, kind="vector", element="x"):
    """Tables `plain` and `items`, with some NULLs, zero vectors and duplicates."""
    ok(db, f"""CREATE TABLE plain AS SELECT i AS id, CASE WHEN i % 97 > 0 THEN ARRAY(SELECT ({element}) * sign(i % 89) FROM
        (SELECT hashint4(i % {ROWS - 500} * 100 + d) / 2e9::float8 FROM generate_series(1, {DIMENSIONS}) d) s (x)) END::{kind} AS v
        FROM generate_series(1, {ROWS}) i; CREATE TABLE items USING columnar AS TABLE plain; ANALYZE items""")


def compare(db, sql):
    """Compares a statement before, while and after codes are cached. Returns the number of rows skipped in the end."""
    expected = ok(db, sql.replace("items", "plain"))
    for _ in range(3):
        assert ok(db, sql) == expected
    return sum(map(int, re.findall(r"Distance Bound: (\d+)", str(ok(db, f"EXPLAIN ANALYZE {sql}")))))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["vector", "halfvec"])
def test_most_rows_are_skipped(db, kind):
    create(db, kind)
    for operator in OPERATORS:
        assert compare(db, f"SELECT id, v, v {operator} '{QUERY}' FROM items ORDER BY 3, id DESC LIMIT 9 OFFSET 2") > ROWS / 2


@pytest.mark.slow
@pytest.mark.parametrize("element", ["x * 10 ^ (i % 69 - 30)", "1000 + x / 100", "round(x)", "i % 5"])
def test_extreme_and_compressible_values(db, element):
    create(db, element=element)
    for operator in OPERATORS:
        for query in (f"'{QUERY}'", "(SELECT v FROM plain WHERE id = 3001)"):
            compare(db, f"SELECT id FROM items ORDER BY v {operator} {query}, id DESC LIMIT 10")


def test_query_shapes(db):
    create(db)
    for sql in (f"SELECT id FROM items WHERE id % 7 = 1 AND vector_norm(v) > 3 ORDER BY l2_distance('{QUERY}', v), id LIMIT 5",
                "SELECT ARRAY(SELECT id FROM items ORDER BY v <-> q.v, id LIMIT 5) FROM plain q WHERE id BETWEEN 95 AND 99 ORDER BY id"):
        assert compare(db, sql) > 0, sql
    for order in (f"v <-> '{QUERY}' DESC", f"v <-> '{QUERY}' NULLS FIRST", f"v <=> '{[0] * DIMENSIONS}'", "v <#> v"):
        assert compare(db, f"SELECT id FROM items ORDER BY {order}, id DESC LIMIT 5") == 0
    compare(db, f"SELECT a.id FROM items a JOIN items b ON a.id = b.id * 50 ORDER BY a.v <-> '{QUERY}', a.id LIMIT 5")


def test_partitions_share_the_bound(db):
    create(db)
    ok(db, "DROP TABLE items; CREATE TABLE items (LIKE plain) PARTITION BY LIST ((id % 3))")
    for number, method in enumerate(("columnar", "heap", "columnar")):
        ok(db, f"""CREATE TABLE part{number} USING {method} AS SELECT v, id FROM plain WHERE id % 3 = {number};
            ALTER TABLE items ATTACH PARTITION part{number} FOR VALUES IN ({number})""")
    ok(db, "VACUUM FULL items")
    assert compare(db, f"SELECT id FROM items ORDER BY v <=> '{QUERY}', id LIMIT 5") > ROWS / 3


def test_changes_after_codes_were_cached(db):
    create(db)
    sql = f"SELECT id FROM items ORDER BY v <-> '{QUERY}', id LIMIT 10"
    for change in (f"DELETE FROM items WHERE id IN ({sql})", f"UPDATE items SET v = '{QUERY}' WHERE id % 1000 = 1", "VACUUM FULL items",
                   "ALTER TABLE items ALTER v TYPE halfvec USING v * v", f"ALTER TABLE items DROP v, ADD v vector DEFAULT '{QUERY}'"):
        compare(db, sql)
        ok(db, change)
        ok(db, change.replace("items", "plain"))
    compare(db, sql)


@pytest.mark.slow
def test_different_dimensions_are_an_error(db):
    create(db)
    ok(db, "INSERT INTO items SELECT -id, v || v FROM plain")
    for _ in range(3):
        ok(db, f"SELECT id FROM items WHERE id < 0 ORDER BY v <-> ('{QUERY}'::vector || '{QUERY}') LIMIT 1")
        assert perform(db, f"SELECT id FROM items WHERE id > 0 OR id < -2000 ORDER BY v <-> '{QUERY}' LIMIT 1").error[0] == "22000"
