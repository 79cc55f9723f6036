"""The client's session, its transaction ID and the OIDs of tables mean the same through every node, or their use is refused."""

import io
import re
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

ROOT = Path(__file__).resolve().parents[2]
#: The single-shard tables are on node 1.
SCHEMA = """
CREATE ROLE ann LOGIN; SET orochi.default_table_type = single_shard;
CREATE TABLE probe (code text, result text, pid int DEFAULT pg_backend_pid()); GRANT ALL ON probe TO ann;
CREATE FUNCTION evaluate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE new.code INTO new.result; RETURN new; END';
CREATE TRIGGER evaluate BEFORE INSERT ON probe FOR EACH ROW EXECUTE FUNCTION evaluate();
CREATE TABLE outbox (k int UNIQUE, tx xid8 DEFAULT pg_current_xact_id(), stamp bigint); GRANT ALL ON outbox TO ann;
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.stamp := txid_current(); RETURN new; END';
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TABLE jobs (k int); INSERT INTO jobs VALUES (42); CREATE TABLE history (relid oid, name regclass);
RESET orochi.default_table_type;
CREATE FUNCTION inlined_pid() RETURNS int STABLE LANGUAGE sql AS 'SELECT pg_backend_pid()';
CREATE FUNCTION horizon() RETURNS xid8 STABLE RETURN pg_snapshot_xmin(pg_current_snapshot());
CREATE FUNCTION with_clause() RETURNS int LANGUAGE sql SET app.fresh = 'x' AS 'SELECT 1';
CREATE FUNCTION emit() RETURNS void LANGUAGE plpgsql AS 'DECLARE own xid8 := pg_current_xact_id(); BEGIN INSERT INTO outbox VALUES (NULL, own); END';
CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS
    'DECLARE r history := ROW(TG_RELID, TG_RELID); BEGIN INSERT INTO history VALUES (r.*); INSERT INTO history VALUES (TG_RELID, TG_RELID); RETURN NULL; END';
CREATE TABLE spread (LIKE outbox INCLUDING DEFAULTS); SELECT orochi.create_distributed_table('spread', 'k', 4);
CREATE TRIGGER stamp BEFORE INSERT ON spread FOR EACH ROW EXECUTE FUNCTION stamp();
"""


@pytest.fixture(name="cluster", scope="module")
def two_nodes(installation):
    cluster = Cluster(installation, size=2, config={"statement_timeout": "60s"})
    try:
        cluster.start().query("CREATE TEMP TABLE shifts_oids (a text PRIMARY KEY, b text UNIQUE)")
        cluster.query(SCHEMA)
        cluster.query("DO 'BEGIN FOR i IN 1..2000 LOOP PERFORM txid_current(); ROLLBACK; END LOOP; END'")
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture(name="connect")
def sessions(cluster):
    with ExitStack() as stack:
        yield lambda node=2, user="postgres": stack.enter_context(closing(cluster.connect(node, user=user)))
    cluster.query("DELETE FROM outbox; DELETE FROM spread; DELETE FROM probe; DELETE FROM history")


def remotely(code):
    return f"INSERT INTO probe VALUES ($code${code}$code$) RETURNING result"


def value(session, statement, parameters=None):
    return ok(session, statement, parameters)[0][0]


def is_refused(session, statement):
    return (perform(session, statement).error or [None])[0] == "0A000"


def test_every_mutable_builtin_is_classified(cluster):
    lines = (ROOT / "tests/cluster/builtin_functions.txt").read_text(encoding="utf-8").splitlines()
    listed = re.compile("|".join(word for line in lines if not line.startswith("#") for word in line.split()))
    code = "".join((ROOT / "src/cluster/session" / name).read_text(encoding="utf-8") for name in ("redirect/builtins.rs", "backend_state/functions.rs"))
    names = cluster.query("""SELECT DISTINCT proname FROM pg_proc WHERE oid < 10000 AND provolatile <> 'i' AND 'internal'::regtype <> ALL (proargtypes)
        AND prorettype <> 'trigger'::regtype AND NOT EXISTS (SELECT FROM pg_type WHERE pg_proc.oid IN (typinput, typoutput, typsend))
        AND oid NOT IN (SELECT oprcode::oid FROM pg_operator UNION SELECT castfunc FROM pg_cast UNION SELECT amproc::oid FROM pg_amproc)""")
    assert len(names) > 300
    redirected = re.findall(r'c"(\w+)', code)
    assert not [name for name, in names if not listed.fullmatch(name) and name not in redirected]


