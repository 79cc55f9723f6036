"""The alias extension `timescaledb`: its API as a table owner, query plans, dumps, clusters and installation."""

import contextlib
import subprocess

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform
from harness.vector_alias import install_tools, server_with_alias

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

INFO = "timescaledb_information"
SERIES = "generate_series(0, 83) i, LATERAL (SELECT timestamptz '2024-01-01 00:00+00' + i * interval '6 hours') s (at)"
TABLE = f"""CREATE TABLE m (device int, at timestamptz, v float8) WITH (tsdb.hypertable, tsdb.segmentby = 'device');
    INSERT INTO m SELECT i % 3, at, i FROM {SERIES}"""
DAILY = "SELECT time_bucket('1 day', at) AS day, device, last(v, at) FROM m GROUP BY 1, 2"
LATER = "initial_start => now() + '1 day'"
SORTING = f"SELECT segmentby, orderby FROM {INFO}.hypertable_columnstore_settings WHERE hypertable = 'm'::regclass"
COMPRESSED = f"SELECT count(*) FILTER (WHERE is_compressed), count(*) FROM {INFO}.chunks WHERE hypertable_name = 'm'"


@pytest.fixture(name="host", scope="module")
def private_server(installation):
    with server_with_alias(installation) as server:
        server.query("CREATE EXTENSION timescaledb; CREATE ROLE app LOGIN; CREATE ROLE guest")
        yield server


@pytest.fixture(name="db")
def owner_session(host):
    with contextlib.closing(host.connect()) as session:
        ok(session, "CREATE SCHEMA app AUTHORIZATION app; SET ROLE app; SET search_path = app, public, _app_parts; SET TimeZone = UTC")
        yield session
    host.query("DROP SCHEMA app CASCADE")


def sqlstate(session, statement):
    return (perform(session, statement).error or [None])[0]


def run_policy(session, name):
    (job,), = ok(session, f"SELECT job_id FROM {INFO}.jobs WHERE proc_name = 'policy_{name}'")
    ok(session, f"CALL run_job({job})")


def aggregate(name, query):
    return f"CREATE MATERIALIZED VIEW {name} WITH (timescaledb.continuous) AS {query}"


def assert_native_plans(session):
    for query in ("SELECT @time_bucket('1 day', at), sum(v) FROM m WHERE @time_bucket('1 day', at) = '2024-01-02' GROUP BY 1",
                  "SELECT count(*) FROM m WHERE @time_bucket('1 day', at, 'Asia/Tokyo') < '2024-01-03'",
                  "SELECT @time_bucket('1 month', at, timestamptz '2020-03-01 00:00+00'), @time_bucket('1 day', at, interval '1 hour') FROM m GROUP BY 1, 2",
                  "SELECT @time_bucket(2, device), @first(v, at), @last(v, at), @histogram(v, 0, 90, 3) FROM m GROUP BY 1",
                  "SELECT @time_bucket_gapfill('3 hours', at), @locf(max(v)), @interpolate(min(v)) FROM m "
                  "WHERE at >= '2024-01-02' AND at < '2024-01-04' GROUP BY 1"):
        for prefix in ("", "EXPLAIN (COSTS OFF) "):
            alias, native = (str(ok(session, f"{prefix}{query.replace('@', schema)} ORDER BY 1")).replace("orochi.", "").replace("public.", "")
                             .replace("_timescaledb_internal.", "") for schema in ("public.", "orochi."))
            assert alias == native


