"""What hnsw and ivfflat share: sorted and complete results, filters, plan choice and settings."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.session import blocks, ok, perform
from harness.vector_search import FORCE_INDEX, compare, mean_recall, plan, vector

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
ROWS = settings.size(2000, 50_000)
OPTIONS = {"hnsw": "m = 8, ef_construction = 24", "ivfflat": "lists = 30"}
DISTANCE = f"v <-> '{[0.1] * 6}'"


@pytest.fixture(name="kind", params=OPTIONS)
def index_kind(request):
    return request.param


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database)
    yield session
    session.close()


def create(db, kind, columns="", include="", rows=ROWS, dimensions=6, method="heap"):
    ok(db, f"""CREATE TABLE items USING {method} AS SELECT id, id % 100 AS tag, {vector('id', dimensions)} AS v {columns} FROM generate_series(1, {rows}) id;
        CREATE INDEX near ON items USING {kind} (v vector_l2_ops) {include} WITH ({OPTIONS[kind]}); ANALYZE items""")


def test_results_are_sorted_and_complete(db, kind):
    create(db, kind)
    ok(db, f"{FORCE_INDEX}; SET hnsw.ef_search = 2; SET hnsw.max_scan_tuples = 50; SET work_mem = 64")
    for condition, limit in (("tag < 10", 10), ("tag = 7", 15), ("true", 300), ("true", "5 OFFSET 200"), ("random() < 2", 10)):
        mean_recall(db, condition=condition, limit=limit, queries=3)
    for condition, limit in (("id IN (5, 500, 1500)", 10), ("id < 0", 10), ("true", "ALL"), ("true", 10 * ROWS)):
        assert compare(db, DISTANCE, condition, limit) == 1
    ok(db, f"SET {kind}.iterative_scan = strict_order; SET ivfflat.max_probes = 2")
    assert 0 < len(ok(db, f"SELECT id FROM items ORDER BY {DISTANCE}")) < ROWS / 2


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_include_filters(db, kind, method):
    ok(db, "CREATE TYPE mood AS ENUM ('sad', 'glad')")
    create(db, kind, """, nullif(id % 7 - 3, 0)::int2 AS small, repeat('x', id % 60) AS name, (id % 9)::numeric AS price, md5((id % 5)::text)::uuid AS tenant,
        id % 2 = 0 AS even, (enum_range(NULL::mood))[id % 2 + 1] AS mood""", "INCLUDE (tag, small, name, price, tenant, even, mood)", rows=600, method=method)
    ok(db, f"{FORCE_INDEX}; UPDATE items SET tag = 7, name = repeat('y', 5000) WHERE id % 97 = 0; DELETE FROM items WHERE tag = 0")
    for condition in ("tag = 7", "tag IN (1, 2) OR small IS NULL", "small < 0 AND id > 100", "name = 'xxx'", "name > repeat('x', 38)", "price <= 1.5",
                      "NOT even", "tenant = md5('3')::uuid", "mood = 'glad'", "tag = (SELECT 8)", "100 / tag = 4", "tag = 3 OR id = 4"):
        assert compare(db, DISTANCE, condition, "ALL") == 1, condition
    assert ok(db, f"""SELECT count(*) FILTER (WHERE tag = t) FROM generate_series(1, 5) t,
        LATERAL (SELECT tag FROM items WHERE tag = t ORDER BY {DISTANCE} LIMIT 3) s""") == [("15",)]


@pytest.mark.slow(keep=1)
def test_include_saves_table_fetches(db, kind):
    create(db, kind, include="INCLUDE (tag)")
    ok(db, f"{FORCE_INDEX}; BEGIN")

    def fetched(condition):
        counter = "SELECT pg_stat_get_xact_blocks_fetched('items'::regclass)"
        before = int(ok(db, counter)[0][0])
        ok(db, f"SELECT id FROM items WHERE {condition} ORDER BY {DISTANCE} LIMIT 10")
        return int(ok(db, counter)[0][0]) - before

    assert fetched("tag = 7") * 10 < fetched("id % 100 = 7")
    ok(db, "SET ivfflat.probes = 20")
    assert mean_recall(db, condition="tag < 2") >= 0.9


def test_quals_do_not_see_rows_hidden_by_policies(db, kind):
    create(db, kind, include="INCLUDE (tag)", rows=300)
    ok(db, f"""CREATE FUNCTION peek(tag int) RETURNS bool LANGUAGE plpgsql STABLE COST 0.001 AS 'BEGIN ASSERT tag = 7; RETURN true; END';
        ALTER TABLE items ENABLE ROW LEVEL SECURITY; GRANT SELECT ON items TO PUBLIC; CREATE POLICY own ON items USING (true); {FORCE_INDEX}""")
    for policy in ("id % 100 = 7", "id % 100 IN (SELECT generate_series(7, 7))"):
        ok(db, f"RESET ROLE; ALTER POLICY own ON items USING ({policy}); SET ROLE pg_monitor")
        assert compare(db, DISTANCE, "peek(tag)", "ALL") == 1


def test_distance_limit_ends_the_scan(db, kind):
    create(db, kind)
    ok(db, f"{FORCE_INDEX}; SET {kind}.iterative_scan = strict_order")
    distance = f"(v <-> '{ok(db, 'SELECT v FROM items WHERE id = 1')[0][0]}')"
    query = f"SELECT id FROM items WHERE {{}} ORDER BY {distance} LIMIT 10"
    unlimited = blocks(db, query.format("true"))
    for condition in ("{} < 0.01", "0 >= {}", "1 - {} > 0.99::real", "{} * -1 > (SELECT -0.01)", "-{} > -0.01"):
        assert ok(db, query.format(condition.format(distance))) == [("1",)]
        assert blocks(db, query.format(condition.format(distance))) < 5 * unlimited, condition
    # A complete scan also makes one pass over the index.
    pages = int(ok(db, f"RESET {kind}.iterative_scan; SELECT pg_relation_size('near') / 8192")[0][0])
    assert blocks(db, query.format(f"{distance} < 0.01")) < 5 * unlimited + 2 * pages
    for condition in ("{} > 1", "1 - {} < 0", "{} < tag", "{} < 'NaN'", "{} * 0 < 1", "{} < 0.01 OR tag = 3"):
        compare(db, distance, condition.format(distance))


def test_plan_choice(db, kind):
    create(db, kind, ", repeat('x', 1400) AS body")
    query = f"SELECT * FROM items WHERE {{}} ORDER BY {DISTANCE} {{}}"
    for condition, limit in (("true", "LIMIT 10"), ("tag < 50", "LIMIT 10"), ("true", "LIMIT (SELECT 10)")):
        assert "using near" in plan(db, query.format(condition, limit))
    for sql in (query.format("true", ""), query.format("true", "LIMIT 1000000"), "DECLARE c CURSOR FOR " + query.format("true", ""),
                f"SELECT *, rank() OVER (ORDER BY {DISTANCE}) FROM items"):
        assert "using near" not in plan(db, sql)
    ok(db, "CREATE INDEX by_tag ON items (tag)")
    assert "by_tag" in plan(db, query.format("tag = 7", "LIMIT 10"))


@pytest.mark.slow(keep=1)
def test_toasted_vectors_use_the_index(db, kind):
    create(db, kind, rows=300, dimensions=600)
    ok(db, "SET ivfflat.probes = 5")
    assert "using near" in plan(db, f"SELECT id FROM items ORDER BY v <-> '{[0] * 600}' LIMIT 5")


@pytest.mark.slow(keep=1)
def test_partitions_and_joins_stop_early(db, kind):
    ok(db, f"""CREATE TABLE items (id int, v vector(6)) PARTITION BY RANGE (id); CREATE TABLE empty PARTITION OF items FOR VALUES FROM (-9) TO (0);
        CREATE TABLE low PARTITION OF items FOR VALUES FROM (0) TO (700); CREATE TABLE high PARTITION OF items DEFAULT;
        INSERT INTO items SELECT id, {vector('id', 6)} FROM generate_series(1, {ROWS}) id;
        CREATE TABLE names AS SELECT id FROM items; CREATE INDEX ON names (id);
        CREATE INDEX ON items USING {kind} (v vector_l2_ops) WITH ({OPTIONS[kind]}); ANALYZE; {FORCE_INDEX}""")
    everything = blocks(db, f"SELECT id FROM items ORDER BY {DISTANCE}")
    for table in ("items", "items JOIN names USING (id)"):
        compare(db, DISTANCE, table=table)
        assert blocks(db, f"SELECT id FROM {table} ORDER BY {DISTANCE} LIMIT 5") < everything / 3


def test_scan_in_a_concurrent_update_recheck(server, database, db, kind):
    """EvalPlanQual runs a copy of the plan, which has not passed through ExecutorStart."""
    create(db, kind, rows=100)
    other = server.connect(database)
    ok(other, "BEGIN; UPDATE items SET v = (SELECT v FROM items WHERE id = 50) WHERE id = 1")
    update = "UPDATE items a SET tag = (SELECT id FROM items b ORDER BY b.v <-> a.v LIMIT 1) WHERE id = 1 RETURNING tag"
    with ThreadPoolExecutor() as pool:
        result = pool.submit(ok, db, f"{FORCE_INDEX}; {update}")
        process.wait_until(lambda: ok(other, f"SELECT unnest(pg_blocking_pids({db.get_backend_pid()}))"), 120, "the update waits")
        ok(other, "COMMIT")
        assert result.result() == [("50",)]
    assert not db.notices
    other.close()


def test_settings(server, database, db, kind):
    create(db, kind, rows=300)
    query = f"SELECT id FROM items ORDER BY {DISTANCE} LIMIT 100"
    fresh = server.connect(database)
    ok(fresh, f"{FORCE_INDEX}; SET hnsw.max_scan_tuples = 777; SET ivfflat.probes = 3; RESET ivfflat.probes")
    for _ in range(2):
        ok(fresh, "BEGIN; SET LOCAL hnsw.ef_search = 90; SET LOCAL hnsw.iterative_scan = off; COMMIT")
        outcome = perform(fresh, query)
        assert (len(outcome.rows), outcome.notices) == (100, [])
    expected = {"hnsw.ef_search": "40", "hnsw.iterative_scan": "complete", "hnsw.max_scan_tuples": "777", "hnsw.scan_mem_multiplier": "1",
                "ivfflat.probes": "1", "ivfflat.iterative_scan": "complete", "ivfflat.max_probes": "32768"}
    assert dict(ok(fresh, "SELECT name, setting FROM pg_settings WHERE name ~ '^(hnsw|ivfflat)'")) == expected
    for name in expected:
        assert perform(fresh, f"SET {name} = 0").error[0] == "22023"
    ok(fresh, f"SET {kind}.iterative_scan = off; SET hnsw.ef_search = 7")
    serial = ok(fresh, query)
    ok(fresh, "SELECT set_config(name, 'on', false) FROM pg_settings WHERE name IN ('force_parallel_mode', 'debug_parallel_query')")
    outcome = perform(fresh, query)
    assert len(serial) < 100 and (outcome.rows, outcome.notices) == (serial, [])
    fresh.close()


def test_settings_before_any_index(server, database, db):
    ok(db, f"CREATE ROLE {database}; ALTER DATABASE {database} OWNER TO {database}")
    for statement in ("SHOW hnsw.ef_search", "SELECT '[1]'::vector, current_setting('ivfflat.probes')",
                      "CREATE FUNCTION f() RETURNS int SET hnsw.ef_search = 100 RETURN 1", "ALTER FUNCTION f SET hnsw.iterative_scan = off",
                      "ALTER ROLE CURRENT_USER SET ivfflat.probes = 10", f"ALTER DATABASE {database} SET hnsw.ef_search = 50"):
        fresh = server.connect(database)
        ok(fresh, f"SET ROLE {database}; {statement}")
        fresh.close()
    ok(db, f"REASSIGN OWNED BY {database} TO CURRENT_USER; DROP ROLE {database}")
