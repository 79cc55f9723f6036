"""Triggers, deferred constraints, views, cursors and forms of COPY do on a cluster what they do on one server."""

import io

import psycopg2
import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
DISTRIBUTED, REFERENCE = "create_distributed_table('t', 'id', 6)", "create_reference_table('t')"
MAKINGS = pytest.mark.parametrize("making", [DISTRIBUTED, REFERENCE])
#: Notes what a trigger is shown, in a table of the node that was asked.
NOTE = """CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE shown text; BEGIN
    EXECUTE (SELECT format('SELECT concat_ws(''/'', %s)',
            string_agg(format('(SELECT md5(string_agg(r::text, '''' ORDER BY r::text)) || count(*) FROM %I r)', n), ', '))
        FROM unnest(TG_ARGV) n) INTO shown;
    INSERT INTO seen (what) VALUES (concat_ws(' ', TG_NAME, TG_OP, shown)); RETURN NULL; END $$"""
TRIGGERS = """CREATE TRIGGER a AFTER INSERT ON t REFERENCING NEW TABLE n EXECUTE FUNCTION note('n');
    CREATE TRIGGER b AFTER UPDATE ON t REFERENCING OLD TABLE o NEW TABLE n EXECUTE FUNCTION note('o', 'n');
    CREATE TRIGGER c AFTER UPDATE ON t REFERENCING NEW TABLE n EXECUTE FUNCTION note('n');
    CREATE TRIGGER d AFTER DELETE ON t REFERENCING OLD TABLE o EXECUTE FUNCTION note('o');
    CREATE TRIGGER e AFTER INSERT OR DELETE ON t EXECUTE FUNCTION note('t')"""


class Pair:
    """Sessions of a role without other rights: one on each node, and one in a database of the first that is not distributed."""

    def __init__(self, cluster):
        options = {"user": "clerk", "options": {"search_path": "books", "work_mem": "64kB"}}
        self.nodes = [cluster.connect(node, **options) for node in (1, 2, 3)]
        self.plain = cluster.servers[0].connect("undistributed", **options)

    def make(self, making, method="heap", more=""):
        for session in (self.nodes[0], self.plain):
            ok(session, f"""CREATE TABLE t (gone int, id int PRIMARY KEY, v int, s text, f float8[]) USING {method}; ALTER TABLE t DROP gone; {more};
                INSERT INTO t SELECT i, i % 10, 'a"b\\ (' || i, ARRAY[i / 3.0, NULL] FROM generate_series(1, 200) i""")
        ok(self.nodes[0], f"SELECT orochi.{making}")

    def both(self, sql, node=0):
        found, expected = (perform(session, sql) for session in (self.nodes[node % 3], self.plain))
        told = [(outcome.status, sorted(outcome.rows or [], key=str), outcome.error) for outcome in (found, expected)]
        assert told[0] == told[1], f"{sql}\n{found}\nexpected:\n{expected}"
        return found

    def add(self, table, columns):
        """Another table, whose shards lie with those of t."""
        self.both(f"CREATE TABLE {table} ({columns})")
        ok(self.nodes[0], f"SELECT orochi.create_distributed_table('{table}', 'id', 6)")

    def are_equal(self, table="t"):
        query = f"SELECT * FROM {table} r ORDER BY r"
        return all(ok(session, query) == ok(self.plain, query) for session in self.nodes)

    def key_on(self, node, number=0):
        """A key that t does not have, of a shard of a node (from 0)."""
        keys = ok(self.nodes[0], f"""SELECT i FROM generate_series(1000, 1100) i JOIN orochi.shard_status('t') s ON s.shard = orochi.get_shard_for_value('t', i)
            WHERE s.node = {node + 1} ORDER BY i""")
        return keys[number][0]


@pytest.fixture(name="first", scope="module")
def server_with_another_database(running_cluster):
    first = running_cluster.servers[0]
    first.query("CREATE DATABASE undistributed TEMPLATE template0")
    first.query("CREATE EXTENSION orochi", database="undistributed")
    yield first
    first.query("DROP DATABASE undistributed (FORCE)")


