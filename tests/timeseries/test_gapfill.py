"""time_bucket_gapfill, locf and interpolate, compared with generate_series and outer joins."""

import pytest

from harness import settings
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

OPTIONS = {"search_path": "public,orochi", "timezone": "UTC", "jit": "off"}
READINGS = """SELECT timestamptz '2025-03-28' + g * interval '7 minutes' AS at, g % 4 AS device, CASE WHEN g % 5 > 1 THEN g * g % 101 END::float8 AS v
    FROM generate_series(1, 900) g WHERE g * g % 89 < 30"""
START, FINISH = "timestamptz '2025-03-29 00:20'", "timestamptz '2025-03-31'"
LOOKUP = "(SELECT {} FROM {{table}} o WHERE o.device = r.device AND at {} LIMIT 1)"
BEFORE, AFTER = f"< {START} - interval '1 hour' ORDER BY at DESC", f">= {FINISH} ORDER BY at"
FILLED = f"""SELECT device, time_bucket_gapfill('1 hour', at) AS hour, coalesce(count(*), 0) AS n, locf(max(v)) AS carried,
        locf(max(v), {LOOKUP.format("v", BEFORE)}, true) AS known,
        round(interpolate(max(v), {LOOKUP.format("(at, v)", BEFORE)}, {LOOKUP.format("(at, v)", AFTER)})::numeric, 7) AS line
    FROM {{table}} r WHERE at >= {START} AND at < {FINISH} GROUP BY 1, 2"""
EXPECTED = f"""WITH hours AS (SELECT device, date_trunc('hour', at) AS at, max(v) AS v, count(*) AS n
            FROM plain WHERE at >= {START} AND at < {FINISH} GROUP BY 1, 2),
        points AS (TABLE hours UNION ALL SELECT device, at, v, 0 FROM plain WHERE at < {START} - interval '1 hour' OR at >= {FINISH})
    SELECT d AS device, hour, CASE WHEN a.at = hour THEN a.n ELSE 0 END AS n, CASE WHEN a.n > 0 THEN a.v END AS carried,
        (SELECT v FROM points WHERE device = d AND at <= hour AND (v IS NOT NULL OR n = 0) ORDER BY at DESC LIMIT 1) AS known,
        round(CASE WHEN a.at = hour THEN a.v ELSE a.v + (b.v - a.v) * extract(epoch FROM hour - a.at) / extract(epoch FROM b.at - a.at) END::numeric, 7) AS line
    FROM generate_series(0, 3) d, generate_series(date_trunc('hour', {START}), {FINISH} - interval '1 hour', '1 hour') hour,
        LATERAL (SELECT * FROM points WHERE device = d AND at <= hour ORDER BY at DESC LIMIT 1) a,
        LATERAL (SELECT * FROM points WHERE device = d AND at > hour ORDER BY at LIMIT 1) b"""


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database, options=OPTIONS)
    ok(session, "CREATE TABLE s (t, k, v) AS VALUES (1, 'a', 10), (4, 'a', 40), (2, NULL, 7)")
    yield session
    session.close()


def shown(session, query):
    """Rows separated by spaces, columns by colons."""
    return " ".join(":".join(value or "" for value in row) for row in ok(session, query))


def check_table(session, table):
    filled = FILLED.format(table=table)
    ok(session, f"CREATE TEMP TABLE expected AS {EXPECTED}; CREATE TEMP VIEW filled AS {filled}")
    assert ok(session, filled) == ok(session, "TABLE expected ORDER BY 1, 2")
    assert ok(session, filled.replace("GROUP BY", "AND device = 2 GROUP BY")) == ok(session, "SELECT * FROM expected WHERE device = 2 ORDER BY 2")
    # Only the first of these may be evaluated before the fill.
    for condition in ("device = 1", "hour >= '2025-03-30 05:00'", "n = 0", "carried > 50"):
        query = f"SELECT * FROM {{}} WHERE {condition} ORDER BY 2 DESC, 1"
        assert ok(session, query.format("filled")) == ok(session, query.format("expected")), condition
    totals = f"SELECT time_bucket_gapfill('1 hour', at), coalesce(count(*), 0) FROM {table} WHERE at >= {START} AND at < {FINISH} GROUP BY 1"
    assert ok(session, totals) == ok(session, "SELECT hour, sum(n) FROM expected GROUP BY 1 ORDER BY 1")
    assert ok(session, f"EXPLAIN (ANALYZE, VERBOSE) {filled}")
    ok(session, "DROP TABLE expected; DROP VIEW filled")
    return str(ok(session, f"EXPLAIN VERBOSE {totals}"))


