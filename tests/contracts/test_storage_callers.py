"""What others than PostgreSQL's statements ask of a columnar table: checks, samples, index builds, parallel workers, statistics, single steps of the mover."""

import pytest

from harness import settings, twins
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")
# The names of the settings that have changed between majors.
PARALLEL = {
    "min_parallel_table_scan_size": 0,
    "min_parallel_index_scan_size": 0,
    "parallel_setup_cost": 0,
    "parallel_tuple_cost": 0,
    "max_parallel_workers_per_gather": 2,
    "parallel_leader_participation": "off",
}


@pytest.fixture(name="session")
def session_in_database(server, database):
    """A session in the test's database."""
    connection = server.connect(database)
    yield connection
    connection.close()


def both(session, statement):
    """Executes a statement for the heap and for the columnar table, `{}` being the table; both must succeed."""
    return [ok(session, statement.replace("{}", table)) for table in ("h", "c")]


def create(session, columns="id int PRIMARY KEY, g int, b text", options=""):
    """The tables h and c, without anything that comes by itself."""
    for table, method in (("h", "heap"), ("c", "columnar")):
        ok(session, f"CREATE TABLE {table} ({columns}) USING {method} WITH (autovacuum_enabled = off{options})")


def lives(session):
    """Brings a table through its life and names each stage: rows in the row store and in stripes, deleted before and after VACUUM, moved, rolled back."""
    both(session, "INSERT INTO {} SELECT i, i % 50, repeat('b', i % 90) FROM generate_series(1, 6000) i")
    yield "loaded"
    ok(session, "CALL orochi.columnar_compact('c')")
    yield "compacted"
    both(session, "DELETE FROM {} WHERE id % 7 = 0")
    yield "deleted"
    both(session, "VACUUM (INDEX_CLEANUP on) {}")
    yield "vacuumed"
    both(session, "UPDATE {} SET g = g + 100 WHERE id % 11 = 0")
    both(session, "BEGIN; INSERT INTO {} SELECT i, 0, 'gone' FROM generate_series(10001, 13000) i; ROLLBACK")
    both(session, "INSERT INTO {} SELECT i, 1, 'few' FROM generate_series(20001, 20100) i")
    yield "updated"
    both(session, "DELETE FROM {} WHERE id % 13 = 0")
    both(session, "VACUUM (INDEX_CLEANUP on) {}")
    yield "vacuumed again"
    ok(session, "CALL orochi.columnar_compact('c')")
    yield "compacted again"


@pytest.mark.slow
def test_amcheck(session):
    """amcheck finds every row of the table in its indexes, and as many entries as there are rows, whatever has happened to them."""
    ok(session, "CREATE EXTENSION amcheck")
    create(session)
    both(session, "CREATE INDEX {}_g ON {} (g)")
    both(session, "CREATE INDEX {}_few ON {} (id) WHERE g > 30")
    functions = ok(session, "SELECT count(*) FROM pg_proc WHERE proname = 'bt_index_check' AND pronargs = 3")
    unique = ", true" if functions == [("1",)] else ""
    for stage in lives(session):
        for index in ("pkey", "g", "few"):
            for check in (f"bt_index_check('{{}}_{index}', true{unique})", f"bt_index_parent_check('{{}}_{index}', true, true{unique})"):
                assert both(session, f"SELECT {check}") == [[("",)]] * 2, stage
        # Rows that only this transaction sees, and some that it does not see any more.
        ok(session, "BEGIN; INSERT INTO c SELECT i, 3, 'mine' FROM generate_series(30001, 33000) i; DELETE FROM c WHERE id % 17 = 0")
        ok(session, f"SELECT bt_index_check('c_pkey', true{unique}), bt_index_parent_check('c_g', true)")
        ok(session, "ROLLBACK")


def test_amcheck_beside_an_old_snapshot(server, database, session):
    """Rows that only an old snapshot sees have their entries, and amcheck within that snapshot finds them."""
    ok(session, "CREATE EXTENSION amcheck")
    create(session)
    both(session, "INSERT INTO {} SELECT i, i, 'b' FROM generate_series(1, 5000) i")
    ok(session, "CALL orochi.columnar_compact('c')")
    old = server.connect(database)
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM c")
    both(session, "DELETE FROM {} WHERE id % 2 = 0")
    both(session, "VACUUM (INDEX_CLEANUP on) {}")
    ok(session, "CALL orochi.columnar_compact('c')")
    for one in (old, session):
        ok(one, "SELECT bt_index_check('c_pkey', true), bt_index_parent_check('c_pkey', true, true)")
    assert ok(old, "SELECT count(*) FROM c") == [("5000",)]
    ok(old, "ROLLBACK")
    old.close()
    ok(session, "VACUUM c")
    ok(session, "SELECT bt_index_parent_check('c_pkey', true, true)")


