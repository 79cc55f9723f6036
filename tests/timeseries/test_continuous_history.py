"""Sealed history: writes to it, imports, data-only restores, and what must not stop retention."""

import io
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg2
import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.rollups import DEFINITIONS, DISTRIBUTE, FILL, PATH, START, TABLE, check, contents, create, create_all, difference, refresh
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

RETENTION = f"SELECT drop_chunks('m', {START} + '4 days')"
LATE = f"INSERT INTO m VALUES ({START}, 1, 1)"
WARNINGS = "SELECT object FROM health() WHERE \"check\" = 'continuous aggregate' AND status <> 'ok'"
SEALED = "23000"


@pytest.fixture
def local(server, database):
    with closing(server.connect(database, options=PATH)) as session:
        ok(session, f"{TABLE}; {FILL}")
        yield session


@pytest.fixture(scope="module")
def nodes(installation):
    made = Cluster(installation, 2, {"max_worker_processes": 16})
    try:
        yield made.start()
        assert not made.disasters()
    finally:
        made.destroy()


@pytest.fixture(params=["local", pytest.param("cluster", marks=pytest.mark.slow)])
def db(request, installation):
    if request.param == "local":
        yield request.getfixturevalue("local")
        return
    with closing(request.getfixturevalue("nodes").connect(options=PATH)) as session:
        ok(session, f"{TABLE}; {DISTRIBUTE}; {FILL}")
        yield session
        ok(session, "ROLLBACK; DROP TABLE IF EXISTS m, saved CASCADE")


def sqlstate(session, statement):
    error = perform(session, statement).error
    return error and error[0]


def wait_for(session, query):
    process.wait_until(lambda: ok(session, query), 120, query, 0.05)


def test_writes_to_sealed_buckets_are_refused(db):
    create_all(db)
    before = contents(db)
    assert ok(db, RETENTION)
    # The oldest remaining rows share a five-hour bucket with dropped ones.
    for statement in (LATE, f"UPDATE m SET at = {START} WHERE v = 499", "UPDATE m SET v = 0", "DELETE FROM m", f"{FILL} ORDER BY i DESC"):
        assert sqlstate(db, statement) == SEALED, statement
    for device in range(4):
        with pytest.raises(psycopg2.errors.IntegrityConstraintViolation, match="sealed bucket"):
            db.cursor().copy_expert("COPY m FROM STDIN", io.StringIO(f"2024-10-24 12:00+00\t{device}\t1\n"))
    ok(db, "UPDATE m SET v = v WHERE at > (SELECT min(at) + '5 hours' FROM m)")
    refresh(db)
    assert contents(db) == before and not ok(db, WARNINGS)
    ok(db, "SELECT unseal_continuous_aggregate(continuous_aggregate, NULL, NULL) FROM continuous_aggregates")
    ok(db, LATE)
    check(db)


def test_attaching_rows_to_sealed_buckets(local):
    create_all(local)
    ok(local, f"{RETENTION}; CREATE TABLE late (LIKE m); INSERT INTO late VALUES ({START}, 1, 1)")
    attach = f"ALTER TABLE m ATTACH PARTITION late FOR VALUES FROM ({START}) TO ({START} + '1 hour')"
    assert sqlstate(local, attach) == SEALED
    ok(local, f"DELETE FROM late; {attach}")


@pytest.mark.slow
def test_empty_chunks_are_not_sealed(db):
    create_all(db)
    before = contents(db)
    ok(db, "DELETE FROM m")
    assert ok(db, RETENTION)
    ok(db, FILL)
    assert ok(db, RETENTION) and contents(db) == before


def test_expired_buckets_allow_writes(db):
    create(db, "hourly", DEFINITIONS["hourly"])
    assert ok(db, "SELECT drop_chunks('hourly', now())")
    for _ in range(2):
        ok(db, f"{LATE}; UPDATE m SET v = 0")
        ok(db, "CALL refresh_continuous_aggregate('hourly', NULL, NULL, force => true)")
        assert not ok(db, "TABLE hourly") + ok(db, WARNINGS)
    ok(db, "TRUNCATE hourly")
    refresh(db, "hourly")
    create(db, "daily", DEFINITIONS["daily"], data="WITH NO DATA")
    assert ok(db, "SELECT drop_chunks('hourly', now())")
    assert sqlstate(db, LATE) == SEALED and not ok(db, difference("daily"))


def test_import(db):
    for name in ("hourly", "daily"):
        create(db, name, DEFINITIONS[name])
    both = "SELECT h::text FROM hourly h UNION ALL SELECT d::text FROM daily d ORDER BY 1"
    before, end = ok(db, both), f"{START} + '3 days'"
    ok(db, f"CREATE TABLE saved AS SELECT n, s, device, b FROM hourly; DELETE FROM m WHERE at < {end}")
    refresh(db, "hourly", "daily")
    load = f"SELECT import_continuous_aggregate('hourly', NULL, {end}, 'saved')"
    for statement, code in [
        (load.replace(end, "NULL"), "55000"), (load.replace(end, "now() + '2 hours'"), "22023"),
        (f"UPDATE saved SET b = b + '1 min' WHERE s = 7; {load}", "22023"), (f"UPDATE saved SET b = NULL WHERE s = 7; {load}", "23502"),
        (f"ALTER TABLE saved ALTER b TYPE timestamp; {load}", "42804"), (f"ALTER TABLE saved DROP n; {load}", "42703"),
        (f"SET LOCAL ROLE pg_read_all_data; {load}", "42501"), (f"{load}; {load}", "55000"),
    ]:
        assert sqlstate(db, statement) == code, statement
    assert ok(db, load) == ok(db, f"SELECT count(*) FROM saved WHERE b < {end}")
    assert ok(db, both) == before
    ok(db, f"SELECT import_continuous_aggregate('hourly', NULL, {end} + '1 day', 'hourly', overwrite => true)")
    ok(db, "CALL refresh_continuous_aggregate('hourly', NULL, NULL, force => true)")
    assert ok(db, both) == before and sqlstate(db, LATE) == SEALED


