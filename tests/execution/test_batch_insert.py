"""INSERT ... SELECT and CREATE TABLE AS write batches into columnar tables and heaps, with PostgreSQL's rows, counts and errors."""

import json

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok, perform
from harness.vectorized import nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

ROWS = """SELECT g AS id, nullif(g, 7000) AS gap, (g % 9 - 4)::int2 AS small, nullif(g % 3, 0) = 1 AS flag, (g / 7.0)::real AS ratio,
    round(g / 7.0, g % 4) AS amount, repeat('é', nullif(g % 90, 5)) AS note, md5(g::text)::uuid AS code, ('n' || g % 5)::name AS label,
    g * interval '1 s' AS span, ARRAY[g::float8] AS list, '08:00:2b:01:02:03:04:05'::macaddr8 AS address, jsonb_build_object('k', g % 4) AS doc
    FROM generate_series(1, 9000) g"""
QUERIES = (
    "SELECT * FROM $t WHERE id % 10 > 0",
    "SELECT a.id, b.note, a.amount * 2 AS twice, 'x'::text AS constant, NULL::int AS nothing FROM $t a LEFT JOIN $t b ON a.id = b.gap * 2",
    "SELECT id / 2 AS id, sum(amount), max(note), bool_or(flag) FROM $t GROUP BY 1",
    "SELECT id, note FROM $t UNION ALL SELECT 0, 'one' UNION ALL SELECT gap, doc ->> 'k' FROM $t",
    "SELECT id, rank() OVER (PARTITION BY small ORDER BY id) FROM $t",
    "SELECT note FROM $t ORDER BY code",
    "SELECT FROM $t",
)
CONTENT = "SELECT count(*), sum(hashtext(c::text)) FROM $t_copy c"


def count_of(session, sql):
    cursor = session.cursor()
    cursor.execute(sql)
    return cursor.rowcount


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("target", ["heap", "columnar"])
def test_rows_and_counts(session, target):
    make_twins(session, ROWS)
    for query in QUERIES:
        for sql in f"CREATE TABLE $t_copy USING $m AS {query}", f"INSERT INTO $t_copy {query}":
            counts = [count_of(session, sql.replace("$t", table).replace("$m", method)) for table, method in (("v", target), ("h", "heap"))]
            assert counts[0] == counts[1], sql
        check_same(session, CONTENT)
        assert target == "heap" or not ok(session, "SELECT * FROM orochi.columnar_check('v_copy')")
        ok(session, "DROP TABLE v_copy, h_copy")
    assert [node["Actual Rows"] for node in nodes(session, "INSERT INTO v TABLE v", True)] == [0, 9000]


def check_target(session, method, change):
    make_twins(session, ROWS)
    ok(session, f"CREATE TABLE v_copy (LIKE h) USING {method}; CREATE TABLE h_copy (LIKE h) USING heap")
    errors = []
    for table in "vh":
        ok(session, change.replace("$t", table))
        error = perform(session, f"INSERT INTO {table}_copy SELECT * FROM {table} ORDER BY id").error
        errors.append(error and error[0])
    assert errors[0] == errors[1]
    check_same(session, CONTENT)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("method", ["columnar", "heap"])
@pytest.mark.parametrize("change", [
    "ALTER TABLE $t_copy ALTER gap SET NOT NULL",
    "ALTER TABLE $t_copy ADD CHECK (id <> 7000) NOT VALID",
    "CREATE DOMAIN $t_small int CHECK (VALUE <> 7000); ALTER TABLE $t_copy ALTER id TYPE $t_small",
    "CREATE UNIQUE INDEX ON $t_copy ((id % 7000))",
    "ALTER TABLE $t_copy ADD twice int GENERATED ALWAYS AS (id * 2) STORED",
    "ALTER TABLE $t_copy ADD gone text, ADD later text DEFAULT repeat('x', 9000); ALTER TABLE $t_copy DROP gone",
    "ALTER TABLE $t_copy ADD number serial",
    "CREATE TABLE $t_ids (id int PRIMARY KEY); INSERT INTO $t_ids SELECT generate_series(1, 8000); ALTER TABLE $t_copy ADD FOREIGN KEY (id) REFERENCES $t_ids",
    "CREATE TABLE $t_all (LIKE h) PARTITION BY RANGE (id); ALTER TABLE $t_all ATTACH PARTITION $t_copy FOR VALUES FROM (0) TO (8000)",
    "ALTER TABLE $t_copy RENAME TO $t_all; CREATE VIEW $t_copy AS SELECT * FROM $t_all WHERE id <> 7000 WITH CHECK OPTION",
])
def test_targets(session, method, change):
    check_target(session, method, change)


@pytest.mark.slow
@pytest.mark.parametrize("change", [
    "SELECT orochi.columnar_set_options('v_copy', stripe_row_limit => 1500); SET orochi.row_store_rows = 0",
    "SELECT orochi.columnar_set_options('v_copy', order_by => 'small')",
])
def test_options_of_columnar_targets(session, change):
    check_target(session, "columnar", change)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["TABLE", "TEMP TABLE", "UNLOGGED TABLE", "MATERIALIZED VIEW"])
def test_heap_keeps_the_order_and_wide_values(session, kind):
    make_twins(session, ROWS)
    wide = "CASE WHEN id % 500 = 0 THEN repeat(code::text, 30000) END"
    check_same(session, f"CREATE {kind} $t_copy USING heap AS SELECT id, note, {wide} AS wide FROM $t ORDER BY id DESC")
    check_same(session, CONTENT)
    check_same(session, f"CREATE {kind} $t_ids USING heap AS SELECT id FROM $t ORDER BY id DESC")
    assert ok(session, "SELECT array_agg(id ORDER BY ctid) = array_agg(id ORDER BY id DESC) FROM v_ids") == [("t",)]


def test_heap_gets_whole_pages(session):
    """PostgreSQL inserts only the first batch, with a WAL record for each row."""
    make_twins(session, "SELECT generate_series(1, 9000) AS id")
    ok(session, "CREATE TABLE target (id int) USING heap")
    [[plans]] = ok(session, "EXPLAIN (ANALYZE, WAL, FORMAT JSON) INSERT INTO target TABLE v")
    assert json.loads(plans)[0]["Plan"]["WAL Records"] < 1200
    assert ok(session, "SELECT count(*), sum(id) FROM target") == ok(session, "SELECT count(*), sum(id) FROM h")


@pytest.mark.slow
@pytest.mark.parametrize("method", ["columnar", "heap"])
def test_refresh_and_rollback(session, method):
    make_twins(session, ROWS)
    ok(session, f"CREATE MATERIALIZED VIEW v_copy USING {method} AS TABLE v; CREATE VIEW h_copy AS TABLE h")
    check_same(session, "BEGIN; INSERT INTO $t TABLE $t; SAVEPOINT s; INSERT INTO $t TABLE $t; ROLLBACK TO s; COMMIT")
    check_same(session, "INSERT INTO $t TABLE $t RETURNING id")
    ok(session, "REFRESH MATERIALIZED VIEW v_copy")
    check_same(session, CONTENT)
