"""Calls of distributed functions run on their tenant's node, and behave like local calls."""

from contextlib import closing

import pytest

from harness import process
from harness.cluster import Cluster
from harness.session import ok, perform

#: Only the distributed tables have this name, since a local namesake prevents delegation.
ROUTINES = """
    CREATE FUNCTION node_port(k int) RETURNS int LANGUAGE sql AS $$SELECT current_setting('port')::int$$;
    CREATE FUNCTION pay(k int, payee int, amount int DEFAULT 1) RETURNS int LANGUAGE plpgsql AS $$BEGIN
        UPDATE {table} SET balance = balance + amount WHERE id = payee;
        UPDATE {table} SET balance = balance - amount WHERE id = k;
        RAISE NOTICE 'by %', current_user;
        RETURN (SELECT sum(balance * id) FROM {table}); END$$;
    CREATE PROCEDURE deposit(OUT total int, k int, INOUT note text, VARIADIC amounts int[]) LANGUAGE plpgsql AS $$BEGIN
        UPDATE {table} SET balance = balance + amounts[2] WHERE id = k RETURNING balance INTO total;
        note := set_config('app.note', note || '!', true); END$$;
    CREATE PROCEDURE attempt(k int, payee int) SECURITY DEFINER LANGUAGE plpgsql AS $$BEGIN
        PERFORM pay(k, payee, 500); EXCEPTION WHEN check_violation THEN PERFORM pay(k, payee, 2); END$$;
    CREATE FUNCTION pair(k int, OUT a int, OUT b interval) LANGUAGE sql AS $$SELECT k, interval '1 day'$$;
    CREATE FUNCTION nothing(k int) RETURNS void LANGUAGE plpgsql AS 'BEGIN END';
    CREATE FUNCTION numbers(k int) RETURNS SETOF int LANGUAGE sql AS 'VALUES (k), (NULL)';
    CREATE FUNCTION null_row(k int) RETURNS SETOF {table} LANGUAGE sql AS 'SELECT NULL::{table}';
    CREATE FUNCTION rows_of(k int) RETURNS SETOF {table} LANGUAGE sql AS 'SELECT * FROM {table} WHERE id <= k ORDER BY id'"""
CALLS = [
    "SELECT pay({k}, {other}), pay({other}, {k}, 3), pay(NULL, {k})",
    "SELECT pay({k}, {other}, 500)",
    "SAVEPOINT a; SELECT pay({k}, {other}); ROLLBACK TO a",
    "SELECT pay(id, {k}), balance FROM (SELECT * FROM {table} ORDER BY id LIMIT 4) s",
    "CALL deposit(NULL, {k}, 'it''s', 1, 2)",
    "CALL deposit(NULL, {k}, 'x', 1, 2); SHOW app.note",
    "SET LOCAL ROLE router_user; CALL attempt({k}, {other}); RESET ROLE",
    "SET LOCAL ROLE router_user; SELECT pay({k}, {other})",
    "SET TRANSACTION READ ONLY; SELECT pay({k}, {other})",
    "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; CALL attempt({k}, {other}); SELECT pay({k}, {other})",
    "SELECT pair({k}), nothing({k}), numbers({k}), rows_of({k}), null_row({k})",
    "SELECT * FROM unnest(ARRAY[{k}, {other}, {k}]) k, pair(k), numbers(k), rows_of(k)",
]


@pytest.fixture(scope="module", autouse=True)
def routines(running_cluster, tenants):
    with closing(running_cluster.connect()) as session:
        for schema, prefix in ("plain", "local_"), ("routed", ""):
            table = f"{prefix}wallets"
            ok(session, f"""SET search_path = {schema};
                CREATE TABLE {table} (id int PRIMARY KEY, gone int, balance int CONSTRAINT covered CHECK (balance >= 0));
                ALTER TABLE {table} DROP gone; INSERT INTO {table} SELECT generate_series(1, 30), 100""")
            ok(session, "SET orochi.enable_ddl_propagation = off" if prefix else "SELECT orochi.create_distributed_table('wallets', 'id', 6, 'tags')")
            ok(session, ROUTINES.format(table=table).replace("pay(", f"{prefix}pay(") + "; RESET orochi.enable_ddl_propagation")
        ok(session, "SELECT orochi.create_distributed_function(oid, 'k', 'wallets') FROM pg_proc WHERE pronamespace = 'routed'::regnamespace AND pronargs > 0")


@pytest.mark.parametrize("number", range(len(CALLS)))
def test_same_results(routed, plain, tenants, number):
    for node, other in (1, 2), (2, 1), (2, 3):
        results = []
        for session, prefix in (routed, ""), (plain, "local_"):
            sql = CALLS[number].format(k=tenants[node][0], other=tenants[other][0], table=f"{prefix}wallets").replace("pay(", f"{prefix}pay(")
            outcome = perform(session, f"BEGIN; {sql}", messages=False)
            ok(session, "COMMIT")
            results.append((outcome, ok(session, f"SELECT * FROM {prefix}wallets ORDER BY id")))
        assert results[0] == results[1]


