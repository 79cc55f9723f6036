"""Continuous aggregates over a clock change, and their comparison with queries on the raw rows."""

from .session import ok

PATH = {"search_path": "public,orochi"}
START = "timestamptz '2024-10-24 00:00+00'"
TABLE = "CREATE TABLE m (at timestamptz NOT NULL, device int, v int); SELECT create_hypertable('m', 'at', interval '2 days')"
DISTRIBUTE = "SELECT create_distributed_table('m', 'device', 3)"
FILL = f"INSERT INTO m SELECT {START} + i * interval '17 min', i % 7, i FROM generate_series(0, 499) i"
DEFINITIONS = {
    "hourly": "SELECT time_bucket('1 hour', at) AS b, device, sum(v) AS s, count(*) AS n FROM m GROUP BY 1, 2",
    "daily": "SELECT time_bucket('1 day', b, 'Europe/Berlin') AS b, sum(s) AS s, sum(n) AS n FROM hourly GROUP BY 1",
    "spread": """SELECT count(DISTINCT device) FILTER (WHERE v > 9) AS devices, time_bucket('5 hours', at) AS b,
        percentile_disc(0.5) WITHIN GROUP (ORDER BY v) AS median FROM m GROUP BY 2 HAVING count(*) > 1""",
}
EXPECTED = {**DEFINITIONS, "daily": "SELECT time_bucket('1 day', at, 'Europe/Berlin') AS b, sum(v) AS s, count(*) AS n FROM m GROUP BY 1"}


def create(session, name, query, options="", data=""):
    ok(session, f"CREATE MATERIALIZED VIEW {name} WITH (timescaledb.continuous{options}) AS {query} {data}")


def create_all(session):
    """Without policies, which would refresh at unknown times."""
    for name, query in DEFINITIONS.items():
        create(session, name, query)
        ok(session, f"SELECT remove_continuous_aggregate_policy('{name}')")


def refresh(session, *names):
    for name in names or DEFINITIONS:
        ok(session, f"CALL refresh_continuous_aggregate('{name}', NULL, NULL)")


def difference(name, query=None, where="true"):
    """A query for the rows that only one side has, in one snapshot."""
    return f"""WITH found AS MATERIALIZED (SELECT * FROM {name} WHERE {where}), raw AS MATERIALIZED ({query or EXPECTED[name]}),
            expected AS (SELECT * FROM raw WHERE {where})
        SELECT 'extra', * FROM (TABLE found EXCEPT ALL TABLE expected) x UNION ALL SELECT 'missing', * FROM (TABLE expected EXCEPT ALL TABLE found) x"""


def check(session, context=None):
    for name in DEFINITIONS:
        rows = ok(session, difference(name))
        assert not rows, (context, name, rows[:6])


def contents(session):
    return {name: ok(session, f"SELECT * FROM {name} t ORDER BY t") for name in DEFINITIONS}


def computed_rows(session, query):
    """How many rows of a query do not come from storage."""
    line, = (line for line, in ok(session, f"EXPLAIN (ANALYZE, COSTS OFF) {query}") if "Scan on continuous_rows" in line)
    return float(line.split("rows=")[1].split()[0])


#: Statements that work on one server and on a cluster.
WRITES = [
    f"INSERT INTO m VALUES ({START}, 1, 1000)",
    f"INSERT INTO m VALUES ({START} - interval '9 days', NULL, 5), ({START} + interval '9 days', 2, 6)",
    "INSERT INTO m SELECT b, device, n FROM hourly WHERE s % 50 = 0",
    "UPDATE m SET v = v + 1 WHERE v % 11 = 0",
    "UPDATE m SET v = v + 1 WHERE device = 3 AND v < 99",
    "UPDATE m SET at = at + interval '50 hours' WHERE v % 37 = 0",
    "UPDATE m SET device = device + 1 WHERE v % 41 = 0",
    "DELETE FROM m WHERE v BETWEEN 100 AND 130",
    "WITH gone AS (DELETE FROM m WHERE v % 43 = 0 RETURNING *) INSERT INTO m SELECT at - interval '3 hours', device, v FROM gone",
    f"MERGE INTO m USING (VALUES (7), (-7)) s (v) ON m.v = s.v WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES ({START}, 4, s.v)",
    "SAVEPOINT s; DELETE FROM m WHERE v = 300; ROLLBACK TO s; UPDATE m SET v = 0 WHERE v = 300",
    "SET LOCAL session_replication_role = replica; DELETE FROM m WHERE v = 302",
    "ALTER TABLE m DISABLE TRIGGER ALL; DELETE FROM m WHERE v = 303; ALTER TABLE m ENABLE TRIGGER ALL",
    f"SELECT drop_chunks('m', newer_than => {START} + interval '4 days')",
    "TRUNCATE m",
    FILL,
]


def check_write(session, statement):
    """Compares inside the writing transaction, and after a refresh."""
    ok(session, f"BEGIN; {statement}")
    check(session, statement)
    ok(session, "COMMIT")
    refresh(session)
    check(session, statement)
