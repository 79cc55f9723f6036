"""A statement sees the chunks that its snapshot sees, whenever it was planned."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.mirror import ROLE, mirror
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

COLUMNS, HYPERTABLE = "id int, at int NOT NULL, v int", "orochi.create_hypertable('t', 'at', 10)"
SETUP = f"""CREATE VIEW shown AS TABLE t; GRANT ALL ON t, shown TO {ROLE};
    CREATE FUNCTION inlined() RETURNS TABLE (v int) STABLE LANGUAGE sql AS 'SELECT v FROM t';
    CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT sum(v) FROM t); END'"""
STATEMENTS = [
    "SELECT * FROM t", "SELECT max(at) FROM shown WHERE at > $1", "SELECT * FROM t WHERE id = $1 + 1", "SELECT (SELECT count(*) FROM t)",
    "WITH w AS MATERIALIZED (TABLE t) SELECT count(*) FROM w", "SELECT * FROM inlined()", "SELECT total()", "SELECT * FROM t FOR UPDATE",
    "UPDATE t SET v = v + $1 RETURNING *", "INSERT INTO t SELECT id, at, 0 FROM t WHERE v > 0 RETURNING *", "DELETE FROM t RETURNING *",
]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("conversion", [HYPERTABLE, f"orochi.create_distributed_table('t', 'id', 3), {HYPERTABLE}"], ids=["local", "distributed"])
def test_open_transaction(cluster, server, database, conversion):
    with mirror(cluster, server.connect(database)) as db, closing(cluster.connect(1)) as writer, closing(server.connect(database)) as plain_writer:
        db.create(COLUMNS, conversion)
        db.define(SETUP)
        for number, statement in enumerate(STATEMENTS):
            results = []
            for reader, other in [(db.nodes[0], writer), (db.plain, plain_writer)]:
                ok(reader, f"BEGIN; SET LOCAL ROLE {ROLE}; SET LOCAL plan_cache_mode = force_generic_plan; PREPARE p (int) AS {statement}")
                try:
                    ok(reader, "EXECUTE p (1); EXECUTE p (1)")
                    ok(other, f"INSERT INTO mirror.t SELECT generate_series(1, 6), {10 * number + 5}, 1")
                    results.append(sorted(ok(reader, "EXECUTE p (1)")))
                finally:
                    ok(reader, "ROLLBACK; DEALLOCATE p")
            assert results[0] == results[1], statement


def test_commit_between_plan_and_snapshot(server, database):
    with ThreadPoolExecutor() as pool, closing(server.connect(database)) as reader, closing(server.connect(database)) as writer:
        ok(writer, f"CREATE TABLE t ({COLUMNS}); SELECT {HYPERTABLE}; INSERT INTO t VALUES (1, 1, 100)")
        # The planner has listed the chunks when it waits for this one.
        (chunk,), = ok(writer, "SELECT orochi.show_chunks('t')")
        ok(writer, f"BEGIN; LOCK {chunk}")
        total = pool.submit(ok, reader, "SELECT sum(v) FROM t")
        process.wait_until(lambda: ok(writer, f"SELECT FROM pg_locks WHERE relation = '{chunk}'::regclass AND NOT granted"), 60, "the planner waits")
        ok(writer, "UPDATE t SET v = 60; INSERT INTO t VALUES (1, 11, 40); COMMIT")
        assert total.result() == [("100",)]
