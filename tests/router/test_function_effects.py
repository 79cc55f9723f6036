"""However a function hides what it does, a cluster gives the result of one server or an error."""

from contextlib import closing

import pytest

from harness.session import ok, perform

SUM = "(SELECT sum(v) FROM stock)"
OBJECTS = f"""
    CREATE TYPE basket AS (id int);
    CREATE FUNCTION total(basket) RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN {SUM}; END';
    CREATE FUNCTION "odd $ (name)"() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN {SUM}; END';
    CREATE OPERATOR ### (RIGHTARG = basket, FUNCTION = total);
    CREATE CAST (basket AS bigint) WITH FUNCTION total AS IMPLICIT;
    CREATE TYPE probe AS (id int);
    CREATE FUNCTION is_total(probe, int) RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RETURN {SUM} = $2; END';
    CREATE OPERATOR = (LEFTARG = probe, RIGHTARG = int, FUNCTION = is_total);
    CREATE DOMAIN known_total AS int CHECK (VALUE = "odd $ (name)"());
    CREATE FUNCTION defaulted(n bigint DEFAULT "odd $ (name)"()) RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT n';
    CREATE FUNCTION inlined() RETURNS bigint VOLATILE LANGUAGE sql AS 'SELECT "odd $ (name)"()';
    CREATE FUNCTION standard() RETURNS bigint STABLE RETURN {SUM};
    CREATE FUNCTION step(bigint, int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT {SUM}';
    CREATE AGGREGATE stock_total(int) (SFUNC = step, STYPE = bigint);
    CREATE VIEW inv$lines AS TABLE stock;
    CREATE TABLE guarded AS SELECT 100 AS n UNION SELECT 200;
    ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON guarded USING (n = "odd $ (name)"());
    GRANT SELECT ON guarded, stock TO router_user"""
#: PL/pgSQL bodies that return the sum of `stock`.
READERS = {
    "dollar_name": "BEGIN RETURN (SELECT sum(v) FROM inv$lines); END",
    "quoted_name": 'BEGIN RETURN "odd $ (name)"(); END',
    "unicode_name": r'BEGIN RETURN (SELECT sum(v) FROM U&"st\006Fck"); END',
    "comments": "BEGIN /* ' /* nested */ */ RETURN (SELECT sum(v) FROM -- '\n stock); END",
    "computed_column": "BEGIN RETURN (SELECT (b).total FROM (SELECT ROW(1)::basket b) s); END",
    "operator": "BEGIN RETURN ### ROW(1)::basket; END",
    "cast": "DECLARE b basket := ROW(1); BEGIN RETURN b; END",
    "comparison": "DECLARE p probe := ROW(1); BEGIN CASE p WHEN 100 THEN RETURN 100; ELSE RETURN 200; END CASE; END",
    "domain": "DECLARE n known_total := 100; BEGIN RETURN n; END",
    "default_argument": "BEGIN RETURN defaulted(); END",
    "standard_body": "BEGIN RETURN standard(); END",
    "aggregate": "BEGIN RETURN (SELECT stock_total(1)); END",
    "policy": "BEGIN RETURN (SELECT n FROM guarded); END",
    "literal_sql": "DECLARE n int; BEGIN EXECUTE 'SELECT sum(v) FROM stock' INTO n; RETURN n; END",
    "dynamic_sql": "DECLARE n int; BEGIN EXECUTE 'SELECT sum(v) FROM ' || reverse('kcots') INTO STRICT n; RETURN n; END",
    "declaration": f"<<outer_block>> DECLARE n CONSTANT bigint NOT NULL DEFAULT {SUM}; BEGIN RETURN outer_block.n; END outer_block",
    "assignment": f"DECLARE open int[]; BEGIN open[1] = {SUM}; RETURN open[1]; END",
    "into": "DECLARE a int; b int; BEGIN SELECT INTO a, b 1, sum(v) FROM stock; RETURN b; END",
    "condition": f"BEGIN IF false THEN NULL; ELSIF {SUM} = 100 THEN RETURN 100; END IF; RETURN 200; END",
    "range": f"BEGIN FOR i IN REVERSE {SUM}..1 BY 2 LOOP RETURN i; END LOOP; END",
    "query_loop": "DECLARE r record; BEGIN FOR r IN SELECT sum(v) FROM stock LOOP RETURN r.sum; END LOOP; END",
    "cursor": "DECLARE c NO SCROLL CURSOR (m int) FOR SELECT sum(v) FROM stock; BEGIN FOR r IN c(1) LOOP RETURN r.sum; END LOOP; END",
    "foreach": f"DECLARE n int; BEGIN FOREACH n IN ARRAY ARRAY[{SUM}] LOOP RETURN n; END LOOP; END",
    "exit": f"DECLARE n int := 0; BEGIN LOOP n := n + 100; EXIT WHEN n >= {SUM}; END LOOP; RETURN n; END",
    "raise": f"BEGIN RAISE USING MESSAGE = {SUM}; EXCEPTION WHEN raise_exception THEN RETURN SQLERRM; END",
}
#: Expressions without a function of their own.
CALLS = {
    "inlined": "inlined()",
    "domain_cast": "(100 + 0 * i)::known_total",
    "built_in": "(xpath('sum(//v)', table_to_xml('stock', true, false, '')))[1]::text",
}
#: Statements that set `app.changed`.
SETTERS = {
    "comment": "-- Remember the update\n SET LOCAL app.changed = 'yes'",
    "quoted": """SET LOCAL "app"."changed" TO 'yes'""",
    "message": "RAISE DEBUG 'update'; PERFORM set_config('app.changed', 'yes', true)",
    "dynamic": "EXECUTE reverse('''sey'' = degnahc.ppa LACOL TES')",
    "default": "INSERT INTO marks (k) VALUES (NEW.k)",
}


