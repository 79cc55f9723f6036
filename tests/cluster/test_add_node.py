"""add_node copies everything, is atomic, and causes no errors for clients. remove_node leaves nothing behind unnoticed."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
ADD = "SELECT orochi.add_node('127.0.0.1', %s)"
TABLES = """CREATE TABLE orders (shop int, id bigserial); CREATE TABLE kinds (id serial PRIMARY KEY, uses int DEFAULT 0);
    SELECT orochi.create_distributed_table('orders', 'shop', 4), orochi.create_reference_table('kinds'); INSERT INTO kinds DEFAULT VALUES"""

PRIVILEGES = """
CREATE ROLE app LOGIN; CREATE ROLE guest LOGIN; GRANT pg_monitor TO app WITH ADMIN OPTION;
ALTER DATABASE postgres OWNER TO app; ALTER DATABASE postgres SET timezone = 'Asia/Tokyo';
ALTER ROLE guest IN DATABASE postgres SET search_path = '$user', 'a, "b'; ALTER ROLE app SET search_path = '';
REVOKE ALL ON DATABASE postgres FROM PUBLIC; GRANT CONNECT ON DATABASE postgres TO guest;
REVOKE ALL ON FUNCTION orochi.create_pipeline, pg_sleep FROM PUBLIC; REVOKE ALL ON pg_stat_activity, orochi.nodes FROM PUBLIC;
GRANT SELECT (pid) ON pg_stat_activity TO guest; REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC; GRANT SET ON PARAMETER log_statement TO app;
GRANT USAGE ON SEQUENCE orders_id_seq TO app WITH GRANT OPTION;
CREATE FUNCTION first_kind() RETURNS int RETURN (SELECT min(id) FROM kinds); ALTER TABLE orders ALTER shop SET DEFAULT first_kind();
CREATE VIEW shops AS SELECT * FROM orders; GRANT SELECT (shop) ON shops TO guest; ALTER VIEW shops ALTER shop SET DEFAULT 7; COMMENT ON VIEW shops IS 'all';
ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; ALTER DEFAULT PRIVILEGES FOR ROLE app IN SCHEMA public GRANT SELECT ON TABLES TO guest;
CREATE TABLE logins (id serial PRIMARY KEY, name text UNIQUE); INSERT INTO logins (name) VALUES ('ann'), ('bob');
CREATE TABLE payments (k int, year int, kind int REFERENCES kinds, PRIMARY KEY (k, year)) PARTITION BY LIST (year); CREATE INDEX ON payments (kind);
CREATE TABLE early_payments PARTITION OF payments FOR VALUES IN (1); CREATE TABLE payments_rest PARTITION OF payments DEFAULT;
INSERT INTO payments SELECT i, i % 3 FROM generate_series(1, 20) i;
SELECT orochi.create_distributed_table('logins', NULL), orochi.create_distributed_table('payments', 'k', 2);
CREATE TABLE readings (device int, at date); SELECT orochi.create_distributed_table('readings', 'device', 2), orochi.create_hypertable('readings', 'at');
SELECT orochi.alter_job(orochi.add_retention_policy('readings', INTERVAL '1 year'), scheduled => false);
"""


@pytest.fixture
def servers(installation):
    """Three separate servers. The first has the tables."""
    cluster = Cluster(installation)
    try:
        for server in cluster.servers:
            server.init().start().query("CREATE EXTENSION orochi")
        cluster.servers[0].psql(TABLES)
        yield cluster.servers
        assert not cluster.disasters()
    finally:
        cluster.destroy()


def describe(server):
    """Everything that PostgreSQL's own tools say about the schema and the roles, and the jobs."""
    text = server.run("pg_dump", "--schema-only", "--create", "-d", server.dsn()).stdout
    text += server.run("pg_dumpall", "--roles-only", "--no-role-passwords", "-d", server.dsn()).stdout
    jobs = set(server.query("SELECT job_id, proc, scheduled, config FROM orochi.jobs"))
    return {line for line in text.splitlines() if not line.startswith(("\\", "--"))} | jobs