def test_trigger_sees_the_client(connect):
    session = connect(user="ann")
    calls = """ROW(pg_backend_pid(), inlined_pid(), (SELECT * FROM pg_backend_pid()), inet_client_addr(), inet_client_port(),
        inet_server_addr(), inet_server_port(), pg_client_encoding(), current_setting('statement_timeout'), current_setting('Client_Min_Messages', true),
        session_user, current_schemas(true))::text"""
    for change in ("SELECT", "SET statement_timeout = '77s'; SET client_min_messages = error; SET client_encoding = LATIN1", "RESET ALL"):
        ok(session, change)
        assert ok(session, remotely(f"SELECT {calls}")) == ok(session, f"SELECT {calls}")
    for comment in ("first", "it's \\ \"ü\"", "long" * 10000, "last"):
        statement = remotely("SELECT current_query()") + f" -- {comment}"
        assert value(session, statement) == statement


@pytest.mark.slow
def test_copy_policies_and_delegated_calls_see_the_client(cluster, connect):
    session, copy = connect(), "COPY probe (code) FROM STDIN"
    session.cursor().copy_expert(copy, io.StringIO("SELECT current_query()\n" * 3))
    assert ok(session, "SELECT DISTINCT result, pid = pg_backend_pid() FROM probe") == [(copy, "t")]
    ok(session, """BEGIN; CREATE TABLE logins (pid int); SELECT orochi.create_distributed_table('logins', 'pid', 4); GRANT SELECT ON logins TO ann;
        INSERT INTO logins SELECT pg_backend_pid() + generate_series(-50, 50);
        CREATE FUNCTION whoami() RETURNS text LANGUAGE sql AS 'SELECT pid || current_query() FROM logins WHERE pid = pg_backend_pid()';
        SELECT orochi.create_distributed_function('whoami()', colocate_with => 'probe');
        ALTER TABLE logins ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON logins USING (abs(pid - pg_backend_pid()) < 10); SET LOCAL ROLE ann""")
    assert value(session, "SELECT whoami()") == f"{session.get_backend_pid()}SELECT whoami()"
    assert ok(session, "SELECT count(*), sum(pid - pg_backend_pid()) FROM logins") == [("19", "0")]
    assert value(connect(), "SELECT result[1] FROM orochi.run_on_nodes('SELECT inet_server_port()')") == cluster.scalar("SHOW port")


@pytest.mark.slow
def test_all_settings_match(connect):
    session = connect()
    show = """SELECT string_agg(name || '=' || current_setting(name, true), E'\\n' ORDER BY name) FROM pg_settings WHERE context IN ('user', 'superuser')"""
    for change in ("LOAD 'plpgsql'", "SET DateStyle = German; SET random_page_cost = 1.23456789; SET idle_session_timeout = '1h'; SET geqo = off", "RESET ALL"):
        ok(session, change)
        differences = set(value(session, remotely(show)).splitlines()) - set(value(session, show).splitlines())
        assert differences <= {"extra_float_digits=3"}


@pytest.mark.slow
def test_deferred_and_nested_triggers_see_the_client(connect):
    session = connect(1)
    ok(session, """CREATE FUNCTION late() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            INSERT INTO probe VALUES (format('SELECT %L || current_query()', current_query())); RETURN NULL; END$$;
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON spread INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION late()""")
    for client in (session, connect()):
        ok(client, "BEGIN; DELETE FROM probe; INSERT INTO spread SELECT generate_series(1, 10)")
        ok(client, "COMMIT")
        assert ok(client, "SELECT result, pid = pg_backend_pid() FROM probe") == [("COMMIT" * 2, "t")] * 10
    ok(session, "DROP FUNCTION late CASCADE")


@pytest.mark.slow
def test_state_of_one_server_is_refused(connect):
    session = connect()
    for code in ("SELECT pg_listening_channels()", "SELECT pg_export_snapshot()", "SELECT name FROM pg_cursors", "SELECT pg_cancel_backend(0)",
                 "SELECT usename FROM pg_stat_activity WHERE pid = pg_backend_pid()"):
        assert is_refused(session, remotely(code)), code
        ok(session, code)
    assert value(session, remotely("SELECT count(*) > 0 FROM pg_locks WHERE pid = pg_backend_pid()")) == "true"
    assert perform(session, "SELECT orochi_internal.redirected_stable('pg_backend_pid', NULL::text, 0, NULL)").error[0] == "22023"


DEFINITIONS = {
    "local": "BEGIN; SET LOCAL app.fresh = 1; COMMIT", "rollback": "BEGIN; SET app.fresh = 1; ROLLBACK", "reset": "RESET app.fresh",
    "computed": "SELECT set_config('app.' || 'fresh', 'x', true)", "null": "SELECT set_config('app.fresh', NULL, true)",
    "savepoint": "BEGIN; SAVEPOINT s; SELECT set_config('app.' || 'fresh', 'x', true); ROLLBACK TO s", "clause": "SELECT with_clause()",
}


