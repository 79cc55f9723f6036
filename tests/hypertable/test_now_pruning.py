"""A lower bound that follows `now()` prunes chunks at plan time, at every query level."""

from contextlib import closing

import pytest

from harness import settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

RECENT = "at > now() - interval '1 hour'"
STATEMENTS = [
    f"WITH r AS MATERIALIZED (SELECT * FROM t WHERE {RECENT}) SELECT count(*) FROM r",
    f"WITH r AS (TABLE t) SELECT count(*) FROM r WHERE {RECENT}",
    f"SELECT (SELECT count(*) FROM t WHERE {RECENT})",
    f"SELECT id FROM d WHERE NOT EXISTS (SELECT FROM t WHERE {RECENT} AND t.id = d.id)",
    f"SELECT id FROM d WHERE id NOT IN (SELECT id FROM t WHERE {RECENT})",
    f"SELECT count(at) FROM d LEFT JOIN t ON t.id = d.id AND {RECENT}",
    f"SELECT (SELECT count(*) FROM (SELECT now() AS at FROM d UNION ALL SELECT at FROM t UNION ALL SELECT at FROM t) u WHERE {RECENT})",
    f"SELECT n FROM (SELECT at, count(*) n FROM t GROUP BY at) g WHERE {RECENT}",
    f"WITH gone AS (DELETE FROM t WHERE {RECENT} RETURNING id) TABLE gone",
    "SELECT id FROM since('1 hour')",
]
LOCKED = "SELECT DISTINCT relation FROM pg_locks JOIN pg_inherits ON inhrelid = relation WHERE pid = pg_backend_pid() AND inhparent = 't'::regclass"


@pytest.mark.slow
def test_every_level(server, database):
    with closing(server.connect(database)) as session:
        ok(session, """CREATE TABLE d AS SELECT generate_series(0, 1) AS id;
            CREATE TABLE t AS SELECT i AS id, now() - i * interval '1 day' AS at FROM generate_series(0, 9) i;
            CREATE FUNCTION since(interval) RETURNS SETOF t STABLE LANGUAGE sql AS 'SELECT * FROM t WHERE at > now() - $1'""")
        ok(session, "BEGIN")
        expected = []
        for statement in STATEMENTS:
            expected.append(ok(session, statement))
            ok(session, "ROLLBACK AND CHAIN")
        ok(session, "SELECT orochi.create_hypertable('t', 'at', migrate_data => true); COMMIT AND CHAIN")
        for statement, rows in zip(STATEMENTS, expected, strict=True):
            assert ok(session, statement) == rows, statement
            assert len(ok(session, LOCKED)) <= 3, statement
            ok(session, "ROLLBACK AND CHAIN")
