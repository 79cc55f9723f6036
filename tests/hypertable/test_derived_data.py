"""Data that is derived from a table follows later changes of its policies, functions and types."""

from contextlib import closing

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
SCHEMA = """CREATE TABLE t (day int NOT NULL, tenant text, value int); SELECT orochi.create_hypertable('t', 'day', 10);
    CREATE FUNCTION today() RETURNS int STABLE RETURN 100; SELECT orochi.set_integer_now_func('t', 'today');
    CREATE FUNCTION factor() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
    CREATE FUNCTION price(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n * public.factor(); END';
    INSERT INTO t SELECT i, 'other', 1 FROM generate_series(0, 29) i;
    CREATE MATERIALIZED VIEW sums WITH (orochi.continuous) AS
        SELECT orochi.time_bucket(10, day) AS bucket, tenant, sum(price(value)) FROM t GROUP BY 1, 2 WITH NO DATA"""
REFRESH = "CALL orochi.refresh_continuous_aggregate('sums', NULL, NULL)"


@pytest.fixture(name="db")
def session_in_own_database(server, database):
    with closing(server.connect(database)) as connection:
        yield connection


def test_row_security_that_is_enabled_later(db):
    ok(db, SCHEMA)
    ok(db, REFRESH)
    ok(db, """BEGIN; CREATE ROLE tenant; GRANT SELECT ON t, sums TO tenant; PREPARE sums AS TABLE sums; SET ROLE tenant; EXECUTE sums; RESET ROLE;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON t USING (tenant = current_user);
        CREATE VIEW own_sums AS SELECT * FROM sums WHERE tenant = current_user; GRANT SELECT ON own_sums TO tenant""")
    assert len(ok(db, "EXECUTE sums")) == 3
    ok(db, "SET ROLE tenant; SAVEPOINT s")
    assert ok(db, "TABLE own_sums") == []
    for statement in ("EXECUTE sums", "TABLE sums", "SELECT (SELECT count(*) FROM sums)", "TABLE _sums_data"):
        outcome = perform(db, statement)
        assert outcome.error[0] == "42501" if outcome.error else outcome.rows == [] and "_data" in statement, statement
        ok(db, "ROLLBACK TO s")
    ok(db, "ROLLBACK")


def test_salvage_respects_forced_row_security(db):
    ok(db, """BEGIN; CREATE ROLE keeper; CREATE TABLE t USING columnar AS SELECT 1 AS n;
        ALTER TABLE t OWNER TO keeper, ENABLE ROW LEVEL SECURITY; SET ROLE keeper""")
    assert ok(db, "SELECT * FROM orochi.columnar_salvage(NULL::t)") == [("1",)]
    ok(db, "ALTER TABLE t FORCE ROW LEVEL SECURITY")
    assert perform(db, "SELECT * FROM orochi.columnar_salvage(NULL::t)").error[0] == "42501"
    ok(db, "ROLLBACK")


def test_replaced_function(db):
    ok(db, SCHEMA)
    ok(db, REFRESH)
    ok(db, "CREATE OR REPLACE FUNCTION factor() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 2; END'; INSERT INTO t VALUES (0, 'other', 0)")
    ok(db, REFRESH)
    assert ok(db, "SELECT sum FROM sums") == [("20",)] * 3


def test_renamed_enum_label(server, database, db):
    ok(db, "CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE TABLE sketches AS SELECT orochi.hyperloglog_agg(m) AS sketch FROM unnest(enum_range(NULL::mood)) m")
    add = "INSERT INTO sketches SELECT orochi.hyperloglog_agg(m) FROM unnest(enum_range(NULL::mood)) m"
    count = "SELECT orochi.distinct_count(orochi.rollup(sketch)) FROM sketches"
    for change, distinct in [("RENAME VALUE 'ok' TO 'fine'", "2"), ("RENAME VALUE 'fine' TO 'good'", "2"), ("ADD VALUE 'ok'", "3"),
                             ("RENAME VALUE 'ok' TO 'fair'", "3"), ("RENAME VALUE 'good' TO 'ok'", "3")]:
        ok(db, f"ALTER TYPE mood {change}")
        ok(db, add)
        assert ok(db, count) == [(distinct,)], change
    dump = server.run("pg_dump", server.dsn(database)).stdout
    ok(db, "DROP TABLE sketches; DROP TYPE mood")
    server.psql(dump, database)
    ok(db, add)
    assert ok(db, count) == [("3",)]
    ok(db, "DROP EXTENSION orochi CASCADE")
    assert ok(db, "SELECT FROM pg_seclabel") == []
