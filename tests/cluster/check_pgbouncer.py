"""PgBouncer's transaction pooling in front of one server and of a cluster's nodes. Needs `pgbouncer` on PATH."""

import contextlib
import shutil
import threading

import psycopg2
import pytest

from harness import process
from harness.session import connect, ok, perform

CONFIG = """[databases]
{database} = host=127.0.0.1 port={server_port} user=postgres

[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = {size}
"""
TRANSFER = """\\set one random(1, 50)
\\set other random(51, 100)
BEGIN;
UPDATE accounts SET balance = balance - 1 WHERE id = :one;
UPDATE accounts SET balance = balance + 1 WHERE id = :other;
COMMIT;
SELECT 1 / (sum(balance) = 0)::int FROM accounts;
"""


@contextlib.contextmanager
def pooler(server, database="postgres", size=1):
    """Yields its connection string. With one server connection, all clients share a session."""
    port = process.free_port()
    file = server.root / f"pgbouncer-{port}.ini"
    file.write_text(CONFIG.format(server_port=server.port, database=database, port=port, size=size))
    with file.with_suffix(".log").open("wb") as log, process.spawn([shutil.which("pgbouncer"), file], server.root, log) as pgbouncer:
        try:
            process.wait_until(lambda: "process up" in file.with_suffix(".log").read_text(), 30, "PgBouncer starts")
            yield f"host=127.0.0.1 port={port} dbname={database} user=postgres"
        finally:
            pgbouncer.kill()


@pytest.fixture
def accounts(cluster):
    cluster.query("""CREATE TABLE accounts (id int PRIMARY KEY, balance int, author text DEFAULT current_setting('app.tenant', true));
        SELECT orochi.create_distributed_table('accounts', 'id', 6); INSERT INTO accounts SELECT generate_series(1, 100), 0;
        CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.author = current_setting('app.tenant', true); RETURN NEW; END $$;
        CREATE TRIGGER stamp BEFORE UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION stamp()""")
    yield
    cluster.query("DROP TABLE accounts; DROP FUNCTION stamp")


def test_one_server(server, database):
    with pooler(server, database) as dsn:
        first, second = connect(dsn), connect(dsn)
        ok(first, "CREATE TABLE sales AS SELECT i AS id, i % 3 AS region FROM generate_series(1, 30000) i")
        ok(second, "CREATE INDEX CONCURRENTLY ON sales USING columnstore (id, region)")
        assert "ColumnstoreScan" in str(ok(first, "EXPLAIN SELECT sum(region) FROM sales"))
        assert ok(first, "SELECT sum(region) FROM sales") == [("30000",)]

        ok(first, "CREATE TABLE copied USING columnar AS TABLE sales")
        ok(second, "BEGIN; DELETE FROM copied; ROLLBACK")
        ok(first, "DELETE FROM copied WHERE region = 1")
        ok(second, "CALL orochi.columnar_compact('copied')")
        assert ok(first, "SELECT count(*) FROM copied") == [("20000",)]

        ok(first, "CREATE TABLE readings (day date); SELECT orochi.create_hypertable('readings', 'day', INTERVAL '1 day')")
        ok(second, "INSERT INTO readings VALUES ('2025-01-01'), ('2025-01-02')")
        assert ok(first, "SELECT count(*) FROM orochi.show_local_chunks('readings')") == [("2",)]

        ok(first, "BEGIN; SET LOCAL orochi.enable_heap_scan = on; COMMIT")
        assert ok(second, "SHOW orochi.enable_heap_scan") == [("off",)]
        ok(first, "SET orochi.enable_heap_scan = on")
        assert ok(second, "SHOW orochi.enable_heap_scan") == [("on",)]
        with pytest.raises(psycopg2.OperationalError, match="unsupported startup parameter"):
            connect(f"{dsn} options=-corochi.enable_heap_scan=on")