def test_table_options(db):
    ok(db, f"{TABLE}; CREATE TABLE IF NOT EXISTS m (at date) WITH (tsdb.hypertable)")
    assert ok(db, "SHOW timescaledb.license") == [("timescale",)]
    assert (ok(db, SORTING), ok(db, COMPRESSED)) == ([("device", "at DESC")], [("0", "3")])
    ok(db, "ALTER TABLE m SET (timescaledb.compress_orderby = 'v DESC NULLS LAST, at', tsdb.chunk_interval = '2 days'), RESET (tsdb.segmentby)")
    assert ok(db, f"SELECT attname, orderby_asc, orderby_nullsfirst FROM {INFO}.compression_settings") == [("v", "f", "f"), ("at", "t", "f")]
    assert ok(db, f"SELECT column_name, time_interval FROM {INFO}.dimensions") == [("at", "2 days")]
    ok(db, "CALL convert_to_columnstore('m_20240101')")
    assert ok(db, f"SELECT range_end FROM {INFO}.chunks WHERE is_compressed") == [("2024-01-08 00:00:00+00",)]
    stats = "SELECT total_chunks, number_compressed_chunks, after_compression_total_bytes > 0 FROM hypertable_columnstore_stats('m')"
    assert ok(db, stats) == [("3", "1", "t")]
    for statement, expected in {
        "ALTER TABLE m SET (tsdb.compress = false)": "55000", "ALTER TABLE m SET (tsdb.colour = 1)": "22023",
        "ALTER TABLE m SET (tsdb.compress, tsdb.columnstore)": "22023", "ALTER TABLE m SET (tsdb.compress), ADD x int": "0A000",
        "CREATE TABLE p (n int); ALTER TABLE p SET (tsdb.compress)": "42809", "CREATE TABLE p (n int) WITH (tsdb.hypertable)": "42703",
        "CREATE TABLE p (n int) WITH (tsdb.segmentby = 'n')": "22023", "SELECT add_dimension('m', by_hash('x', 2))": "42703",
        "SELECT drop_chunks('m', now(), NULL::date)": "22023", "SELECT add_retention_policy('m')": "22023",
        "GRANT USAGE ON SCHEMA app TO guest; SET ROLE guest; ALTER TABLE m SET (tsdb.compress)": "42501",
    }.items():
        assert sqlstate(db, statement) == expected, statement
    ok(db, "CALL convert_to_rowstore('m_20240101'); ALTER TABLE m SET (tsdb.compress = false)")
    assert ok(db, f"SELECT hypertable_name, owner, compression_enabled FROM {INFO}.hypertables") == [("m", "app", "f")]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["public", "public, orochi", "orochi, public"])
def test_calls_are_unambiguous(db, path):
    ok(db, f"""BEGIN; SET search_path = app, {path}; CREATE FUNCTION tick() RETURNS int STABLE RETURN 1;
        CREATE FUNCTION job(int, jsonb) RETURNS int RETURN 1""")
    for number, arguments in enumerate(["'at'", "'n', chunk_time_interval => 10", "'at', chunk_time_interval => interval '1 day', if_not_exists => true",
                                        "'at'::name, 'n', 4", "by_range('at')", "by_range('n', 10), migrate_data => true"]):
        ok(db, f"CREATE TABLE t{number} (at timestamptz, n int); SELECT create_hypertable('t{number}', {arguments})")
    ok(db, """SELECT set_integer_now_func('t1', 'tick'), set_chunk_time_interval('t0', interval '1 day'), set_chunk_time_interval('t1', 5, 'n'),
        add_compression_policy('t0', interval '1 day'), add_compression_policy('t1', 5), add_retention_policy('t0', drop_after => '1 day'),
        create_hypertable('t0', 'at', if_not_exists => true), hypertable_size('t0'), add_dimension('t0', 'n', 2),
        alter_job(add_job('job', '1 hour', config => '{}'), scheduled => false)""")
    ok(db, "SELECT remove_compression_policy('t0'), remove_retention_policy('t0', true)")
    ok(db, "INSERT INTO t0 VALUES ('2024-01-01'); SELECT compress_chunk(show_chunks('t0'))")
    assert ok(db, "SELECT drop_chunks('t0', older_than => interval '1 day')") == [("_app_parts.t0_20240101",)]
    assert ok(db, "SELECT schema_name, table_name, created FROM public.create_hypertable('t0', 'at', if_not_exists => true)") == [("app", "t0", "f")]


