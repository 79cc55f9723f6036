"""One session on all nodes: roles, settings, notifications and isolation, with SCRAM and only the cluster's own credentials on the servers."""

import hmac
import io
import json
import signal
import threading
from contextlib import closing

import pytest
from psycopg2 import errors

from harness import process, settings
from harness.cluster import Cluster
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

NODES = (1, 2, 3)
ROLES = """CREATE ROLE visitor; CREATE ROLE clerk; CREATE ROLE keeper;
    CREATE ROLE gateway LOGIN NOINHERIT PASSWORD 'gateway-password' IN ROLE visitor, clerk"""
#: A row of `probe` evaluates `code` in a trigger on its node, and `at_commit` in a deferred trigger.
SCHEMA = """
CREATE SCHEMA app; CREATE SCHEMA private; GRANT USAGE ON SCHEMA app TO PUBLIC;
CREATE TABLE probe (k int, code text, at_commit text, result text);
CREATE TABLE notes (k int PRIMARY KEY, owner name, n int DEFAULT 0);
CREATE TABLE members (k int);
CREATE TABLE private.vault (k int, owner name);
CREATE TABLE balance (k int PRIMARY KEY, v int);
SELECT distribute(t) FROM unnest('{probe,notes,members,private.vault,balance}'::regclass[]) t;
CREATE FUNCTION evaluate() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
    IF tg_when = 'BEFORE' THEN EXECUTE new.code INTO new.result; ELSE EXECUTE new.at_commit INTO new.result; RAISE NOTICE '%', new.result; END IF;
    RETURN new; END$$;
CREATE TRIGGER early BEFORE INSERT ON probe FOR EACH ROW WHEN (new.code <> '') EXECUTE FUNCTION evaluate();
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON probe INITIALLY DEFERRED FOR EACH ROW WHEN (new.at_commit <> '') EXECUTE FUNCTION evaluate();
CREATE FUNCTION as_keeper(code text) RETURNS SETOF text LANGUAGE plpgsql SECURITY DEFINER AS 'BEGIN RETURN QUERY EXECUTE code; END';
ALTER FUNCTION as_keeper OWNER TO keeper;
CREATE FUNCTION attempt(code text) RETURNS text LANGUAGE plpgsql AS $$BEGIN
    EXECUTE code; RETURN session_user || ' ' || current_user; EXCEPTION WHEN OTHERS THEN RETURN sqlstate; END$$;
CREATE FUNCTION my_keys() RETURNS SETOF int LANGUAGE sql STABLE SECURITY DEFINER AS 'SELECT k FROM members';
INSERT INTO notes SELECT k, ('{visitor,clerk,gateway}'::name[])[k % 3 + 1] FROM generate_series(1, 30) k;
INSERT INTO members SELECT generate_series(1, 20);
INSERT INTO private.vault SELECT k, owner FROM notes;
INSERT INTO balance SELECT k, 100 FROM notes;
ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON notes USING (owner = current_user);
CREATE POLICY shared ON notes FOR SELECT TO visitor USING (owner = session_user AND k IN (SELECT my_keys()));
ALTER TABLE private.vault ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON private.vault TO keeper USING (owner = current_user);
CREATE VIEW my_vault AS TABLE private.vault; ALTER VIEW my_vault OWNER TO keeper;
GRANT ALL ON probe, notes, my_vault TO PUBLIC; GRANT ALL ON private.vault TO keeper;
"""
WHO = "SELECT concat_ws(' ', session_user, current_user, current_setting('role'), current_setting('is_superuser'))"


@pytest.fixture(name="cluster", scope="module")
def scram_cluster(installation):
    """The first server also has the database `plain`, with the same tables undistributed."""
    cluster = Cluster(installation, scram=True, config={"statement_timeout": "60s"})
    try:
        first = cluster.start().servers[0]
        cluster.query(ROLES)
        first.query("CREATE DATABASE plain TEMPLATE template0")
        for database, body in (("postgres", "PERFORM orochi.create_distributed_table($1, ''k'', 6);"), ("plain", "")):
            first.psql(f"CREATE FUNCTION distribute(regclass) RETURNS void LANGUAGE plpgsql AS 'BEGIN {body} END'; {SCHEMA}", database)
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


