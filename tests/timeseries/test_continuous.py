"""Continuous aggregates on one server."""

import io
from contextlib import closing

import pytest

from harness import process, settings
from harness.rollups import DEFINITIONS, FILL, PATH, START, TABLE, WRITES, check, check_write, computed_rows, contents, create, create_all, difference, refresh
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

LEFTOVERS = """SELECT relname FROM pg_class WHERE relname ~ '^_(hourly|daily|spread)' UNION ALL SELECT tgname FROM pg_trigger WHERE tgname ~ '^orochi_aggregate'
    UNION ALL SELECT proc FROM jobs"""


@pytest.fixture
def raw(server, database):
    with closing(server.connect(database, options=PATH)) as session:
        ok(session, f"{TABLE}; {FILL}")
        yield session


@pytest.fixture
def db(raw):
    create_all(raw)
    return raw


def sqlstate(session, statement):
    error = perform(session, statement).error
    return error and error[0]


@pytest.mark.slow(unless="^heap$")
@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_every_write_path(db, method):
    if method == "columnar":
        ok(db, "SELECT set_chunk_access_method('m', 'columnar'); SELECT compress_chunk(c) FROM show_chunks('m') c")
        ok(db, "SELECT compress_chunk(c) FROM show_chunks('hourly') c")
    assert computed_rows(db, "TABLE hourly") == 0
    (chunk, bounds), = ok(db, "SELECT relname, pg_get_expr(relpartbound, oid) FROM pg_class WHERE oid = (SELECT show_chunks('m') OFFSET 1 LIMIT 1)")
    for target in ("m FROM STDIN", "m FROM STDIN WHERE v > 0", f"{chunk} FROM STDIN"):
        db.cursor().copy_expert(f"COPY {target}", io.StringIO("2024-10-26 12:00+00\t1\t1\n" * 1500))
        check(db, target)
        refresh(db)
    for statement in [
        "UPDATE m SET v = 2 WHERE v = 1", "DELETE FROM m WHERE v = 2", *WRITES, f"UPDATE {chunk} SET v = -v",
        f"ALTER TABLE m DETACH PARTITION {chunk}", f"ALTER TABLE m ATTACH PARTITION {chunk} {bounds}", f"TRUNCATE {chunk}",
        f"CREATE UNIQUE INDEX ON m (at); {FILL} ON CONFLICT (at) DO UPDATE SET v = m.v + 1",
        f"CREATE SCHEMA old; ALTER TABLE {chunk} SET SCHEMA old; DROP SCHEMA old CASCADE", f"{FILL} ON CONFLICT DO NOTHING", f"DROP TABLE {chunk}",
        f"CREATE TABLE notes (at timestamptz REFERENCES m (at)); UPDATE m SET at = at + '100 hours 1 s' WHERE at = {START}",
        "CREATE TABLE d (id int PRIMARY KEY); INSERT INTO d SELECT generate_series(0, 6);"
        "ALTER TABLE m ADD FOREIGN KEY (device) REFERENCES d ON DELETE CASCADE",
        "DELETE FROM d WHERE id = 2", "TRUNCATE d CASCADE",
    ]:
        check_write(db, statement)


def test_only_late_buckets_are_logged_and_recomputed(db):
    ok(db, "INSERT INTO m VALUES (now() + '1 day', 1, 1)")
    assert not ok(db, "TABLE _hourly_log")
    ok(db, f"INSERT INTO m SELECT {START} + i * interval '1 s', 1, 1 FROM generate_series(1, 100) i")
    assert len(ok(db, "TABLE _hourly_log")) == 1
    before = set(ok(db, "SELECT b, xmin FROM _hourly_data"))
    refresh(db)
    assert len(set(ok(db, "SELECT b, xmin FROM _hourly_data WHERE b < now()")) - before) == 1
    assert computed_rows(db, "TABLE hourly") == 1


