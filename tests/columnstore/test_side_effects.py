"""A columnstore index changes nothing else: locks, autovacuum's work, WAL, migrations and the memory of builds."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.columnstore_tables import (
    DEFINITION,
    INDEXED,
    await_older_snapshots,
    check,
    check_writes,
    cover,
    coverage,
    create_table,
    insert,
    session_without_maintenance,
)
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]

CREATE_INDEX = f"CREATE INDEX t_cs ON t USING columnstore ({INDEXED})"
#: Autovacuum itself never runs, so each VACUUM is the job's.
JOB_CONFIG = {"orochi.columnstore_naptime_ms": "50", "autovacuum": "on", "autovacuum_naptime": "1d"}
MB = 1 << 20


@pytest.fixture
def session(server, database):
    with session_without_maintenance(server, database) as session:
        yield session


@pytest.fixture
def maintained(make_server):
    """A session on a server whose job runs, with a table `witness` for `await_job`."""
    with closing(make_server(config=JOB_CONFIG).connect()) as session:
        ok(session, "CREATE EXTENSION orochi; CREATE TABLE witness (id int); CREATE INDEX ON witness USING columnstore (id)")
        yield session


def number(session, query):
    return int(ok(session, query)[0][0])


def change(session, statement):
    ok(session, statement)
    ok(session, "SELECT pg_stat_force_next_flush()")


def await_job(session):
    """Waits until the job has vacuumed and refreshed another table twice."""
    for _ in range(2):
        change(session, "TRUNCATE witness; INSERT INTO witness SELECT generate_series(1, 5000)")
        process.wait_until(lambda: coverage(session, "witness") > 0.5, 120, "the job has run")


def create_covered(session, options="fillfactor = 100", rows=20000):
    ok(session, f"CREATE TABLE t ({DEFINITION}) WITH ({options}); {insert('t', 1, rows)}; {CREATE_INDEX}")
    ok(session, "SELECT pg_stat_force_next_flush()")
    cover(session)


def blocks(session):
    return number(session, "SELECT pg_relation_size('t') / 8192")


def vacuums(session):
    return number(session, "SELECT pg_stat_get_vacuum_count('t'::regclass)")


def create_partitioned(session):
    ok(session, f"""CREATE TABLE t ({DEFINITION}) PARTITION BY RANGE (id); CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (0) TO (3001);
        CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (3001) TO (7000); {insert('t', 1, 6000)}""")
    await_older_snapshots(session)


# VACUUM


@pytest.mark.parametrize("create", [create_table, create_partitioned], ids=["plain", "partitioned"])
@pytest.mark.parametrize("statement", ["TRUNCATE t", "DROP INDEX t_id", "ALTER TABLE t ALTER n TYPE int8"])
def test_create_index_waits_without_locks(server, database, session, create, statement):
    create(session)
    ok(session, "CREATE INDEX t_id ON t (id)")
    locks = f"SELECT relation::regclass, granted FROM pg_locks WHERE pid = {session.get_backend_pid()} AND locktype = 'relation'"
    with ThreadPoolExecutor(1) as pool, closing(server.connect(database)) as writer:
        ok(writer, f"BEGIN; {insert('t', 0, 0)}")
        build = pool.submit(ok, session, CREATE_INDEX)
        process.wait_until(lambda: ("t", "f") in ok(writer, locks), 60, "CREATE INDEX waits")
        assert ok(writer, locks) == [("t", "f")]
        ok(writer, f"{statement}; COMMIT")
    build.result()
    check(session)


@pytest.mark.parametrize("truncates", [True, False])
def test_job_truncates_as_the_table_says(maintained, truncates):
    create_covered(maintained, f"vacuum_truncate = {truncates}")
    before = blocks(maintained)
    count = vacuums(maintained)
    change(maintained, "DELETE FROM t WHERE id > 3000")
    process.wait_until(lambda: vacuums(maintained) > count and (not truncates or blocks(maintained) < before / 4), 120, "the job vacuums")
    assert truncates or blocks(maintained) == before
    check(maintained)


def test_heap_shrinks_after_the_vacuum_of_a_build(maintained):
    create_table(maintained, rows=20000)
    before = blocks(maintained)
    change(maintained, "DELETE FROM t WHERE id > 3000")
    await_older_snapshots(maintained)
    ok(maintained, CREATE_INDEX)
    process.wait_until(lambda: blocks(maintained) < before / 4, 120, "the heap shrinks")
    check(maintained)


def is_frozen(session, xid):
    return ok(session, f"SELECT age(relfrozenxid) < age('{xid}'::xid) FROM pg_class WHERE oid = 't'::regclass") == [("t",)]


def test_vacuums_use_the_freeze_ages_of_the_table(maintained):
    ok(maintained, f"CREATE TABLE t ({DEFINITION}) WITH (autovacuum_freeze_min_age = 0, autovacuum_freeze_table_age = 0)")
    xid = ok(maintained, f"{insert('t')} RETURNING xmin")[0][0]
    await_older_snapshots(maintained)
    ok(maintained, CREATE_INDEX)
    assert is_frozen(maintained, xid)
    xid = ok(maintained, f"{insert('t')} RETURNING xmin")[0][0]
    ok(maintained, "SELECT pg_stat_force_next_flush()")
    process.wait_until(lambda: is_frozen(maintained, xid), 120, "the job freezes the rows")


def test_job_uses_the_cost_limits_of_the_table(maintained):
    """At these, the VACUUM would take minutes."""
    create_covered(maintained, "autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1")
    count = vacuums(maintained)
    change(maintained, "UPDATE t SET n = 0")
    delayed = "SELECT FROM pg_stat_activity JOIN pg_stat_progress_vacuum USING (pid) WHERE relid = 't'::regclass AND wait_event = 'VacuumDelay'"
    for _ in range(20):
        process.wait_until(lambda: ok(maintained, delayed), 60, "the worker sleeps")
        ok(maintained, "SELECT pg_sleep(0.1)")
    assert vacuums(maintained) == count


def test_vacuums_respect_index_cleanup_off(maintained):
    ok(maintained, f"CREATE TABLE t ({DEFINITION}) WITH (vacuum_index_cleanup = off); CREATE INDEX ON t (id); {insert('t')}")
    change(maintained, "DELETE FROM t WHERE id % 10 = 0")
    await_older_snapshots(maintained)
    ok(maintained, CREATE_INDEX)
    process.wait_until(lambda: vacuums(maintained) > 1, 120, "the job vacuums")
    assert coverage(maintained) == 0


@pytest.mark.parametrize("option", [
    "autovacuum_vacuum_threshold = 1000000",
    "autovacuum_vacuum_scale_factor = 5",
    "autovacuum_vacuum_insert_threshold = -1",
])
def test_job_respects_raised_thresholds(maintained, option):
    create_covered(maintained, option, rows=40000)
    await_job(maintained)
    count = vacuums(maintained)
    change(maintained, "UPDATE t SET n = 0 WHERE id % 50 = 0")
    await_job(maintained)
    assert vacuums(maintained) == count
    assert "storage parameters" in ok(maintained, "SELECT detail FROM orochi.health() WHERE object = 'index public.t_cs'")[0][0]


# Refreshes


def status(session):
    """The refreshable and the unvacuumed blocks."""
    return tuple(map(int, ok(session, "SELECT refreshable_blocks, unvacuumed_blocks FROM orochi.columnstore_status('t')")[0]))


def test_small_refresh_waits_for_scans(maintained):
    create_covered(maintained)
    await_job(maintained)
    change(maintained, "DELETE FROM t WHERE id % 4000 = 1")
    process.wait_until(lambda: status(maintained) == (5, 0), 120, "the job vacuums")
    await_job(maintained)
    assert status(maintained) == (5, 0)

    def scan_and_ask():
        change(maintained, "DO $$ BEGIN FOR i IN 1..20 LOOP PERFORM sum(n) FROM t; END LOOP; END $$")
        return coverage(maintained) == 1

    process.wait_until(scan_and_ask, 120, "scans repay the refresh")
    assert check(maintained) == [100]


def test_segment_is_refreshed_when_it_has_filled_up(maintained):
    create_covered(maintained, "fillfactor = 10", rows=12000)
    assert 950 < blocks(maintained) < 1024
    change(maintained, insert("t", 12001, 15000))
    process.wait_until(lambda: coverage(maintained) == 1, 120, "the job covers both segments")


# Migrations


def fetched_blocks(session, statement, tables):
    """Runs a statement, and counts the blocks of some heaps that it reads."""
    count = "SELECT " + " + ".join(f"pg_stat_get_xact_blocks_fetched('{table}'::regclass)" for table in tables)
    ok(session, "BEGIN")
    before = number(session, count)
    ok(session, statement)
    after = number(session, count)
    ok(session, "COMMIT")
    return after - before


@pytest.mark.parametrize(("create", "heaps"), [(create_table, ["t"]), (create_partitioned, ["t1", "t2"])], ids=["plain", "partitioned"])
@pytest.mark.parametrize("statement", [
    "ALTER TABLE t ALTER label TYPE text",
    "ALTER TABLE t ALTER amount TYPE numeric(12,2)",
    "DO $$ BEGIN ALTER TABLE t ADD added int, ALTER label TYPE varchar; END $$",
], ids=["text", "precision", "function"])
def test_migration_reads_no_rows(session, create, heaps, statement):
    create(session)
    ok(session, CREATE_INDEX)
    assert fetched_blocks(session, statement, heaps) == 0
    check(session)
    check_writes(session, scans=len(heaps))


def test_attach_partition_reads_no_rows(session):
    create_partitioned(session)
    ok(session, CREATE_INDEX)
    ok(session, f"CREATE TABLE t3 (LIKE t, CHECK (id >= 7000 AND id < 20000)); {insert('t3', 7000, 10000)}")
    ok(session, "VACUUM t3")
    assert fetched_blocks(session, "ALTER TABLE t ATTACH PARTITION t3 FOR VALUES FROM (7000) TO (20000)", ["t3"]) == 0
    check_writes(session, scans=3)


def test_failed_migration_does_not_affect_later_builds(session):
    create_table(session)
    ok(session, "DO $$ BEGIN ALTER TABLE t ALTER label TYPE int; EXCEPTION WHEN datatype_mismatch THEN END $$")
    ok(session, CREATE_INDEX)
    assert check(session) == [100]


def test_job_fills_the_index_after_a_migration(maintained):
    create_covered(maintained)
    ok(maintained, "ALTER TABLE t ALTER label TYPE text")
    process.wait_until(lambda: coverage(maintained) == 1, 120, "the job fills the index")
    assert check(maintained) == [100]


# Memory


def private_peak(session):
    """The session's peak memory, without the shared buffers that it has touched."""
    fields = dict(line.split(":", 1) for line in ok(session, "SELECT pg_read_file('/proc/self/status')")[0][0].splitlines())
    peak, shared, files = (int(fields[name].split()[0]) for name in ("VmHWM", "RssShmem", "RssFile"))
    return (peak - shared - files) * 1024