def test_policies(db):
    ok(db, f"""{TABLE}; CALL add_columnstore_policy('m', created_before => '1 day', {LATER});
        SELECT add_retention_policy('m', drop_created_before => '1 day', {LATER})""")
    assert ok(db, "SELECT add_compression_policy('m', '2 days', true)") == [("-1",)]
    for policy, key, before, after in [("compression", "compress", ("0", "3"), ("3", "3")), ("retention", "drop", ("3", "3"), ("0", "0"))]:
        run_policy(db, policy)
        assert ok(db, COMPRESSED) == [before]
        assert ok(db, f"""SELECT a.config -> 'hypertable_id' = j.config -> 'hypertable_id' FROM {INFO}.jobs j,
            alter_job(j.job_id, config => j.config || '{{"{key}_created_before": "1 us"}}') a WHERE proc_name = 'policy_{policy}'""") == [("t",)]
        run_policy(db, policy)
        assert ok(db, COMPRESSED) == [after]
    assert ok(db, "SELECT remove_compression_policy('m'), remove_compression_policy('m', true)") == [("t", "f")]
    assert ok(db, f"SELECT hypertable_name, job_status FROM {INFO}.job_stats") == [("m", "Scheduled")]
    assert (ok(db, "SELECT alter_job(1, if_exists => true)"), sqlstate(db, "SELECT alter_job(1)")) == ([(None,)], "42704")


def test_plans(db):
    ok(db, f"{TABLE}; SELECT compress_chunk(show_chunks('m')); ANALYZE m")
    assert_native_plans(db)


def test_stable_expressions_in_aggregates(db):
    ok(db, TABLE)
    query = "SELECT time_bucket('1 day', at), {} FROM m GROUP BY 1"
    safe = query.format("jsonb_agg(v ORDER BY at), jsonb_build_object('n', count(*)), max(extract(epoch FROM at)), min('d' || device)")
    ok(db, aggregate("safe", safe))
    assert ok(db, "TABLE safe ORDER BY 1") == ok(db, f"{safe} ORDER BY 1")
    for unsafe in ("jsonb_agg(at)", "max(extract(hour FROM at))", "extract(epoch FROM now())", "concat(max(at) - min(at))",
                   "to_jsonb(current_setting('role'))", "max(at + '1 day')", "max(at - v * interval '1 hour')", "max(ctid)"):
        assert sqlstate(db, aggregate("unsafe", query.format(unsafe))) == "0A000", unsafe


def test_aggregates_on_uuids(db):
    query = "SELECT time_bucket('1 day', uuid_timestamp(id)) AS day, sum(v) FROM e GROUP BY 1"
    ok(db, f"""CREATE TABLE e (id uuid PRIMARY KEY, v int) WITH (tsdb.hypertable, tsdb.partition_column = 'id');
        INSERT INTO e SELECT to_uuidv7(at - early), i FROM {SERIES}, unnest('{{0, 1 us}}'::interval[]) early""")
    ok(db, aggregate("daily", query))
    ok(db, aggregate("weekly", "SELECT time_bucket('1 week', day), sum(sum) FROM daily GROUP BY 1"))
    assert ok(db, "SELECT count(*) > 20 FROM _daily_data") == [("t",)]
    assert ok(db, f"SELECT view_name, hypertable_name FROM {INFO}.continuous_aggregates ORDER BY 1") == [("daily", "e"), ("weekly", "_daily_data")]
    for change in ("UPDATE e SET v = -v WHERE v % 20 = 0", "CALL refresh_continuous_aggregate('daily', NULL, NULL)", "TRUNCATE e_20240108",
                   "INSERT INTO e VALUES (to_uuidv7_boundary('2024-01-03'), 1000), (generate_uuidv7(), 1)"):
        ok(db, change)
        assert ok(db, "TABLE daily ORDER BY 1") == ok(db, f"{query} ORDER BY 1"), change
        assert ok(db, "SELECT sum(sum) FROM weekly") == ok(db, "SELECT sum(v) FROM e"), change
    history = ok(db, "TABLE daily ORDER BY 1")
    assert ok(db, "SELECT * FROM daily WHERE day = '2024-01-03'") == [history[3]]
    assert len(ok(db, "SELECT drop_chunks('e', '2024-01-15')")) == 3
    ok(db, "CALL refresh_continuous_aggregate('daily', NULL, NULL, true)")
    assert ok(db, "TABLE daily ORDER BY 1") == history
    assert sqlstate(db, "INSERT INTO e VALUES (to_uuidv7('2024-01-03'), 1)") == "23000"


