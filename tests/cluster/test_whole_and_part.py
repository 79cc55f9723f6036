"""No statement or tool takes one node's part for the whole: it gives the answer of one server, or fails before any harm."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
TIMEOUT = 60
READINGS = """CREATE TABLE readings (day int NOT NULL, device int); SELECT orochi.create_distributed_table('readings', 'device', 4);
    SELECT orochi.create_hypertable('readings', 'day', 10); INSERT INTO readings SELECT i / 100, i % 100 FROM generate_series(0, 2999) i"""


@pytest.fixture(name="pair", scope="module")
def two_nodes(installation):
    config = {"wal_level": "logical", "orochi.consumer_timeout": "200ms", "wal_retrieve_retry_interval": "200ms", "max_worker_processes": 20}
    with Cluster(installation, size=2, config=config) as started:
        started.start().query(READINGS)
        yield started


@pytest.fixture(name="first")
def first_session(pair):
    with closing(pair.connect(1)) as connection:
        yield connection


@pytest.fixture(name="second")
def second_session(pair):
    with closing(pair.connect(2)) as connection:
        yield connection


@pytest.mark.parametrize("call", ["show_chunks('readings')", "tier_status('readings')", "chunks_detailed_size('readings')",
                                  "chunk_last_access('readings')", "verify_objects('readings')", "columnar_stats('readings')"])
def test_functions_of_one_node_refuse_the_table(first, call):
    outcome = perform(first, f"SELECT * FROM orochi.{call}")
    assert outcome.error[0] == "0A000" and "Node 2" in outcome.detail


def test_views_cover_all_nodes(first):
    for counted, count in [("orochi.chunks", "12"), ("orochi.local_chunks", "6"), ("orochi.show_local_chunks('readings')", "6"),
                           ("orochi.local_shards('readings')", "2")]:
        assert ok(first, f"SELECT count(*) FROM {counted}") == [(count,)], counted
    assert ok(first, "SELECT chunks FROM orochi.hypertables") == [("12",)]
    assert ok(first, "SELECT result[1] FROM orochi.run_on_nodes($$SELECT count(*) FROM orochi.show_chunks('readings')$$)") == [("6",)]
    assert perform(first, "SELECT chunk FROM orochi.chunks").error[0] == "0A000"


def test_vacuumlo(pair, first):
    """Its first statement copies the list of objects."""
    listing = "CREATE TEMP TABLE vacuum_l AS SELECT oid AS lo FROM pg_largeobject_metadata"
    ok(first, "CREATE TABLE logos (id int, image oid); SELECT orochi.create_reference_table('logos')")
    ok(first, f"{listing}; DROP TABLE vacuum_l")
    ok(first, "CREATE TABLE scans (id int, image oid); SELECT orochi.create_distributed_table('scans', 'id', 4)")
    assert perform(first, listing).error[0] == "0A000"
    ok(first, "DROP TABLE scans, logos")
    pair.query("CREATE TABLE scans (image oid)", node=2)
    assert perform(first, listing).error[0] == "0A000"
    pair.query("DROP TABLE scans", node=2)


def test_create_table_if_not_exists(first, second):
    create = "CREATE TABLE IF NOT EXISTS migrations (version int)"
    ok(first, f"BEGIN; {create}")
    with ThreadPoolExecutor() as pool:
        concurrent = pool.submit(perform, second, create)
        time.sleep(0.3)
        ok(first, "COMMIT")
        assert concurrent.result().error[0] == "42P07"
    assert perform(second, "CREATE TABLE IF NOT EXISTS migrations AS SELECT 1").error[0] == "42P07"
    ok(first, f"{create}; SELECT orochi.create_reference_table('migrations')")
    ok(second, f"{create}; DROP TABLE migrations")


def test_dump_of_a_schema(pair, first, second):
    ok(first, "CREATE SCHEMA shop; CREATE SCHEMA empty")
    ok(second, "CREATE TABLE shop.notes (note text)")
    server = pair.servers[0]
    refused = server.run("pg_dump", "--schema=shop", server.dsn(), check=False)
    assert refused.returncode != 0 and "shop.notes" in refused.stderr
    server.run("pg_dump", "--schema=empty", server.dsn())
    ok(second, "DROP TABLE shop.notes; DROP SCHEMA shop, empty")


def test_subscription_to_one_node(pair, first, make_server):
    ok(first, "CREATE PUBLICATION changes FOR TABLE readings WITH (publish_via_partition_root)")
    target = make_server(config={"wal_retrieve_retry_interval": "200ms", "max_worker_processes": 20})
    target.query("CREATE TABLE readings (day int NOT NULL, device int)")
    subscribe = "CREATE SUBSCRIPTION {0.name} CONNECTION '{1}' PUBLICATION changes"
    target.query(subscribe.format(pair.servers[0], pair.servers[0].dsn()))
    process.wait_until(lambda: "cannot copy only the rows" in target.log_text(), TIMEOUT, "the initial copy fails", 0.1)
    assert target.scalar("SELECT count(*) FROM readings") == "0"
    target.query(subscribe.format(pair.servers[1], pair.servers[1].dsn()))
    process.wait_until(lambda: target.scalar("SELECT count(*) FROM readings") == "3000", TIMEOUT, "all rows arrive", 0.1)
    for server in pair.servers:
        target.query(f"DROP SUBSCRIPTION {server.name}")
    ok(first, "DROP PUBLICATION changes")


@pytest.mark.parametrize("test", ["to_regclass('pg_temp.importing') IS NOT NULL", "EXISTS (SELECT FROM pg_class WHERE relname = 'importing')"])
def test_remote_trigger_and_temporary_table(first, test):
    ok(first, f"""BEGIN; CREATE TABLE items (k int, importing text); SELECT orochi.create_distributed_table('items', 'k', 4);
        CREATE FUNCTION is_import() RETURNS bool LANGUAGE plpgsql AS $$BEGIN RETURN {test}; END$$;
        CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN new.importing := is_import(); RETURN new; END$$;
        CREATE TRIGGER mark BEFORE INSERT ON items FOR EACH ROW EXECUTE FUNCTION mark();
        CREATE TEMP TABLE staging AS SELECT generate_series(1, 20) k; INSERT INTO items TABLE staging; CREATE TEMP TABLE importing ()""")
    assert perform(first, "INSERT INTO items TABLE staging").error[0] == "0A000"
    ok(first, "ROLLBACK")


def test_transaction_ids_are_ordered_through_all_nodes(pair, first, second):
    pair.query("SELECT orochi.run_on_nodes('SELECT txid_current()') FROM generate_series(1, 3)")
    ids = [int(ok(session, "SELECT txid_current()")[0][0]) for session in (first, second) * 5]
    assert ids == sorted(set(ids))


def test_event_trigger_sees_ddl_through_another_node(first, second):
    ok(first, """CREATE FUNCTION forbid() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE insufficient_privilege; END';
        CREATE EVENT TRIGGER forbid ON ddl_command_start WHEN TAG IN ('DROP TABLE', 'CREATE SCHEMA') EXECUTE FUNCTION forbid()""")
    for statement in ("DROP TABLE readings", "CREATE SCHEMA hidden"):
        assert perform(second, statement).error[0] == "42501"
    ok(first, "DROP EVENT TRIGGER forbid; DROP FUNCTION forbid")


def test_security_labels_reach_all_nodes(first, second):
    labels = "SELECT label FROM pg_seclabel WHERE provider = 'orochi_enum'"
    ok(first, """CREATE TYPE mood AS ENUM ('ok'); SECURITY LABEL FOR orochi_enum ON TYPE mood IS '{"ok":"fine"}'""")
    assert ok(second, labels) == [('{"ok":"fine"}',)]
    ok(second, "ALTER TYPE mood RENAME VALUE 'ok' TO 'good'")
    assert ok(first, labels) == ok(second, labels) == [('{"good":"fine"}',)]
    ok(first, "DROP TYPE mood")


def test_write_that_waits_for_a_moved_row(pair, first):
    ok(first, """CREATE TABLE accounts AS SELECT i AS tenant, i AS id, 0 AS balance FROM generate_series(1, 4) i;
        SELECT orochi.create_distributed_table('accounts', 'tenant', 4)""")
    ok(first, "BEGIN; UPDATE accounts SET tenant = tenant + 10")
    sessions = [pair.connect(1 + number % 2) for number in range(4)]
    with ThreadPoolExecutor() as pool:
        payments = [pool.submit(perform, session, f"UPDATE accounts SET balance = balance + 1 WHERE id = {number}")
                    for number, session in enumerate(sessions, 1)]
        waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
        process.wait_until(lambda: sum(int(pair.scalar(waiting, node=node)) for node in (1, 2)) >= 4, TIMEOUT, "the payments wait")
        ok(first, "COMMIT")
        errors = [payment.result().error for payment in payments]
    assert all(error is None or error[0] == "40001" for error in errors), errors
    assert ok(first, "SELECT sum(balance) FROM accounts") == [(str(errors.count(None)),)]
    ok(first, "DROP TABLE accounts")


@pytest.mark.parametrize("use", ["total := assets()", "IF assets() = 800 THEN total := 800; END IF", "CALL pass(assets(), total)"])
def test_stable_function_in_a_simple_expression(pair, first, second, use):
    ok(first, f"""CREATE TABLE accounts AS SELECT i AS id, 100 AS balance FROM generate_series(1, 8) i;
        SELECT orochi.create_distributed_table('accounts', 'id', 4);
        CREATE FUNCTION assets() RETURNS bigint STABLE LANGUAGE plpgsql AS $$DECLARE cash bigint; BEGIN
            SELECT sum(balance) INTO cash FROM accounts WHERE id <= 4; PERFORM pg_sleep(2);
            RETURN cash + (SELECT sum(balance) FROM accounts WHERE id > 4); END$$;
        CREATE PROCEDURE pass(value bigint, INOUT result bigint) LANGUAGE sql AS 'SELECT value';
        CREATE FUNCTION audit() RETURNS bigint LANGUAGE plpgsql AS $$DECLARE total bigint; BEGIN {use}; RETURN total; END$$""")
    with ThreadPoolExecutor() as pool:
        audit = pool.submit(ok, first, "SELECT audit()")
        process.wait_until(lambda: pair.query("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'") or audit.done(), TIMEOUT, "the audit pauses")
        ok(second, "UPDATE accounts SET balance = balance + CASE WHEN id <= 4 THEN -10 ELSE 10 END")
        total = audit.result()
    ok(first, "DROP TABLE accounts; DROP ROUTINE assets, pass, audit")
    assert total == [("800",)]


def test_currval_in_a_default(first, second):
    ok(first, """CREATE TABLE invoices (id serial PRIMARY KEY, code text DEFAULT 'INV-' || currval('invoices_id_seq'), amount int);
        SELECT orochi.create_distributed_table('invoices', NULL)""")
    for session in (first, second):
        for source in ("VALUES (1), (2), (3)", "SELECT amount FROM invoices", "SELECT generate_series(1, 3)"):
            ok(session, f"INSERT INTO invoices (amount) {source}")
    assert ok(first, "SELECT count(*), count(*) FILTER (WHERE code = 'INV-' || id) FROM invoices") == [("27", "27")]
    ok(first, "DROP TABLE invoices")


def test_waiting_ddl_does_not_block_other_ddl(pair, first, second):
    ok(first, "BEGIN; SELECT count(*) FROM readings")
    with ThreadPoolExecutor() as pool, closing(pair.connect(1)) as third:
        waiting = pool.submit(perform, second, "SET statement_timeout = '4s'; ALTER TABLE readings ADD note text")
        time.sleep(0.5)
        ok(third, "CREATE SCHEMA unrelated; DROP SCHEMA unrelated")
        assert not waiting.done()
        assert waiting.result().error[0] == "57014"
    ok(first, "ROLLBACK")


def test_postgresql_promises_no_order_of_serials_or_after_triggers(pair):
    """A session's cached values follow those of a later one, and COPY fires the triggers of a partitioned table partition by partition."""
    server = pair.servers[0]
    server.query("CREATE DATABASE plain TEMPLATE template0")
    with closing(server.connect("plain")) as one, closing(server.connect("plain")) as other:
        ok(one, "CREATE SEQUENCE s CACHE 10")
        drawn = [int(ok(session, "SELECT nextval('s')")[0][0]) for session in (one, other, one)]
        assert drawn != sorted(drawn)
    server.psql("""CREATE TABLE t (k int) PARTITION BY LIST ((k % 2)); CREATE TABLE log (n serial, k int);
        CREATE TABLE even PARTITION OF t FOR VALUES IN (0); CREATE TABLE odd PARTITION OF t DEFAULT;
        CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log (k) VALUES (new.k); RETURN NULL; END';
        CREATE TRIGGER log AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION log(); COPY t FROM PROGRAM 'seq 100'""", "plain")
    fired = [int(k) for k, in server.query("SELECT k FROM log ORDER BY n", database="plain")]
    assert fired != sorted(fired)
