"""The hnsw index: codes, builds, and maintenance of the graph."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.session import ok, perform, vacuum
from harness.vector_search import FORCE_INDEX, GRAPH_ONLY, assert_all_reachable, mean_recall, vector

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
OPERATORS = {"l2": "<->", "ip": "<#>", "cosine": "<=>", "l1": "<+>", "hamming": "<~>", "jaccard": "<%>"}
INDEX = "CREATE INDEX near ON items USING hnsw (v vector_l2_ops)"
SMALL = "WITH (m = 8, ef_construction = 24)"


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database)
    ok(session, f"{FORCE_INDEX}; {GRAPH_ONLY}")
    yield session
    session.close()


def create(db, value, rows):
    ok(db, f"CREATE TABLE items WITH (autovacuum_enabled = off) AS SELECT id, {value} AS v FROM generate_series(1, {rows}) id")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("name", ["vector", "halfvec", "sparsevec", "bit"])
def test_operator_classes(db, name):
    """Expression indexes over enough dimensions to be quantized; half of the rows arrive after the build."""
    key = "(binary_quantize(v)::bit(45))" if name == "bit" else f"(v::{name}(45))"
    metrics = list(OPERATORS)[4:] if name == "bit" else list(OPERATORS)[:4]
    create(db, vector("id", 45), 100)
    for metric in metrics:
        ok(db, f"CREATE INDEX ON items USING hnsw ({key} {name}_{metric}_ops) {SMALL}")
    ok(db, f"INSERT INTO items SELECT id, {vector('id', 45)} FROM generate_series(101, 200) id; DELETE FROM items WHERE id % 9 = 0")
    vacuum(db, "items")
    for metric in metrics:
        assert mean_recall(db, OPERATORS[metric], key) >= 0.9, metric
    # With every row a candidate, only a wrong lower bound could lose one.
    ok(db, "SET hnsw.ef_search = 200")
    for metric in metrics:
        assert mean_recall(db, OPERATORS[metric], key) == 1, metric


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("metric", list(OPERATORS)[:4])
def test_sparse_vectors_longer_than_their_codes(db, metric):
    value = """(SELECT '{{' || string_agg(d * 100000 || ':' || hashint4(id * 5000 + d) / 2e9, ',') || '}}/1000000000'
        FROM generate_series(1, {}) d)::sparsevec(1000000000)"""
    create(db, value.format(5), 40)
    ok(db, f"CREATE INDEX ON items USING hnsw (v sparsevec_{metric}_ops); SET hnsw.ef_search = 100")
    ok(db, f"INSERT INTO items SELECT -id, {value.format('id * 60')} FROM generate_series(1, 20) id")
    assert mean_recall(db, OPERATORS[metric], queries=3) == 1


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("change", ["+ array_fill(10000, '{40}')::vector", "* array_fill(1e-15, '{40}')::vector", "* array_fill(1e17, '{40}')::vector"])
def test_offset_and_scale_do_not_affect_recall(db, change):
    create(db, f"({vector('id', 40)} {change})::vector(40)", 200)
    ok(db, f"{INDEX} {SMALL}")
    assert mean_recall(db) >= 0.9


def test_index_is_smaller_than_its_vectors(db):
    create(db, vector("id", 384), 200)
    ok(db, INDEX)
    assert int(ok(db, "SELECT pg_relation_size('near')")[0][0]) < 200 * 384 * 4 / 2


def test_serial_builds_are_repeatable(db):
    create(db, vector("id", 16), 400)
    ok(db, f"{INDEX} WITH (m = 2, ef_construction = 4); SET hnsw.ef_search = 1")
    query = "SELECT (SELECT id FROM items b ORDER BY b.v <-> a.v LIMIT 1) FROM items a"
    before = ok(db, query)
    ok(db, "REINDEX INDEX near")
    assert ok(db, query) == before


@pytest.mark.parametrize("option", ["", "CONCURRENTLY"])
def test_parallel_build_beyond_maintenance_work_mem(db, option):
    rows = settings.size(1500, 50_000)
    names = [f"c{number}" for number in range(12)]
    # Wide INCLUDE columns fill the memory with few rows.
    create(db, "".join(f"''::name AS {name}, " for name in names) + vector(f"id % {rows - 100}", 6), rows)
    ok(db, "ALTER TABLE items SET (parallel_workers = 2); SET max_parallel_maintenance_workers = 2")
    ok(db, "SET maintenance_work_mem = '1MB'; SET client_min_messages = debug1")
    outcome = perform(db, f"CREATE INDEX {option} ON items USING hnsw (v vector_l2_ops) INCLUDE ({', '.join(names)}) {SMALL}")
    assert outcome.error is None, outcome
    assert any("does not fit into maintenance_work_mem" in notice for notice in outcome.notices), outcome
    assert any("building index" in notice and "parallel workers" in notice for notice in outcome.notices), outcome
    assert_all_reachable(db, 6)
    assert mean_recall(db) >= 0.9


@pytest.mark.slow
def test_build_reports_progress_and_can_be_cancelled(server, database, db):
    create(db, vector("id", 16), 20_000)
    progress = f"SELECT phase, tuples_total FROM pg_stat_progress_create_index WHERE pid = {db.get_backend_pid()} AND tuples_done > 0"
    observer = server.connect(database)
    with ThreadPoolExecutor() as pool:
        build = pool.submit(perform, db, f"{INDEX} WITH (m = 100, ef_construction = 1000)")
        seen = process.wait_until(lambda: ok(observer, progress), 120, "the build links rows")
        db.cancel()
        assert build.result().error[0] == "57014"
    assert seen == [("building index: loading tuples", "20000")]
    observer.close()


def test_altered_options_apply_to_the_next_build(db):
    create(db, vector("id", 3), 50)
    ok(db, f"{INDEX}; ALTER INDEX near SET (m = 48); INSERT INTO items VALUES (0, '[1,2,3]')")
    assert_all_reachable(db, 3)
    assert perform(db, "REINDEX INDEX near").error[0] == "22023"
    ok(db, "ALTER INDEX near SET (ef_construction = 96); REINDEX INDEX near")


def test_temporary_table(db):
    ok(db, f"CREATE TEMP TABLE items (id int, v vector(40)); {INDEX}; INSERT INTO items SELECT id, {vector('id', 40)} FROM generate_series(1, 60) id")
    assert_all_reachable(db, 40)


def test_vacuum_of_equal_vectors_is_linear(db):
    create(db, "'[1,2,3]'::vector(3)", 3000)
    ok(db, INDEX)

    def visits():
        ok(db, "SELECT pg_stat_force_next_flush()")
        return int(ok(db, "SELECT pg_stat_get_blocks_fetched('near'::regclass)")[0][0])

    for condition in ("id % 10 > 0", "true"):
        ok(db, f"DELETE FROM items WHERE {condition}")
        before = visits()
        vacuum(db, "items")
        assert visits() - before < 30 * 3000
        assert_all_reachable(db, 3)


@pytest.mark.parametrize("deleted", [40, 200])
def test_vectors_stored_again_during_vacuum(server, database, db, deleted):
    create(db, vector("id", 6), 200)
    ok(db, f"{INDEX} {SMALL}")
    cleaner = server.connect(database, options={"vacuum_cost_delay": "1", "vacuum_cost_limit": "20"})
    for _ in range(settings.size(2, 30)):
        ok(db, f"DELETE FROM items WHERE id <= {deleted}")
        with ThreadPoolExecutor() as pool:
            running = pool.submit(vacuum, cleaner, "items")
            for row in range(1, deleted + 1):
                ok(db, f"INSERT INTO items SELECT {row}, {vector(row, 6)} FROM pg_sleep(0.001)")
            running.result()
        assert_all_reachable(db, 6)
    cleaner.close()


def test_first_rows_from_several_sessions(server, database, db):
    tables, barrier = [f"t{number}" for number in range(settings.size(15, 200))], threading.Barrier(4)
    for table in tables:
        ok(db, f"CREATE TABLE {table} (id int, v vector(3)); CREATE INDEX ON {table} USING hnsw (v vector_l2_ops) WITH (m = 2)")

    def write(row):
        session = server.connect(database)
        for number, table in enumerate(tables):
            barrier.wait(120)
            ok(session, f"INSERT INTO {table} VALUES ({row}, '[{row},{number},0]')")
        session.close()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(4)))
    for table in tables:
        assert_all_reachable(db, 3, table)


def test_cursor_survives_reuse_of_nodes(server, database, db):
    create(db, vector("id", 6), 400)
    ok(db, f"{INDEX} {SMALL}; DELETE FROM items WHERE id % 3 = 0")
    first = ok(db, f"BEGIN; DECLARE c CURSOR FOR SELECT id FROM items ORDER BY v <-> '{[0] * 6}'; FETCH 20 c")
    server.query("VACUUM items", database=database)
    server.query(f"INSERT INTO items SELECT id, {vector('id', 6)} FROM generate_series(401, 550) id", database=database)
    rows = [int(row) for row, in first + ok(db, "FETCH ALL c")]
    assert sorted(rows) == [row for row in range(1, 401) if row % 3]