@pytest.mark.slow
def test_kinds_of_tables(db):
    ok(db, f"""CREATE TABLE plain AS {READINGS}; CREATE TABLE columns USING columnar AS TABLE plain; CREATE TABLE hyper (LIKE plain);
        SELECT create_hypertable('hyper', 'at', interval '1 day'); INSERT INTO hyper TABLE plain; CREATE VIEW seen AS TABLE hyper""")
    ok(db, "SELECT compress_chunk(c) FROM show_chunks('hyper', older_than => timestamptz '2025-03-30') c")
    plans = {table: check_table(db, table) for table in ("plain", "columns", "hyper", "seen")}
    assert "(VectorAggregate)" in plans["columns"]
    ok(db, "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
    check_table(db, "plain")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_hypertable", [False, True])
def test_distributed_tables(cluster, is_hypertable):
    db = cluster.connect(1, options=OPTIONS)
    ok(db, f"CREATE TEMP TABLE plain AS {READINGS}; CREATE TABLE gappy (LIKE plain); CREATE TABLE gapless (LIKE plain)")
    try:
        ok(db, "SELECT create_distributed_table('gappy', 'device', 3), create_distributed_table('gapless', 'device', 3)")
        if is_hypertable:
            ok(db, "SELECT create_hypertable('gappy', 'at', interval '2 days')")
        ok(db, "INSERT INTO gappy TABLE plain")
        assert "GROUP BY" in check_table(db, "gappy")
        pruned = str(ok(db, "EXPLAIN VERBOSE SELECT * FROM gappy WHERE time_bucket('1 day', at) = '2025-03-30'"))
        assert ("2025-03-31" in pruned) == is_hypertable
        fill = f"time_bucket_gapfill('1 hour', at, {START}, {FINISH})"
        for query in (f"SELECT {fill}, device, locf(max(v)) FROM {{}} GROUP BY 1, 2",
                      *(f"SELECT {fill}, {device}, interpolate(max(v)) FROM {{}} WHERE device = {device} GROUP BY 1" for device in range(5)),
                      "SELECT * FROM {} WHERE time_bucket('1 day', at) BETWEEN '2025-03-30' AND now()"):
            ok(db, f"DELETE FROM gapless; INSERT INTO gapless {query.format('gappy')}")
            assert ok(db, "TABLE gapless ORDER BY 1, 2") == ok(db, f"{query.format('plain')} ORDER BY 1, 2"), query
    finally:
        ok(db, "DROP TABLE gappy, gapless CASCADE")
        db.close()


def test_time_zones(db):
    """The buckets are those that time_bucket returns for dense data, across clock changes at 02:00, at midnight, by 30 minutes and by a day."""
    for zone, day in (("Europe/Berlin", "2025-03-30"), ("Europe/Berlin", "2025-10-26"), ("America/Havana", "2024-11-03"), ("America/Sao_Paulo", "2017-10-15"),
                      ("Australia/Lord_Howe", "2025-04-06"), ("Pacific/Apia", "2011-12-30")):
        for width, step in (("30 min", "15 min"), ("45 min", "15 min"), ("1 hour", "15 min"), ("3 hours", "30 min"),
                            ("1 day", "2 hours"), ("1 month", "5 days")):
            start, finish = (f"timestamptz '{day}' {sign} 100 * interval '{step}'" for sign in "-+")
            dense = f"generate_series({start}, {finish}, '{step}') WITH ORDINALITY s (at, n)"
            assert ok(db, f"""SELECT time_bucket_gapfill('{width}', at, '{zone}'), sum(n) FROM {dense}
                WHERE n % 37 = 0 AND at BETWEEN {start} AND {finish} GROUP BY 1""") == ok(
                db, f"SELECT time_bucket('{width}', at, '{zone}'), sum(n) FILTER (WHERE n % 37 = 0) FROM {dense} GROUP BY 1 ORDER BY 1"), (zone, width)


FILL = "time_bucket_gapfill(1, t, 0, 6)"
CARRIED = f"SELECT {FILL} AS t, locf(sum(v)) AS v FROM s GROUP BY 1"
QUERIES = {
    "SELECT time_bucket_gapfill(1, t) FROM s WHERE t > 0 AND 3 >= t AND t < 99999999999 GROUP BY 1": "1 2 3",
    "SELECT time_bucket_gapfill(2::int8, t, finish => 7) FROM s JOIN (SELECT) o ON t >= (SELECT -min(t) FROM s) GROUP BY 1": "-2 0 2 4 6",
    "SELECT time_bucket_gapfill(1, t, 2147483646) FROM s WHERE t <= 2147483647 GROUP BY 1": "1 2 4 2147483646 2147483647",
    """SELECT time_bucket_gapfill('1 day', d) FROM CAST(NULL AS date) d
        WHERE d >= timestamptz '2024-02-27 01:00' AND d < timestamp '2024-03-01 01:00' GROUP BY 1""": "2024-02-28 2024-02-29 2024-03-01",
    "SELECT count(*) FROM (SELECT FROM now() n WHERE n >= now() - interval '5 hours' AND n <= now() GROUP BY time_bucket_gapfill('1 hour', n)) f": "6",
    "SELECT time_bucket_gapfill(1, t, 0, 3), locf(sum(v), 5::int8), interpolate(max(v), (-1, 0), (3, -2)) FROM s WHERE false GROUP BY 1":
        "0:5:-1 1:5:-1 2:5:-2",
    f"SELECT k, {FILL} FROM s WHERE false GROUP BY 1, 2": "",
    f"SELECT {FILL}, locf(v), interpolate(v) FROM s WHERE t = 1": "1:10:10",
    "SELECT k, time_bucket_gapfill(1, NULLIF(t, 2), 1, 3), locf(max(v)), max(v) FROM s GROUP BY 1, 2": "a:1:10:10 a:2:10: a:4:40:40 :1:: :2:: ::7:7",
    f"SELECT 10 * {FILL}, 1 + locf(max(v)) - interpolate(max(v)) FROM s GROUP BY {FILL} HAVING max(v) > 7": "0: 10:1 20:-9 30:-19 40:1 50:",
    f"SELECT sum(locf(max(v))) OVER (ORDER BY {FILL}) FROM s GROUP BY {FILL} ORDER BY {FILL} DESC LIMIT 3": "104 64 24",
    f"SELECT DISTINCT locf(max(k), 'z', true) FROM s GROUP BY {FILL} ORDER BY 1": "a z",
    f"SELECT (SELECT k || coalesce(max(s.v), 0)) FROM s WHERE k = 'a' GROUP BY k, {FILL}": "a0 a10 a0 a0 a40 a0",
    "SELECT time_bucket_gapfill(3, t, 0, 9), generate_series(1, 2) FROM s GROUP BY 1": "0:1 0:2 3:1 3:2 6:1 6:2",
    """WITH c AS MATERIALIZED (TABLE s) SELECT n, f.* FROM generate_series(2, 3) n, LATERAL (WITH d AS (TABLE c)
        SELECT time_bucket_gapfill(n, t, -n), locf(max(v + n), (SELECT n * min(d.v) FROM c, d)) FROM d WHERE t < (SELECT max(t) FROM d) GROUP BY 1) f""":
        "2:-2:14 2:0:12 2:2:9 3:-3:21 3:0:13 3:3:13",
    f"SELECT 5 IN (SELECT {FILL} FROM s GROUP BY 1), EXISTS (SELECT FROM s WHERE false GROUP BY {FILL})": "t:t",
    f"{CARRIED} EXCEPT SELECT t, v FROM s ORDER BY 1": "0: 3:7 5:40",
    "SELECT time_bucket_gapfill(1, t, 0, 1e18::int8) FROM s GROUP BY 1 LIMIT 7": "0 1 2 3 4 5 6",
}


def test_query_shapes(db):
    for query, expected in QUERIES.items():
        assert shown(db, query) == expected, query
        ok(db, f"EXPLAIN VERBOSE {query}")


def test_parameters_and_functions(db):
    ok(db, "PREPARE p (int, int) AS SELECT time_bucket_gapfill($1, t), locf(sum(v)) FROM s WHERE t >= 0 AND t < $2 GROUP BY 1")
    for mode in ("generic", "custom"):
        ok(db, f"SET plan_cache_mode = force_{mode}_plan")
        assert [shown(db, f"EXECUTE p {values}") for values in ((1, 4), (3, 7))] == ["0: 1:10 2:7 3:7", "0:17 3:40 6:40"]
    # PostgreSQL would inline these functions.
    returns = "RETURNS TABLE (t int, v bigint) LANGUAGE sql STABLE"
    ok(db, f"""CREATE VIEW w AS SELECT t, v::bigint FROM s; CREATE FUNCTION f(unused int = 0) {returns} AS 'TABLE w';
        CREATE FUNCTION g() {returns} AS 'SELECT * FROM f()'; CREATE FUNCTION h() {returns} BEGIN ATOMIC {CARRIED}; END""")
    assert "Function Scan" not in shown(db, "EXPLAIN SELECT * FROM g()")
    ok(db, f"CREATE OR REPLACE VIEW w AS {CARRIED}")
    for function in "gfh":
        assert shown(db, f"SELECT * FROM {function}()") == "0: 1:10 2:7 3:7 4:40 5:40"


def test_columns_that_depend_on_a_key(db):
    ok(db, "CREATE TABLE names (k varchar PRIMARY KEY, name text); INSERT INTO names VALUES ('a', 'Ada')")
    assert shown(db, """SELECT name, max(v) FROM (s FULL JOIN (SELECT 1::int8 AS t) o USING (t)) JOIN names USING (k)
        WHERE t BETWEEN 0 AND 2 GROUP BY names.k, time_bucket_gapfill(1, t)""") == "Ada: Ada:10 Ada:"


def test_privileges_and_row_security(db):
    ok(db, "SET ROLE pg_monitor")
    assert perform(db, CARRIED).error[0] == "42501"
    ok(db, "RESET ROLE; GRANT SELECT (t, v) ON s TO PUBLIC; ALTER TABLE s ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON s USING (k = 'a'); SET ROLE pg_monitor")
    assert shown(db, CARRIED) == "0: 1:10 2:10 3:10 4:40 5:40"


def test_errors(db):
    for items, state in {"time_bucket_gapfill(1, t, 0)": "22023", "time_bucket_gapfill(0, t, 0, 5)": "22023", "time_bucket_gapfill(NULL, t, 0, 5)": "22023",
                         "time_bucket_gapfill('1 day', now(), now(), 'infinity')": "22023", "time_bucket_gapfill(v, t, 0, 5)": "0A000",
                         f"1 + {FILL}": "0A000", f"{FILL}, locf(interpolate(max(v)))": "0A000", f"{FILL}, max(locf(v))": "0A000",
                         f"{FILL}, locf(rank() OVER ())": "0A000", f"{FILL}, interpolate(max(v), (0, 'x'::text))": "42804"}.items():
        assert perform(db, f"SELECT {items} FROM s GROUP BY 1").error[0] == state, items
    assert perform(db, f"SELECT FROM s GROUP BY {FILL}, ROLLUP (k)").error[0] == "0A000"
    assert perform_within(db, 200, "SELECT count(*) FROM (SELECT FROM s GROUP BY time_bucket_gapfill(1, t, 0, 1e18::int8)) f").error[0] == "57014"
