"""ivfflat: quantized lists, builds, filters and the first page format. With all lists probed, results equal those of an exact search."""

import random
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import settings
from harness.process import wait_until
from harness.session import blocks, ok, perform, vacuum

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.once]
ROWS = settings.size(600, 20_000)
DIMENSIONS = 50
OPERATORS = {"l2": "<->", "ip": "<#>", "cosine": "<=>"}
BY_INDEX = "SET enable_seqscan = off; SET enable_sort = off; SET jit = off; SET orochi.enable_vectorized_execution = off"


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database)
    yield session
    session.close()


def add(db, first, last, dimensions=DIMENSIONS, element="x"):
    ok(db, f"""INSERT INTO items SELECT i, nullif(i % 20, 19), ARRAY(SELECT {element} FROM
        (SELECT hashint4(i * 2000 + d) / 2e9::float8 FROM generate_series(1, {dimensions}) d) s (x)) FROM generate_series({first}, {last}) i""")


def create(db, kind="vector", rows=ROWS, dimensions=DIMENSIONS, element="x", method="heap"):
    ok(db, f"CREATE TABLE items (id int, tag int, v {kind}({dimensions})) USING {method}")
    add(db, 1, rows, dimensions, element)


def assert_exact(db, operator="<->", key="v", condition="true", limit=10, queries=5):
    ok(db, f"{BY_INDEX}; SET ivfflat.probes = 32768")
    for query, in ok(db, f"SELECT {key} FROM items ORDER BY hashint4(id) LIMIT {queries}"):
        sql = f"SELECT {key} {operator} '{query}' FROM items WHERE {condition} ORDER BY ({key} {operator} '{query}') {{}} LIMIT {limit}"
        assert "using items_v" in str(ok(db, "EXPLAIN " + sql.format("")))
        assert ok(db, sql.format("")) == ok(db, sql.format("+ 0"))


def pages(db):
    return int(ok(db, "SELECT pg_relation_size('items_v') / 8192")[0][0])


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("kind", ["vector", "halfvec"])
@pytest.mark.parametrize("metric", OPERATORS)
def test_reranking_is_exact(db, kind, metric):
    create(db, kind)
    ok(db, f"CREATE INDEX items_v ON items USING ivfflat (v {kind}_{metric}_ops) WITH (lists = 5)")
    assert_exact(db, OPERATORS[metric])
    ok(db, "DELETE FROM items WHERE id % 3 = 0")
    vacuum(db, "items")
    add(db, ROWS + 1, 2 * ROWS, element="3 * x + 1")
    for level in ("baseline", "avx2", "avx512"):
        ok(db, f"SET orochi.simd_level = {level}")
        assert_exact(db, OPERATORS[metric], queries=2)
    assert_exact(db, OPERATORS[metric], limit=2 * ROWS, queries=1)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("element", ["1000 + x / 100", "x * 10 ^ (i % 30 - 15)", "1 + i % 2"])
@pytest.mark.parametrize("metric", OPERATORS)
def test_data_that_quantizes_badly(db, element, metric):
    create(db, rows=200, element=element)
    ok(db, f"CREATE INDEX items_v ON items USING ivfflat (v vector_{metric}_ops) WITH (lists = 4)")
    assert_exact(db, OPERATORS[metric])


@pytest.mark.parametrize("metric", ["l2", "ip"])
def test_overflowing_distances(db, metric):
    create(db, rows=100, element="x * CASE i % 3 WHEN 0 THEN 3e38 WHEN 1 THEN 1e-35 ELSE 1 END")
    ok(db, f"CREATE INDEX items_v ON items USING ivfflat (v vector_{metric}_ops) WITH (lists = 4)")
    assert_exact(db, OPERATORS[metric], queries=12)


def test_bit_index(db):
    create(db)
    key = f"(binary_quantize(v)::bit({DIMENSIONS}))"
    ok(db, f"CREATE INDEX items_v ON items USING ivfflat ({key} bit_hamming_ops) WITH (lists = 5)")
    add(db, ROWS + 1, 2 * ROWS)
    assert_exact(db, "<~>", key)


def test_rows_are_in_their_nearest_list(db):
    """Also after REINDEX has replaced the centroids that the session had cached."""
    create(db, rows=200)
    ok(db, f"CREATE INDEX items_v ON items USING ivfflat (v) WITH (lists = 20); {BY_INDEX}; SET ivfflat.iterative_scan = off")
    for first in (201, 301):
        add(db, first, first + 99)
        assert ok(db, "SELECT id FROM items q WHERE id IS DISTINCT FROM (SELECT id FROM items ORDER BY v <-> q.v LIMIT 1)") == []
        ok(db, "REINDEX INDEX items_v")


def test_filters(db):
    create(db, rows=2000)
    sql = f"SELECT v <-> '{[0] * DIMENSIONS}' FROM items WHERE tag = 3 ORDER BY 1 LIMIT 15"
    visits = []
    for include in ("", "INCLUDE (tag, id)"):
        ok(db, f"DROP INDEX IF EXISTS items_v; CREATE INDEX items_v ON items USING ivfflat (v) {include} WITH (lists = 10)")
        ok(db, f"UPDATE items SET tag = 3 WHERE id % 200 = {len(include)}")
        vacuum(db, "items")
        for condition in ("tag = 3", "tag IS NULL", "tag IN (1, 2) AND id > 1000", "tag = 99"):
            assert_exact(db, condition=condition, queries=1)
        visits.append(blocks(db, sql))
        ok(db, "SET ivfflat.probes = 1")
        distances = [float(distance) for distance, in ok(db, sql)]
        assert len(distances) == 15 and distances == sorted(distances)
    assert visits[1] < visits[0] * 0.6