def key_on(cluster, node):
    return cluster.scalar(f"""SELECT min(k) FROM generate_series(1, 30) k, orochi.shards s
        WHERE s.table_name = 'probe'::regclass AND s.node = {node} AND s.shard = orochi.get_shard_for_value('probe', k)""")


def probe(code, column="code", keys="generate_series(1, 12)"):
    return f"INSERT INTO probe (k, {column}) SELECT {keys}, $code${code}$code$ RETURNING result"


def as_keeper(statement):
    return f"SELECT as_keeper($keeper${statement}$keeper$)"


def on_node_2(statement):
    return f"SELECT result[1] FROM orochi.run_on_nodes($node${statement}$node$, '{{2}}')"


def sqlstate(session, statement):
    error = perform(session, statement).error
    return error and error[0]


def compare(cluster, *statements, node=1, user="gateway", failures=0):
    """Rows, errors, notices and notifications equal those of one server."""
    sessions = (cluster.connect(node, user=user), cluster.servers[0].connect("plain", user=user))

    def observe(session, statement):
        outcome = perform(session, statement)
        heard = sorted((each.channel, each.payload) for each in session.notifies)
        session.notifies.clear()
        return (outcome.error and outcome.error[0], outcome.status, sorted(outcome.rows or [], key=str), sorted(outcome.notices), heard), outcome

    failed = []
    with closing(sessions[0]), closing(sessions[1]):
        for statement in statements:
            (got, outcome), (expected, _) = (observe(session, statement) for session in sessions)
            assert got == expected, f"{statement}: {outcome}"
            failed += [outcome.error] if outcome.error else []
    assert len(failed) == failures, failed


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("node", NODES)
def test_set_role_with_row_security(cluster, node):
    lookups = [f"EXECUTE by_key({key})" for key in range(1, 13)]
    compare(cluster, "PREPARE by_key(int) AS SELECT * FROM notes WHERE k = $1",
            "BEGIN", "SET LOCAL ROLE clerk", "UPDATE notes SET n = n + 1", *lookups, "TABLE my_vault", probe(WHO), as_keeper(probe(WHO)),
            "SAVEPOINT s", "SET LOCAL ROLE visitor", "TABLE notes", *lookups, "TABLE my_vault", "INSERT INTO notes VALUES (99, 'clerk')",
            "ROLLBACK TO s", "TABLE notes", "COMMIT", "TABLE notes", *lookups, probe(WHO),
            "BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE notes", "SET ROLE clerk", "TABLE my_vault", "COMMIT", node=node, failures=1)


def test_session_authorization(cluster):
    compare(cluster, probe(WHO), "SET SESSION AUTHORIZATION clerk", probe(WHO), "TABLE notes", "RESET SESSION AUTHORIZATION", probe(WHO),
            "SET session_replication_role = replica; SET ROLE clerk", probe(WHO),
            "RESET ROLE; RESET session_replication_role; SET ROLE clerk", probe(WHO), user="postgres")


def test_stable_function_reads_more_nodes_than_its_caller(cluster):
    key = key_on(cluster, 2)
    compare(cluster, f"SELECT my_keys() FROM balance a, balance b, pg_am WHERE a.k = {key} AND b.k = {key} AND amname = 'heap'", user="postgres")