@pytest.mark.slow
def test_conditions_on_stale_buckets(db):
    ok(db, "SET plan_cache_mode = force_generic_plan; SET TimeZone = 'Asia/Kolkata'; PREPARE p (timestamptz) AS " + difference("hourly", where="b >= $1"))
    assert not ok(db, f"EXECUTE p ({START})")
    ok(db, "UPDATE m SET v = v + 1 WHERE v % 9 = 0")
    assert not ok(db, f"EXECUTE p ({START})")
    values = ["'2024-10-26 03:00+00'", "'2024-10-26 03:01+00'", "date '2024-10-26'", "timestamp '2024-10-26 08:30'",
              "'infinity'", "'-infinity'", "(SELECT NULL::date)"]
    conditions = [form.format(operator, value) for form in ("b {} {}", "{1} {0} b") for operator in ("<", "<=", "=", ">=", ">", "<>") for value in values]
    for where in [*conditions, "device IN (1, 2)", "device = 3::int8 AND 100 < s", "device > ALL ('{1, 2}')", "device = n", "device IS DISTINCT FROM 1"]:
        assert not ok(db, difference("hourly", where=where)), where
    lateral = "SELECT d, (SELECT sum(s) FROM {} h WHERE device = d) FROM generate_series(0, 2) d"
    assert ok(db, lateral.format("hourly")) == ok(db, lateral.format(f"({DEFINITIONS['hourly']})"))

    create(db, "fragile", "SELECT time_bucket('1 hour', at) AS b, device::varchar, sum(1 / (v - 2)) FROM m GROUP BY 1, 2", data="WITH NO DATA")
    assert sqlstate(db, "TABLE fragile") == "22012"
    assert ok(db, "SELECT * FROM fragile WHERE device = '1'") and ok(db, f"SELECT * FROM fragile WHERE b > {START}")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("kind, chunk, value, bucket", [
    ("smallint", "500", "i * 3 - 400", "10::int2, at"),
    ("int", "500", "i * 3 - 400", "7, at, 3"),
    ("bigint", "500", "i * 3 - 400", "ts => at, bucket_width => 1"),
    ("date", "'1 year'", "date '1999-06-01' + i", "'1 month', at"),
    ("timestamptz", "'1 year'", "date '1999-06-01' + i", "'1 month', at, 'Europe/Berlin'"),
    ("timestamp", "'1 year'", "date '1999-06-01' + i", "'1 week', at, \"offset\" => '5 hours'"),
    ("timestamptz", "'7 days'", "timestamptz '2024-03-09' + i * interval '13 min'", "'90 min', at, 'America/New_York'"),
    ("timestamptz", "'7 days'", "timestamptz '2024-04-05' + i * interval '13 min'", "'20 min', at, 'Australia/Lord_Howe'"),
])
def test_bucket_types(raw, kind, chunk, value, bucket):
    query = f"SELECT time_bucket({bucket}) AS b, sum(v) FROM t GROUP BY 1"
    ok(raw, f"CREATE TABLE t (gone int, at {kind}, v int); ALTER TABLE t DROP gone; SELECT create_hypertable('t', 'at', {chunk})")
    ok(raw, f"INSERT INTO t SELECT {value}, i FROM generate_series(1, 300) i")
    create(raw, "a", query)
    for change, options in [("v % 7 = 0", "{}"), ("true", '{"refresh_newest_first": false, "buckets_per_batch": 50}')]:
        ok(raw, f"UPDATE t SET v = v + 1 WHERE {change}")
        assert not ok(raw, difference("a", query))
        ok(raw, f"CALL refresh_continuous_aggregate('a', NULL, NULL, options => '{options}')")
        assert not ok(raw, difference("a", query))
        assert computed_rows(raw, "TABLE a") <= 1


def test_refresh_waits_for_writers_above_the_watermark(server, database, db):
    ok(db, f"INSERT INTO m VALUES ({START} + '10 days 5 hours', 1, 1)")
    with closing(server.connect(database)) as writer, closing(server.connect(database, options=PATH)) as old:
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        ok(writer, f"BEGIN; INSERT INTO m VALUES ({START} + '10 days', 1, 1); PREPARE TRANSACTION 'late'")
        outcome = perform_within(db, 500, "CALL refresh_continuous_aggregate('hourly', NULL, NULL)")
        ok(writer, "COMMIT PREPARED 'late'")
        assert outcome.error[0] == "57014"
        refresh(db)
        ok(old, f"INSERT INTO m VALUES ({START} + '10 days 1 hour', 1, 1)")
        check(old)
        ok(old, "COMMIT")
    check(db)


