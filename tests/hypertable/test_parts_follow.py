"""Chunks, shards and the parts of continuous aggregates follow their table to another schema, and are never dropped without it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

OPTIONS = {"search_path": "origin,target,orochi"}
SCHEMAS = "CREATE SCHEMA origin; CREATE SCHEMA target"
TABLE = "CREATE TABLE m (k int, at date, PRIMARY KEY (k, at)); INSERT INTO m SELECT i, date '2024-01-01' + i FROM generate_series(1, 12) i"
HYPERTABLE = "SELECT create_hypertable('m', 'at', interval '7 days', migrate_data => true)"
DISTRIBUTED = "SELECT create_distributed_table('m', 'k', 3)"
AGGREGATE = "CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS SELECT time_bucket('1 day', at), k, count(*) FROM m GROUP BY 1, 2"
COUNT, ALL = "SELECT count(*) FROM m", [("12",)]


@pytest.fixture
def db(server, database):
    with closing(server.connect(database, options=OPTIONS)) as session:
        ok(session, f"{SCHEMAS}; {TABLE}; {HYPERTABLE}; SELECT compress_chunk(c) FROM show_chunks('m') c LIMIT 1")
        yield session


@pytest.fixture
def node(cluster):
    with closing(cluster.connect(options=OPTIONS)) as session:
        ok(session, SCHEMAS)
        yield session
        ok(session, "DROP SCHEMA IF EXISTS origin, target CASCADE")


def chunks(session):
    return [name for name, in ok(session, "SELECT show_chunks('m')")]


@pytest.mark.parametrize("statement", [
    "ALTER TABLE IF EXISTS ONLY m SET SCHEMA target",
    "DO 'BEGIN ALTER TABLE m SET SCHEMA public; ALTER TABLE public.m SET SCHEMA target; END'",
    "CREATE EXTENSION citext; ALTER EXTENSION citext ADD TABLE m; ALTER EXTENSION citext SET SCHEMA target",
])
def test_chunks_follow(db, statement):
    assert ok(db, f"{statement}; DROP SCHEMA origin; {COUNT}") == ALL


def test_names_taken_by_types_and_indexes(db):
    first, second, *_ = chunks(db)
    ok(db, f"""CREATE SCHEMA _target_parts; CREATE TYPE _target_parts.{first} AS ENUM (); CREATE TABLE _target_parts.{first}_1 ();
        CREATE TYPE _target_parts._{second} AS ENUM (); CREATE SEQUENCE _target_parts.{second}_pkey""")
    assert ok(db, f"ALTER TABLE m SET SCHEMA target; DROP SCHEMA origin; {COUNT}") == ALL
    assert chunks(db)[:2] == [f"{first}_2", second]
    assert perform(db, "INSERT INTO m SELECT * FROM m WHERE k = 6").error[:2] == ("23505", "m_pkey")


@pytest.mark.parametrize("order", [1, -1])
def test_concurrent_chunk_creation(server, database, db, order):
    first, second = ["INSERT INTO m VALUES (0, '2030-01-01')", "ALTER TABLE m SET SCHEMA target"][::order]
    with closing(server.connect(database, options=OPTIONS)) as other, ThreadPoolExecutor() as pool:
        is_blocked = f"SELECT FROM pg_locks WHERE NOT granted AND pid = {other.get_backend_pid()}"
        ok(db, "BEGIN; LOCK m")
        waiting = pool.submit(ok, other, f"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT; {second}; COMMIT")
        process.wait_until(lambda: ok(db, is_blocked), 60, "the second statement waits")
        ok(db, f"{first}; COMMIT")
        waiting.result()
    assert ok(db, f"DROP SCHEMA origin; {COUNT}") == [("13",)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("repair", [
    "DROP SCHEMA target CASCADE",
    "ALTER TABLE m SET SCHEMA origin; DROP SCHEMA target",
    "CREATE FUNCTION repair() RETURNS void LANGUAGE c AS 'orochi', 'gather_stray_parts_wrapper'; SELECT repair(); DROP SCHEMA target",
])
def test_stray_chunks_return(db, repair):
    for chunk in chunks(db):
        ok(db, f"ALTER TABLE {chunk} SET SCHEMA target")
    assert ok(db, f"{repair}; {COUNT}") == ALL


def test_other_cascades_are_refused(db):
    chunk = chunks(db)[0]
    for statements in (
        f"ALTER TABLE {chunk} OWNER TO leaver; DROP OWNED BY leaver",
        f"ALTER TABLE {chunk} SET SCHEMA target; ALTER SCHEMA target OWNER TO leaver; DROP OWNED BY leaver CASCADE",
        f"CREATE EXTENSION citext; ALTER EXTENSION citext ADD TABLE {chunk}; DROP EXTENSION citext",
        "DROP EXTENSION orochi CASCADE",
    ):
        state, _, message = perform(db, f"CREATE ROLE leaver; {statements}").error
        assert state == "2BP01" and message.endswith(f"{chunk} because table origin.m requires it")
    assert ok(db, COUNT) == ALL
    ok(db, f"DROP TABLE {chunk} CASCADE; CREATE ROLE leaver; ALTER TABLE m OWNER TO leaver; DROP OWNED BY leaver; DROP ROLE leaver")


def test_ordinary_partitions_stay_independent(db):
    ok(db, "CREATE TABLE p (k int) PARTITION BY LIST (k); CREATE TABLE p1 PARTITION OF p DEFAULT; INSERT INTO p VALUES (1)")
    assert not ok(db, "ALTER TABLE p SET SCHEMA target; DROP SCHEMA origin CASCADE; TABLE p")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("conversion", [DISTRIBUTED, "SELECT create_distributed_table('m', NULL)", f"{DISTRIBUTED}; {HYPERTABLE}"])
def test_shards_follow_on_every_node(cluster, node, conversion):
    """The second table's parts collide with those of the first."""
    for name in ("a", "b"):
        ok(node, f"""{TABLE}; {conversion}; DROP INDEX IF EXISTS m_at_idx; ALTER TABLE m SET SCHEMA target;
            ALTER TABLE m RENAME TO {name}; ALTER INDEX m_pkey RENAME TO {name}_pkey""")
    ok(node, "DROP SCHEMA origin")
    for number in (1, 2, 3):
        assert cluster.query("SELECT count(*) FROM target.a NATURAL JOIN target.b", node=number) == ALL


@pytest.mark.slow
def test_stray_shards_survive(cluster, node):
    ok(node, f"{TABLE}; {DISTRIBUTED}; {HYPERTABLE}")
    for server in cluster.servers:
        server.query("""SELECT orochi_internal.run_here(string_agg(format('ALTER TABLE %s SET SCHEMA target', relid), ';'), '')
            FROM pg_partition_tree('origin.m') WHERE level > 0""")
    assert ok(node, f"DROP SCHEMA target CASCADE; {COUNT}") == ALL


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("conversion", [HYPERTABLE, f"{DISTRIBUTED}; {HYPERTABLE}"])
def test_aggregates_follow(node, conversion):
    ok(node, f"{TABLE}; {conversion}; ALTER TABLE m SET SCHEMA target")
    for name in ("a", "b"):
        ok(node, AGGREGATE)
        assert perform(node, "ALTER TABLE _daily_data SET SCHEMA target").error[0] == "0A000"
        ok(node, f"ALTER MATERIALIZED VIEW daily SET SCHEMA target; ALTER MATERIALIZED VIEW daily RENAME TO {name}")
    assert ok(node, "DROP SCHEMA origin; DELETE FROM m WHERE k = 1; SELECT count(*) FROM (TABLE a UNION ALL TABLE b) s") == [("22",)]