def test_cuids(db):
    create = "SELECT create_hypertable('log', 'id', chunk_time_interval => 86400, migrate_data => true, time_partitioning_func => '{}')"
    early, late = (f"'{prefix}0000aaaabbbbcccc'" for prefix in ("cm0000000", "cm1000000"))
    second = int("m1000000", 36) // 1000
    ok(db, f"""CREATE TABLE log (id varchar(25) PRIMARY KEY); INSERT INTO log VALUES ({early});
        CREATE FUNCTION inner_decoder(text) RETURNS int IMMUTABLE RETURN _timescaledb_internal.cuid_second($1);
        CREATE FUNCTION decoder(text) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN inner_decoder($1); END'""")
    assert sqlstate(db, create.format("ascii")) == "0A000"
    ok(db, create.format("decoder"))
    ok(db, f"INSERT INTO log VALUES ({late})")
    assert [sqlstate(db, f"INSERT INTO log VALUES ({value})") for value in (early, "'cé'")] == ["23505", "22023"]
    ok(db, f"SELECT drop_chunks('log', {second})")
    assert ok(db, f"SELECT id = {late}, range_start_integer FROM log, {INFO}.chunks") == [("t", str(second - second % 86400))]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("kind", "zone"), [("timestamptz", None), ("timestamptz", "America/Asuncion"), ("timestamp", None), ("date", None)])
def test_months_start_on_the_first(db, kind, zone):
    """In Asuncion, 1 October 2023 had no midnight."""
    ok(db, f"""SET TimeZone = 'Asia/Tokyo'; CREATE TABLE plain AS SELECT generate_series(timestamp '2023-12-20', '2024-08-10', '50 minutes')::{kind} AS at;
        CREATE TABLE m (LIKE plain) WITH (tsdb.hypertable, tsdb.partition_column = 'at', tsdb.chunk_interval = '60 days');
        INSERT INTO m TABLE plain; SELECT compress_chunk(show_chunks('m')); ANALYZE m""")
    local = f" AT TIME ZONE '{zone or 'UTC'}'" if kind == "timestamptz" else "::timestamp"
    arguments = f"'3 months', at, '{zone}'" if zone else "'3 months', at"
    cases = {f"origin => {kind} '{origin}'": (months, 0) for origin, months in [("2023-10-20 13:00", 0), ("1987-05-31 12:00", 1), ("2031-03-09", 2)]}
    for argument, (months, days) in {**cases, '"offset" => \'2 months 27 days\'': (2, 27)}.items():
        shift = f"interval '{months} months {days} days'"
        bucket, expected = f"time_bucket({arguments}, {argument})", f"((date_trunc('quarter', at{local} - {shift}) + {shift}){local})::{kind}"
        for condition in ("IS NOT NULL", "< '2024-04-15'", ">= '2024-02-15'"):
            query = f"SELECT {{0}}, count(*) FROM {{1}} WHERE {{0}} {condition} GROUP BY 1 ORDER BY 1"
            assert ok(db, query.format(bucket, "m")) == ok(db, query.format(expected, "plain")), bucket
        assert " on m" not in str(ok(db, f"EXPLAIN SELECT FROM m WHERE {bucket} > '2025-01-01'"))
        assert sqlstate(db, aggregate("a", f"SELECT {bucket} FROM m GROUP BY 1")) == (None if days else "0A000")
    assert sqlstate(db, f"""SELECT time_bucket({arguments.replace("months", "days")}, "offset" => '1 month') FROM m""") == "0A000"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("kind", "width", "start"), [("timestamptz", "interval '1 day'", "now()"), ("int", "10", "0")])