def test_privileges_are_those_of_the_clients_statement(cluster):
    compare(cluster, "CREATE TABLE people (k int PRIMARY KEY, name text, is_admin bool DEFAULT false)", "SELECT distribute('people')",
            "GRANT SELECT (k, name), INSERT (k, name), UPDATE (name) ON people TO gateway", user="postgres")
    key = key_on(cluster, 2)
    denied = ("INSERT INTO people VALUES (50, 'b', true)", "TABLE people", f"SELECT is_admin FROM people WHERE k = {key}", "DELETE FROM people",
              f"UPDATE people SET is_admin = true WHERE k = {key}", "UPDATE people SET name = 'c' RETURNING is_admin",
              "UPDATE people p SET name = v FROM balance b WHERE b.k = p.k", "UPDATE people p SET name = (SELECT v FROM balance WHERE k = p.k)",
              "UPDATE people p SET name = 'd' RETURNING (SELECT v FROM balance WHERE k = p.k)", "SELECT count(*) FROM people JOIN balance USING (k)",
              f"SELECT (SELECT v FROM balance WHERE k = {key}) FROM people WHERE k = {key}", "INSERT INTO people (k, name) TABLE balance",
              "INSERT INTO people (k) VALUES (1) ON CONFLICT (k) DO UPDATE SET name = (SELECT v FROM balance WHERE k = people.k)",
              "MERGE INTO people p USING balance b ON b.k = p.k WHEN MATCHED THEN UPDATE SET name = v",
              "WITH gone AS (DELETE FROM balance) SELECT 1")
    compare(cluster, "INSERT INTO people (k, name) SELECT generate_series(1, 20), 'a'", *denied,
            "SELECT name FROM people p JOIN generate_series(1, 20) g ON g = k ORDER BY k LIMIT 15 FOR UPDATE OF p", failures=len(denied))
    compare(cluster, "ALTER TABLE people ENABLE ROW LEVEL SECURITY", "CREATE POLICY p ON people USING (EXISTS (SELECT FROM balance WHERE k = people.k))",
            "SET ROLE gateway", f"UPDATE people SET name = 'e' WHERE k = {key}", user="postgres", failures=1)


@pytest.mark.slow
def test_user_code_sees_the_clients_search_path(cluster):
    """Deparsed statements do not: `app.=` and `app.text` would hide the built-in ones, also when a prepared statement is analyzed again."""
    compare(cluster, "SET search_path = app, public",
            "CREATE FUNCTION tidy(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN trim($1); END'",
            "CREATE FUNCTION slug(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower(tidy($1))'",
            "CREATE DOMAIN tag AS text CHECK (VALUE = slug(VALUE) AND current_user IN ('gateway', 'postgres'))",
            "CREATE TABLE pages (k int, path text, tags tag[])", "SELECT distribute('pages')",
            "ALTER TABLE pages OWNER TO gateway, ADD CHECK (path = slug(path))", "CREATE OPERATOR app.= (LEFTARG = int, RIGHTARG = int, FUNCTION = int4ne)",
            "CREATE DOMAIN app.text AS int", user="postgres")
    by_key = [f"EXECUTE {name}({key_on(cluster, node)})" for node in NODES for name in ("change", "look")] * 3
    compare(cluster, "SET search_path = app, pg_catalog, public", "INSERT INTO pages SELECT generate_series(1, 30), 'a', '{b}'",
            "PREPARE change(int) AS UPDATE pages SET path = slug(path || ' X '), tags = '{c,d}' WHERE k OPERATOR(pg_catalog.=) $1",
            "PREPARE look(int) AS SELECT count(*), min(path) FROM pages WHERE k + 0 OPERATOR(pg_catalog.=) $1",
            *by_key, "ALTER TABLE pages ADD n int", *by_key, "UPDATE pages SET path = 'B'", "TABLE pages",
            probe("SHOW search_path"), probe("SHOW search_path", "at_commit"), "SHOW search_path", failures=1)


def test_timestamps_and_settings(cluster):
    values = """concat_ws(' ', now(), statement_timestamp(), localtimestamp, current_setting('application_name'),
        current_setting('synchronous_commit'), current_setting('app.plan'))"""
    cluster.query("ALTER ROLE gateway SET app.plan = 'gold'")
    session = cluster.connect(user="gateway")
    for change in ("SELECT", "BEGIN", "SET LOCAL synchronous_commit = off", "SET application_name = 'o''ne\\'", "ROLLBACK"):
        ok(session, change)
        (remote, local), = ok(session, f"WITH seen AS ({probe(f'SELECT {values}')}) SELECT DISTINCT result, {values} FROM seen")
        assert remote == local
    ok(session, on_node_2("SET app.plan = 'stolen'"))
    assert ok(session, on_node_2("SHOW app.plan")) == [("gold",)]