def add_random_values(session, megabytes):
    ok(session, f"""INSERT INTO t SELECT g, string_agg(sha512(random()::text::bytea), '')
        FROM generate_series(1, {megabytes * 16}) g, generate_series(1, 1024) GROUP BY g""")


@pytest.mark.parametrize("concurrently", ["", "CONCURRENTLY"])
@pytest.mark.parametrize("kind", ["random", "compressed"])
def test_build_respects_maintenance_work_mem(server, database, session, kind, concurrently):
    ok(session, "CREATE TABLE t (id int, body bytea)")
    if kind == "random":
        add_random_values(session, 36)
    else:
        ok(session, "INSERT INTO t SELECT g, repeat(md5(g::text), 4000)::bytea FROM generate_series(1, 400) g")
    await_older_snapshots(session)
    with closing(server.connect(database)) as builder:
        ok(builder, "SET maintenance_work_mem = '16MB'")
        before = private_peak(builder)
        ok(builder, f"CREATE INDEX {concurrently} ON t USING columnstore (id, body)")
        assert private_peak(builder) - before < 20 * MB
    ok(session, "SET orochi.enable_heap_scan = on; SET maintenance_work_mem = '160MB'")
    check(session, columns="id, md5(body)")
    cover(session)
    assert check(session, columns="id, md5(body)") == [100]


def test_leader_copies_segments_that_exceed_a_share(session):
    ok(session, "CREATE TABLE t (id int, body bytea) WITH (fillfactor = 10, parallel_workers = 2)")
    add_random_values(session, 20)
    ok(session, "INSERT INTO t SELECT g, repeat('x', 700)::bytea FROM generate_series(1, 2100) g")
    await_older_snapshots(session)
    ok(session, "SET maintenance_work_mem = '60MB'; SET max_parallel_maintenance_workers = 2")
    ok(session, "CREATE INDEX ON t USING columnstore (id, body)")
    assert check(session, columns="id, md5(body)") == [100]