def test_refresh_stores_open_buckets(db, kind, width, start):
    query = f"SELECT time_bucket({width}, at), count(*) FROM m GROUP BY 1"
    ok(db, f"""CREATE TABLE m (at {kind}) WITH (tsdb.hypertable, tsdb.partition_column = 'at');
        INSERT INTO m SELECT {start} + i * {width} FROM generate_series(-2, 3) i; {aggregate("a", query)} WITH NO DATA""")
    (default_policy,), = ok(db, "SELECT max(job_id) FROM orochi.jobs")
    ok(db, f"CALL run_job({default_policy})")
    assert ok(db, "SELECT count(*) BETWEEN 2 AND 5 FROM _a_data") == [("t",)]
    ok(db, "CALL refresh_continuous_aggregate('a', NULL, NULL)")
    refreshed = ok(db, f"{query} ORDER BY 1")
    assert ok(db, "INSERT INTO m TABLE m; TABLE a ORDER BY 1") == ok(db, f"{query} ORDER BY 1")
    assert ok(db, "ALTER MATERIALIZED VIEW a SET (tsdb.materialized_only); TABLE a ORDER BY 1") == refreshed


@pytest.mark.slow
def test_session_zone_that_redefines_utc(db):
    ok(db, f"{TABLE}; CALL convert_to_columnstore('m_20240101')")
    for schema in ("public", "orochi"):
        for arguments in ("'1 month', at", "'1 month', at, timestamptz '2020-01-01 00:00+00'", "'1 day', at, interval '1 hour'"):
            query = f"SELECT extract(epoch FROM {schema}.time_bucket({arguments})), count(*) FROM m GROUP BY 1 ORDER BY 1"
            assert ok(db, f"SET TimeZone = 'UTC+8'; {query}") == ok(db, f"SET TimeZone = UTC; {query}")


def check_unusual_aggregates(session):
    queries = {"hidden": "SELECT time_bucket('1 day', at) + '12 hours' AS noon, sum(v) FROM m GROUP BY device, time_bucket('1 day', at)",
               "whole": "SELECT time_bucket('1 day', at), last(m, at) FROM m GROUP BY 1"}
    for name, query in queries.items():
        ok(session, aggregate(name, query))
    for change in ("UPDATE m SET v = -v WHERE v < 9", "ALTER MATERIALIZED VIEW hidden RENAME noon TO midday", "ALTER TABLE m ADD n int DEFAULT 7",
                   "CALL refresh_continuous_aggregate('whole', NULL, NULL)", "ALTER TABLE m DROP n"):
        ok(session, change)
        for name, query in queries.items():
            assert sorted(ok(session, f"TABLE {name}")) == sorted(ok(session, query)), (name, change)


@pytest.mark.slow
def test_unselected_buckets_and_whole_rows(db):
    ok(db, TABLE)
    check_unusual_aggregates(db)
    for refused in ("ALTER TABLE m ADD n int; ALTER TABLE m ALTER n TYPE text",
                    aggregate("a", "SELECT DISTINCT device FROM m GROUP BY 1, time_bucket('1 day', at)"),
                    aggregate("a", "SELECT time_bucket('7 days', midday) FROM hidden GROUP BY 1")):
        assert sqlstate(db, refused) == "0A000", refused
    history = "SELECT * FROM hidden, whole WHERE time_bucket = date_trunc('day', midday) ORDER BY 1, 2"
    assert ok(db, history) == ok(db, f"SELECT drop_chunks('m', now()); {history}")
    ok(db, "DROP TABLE m CASCADE")
    assert not ok(db, "SELECT FROM pg_class WHERE relnamespace::regnamespace::text IN ('app', '_app_parts')")