@pytest.mark.slow(unless="computed")
@pytest.mark.parametrize("form", DEFINITIONS)
def test_empty_custom_setting(connect, form):
    session, show = connect(), "SELECT current_setting('app.fresh', true)"
    assert value(session, remotely(show)) is None
    ok(session, DEFINITIONS[form])
    assert value(session, remotely(show)) == value(session, show) == ""


def test_one_ascending_transaction_id(connect):
    clients, previous = [connect(1), connect()], 0
    for session in clients * 2:
        ok(session, "BEGIN; DELETE FROM outbox; SAVEPOINT s")
        own = value(session, "SELECT txid_current()")
        ok(session, "ROLLBACK TO s; INSERT INTO outbox VALUES (1), (2); INSERT INTO outbox SELECT generate_series(3, 4); SELECT emit()")
        ok(session, "UPDATE outbox SET tx = DEFAULT WHERE k = 1; INSERT INTO outbox VALUES (2) ON CONFLICT (k) DO UPDATE SET tx = pg_current_xact_id()")
        session.cursor().copy_expert("COPY outbox (k) FROM STDIN", io.StringIO("5\n6\n"))
        assert ok(session, "SELECT DISTINCT tx, stamp, pg_xact_status(tx), txid_current_if_assigned() FROM outbox") == [(own, own, "in progress", own)]
        ok(session, "COMMIT")
        assert int(own) > previous
        assert [value(other, f"SELECT txid_status({own})") for other in clients] == ["committed"] * 2
        previous = int(own)


@pytest.mark.slow(unless="committed")
@pytest.mark.parametrize("isolation", ["read committed", "repeatable read"], ids=["committed", "repeatable"])
def test_outbox_reader_waits_for_open_transactions(connect, isolation):
    slow, reader = connect(), connect(user="ann")
    ok(reader, f"SET default_transaction_isolation = '{isolation}'")
    pending = value(slow, "BEGIN; INSERT INTO outbox VALUES (1) RETURNING tx")
    ok(connect(1), "INSERT INTO outbox VALUES (2)")
    for bound in ("pg_snapshot_xmin(pg_current_snapshot())", "horizon()", "(SELECT pg_snapshot_xmin(s) FROM pg_current_snapshot() s)"):
        assert not ok(reader, f"SELECT FROM outbox WHERE tx < {bound}")
        assert 0 <= int(pending) - int(value(reader, f"SELECT {bound} FROM outbox")) < 100
    visible = f"""SELECT count(*), bool_and(pg_visible_in_snapshot(tx, pg_current_snapshot())),
        pg_visible_in_snapshot('{pending}', pg_current_snapshot()) FROM outbox"""
    ok(reader, f"BEGIN; DECLARE early CURSOR FOR {visible}")
    ok(slow, "COMMIT")
    assert ok(reader, "FETCH early") == [("1", "t", "f")]
    assert ok(reader, f"COMMIT; {visible}") == [("2", "t", "t")]


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 2])
def test_transaction_ids_of_sharded_tables_and_row_versions(connect, node):
    session = connect(node)
    ok(session, "BEGIN")
    session.cursor().copy_expert("COPY spread (k) FROM STDIN", io.StringIO("".join(f"{k}\n" for k in range(10))))
    ok(session, "INSERT INTO spread SELECT generate_series(1, 10); UPDATE jobs SET k = k")
    assert ok(session, "SELECT DISTINCT tx, stamp FROM spread") == ok(session, "SELECT txid_current(), txid_current()")
    assert ok(session, "SELECT xmin = pg_current_xact_id()::xid, age(xmin) FROM jobs") == [("t", "0")]
    ok(session, "COMMIT")
    assert is_refused(session, "SELECT FROM spread WHERE tx < pg_snapshot_xmin(pg_current_snapshot())")
    assert is_refused(session, "UPDATE spread SET stamp = 0 RETURNING xmin = pg_current_xact_id()::xid")
    assert is_refused(session, "SELECT orochi.move_shard('outbox', 0, 2)")