def test_import_waits_for_writers(server, database, local):
    ok(local, f"CREATE TABLE saved AS {DEFINITIONS['hourly']}; DELETE FROM m")
    create(local, "hourly", DEFINITIONS["hourly"])
    with closing(server.connect(database)) as writer:
        ok(writer, f"BEGIN; {LATE}")
        assert perform_within(local, 500, "SELECT import_continuous_aggregate('hourly', NULL, NULL, 'saved')").error[0] == "57014"


@pytest.mark.slow
@pytest.mark.parametrize("dump, restore", [([], []), (["--rows-per-insert=50"], ["-1"]), ([], ["-j2"])], ids=["copy", "insert", "parallel"])
def test_data_only_restore(server, db, dump, restore):
    create_all(db)
    ok(db, f"{RETENTION}; DELETE FROM m WHERE v = 400")
    ok(db, "SELECT add_continuous_aggregate_policy('daily', NULL, NULL, '1 day', initial_start => now() + '1 day')")
    before, file = contents(db), server.root / "data.dump"
    server.run("pg_dump", "-Fc", "--data-only", "--load-via-partition-root", *dump, "-f", file, "-d", db.dsn)
    is_distributed = ok(db, "SELECT FROM pg_partitioned_table WHERE partstrat = 'h'")
    ok(db, f"DROP TABLE m CASCADE; {TABLE}; {DISTRIBUTE if is_distributed else ''}")
    for name, query in DEFINITIONS.items():
        create(db, name, query)
    server.run("pg_restore", "--exit-on-error", *restore, "-d", db.dsn, file)
    assert contents(db) == before
    refresh(db)
    assert contents(db) == before and not ok(db, WARNINGS)
    assert ok(db, "SELECT count(*), max(schedule_interval) FROM jobs") == [("3", "1 day")]
    wait_for(db, "SELECT FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 91 HAVING count(*) = 0")
    assert sqlstate(db, f"SET LOCAL search_path = ''; SET LOCAL check_function_bodies = off; {LATE.replace(' m ', ' public.m ')}") == SEALED


def test_long_grouping_values(db):
    query = "SELECT time_bucket('1 day', at) AS b, url, device::text AS name, count(*) FROM m GROUP BY 1, 2, 3"
    ok(db, "ALTER TABLE m ADD url text")
    create(db, "a", query)
    ok(db, f"INSERT INTO m SELECT {START}, 1, 1, string_agg(md5(i::text), '') FROM generate_series(1, 400) i")
    expected = sorted(ok(db, query), key=str)
    assert ok(db, RETENTION) and any("url is too long" in notice for notice in db.notices)
    assert sorted(ok(db, "TABLE a"), key=str) == expected
    assert ok(db, "SELECT count(*) FROM pg_indexes WHERE tablename = '_a_data' AND indexdef ~ 'url|name'") == [("1",)]


@pytest.mark.slow
def test_kept_chunks_are_reported(local):
    create(local, "yearly", "SELECT time_bucket('1 year', at), count(*) FROM m GROUP BY 1")
    assert not ok(local, RETENTION)
    assert "expired chunks" in local.notices[-1] and "yearly" in local.notices[-1]


def test_policies_ignore_the_default_isolation_level(database, local):
    create(local, "hourly", DEFINITIONS["hourly"], data="WITH NO DATA")
    ok(local, f"ALTER DATABASE {database} SET default_transaction_isolation = 'repeatable read'; SELECT add_retention_policy('m', interval '1 day')")
    wait_for(local, "SELECT FROM job_runs WHERE finished_at IS NOT NULL")
    assert ok(local, "SELECT sum(n), (SELECT count(*) FROM m) FROM hourly") == [("500", "0")], ok(local, "TABLE job_runs")


@pytest.mark.slow
def test_reads_wait_for_rewritten_chunks(server, database, local):
    create_all(local)
    (chunk,), = ok(local, "UPDATE m SET v = v + 1; SELECT show_chunks('m') LIMIT 1")
    reload = f"CREATE TEMP TABLE kept ON COMMIT DROP AS TABLE {chunk}; TRUNCATE {chunk}; INSERT INTO m TABLE kept"
    for name, volatility in [("cached", "VOLATILE"), ("total", "STABLE")]:
        ok(local, f"CREATE FUNCTION {name}() RETURNS numeric {volatility} LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT sum(n) FROM daily); END'")
    with closing(server.connect(database)) as reader, ThreadPoolExecutor() as pool:
        ok(reader, "SELECT cached()")
        for change, query, expected in [(reload, "SELECT sum(n) FROM hourly", "500"), (reload, "SELECT cached()", "500"), (reload, "SELECT total()", "40001"),
                                        (f"SELECT compress_chunk('{chunk}')", "SELECT sum(n) FROM daily", "500")]:
            ok(local, f"BEGIN; {change}")
            try:
                assert not perform_within(reader, 30_000, f"SELECT FROM daily WHERE b > {START} + '4 days'").error
                read = pool.submit(perform, reader, query)
                wait_for(local, f"SELECT FROM pg_locks WHERE pid = {reader.get_backend_pid()} AND NOT granted")
            finally:
                ok(local, "COMMIT")
            assert (read.result().error or read.result().rows[0])[0] == expected, query