@pytest.mark.slow
def test_tuning_statements(db):
    blooms = "SELECT objsubid FROM pg_seclabel WHERE objoid = 'm'::regclass AND label ~ 'bloom_filter' ORDER BY 1"
    ok(db, f"""{TABLE}; {aggregate("daily", DAILY)}; ALTER TABLE m ADD "a, (b" text; ALTER MATERIALIZED VIEW daily SET (tsdb.compress_chunk_interval = '9d');
        SELECT set_number_partitions('m', 3), set_partitioning_interval('m', interval '2 days');
        SELECT enable_chunk_skipping('m', 'v'), disable_chunk_skipping('m', 'v')""")
    assert ok(db, f"SELECT time_interval FROM {INFO}.dimensions WHERE hypertable_name = 'm'") == [("2 days",)]
    assert ok(db, f"""ALTER TABLE m SET (tsdb.index = 'BLOOM(Device), minmax(at),bloom( "a, (b" ), bloom(v)'); {blooms}""") == [("1",), ("4",)]
    assert not ok(db, f"ALTER TABLE m RESET (tsdb.compress_index); {blooms}")
    for name, target in [("i1", "m (v)"), ("i2", "daily (last)")]:
        ok(db, f"CREATE INDEX {name} ON {target} WITH (timescaledb.transaction_per_chunk, fillfactor = 70)")
        assert ok(db, f"SELECT indisvalid, reloptions FROM pg_index JOIN pg_class ON oid = indexrelid WHERE relname = '{name}'") == [("t", "{fillfactor=70}")]
    for statement, expected in {
        "ALTER TABLE m SET (tsdb.index = 'bloom(v) x')": "22023", "ALTER TABLE m SET (tsdb.index = 'minmax(x)')": "42703",
        "SELECT set_number_partitions('m', 0)": "22023", "SELECT enable_chunk_skipping('m', 'x')": "42703",
        "SELECT; CREATE INDEX ON m (v) WITH (tsdb.transaction_per_chunk)": "25001", "CREATE INDEX ON m (v) WITH (tsdb.colour)": "22023",
        "SELECT; CREATE INDEX ON m (v) WITH (tsdb.transaction_per_chunk = off)": None,
        "CREATE INDEX ON m ((1 / v)) WITH (tsdb.transaction_per_chunk)": "22012",
    }.items():
        assert sqlstate(db, statement) == expected, statement


@pytest.mark.slow
def test_update_keeps_existing_objects(host):
    bucket = "time_bucket('1 month', at, origin => '2020-01-10 00:00+00')"
    monthly, local = f"SELECT {bucket}, sum(v) FROM m GROUP BY 1", "time_bucket('1 day', at, 'Asia/Tokyo')"
    with contextlib.ExitStack() as stack:
        for name in ("updated", "before", "after"):
            host.query(f"CREATE DATABASE {name}")
        updated, before, after = (stack.enter_context(contextlib.closing(host.connect(name))) for name in ("updated", "before", "after"))
        ok(updated, f"""CREATE EXTENSION timescaledb VERSION '2.12.99'; {TABLE}; CREATE INDEX ON m ({bucket}); CREATE INDEX ON m ({local});
            CREATE VIEW plain AS {monthly}; {aggregate("monthly", monthly)}; {aggregate("daily", f"SELECT {local} FROM m GROUP BY 1")}""")
        host.psql(host.run("pg_dump", host.dsn("updated")).stdout, "before", check=False)
        assert sqlstate(before, "TABLE monthly") == "0A000"
        ok(updated, "ALTER EXTENSION timescaledb UPDATE TO '2.12.98'")
        host.psql(host.run("pg_dump", host.dsn("updated")).stdout, "after")
        for session in (updated, after):
            expected = ok(session, f"SET enable_seqscan = off; DELETE FROM m WHERE v = 5; {monthly.replace('time_', 'orochi.time_')} ORDER BY 1")
            assert ok(session, "TABLE monthly ORDER BY 1") == ok(session, "TABLE plain ORDER BY 1") == expected
            assert ok(session, f"SELECT count(*) FROM m WHERE {bucket} = '2024-01-01 00:00+00'") == [("83",)]
            assert "time_bucket_idx" in str(ok(session, f"EXPLAIN SELECT FROM m ORDER BY {local} LIMIT 1"))
            ok(session, f"SELECT orochi.redefine_continuous_aggregate('daily', $$SELECT {local}, count(*) FROM m GROUP BY 1$$)")