@pytest.fixture(name="pair")
def sessions(cluster, first):
    cluster.query("CREATE ROLE clerk LOGIN; CREATE SCHEMA books AUTHORIZATION clerk")
    first.query("CREATE SCHEMA books AUTHORIZATION clerk", database="undistributed")
    made = Pair(cluster)
    yield made
    for session in (*made.nodes, made.plain):
        session.close()
    first.query("DROP SCHEMA books CASCADE", database="undistributed")
    for node in (1, 2, 3):
        cluster.query("DROP TABLE IF EXISTS books.seen", node=node)
    cluster.query("DROP TABLE IF EXISTS books.u, books.w, books.t CASCADE; DROP SCHEMA books CASCADE; DROP OWNED BY clerk; DROP ROLE clerk")


def copy(session, statement, text):
    """The number of rows and the notices, or the SQLSTATE."""
    session.notices.clear()
    try:
        with session.cursor() as cursor:
            cursor.copy_expert(statement, io.StringIO(text))
            rows = cursor.rowcount
            # The driver hands out notices of COPY with the next statement.
            cursor.execute("SELECT")
            return rows, [notice.splitlines()[0] for notice in session.notices]
    except psycopg2.Error as error:
        return error.pgcode


@pytest.mark.slow
@pytest.mark.parametrize("making, method", [(DISTRIBUTED, "heap"), (DISTRIBUTED, "columnar"), (REFERENCE, "heap")])
def test_transition_tables(pair, making, method):
    """Each trigger runs once, and sees the rows of all nodes: also many of them, and after statements that were rolled back."""
    for session in (*pair.nodes, pair.plain):
        ok(session, "CREATE TABLE seen (n serial, what text)")
    pair.both(NOTE)
    pair.make(making, method, TRIGGERS)
    pair.both("TRUNCATE seen")
    for node in range(3):
        start = 1000 + node * 10_000
        for statement in (
                f"INSERT INTO t SELECT i, 1, repeat(md5(i::text), 20) FROM generate_series({start}, {start + 600}) i",
                "UPDATE t SET v = v + 1 WHERE id % 3 = 0 RETURNING id", "UPDATE t SET s = NULL WHERE id = 7", "UPDATE t SET v = 0 WHERE false",
                "UPDATE t SET v = (SELECT count(*) FROM t o WHERE o.id < t.id AND o.id < 50) WHERE id < 40",
                f"INSERT INTO t (id, v) SELECT i, -1 FROM generate_series({start - 9}, {start + 9}) i ON CONFLICT (id) DO UPDATE SET v = excluded.v",
                "BEGIN", "SAVEPOINT s", "UPDATE t SET v = 1 / (id - 150)", "ROLLBACK TO s", f"DELETE FROM t WHERE id > {start + 5}", "COMMIT",
                f"MERGE INTO t USING generate_series({start + 3}, {start + 8}) i ON id = i WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (i)",
                f"WITH d AS (DELETE FROM t WHERE id = {100 + node} RETURNING id) SELECT * FROM d"):
            pair.both(statement, node)
        rows = "".join(f"{500 + node * 10 + number}\t1\n" for number in range(9))
        assert copy(pair.nodes[node], "COPY t (id, v) FROM STDIN", rows) == copy(pair.plain, "COPY t (id, v) FROM STDIN", rows)
        assert len(pair.both("SELECT rank() OVER (ORDER BY n), what FROM seen", node).rows) > 15
        pair.both("TRUNCATE seen", node)
    assert pair.are_equal()


def test_transition_tables_tell_nothing_to_who_may_not_read(pair):
    for session in (*pair.nodes, pair.plain):
        ok(session, "CREATE TABLE seen (n serial, what text)")
    pair.both(NOTE)
    pair.make(DISTRIBUTED, more=TRIGGERS)
    session = pair.nodes[0]
    assert perform(session, "UPDATE t SET id = id + 1000").error[0] == "0A000"
    assert perform(session, "SELECT orochi_internal.changed_rows()").error[0] == "55000"
    ok(session, "PREPARE erase AS DELETE FROM t; EXPLAIN EXECUTE erase; REVOKE SELECT ON t FROM clerk")
    assert perform(session, "EXECUTE erase").error[0] in ("0A000", "42501")
    ok(session, "GRANT SELECT ON t TO clerk")
    assert pair.are_equal()