@pytest.fixture(scope="module", autouse=True)
def objects(running_cluster, tenants):
    with closing(running_cluster.connect()) as session:
        ok(session, """SET search_path = routed; CREATE TABLE stock AS SELECT i AS k, 1 AS v FROM generate_series(1, 100) i;
            CREATE TABLE marks (k int, mark text DEFAULT set_config('app.changed', 'yes', true));
            SELECT orochi.create_distributed_table(t, 'k', 6, 'tags') FROM unnest('{stock, marks}'::regclass[]) t""")
        ok(session, OBJECTS)


def values_around_a_commit(cluster, session, call, ddl=""):
    """Another session doubles the rows of all nodes between two evaluations in one query."""
    ok(session, "UPDATE stock SET v = 1")
    ok(session, f"BEGIN; SET LOCAL ROLE router_user; DECLARE two CURSOR FOR SELECT {call} FROM generate_series(1, 2) i")
    first = perform(session, "FETCH two")
    cluster.query(f"SET search_path = routed; UPDATE stock SET v = 2; {ddl}")
    # A lock on a new table makes the session notice the DDL.
    second = perform(session, "SELECT FROM pg_am, pg_cast; FETCH two")
    ok(session, "ROLLBACK")
    return [outcome.error[0] if outcome.error else outcome.rows[0][0] for outcome in (first, second)]


def test_stable_functions_keep_their_snapshot(cluster, routed):
    ok(routed, "GRANT SELECT ON inv$lines TO router_user")
    calls = dict(CALLS)
    for name, body in READERS.items():
        ok(routed, f"CREATE FUNCTION by_{name}() RETURNS bigint STABLE LANGUAGE plpgsql AS $body${body}$body$")
        calls[name] = f"by_{name}()"
    results = {name: values_around_a_commit(cluster, routed, call) for name, call in calls.items()}
    assert results == dict.fromkeys(calls, ["100", "100"])


def test_function_that_is_replaced_during_a_query(cluster, routed):
    define = "CREATE OR REPLACE FUNCTION changing() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN {}; END'"
    ok(routed, define.format(100))
    assert values_around_a_commit(cluster, routed, "changing()", define.format(SUM)) == ["100", "40001"]
    assert values_around_a_commit(cluster, routed, "changing()") == ["100", "100"]


def test_immutable_function_that_reads_below_a_volatile_one(routed):
    ok(routed, """CREATE FUNCTION stock_rows(int) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM stock); END';
        CREATE FUNCTION ask_rows(n int) RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN stock_rows(n); END'""")
    assert ok(routed, "SELECT ask_rows(i) FROM generate_series(1, 2) i") == [("100",)] * 2


def test_new_operator_and_cast_are_noticed(cluster, routed):
    ok(routed, """CREATE TYPE late AS (id int);
        CREATE FUNCTION late_total(late) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(v) FROM stock';
        CREATE FUNCTION by_late() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN ROW(1)::late::bigint + @@@ ROW(1)::late * 0; END'""")
    assert perform(routed, "SELECT by_late()").error[0] == "42846"
    cluster.query("CREATE CAST (routed.late AS bigint) WITH FUNCTION routed.late_total")
    assert perform(routed, "SELECT by_late()").error[0] == "42883"
    cluster.query("CREATE OPERATOR routed.@@@ (RIGHTARG = routed.late, FUNCTION = routed.late_total)")
    ok(routed, "CREATE OR REPLACE FUNCTION by_late() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN ROW(1)::late::bigint; END'")
    assert values_around_a_commit(cluster, routed, "by_late()") == ["100", "100"]


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("name", SETTERS)
def test_returning_sees_the_setting_of_a_trigger(routed, name):
    ok(routed, f"""BEGIN; CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {SETTERS[name]}; RETURN NEW; END$$;
        CREATE TRIGGER mark BEFORE UPDATE ON stock FOR EACH ROW EXECUTE FUNCTION mark(); SET LOCAL app.changed = 'no'""")
    assert set(ok(routed, "UPDATE stock SET v = v RETURNING current_setting('app.changed')")) == {("yes",)}
    ok(routed, "ROLLBACK")