@pytest.mark.slow
def test_lifecycle(host):
    """A database owner installs the alias in another schema. Data outlives a dump and the alias itself."""
    for name in ("source", "target"):
        host.query(f"CREATE DATABASE {name} OWNER app")
    path = 'SET search_path = public, "Time %s"'
    with contextlib.closing(host.connect("source")) as source, contextlib.closing(host.connect("target")) as target:
        assert sqlstate(source, "SET ROLE app; CREATE EXTENSION timescaledb") == "42501"
        ok(source, f"""CREATE EXTENSION orochi; SET ROLE app; CREATE SCHEMA "Time %s"; CREATE EXTENSION timescaledb SCHEMA "Time %s" VERSION '2.12.99';
            ALTER EXTENSION timescaledb UPDATE; {path}; {TABLE}; CALL convert_to_columnstore('m_20240101');
            CALL add_columnstore_policy('m', created_before => '1 day', {LATER}); {aggregate("daily", DAILY)}""")
        host.psql(host.run("pg_dump", host.dsn("source")).stdout, "target")
        for query in (f"{path}; DELETE FROM m WHERE v = 5; TABLE daily ORDER BY 1, 2", SORTING, COMPRESSED,
                      f"SELECT config - 'hypertable_id' FROM {INFO}.jobs"):
            assert ok(target, query) == ok(source, query)
        assert sqlstate(source, "DROP EXTENSION timescaledb") == "2BP01"
        assert ok(source, "DROP MATERIALIZED VIEW daily; DROP EXTENSION timescaledb; SELECT count(*) FROM m") == [("83",)]
        assert sqlstate(source, "ALTER TABLE m SET (tsdb.compress)") == "22023"


@pytest.mark.slow
@pytest.mark.parametrize("version", ["2.22.99", "2.22.98"])
def test_cluster(host, version):
    cluster = Cluster(host.installation)
    late = cluster.servers.pop()
    try:
        with contextlib.closing(cluster.start().connect()) as session:
            for statement in (f"CREATE EXTENSION timescaledb VERSION '{version}'", TABLE, "SELECT orochi.create_distributed_table('m', 'device', 2)",
                              aggregate("daily", DAILY), "CREATE INDEX by_value ON m (v) WITH (tsdb.transaction_per_chunk)",
                              "ALTER TABLE m SET (tsdb.orderby = 'v')", f"CALL add_columnstore_policy('m', created_before => '1 day', {LATER})"):
                ok(session, statement)
            assert_native_plans(session)
            check_unusual_aggregates(session)
            late.init().start().query("CREATE EXTENSION orochi")
            ok(session, f"SELECT orochi.add_node('127.0.0.1', {late.port})")
            assert late.query("SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'") == [(version,)]
            ok(session, "ALTER EXTENSION timescaledb UPDATE")
            for node in (*cluster.servers, late):
                assert node.query("SELECT DISTINCT time_bucket('1 year', at::date, date '2020-03-09')::text FROM m") == [("2023-03-01",)]
                assert node.query("SELECT indisvalid::text FROM pg_index WHERE indexrelid = 'by_value'::regclass") == [("true",)]
                assert node.query(SORTING) == [("device", "v")]
                assert node.query(f"SELECT config ->> 'compress_created_before' FROM {INFO}.jobs") == [("1 day",)]
                assert node.query("TABLE daily ORDER BY 1, 2") == ok(session, f"{DAILY} ORDER BY 1, 2")
    finally:
        cluster.destroy()
        late.destroy()


@pytest.mark.slow
def test_real_extension_is_left_alone(host):
    control = host.installation.sharedir / "extension/timescaledb.control"
    tool = host.installation.sharedir / "orochi/alias-extension"
    for action in ("disable", "refresh"):
        subprocess.run([tool, action, "timescaledb"], check=True)
        assert not control.exists()
    control.write_text("default_version = '1'\n")
    control.with_name("timescaledb--1.sql").write_text("CREATE FUNCTION time_bucket_gapfill(int, int, int, int) RETURNS int RETURN -1")
    try:
        install_tools(host.installation)
        subprocess.run([tool, "disable", "timescaledb"], check=True)
        host.query("CREATE DATABASE other")
        host.query("CREATE EXTENSION timescaledb", database="other")
        assert host.query("SELECT time_bucket_gapfill(1, 1, 0, 9), to_regnamespace('orochi') GROUP BY 1", database="other") == [("-1", None)]
    finally:
        control.unlink()
        install_tools(host.installation)
