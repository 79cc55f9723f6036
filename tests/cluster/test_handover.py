"""Sessions take over each other's connections to other nodes, and nothing else. With SCRAM, with and without TLS."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from harness import process, scratch, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]

#: A row of `probe` evaluates `code` in a trigger on its node.
SCHEMA = """
CREATE TABLE probe (k int, code text, result text); CREATE TABLE notes (k int PRIMARY KEY, owner name, n int DEFAULT 0, id serial);
SELECT distribute('probe'), distribute('notes');
CREATE FUNCTION evaluate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE new.code INTO new.result; RETURN new; END';
CREATE TRIGGER evaluate BEFORE INSERT ON probe FOR EACH ROW EXECUTE FUNCTION evaluate();
CREATE FUNCTION folded() RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN current_user; END';
CREATE FUNCTION cached() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN folded(); END';
INSERT INTO notes SELECT k, ('{ann,bob}'::name[])[k % 2 + 1] FROM generate_series(1, 30) k;
ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON notes USING (owner = current_user);
GRANT ALL ON probe, notes, notes_id_seq TO PUBLIC;
"""
#: By itself, the function returns the client's.
OWN_PROCESS = "SELECT min(pid) FROM pg_locks WHERE pid = pg_backend_pid()"


@pytest.fixture(name="cluster", scope="module", params=["plain", "tls"])
def one_connection(installation, request):
    """The first server also has the database `plain`, with the same tables undistributed."""
    with scratch.directory("tls") as root, pytest.MonkeyPatch.context() as patch:
        config = {"orochi.max_node_connections": 1, "statement_timeout": "60s"}
        if request.param == "tls":
            process.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-keyout", "key", "-out", "crt"], root)
            config |= {"ssl": "on", "ssl_cert_file": root / "crt", "ssl_key_file": root / "key"}
            environment = {**process.environment(), "HOME": str(root), "PGSSLMODE": "verify-ca", "PGSSLROOTCERT": str(root / "crt")}
            patch.setattr(process, "environment", lambda: environment)
        cluster = Cluster(installation, size=2, scram=True, config=config)
        try:
            first = cluster.start().servers[0]
            cluster.query("CREATE ROLE ann LOGIN PASSWORD 'ann-password'; CREATE ROLE bob LOGIN PASSWORD 'bob-password'")
            first.query("CREATE DATABASE plain TEMPLATE template0")
            for database, body in (("postgres", "PERFORM orochi.create_distributed_table($1, ''k'', 4);"), ("plain", "")):
                first.psql(f"CREATE FUNCTION distribute(regclass) RETURNS void LANGUAGE plpgsql AS 'BEGIN {body} END'; {SCHEMA}", database)
            cluster.keys = dict(cluster.query("""SELECT s.node::text, min(k) FROM generate_series(1, 30) k, orochi.shards s
                WHERE s.table_name = 'probe'::regclass AND s.shard = orochi.get_shard_for_value('probe', k) GROUP BY 1"""))
            yield cluster
            assert not cluster.disasters()
        finally:
            cluster.destroy()


@pytest.fixture(name="connect")
def sessions(cluster):
    with ExitStack() as stack:
        yield lambda user="postgres", database="postgres", node=1: stack.enter_context(closing(cluster.servers[node - 1].connect(database, user=user)))


def remotely(cluster, code):
    return f"INSERT INTO probe VALUES ({cluster.keys['2']}, $code${code}$code$) RETURNING result"


def participant(cluster, session):
    return ok(session, remotely(cluster, OWN_PROCESS))[0][0]


def successor(cluster, connect):
    """A session with a connection that another one has opened, and its participant."""
    pid, session = participant(cluster, connect()), connect()
    assert participant(cluster, session) == pid
    return session, pid


def await_queue(cluster, is_empty=False):
    process.wait_until(lambda: any(cluster.servers[0].data.glob("base/pgsql_tmp/*.inbox")) != is_empty, 60, "the queue changes")


@pytest.mark.gate
@pytest.mark.slow(unless="^plain")
def test_roles_share_a_participant_and_its_plans(cluster, connect):
    pairs, pids = [(connect(user), connect(user, "plain")) for user in ("postgres", "ann", "bob")], set()
    for pair in pairs:
        for session in pair:
            ok(session, "PREPARE owners AS SELECT k, owner FROM notes ORDER BY k")
    for session, plain in pairs * 8:
        assert ok(session, "EXECUTE owners") == ok(plain, "EXECUTE owners")
        pids |= {link.split()[2] for (link,) in ok(pairs[0][0], "SELECT orochi_internal.links()") if link.startswith(f"{session.get_backend_pid()} ")}
    (pid,) = pids
    assert cluster.scalar(f"SELECT count(*) FROM pg_stat_ssl WHERE pid = {pid} AND ssl = current_setting('ssl')::bool", node=2) == "1"


@pytest.mark.gate
@pytest.mark.slow(unless="^plain")
@pytest.mark.parametrize(("change", "observation", "is_reused"), [
    ("SET ROLE bob", "SELECT concat(session_user, current_user, current_setting('is_superuser'))", True),
    ("SELECT 1", "SET ROLE postgres; SELECT 1", True),
    ("SET log_temp_files = 7; SET work_mem = 777", "SELECT current_setting('log_temp_files') || current_setting('work_mem')", True),
    ("SELECT cached()", "SELECT cached()", True),
    ("SELECT setseed(0.5)", "SELECT random() = (SELECT random() FROM setseed(0.5))", True),
    ("SET orochi.advisory_lock_scope = node; SELECT pg_advisory_lock(7)", "SELECT pg_advisory_unlock(7)", True),
    ("SELECT 1", "SELECT count(*) FROM pg_prepared_statements", True),
    ("SELECT nextval('notes_id_seq')", "SELECT lastval()", True),
    ("SET app.tenant = 'one'", "SELECT current_setting('app.tenant', true)", False),
    ("CREATE TEMP TABLE mine ()", "SELECT to_regclass('mine')", False),
    ("PREPARE mine AS SELECT 1", "EXECUTE mine", False),
    ("DECLARE mine CURSOR WITH HOLD FOR SELECT 1", "FETCH mine", False),
    ("LISTEN mine", "SELECT 1", False),
])
def test_no_state_is_inherited(cluster, connect, change, observation, is_reused):
    outcomes = []
    for database in ("postgres", "plain"):
        first, second = connect(database=database), connect("ann", database)
        [(pid,)] = ok(first, remotely(cluster, f"{change}; {OWN_PROCESS}"))
        ok(second, "SET orochi.advisory_lock_scope = node")
        outcome = perform(second, remotely(cluster, observation))
        outcomes.append((outcome.rows, outcome.error and outcome.error[0]))
        assert database == "plain" or (participant(cluster, second) == pid) == is_reused
    assert outcomes[0] == outcomes[1]


@pytest.mark.gate
@pytest.mark.slow(unless="^plain")
def test_tenants_share_a_participant(cluster, connect):
    tenants, pids = {name: connect("ann") for name in ("one", "two", "")}, set()
    for name, session in tenants.items():
        ok(session, f"SET app.tenant = '{name}'" if name else "RESET app.tenant")
    for name, session in list(tenants.items()) * 2:
        assert ok(session, remotely(cluster, "SELECT current_setting('app.tenant')")) == [(name,)]
        pids.add(participant(cluster, session))
    assert len(pids) == 1


def test_client_address_and_system_user(cluster, connect):
    queries = ["SELECT concat(inet_client_addr(), ' ', inet_client_port())"] + ["SELECT system_user"] * (cluster.servers[0].installation.major > 15)
    for query in queries:
        for session in [connect("ann"), connect("bob")] * 2:
            assert ok(session, remotely(cluster, query)) == ok(session, query)


def test_cancel(cluster, connect):
    session, pid = successor(cluster, connect)
    assert perform(session, f"SET statement_timeout = 500; {remotely(cluster, 'SELECT pg_sleep(600)')}").error[0] == "57014"
    assert participant(cluster, session) == pid


def test_deadlock(cluster, connect):
    pair = successor(cluster, connect)[0], connect(node=2)
    updates = [f"UPDATE notes SET n = n WHERE k = {cluster.keys[node]}" for node in "12"]
    for session, update in zip(pair, updates, strict=True):
        ok(session, f"BEGIN; {update}")
    with ThreadPoolExecutor() as pool:
        assert {outcome.error and outcome.error[0] for outcome in pool.map(perform, pair, reversed(updates))} == {None, "40P01"}


@pytest.mark.parametrize("node", [1, 2])
def test_either_node_can_disable_handover(cluster, connect, node):
    def switch(value):
        cluster.servers[node - 1].configure({"orochi.enable_connection_handover": value})
        cluster.servers[node - 1].reload()
        process.wait_until(lambda: cluster.scalar("SHOW orochi.enable_connection_handover", node=node) == value, 60, "the reload")

    _, pid = successor(cluster, connect)
    try:
        switch("off")
        assert len({pid, participant(cluster, connect()), participant(cluster, connect())}) == 3
    finally:
        switch("on")
    successor(cluster, connect)


def test_node_restarts(cluster, connect):
    _, pid = successor(cluster, connect)
    cluster.servers[1].restart()
    assert participant(cluster, connect()) != pid


def test_waiting_session_is_terminated(cluster, connect):
    (holder, pid), victim = successor(cluster, connect), connect()
    ok(holder, "BEGIN; TABLE notes")
    terminate = f"SELECT pg_terminate_backend({victim.get_backend_pid()})"
    with ThreadPoolExecutor() as pool:
        pool.submit(perform, victim, "TABLE notes")
        await_queue(cluster)
        cluster.query(terminate)
    await_queue(cluster, is_empty=True)
    ok(holder, "COMMIT")
    assert participant(cluster, connect()) == pid


def test_concurrent_writers_that_give_up(cluster, connect):
    def work(number):
        session = connect()
        ok(session, f"SET lock_timeout = {number % 2 * 20}")
        outcomes = [perform(session, f"UPDATE notes SET n = n + 1 WHERE k = {cluster.keys['2']}") for _ in range(40)]
        session.close()
        assert {outcome.error[0] for outcome in outcomes if outcome.error} <= {"55P03"}
        return sum(not outcome.error for outcome in outcomes)

    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(work, range(8))) == int(cluster.scalar("SELECT sum(n) FROM notes"))