# The first page of a columnar table's own file is its only one.
TOOLS = {
    "pgstattuple": ["SELECT pgstattuple('{}')", "SELECT pgstatindex('{}_pkey')"],
    "pageinspect": ["SELECT get_raw_page('{}', 0)", "SELECT bt_metap('{}_pkey')"],
    "pg_visibility": [
        "SELECT pg_visibility_map_summary('{}')",
        "SELECT count(*) FROM pg_visibility('{}')",
        "SELECT pg_check_visible('{}')",
        "SELECT pg_check_frozen('{}')",
    ],
    "pg_prewarm": [
        "SELECT pg_prewarm('{}') >= 0",
        "SELECT pg_prewarm('{}', 'prefetch') >= 0",
        "SELECT pg_prewarm('{}_pkey') > 0",
        "SELECT pg_prewarm(reltoastrelid::regclass) > 0 FROM pg_class WHERE oid = '{}'::regclass",
    ],
    "pg_freespacemap": ["SELECT count(*) >= 0 FROM pg_freespace('{}')"],
    "amcheck": ["SELECT count(*) FROM verify_heapam('{}')"],
    "pgrowlocks": ["SELECT count(*) FROM pgrowlocks('{}')"],
    "pg_surgery": ["SELECT heap_force_freeze('{}', ARRAY['(0,9999)']::tid[])"],
}


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("extension", TOOLS)
def test_tools_that_read_pages(server, session, extension):
    """Tools for a heap's pages succeed, say that the table is none, or do not find its pages; nothing crashes, and the table stays as it was."""
    if not server.installation.has_extension(extension):
        pytest.skip(f"{extension} is not installed")
    ok(session, f"CREATE EXTENSION {extension}")
    create(session)
    both(session, "INSERT INTO {} SELECT i, i, 'b' FROM generate_series(1, 5000) i")
    both(session, "VACUUM (FREEZE) {}")
    for statement in TOOLS[extension]:
        outcome = perform(session, statement.replace("{}", "c"))
        assert outcome.error is None or outcome.error[0] in ("0A000", "42809", "22023", "55000", "XX001"), f"{statement}: {outcome}"
    assert both(session, "SELECT count(*), sum(id) FROM {}") == [[("5000", "12502500")]] * 2


def test_samples(server, session):
    """Every method of TABLESAMPLE gives rows of the table, each once, and all of them if it is asked for all."""
    create(session)
    methods = {"bernoulli (100)": None, "system (100)": None, "system_rows (100000)": "tsm_system_rows", "system_time (60000)": "tsm_system_time"}
    for stage in lives(session):
        everything = both(session, "SELECT count(*), sum(id) FROM {}")
        assert everything[0] == everything[1], stage
        for method, extension in methods.items():
            if extension is None or server.installation.has_extension(extension):
                ok(session, f"CREATE EXTENSION IF NOT EXISTS {extension}" if extension else "SELECT")
                assert both(session, f"SELECT count(*), sum(id) FROM {{}} TABLESAMPLE {method}") == everything, f"{stage}: {method}"


