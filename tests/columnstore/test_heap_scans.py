"""Vectorized scans of heaps, with and without a columnstore index: where they are used, and what they must leave to PostgreSQL."""

import pytest

from harness import settings
from harness.heap_vacuum import vacuum
from harness.session import ok, perform
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension")

ROWS = 20_000
TOTALS = "SELECT k, count(*), sum(amount), max(label) FROM t GROUP BY k ORDER BY k"


@pytest.fixture(name="session")
def session_with_index(server, database):
    """HOT updates have reordered the rows of many blocks since their stripe was written, and some blocks have changed."""
    session = server.connect(database, options={"max_parallel_workers_per_gather": 0})
    ok(session, f"""CREATE TABLE t (id int PRIMARY KEY, k int, label text, amount numeric(8, 2), other int) WITH (fillfactor = 80, autovacuum_enabled = off);
        INSERT INTO t SELECT g, g % 7, nullif('label ' || g % 100, 'label 0'), g / 100.0, 0 FROM generate_series(1, {ROWS}) g;
        CREATE TABLE plain AS SELECT id, k FROM t""")
    vacuum(session, "ANALYZE t, plain")
    ok(session, "CREATE INDEX t_columns ON t USING columnstore (id, k, label, amount)")
    ok(session, "UPDATE t SET other = 1 WHERE id % 150 = 0")
    vacuum(session, "t")
    ok(session, "UPDATE t SET amount = -amount WHERE id % 3000 = 0; DELETE FROM t WHERE id BETWEEN 500 AND 510")
    yield session
    session.close()


def scans(session, query, analyze=False):
    """The kind of scan of each table."""
    found = [node for node in nodes(session, query, analyze) if "Scan" in node["Node Type"] and "Relation Name" in node]
    return {node["Relation Name"]: node.get("Custom Plan Provider", node["Node Type"]) for node in found}


def same(session, query):
    result = perform(session, query)
    ok(session, "SET orochi.enable_columnar_scan = off")
    expected = perform(session, query)
    ok(session, "RESET orochi.enable_columnar_scan")
    assert result == expected and result.error is None, query
    return result.rows


def test_plans_without_the_feature_are_unchanged(session):
    query = "SELECT k, count(*) FROM plain GROUP BY k"
    assert [node["Node Type"] for node in nodes(session, query)] == ["Aggregate", "Seq Scan"]
    ok(session, "SET orochi.enable_heap_scan = on")
    assert scans(session, query) == {"plain": "HeapScan"}
    assert scans(session, "SELECT * FROM plain") == {"plain": "Seq Scan"}
    assert scans(session, "SELECT count(*) FROM pg_attribute WHERE attlen > 0") == {"pg_attribute": "Seq Scan"}


def test_heaps_join_an_analytical_table_in_batches(session):
    ok(session, "CREATE TABLE c USING columnar AS SELECT * FROM plain")
    for table, kind in (("t", "ColumnstoreScan"), ("c", "ColumnarScan")):
        query = f"SELECT plain.k, count(*) FROM plain JOIN {table} USING (id) GROUP BY 1 ORDER BY 1"
        assert scans(session, query) == {"plain": "HeapScan", table: kind}
        same(session, query)


def test_b_trees_keep_their_lookups(session):
    for query in ("SELECT * FROM t WHERE id = 5", "SELECT sum(amount) FROM t WHERE id BETWEEN 5 AND 20", "SELECT k FROM t ORDER BY id DESC LIMIT 3"):
        assert scans(session, query) == {"t": "Index Scan"}


@pytest.mark.parametrize("parallel", [False, True])
def test_queries_equal_plain_scans(session, parallel):
    configure(session, PARALLEL if parallel else {})
    for query in (TOTALS, "SELECT count(*), count(label), min(amount), max(id) FROM t", "SELECT id, label FROM t WHERE amount < 0 ORDER BY 1",
                  "SELECT id, amount FROM t ORDER BY amount DESC, id LIMIT 5", "SELECT amount FROM t ORDER BY amount LIMIT 9",
                  "SELECT count(*) FROM t a JOIN t b ON a.id = b.k WHERE b.label LIKE '%7'",
                  "SELECT g, (SELECT sum(amount) FROM t WHERE k = g AND random() >= 0) FROM generate_series(0, 3) g"):
        assert scans(session, query, analyze=True) == {"t": "ColumnstoreScan"}, query
        same(session, query)
    assert scans(session, "SELECT sum(other) FROM t") == {"t": "HeapScan"}
    same(session, "SELECT sum(other), count(DISTINCT t), max(t::text) FROM t")