def test_new_nodes_equal_the_first(servers):
    first, second, third = servers
    first.psql(PRIVILEGES)
    second.query("CREATE ROLE guest SUPERUSER; ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON TABLES TO guest")
    first.query("SELECT setval('orders_id_seq', 5000, false)")
    first.query("SELECT orochi.add_node('127.0.0.1', port) FROM unnest(%s) port", ([second.port, third.port],))
    assert describe(first) == describe(second) == describe(third)
    assert int(third.scalar("INSERT INTO orders DEFAULT VALUES RETURNING id")) >= 5000

    session = first.connect()
    third.query("""CREATE TABLE notes (k int); SELECT orochi.create_pipeline('feed', 'file', 'orders', 'json', '{"path": "/nonexistent/*.json"}');
        CREATE PROCEDURE tidy(int, jsonb) LANGUAGE sql AS ''; SELECT orochi.add_job('tidy', '1 day', scheduled => false);
        INSERT INTO orders SELECT generate_series(1, 50)""")
    refused = perform(session, "SELECT orochi.drain_node(3)")
    assert refused.error[0] == "55006" and refused.detail == "Only that node has table public.notes."
    removed = perform(session, "SELECT orochi.remove_node(3)")
    assert removed.error is None and "table public.notes" in str(removed.notices)
    assert ok(session, "SELECT nextval('orders_id_seq') > max(id) FROM orders") == [("t",)]


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["repeatable read", *settings.size([], ["read committed", "serializable"])])
def test_under_load(servers, isolation):
    """Writers use prepared statements, and take their locks in both orders."""
    stop, commits = threading.Event(), []

    def write(server, order):
        session = server.connect()
        ok(session, """PREPARE a AS INSERT INTO orders VALUES (random() * 100); PREPARE b AS INSERT INTO kinds DEFAULT VALUES;
            PREPARE c AS UPDATE kinds SET uses = uses + 1 WHERE id = 1; PREPARE d AS SELECT count(*) > 0 FROM orders""")
        while not stop.is_set():
            for statement in ("BEGIN", *(f"EXECUTE {name}" for name in order), "COMMIT"):
                ok(session, statement)
            commits.append(server)
            assert ok(session, "EXECUTE d") == [("t",)]

    with ThreadPoolExecutor(4) as pool:
        writers = []
        try:
            for server, joining in zip(servers, servers[1:], strict=False):
                writers.extend(pool.submit(write, server, order) for order in ("abc", "bac"))
                process.wait_until(lambda server=server: commits.count(server) > 12 or any(writer.done() for writer in writers), 120, "plans are cached")
                ok(server.connect(options={"default_transaction_isolation": isolation.replace(" ", r"\\ ")}), ADD, (joining.port,))
            before = len(commits)
            process.wait_until(lambda: len(commits) > before + 8 or any(writer.done() for writer in writers), 120, "writes reach all nodes")
            copies = "SELECT count(*), sum(uses) FROM kinds"
            session = servers[0].connect()
            ok(session, "BEGIN ISOLATION LEVEL REPEATABLE READ")
            assert ok(session, copies) == ok(session, "SELECT result[1], result[2] FROM orochi.run_on_nodes(%s, '{3}')", (copies,))
            session.close()
            servers[0].query("SELECT orochi.remove_node(3)")
        finally:
            stop.set()
        for writer in writers:
            writer.result()
    for server in servers[:2]:
        assert server.query("SELECT count(*) - 1, sum(uses), (SELECT count(DISTINCT id) FROM orders) FROM kinds") == [(str(len(commits)),) * 3]


@pytest.mark.slow
def test_interrupted(servers):
    first, second, _ = servers
    session, blocker = first.connect(), second.connect()
    ok(session, "CREATE TABLE shops (id int PRIMARY KEY); ALTER TABLE orders ADD FOREIGN KEY (shop) REFERENCES shops")
    assert "orders_shop_fkey" in perform(session, ADD, (second.port,)).error[2]
    ok(session, "DROP TABLE shops CASCADE")
    ok(blocker, "CREATE TABLE kinds ()")
    assert perform(session, ADD, (second.port,)).error[0] == "42P07"
    ok(blocker, "DROP TABLE kinds")
    assert not ok(blocker, "SELECT FROM orochi.health() WHERE detail LIKE '%was removed%'")

    # The copy waits for the outcome of this table.
    ok(blocker, "BEGIN; CREATE TABLE kinds ()")
    is_waiting = "SELECT FROM pg_locks WHERE locktype = 'transactionid' AND NOT granted"
    for interrupt in (session.cancel, first.crash):
        with ThreadPoolExecutor() as pool:
            adding = pool.submit(ok, session, ADD, (second.port,))
            process.wait_until(lambda adding=adding: second.query(is_waiting) or adding.done() and adding.result(), 120, "the copy has begun")
            interrupt()
            assert adding.exception()
        if not first.running():
            first.start()
            process.wait_until(lambda: first.scalar("SELECT count(*) FROM orochi.nodes") == "1", 120, "the abandoned node leaves")
        first.query("INSERT INTO kinds DEFAULT VALUES")
        assert second.scalar("SELECT to_regclass('orders')") is None
    ok(blocker, "ROLLBACK")
    first.query(ADD, (second.port,))
    assert second.scalar("SELECT count(*) FROM kinds") == "3"


@pytest.mark.slow
def test_node_from_an_older_backup(servers, copies):
    first, second, third = servers
    first.psql("""ALTER TABLE orders ADD kind int DEFAULT 1 REFERENCES kinds ON DELETE CASCADE; INSERT INTO kinds DEFAULT VALUES; CREATE ROLE app""")
    for server in (second, third):
        first.query(ADD, (server.port,))
    first.query("ALTER ROLE app PASSWORD 'salted on each node'")
    copies.append(copy := third.backup("copy"))
    third.psql("""INSERT INTO orders SELECT generate_series(1, 100); DELETE FROM kinds WHERE id = 2; INSERT INTO kinds SELECT FROM generate_series(1, 1500);
        CREATE INDEX by_id ON orders (id); CREATE TYPE mood AS ENUM ()""")
    third.crash()
    outcome = perform(copy.start().connect(), "SELECT orochi.resume_node()")
    differences = [notice for notice in outcome.notices if " node 1" in notice or "could not" in notice]
    assert len(differences) == 2 and "CREATE INDEX by_id" in differences[0] and "type public.mood exists on node 1" in differences[1], outcome
    copy.query("INSERT INTO kinds DEFAULT VALUES")
    assert copy.query("TABLE kinds ORDER BY id") == first.query("TABLE kinds ORDER BY id")
    assert copy.scalar("SELECT nextval('orders_id_seq') > max(id) FROM orders") == "t"