INDEXES = {
    "btree": ("CREATE INDEX {}_i ON {} (g, id)", "g = 7 AND id < 3000"),
    "hash": ("CREATE INDEX {}_i ON {} USING hash (g)", "g = 7"),
    "brin": ("CREATE INDEX {}_i ON {} USING brin (id) WITH (pages_per_range = 2)", "id BETWEEN 400 AND 900"),
    "gin": ("CREATE INDEX {}_i ON {} USING gin (a)", "a @> ARRAY[7]"),
    "gist": ("CREATE INDEX {}_i ON {} USING gist (p)", "p <@ box '(5, 5, 90, 90)'"),
    "spgist": ("CREATE INDEX {}_i ON {} USING spgist (p)", "p <@ box '(5, 5, 90, 90)'"),
}


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("order", ["", "order_by => 'g'"])
@pytest.mark.parametrize("method", INDEXES)
def test_index_builds(session, method, order):
    """An index that is built by one process, by several, concurrently or anew finds the rows of a heap's."""
    create(session, "id int, g int, a int[], p point")
    if order:
        ok(session, f"SELECT orochi.columnar_set_options('c', {order})")
    both(session, "INSERT INTO {} SELECT i, i % 50, ARRAY[i % 50, i], point(i % 100, i / 100) FROM generate_series(1, 9000) i")
    ok(session, "CALL orochi.columnar_compact('c')")
    both(session, "DELETE FROM {} WHERE id % 3 = 0")
    both(session, "INSERT INTO {} SELECT i, i % 50, ARRAY[i % 50, i], point(i % 100, i / 100) FROM generate_series(9001, 9300) i")
    statement, condition = INDEXES[method]
    ok(session, "SET min_parallel_table_scan_size = 0; SET enable_seqscan = off")
    found = f"SELECT count(*), sum(id) FROM {{}} WHERE {condition}"
    for workers in (0, 3):
        ok(session, f"SET max_parallel_maintenance_workers = {workers}")
        for build in (statement, statement.replace("INDEX", "INDEX CONCURRENTLY")):
            for table in ("h", "c"):
                ok(session, build.replace("{}", table))
            heap, columnar = both(session, found)
            assert heap == columnar and heap != [("0", None)], build
            for again in ("REINDEX INDEX {}_i", "REINDEX INDEX CONCURRENTLY {}_i"):
                ok(session, again.replace("{}", "c"))
                assert ok(session, found.replace("{}", "c")) == heap, again
            both(session, "DROP INDEX {}_i")


QUERIES = [
    "SELECT count(*) FROM {} WHERE id = 9",
    "SELECT count(*), sum(g) FROM {} WHERE id BETWEEN 100 AND 4000",
    "SELECT count(*), sum(id) FROM {}",
    "SELECT count(*), sum(a.id) FROM {} a JOIN {} b ON a.id = b.id WHERE a.g < 25",
    "SELECT count(*), max(b) FROM {} WHERE g IN (3, 4, 105)",
]


@pytest.mark.slow
@pytest.mark.parametrize(
    "scans",
    ["enable_seqscan", "enable_bitmapscan, enable_seqscan", "enable_indexscan, enable_indexonlyscan, enable_seqscan", "enable_hashjoin, enable_mergejoin"],
)
def test_parallel_workers_know_the_transaction(server, session, scans):
    """Workers see what their own transaction has written, changed, deleted, rolled back and moved."""
    create(session)
    both(session, "CREATE INDEX {}_g ON {} (g)")
    both(session, "INSERT INTO {} SELECT i, i % 50, 'b' || i FROM generate_series(1, 5000) i")
    force = "debug_parallel_query" if server.installation.major >= 16 else "force_parallel_mode"
    for name, value in {**PARALLEL, force: "on", **dict.fromkeys(scans.split(", "), "off")}.items():
        ok(session, f"SET {name} = {value}")
    move = "SELECT orochi.columnar_compact_step('c')"
    ok(session, "BEGIN")
    steps = [
        move,
        "UPDATE {} SET g = g + 100 WHERE id % 5 = 0",
        "DELETE FROM {} WHERE id % 6 = 0",
        move,
        "INSERT INTO {} SELECT i, i % 50, 'new' FROM generate_series(5001, 8000) i",
        "SAVEPOINT s",
        "DELETE FROM {} WHERE id % 4 = 0",
        move,
        "ROLLBACK TO s",
        "UPDATE {} SET b = 'z' WHERE id = 9",
        move,
        "DELETE FROM {} WHERE id < 50",
        move,
        "COMMIT",
    ]
    for step in steps:
        both(session, step) if "{}" in step else ok(session, step)
        for query in QUERIES:
            heap, columnar = both(session, query)
            assert heap == columnar, f"after {step}: {query}"


@pytest.mark.slow
def test_mover_within_one_command(session):
    """Steps of a compaction that follow one another in one command or transaction write, and delete again, what none of them has committed."""
    create(session, "id int PRIMARY KEY, v int")
    ok(session, "SELECT orochi.columnar_set_options('c', stripe_row_limit => 2000)")
    steps = "SELECT orochi.columnar_compact_step('c') FROM generate_series(1, 30)"
    both(session, "INSERT INTO {} SELECT i, i FROM generate_series(1, 30000) i")
    for remainder in range(6):
        both(session, f"DELETE FROM {{}} WHERE id % 40 = {remainder}")
        both(session, f"INSERT INTO {{}} SELECT i, 0 FROM generate_series({100000 + remainder * 1000}, {100700 + remainder * 1000}) i")
        ok(session, steps)
        ok(session, f"BEGIN; {steps}; UPDATE c SET v = v + 1 WHERE id % 40 = 20; {steps}; SAVEPOINT s; {steps}; ROLLBACK TO s; {steps}; COMMIT")
        ok(session, "UPDATE h SET v = v + 1 WHERE id % 40 = 20")
        ok(session, "VACUUM c")
        heap, columnar = both(session, f"SELECT {twins.fingerprint_sql('{}')}")
        assert heap == columnar