def test_notifications_and_notices(cluster):
    compare(cluster, "CREATE FUNCTION tell(text) RETURNS text LANGUAGE sql AS $$SELECT pg_notify('c', $1)::text$$", user="postgres")
    for keys in (key_on(cluster, 2), f"unnest(ARRAY[{key_on(cluster, 2)}, {key_on(cluster, 3)}])"):
        def run(code, column="code", keys=keys):
            return probe(code, column, keys)

        compare(cluster, "LISTEN c", run("SELECT pg_notify('c', ' é\"\\ ')"), run("NOTIFY c; SELECT 1"), run("SELECT tell('inlined')"),
                run("SELECT tell('deferred')", "at_commit"), run("SELECT pg_notify('', '')"), run("SELECT tell(repeat('x', 8000))"),
                "BEGIN", run("SELECT tell('rolled back')"), "ROLLBACK",
                "BEGIN", run("SELECT tell('kept')"), "SAVEPOINT s", run("SELECT tell('undone')"), "ROLLBACK TO s",
                run("SELECT attempt($$NOTIFY c, 'caught'; SELECT 1 / 0$$), attempt($$NOTIFY c, 'released'$$)"), "COMMIT",
                "BEGIN", run("SELECT tell('failed commit')"), run("SELECT 1 / 0", "at_commit"), "COMMIT",
                run("DO $$BEGIN RAISE WARNING 'w'; RAISE NOTICE 'n'; END$$; SELECT 1"),
                "SET client_min_messages = warning", run("SELECT 1", "at_commit"), failures=3)


def control(message):
    return f"SET orochi.coordinator TO E'{json.dumps(message)}'"


BECOME_SUPERUSER = control({"Context": ["Internal", 1, [0, 0], {
    "session_user": "postgres", "role": None, "current_user": "postgres", "security_context": 0, "search_path": "", "settings": []}]})


def test_user_code_gains_no_role(cluster):
    session, key = cluster.connect(user="gateway"), key_on(cluster, 2)
    attempts = {"RESET ROLE": "gateway gateway", "RESET SESSION AUTHORIZATION": "gateway gateway", "RESET ALL": "gateway gateway",
                "SET ROLE clerk": "gateway clerk", BECOME_SUPERUSER: "42602", "SET client_encoding = 'SJIS'": "42501",
                "EXECUTE orochi_1": "42501", "EXPLAIN ANALYZE CREATE TEMP TABLE t AS EXECUTE orochi_1": "42501", "PREPARE orochi_999 AS SELECT": "42501"}
    for role in ("postgres", "keeper", "orochi_node"):
        attempts |= dict.fromkeys((f"SET ROLE {role}", f"SET SESSION AUTHORIZATION {role}",
                                   f"SELECT set_config('session_authorization', '{role}', false)"), "42501")
    for statement, expected in attempts.items():
        code = f"SELECT public.attempt($try${statement}$try$)"
        ok(session, as_keeper(probe(WHO, keys=key)))
        assert ok(session, on_node_2(code)) == ok(session, probe(code, keys=key)) == [(expected,)], statement
        deferred = perform(session, probe(f"{statement}; SELECT session_user || ' ' || current_user", "at_commit", key))
        assert deferred.error[0] == expected if expected.isdigit() else deferred.notices == [f"NOTICE:  {expected}"], statement
        ok(session, "RESET ROLE")
        assert sqlstate(session, on_node_2(statement)) == (expected if expected.isdigit() else None), statement
        assert ok(session, on_node_2(WHO)) == [("gateway gateway none off",)], statement