def test_triggers_behind_foreign_keys_and_at_commit(pair):
    """They find names as the session does, on whichever node they run."""
    pair.make(DISTRIBUTED)
    pair.add("u", "id int, n int")
    pair.add("w", "id int, what text")
    pair.both("""INSERT INTO u SELECT id, v FROM t; ALTER TABLE u ADD FOREIGN KEY (id) REFERENCES t ON DELETE CASCADE;
        CREATE FUNCTION log_row() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO w VALUES (OLD.id, TG_OP); RETURN NULL; END $$;
        CREATE TRIGGER gone AFTER DELETE ON u FOR EACH ROW EXECUTE FUNCTION log_row()""")
    for node, condition in enumerate(("id < 20", "id = 30", "id = 31", "id = 32")):
        pair.both(f"DELETE FROM t WHERE {condition}", node)
    pair.both("CREATE CONSTRAINT TRIGGER late AFTER UPDATE ON u INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION log_row()")
    pair.both("UPDATE u SET n = 0 WHERE id < 50")
    assert pair.are_equal("w")


@pytest.mark.slow
def test_triggers_that_use_other_nodes(pair):
    """They see what the transaction has written, and it sees their writes."""
    pair.make(DISTRIBUTED)
    pair.add("u", "id int, other int, n bigint")
    pair.both("""CREATE FUNCTION look() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF NEW.n < 0 THEN UPDATE t SET v = -1 WHERE id = NEW.other; ELSE NEW.n := (SELECT v FROM t WHERE id = NEW.other); END IF;
            IF NEW.other IS NULL THEN NEW.n := (SELECT sum(v) FROM t); END IF;
            RETURN NEW; END $$;
        CREATE TRIGGER look BEFORE INSERT ON u FOR EACH ROW EXECUTE FUNCTION look()""")
    here, there, third = (pair.key_on(node) for node in range(3))
    pair.both(f"INSERT INTO t (id, v) VALUES ({here}, 1), ({there}, 2), ({third}, 3)")
    pair.both("INSERT INTO u SELECT i, nullif(i * 7 % 20, 0) FROM generate_series(1, 40) i")
    # Rows that lie together are seen as ever.
    pair.both(f"UPDATE t SET v = v + 5; INSERT INTO u VALUES ({there}, {there}), ({third}, {third}), ({here}, {there})")
    assert pair.are_equal("u")
    for statements in (f"UPDATE t SET v = 9 WHERE id = {here}; INSERT INTO u VALUES ({there}, {here})",
                       f"UPDATE t SET v = 9 WHERE id = {third}; INSERT INTO u VALUES ({there}, NULL)",
                       f"INSERT INTO u VALUES ({there}, {here}, -1); SELECT v FROM t WHERE id = {here}",
                       f"INSERT INTO u VALUES ({there}, {third}, -1); SELECT sum(v) FROM t",
                       f"INSERT INTO u VALUES ({there}, {third}, -1); UPDATE t SET v = 0 WHERE id = {third}",
                       f"INSERT INTO u VALUES ({there}, {third}, -1), ({here}, {here}, 0)"):
        assert not pair.both(statements).error, statements
    pair.both(f"INSERT INTO u VALUES ({there}, {third}, -1); SELECT * FROM u")
    assert pair.are_equal() and pair.are_equal("u")


