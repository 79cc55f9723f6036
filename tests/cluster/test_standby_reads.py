"""`orochi.standby_reads`: queries return what they would on the primaries, whatever happens to the standbys."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest
from psycopg2.errors import SerializationFailure

from harness import process, settings
from harness.machines import Machines, frozen, stopped
from harness.objects import ObjectServer
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

#: The functions claim to be immutable, so that they are pushed down.
FUNCTIONS = """
    CREATE FUNCTION on_standby(int) RETURNS boolean IMMUTABLE PARALLEL SAFE LANGUAGE plpgsql AS 'BEGIN RETURN pg_is_in_recovery(); END';
    CREATE FUNCTION probe(id int) RETURNS boolean IMMUTABLE LANGUAGE plpgsql COST 1 AS $$ BEGIN
        IF id > 2500 AND pg_is_in_recovery() AND current_setting('orochi.machine') = 'm1' THEN
            CASE current_setting('test.fault', true)
                WHEN 'error' THEN RAISE 'injected';
                WHEN 'exit' THEN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60);
                WHEN 'sleep' THEN PERFORM pg_sleep(600);
                ELSE NULL;
            END CASE;
        END IF;
        RETURN true;
    END $$"""
TABLES = "CREATE TABLE h (id int PRIMARY KEY, v int); CREATE TABLE c (id int PRIMARY KEY, v int) USING {}; CREATE TABLE r (id int)"
DISTRIBUTE = "SELECT create_distributed_table('h', 'id', 3), create_distributed_table('c', 'id', 3), create_reference_table('r')"
ROWS = """INSERT INTO h SELECT i, i * 7 % 6000 FROM generate_series(1, 6000) i; INSERT INTO c TABLE h;
    INSERT INTO r SELECT generate_series(1, 9); ANALYZE h, c, r"""
TOTALS = "SELECT count(*), sum(h.v), sum(c.v) FROM h JOIN c USING (id)"
PROBED = "SELECT count(*), sum(v) FROM c WHERE probe(id)"
#: Each with a part of its plan.
QUERIES = {
    PROBED: "Aggregate",
    "SELECT * FROM h WHERE probe(id)": "DistributedScan",
    "SELECT r.id, sum(c.v) FROM h JOIN c USING (id) JOIN r ON r.id = h.v % 9 WHERE probe(h.id) GROUP BY 1": "DistributedScan",
    "SELECT id FROM h WHERE probe(id) AND id + 0 * random() > 2600 ORDER BY id LIMIT 5": "Batches",
    "SELECT count(*), sum(c.v) FROM h JOIN c ON c.id = h.v WHERE probe(h.id)": "Repartition",
    "SELECT count(*), sum(c.v) FROM h JOIN c ON c.id = h.v WHERE probe(c.id)": "Exchange",
    "SELECT count(*), sum(c.v) FROM (SELECT v FROM h WHERE probe(id)) probed FULL JOIN c ON c.id = probed.v": "DecodeBatches",
    "SELECT count(*), sum(c.v) FROM h JOIN c USING (v) JOIN h other ON other.id = c.id + h.id WHERE probe(h.id + c.id)": "Broadcast",
    "SELECT id FROM h WHERE probe(id) AND v > (SELECT avg(v) FROM c WHERE c.id = h.id) - id % 2": "DistributedScan",
    "SELECT count(*), sum(c.id) FROM c JOIN (SELECT v FROM h WHERE probe(id) ORDER BY v LIMIT 50) few ON few.v = c.v % 50": "Broadcast",
    "SELECT count(*), sum(v) FROM generate_series(1, 400) n JOIN h ON id = n WHERE n + 0 = n AND probe(id)": "Hashed After",
}
#: At this size, fetching the tables in batches would cost less than an exchange.
FOR_EXCHANGES = {"Repartition": "SET seq_page_cost = 0", "Exchange": "SET seq_page_cost = 0", "Broadcast": "SET orochi.enable_vectorized_execution = off"}


@pytest.fixture(scope="module")
def store():
    made = ObjectServer().start()
    yield made
    made.destroy()


@pytest.fixture(scope="module")
def machines(installation, store):
    with Machines(installation, {**store.settings(), "orochi.failback_delay": "-1", "orochi.failover_timeout": "20s", "jit": "off"}, relayed=False) as made:
        made.add_standbys()
        made.query(f"CREATE SCHEMA plain; {FUNCTIONS}")
        made.query(f"SET search_path = plain; {TABLES.format('heap')}; {ROWS}")
        yield made


def connect(machines, schema="spread", standby_reads="on", node=1):
    options = {"search_path": f"{schema},public,orochi", "orochi.standby_reads": standby_reads, "statement_timeout": "120s"}
    return closing(machines.primaries[node - 1].connect(options=options))


@pytest.fixture
def writer(machines):
    with connect(machines, standby_reads="off") as session:
        for statement in ("DROP SCHEMA IF EXISTS spread CASCADE", "CREATE SCHEMA spread", TABLES.format("columnar"), DISTRIBUTE, ROWS):
            ok(session, statement)
        yield session


@pytest.fixture
def reader(machines, writer):
    """Of the writer's tables."""
    with connect(machines) as session:
        await_standbys(session)
        yield session