@pytest.mark.slow
@pytest.mark.parametrize("code", [
    "SET app.x = 'a'", "SET LOCAL app.x = 'a'", "SELECT set_config('app.x', 'a', true)", "RESET app.x", "SET ROLE clerk", "SET LOCAL ROLE clerk",
    "SET work_mem = 100; SET LOCAL work_mem = 200", "SET search_path = app, public; SET TIME ZONE 'Asia/Tokyo'",
    "SELECT attempt('SET app.x = 1')", "SELECT attempt('SET app.x = 1; SELECT 1 / 0')", "SELECT as_keeper('SELECT set_config(''app.x'', ''k'', false)')",
])
def test_set_in_remote_code(cluster, code):
    code, key = f"{code}; SELECT 1", key_on(cluster, 2)
    show = "SELECT current_user || string_agg(current_setting(name), ' ') FROM unnest('{app.x,work_mem,search_path,timezone}'::text[]) name"
    look, reset = (show, probe(show)), "RESET ROLE; RESET ALL; SET app.x = 'client'"
    change, deferred = probe(code, keys=key), probe(code, "at_commit", key)
    nested = f"INSERT INTO probe VALUES ({key_on(cluster, 3)}, $outer${change}$outer$)"
    compare(cluster, reset, *look, change, *look, reset, "BEGIN", "SAVEPOINT s", change, *look, "ROLLBACK TO s", *look, probe(code), *look, "COMMIT", *look,
            reset, "BEGIN", change, "ROLLBACK", *look, deferred, *look, reset, "BEGIN", deferred, "SET CONSTRAINTS ALL IMMEDIATE", *look, "COMMIT",
            reset, "BEGIN", nested, *look, "COMMIT", *look)


@pytest.mark.slow
def test_set_in_a_trigger_of_copy(cluster):
    with closing(cluster.connect(user="gateway")) as session, session.cursor() as cursor:
        cursor.copy_expert("COPY probe (k, code) FROM STDIN", io.StringIO(f"{key_on(cluster, 2)}\tSELECT set_config('app.x', 'copied', false)\n"))
        assert ok(session, "SHOW app.x") == [("copied",)]


@pytest.mark.slow
def test_shipped_statements_are_not_listed(cluster):
    key = key_on(cluster, 2)
    listing = "SELECT string_agg(statement, ',') FROM pg_prepared_statements"
    compare(cluster, as_keeper(probe("SELECT 'secret'")), *[probe(listing)] * 3, probe(listing, "at_commit"),
            probe("SELECT attempt('SELECT 1 / count(*) FROM pg_prepared_statement()')"), probe("SELECT 1 / count(*) FROM pg_prepared_statements", keys=key),
            "BEGIN", probe(f"DECLARE c CURSOR FOR {listing}; SELECT 1", keys=key), probe("FETCH c", keys=key), "COMMIT",
            probe("PREPARE own AS SELECT 1; SELECT 1", keys=key), probe(listing, keys=key), failures=1)


def test_security_definer_is_confined(cluster):
    """Deferred triggers do not inherit the role of the last statement, and code below the function cannot leave it."""
    compare(cluster, "BEGIN", probe(WHO, "at_commit"), as_keeper(probe(WHO)), "COMMIT",
            "BEGIN", probe(WHO, "at_commit"), as_keeper(probe(WHO)), "SET CONSTRAINTS ALL IMMEDIATE", "COMMIT",
            as_keeper(probe(WHO, "at_commit")), as_keeper(probe("SELECT attempt('RESET ROLE')")),
            "BEGIN", "SAVEPOINT s", as_keeper(probe(WHO)), probe("SET LOCAL ROLE clerk; SELECT 1"), "ROLLBACK TO s", probe(WHO), "COMMIT")


def test_a_client_cannot_pose_as_a_coordinator(cluster):
    secret = json.loads((cluster.servers[0].data / "orochi_cluster/member.json").read_text())["secret"]

    def answer(session, node, key=secret):
        ok(session, control("Hello"))
        challenge = f"challenge {node} {session.get_parameter_status('orochi.challenge')}"
        return control({"Proof": hmac.new(key.encode(), challenge.encode(), "sha256").hexdigest()})

    member, client = cluster.connect(user="gateway"), cluster.connect(user="gateway")
    recorded = answer(member, 1)
    ok(member, recorded)
    assert sqlstate(client, recorded) == "28000"
    ok(client, control("Hello"))
    assert sqlstate(client, recorded) == sqlstate(client, answer(client, 2)) == sqlstate(client, answer(client, 1, "guess")) == "28000"
    assert sqlstate(client, BECOME_SUPERUSER) == "42501"
    assert ok(client, WHO) == [("gateway gateway none off",)]
    (backend,), = ok(client, on_node_2("SELECT pg_backend_pid()"))
    assert cluster.query(f"""SELECT usename, rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication OR rolbypassrls
        FROM pg_stat_activity JOIN pg_roles ON oid = usesysid WHERE pid = {backend}""", node=2) == [("orochi_node", "f")]