def test_max_probes(db):
    create(db, rows=200)
    ok(db, f"CREATE INDEX items_v ON items USING ivfflat (v) WITH (lists = 4); {BY_INDEX}")
    counts = [len(ok(db, f"SET ivfflat.max_probes = {probes}; SELECT FROM items ORDER BY v <-> '{[0] * DIMENSIONS}' LIMIT 999")) for probes in (1, 2, 4)]
    assert counts[0] < counts[1] < counts[2] == 200


@pytest.mark.slow
@pytest.mark.parametrize("method, concurrently", [("heap", ""), ("heap", "CONCURRENTLY"), ("columnar", "")])
def test_parallel_build_with_little_memory(db, method, concurrently):
    """Each process flushes its buffer several times, and pages are full nevertheless."""
    rows = 4000
    create(db, rows=rows, dimensions=384, method=method)
    ok(db, "ALTER TABLE items SET (parallel_workers = 2); SET maintenance_work_mem = '1MB'; SET client_min_messages = debug1")
    ok(db, f"CREATE INDEX {concurrently} items_v ON items USING ivfflat (v) WITH (lists = 4)")
    assert any("with 2 parallel workers" in notice for notice in db.notices), db.notices
    ok(db, "RESET client_min_messages")
    assert pages(db) <= 2 + 4 + rows // 20
    assert ok(db, "SELECT reltuples::int FROM pg_class WHERE relname IN ('items', 'items_v')") == [(str(rows),)] * 2
    assert_exact(db, limit=2 * rows, queries=1)


def test_limits(db):
    create(db, rows=80, dimensions=2000)
    ok(db, "SET maintenance_work_mem = '1MB'")
    assert perform(db, "CREATE INDEX ON items USING ivfflat (v)").error[0] == "54000"
    assert perform(db, "CREATE INDEX ON items USING ivfflat (((v || v)::vector(4000)))").error[0] == "54000"
    ok(db, "CREATE INDEX items_v ON items USING ivfflat (v) WITH (lists = 2); ALTER INDEX items_v SET (lists = 9)")
    add(db, 81, 90, 2000)
    assert_exact(db, queries=1)


def test_progress(server, database, db):
    """The index expression waits for a lock when the second pass over the table has reached row 60."""
    create(db, rows=100)
    ok(db, """CREATE SEQUENCE calls; CREATE FUNCTION pause(v vector) RETURNS vector IMMUTABLE LANGUAGE plpgsql AS
        $$ BEGIN IF nextval('public.calls') = 160 THEN PERFORM pg_advisory_xact_lock(1); END IF; RETURN v; END $$""")
    observer = server.connect(database)
    ok(observer, "SELECT pg_advisory_lock(1)")
    with ThreadPoolExecutor() as pool:
        build = pool.submit(ok, db, f"CREATE INDEX ON items USING ivfflat ((pause(v)::vector({DIMENSIONS}))) WITH (lists = 2)")
        progress = "SELECT phase, tuples_done, tuples_total FROM pg_stat_progress_create_index WHERE datname = current_database()"
        try:
            wait_until(lambda: ok(observer, progress) == [("building index: assigning tuples", "59", "100")], 120, "the build's progress")
        finally:
            observer.close()
        build.result()


def test_version_1_pages(make_server):
    """An index file as release 0.2 wrote it: two lists of exact vectors, each interleaved with its TID."""
    server = make_server(name="ivfflat")
    server.create_database("v")
    db = server.connect("v")
    rng = random.Random(1)
    vectors = [[rng.randrange(100) for _ in range(DIMENSIONS)] for _ in range(30)]
    create(db, rows=0)
    ok(db, "INSERT INTO items VALUES " + ", ".join(f"({row}, 0, '{vector}')" for row, vector in enumerate(vectors)))
    ok(db, "CREATE INDEX items_v ON items USING ivfflat (v) WITH (lists = 2)")
    path = server.data / ok(db, "SELECT pg_relation_filepath('items_v')")[0][0]
    db.close()
    server.stop()
    server.run("pg_checksums", "--disable", "--no-sync", "-D", server.data)
    entry = struct.Struct(f"<II{DIMENSIONS}f").pack
    contents = [struct.pack("<IHHHHI", 0x4F524956, 1, DIMENSIONS, 0, 0, 2), entry(2, 2, *vectors[0]) + entry(3, 3, *vectors[1])]
    contents += [struct.pack("<iIII", -1, 15, n, 0) + b"".join(entry(0, row + 1, *vectors[row]) for row in range(n, 30, 2)) for n in (0, 1)]
    header = path.read_bytes()[:24]
    path.write_bytes(b"".join((header + content).ljust(8192, b"\0") for content in contents))
    db = server.start().connect("v")
    assert_exact(db)
    add(db, 31, 600, element="50 + 50 * x")
    ok(db, "DELETE FROM items WHERE id % 7 = 0")
    vacuum(db, "items")
    assert_exact(db, limit=1000)
    before = pages(db)
    ok(db, "REINDEX INDEX items_v")
    assert pages(db) < before * 0.6
    assert_exact(db)
    db.close()
