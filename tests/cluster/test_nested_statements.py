"""Triggers, functions and policies on any node use all nodes within the client's transaction, as on one server."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.mirror import KINDS, ROLE, attempt, mirror
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
each_kind = pytest.mark.parametrize("kind", KINDS)
FILL = "INSERT INTO t SELECT g, g FROM generate_series(1, 12) g"
WAITERS = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"


@pytest.fixture(name="kind")
def kind_of_log():
    return "distributed"


@pytest.fixture(name="db")
def mirrored_tables(cluster, server, database, kind):
    with mirror(cluster, server.connect(database)) as db:
        db.create("id int PRIMARY KEY, n int", KINDS["distributed"])
        add_table(db, "log", "(id int PRIMARY KEY, note text)", kind)
        yield db


def add_table(db, name, definition, kind="distributed"):
    db.define(f"CREATE TABLE {name} {definition}")
    ok(db.nodes[0], "SELECT " + KINDS[kind].replace("'t'", f"'{name}'"))


def trigger(db, body, table="t", event="AFTER INSERT", options="", deferred=False):
    db.define(f"""CREATE FUNCTION on_{table}() RETURNS trigger LANGUAGE plpgsql {options} AS $$ BEGIN {body}; RETURN NEW; END $$;
        CREATE {"CONSTRAINT" * deferred} TRIGGER fire {event} ON {table} {"INITIALLY DEFERRED" * deferred} FOR EACH ROW EXECUTE FUNCTION on_{table}()""")


def check(db, *script, error=None):
    """Commits the script through each node, and compares its results and what it leaves."""
    def run(session):
        found = attempt(session, *script, "COMMIT"), attempt(session, "TABLE t", "TABLE log")
        ok(session, "TRUNCATE t, log CASCADE")
        return found

    expected = run(db.plain)
    assert expected[0].sqlstate == error, expected[0].report
    for node in db.nodes:
        found = run(node)
        assert found == expected, f"{script}\n{found[0].report}"


@each_kind
@pytest.mark.slow
def test_audit_trigger(db):
    trigger(db, """INSERT INTO log VALUES (coalesce(NEW.id, OLD.id) + 100, TG_OP || (SELECT sum(n) FROM t))
        ON CONFLICT (id) DO UPDATE SET note = log.note || excluded.note""", event="AFTER INSERT OR UPDATE OR DELETE")
    for level in ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"):
        check(db, f"SET TRANSACTION ISOLATION LEVEL {level}", "INSERT INTO log VALUES (101, 'own')", FILL + " RETURNING *", "TABLE log",
              "SAVEPOINT s", "DELETE FROM t", "ROLLBACK TO s", "UPDATE t SET n = n + 1", "DELETE FROM t WHERE id = 3")
    check(db, "COPY t FROM STDIN\n" + "".join(f"{key}\t1\n" for key in range(9)))
    check(db, FILL, "SELECT 1 / 0", error="22012")


def test_statement_does_not_see_what_its_triggers_write(db):
    trigger(db, "INSERT INTO t VALUES (NEW.id + 100, (SELECT count(*) * 0 FROM t))", event="BEFORE UPDATE")
    check(db, FILL, "UPDATE t SET n = -n RETURNING *")


@each_kind
@pytest.mark.slow(unless="^distributed$")
def test_errors_and_exception_blocks(db):
    trigger(db, """BEGIN
            INSERT INTO log VALUES (NEW.id + 200);
            BEGIN INSERT INTO log VALUES (NEW.id + 100); EXCEPTION WHEN division_by_zero THEN NULL; END;
            PERFORM 1 / (NEW.id % 3);
        EXCEPTION WHEN unique_violation OR division_by_zero THEN INSERT INTO log VALUES (NEW.id + 300, SQLSTATE); END""")
    check(db, "INSERT INTO log SELECT generate_series(101, 106)", FILL)
    check(db, "INSERT INTO log VALUES (303)", FILL, error="23505")
    check(db, "INSERT INTO log VALUES (309)", f"DO 'BEGIN {FILL}; EXCEPTION WHEN unique_violation THEN INSERT INTO t VALUES (1); END'")
    for key in (3, 6, 9, 12):
        assert attempt(db.nodes[0], f"INSERT INTO log VALUES ({300 + key})", FILL).report.count("function on_t()") == 1


@pytest.mark.slow
def test_random_call_trees(db):
    """Each row inserts two more, and may fail or catch their errors."""
    def choice(number, modulus):
        return f"hashint4(NEW.id * 1009 + NEW.n + {number}) % {modulus} = 0"

    children = "".join(f"""IF NEW.id > 40 THEN NULL; ELSIF {choice(side, 2)} THEN INSERT INTO t VALUES (NEW.id * 2 + {side}, NEW.n); ELSE
        BEGIN INSERT INTO t VALUES (NEW.id * 2 + {side}, NEW.n); IF {choice(2 + side, 7)} THEN RAISE 'after %', NEW.id; END IF;
        EXCEPTION WHEN OTHERS THEN INSERT INTO log VALUES (-NEW.id * 2 - {side}, SQLERRM); END; END IF;""" for side in (0, 1))
    trigger(db, f"""{children} IF {choice(4, 6)} THEN RAISE 'in %', NEW.id; END IF;
        INSERT INTO log SELECT NEW.id + 7, sum(id) FROM t""")
    for salt in random.Random(settings.SEED).sample(range(10**6), settings.size(10, 200)):
        check(db, f"DO 'BEGIN INSERT INTO t VALUES (1, {salt}); EXCEPTION WHEN raise_exception THEN INSERT INTO log VALUES (0, SQLERRM); END'")


@pytest.mark.parametrize("event", ["BEFORE INSERT", "AFTER INSERT"])
@pytest.mark.slow
def test_trigger_depth(db, event):
    trigger(db, "INSERT INTO t SELECT NEW.id * 2 + g, pg_trigger_depth() FROM generate_series(0, 1) g WHERE pg_trigger_depth() < 5", event=event)
    check(db, "INSERT INTO t VALUES (1, 0)", "SELECT pg_trigger_depth()", "INSERT INTO t VALUES (100, 0)")


def test_foreign_key_actions(db):
    add_table(db, "parent", "(id int PRIMARY KEY)", "reference")
    db.define("ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES parent ON DELETE CASCADE")
    trigger(db, "INSERT INTO log VALUES (coalesce(OLD.id + 100, 0)) ON CONFLICT (id) DO UPDATE SET note = 'again'", event="AFTER DELETE")
    script = ("INSERT INTO parent SELECT generate_series(1, 12)", FILL, "DELETE FROM parent")
    check(db, *script)
    db.define("DROP TRIGGER fire ON t; CREATE TRIGGER fire AFTER DELETE ON t EXECUTE FUNCTION on_t()")
    check(db, *script)


@pytest.mark.slow
def test_nesting_is_bounded(db):
    trigger(db, "INSERT INTO t SELECT NEW.id + 1, NEW.n - 1 WHERE NEW.n <> 0")
    assert attempt(db.nodes[0], "INSERT INTO t VALUES (1, -1)").sqlstate == "54001"
    check(db, "INSERT INTO t VALUES (1, 15)")


@pytest.mark.slow(keep=1)
@each_kind
def test_deferred_triggers(db):
    trigger(db, "INSERT INTO log SELECT NEW.id + 100, count(*) FROM t", deferred=True)
    trigger(db, "UPDATE t SET n = n + 100 / (NEW.id - 199) WHERE id = NEW.id - 99", table="log", deferred=True)
    check(db, FILL, "TABLE log", "INSERT INTO t VALUES (50, 0)")
    check(db, FILL, "SET CONSTRAINTS ALL IMMEDIATE", "TABLE log", "INSERT INTO t VALUES (50, 0)", "TABLE log")
    check(db, FILL, "INSERT INTO t VALUES (99, 0), (100, 0)", error="22012")
    for key in range(1, 5):
        check(db, f"INSERT INTO t VALUES ({key}, 0)")


@pytest.mark.slow
def test_deferred_trigger_writes_columnar_table(db):
    db.define("DROP TABLE log")
    add_table(db, "log", "(id int) USING columnar")
    trigger(db, "INSERT INTO log SELECT generate_series(1, NEW.id * 50)", deferred=True)
    check(db, FILL)


@pytest.mark.slow
def test_deferred_exception_block_creates_chunks(db):
    db.define("DROP TABLE log; CREATE TABLE log (id int CHECK (id % 4 > 0), at timestamptz NOT NULL)")
    ok(db.nodes[0], "SELECT orochi.create_hypertable('log', 'at'); SELECT orochi.create_distributed_table('log', 'id', 3)")
    trigger(db, "BEGIN INSERT INTO log VALUES (NEW.id + 100, to_timestamp(NEW.id % 3 * 1e7)); EXCEPTION WHEN check_violation THEN NULL; END", deferred=True)
    # Not in a transaction block: PostgreSQL itself fails an assertion if a deferred trigger catches an error during COMMIT.
    db.define(FILL)
    assert attempt(db.nodes[1], "TABLE log") == attempt(db.plain, "TABLE log")


@pytest.mark.slow
def test_utility_statements(db):
    db.define("ALTER TABLE log ADD FOREIGN KEY (id) REFERENCES t DEFERRABLE")
    trigger(db, "LOCK log; TRUNCATE log; SET CONSTRAINTS ALL DEFERRED; INSERT INTO log SELECT generate_series(21, 26)", event="AFTER UPDATE")
    for key in range(1, 5):
        check(db, "SET LOCAL DateStyle = German", FILL, f"UPDATE t SET n = 0 WHERE id = {key}",
              "INSERT INTO t SELECT generate_series(21, 26)", "SHOW DateStyle")


def test_roles_and_settings(db):
    state = "concat_ws(' ', current_user, session_user, current_setting('app.who'), current_setting('search_path'))"
    trigger(db, "INSERT INTO log VALUES (NEW.id + 100)", options="SET app.who = 'trigger' SET search_path = mirror, public")
    trigger(db, f"NEW.note := {state}", table="log", event="BEFORE INSERT")
    db.define(f"GRANT ALL ON t TO {ROLE}")
    script = ("SET LOCAL app.who = 'client'", FILL, f"SELECT {state}")
    check(db, f"SET LOCAL ROLE {ROLE}", *script, error="42501")
    db.define("ALTER FUNCTION on_t SECURITY DEFINER")
    check(db, f"SET LOCAL ROLE {ROLE}", *script)
    db.define(f"ALTER FUNCTION on_t OWNER TO {ROLE}; GRANT INSERT ON log TO {ROLE}")
    check(db, *script)
    db.define("ALTER TABLE log ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON log USING (id < 100)")
    for key in range(1, 7):
        check(db, f"INSERT INTO t VALUES ({key})", error="42501")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("condition", ["id + 100 IN (SELECT id FROM log)", "listed(id)", "guarded(id)"])
def test_policies_see_the_transaction(db, condition):
    """The nodes of a query evaluate their policies at the same time, and need each other."""
    body = "BEGIN RETURN (SELECT count(*) FROM log WHERE id - 100 = $1 AND 1 / (id - $1 - 100 + $2) > 0) > 0;"
    db.define(f"""CREATE FUNCTION listed(int, int = 1) RETURNS bool STABLE LANGUAGE plpgsql AS '{body} END';
        CREATE FUNCTION guarded(int) RETURNS bool LANGUAGE plpgsql AS
            'BEGIN RETURN listed($1, $1 % 2); EXCEPTION WHEN division_by_zero THEN RETURN $1 < 5; END';
        GRANT ALL ON t, log TO {ROLE}; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY listed ON t USING ({condition})""")
    check(db, FILL, f"SET LOCAL ROLE {ROLE}", "INSERT INTO log SELECT generate_series(103, 109)", "TABLE t", "SELECT sum(n) FROM t",
          "SELECT * FROM t ORDER BY n LIMIT 3", "SELECT * FROM t a JOIN t b ON a.n = b.id + 2 FOR UPDATE OF a", "UPDATE t SET n = 0")


@pytest.mark.parametrize("handler", ["", "EXCEPTION WHEN OTHERS THEN RETURN false;"])
@pytest.mark.slow
def test_policy_that_writes(db, handler):
    db.define(f"""{FILL}; CREATE FUNCTION logged(int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES ($1 + 100) ON CONFLICT DO NOTHING;
        RETURN true; {handler} END';
        GRANT ALL ON t, log TO {ROLE}; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY logged ON t USING (logged(id))""")
    script = (f"SET LOCAL ROLE {ROLE}", "TABLE t", "TABLE log")
    for node in db.nodes:
        found = attempt(node, *script)
        assert found == attempt(db.plain, *script) or (handler and found.sqlstate == "0A000"), found.report


@pytest.mark.slow
def test_policy_in_a_parallel_plan(db):
    db.define(f"""CREATE TABLE own AS SELECT generate_series(1, 5000) AS n; GRANT ALL ON t, log, own TO {ROLE};
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY listed ON t USING (id + 100 IN (SELECT id FROM log))""")
    script = (FILL, "INSERT INTO log SELECT generate_series(103, 109)", f"SET LOCAL ROLE {ROLE}",
              *(f"SET LOCAL {name} = 0" for name in ("parallel_setup_cost", "parallel_tuple_cost", "min_parallel_table_scan_size")),
              "SELECT id, (SELECT sum(n) FROM own) FROM t")
    assert attempt(db.nodes[0], *script) == attempt(db.plain, *script)


def test_stable_policy_does_not_see_its_statement(db):
    db.define(f"""CREATE FUNCTION total(int) RETURNS bigint STABLE SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT sum(n) FROM t); END';
        GRANT ALL ON t TO {ROLE}; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY unchanged ON t USING (total(id) = 78)""")
    for sql in ("UPDATE t SET n = 0", "DELETE FROM t", "INSERT INTO t SELECT generate_series(21, 32), 1"):
        check(db, FILL, f"SET LOCAL ROLE {ROLE}", sql)


@pytest.mark.slow
def test_large_values_and_row_locks(db):
    trigger(db, """PERFORM FROM log FOR UPDATE; INSERT INTO log VALUES (NEW.id + 100, repeat(E'é''\\\\', 50000));
        NEW.n := (SELECT length(string_agg(note, '' ORDER BY id)) FROM log)""", event="BEFORE INSERT")
    check(db, FILL + " LIMIT 6")


@pytest.mark.parametrize("handler", ["", "EXCEPTION WHEN OTHERS THEN NULL;"])
@pytest.mark.slow
def test_timeouts(db, cluster, handler):
    trigger(db, f"BEGIN INSERT INTO log VALUES (NEW.n); {handler} END")
    client, blocker = db.nodes
    ok(blocker, "BEGIN; INSERT INTO log SELECT generate_series(1, 3)")
    try:
        for key, blocked in ((key, blocked) for key in range(1, 4) for blocked in range(1, 4)):
            insert = f"INSERT INTO t VALUES ({key}, {blocked})"
            assert attempt(client, "SET LOCAL lock_timeout = 50", insert).sqlstate == (None if handler else "55P03")
            retry = f"DO 'BEGIN {insert}; EXCEPTION WHEN query_canceled THEN INSERT INTO t VALUES ({key}, 9); END'"
            found = attempt(client, "SET LOCAL statement_timeout = 500", retry + "; SET LOCAL statement_timeout = 0", "SELECT id FROM log")
            assert (found.sqlstate, found.rows[-1]) == (None, [("9",)]), found.report
            assert not any(node.query(WAITERS) for node in cluster.servers)
    finally:
        ok(blocker, "ROLLBACK")


@pytest.mark.slow
def test_deadlock(db, cluster):
    trigger(db, "INSERT INTO log VALUES (NEW.n)")
    first, second = db.nodes
    ok(first, "BEGIN; INSERT INTO t VALUES (1, 2)")
    ok(second, "BEGIN; INSERT INTO t VALUES (2, 3)")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(attempt, first, "INSERT INTO t VALUES (3, 3)")
        process.wait_until(lambda: any(node.query(WAITERS) for node in cluster.servers), 60, "the first session waits")
        states = {attempt(second, "INSERT INTO t VALUES (4, 2)").sqlstate, waiting.result().sqlstate}
    assert states in ({None, "40P01"}, {None, "57014"})


@pytest.mark.slow
def test_lost_participant(db):
    """No exception block hides that a part of the transaction is gone."""
    trigger(db, "BEGIN INSERT INTO log SELECT NEW.id * 100 + generate_series(1, 12); EXCEPTION WHEN OTHERS THEN NULL; END")
    trigger(db, "PERFORM pg_terminate_backend(pg_backend_pid()) WHERE pg_backend_pid() <> current_setting('app.client')::int", table="log")
    client = db.nodes[0]
    for key in range(1, 5):
        assert attempt(client, f"SET LOCAL app.client = {client.get_backend_pid()}", f"INSERT INTO t VALUES ({key})", "COMMIT").sqlstate == "08006"
        assert attempt(client, "TABLE t", "TABLE log").rows == [[], []]


@pytest.mark.slow
def test_prepare_after_remote_reads(db):
    db.define(FILL)
    client = db.nodes[0]
    assert attempt(client, "TABLE t", "CREATE TABLE copied AS TABLE t", "PREPARE TRANSACTION 'reads'").sqlstate is None
    ok(client, "COMMIT PREPARED 'reads'")
    assert attempt(client, "TABLE copied") == attempt(client, "TABLE t")
    for sql in ("TABLE t FOR SHARE", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; TABLE t"):
        assert attempt(client, sql, "PREPARE TRANSACTION 'locks'").sqlstate == "0A000"


@pytest.mark.parametrize("styles", [("German, MDY", "sql_standard"), ("SQL, YMD", "iso_8601")])
@pytest.mark.slow
def test_output_styles(db, styles):
    """Code sees the client's styles, and values still travel exactly. IST is an ambiguous abbreviation."""
    text = "concat(NEW.at, NEW.span, current_setting('DateStyle'))"
    for table in ("t", "log"):
        db.define(f"ALTER TABLE {table} ADD at timestamptz DEFAULT '2001-02-03 04:05Z', ADD span interval DEFAULT '-1 day +2 hours'")
    trigger(db, f"INSERT INTO log SELECT NEW.id + 100, {text}, max(at), max(span) FROM t WHERE id = NEW.id + 1", deferred=True)
    trigger(db, f"NEW.note := NEW.note || {text}", table="log", event="BEFORE INSERT")
    db.define(f"GRANT ALL ON t TO {ROLE}; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY styled ON t USING (span::text !~ 'day')")
    script = ("SET LOCAL TimeZone = 'Asia/Kolkata'; SET LOCAL DateStyle = {}; SET LOCAL IntervalStyle = {}".format(*styles), FILL + " RETURNING *")
    check(db, *script, "SELECT n % 2, array_agg(at), min(at), avg(span), sum(span) FROM t GROUP BY 1", "UPDATE t SET n = -n RETURNING t")
    check(db, *script, "SET CONSTRAINTS ALL IMMEDIATE", f"SET LOCAL ROLE {ROLE}", "TABLE t")