def test_only_coordinators_write_a_part(cluster):
    version = cluster.scalar("SELECT map_version FROM orochi.raft_node_status()")
    session, part = cluster.connect(user="gateway"), f"probe AS orochi_part_{version}_0"
    ok(session, f"CREATE TEMP VIEW disguised AS SELECT * FROM {part}")
    assert sqlstate(session, "DELETE FROM disguised") == "42501"
    for statement in (f"DELETE FROM {part}", f"WITH gone AS (UPDATE {part} SET result = '') SELECT", f"INSERT INTO {part} VALUES (1)",
                      "SELECT orochi_internal.run_here('TRUNCATE probe', 'public')"):
        for form in (statement, on_node_2(statement), *(probe(f"{statement}; SELECT 1", keys=key_on(cluster, node)) for node in (1, 2))):
            assert sqlstate(session, form) == "42501", form
    copy = f"COPY probe (k) FROM STDIN (orochi_part '{version}')"
    assert sqlstate(session, on_node_2(copy)) == "42501"
    with pytest.raises(errors.InsufficientPrivilege):
        session.cursor().copy_expert(copy, io.StringIO())


def test_password_per_role(cluster):
    """A node whose pg_hba.conf does not admit the cluster role is reached with the client's own login."""
    first, second, _ = cluster.servers
    try:
        second.admit("postgres,gateway")
        second.reload()
        process.wait_until(lambda: sqlstate(cluster.connect(user="gateway"), "TABLE notes") == "08006", 30, "the cluster role is rejected")
        first.store_passwords("postgres", "gateway")
        compare(cluster, "SET ROLE clerk", "UPDATE notes SET n = n + 1", "TABLE notes", "TABLE my_vault", as_keeper(probe(WHO)))
    finally:
        first.store_passwords("postgres")
        second.admit("all")
        second.restart()


def test_replacing_the_secret(cluster):
    for server in cluster.servers:
        file = server.data / "orochi_cluster/secret"
        file.write_text("a new secret of sufficient length\n")
        process.give_away(file)
        assert sqlstate(cluster.connect(), "TABLE notes") == (None if server is cluster.servers[-1] else "28000")
    cluster.query("SET orochi.enable_ddl_propagation = off; REVOKE CONNECT ON DATABASE postgres FROM PUBLIC", node=2)
    process.wait_until(lambda: not sqlstate(cluster.connect(user="gateway"), "TABLE notes"), 30, "the cluster role can log in again", 0.2)
    cluster.query("SET orochi.enable_ddl_propagation = off; GRANT CONNECT ON DATABASE postgres TO PUBLIC", node=2)


def test_parallel_workers_have_the_clients_identity(cluster):
    force = "force_parallel_mode" if cluster.servers[0].installation.major == 15 else "debug_parallel_query"
    compare(cluster, "SET ROLE clerk", as_keeper(probe(f"SET LOCAL {force} = on; {WHO}", keys=key_on(cluster, 2))))


def serializable(cluster, *nodes):
    sessions = [cluster.connect(node) for node in nodes]
    for session in sessions:
        ok(session, "SET default_transaction_isolation = serializable")
    return sessions


@pytest.mark.parametrize("coordinators", [(1, 1), (1, 2), (3, 3), (2, 3)])
def test_serializable_prevents_write_skew(cluster, coordinators):
    sessions, keys = serializable(cluster, *coordinators), (key_on(cluster, 1), key_on(cluster, 2))
    for session, key in zip(sessions, keys, strict=True):
        ok(session, f"BEGIN; SELECT v FROM balance WHERE k = {key}")
    for session, key in zip(sessions, reversed(keys), strict=True):
        ok(session, f"UPDATE balance SET v = v - 1 WHERE k = {key}")
    assert [sqlstate(session, "COMMIT") for session in sessions] == [None, "40001"]
    ok(sessions[1], f"SELECT sum(v) FROM balance; UPDATE balance SET v = v - 1 WHERE k = {keys[0]}")