def test_servers_need_direct_connections(make_server):
    server, other = (make_server(config={"max_slot_wal_keep_size": "1GB"}) for _ in range(2))
    server.query("CREATE EXTENSION orochi")
    with pooler(other) as dsn:
        session = server.connect()
        port = int(psycopg2.extensions.parse_dsn(dsn)["port"])
        assert "unsupported startup parameter: replication" in str(perform(session, "SELECT orochi.create_mirror('copy', %s)", (dsn,)))
        assert "unsupported startup parameter: options" in str(perform(session, "SELECT orochi.add_node('127.0.0.1', %s)", (port,)))


def test_transfers_share_the_connections_between_nodes(cluster, accounts):
    node = cluster.servers[0]
    script = node.root / "transfer.sql"
    script.write_text(TRANSFER)
    links = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'orochi_node' AND application_name = 'orochi'"
    before = int(cluster.scalar(links, node=2))
    with pooler(node, size=2) as dsn:
        for mode in "simple", "extended":
            assert "processed: 200/200" in node.run("pgbench", "-n", "-M", mode, "-c", 20, "-t", 10, "-f", script, dsn).stdout
        assert 0 < int(cluster.scalar(links, node=2)) <= before + 2
    assert cluster.query("SELECT sum(balance), sum(abs(balance)) FROM accounts", node=3) == [("0", "800")]


def test_settings_on_other_nodes(cluster, accounts):
    authors = "WITH changed AS (UPDATE accounts SET balance = 0 RETURNING author) SELECT DISTINCT coalesce(author, '') FROM changed"
    with pooler(cluster.servers[0]) as dsn:
        first, second = connect(dsn), connect(dsn)
        assert ok(first, f"BEGIN; SET LOCAL app.tenant = 'one'; {authors}") == [("one",)]
        ok(first, "COMMIT")
        assert ok(second, authors) == [("",)]
        ok(first, "SET app.tenant = 'one'")
        assert ok(second, authors) == [("one",)]


def test_advisory_locks(cluster):
    with pooler(cluster.servers[1]) as near, pooler(cluster.servers[2]) as far:
        holder, neighbor, other = connect(near), connect(near), connect(far)
        ok(holder, "BEGIN; SELECT pg_advisory_xact_lock(1)")
        assert ok(other, "SELECT pg_try_advisory_xact_lock(1)") == [("f",)]
        ok(holder, "COMMIT")
        process.wait_until(lambda: ok(other, "SELECT pg_try_advisory_xact_lock(1)") == [("t",)], 10, "the lock is free")
        # A session-level lock belongs to the pooled connection, whichever client has it.
        ok(holder, "SELECT pg_advisory_lock(2)")
        assert ok(neighbor, "SELECT pg_try_advisory_lock(2)") == [("t",)]


def test_cancellation_reaches_other_nodes(cluster, accounts):
    with pooler(cluster.servers[0]) as dsn, contextlib.closing(cluster.connect(2)) as blocker:
        key, = ok(blocker, """SELECT min(id) FROM accounts JOIN orochi.shards
            ON table_name = 'accounts'::regclass AND shard = orochi.get_shard_for_value('accounts', id) WHERE node = 2""")[0]
        update = f"UPDATE accounts SET balance = 1 WHERE id = {key}"
        ok(blocker, f"BEGIN; {update}")
        client = connect(dsn)
        waiting = "SELECT FROM pg_locks WHERE NOT granted"

        def cancel():
            process.wait_until(lambda: cluster.query(waiting, node=2), 30, "the update waits")
            client.cancel()
        canceler = threading.Thread(target=cancel)
        canceler.start()
        assert perform(client, update).error[0] == "57014"
        canceler.join()
        process.wait_until(lambda: not cluster.query(waiting, node=2), 30, "the other node stops waiting")
        ok(blocker, "ROLLBACK")
        assert ok(client, "SELECT sum(balance) FROM accounts") == [("0",)]