def test_history_outlives_retention(server, database, db):
    ok(db, "UPDATE m SET v = v + 1")
    before = contents(db)
    with closing(server.connect(database)) as old:
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        assert ok(db, f"SELECT drop_chunks('m', {START} + '4 days')")
        assert sqlstate(old, "TABLE hourly") == "40001"
    assert contents(db) == before
    ok(db, f"SET LOCAL orochi.ignore_sealed_writes = on; INSERT INTO m VALUES ({START}, 1, 1)")
    ok(db, "CALL refresh_continuous_aggregate('hourly', NULL, NULL, force => true)")
    assert contents(db) == before
    assert ok(db, "SELECT object FROM health() WHERE \"check\" = 'continuous aggregate'") == [("public.hourly",)]

    ok(db, "SELECT redefine_continuous_aggregate('hourly', %s)", (DEFINITIONS["hourly"].replace(" FROM", ", max(v) FROM"),))
    assert [row[:-1] for row in contents(db)["hourly"]] == before["hourly"]
    assert ok(db, "SELECT count(max) BETWEEN 1 AND count(*) - 1 FROM hourly") == [("t",)]
    other = DEFINITIONS["spread"].replace("5 hours", "6 hours")
    assert sqlstate(db, f"SELECT redefine_continuous_aggregate('spread', $${other}$$)") == "0A000"

    assert ok(db, "SELECT drop_chunks('hourly', now())")
    refresh(db)
    assert contents(db) == {**before, "hourly": []}
    ok(db, "SELECT unseal_continuous_aggregate('daily', NULL, NULL); TRUNCATE hourly")
    assert not ok(db, difference("daily"))


def test_stacked_buckets_that_do_not_nest(db):
    query = "SELECT time_bucket('90 min', b) AS b, sum(s) FROM hourly GROUP BY 1"
    create(db, "a", query)
    ok(db, "UPDATE m SET v = v + 1 WHERE v % 23 = 0")
    assert not ok(db, difference("a", query))


def test_joins(raw):
    query = """SELECT time_bucket('1 day', at) AS b, site, sum(v), rank() OVER (PARTITION BY time_bucket('1 day', at) ORDER BY sum(v))
        FROM m LEFT JOIN d USING (device) GROUP BY 1, 2"""
    ok(raw, "CREATE TABLE d AS SELECT i AS device, i % 2 AS site FROM generate_series(1, 4) i")
    create(raw, "a", query)
    for statement in ("UPDATE d SET site = 7 WHERE device = 1", "INSERT INTO d VALUES (5, 5)", "DELETE FROM m WHERE v = 9",
                      "DELETE FROM d WHERE site = 0", "TRUNCATE d"):
        ok(raw, statement)
        assert not ok(raw, difference("a", query)), statement
        refresh(raw, "a")
    for statement in ("CREATE TABLE child () INHERITS (d)", "ALTER TABLE d SET UNLOGGED", "SELECT create_reference_table('d')"):
        assert sqlstate(raw, statement) == "0A000"


