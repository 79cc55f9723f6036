"""A session cannot take rows away from its own running query, even from chunks that the query has not opened yet."""

import pytest

from harness.session import ok, perform

COMPRESS = "PERFORM orochi.compress_chunk(c) FROM orochi.show_chunks('m') c"
CHANGES = ["TRUNCATE m_2500", "DROP TABLE m_2500", "CLUSTER m_2500 USING m_2500_at_idx", "ALTER TABLE m DETACH PARTITION m_2500", "TRUNCATE m"]


@pytest.fixture
def session(server, database):
    session = server.connect(database)
    ok(session, """CREATE TABLE m (at int NOT NULL, v int); SELECT orochi.create_hypertable('m', 'at', 100);
        INSERT INTO m SELECT i, i FROM generate_series(0, 2999) i""")
    return session


def during(session, query, statement):
    """Executes the statement at the query's first row. Returns the SQLSTATE, or else the number of rows."""
    outcome = perform(session, f"""CREATE OR REPLACE FUNCTION walk() RETURNS int LANGUAGE plpgsql AS $$DECLARE r record; n int := 0; BEGIN
        FOR r IN {query} LOOP n := n + 1; IF n = 1 THEN {statement}; END IF; END LOOP; RETURN n; END$$; SELECT walk()""")
    return outcome.error[0] if outcome.error else int(outcome.rows[0][0])


def test_ordered_scan(session):
    query = "SELECT * FROM m WHERE at >= 100 ORDER BY at LIMIT 5000"
    assert "OrderedChunkScan" in str(ok(session, f"EXPLAIN {query}"))
    for change in (*CHANGES, "PERFORM orochi.compress_chunk('m_2500')"):
        assert during(session, query, change) == "55006", change
    assert during(session, query, "PERFORM orochi.compress_chunk('m_0'); INSERT INTO m VALUES (5000); ANALYZE m") == 2900
    failing = "SELECT 1 / (v - 150) FROM m ORDER BY at LIMIT 5000"
    ok(session, f"DO $$BEGIN EXECUTE '{failing}'; EXCEPTION WHEN division_by_zero THEN {COMPRESS}; END$$")


def test_chunk_group(session):
    ok(session, f"DO $$BEGIN {COMPRESS}; END$$")
    assert "m_2500" not in str(ok(session, "EXPLAIN TABLE m"))
    for change in (*CHANGES, "PERFORM orochi.decompress_chunk('m_2500')"):
        assert during(session, "TABLE m", change) == "55006", change


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_stale_buckets(session, level):
    ok(session, "CREATE MATERIALIZED VIEW sums WITH (timescaledb.continuous) AS SELECT orochi.time_bucket(10, at), sum(v) FROM m GROUP BY 1")
    ok(session, f"INSERT INTO m VALUES (2550, 1); SET default_transaction_isolation = '{level}'")
    for change in (*CHANGES, COMPRESS):
        assert during(session, "TABLE sums", change) == "55006", change
    assert during(session, "TABLE sums", "PERFORM orochi.compress_chunk('m_0')") == (300 if level == "READ COMMITTED" else "55006")