def explain(session, query):
    return "\n".join(line for line, in ok(session, f"EXPLAIN ANALYZE {query}"))


def servers(session, query=TOTALS):
    """For each other node, "standby" or the reason for using its primary."""
    found = re.findall(r"Server of Node (\d): (?:standby 127\S+|primary \((.*)\))", explain(session, query))
    return {int(node): reason or "standby" for node, reason in found}


def await_standbys(session, query=TOTALS):
    process.wait_until(lambda: list(servers(session, query).values()) == ["standby"] * 2, 60, "both standbys are used", 0.3)


def standby_of(machines, node):
    return next(server for server in machines.servers if server.node == node and server not in machines.primaries)


def counters(machines):
    values = dict(machines.primaries[0].query("SELECT name, value FROM orochi.metrics()"))
    return [int(values[name]) for name in ("standby_reads_total", "standby_read_fallbacks_total")]


def key_on(session, node):
    return ok(session, f"""SELECT min(i) FROM generate_series(1, 99) i JOIN shards ON shard = get_shard_for_value('h', i)
        WHERE table_name = 'h'::regclass AND node = {node}""")[0][0]


def clean_up(machines):
    for primary in machines.primaries:
        primary.query("CALL orochi.columnar_compact(%s)", primary.query("SELECT relid FROM pg_partition_tree('spread.c') WHERE isleaf")[0])
    machines.query("VACUUM spread.h, spread.c")


def is_sleeping(standby):
    return standby.query("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'")


@contextmanager
def stalled(machines, reader):
    """A query that is running on the standby of node 3, and would not end there."""
    ok(reader, "SET test.fault = sleep")
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(perform, reader, PROBED)
        process.wait_until(lambda: is_sleeping(standby_of(machines, 3)), 60, "the query reaches the standby")
        yield future


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["none", "error", "exit"])
def test_results_equal_those_of_plain_tables(machines, reader, fault):
    """The standby of node 3 fails after it has returned some rows."""
    ok(reader, f"SET test.fault = '{fault}'")
    with connect(machines, "plain") as plain:
        for query, step in QUERIES.items():
            ok(reader, f"RESET seq_page_cost; RESET orochi.enable_vectorized_execution; {FOR_EXCHANGES.get(step, '')}")
            await_standbys(reader)
            before = counters(machines)
            found = perform(reader, query)
            assert fault == "none" or counters(machines)[1] > before[1], query
            assert (found.error, found.notices) == (None, []) and sorted(found.rows) == sorted(ok(plain, query)), query
            plan = explain(reader, query)
            assert step in plan and (fault != "none" or "standby 127" in plan and "failed" not in plan), plan