@pytest.mark.slow
def test_local_transaction_ids(connect):
    session = connect()
    assert value(session, "SELECT txid_current_if_assigned()") is None
    ok(session, "PREPARE put AS INSERT INTO outbox VALUES (1, $1)")
    assert is_refused(session, "EXECUTE put(pg_current_xact_id())")
    ok(session, "BEGIN; CREATE TABLE here (tx xid8 DEFAULT pg_current_xact_id(), stamp bigint)")
    ok(session, "CREATE TRIGGER stamp BEFORE INSERT ON here FOR EACH ROW EXECUTE FUNCTION stamp()")
    own = value(session, "INSERT INTO here DEFAULT VALUES RETURNING xmin")
    assert ok(session, "SELECT tx, stamp FROM here") == [(own, own)]
    assert value(session, "SELECT txid_current()") == own
    ok(session, f"INSERT INTO outbox VALUES (1, '{own}')")
    assert is_refused(session, "COMMIT")
    for query in ("SELECT txid_current() FROM pg_database", "SELECT txid_current() WHERE NOT pg_is_in_recovery()",
                  "SET orochi.identifier_scope = node; SELECT txid_current()"):
        assert 0 < int(value(session, query)) - int(own) < 100


KEYS = {
    "pair": "'jobs'::regclass::int, 42", "second": "42, 'jobs'::regclass::oid::int", "bigint": "'jobs'::regclass::bigint",
    "shifted": "'jobs'::regclass::bigint << 32 | 42",
    "tableoid": "(SELECT tableoid::int FROM jobs), 42", "catalog": "(SELECT oid::int FROM pg_class WHERE relname = 'outbox'), 1", "number": "{oid}, 42",
}


@pytest.mark.slow(unless="pair")
@pytest.mark.parametrize("form", KEYS)
def test_lock_keyed_by_a_table(connect, form):
    clients = [(session, value(session, "SELECT 'jobs'::regclass::oid")) for session in (connect(1), connect())]
    assert clients[0][1] != clients[1][1]
    for (holder, own), (other, theirs) in (clients, clients[::-1]):
        key, other_key = KEYS[form].format(oid=own), KEYS[form].format(oid=theirs)
        attempt = f"SELECT pg_try_advisory_xact_lock({other_key})"
        ok(holder, f"SELECT pg_advisory_lock({key}), pg_advisory_lock({key}), pg_advisory_unlock({key})")
        assert value(other, attempt) == "f"
        assert perform(other, f"SET LOCAL lock_timeout = 50; SELECT pg_advisory_lock({other_key})").error[0] == "55P03"
        assert value(holder, f"SELECT pg_advisory_unlock({key})") == value(other, attempt) == "t"
    assert not ok(clients[0][0], "SELECT FROM pg_locks WHERE locktype = 'advisory' AND objsubid <= 2")


@pytest.mark.slow
def test_other_lock_keys(connect):
    holder, other = connect(), connect()
    ok(holder, "BEGIN;" + remotely(f"SELECT pg_advisory_xact_lock({KEYS['pair']})"))
    assert ok(other, f"SELECT pg_try_advisory_lock({KEYS['pair']}), pg_try_advisory_lock('jobs'::regclass::int, 43)") == [("f", "t")]
    for key in ("'jobs'::regclass::int + 1", "'jobs'::regclass::bigint * 1000", "hashtext('jobs'::regclass::oid || ':')", "'emit'::regproc::int"):
        assert is_refused(other, f"SELECT pg_advisory_xact_lock({key})"), key
    ok(other, "SELECT pg_advisory_xact_lock(hashtext('jobs'::regclass::text), 'pg_class'::regclass::int + 1)")


def test_stored_table_oid(connect):
    owner, other = connect(1), connect()
    ok(owner, "CREATE TRIGGER remember AFTER INSERT ON spread FOR EACH ROW EXECUTE FUNCTION remember()")
    ok(other, "INSERT INTO spread SELECT generate_series(1, 10)")
    ok(owner, "DROP TRIGGER remember ON spread")
    for source in ("history WHERE relid = 'spread'::regclass", "history WHERE relid::regclass = 'spread'::regclass",
                   "history JOIN pg_class c ON c.oid = relid AND relname = 'spread'",
                   "(SELECT relid AS r FROM history) h WHERE r IN (SELECT to_regclass('spread'))",
                   "history WHERE relid IN ('jobs'::regclass, 'spread'::regclass)"):
        assert value(owner, f"SELECT count(*) FROM {source}") == "20"
        assert is_refused(other, f"SELECT count(*) FROM {source}"), source
    assert value(other, "SELECT count(*) FROM history WHERE name = 'spread'::regclass") == "20"
    assert set(ok(other, "SELECT relid::regclass FROM history")) == {("spread",)}
    assert is_refused(other, "SELECT relid::regclass, with_clause() FROM history")
    assert is_refused(other, "INSERT INTO history VALUES ('jobs'::regclass), (1)")