def test_materialized_only_and_policies(raw):
    ok(raw, "INSERT INTO m VALUES (now(), 1, 1)")
    create(raw, "hourly", DEFINITIONS["hourly"], ", tsdb.materialized_only", "WITH NO DATA")
    create(raw, "daily", DEFINITIONS["daily"])
    assert not ok(raw, "TABLE daily")
    ok(raw, """CALL refresh_continuous_aggregate('hourly', '2024-10-25 00:30+00', '2024-10-26',
        options => '{"buckets_per_batch": 2, "max_batches_per_execution": 3}')""")
    assert ok(raw, "SELECT count(DISTINCT b) FROM hourly") == [("6",)]
    ok(raw, "SELECT add_continuous_aggregate_policy('hourly', NULL, interval '-2 hours', '1 day')")
    process.wait_until(lambda: ok(raw, "SELECT FROM job_runs WHERE finished_at IS NOT NULL"), 120, "the policy has run", 0.1)
    assert not ok(raw, difference("daily")), ok(raw, "TABLE job_runs")
    ok(raw, "DELETE FROM m WHERE v < 50")
    refresh(raw, "daily")
    assert ok(raw, difference("daily"))
    ok(raw, "ALTER MATERIALIZED VIEW hourly SET (timescaledb.materialized_only = false)")
    assert not ok(raw, difference("daily"))
    for arguments, code in [("'hourly', NULL, NULL", "42710"), ("'daily', '1 day', '2 days'", "22023"),
                            ("'daily', 5, 1", "22023"), ("'m', NULL, NULL", "42809")]:
        assert sqlstate(raw, f"SELECT add_continuous_aggregate_policy({arguments}, '1 hour')") == code
    (job,), = ok(raw, "SELECT add_continuous_aggregate_policy('daily', '100 years', '1 day', '1 day', initial_start => now() + '1 day')")
    ok(raw, f"CALL run_job({job})")
    assert computed_rows(raw, "TABLE daily") == 0
    ok(raw, "SELECT add_compression_policy('daily', interval '1 year', initial_start => now() + '1 day'); SELECT remove_compression_policy('daily')")
    ok(raw, "DROP TABLE m CASCADE")
    assert not ok(raw, LEFTOVERS)


def test_ddl(db):
    ok(db, """CREATE SCHEMA "Odd one"; ALTER MATERIALIZED VIEW hourly RENAME b TO "B'"; ALTER MATERIALIZED VIEW hourly RENAME TO "h'";
        CREATE INDEX ON "h'" (s, "B'");
        COMMENT ON MATERIALIZED VIEW "h'" IS 'x'; ALTER MATERIALIZED VIEW "h'" SET (tsdb.compress, tsdb.segmentby = 'device', tsdb.chunk_interval = '1 year');
        ALTER MATERIALIZED VIEW "h'" SET SCHEMA "Odd one"; ALTER TABLE m RENAME at TO t; DELETE FROM m WHERE v < 9""")
    ok(db, '''REFRESH MATERIALIZED VIEW "Odd one"."h'"''')
    ok(db, """ALTER TABLE m RENAME t TO at; ALTER VIEW "Odd one"."h'" SET SCHEMA public; ALTER VIEW "h'" RENAME TO hourly; DROP SCHEMA "Odd one" """)
    create(db, "IF NOT EXISTS hourly", DEFINITIONS["spread"])
    ok(db, "DROP TRIGGER orochi_aggregate_1_delete ON m; DELETE FROM m WHERE v < 20")
    check(db)
    assert sqlstate(db, "REFRESH MATERIALIZED VIEW hourly") == "55000"
    ok(db, "CALL refresh_continuous_aggregate('hourly', NULL, NULL, true)")
    check_write(db, "DELETE FROM m WHERE v < 30")
    assert sqlstate(db, "SELECT 1; CALL refresh_continuous_aggregate('hourly', NULL, NULL)") == "25001"
    assert sqlstate(db, "DROP MATERIALIZED VIEW hourly") == "2BP01"
    ok(db, "DROP MATERIALIZED VIEW daily, hourly; DROP VIEW spread")
    assert not ok(db, LEFTOVERS)
    ok(db, "BEGIN")
    create_all(db)
    assert computed_rows(db, "TABLE daily") == 0
    check_write(db, "DELETE FROM m WHERE v < 40")


@pytest.mark.slow
def test_creation_in_a_function(raw):
    ok(raw, f"DO $$ BEGIN CREATE MATERIALIZED VIEW hourly WITH (orochi.continuous) AS {DEFINITIONS['hourly']}; END $$")
    assert not ok(raw, difference("hourly"))


def test_refused_queries(db):
    bucket = "SELECT time_bucket('1 day', at), count(*)"
    for query in [
        "SELECT 1", "SELECT device FROM m GROUP BY 1", f"{bucket} FROM m WHERE at < now() GROUP BY 1", f"{bucket} FROM m GROUP BY 1 LIMIT 1",
        f"{bucket} FROM m GROUP BY ROLLUP (1)", f"{bucket} FROM (TABLE m) x GROUP BY 1", f"{bucket}, rank() OVER () FROM m GROUP BY 1",
        f"{bucket} FROM m JOIN m n USING (at) GROUP BY 1", f"{bucket} FROM generate_series(1, 9) g LEFT JOIN m ON v = g GROUP BY 1",
        "SELECT time_bucket(5, v) FROM m GROUP BY 1", "SELECT time_bucket(NULL, at) FROM m GROUP BY 1",
    ]:
        assert sqlstate(db, f"CREATE MATERIALIZED VIEW a WITH (orochi.continuous) AS {query}") == "0A000", query
    assert sqlstate(db, "ALTER MATERIALIZED VIEW hourly SET (tsdb.colour)") == "22023"


