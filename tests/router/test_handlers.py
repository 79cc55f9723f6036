"""Exception handlers in and around a distributed routine catch what they catch with local tables, and see the same fields."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process
from harness.session import ok, perform

pytestmark = pytest.mark.slow

TABLES = """
    CREATE TABLE {t} (k int, id int, n int NOT NULL CONSTRAINT small CHECK (n < 100), parent int, CONSTRAINT one_slot PRIMARY KEY (k, id),
        CONSTRAINT one_value UNIQUE (k, n) DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO {t} SELECT k, i, i FROM generate_series(1, 30) k, generate_series(1, 2) i"""
DEPENDENTS = """
    ALTER TABLE {t} ADD CONSTRAINT has_parent FOREIGN KEY (k, parent) REFERENCES {t} DEFERRABLE;
    CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        RAISE 'refused' USING ERRCODE = TG_ARGV[0], DETAIL = 'd', HINT = 'h', COLUMN = 'c', CONSTRAINT = 'r', DATATYPE = 'y', TABLE = 't', SCHEMA = 's'; END$$;
    CREATE TRIGGER custom BEFORE UPDATE ON {t} FOR EACH ROW WHEN (NEW.n = 50) EXECUTE FUNCTION refuse('AB123');
    CREATE TRIGGER shutdown AFTER UPDATE ON {t} FOR EACH ROW WHEN (NEW.n = 51) EXECUTE FUNCTION refuse('57P01');
    CREATE CONSTRAINT TRIGGER late AFTER UPDATE ON {t} INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.n = 52) EXECUTE FUNCTION refuse('AB124')"""
ROW = "WHERE k = other AND id = 1"
#: Each fails on the node of the tenant `other`, with this SQLSTATE.
FAILURES = {
    "unique": ("23505", "INSERT INTO {t} VALUES (other, 1, 9)"),
    "check": ("23514", f"UPDATE {{t}} SET n = 100 {ROW}"),
    "not_null": ("23502", f"UPDATE {{t}} SET n = NULL {ROW}"),
    "foreign_key": ("23503", f"UPDATE {{t}} SET parent = 9 {ROW}"),
    "custom": ("AB123", f"UPDATE {{t}} SET n = 50 {ROW}"),
    "shutdown_code": ("57P01", f"UPDATE {{t}} SET n = 51 {ROW}"),
    "deferred_unique": ("23505", f"UPDATE {{t}} SET n = 2 {ROW}; SET CONSTRAINTS ALL IMMEDIATE"),
    "deferred_key": ("23503", f"SET CONSTRAINTS ALL DEFERRED; UPDATE {{t}} SET parent = 9 {ROW}; SET CONSTRAINTS has_parent IMMEDIATE"),
    "deferred_trigger": ("AB124", f"UPDATE {{t}} SET n = 52 {ROW}; SET CONSTRAINTS ALL IMMEDIATE"),
    "read": ("22012", f"PERFORM 1 / (n - 1) FROM {{t}} {ROW}"),
    "strict": ("P0003", "SELECT n INTO STRICT other FROM {t} WHERE k = other"),
    "assertion": ("P0004", f"ASSERT (SELECT n FROM {{t}} {ROW}) = 0"),
    "row_lock": ("55P03", "PERFORM FROM {t} WHERE k = other AND id = 3 FOR UPDATE NOWAIT"),
    "lock_timeout": ("55P03", "SET LOCAL lock_timeout = 20; DELETE FROM {t} WHERE k = other AND id = 3"),
    "advisory_timeout": ("55P03", "SET LOCAL lock_timeout = 20; PERFORM pg_advisory_xact_lock(77)"),
}
FIELDS = ["RETURNED_SQLSTATE", "MESSAGE_TEXT", "PG_EXCEPTION_DETAIL", "PG_EXCEPTION_HINT", "COLUMN_NAME", "CONSTRAINT_NAME", "PG_DATATYPE_NAME",
          "TABLE_NAME", "SCHEMA_NAME"]
DIAGNOSE = ("GET STACKED DIAGNOSTICS " + ", ".join(f"f{number} = {field}" for number, field in enumerate(FIELDS))
            + f"; seen := concat_ws('|', {', '.join(f'f{number}' for number in range(len(FIELDS)))});")
VARIABLES = "DECLARE " + " ".join(f"f{number} text;" for number in range(len(FIELDS)))
MARK = "UPDATE {t} SET n = n + 10 WHERE k = own AND id = 2"
#: With or without delegation, NOWAIT names the partition, and the timeout of an advisory lock has a detail.
ADDED_BY_CLUSTER = r'(lock on row in relation "table)_shard_\d+|The statement was waiting for an advisory lock.'
SIDES = ("plain", "local_slots"), ("routed", "slots")


@pytest.fixture(scope="module", autouse=True)
def tables(running_cluster, tenants):
    with closing(running_cluster.connect()) as session:
        for schema, table in SIDES:
            ok(session, f"SET search_path = {schema}; {TABLES.format(t=table)}; INSERT INTO {table} SELECT generate_series(1, 30), 3, 3")
            if schema == "routed":
                ok(session, "SELECT orochi.create_distributed_table('slots', 'k', 6, 'tags')")
            ok(session, DEPENDENTS.format(t=table))


def define(routed, plain, body):
    """Returns whether the calls of `attempt` are delegated."""
    for session, (_, table) in zip((plain, routed), SIDES, strict=True):
        ok(session, f"""CREATE OR REPLACE PROCEDURE attempt(own int, other int, INOUT seen text DEFAULT NULL) LANGUAGE plpgsql
            AS $body${VARIABLES} BEGIN {body.format(t=table)} END$body$""")
    declared = perform(routed, "SELECT orochi.create_distributed_function('attempt'::regproc, 'own', 'slots')")
    assert declared.error is None
    return not declared.notices


def outcomes(routed, plain, sql, is_lone=False):
    """What the call returns and leaves behind, on each side."""
    found = []
    for session, (schema, table) in zip((plain, routed), SIDES, strict=True):
        outcome = perform(session, sql if is_lone else f"BEGIN; {sql}")
        outcome.notices += [] if is_lone else [perform(session, "COMMIT").status]
        rows = ok(session, f"WITH u AS (UPDATE {table} SET n = id WHERE n <> id AND id < 3) SELECT * FROM {table} WHERE n <> id ORDER BY 1, 2")
        text = f"{outcome} {rows}".replace(table, "table").replace(schema, "schema")
        found.append(re.sub(ADDED_BY_CLUSTER, r"\1", text))
    return found


@pytest.mark.parametrize("name", FAILURES)
def test_handlers_see_the_same_error(cluster, routed, plain, tenants, name):
    sqlstate, failure = FAILURES[name]
    handler = f"EXCEPTION WHEN SQLSTATE '{sqlstate}' THEN {DIAGNOSE}"
    within = f"{MARK}; BEGIN {MARK}; {failure}; {handler} END; {MARK};"
    around = f"DO $do${VARIABLES} seen text; BEGIN CALL attempt({{}}, {{}}, seen); {handler} RAISE NOTICE '%', seen; END$do$"
    with closing(cluster.connect()) as holder:
        ok(holder, """BEGIN; SELECT pg_advisory_xact_lock(77); SELECT FROM routed.slots WHERE id = 3 FOR UPDATE;
            SELECT FROM plain.local_slots WHERE id = 3 FOR UPDATE""")
        for body, sql in (within, "CALL attempt({}, {})"), (f"{MARK}; {failure};", around):
            assert define(routed, plain, body)
            for node in 1, 2, 3:
                for is_lone in False, True:
                    expected, found = outcomes(routed, plain, sql.format(tenants[2][0], tenants[node][1]), is_lone)
                    assert f"{sqlstate}|" in expected
                    assert found == expected, (sql, node, is_lone)


@pytest.mark.parametrize("value", [2, 52])
def test_errors_at_commit(routed, plain, tenants, value):
    """A handler has ended before its deferred constraints are checked."""
    write = f"BEGIN UPDATE {{t}} SET n = {value} {ROW}; EXCEPTION WHEN unique_violation OR SQLSTATE 'AB124' THEN seen := 'caught'; END;"
    for body in f"{MARK}; {write}", f"{MARK}; COMMIT; {MARK}; {write} COMMIT; {MARK};":
        assert define(routed, plain, body)
        for node in 1, 2, 3:
            expected, found = outcomes(routed, plain, f"CALL attempt({tenants[2][0]}, {tenants[node][1]})", is_lone=True)
            assert expected.startswith("error")
            assert found == expected, (body, node)


def test_handler_between_commits(routed, plain, tenants):
    assert define(routed, plain, f"{MARK}; COMMIT; BEGIN {MARK}; {FAILURES['unique'][1]}; EXCEPTION WHEN unique_violation THEN {DIAGNOSE} END; COMMIT;")
    for node in 1, 2, 3:
        expected, found = outcomes(routed, plain, f"CALL attempt({tenants[2][0]}, {tenants[node][1]})", is_lone=True)
        assert found == expected


def test_timeout_is_caught(routed, plain, tenants):
    define(routed, plain, "PERFORM pg_sleep(60); EXCEPTION WHEN query_canceled THEN seen := SQLERRM;")
    ok(routed, "BEGIN; SET LOCAL statement_timeout = '2s'")
    assert perform(routed, f"CALL attempt({tenants[2][0]}, 0)").rows == [("canceling statement due to statement timeout",)]


def test_handlers_that_keep_calls_on_the_coordinator(routed, plain):
    kept = ["query_canceled", "unique_violation OR SQLSTATE '57014'", '"operator_intervention"', "deadlock_detected", "SQLSTATE '40000'", "OTHERS"]
    delegated = ["unique_violation", "serialization_failure", "lock_not_available"]
    results = {condition: define(routed, plain, f"{MARK}; EXCEPTION WHEN {condition} THEN NULL;") for condition in kept + delegated}
    assert results == dict.fromkeys(kept, False) | dict.fromkeys(delegated, True)
    # Without a lock, there is no deadlock to catch.
    ok(routed, "CREATE FUNCTION lenient(text) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN $1; EXCEPTION WHEN OTHERS THEN RETURN 0; END'")
    assert define(routed, plain, f"{MARK}; seen := routed.lenient(seen);")


@pytest.mark.parametrize("condition", ["deadlock_detected", "OTHERS"])
def test_distributed_deadlock_is_caught(cluster, routed, plain, tenants, condition):
    own, other = tenants[2][0], tenants[3][0]
    lock = "FROM routed.slots WHERE k = {} AND id = 1 FOR UPDATE"
    define(routed, plain, f"PERFORM {lock.format('other')}; PERFORM {lock.format('own')}; EXCEPTION WHEN {condition} THEN seen := SQLSTATE;")
    with ThreadPoolExecutor() as pool, closing(cluster.connect(node=3)) as older:
        # It will wait on its own node, which spares it.
        ok(older, f"BEGIN; SELECT {lock.format(own)}")
        call = pool.submit(perform, routed, f"CALL attempt({own}, {other})")
        process.wait_until(lambda: cluster.servers[1].query("SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'"), 30, "the call waits")
        ok(older, f"SELECT {lock.format(other)}; ROLLBACK")
        assert call.result().rows == [("40P01",)]