def test_metadata_answers_only_for_unchanged_segments(session):
    query = "SELECT count(*), min(id), max(amount) FROM t"
    assert "Stripes Summarized" not in nodes(session, query, analyze=True)[-1]
    same(session, query)
    vacuum(session, "(INDEX_CLEANUP on) t")
    ok(session, "SELECT orochi.columnstore_refresh('t')")
    assert nodes(session, query, analyze=True)[-1]["Stripes Summarized"] == 1
    same(session, query)


def test_zone_maps_do_not_skip_changed_blocks(session):
    ok(session, "UPDATE t SET k = 1000 WHERE id = 77")
    query = "SELECT id FROM t WHERE k > 500"
    assert nodes(session, query, analyze=True)[0]["Stripes Skipped"] == 1
    assert same(session, query) == [("77",)]


@pytest.mark.parametrize("query", [
    "SELECT array_agg(id) FROM t", "SELECT id FROM t WHERE k = 3 LIMIT 30", "SELECT ARRAY(SELECT id FROM t)",
    "SELECT string_agg(id::text, ',') FROM (SELECT id FROM t OFFSET 0) s", "SELECT id, row_number() OVER () FROM t",
    "WITH c AS MATERIALIZED (SELECT id FROM t) SELECT array_agg(id) FROM c", "SELECT DISTINCT ON (k) k, id FROM t",
    "SELECT max(ctid), max(xmin::text), count(tableoid) FROM t", "SELECT count(*) FROM (SELECT FROM t WHERE k = 1 FOR UPDATE) s",
    "SELECT count(*) FROM t TABLESAMPLE system (50) REPEATABLE (1)",
])
def test_order_and_system_columns_come_from_the_heap(session, query):
    assert scans(session, query)["t"] not in ("ColumnstoreScan", "HeapScan")
    same(session, query)


def test_statements_that_write(session):
    assert scans(session, "DELETE FROM t WHERE k = 1") == {"t": "Seq Scan"}
    before = int(same(session, "SELECT count(*) FROM t")[0][0])
    statement = "INSERT INTO t SELECT -id, k, label, amount FROM t WHERE amount IS NOT NULL"
    assert scans(session, statement) == {"t": "ColumnstoreScan"}
    ok(session, f"BEGIN; {statement}; UPDATE t SET k = 9 WHERE amount > (SELECT avg(amount) FROM t)")
    assert same(session, "SELECT count(*) FROM t") == [(str(2 * before),)]
    same(session, TOTALS)
    ok(session, "ROLLBACK")
    same(session, TOTALS)


def test_cursors(session):
    ok(session, "BEGIN; DECLARE c CURSOR FOR SELECT id FROM t WHERE k = 3")
    second = ok(session, "FETCH 2 c")[1]
    assert ok(session, "FETCH PRIOR c") == [("3",)] and ok(session, "FETCH c") == [second]
    assert ok(session, "UPDATE t SET other = 5 WHERE CURRENT OF c RETURNING id") == [second]
    expected = ok(session, TOTALS)
    assert scans(session, f"DECLARE d SCROLL CURSOR FOR {TOTALS}") == {"t": "ColumnstoreScan"}
    ok(session, f"DECLARE d SCROLL CURSOR FOR {TOTALS}; DELETE FROM t WHERE k = 2")
    assert ok(session, "FETCH ALL d") == expected == ok(session, "FETCH BACKWARD ALL d")[::-1]