@pytest.mark.slow
def test_owner_dump_standby_and_subscriber(make_server, copies):
    server = make_server(config={"wal_level": "logical", "max_worker_processes": 24})
    server.psql("CREATE EXTENSION orochi; CREATE ROLE keeper LOGIN; CREATE ROLE guest LOGIN; GRANT CREATE ON SCHEMA public TO keeper")
    owner, guest = (server.connect(user=user, options=PATH) for user in ("keeper", "guest"))
    ok(owner, f"{TABLE}; {FILL}")
    create_all(owner)
    ok(owner, "CREATE VIEW shown AS TABLE daily; GRANT SELECT ON shown TO guest; GRANT INSERT ON m TO guest")
    ok(owner, "SELECT add_continuous_aggregate_policy('daily', NULL, NULL, '1 day', initial_start => now() + '1 day')")
    ok(guest, WRITES[0])
    assert sorted(ok(guest, "TABLE shown")) == contents(owner)["daily"]
    for statement in ("TABLE hourly", "REFRESH MATERIALIZED VIEW hourly", "TRUNCATE hourly", "DROP MATERIALIZED VIEW spread",
                      "SELECT drop_chunks('hourly', now())", "SELECT * FROM orochi_internal.continuous_rows(NULL::_hourly_data, 0, 0, 0, NULL, '{(,)}')"):
        assert sqlstate(guest, statement) == "42501", statement
    assert sqlstate(guest, "SELECT orochi_internal.log_change('_hourly_log', 'm'::regclass::oid, now())") == "42809"
    assert sqlstate(server.connect(), "ALTER TABLE _hourly_log OWNER TO guest") == "0A000"
    server.query("ALTER MATERIALIZED VIEW spread OWNER TO guest; ALTER MATERIALIZED VIEW spread OWNER TO keeper")
    copies.append(server.replica())
    check(copies[0].connect(options=PATH))

    ok(owner, f"SELECT drop_chunks('m', {START} + '3 days'); DELETE FROM m WHERE v = 400")
    server.run("pg_dump", "-Fc", "-f", server.root / "dump", "-d", server.dsn())
    for name, options in [("whole", ["-j2", "--clean"]), ("bare", ["--schema-only"])]:
        server.create_database(name, extension=False)
        for option in options:
            server.run("pg_restore", "--exit-on-error", option, "-d", server.dsn(name), server.root / "dump")
    whole, bare = (server.connect(name, user="keeper", options=PATH) for name in ("whole", "bare"))
    assert ok(whole, "SELECT config FROM jobs") == ok(owner, "SELECT config FROM jobs")
    assert computed_rows(whole, "TABLE hourly") == computed_rows(owner, "TABLE hourly")
    check_write(bare, FILL)

    server.psql("ALTER TABLE m REPLICA IDENTITY FULL; CREATE PUBLICATION p FOR TABLE m WITH (publish_via_partition_root)")
    server.query("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    server.query(f"CREATE SUBSCRIPTION s CONNECTION '{server.dsn()}' PUBLICATION p WITH (create_slot = false, copy_data = false)", database="whole")
    for statement in ("INSERT INTO m SELECT * FROM m WHERE v = 499; UPDATE m SET v = 0 WHERE v = 420; DELETE FROM m WHERE v = 450", "TRUNCATE m"):
        refresh(whole)
        ok(owner, statement)
        process.wait_until(lambda: ok(whole, "SELECT sum(v) FROM m") == ok(owner, "SELECT sum(v) FROM m"), 120, "the change is replicated", 0.1)
        assert contents(whole) == contents(owner)
    server.query("DROP SUBSCRIPTION s", database="whole")
