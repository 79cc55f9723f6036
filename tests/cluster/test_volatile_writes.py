"""A VOLATILE function sees the rows that its statement has written so far, or the statement is refused."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.mirror import KINDS, attempt, mirror
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
each_kind = pytest.mark.parametrize("kind", KINDS)

FUNCTIONS = """CREATE FUNCTION total(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT coalesce(sum(n), 0) FROM t); END';
    CREATE FUNCTION initial(int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT coalesce(sum(n), 0) FROM t); END';
    CREATE FUNCTION by_default(k int, v int DEFAULT total(0)) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN v; END';
    CREATE FUNCTION harmless(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
    CREATE OPERATOR @@ (RIGHTARG = int, FUNCTION = total);
    INSERT INTO t (id, n) SELECT generate_series(1, 8), 1"""
NEW = "FROM generate_series(11, 18) g"
LINES = "\n" + "".join(f"{key}\n" for key in range(11, 19))


@pytest.fixture(name="db")
def mirrored_table(cluster, server, database, kind):
    with mirror(cluster, server.connect(database)) as db:
        db.create("id int PRIMARY KEY, n int DEFAULT 1, m int", KINDS[kind])
        db.define(FUNCTIONS)
        yield db


def check(db, *script, error=None, may_refuse=False):
    """Only INSERT and COPY have a defined order, so keys are not compared after other statements."""
    script = (*script, "TABLE t" if script[-1].startswith(("INSERT", "COPY")) else "SELECT n, m FROM t")
    expected = attempt(db.plain, *script)
    assert expected.sqlstate == error, expected.report
    for node in db.nodes:
        found = attempt(node, *script)
        assert found == expected or (may_refuse and found.sqlstate == "0A000"), f"{script}\n{found}\n{expected}"


@pytest.mark.slow(unless="^reference$")
@each_kind
def test_evaluated_on_the_coordinator(db):
    for value in ("total(0)", "@@ 0", "by_default(0)", "length(query_to_xml('SELECT repeat(''x'', total(0))', true, true, '')::text)"):
        check(db, f"INSERT INTO t SELECT g, {value} {NEW}")
        check(db, f"UPDATE t SET n = {value}")
    for sql in (f"INSERT INTO t SELECT g {NEW} WHERE total(g) < 12", "INSERT INTO t VALUES (11, total(0)), (12, total(0))",
                "UPDATE t SET id = id + 100, n = total(id) RETURNING n", "UPDATE t SET n = 2 WHERE total(id) < 12",
                "UPDATE t SET id = -id, n = 2 WHERE total(id) < 12", "DELETE FROM t WHERE total(id) > 3",
                "DELETE FROM t USING generate_series(1, 16) g WHERE id = (g + 1) / 2 AND total(id + g) > 3",
                f"MERGE INTO t USING (SELECT g {NEW}) s ON m = g WHEN NOT MATCHED AND total(g) < 99 THEN INSERT VALUES (g, total(g))"):
        check(db, sql)
    for sql in (f"INSERT INTO t SELECT g {NEW}", "UPDATE t SET n = 2", "UPDATE t SET id = -id, n = 2", "DELETE FROM t"):
        check(db, f"{sql} RETURNING (total(id), n)")
        check(db, f"{sql} RETURNING (SELECT total(0))")
    check(db, f"COPY t (id) FROM STDIN WHERE total(id) < 12{LINES}")
    check(db, "ALTER TABLE t ALTER n SET DEFAULT @@ 0", f"COPY t (id) FROM STDIN{LINES}")


@pytest.mark.slow(keep=2)
@each_kind
def test_snapshots_do_not_see_the_rows(db):
    for value in ("initial(id)", "(SELECT sum(o.n) FROM t o WHERE o.id <> t.id)"):
        check(db, f"INSERT INTO t SELECT -id, total(id) * 0 + 1, {value} FROM t")
        check(db, f"UPDATE t SET n = total(id), m = {value}")
        check(db, f"UPDATE t SET n = 2, m = {value} WHERE total(id) > 0 AND {value} < 9")
    check(db, f"INSERT INTO t SELECT g, harmless(g), initial(g) {NEW}")


@pytest.mark.slow(unless="^single-shard$")
@each_kind
def test_domains(db):
    db.define("CREATE DOMAIN checked AS int CHECK (total(VALUE) < 12)")
    check(db, f"INSERT INTO t SELECT g, (g / g)::checked {NEW}", error="23514")
    db.define("CREATE DOMAIN limited AS int; ALTER TABLE t ALTER m TYPE limited; ALTER DOMAIN limited ADD CHECK (total(VALUE) < 12) NOT VALID")
    pairs = "".join(f"{key}\t0\n" for key in range(11, 19))
    for sql in (f"INSERT INTO t SELECT g {NEW}", f"COPY t (id, m) FROM STDIN WHERE random() < 2\n{pairs}", "UPDATE t SET n = 2, m = n"):
        check(db, sql, error="23514")
    check(db, f"INSERT INTO t SELECT g, 0, g {NEW}")
    db.define("ALTER DOMAIN limited ADD CHECK (VALUE = total(0)) NOT VALID")
    check(db, f"INSERT INTO t SELECT g, 1, g - 3 {NEW} LIMIT 4", may_refuse=True)


@pytest.mark.slow(unless="^harmless-single-shard$")
@each_kind
@pytest.mark.parametrize("function", ["total", "harmless"])
def test_evaluated_on_the_nodes(db, function):
    for sql in (f"INSERT INTO t SELECT generate_series(5, 12) ON CONFLICT (id) DO UPDATE SET n = {function}(t.n)",
                f"UPDATE t SET id = -id, n = 2 RETURNING {function}(n)", f"DELETE FROM t RETURNING {function}(n)",
                f"MERGE INTO t USING generate_series(1, 8) g ON id = g WHEN MATCHED THEN UPDATE SET n = {function}(n)"):
        check(db, sql)
    db.define(f"""CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN IF NEW.id = TG_ARGV[0]::int THEN NEW.m := {function}(0); END IF; RETURN NEW; END'""")
    # Without a volatile default, PostgreSQL's COPY checks a buffer of rows before it writes any.
    db.define("ALTER TABLE t ALTER m SET DEFAULT random() * 0")
    for sql in (f"INSERT INTO t SELECT g {NEW}", f"COPY t (id) FROM STDIN{LINES}"):
        db.define(f"ALTER TABLE t ADD CONSTRAINT in_order CHECK (id < 9 OR {function}(id - 3) = id - 3)")
        check(db, sql)
        db.define("ALTER TABLE t DROP CONSTRAINT in_order")
        for key in range(11, 16):
            check(db, f"CREATE TRIGGER stamp BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION stamp({key})", sql)


@pytest.mark.parametrize("kind", ["distributed"])
def test_built_in_functions_are_batched(db):
    db.define("CREATE SEQUENCE numbers")
    accessed = "SELECT value FROM orochi.metrics() WHERE name = 'shards_accessed_total'"
    for value, is_batched in (("nextval('numbers') % 9 + random() + length(gen_random_uuid() || clock_timestamp()::text)", True), ("harmless(g)", False)):
        before, _, after = attempt(db.nodes[0], accessed, f"INSERT INTO t SELECT g, {value} FROM generate_series(11, 130) g", accessed).rows
        assert (float(after[0][0]) - float(before[0][0]) < 15) == is_batched, value


@pytest.mark.parametrize("kind", ["distributed"])
def test_concurrent_update_is_not_lost(db, cluster):
    first, second = db.nodes
    waiting = "SELECT FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'"
    with ThreadPoolExecutor(1) as pool:
        for key in (1, 2, 3):
            ok(second, f"BEGIN; UPDATE t SET n = n + 100 WHERE id = {key}")
            try:
                update = pool.submit(ok, first, "UPDATE t SET n = n + 1 WHERE harmless(id) > 0 RETURNING id")
                process.wait_until(lambda: any(cluster.query(waiting, node=node) for node in (1, 2, 3)), 120, "the update waits")
            finally:
                ok(second, "COMMIT")
            assert len(update.result()) == 8
    assert ok(first, "SELECT n FROM t ORDER BY id") == [("104",)] * 3 + [("4",)] * 5


@pytest.mark.parametrize("kind", ["distributed", "single-shard"])
def test_equal_expressions_in_shipped_queries(db):
    check(db, "SELECT n, n, count(*) FROM t WHERE id = 1 GROUP BY ROLLUP (1, 2)")
    for node in db.nodes:
        for source in ("t, generate_series(1, 40)", "t, generate_series(1, 40) WHERE id = 1"):
            for sql in (f"SELECT DISTINCT random(), random() FROM {source} ORDER BY 2", f"SELECT random(), random() FROM {source} ORDER BY 2, 1 LIMIT 30",
                        f"SELECT sum(random()), sum(random()) FROM {source} GROUP BY id ORDER BY 2"):
                rows = ok(node, sql)
                assert all(a != b for a, b in rows) and rows == sorted(rows, key=lambda row: float(row[1])), sql