@pytest.mark.parametrize(("consistent_reads", "seen", "outcomes"), [("on", [0, 1], [None, None]), ("off", [1, 1], [None, "40001"])], ids=["on", "off"])
def test_serializable_readers_agree_on_the_order_of_writes(cluster, consistent_reads, seen, outcomes):
    """With independent snapshots, each reader sees only one of the writes, and certification fails."""
    *readers, writer = serializable(cluster, 3, 3, 3)
    keys, before = (key_on(cluster, 1), key_on(cluster, 2)), {}
    for reader, key in zip(readers, keys, strict=True):
        (before[key],), = ok(reader, f"BEGIN READ ONLY; SET LOCAL orochi.consistent_reads = {consistent_reads}; SELECT v FROM balance WHERE k = {key}")
        ok(writer, f"UPDATE balance SET v = v + 1 WHERE k = {key}")
    for reader, key, increase in zip(readers, reversed(keys), seen, strict=True):
        assert ok(reader, f"SELECT v - {before[key]} FROM balance WHERE k = {key}") == [(str(increase),)]
    assert [sqlstate(reader, "COMMIT") for reader in readers] == outcomes


def test_serializable_on_one_node_is_not_certified(cluster):
    sessions = serializable(cluster, 1, 1)
    for session in sessions:
        ok(session, f"BEGIN; INSERT INTO probe VALUES ({key_on(cluster, 2)})")
    assert [sqlstate(session, "COMMIT") for session in sessions] == [None, None]


def test_concurrent_serializable_withdrawals(cluster):
    """Each withdrawal sees a different total, as in a serial history."""
    cluster.query("UPDATE balance SET v = 1")
    totals, states = [], set()

    def withdraw(session, key):
        for _ in range(15):
            outcome = perform(session, f"UPDATE balance SET v = v - 1 WHERE k = {key}; SELECT sum(v) FROM balance")
            states.add(outcome.error and outcome.error[0])
            totals.extend(int(total) for total, in outcome.rows or [])

    threads = [threading.Thread(target=withdraw, args=(*serializable(cluster, node), key_on(cluster, node % 3 + 1))) for node in NODES]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert states <= {None, "40001"} and totals and sorted(totals) == list(range(30 - len(totals), 30))


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_isolation_level_after_a_remote_error(cluster, level):
    key = key_on(cluster, 2)
    update = (f"BEGIN ISOLATION LEVEL {level}", f"UPDATE balance SET v = v WHERE k = {key}", "COMMIT")
    compare(cluster, *update, f"INSERT INTO balance VALUES ({key})", *update, *update, user="postgres", failures=1)


def test_timeout_while_a_node_is_frozen(cluster):
    session, outcomes = cluster.connect(), []
    frozen = [cluster.servers[1].postmaster.pid, int(ok(session, on_node_2("SELECT pg_backend_pid()"))[0][0])]
    thread = threading.Thread(target=lambda: outcomes.append(perform_within(session, 200, "UPDATE balance SET v = v").error[0]))
    try:
        for pid in frozen:
            process.send(pid, signal.SIGSTOP)
        thread.start()
        thread.join(60)
        assert outcomes == ["57014"]
    finally:
        for pid in frozen:
            process.send(pid, signal.SIGCONT)
    ok(session, "UPDATE balance SET v = v")


@pytest.mark.skipif(settings.SIZE != "full", reason="takes 30 seconds")
def test_copy_waits_for_a_busy_node(cluster):
    """The node stops reading while it waits for a lock, for longer than it takes to detect a lost host."""
    key, holder = key_on(cluster, 2), cluster.connect(2)
    cluster.query("CREATE TABLE load (k int, id int, note text, PRIMARY KEY (k, id)); SELECT distribute('load')")
    ok(holder, f"BEGIN; INSERT INTO load VALUES ({key}, 0)")
    threading.Timer(30, holder.close).start()
    rows = "".join(f"{key}\t{number}\t{'x' * 500}\n" for number in range(40_000))
    cluster.connect().cursor().copy_expert("COPY load FROM STDIN", io.StringIO(rows))
    assert cluster.scalar("SELECT count(*) FROM load") == "40000"