def test_where_calls_run(cluster, routed, tenants):
    ports = [(str(server.port),) for server in cluster.servers]
    calls = f"SELECT routed.node_port(k) FROM unnest(ARRAY{[tenants[node][0] for node in (1, 2, 3)]}) k"
    assert ok(routed, calls) == cluster.query(calls, node=3) == ports
    assert ok(routed, f"BEGIN; ALTER TABLE wallets RENAME TO purses; {calls}") == ports
    for change in "SELECT orochi.create_distributed_function('node_port(int)')", "ALTER FUNCTION node_port STABLE", "CREATE TEMP TABLE own ()":
        assert ok(routed, f"ROLLBACK; BEGIN; {change}; {calls}") == ports[:1] * 3


def test_procedures_that_commit(cluster, routed, tenants):
    here, there = tenants[1][1], tenants[2][1]
    ok(routed, """CREATE TABLE steps (k int, step text, port text DEFAULT current_setting('port'), at timestamptz DEFAULT now());
        SELECT orochi.create_distributed_table('steps', 'k', 6, 'tags'); GRANT ALL ON steps TO router_user;
        CREATE PROCEDURE batch(k int, other int, INOUT seen int) LANGUAGE plpgsql AS $$BEGIN
            INSERT INTO steps VALUES (k, 'undone'), (other, 'undone'); NOTIFY steps, 'undone'; ROLLBACK;
            INSERT INTO steps VALUES (k, current_user), (other, current_setting('app.step')); NOTIFY steps, 'kept';
            PERFORM pg_advisory_xact_lock(k), set_config('app.done', 'yes', false); COMMIT;
            INSERT INTO steps VALUES (other, 'last'); seen := (SELECT count(*) FROM steps) / seen; END$$;
        SELECT orochi.create_distributed_function('batch'::regproc, 'k', 'steps')""")
    ok(routed, "SET ROLE router_user; SET app.step = 'second'; LISTEN steps")
    summary = "WITH d AS (DELETE FROM steps RETURNING *) SELECT string_agg(step, ' ' ORDER BY step), count(DISTINCT at), min(port) FROM d"
    port = str(cluster.servers[1].port)
    assert ok(routed, f"CALL batch({there}, {here}, 1)") == [("3",)]
    assert ok(routed, summary) == [("last router_user second", "2", port)]
    assert ok(routed, "SHOW app.done") == [("yes",)]
    assert perform(routed, f"CALL batch({there}, {here}, 0)").error[0] == "22012"
    assert ok(routed, summary) == [("router_user second", "1", port)]
    process.wait_until(lambda: ok(routed, "SELECT 1") and len(routed.notifies) == 2, 30, "both notifications arrive")
    assert {it.payload for it in routed.notifies} == {"kept"}
    assert perform(routed, f"BEGIN; CALL batch({there}, {here}, 1)").error[0] == "2D000"


@pytest.mark.parametrize(("definition", "arguments", "sqlstate"), [
    ("PROCEDURE f(k int) AS 'BEGIN TRUNCATE wallets; END'", "'k', 'wallets'", "0A000"),
    ("PROCEDURE f(k int) AS 'BEGIN DELETE FROM plain.local_wallets; END'", "'k', 'wallets'", "0A000"),
    ("PROCEDURE f(k int, x anyelement) AS 'BEGIN END'", "'k', 'wallets'", "0A000"),
    ("PROCEDURE f(k text) AS 'BEGIN END'", "'k', 'wallets'", "22023"),
    ("PROCEDURE f(k int) AS 'BEGIN END'", "'$2', 'wallets'", "22023"),
    ("PROCEDURE f(k int) AS 'BEGIN END'", "'k', 'kinds'", "22023"),
], ids=["ddl", "local_table", "polymorphic", "key_type", "argument", "reference"])
def test_refusals(routed, definition, arguments, sqlstate):
    assert perform(routed, f"CREATE {definition} LANGUAGE plpgsql; SELECT orochi.create_distributed_function('f'::regproc, {arguments})").error[0] == sqlstate


def test_only_the_owner_distributes(routed):
    assert perform(routed, "SET ROLE router_user; SELECT orochi.create_distributed_function('node_port(int)')").error[0] == "42501"


@pytest.mark.slow
def test_restore_and_new_node(cluster):
    first = cluster.servers[0]
    dump = first.run("pg_dump", "--schema=routed", "--no-privileges", first.dsn(cluster.database)).stdout
    with Cluster(first.installation) as restored:
        late = restored.servers.pop()
        restored.start().servers.append(late)
        restored.servers[0].psql(dump)
        late.init().start().query("CREATE EXTENSION IF NOT EXISTS orochi")
        restored.query("SELECT orochi.add_node('127.0.0.1', %s)", (late.port,))
        for node in 2, 3:
            ports = restored.query("SELECT DISTINCT routed.node_port(generate_series(1, 30))", node=node)
            assert {int(port) for port, in ports} == {server.port for server in restored.servers[:2]}