_COUNTS = "n_tup_ins, n_tup_upd, n_tup_del, n_live_tup, n_dead_tup, n_mod_since_analyze, n_ins_since_vacuum"


def counts(session):
    """What the statistics system says of both tables, once it has heard all of this session."""
    ok(session, "SELECT pg_stat_force_next_flush()")
    rows = ok(session, f"SELECT {_COUNTS} FROM pg_stat_user_tables WHERE relname IN ('h', 'c') ORDER BY relname DESC")
    return [dict(zip(_COUNTS.split(", "), map(int, row), strict=True)) for row in rows]


def assert_same_counts(session, stage):
    """Estimates may be off by a fiftieth."""
    heap, columnar = counts(session)
    different = [name for name, value in heap.items() if abs(value - columnar[name]) > max(value / 50, 2)]
    assert not different, f"after {stage}: {different} of heap {heap}, columnar {columnar}"


@pytest.mark.slow
def test_autovacuum_is_told_what_it_is_told_of_a_heap(server, database, session):
    """Living, dead and changed rows are counted as a heap's, through ANALYZE and VACUUM, in a transaction and beside an old snapshot."""
    create(session, "id int PRIMARY KEY, v int", ", fillfactor = 100")
    both(session, "CREATE INDEX {}_v ON {} (v)")
    steps = [
        "INSERT INTO {} SELECT i, i FROM generate_series(1, 30000) i",
        "compact",
        "ANALYZE {}",
        "DELETE FROM {} WHERE id % 3 = 0",
        "ANALYZE {}",
        "ANALYZE {}",
        "compact",
        "ANALYZE {}",
        "VACUUM {}",
        "ANALYZE {}",
        "UPDATE {} SET v = -v WHERE id % 5 = 0",
        "ANALYZE {}",
        "BEGIN; INSERT INTO {} SELECT i, i FROM generate_series(50001, 54000) i; ROLLBACK",
        "ANALYZE {}",
        "BEGIN; DELETE FROM {} WHERE id % 4 = 0; ANALYZE {}; COMMIT",
        "VACUUM (ANALYZE) {}",
        "VACUUM {}",
    ]
    for step in steps:
        ok(session, "CALL orochi.columnar_compact('c')") if step == "compact" else both(session, step)
        assert_same_counts(session, step)
    old = server.connect(database)
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    for step in (
        "DELETE FROM {} WHERE id % 7 = 1",
        "INSERT INTO {} SELECT i, i FROM generate_series(60001, 60500) i",
        "DELETE FROM {} WHERE id > 60300",
        "VACUUM {}",
        "ANALYZE {}",
    ):
        both(session, step)
        assert_same_counts(session, f"{step}, beside an old snapshot")
    ok(old, "ROLLBACK")
    old.close()
    both(session, "VACUUM {}")
    assert_same_counts(session, "the old snapshot has gone")
    both(session, "TRUNCATE {}")
    assert_same_counts(session, "TRUNCATE")


@pytest.mark.slow
def test_dead_rows_after_a_crash(make_server):
    """Statistics are lost in a crash; ANALYZE finds the dead rows again that VACUUM has not seen."""
    server = make_server(name="forgotten", config={"autovacuum": "off", "orochi.mover_enabled": "off"})
    server.create_database("forgotten")
    session = server.connect("forgotten")
    create(session)
    both(session, "INSERT INTO {} SELECT i, i, 'b' FROM generate_series(1, 20000) i")
    ok(session, "CALL orochi.columnar_compact('c')")
    both(session, "VACUUM {}")
    both(session, "DELETE FROM {} WHERE id % 4 = 0")
    server.crash()
    server.start()
    session = server.connect("forgotten")
    both(session, "ANALYZE {}")
    heap, columnar = counts(session)
    assert heap["n_dead_tup"] == 5000 and abs(columnar["n_dead_tup"] - 5000) < 100, (heap, columnar)
    both(session, "VACUUM {}")
    both(session, "ANALYZE {}")
    assert [table["n_dead_tup"] for table in counts(session)] == [0, 0]
    session.close()