def test_serializable_readers_conflict_with_writers(server, database, session):
    """Write skew, with a plan that was cached for the index."""
    vacuum(session, "(INDEX_CLEANUP on) t")
    ok(session, "SELECT orochi.columnstore_refresh('t')")
    other = server.connect(database)
    for each in (session, other):
        ok(each, "PREPARE total AS SELECT sum(amount) FROM t; EXECUTE total")
        assert scans(each, "EXECUTE total") == {"t": "ColumnstoreScan"}
    for each, row in ((session, 1), (other, ROWS - 1)):
        ok(each, f"BEGIN ISOLATION LEVEL SERIALIZABLE; UPDATE t SET amount = 0 WHERE id = {row}")
    ok(session, "EXECUTE total")
    outcomes = [perform(other, "EXECUTE total"), perform(session, "COMMIT"), perform(other, "COMMIT")]
    assert [outcome.error[0] for outcome in outcomes if outcome.error] == ["40001"]
    ok(session, "BEGIN ISOLATION LEVEL SERIALIZABLE")
    assert nodes(session, "SELECT sum(amount) FROM t")[-1]["Reason"] == "the transaction is serializable"


@pytest.mark.parametrize("storage", ["extended", "external", "main"])
def test_toasted_values(session, storage):
    ok(session, f"""CREATE TABLE wide (id int, body text, n numeric, tail int); ALTER TABLE wide ALTER body SET STORAGE {storage};
        INSERT INTO wide SELECT g, CASE WHEN g % 10 > 0 THEN 'short' WHEN g % 20 = 0 THEN repeat(md5(g::text), 8000) END,
            CASE WHEN g = 7 THEN (repeat('1234567', 9000))::numeric ELSE g END, -g FROM generate_series(1, 1200) g; SET orochi.enable_heap_scan = on""")
    queries = ["SELECT count(body), max(md5(body)), sum(length(body)), md5(sum(n)::text), sum(tail) FROM wide",
               "SELECT id, md5(body), md5(n::text) FROM wide WHERE tail % 140 = 0 OR tail = -7 ORDER BY 1"]
    assert scans(session, "SELECT sum(tail) FROM wide WHERE body LIKE '%a%'") == {"wide": "HeapScan"}
    same(session, "SELECT sum(tail) FROM wide WHERE body LIKE '%a%'")
    for step in ("CREATE INDEX ON wide USING columnstore (id, body, n, tail)", "UPDATE wide SET tail = tail WHERE id % 300 = 0"):
        vacuum(session, "wide")
        ok(session, step)
        for query in queries:
            assert scans(session, query) == {"wide": "ColumnstoreScan"}
            same(session, query)
    assert not ok(session, "SELECT * FROM orochi.columnstore_check('wide')")


@pytest.mark.slow
def test_segment_that_exceeds_a_stripe(session):
    ok(session, """CREATE TABLE wide (id int, body text); ALTER TABLE wide ALTER body SET STORAGE external;
        INSERT INTO wide SELECT g, string_agg(encode(sha512((g * 9000 + n)::text::bytea), 'base64'), '')
        FROM generate_series(1, 400) g, generate_series(1, 8000) n GROUP BY g""")
    vacuum(session, "wide")
    ok(session, "SET maintenance_work_mem = '1GB'; CREATE INDEX ON wide USING columnstore (id, body); SET orochi.enable_heap_scan = on")
    (coverage, refreshable), = ok(session, "SELECT coverage, refreshable_blocks FROM orochi.columnstore_status('wide')")
    assert 0 < float(coverage) < 1 and refreshable == "0"
    same(session, "SELECT count(*), sum(id), sum(hashtext(body)) FROM wide")


def test_rows_that_lack_columns(session):
    ok(session, """ALTER TABLE t DROP other, ADD added text DEFAULT 'old', ADD number int8 DEFAULT 5, ADD nothing int2;
        INSERT INTO t VALUES (0, 0, NULL, NULL, 'new', NULL, 1), (-1, NULL, 'x', 1, NULL, 6, NULL)""")
    query = "SELECT added, number, nothing, count(*), count(k) FROM t GROUP BY 1, 2, 3 ORDER BY 1, 2, 3"
    assert scans(session, query) == {"t": "HeapScan"}
    expected = same(session, query)
    vacuum(session, "t")
    ok(session, "CREATE INDEX ON t USING columnstore (nothing, number, added, k)")
    assert scans(session, query) == {"t": "ColumnstoreScan"}
    assert ok(session, query) == expected