@pytest.mark.slow
def test_functions_of_users(pair):
    """Nodes call them for the rows that they write."""
    pair.make(DISTRIBUTED)
    pair.add("u", "id int, n int")
    pair.both("""INSERT INTO u SELECT id, id * 2 FROM t;
        CREATE FUNCTION plus_n(key int, v int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN v + (SELECT n FROM u WHERE id = key); END'""")
    for node, statement in enumerate((
            "INSERT INTO t SELECT i, 1 FROM generate_series(190, 210) i ON CONFLICT (id) DO UPDATE SET v = plus_n(t.id, t.v) RETURNING plus_n(id, 0)",
            "UPDATE t SET v = plus_n(id, v) WHERE id < 30 RETURNING plus_n(id + 1, v)", "DELETE FROM t WHERE id % 9 = 0 RETURNING plus_n(id, v)",
            "MERGE INTO t USING generate_series(1, 40) i ON id = i WHEN MATCHED THEN UPDATE SET v = plus_n(id, v)")):
        assert not pair.both(statement, node).error
    assert not pair.both("UPDATE u SET n = 0; UPDATE t SET v = 0 RETURNING plus_n(id + 1, v)").error
    assert pair.are_equal()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("query", [
    "SELECT v, $1, id, avg(v), min($1) FROM t GROUP BY v, $1, id ORDER BY v, $1, id DESC", "SELECT $1, id, min(v) FROM t WHERE s > $1 GROUP BY $1, id",
    "SELECT i, g.* FROM generate_series(1, 9) i, LATERAL (SELECT i AS k, id, min(v) FROM t WHERE v < i AND s > $1 GROUP BY 1, 2) g"])
def test_a_parameter_that_is_a_column_too(pair, query):
    """PostgreSQL puts the column in its place, which has no value before nodes have been asked."""
    pair.make(DISTRIBUTED)
    pair.both(f"ANALYZE t; SET plan_cache_mode = force_generic_plan; PREPARE q (text) AS {query}")
    assert pair.both("EXECUTE q ('a')").rows


@pytest.mark.slow
def test_set_constraints(pair):
    """On nodes that the transaction has used, and on those that it comes to; until a savepoint takes it back."""
    pair.make(DISTRIBUTED)
    pair.add("u", "id int")
    pair.both("ALTER TABLE u ADD CONSTRAINT known FOREIGN KEY (id) REFERENCES t; ALTER TABLE u ALTER CONSTRAINT known DEFERRABLE")
    for session in (*pair.nodes, pair.plain):
        ok(session, "CREATE TABLE seen (n int CONSTRAINT once UNIQUE DEFERRABLE)")
    for node, names in enumerate(("ALL", "known", "books.known, once")):
        key = pair.key_on((node + 1) % 3)
        orphan, defer = f"INSERT INTO u VALUES ({key})", f"SET CONSTRAINTS {names} DEFERRED"
        for script in ((defer, orphan, f"SET CONSTRAINTS {names} IMMEDIATE"), ("SAVEPOINT s", defer, orphan, "ROLLBACK TO s", orphan), (orphan,),
                       (defer, "SAVEPOINT s", orphan, "ROLLBACK TO s", orphan), ("SET CONSTRAINTS once DEFERRED", orphan),
                       ("UPDATE t SET v = 0", "SAVEPOINT s", defer, "RELEASE s", orphan, f"INSERT INTO t VALUES ({key})")):
            for statement in ("BEGIN", *script, "COMMIT"):
                found, expected = (perform(session, statement, messages=False) for session in (pair.nodes[node], pair.plain))
                assert (found.status, found.error) == (expected.status, expected.error), (script, statement)
    assert pair.are_equal("u") and len(ok(pair.plain, "TABLE u")) == 3


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("when", ["", "INITIALLY DEFERRED"])
def test_foreign_keys_see_the_transaction(pair, when):
    """A row of a reference table can go once no node refers to it any more."""
    pair.make(REFERENCE)
    pair.add("u", "id int, kind int")
    pair.both(f"INSERT INTO u SELECT i, i % 9 + 1 FROM generate_series(1, 90) i; ALTER TABLE u ADD FOREIGN KEY (kind) REFERENCES t {when}")
    for node, session in enumerate(pair.nodes):
        assert not pair.both(f"UPDATE u SET kind = NULL WHERE kind = {node + 1}; DELETE FROM t WHERE id = {node + 1}", node).error
        for key in (7, 16, 25):
            assert perform(session, f"DELETE FROM u WHERE kind = 8 AND id <> {key}; DELETE FROM t WHERE id = 8").error[0] == "23503"
    assert pair.are_equal() and pair.are_equal("u")


@pytest.mark.slow
@pytest.mark.parametrize("reset", ["SELECT setval(pg_get_serial_sequence('t', 'n'), coalesce(max(n), 1), max(n) IS NOT NULL) FROM t",
                                   "DO $$ BEGIN PERFORM setval('t_n_seq', 5200); END $$", "ALTER SEQUENCE t_n_seq RESTART WITH 5201"])