@pytest.mark.slow
@pytest.mark.parametrize("savepoints", [1, 70], ids=["listed", "overflowed"])
def test_old_snapshot(machines, writer, reader, savepoints):
    """A transaction that was running stays hidden, also beyond the 64 subtransactions that a snapshot lists."""
    expected, key = ok(writer, TOTALS), key_on(writer, 2)
    ok(writer, "BEGIN;" + f"SAVEPOINT s; UPDATE h SET v = v + 1 WHERE id = {key}; UPDATE c SET v = v + 1 WHERE id = {key};" * savepoints)
    machines.query("INSERT INTO spread.r VALUES (0)")
    ok(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM r")
    for statement in ("COMMIT", "DELETE FROM h WHERE id > 5000", "UPDATE c SET v = 0 WHERE id % 2 = 0"):
        ok(writer, statement)
    clean_up(machines)
    for cost in (1000, 0):
        ok(reader, f"SET parallel_setup_cost = {cost}; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
        await_standbys(reader)
        assert ok(reader, TOTALS) == expected
    assert "Workers Launched" in explain(reader, TOTALS).partition("Server of Node 2")[2]
    ok(reader, "COMMIT")
    assert ok(reader, TOTALS) == ok(writer, TOTALS) != expected


@pytest.mark.slow
def test_reported_servers_are_the_real_ones(machines, writer, reader):
    query, before = "SELECT count(*) FILTER (WHERE on_standby(id)) FROM h", counters(machines)
    assert ok(writer, query) == [("0",)] and servers(writer) == {} and counters(machines) == before
    assert 3500 < int(ok(reader, query)[0][0]) < 4500 and counters(machines) == [before[0] + 2, before[1]]
    assert ok(reader, f"{query} WHERE id = {key_on(writer, 2)}") == [("0",)]
    ok(reader, "SET test.fault = error")
    assert "injected" in servers(reader, PROBED)[3] and counters(machines) == [before[0] + 4, before[1] + 2]


@pytest.mark.slow
def test_own_writes(writer, reader):
    key = key_on(writer, 2)
    ok(reader, "SET synchronous_commit = off")
    for value in range(20):
        ok(reader, f"UPDATE c SET v = {value} WHERE id = {key}")
        assert ok(reader, f"SELECT v FROM c WHERE id + 0 = {key} AND on_standby(id)") == [(str(value),)]
    ok(reader, "BEGIN; DECLARE begun CURSOR FOR SELECT * FROM h ORDER BY id; DECLARE unread CURSOR FOR SELECT * FROM h ORDER BY id")
    first = ok(reader, "SAVEPOINT s; FETCH 1 FROM begun")
    assert "another open query" in servers(reader)[2]
    ok(reader, f"ROLLBACK TO s; UPDATE h SET v = -1 WHERE id = {key}")
    assert first + ok(reader, "FETCH ALL FROM begun") == ok(reader, "CLOSE begun; FETCH ALL FROM unread") == ok(writer, "TABLE h ORDER BY id")
    ok(reader, "CLOSE unread")
    assert servers(reader) == {2: "the transaction has written on the node", 3: "standby"}
    found = {query: sorted(ok(reader, query)) for query in QUERIES}
    # Node 2 has open exchanges on its primary when the standby of node 3 fails.
    ok(reader, "SET test.fault = error; SET work_mem = '64kB'")
    assert found == {query: sorted(ok(reader, query)) for query in QUERIES}
    assert perform(reader, "COMMIT").notices == []
    assert found == {query: sorted(ok(writer, query)) for query in QUERIES}


@pytest.mark.slow
@pytest.mark.parametrize("setup, query, reason", [
    ("BEGIN ISOLATION LEVEL SERIALIZABLE", TOTALS, "SERIALIZABLE"),
    ("BEGIN", "SELECT * FROM h WHERE v < 50 FOR SHARE", "locks rows"),
    ("CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'INSERT INTO r VALUES (1) RETURNING id'", "SELECT f(), count(*) FROM h", "may write"),
    ("CREATE UNLOGGED TABLE u AS TABLE r; SELECT create_distributed_table('u', NULL)", "SELECT v FROM u JOIN h USING (id)", "unlogged"),
    ("SET orochi.consistent_reads = off", TOTALS, "^standby"),
    ("CREATE FUNCTION f() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(v) FROM c'", "SELECT f(), count(*) FROM h", "^standby"),
], ids=["serializable", "row locks", "volatile", "unlogged", "inconsistent", "stable"])
def test_eligibility(writer, reader, setup, query, reason):
    ok(reader, setup)
    assert re.search(reason, servers(reader, query)[2])
    assert sorted(ok(reader, query)) == sorted(ok(writer, query))


@pytest.mark.slow
def test_privileges(writer, reader):
    for statement in ("CREATE ROLE analyst", "GRANT USAGE ON SCHEMA spread TO analyst", f"CREATE VIEW totals (n, a, b) AS {TOTALS}",
                      "GRANT SELECT ON totals, r TO analyst"):
        ok(writer, statement)
    ok(reader, "SET ROLE analyst")
    await_standbys(reader, "TABLE totals")
    assert ok(reader, "TABLE totals") == ok(writer, TOTALS) and perform(reader, TOTALS).error[0] == "42501"
    ok(writer, "GRANT SELECT ON h TO analyst; ALTER TABLE h ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON h USING (v < 9)")
    assert len(ok(reader, "TABLE h")) == 9 and "row security" in servers(reader, "TABLE h")[2]


@pytest.mark.slow
def test_errors_and_cancellation_leave_nothing_behind(machines, writer, reader):
    standby = standby_of(machines, 3)
    ok(reader, "BEGIN; SAVEPOINT s")
    assert perform(reader, f"SELECT sum(1 / (id - {key_on(writer, 3)})) FROM h").error[0] == "22012"
    ok(reader, "ROLLBACK TO s")
    with stalled(machines, reader) as query:
        reader.cancel()
    assert query.result().error[0] == "57014"
    ok(reader, "ROLLBACK TO s")
    await_standbys(reader)
    states = "SELECT state FROM pg_stat_activity WHERE usename = 'orochi_node'"
    process.wait_until(lambda: standby.query(states) == [("idle",)], 30, "the standby has no open transaction")
    ok(reader, "COMMIT")
    ok(reader, "DISCARD ALL")
    process.wait_until(lambda: not standby.query(states), 30, "the connection is closed")


@contextmanager
def paused(standby):
    standby.query("SELECT pg_wal_replay_pause()")
    try:
        yield
    finally:
        # The WAL that has piled up may conflict with this very query.
        with suppress(SerializationFailure):
            standby.query("SELECT pg_wal_replay_resume()")


def lagging(standby):
    return stopped([int(standby.scalar("SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))])


@contextmanager
def dead(standby):
    standby.crash()
    try:
        yield
    finally:
        standby.start()


@pytest.mark.slow
@pytest.mark.parametrize("fault, reason", [(paused, "paused"), (lagging, "lagging"), (dead, "could not reach"), (frozen, "could not reach")])
def test_unusable_standby(machines, writer, reader, fault, reason):
    with fault(standby_of(machines, 3)):
        ok(writer, f"SET synchronous_commit = local; UPDATE h SET v = -1 WHERE id = {key_on(writer, 3)}")
        found = servers(reader)
        assert found[2] == "standby" and reason in found[3]
        with connect(machines) as other:
            assert "recently" in servers(other)[3]
        assert ok(reader, TOTALS) == ok(writer, TOTALS)
    await_standbys(reader)
    machines.settle()


@pytest.mark.slow
@pytest.mark.parametrize("fault", [dead, frozen])
def test_standby_is_lost_during_a_query(machines, writer, reader, fault):
    with stalled(machines, reader) as query, fault(standby_of(machines, 3)):
        assert query.result().rows == ok(writer, PROBED)
    machines.settle()


@pytest.mark.slow
def test_recovery_conflicts(machines, writer, reader):
    """VACUUM causes none, and exclusive locks wait on the primary. Converting any table to heap cancels all queries of a standby."""
    expected, primary, standby = ok(writer, PROBED), machines.primaries[2], standby_of(machines, 3)
    with stalled(machines, reader) as query:
        ok(writer, "DELETE FROM c; DELETE FROM h")
        clean_up(machines)
        with connect(machines, node=3) as local:
            (shard,), = ok(local, "SELECT relid FROM pg_partition_tree('c') WHERE isleaf")
            assert perform_within(local, 300, f"DO $$ BEGIN LOCK {shard}; END $$").error[0] == "57014"
            primary.wait_for_replay(standby)
            assert is_sleeping(standby)
            ok(local, "CREATE TABLE converted USING columnar AS SELECT 1 AS id")
            ok(local, "ALTER TABLE converted SET ACCESS METHOD heap")
            ok(local, "DROP TABLE converted")
    assert query.result().rows == expected and "conflict with recovery" in standby.log_text()


@pytest.mark.slow
def test_primaries_lock_the_tables(machines, reader):
    for query in QUERIES:
        ok(reader, f"BEGIN; {query}")
        locked = machines.primaries[1].query("SELECT relname FROM pg_locks JOIN pg_class ON oid = relation WHERE mode = 'AccessShareLock'")
        assert set(re.findall(r"(?:FROM|JOIN) ([hcr])\b", query)) <= {name for name, in locked}, query
        ok(reader, "COMMIT")


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["LOCK {table}", "REINDEX INDEX {index}"])
def test_locks_are_awaited_on_the_primary(machines, writer, reader, statement):
    expected = ok(writer, TOTALS)
    with ThreadPoolExecutor(1) as pool, connect(machines, node=3) as local:
        (table, index), = ok(local, "SELECT relid, indexrelid::regclass FROM pg_partition_tree('h') JOIN pg_index ON indrelid = relid WHERE isleaf")
        ok(local, "BEGIN;" + statement.format(table=table, index=index))
        query = pool.submit(ok, reader, TOTALS)
        process.wait_until(lambda: ok(local, "SELECT FROM pg_locks WHERE NOT granted AND mode = 'AccessShareLock'"), 60, "the query waits")
        ok(local, "COMMIT")
    assert query.result() == expected


@pytest.mark.slow
def test_chunks_of_all_tiers(machines, writer, reader):
    for statement in (
        "CREATE TABLE m (id int, at timestamptz NOT NULL, v int)", "SELECT create_distributed_table('m', 'id', 3)",
        "SELECT create_hypertable('m', 'at', INTERVAL '1 day')",
        "INSERT INTO m SELECT id, timestamptz '2024-01-01' + id * interval '2 min', v FROM plain.h",
        "CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS SELECT time_bucket('1 day', at) AS day, sum(v) FROM m GROUP BY 1",
        "UPDATE m SET v = 0 WHERE id < 50",
    ):
        ok(writer, statement)
    queries = ("SELECT count(*), sum(v) FROM m", "TABLE m ORDER BY at DESC LIMIT 5", "TABLE daily ORDER BY 1")
    expected = [ok(writer, query) for query in queries]
    for primary in machines.primaries:
        for (chunk,), tier in zip(primary.query("SELECT relid FROM pg_partition_tree('spread.m') WHERE isleaf LIMIT 2"), ("cold", "warm"), strict=True):
            primary.query("SELECT orochi.move_chunk_to_tier(%s, %s)", (chunk, tier))
    for query, rows in zip(queries, expected, strict=True):
        await_standbys(reader, query)
        assert ok(reader, query) == rows
    assert standby_of(machines, 2).scalar("SELECT value > 0 FROM orochi.metrics() WHERE name = 's3_read_requests_total'") == "t"


@pytest.mark.slow
def test_promoted_standby(machines, writer, reader):
    expected, promoted = ok(writer, TOTALS), standby_of(machines, 2)
    ok(writer, "SELECT switchover(2)")
    assert ok(reader, TOTALS) == expected and f"standby 127.0.0.1:{promoted.port}" not in explain(reader, TOTALS)
    machines.settle()
    await_standbys(reader)
    assert ok(reader, TOTALS) == expected
