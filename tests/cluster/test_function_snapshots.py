"""Distributed reads in functions that share their caller's snapshot."""

import pytest

from harness import settings
from harness.mirror import KINDS, attempt, mirror

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


def test_rollback_in_a_stable_function(cluster, server, database):
    with mirror(cluster, server.connect(database)) as both:
        both.create("id int", KINDS["distributed"])
        both.define("""INSERT INTO t SELECT generate_series(1, 20);
            CREATE FUNCTION counted() RETURNS int STABLE LANGUAGE plpgsql AS $$ DECLARE n int; BEGIN
                BEGIN SELECT count(*) INTO n FROM t; RAISE 'inner'; EXCEPTION WHEN raise_exception THEN SELECT n + count(*) INTO n FROM t; END;
                RAISE 'outer'; EXCEPTION WHEN raise_exception THEN RETURN n; END $$;
            CREATE FUNCTION twice() RETURNS int LANGUAGE plpgsql AS 'DECLARE n int := counted(); BEGIN n := n + counted(); RETURN n; END'""")
        for level in ("READ COMMITTED", "REPEATABLE READ"):
            script = (f"SET TRANSACTION ISOLATION LEVEL {level}", "SELECT twice()", "SAVEPOINT s", "SELECT twice(), counted()", "ROLLBACK TO s")
            expected = attempt(both.plain, *script)
            assert expected.sqlstate is None and attempt(both.nodes[0], *script) == expected