def test_numbers_behind_rows_that_were_loaded(pair, reset):
    """Tools set a sequence to the greatest number. All nodes go on behind that, each with numbers of its own."""
    pair.make(DISTRIBUTED, more="ALTER TABLE t ADD n serial")
    pair.both("UPDATE t SET n = id + 5000")
    assert not pair.both(reset, 1).error
    for node, session in enumerate(pair.nodes):
        ok(session, f"INSERT INTO t (id) SELECT generate_series(1, 100) + {1000 * (node + 1)}")
    assert ok(pair.nodes[2], "SELECT count(DISTINCT n), min(n) FROM t") == [("500", "5001")]
    pair.both("CREATE TABLE seen (n serial); SELECT setval('seen_n_seq', 7), nextval('seen_n_seq')")


@pytest.mark.slow
@MAKINGS
def test_storage(pair, making):
    """The access method and storage parameters of a table are those of all that has its rows."""
    pair.make(making)
    stored = """SELECT DISTINCT amname::text, reloptions::text FROM pg_class c JOIN pg_am a ON a.oid = relam
        WHERE relnamespace::regnamespace::text IN ('books', '_books_parts') AND relkind = 'r'"""
    for node, change in enumerate(("SET (fillfactor = 70, autovacuum_enabled = off)", "RESET (fillfactor)", "SET (fillfactor = 5)",
                                   "SET ACCESS METHOD columnar", "SET ACCESS METHOD heap")):
        pair.both(f"ALTER TABLE t {change}", node)
        pair.both("UPDATE t SET v = v + 1 WHERE id % 3 = 0", node)
        assert all(ok(session, stored) == ok(pair.plain, stored) for session in pair.nodes) and pair.are_equal()


@pytest.mark.slow
@MAKINGS
def test_views(pair, making):
    """WITH CHECK OPTION refuses rows that the view would not show, and no condition sees a row that security_barrier hides."""
    pair.make(making)
    pair.both("""CREATE VIEW low AS SELECT id, v, s FROM t WHERE v < 5 WITH CHECK OPTION;
        CREATE VIEW "low, even" AS SELECT v, id FROM low WHERE id % 2 = 0 WITH LOCAL CHECK OPTION;
        CREATE VIEW hiding WITH (security_barrier) AS SELECT id, v FROM t WHERE md5(v::text) <> md5('0');
        CREATE VIEW hiding_more WITH (security_barrier) AS SELECT * FROM hiding WHERE 100 / v > 20 WITH CHECK OPTION""")
    errors = set()
    for node, statement in enumerate((
            "INSERT INTO low VALUES (300, 1), (301, 2)", "INSERT INTO low VALUES (302, 1), (303, 7)", "INSERT INTO low VALUES (304, NULL)",
            "INSERT INTO low VALUES (305, 3, 'x') RETURNING s, id", "INSERT INTO low VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET v = 9",
            "INSERT INTO low VALUES (1, 2) ON CONFLICT (id) DO UPDATE SET v = low.v + excluded.v",
            "INSERT INTO low VALUES (1, 9) ON CONFLICT DO NOTHING", "UPDATE low SET v = v + 1", "UPDATE low SET v = 4 WHERE id = 2",
            "UPDATE low SET v = 5 WHERE id = 2", "UPDATE low SET v = v - 1 WHERE id < 30 RETURNING *", "UPDATE low SET v = 9 WHERE false",
            "UPDATE low SET v = (SELECT count(*) FROM t o WHERE o.id < low.id)", "UPDATE low SET id = 400, v = 8 WHERE id = 3",
            'INSERT INTO "low, even" VALUES (1, 311)', 'INSERT INTO "low, even" VALUES (9, 311)', 'INSERT INTO "low, even" VALUES (1, 312)',
            "WITH i AS (INSERT INTO low VALUES (320, 6)) SELECT 1", "UPDATE hiding SET v = v + 10 WHERE 10 / v = 1 RETURNING id",
            "INSERT INTO hiding VALUES (20, 1) ON CONFLICT (id) DO UPDATE SET v = 0 WHERE excluded.v < 0",
            "INSERT INTO hiding VALUES (21, 1) ON CONFLICT (id) DO UPDATE SET v = 2", "INSERT INTO hiding VALUES (30, 1) ON CONFLICT (id) DO UPDATE SET v = 0",
            "DELETE FROM hiding WHERE id = 10", "DELETE FROM hiding WHERE id = 11 AND 1 / v = 1", "UPDATE hiding_more SET v = 50 WHERE 1 / v = 1",
            "DELETE FROM hiding_more h WHERE EXISTS (SELECT FROM t WHERE t.v = h.id / h.v)")):
        errors.add((pair.both(statement, node).error or [None])[0])
    # Later minor releases refuse a conflict with a hidden row.
    assert errors - {"55000"} == {None, "44000"}
    assert pair.are_equal()