def runs_on_owner(cluster, session, tenants, body):
    """Whether a distributed function with this body is delegated, and whether its declaration has warned."""
    ok(session, f"""CREATE OR REPLACE FUNCTION placed(k int) RETURNS int LANGUAGE plpgsql AS $body$
        DECLARE port int := current_setting('port'); BEGIN {body}; RETURN port; END$body$""")
    declared = perform(session, "SELECT orochi.create_distributed_function('placed(int)', 'k', 'stock')")
    assert declared.error is None
    port = ok(session, f"SELECT placed({tenants[2][0]})")
    return port == [(str(cluster.servers[1].port),)], "will run on the coordinator" in str(declared.notices)


def test_only_code_decides_about_delegation(cluster, routed, tenants):
    harmless = ["-- Create the payment\n UPDATE stock SET v = v WHERE false", "RAISE DEBUG 'drop guarded; commit'",
                "PERFORM 'guarded', 1 AS truncate", "EXECUTE 'SELECT FROM stock LIMIT 1'", "SET LOCAL lock_timeout = '9s'"]
    doubtful = ["EXECUTE 'SELECT ' || k", "SET LOCAL DateStyle = German", "PERFORM set_config('app.k' || k, '', true)",
                "DECLARE c CURSOR FOR SELECT; BEGIN OPEN c; END", "PERFORM query_to_xml('SELECT', true, true, '')"]
    results = {body: runs_on_owner(cluster, routed, tenants, body) for body in harmless + doubtful}
    assert results == dict.fromkeys(harmless, (True, False)) | dict.fromkeys(doubtful, (False, True))


def test_delegation_keeps_the_outcome(routed, tenants):
    who = tenants[2][0]
    ok(routed, """CREATE TABLE ledger (k int); SELECT orochi.create_distributed_table('ledger', 'k', 6, 'tags'); CREATE TABLE journal (at date);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO journal DEFAULT VALUES; RETURN NULL; END';
        CREATE TRIGGER note AFTER INSERT ON ledger EXECUTE FUNCTION note();
        CREATE PROCEDURE close_day(k int) LANGUAGE plpgsql AS 'BEGIN COMMIT; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; DELETE FROM ledger; END';
        CREATE FUNCTION enroll(k int) RETURNS int LANGUAGE sql AS 'INSERT INTO ledger VALUES (k) RETURNING 1';
        CREATE FUNCTION report(k int) RETURNS void LANGUAGE plpgsql AS $$DECLARE c CURSOR FOR SELECT 'line'; BEGIN c := 'lines'; OPEN c; END$$;
        CREATE FUNCTION due(k int, day text) RETURNS date LANGUAGE plpgsql AS 'BEGIN SET LOCAL DateStyle = German; RETURN day::date; END';
        SELECT orochi.create_distributed_function(f, 'k', 'ledger') FROM unnest('{close_day, enroll, report, due}'::regproc[]) f""")
    ok(routed, f"CALL close_day({who})")
    assert ok(routed, f"SELECT enroll({who}); SELECT count(*) FROM journal") == [("1",)]
    assert ok(routed, f"SELECT report({who}); FETCH lines") == [("line",)]
    assert ok(routed, f"SELECT to_char(due({who}, '01.02.2025'), 'YYYY-MM-DD')") == [("2025-02-01",)]


@pytest.mark.slow
def test_invalid_body_fails_only_when_it_runs(routed):
    for language, body in ("plpgsql", "BEGIN IF THEN 'open"), ("plpgsql", "BEGIN RETURN 1 +; END"), ("sql", "SELEC"):
        ok(routed, f"SET check_function_bodies = off; CREATE OR REPLACE FUNCTION broken() RETURNS int STABLE LANGUAGE {language} AS $${body}$$")
        assert ok(routed, "SELECT CASE WHEN false THEN broken() ELSE 1 END") == [("1",)]
        assert perform(routed, "SELECT broken()").error[0] == "42601"


@pytest.mark.slow
def test_default_argument_is_evaluated_like_a_written_one(routed, tenants):
    ok(routed, """CREATE SEQUENCE local_numbers;
        CREATE FUNCTION numbered(n bigint DEFAULT nextval('local_numbers')) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n; END';
        CREATE FUNCTION drawn(x float8 DEFAULT random()) RETURNS float8 STABLE LANGUAGE plpgsql AS 'BEGIN RETURN x; END'""")
    assert ok(routed, f"SELECT numbered() FROM stock WHERE k = {tenants[2][0]}") == [("1",)]
    assert len(set(ok(routed, f"SELECT drawn() FROM notes WHERE tenant = {tenants[2][0]}"))) == 3
    assert len(set(ok(routed, f"BEGIN; UPDATE tags SET tag = drawn() WHERE tenant = {tenants[2][0]} RETURNING tag"))) == 2


@pytest.mark.slow
def test_escaped_name_in_an_inlined_function(routed):
    ok(routed, r"""CREATE FUNCTION grab() RETURNS bool LANGUAGE sql AS 'SELECT U&"\0070g_try_advisory_xact_lock"(5)'""")
    assert ok(routed, "SELECT grab()") == [("t",)]