@pytest.mark.slow
@MAKINGS
def test_where_current_of(pair, making):
    pair.make(making)
    for node, query in enumerate(("SELECT s FROM t WHERE id < 30 ORDER BY id", "SELECT v FROM t WHERE id = 77",
                                  "SELECT i FROM generate_series(50, 60) i JOIN t ON id = i ORDER BY i DESC", "SELECT 1 FROM t ORDER BY id DESC LIMIT 4")):
        for statement in ("BEGIN", f"DECLARE c CURSOR FOR {query} FOR UPDATE", "FETCH c", "UPDATE t SET v = -v WHERE CURRENT OF c RETURNING id",
                          "UPDATE t SET v = v - 1 WHERE CURRENT OF c", "SAVEPOINT s", "FETCH 2 FROM c", "DELETE FROM t WHERE CURRENT OF c RETURNING *",
                          "DELETE FROM t WHERE CURRENT OF c", "MOVE ALL c", "DELETE FROM t WHERE CURRENT OF other", "ROLLBACK TO s", "COMMIT"):
            pair.both(statement, node)
    for node in range(3):
        pair.both(f"""DO $$ DECLARE c CURSOR (least_id int) FOR SELECT v FROM t WHERE id > least_id FOR UPDATE; BEGIN
            FOR r IN c({node * 50}) LOOP
                IF r.v = {node} THEN DELETE FROM t WHERE CURRENT OF c; ELSE UPDATE t SET s = r.v::text || s WHERE CURRENT OF c; END IF;
            END LOOP; END $$""", node)
    assert pair.are_equal()
    unlocked = perform(pair.nodes[0], "DECLARE c CURSOR FOR TABLE t; MOVE c; DELETE FROM t WHERE CURRENT OF c")
    assert unlocked.status == "DELETE 1"


def test_whether_a_row_was_inserted(pair):
    """INSERT has no system columns to return on a partitioned table."""
    pair.make(REFERENCE)
    for node, session in enumerate(pair.nodes):
        found = ok(session, f"INSERT INTO t (id) VALUES (5), ({300 + node}) ON CONFLICT (id) DO UPDATE SET v = 0 RETURNING id, xmax = 0")
        assert found == [("5", "f"), (str(300 + node), "t")]


@pytest.mark.slow(keep=1)
@MAKINGS
def test_copy(cluster, pair, making):
    """From a program, for who may run one; and without the rows that cannot be read."""
    pair.make(making)
    assert pair.both("COPY t (id) FROM PROGRAM 'seq 300 340'").error[0] == "42501"
    cluster.query("GRANT pg_execute_server_program TO clerk")
    assert pair.both("COPY t (id) FROM PROGRAM 'seq 300 340'", 1).status == "COPY 41"
    assert pair.both("COPY t (id) FROM PROGRAM 'seq 400 440' WHERE id % 2 = 0", 2).status == "COPY 21"
    assert pair.both("COPY t (id) FROM PROGRAM 'seq 500 540; exit 1'").error[0] == "38000"
    if pair.plain.server_version >= 180000:
        for number, options in enumerate(("ignore", "ignore, LOG_VERBOSITY silent", "ignore, REJECT_LIMIT 1", "ignore, REJECT_LIMIT 2", "stop")):
            statement, rows = f"COPY t (id, v) FROM STDIN (ON_ERROR {options})", f"{600 + number}\t1\nx\t2\n{700 + number}\ty\n{800 + number}\t4\n"
            assert copy(pair.nodes[number % 3], statement, rows) == copy(pair.plain, statement, rows), options
    assert pair.are_equal()


@pytest.mark.slow
@pytest.mark.parametrize("default", ["0", "counted()"])
def test_long_copy(cluster, default):
    """Nodes store rows while more are read: an error on either side, or a query in between, finds them at that."""
    cluster.query("""CREATE TABLE few (id int); SELECT orochi.create_distributed_table('few', 'id'); INSERT INTO few SELECT generate_series(1, 9);
        CREATE SEQUENCE line; CREATE FUNCTION counted() RETURNS int LANGUAGE plpgsql
        AS 'BEGIN IF nextval(''line'') % 7000 = 0 THEN RETURN (SELECT count(*) - 9 FROM few); END IF; RETURN 0; END'""")
    cluster.query(f"CREATE TABLE streamed (id int, big bigint CHECK (big <> 1), t text, zero int DEFAULT {default})")
    cluster.query("SELECT orochi.create_distributed_table('streamed', 'id')")
    rows = [f"{-i}\t{-2 ** 63 + i}\ta\\\\{i}\n" for i in range(30_000)] + ["\\N\t\\N\t\\N\n"]
    statement, session = "COPY streamed (id, big, t) FROM STDIN", cluster.connect(1)
    try:
        ok(session, "BEGIN; INSERT INTO few VALUES (10); DELETE FROM few WHERE id = 10")
        for wrong in ("x\t0\t\n", *(f"{key}\t1\t\n" for key in range(4))):
            ok(session, "SAVEPOINT s")
            with session.cursor() as cursor, pytest.raises(psycopg2.Error) as found:
                cursor.copy_expert(statement, io.StringIO("".join([*rows[:29_000], wrong, *rows[29_000:]])))
            assert found.value.pgcode == ("22P02" if "x" in wrong else "23514")
            assert "line 29001" in found.value.diag.context.splitlines()[-1]
            ok(session, "ROLLBACK TO s")
        with session.cursor() as cursor:
            cursor.copy_expert(statement, io.StringIO("".join(rows)))
            assert cursor.rowcount == len(rows)
            ok(session, "COMMIT")
            stored = io.StringIO()
            cursor.copy_expert("COPY (SELECT id, big, t FROM streamed WHERE zero = 0) TO STDOUT", stored)
        assert sorted(stored.getvalue().splitlines(keepends=True)) == sorted(rows)
    finally:
        session.close()
        cluster.query("DROP TABLE streamed, few; DROP FUNCTION counted; DROP SEQUENCE line")


@pytest.mark.slow
def test_reads_after_writes(cluster, pair):
    """A transaction that has written reads one shard by a plan for that alone."""
    pair.add("u", "id int PRIMARY KEY, v int")
    pair.both("INSERT INTO u SELECT i, i FROM generate_series(1, 50) i")
    locked = "SELECT count(DISTINCT relation) FROM pg_locks JOIN pg_inherits ON inhrelid = relation WHERE inhparent = 'books.u'::regclass"
    watchers = [cluster.connect(node) for node in (2, 3)]
    pair.both("SET plan_cache_mode = force_generic_plan; PREPARE seen (int) AS SELECT id, v FROM u WHERE id = $1")
    for key in list(range(1, 9)) * 7:
        pair.both(f"BEGIN; UPDATE u SET v = v + 1 WHERE id = {key}")
        assert pair.both(f"EXECUTE seen ({key})").rows
        assert sum(int(ok(watcher, locked)[0][0]) for watcher in watchers) <= 1
        pair.both(f"SELECT u, (SELECT count(*) FROM u WHERE id = {key}) FROM u WHERE id = {key}")
        pair.both("COMMIT")
    for watcher in watchers:
        watcher.close()


def test_plans_of_a_table_that_is_undistributed(cluster, pair):
    pair.make(REFERENCE)
    pair.both("PREPARE added AS INSERT INTO t (id) SELECT max(id) + 1 FROM t; EXECUTE added")
    ok(pair.nodes[0], "SELECT orochi.undistribute_table('t')")
    assert pair.both("EXECUTE added").status == "INSERT 0 1"
