"""One server as the publisher of a server without Orochi, and as a subscriber."""

import pytest

from harness import docs, health, process
from harness.consumers import COLUMNS, CONFIG, LARGE, TIMEOUT, VIA_ROOT, Subscriber, await_equal, create_slot_on_standby
from harness.copying import copy, write
from harness.session import ok, perform

pytestmark = pytest.mark.slow

FILL = "INSERT INTO t SELECT i, i % 4, 0, md5(i::text) FROM generate_series({}, {}) i"
HYPERTABLE = "SELECT orochi.create_hypertable('t', 'at', 2, migrate_data => true)"
AGGREGATE = "CREATE MATERIALIZED VIEW sums WITH (orochi.continuous) AS SELECT orochi.time_bucket(2, at), sum(v) FROM t GROUP BY 1 WITH NO DATA"


@pytest.fixture(name="source")
def publisher(make_server):
    server = make_server(config={**CONFIG, "orochi.row_store_rows": 50}, name="source")
    server.query("CREATE EXTENSION orochi")
    return server


def test_guide(source, make_server):
    page, subscriber = docs.ROOT / "docs/guides/logical-replication.md", make_server(preload="", name="subscriber")
    source.create_database("shop")
    subscriber.create_database("shop", extension=False)
    sides = {None: source, "on the subscriber": subscriber, "needs a cluster": None}
    for block in docs.blocks(page):
        if server := sides[block.marks.get("not run")]:
            docs.run(server, "shop", page, block, hosts={"db1": source})


@pytest.mark.parametrize("method, tables, identity, options", [
    ("heap", "ALL TABLES", "DEFAULT", "streaming = on"),
    ("columnar", "TABLES IN SCHEMA public", "FULL", "streaming = off, binary"),
    ("columnar", "TABLE t", "USING INDEX t_pkey", "streaming = on, two_phase"),
])
def test_conversions_and_maintenance(source, make_server, method, tables, identity, options):
    db = source.connect()
    ok(db, f"""CREATE TABLE t {COLUMNS.replace("(id int,", "(gone int, id int,")} USING {method}; ALTER TABLE t DROP gone, REPLICA IDENTITY {identity};
        {FILL.format(1, 1000)}; CREATE PUBLICATION p FOR {tables} {VIA_ROOT}""")
    subscriber = Subscriber(make_server, "t", options).follow(source)
    # A TOAST value makes a streamed transaction spill. If it has a subtransaction, PostgreSQL 18.6 then fails an assertion in
    # ReorderBufferRestoreCleanup, also without Orochi.
    body = "'small'" if "streaming = on" in options and source.installation.has_assertions else LARGE
    for number, step in enumerate([
        "SELECT orochi.create_distributed_table('t', 'id', 2)", "SELECT orochi.undistribute_table('t')", HYPERTABLE,
        "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('t') c", AGGREGATE, "CALL orochi.refresh_continuous_aggregate('sums', NULL, NULL)",
        "SELECT orochi.decompress_chunk(c) FROM orochi.show_chunks('t') c", "ALTER TABLE t SET ACCESS METHOD columnar", "VACUUM FULL t",
        "SELECT orochi.create_distributed_table('t', 'id', 2)", "CALL orochi.refresh_continuous_aggregate('sums', NULL, NULL)",
        "DROP MATERIALIZED VIEW sums", f"TRUNCATE t; {FILL.format(1, 100)}",
    ]):
        change = f"UPDATE t SET body = {body} || v WHERE id = 99"
        ok(db, step if step.startswith(("CALL", "VACUUM")) else f"{change}; {step}; {change}")
        copy(db, "COPY t FROM STDIN", f"{-number}\t{number}\t0\tcopied\n")
        ok(db, f"UPDATE t SET v = v + 1; UPDATE t SET at = at + 2 WHERE id % 20 = {number}; DELETE FROM t WHERE id % 50 = {number + 1}")
        subscriber.alter("REFRESH PUBLICATION WITH (copy_data = false)")
        subscriber.verify(source, "t")


@pytest.mark.gate
def test_streamed_and_prepared_transactions(source, make_server):
    db = source.connect()
    ok(db, f"CREATE TABLE t {COLUMNS} USING columnar; CREATE PUBLICATION p FOR TABLE t")
    subscriber = Subscriber(make_server, "t", "streaming = on, two_phase, copy_data = false").follow(source)
    ok(db, f"BEGIN; {FILL.format(1, 3000)}; SAVEPOINT s; ALTER TABLE t ADD x int; DELETE FROM t; ROLLBACK TO s; UPDATE t SET v = 1; PREPARE TRANSACTION 'a'")
    ok(db, f"BEGIN; {FILL.format(4000, 7000)}; PREPARE TRANSACTION 'b'")
    process.wait_until(lambda: len(subscriber.server.query("TABLE pg_prepared_xacts")) == 2, TIMEOUT, "the subscriber prepares")
    assert source.query("SELECT FROM pg_stat_replication_slots WHERE stream_txns > 0")
    ok(db, f"BEGIN; {FILL.format(8000, 11000)}")
    source.crash()
    source.start().psql("ROLLBACK PREPARED 'b';\nCOMMIT PREPARED 'a'")
    subscriber.verify(source, "t")


@pytest.mark.gate
def test_row_filter_and_column_list(source, make_server):
    source.query(f"CREATE TABLE t {COLUMNS} USING columnar; {FILL.format(1, 500)}; CREATE PUBLICATION p FOR TABLE t (id, at, v) WHERE (at < 2)")
    subscriber = Subscriber(make_server, "t").follow(source)
    source.query(f"{FILL.format(501, 900)}; UPDATE t SET at = (at + 1) % 4, v = 1; DELETE FROM t WHERE id % 3 = 0")
    await_equal(source.query("SELECT id, at, v, NULL FROM t WHERE at < 2"), lambda: subscriber.server.query("TABLE t"), "filtered rows")


def test_pipeline(source, make_server):
    source.query(f"CREATE TABLE t {COLUMNS} USING columnar; {HYPERTABLE}; CREATE PUBLICATION p FOR ALL TABLES {VIA_ROOT}")
    subscriber = Subscriber(make_server, "t").follow(source)
    path = write(source, "rows.json", "bad\n" + "".join(f'{{"id": {i % 300}, "at": {i % 6}, "v": {i}}}\n' for i in range(900)))
    source.query(f"""SELECT orochi.start_pipeline(pipeline_id)
        FROM orochi.create_pipeline('load', 'file', 't', 'json', '{{"path": "{path}", "mode": "upsert"}}')""")
    process.wait_until(lambda: source.scalar("SELECT max(v) FROM t") == "899", TIMEOUT, "the pipeline loads")
    subscriber.verify(source, "t")


def test_origins_prevent_loops(source):
    db = source.connect()
    ok(db, "SELECT pg_create_logical_replication_slot('s', 'test_decoding')")
    ok(db, f"CREATE TABLE t {COLUMNS} USING columnar; CREATE PUBLICATION p FOR TABLE t; {FILL.format(1, 1)}")
    ok(db, f"SELECT pg_replication_origin_create('o'); SELECT pg_replication_origin_session_setup('o'); {FILL.format(2, 2)}")
    for only_local, count in (("0", 2), ("1", 1)):
        assert len(source.query("SELECT FROM pg_logical_slot_peek_changes('s', NULL, NULL, 'only-local', %s) WHERE data ~ 'INSERT'", (only_local,))) == count
    source.query("SELECT pg_replication_slot_advance('s', pg_current_wal_lsn())")


def test_decoding_on_a_standby(source, copies):
    if source.installation.major < 16:
        pytest.skip("standbys decode from PostgreSQL 16")
    source.query(f"CREATE TABLE t {COLUMNS} USING columnar; CREATE PUBLICATION p FOR TABLE t")
    copies.append(standby := source.replica(config={"hot_standby_feedback": "on"}))
    create_slot_on_standby(source, standby, "s")
    source.query(FILL.format(1, 100))
    source.wait_for_replay(standby)
    assert len(standby.query("SELECT FROM pg_logical_slot_get_changes('s', NULL, NULL) WHERE data ~ 'INSERT'")) == 100


@pytest.mark.slow
def test_standby_refuses_to_skip_unpublished_changes(source, copies):
    if source.installation.major < 16:
        pytest.skip("standbys decode from PostgreSQL 16")
    source.query(f"CREATE TABLE t {COLUMNS} USING columnar")
    copies.append(standby := source.replica(config={"hot_standby_feedback": "on", "orochi.log_unpublished_changes": "on"}))
    create_slot_on_standby(source, standby, "s")
    source.query(FILL.format(1, 100))
    source.wait_for_replay(standby)
    changes = "SELECT FROM pg_logical_slot_get_changes('s', NULL, NULL) WHERE data ~ 'INSERT'"
    assert perform(standby.connect(), changes).error[0] == "55000"
    standby.configure({"orochi.log_unpublished_changes": "off"})
    assert standby.restart().query(changes) == []


def test_internal_tables(source):
    db = source.connect()
    ok(db, f"CREATE ROLE reader; CREATE TABLE t {COLUMNS}; {HYPERTABLE}; {AGGREGATE}; CREATE PUBLICATION p FOR ALL TABLES {VIA_ROOT}")
    assert ok(db, "SET LOCAL ROLE reader; SELECT tablename FROM pg_publication_tables") == [("t",)]
    assert ok(db, "SELECT (pg_get_publication_tables('p')).relid::regclass") == [("t",)]
    for table in ("orochi_internal.job", "_sums_data", "_sums_log"):
        assert perform(db, f"CREATE PUBLICATION q FOR TABLE {table}").error[0] == "0A000"
    assert not ok(db, """SELECT relname FROM pg_class WHERE relnamespace = 'orochi_internal'::regnamespace AND relkind = 'r' AND relpersistence = 'p'
        AND relreplident <> 'f' AND pg_get_replica_identity_index(oid) IS NULL""")


def test_chunks_under_their_own_names(source):
    db = source.connect()
    ok(db, f"CREATE TABLE t {COLUMNS}; CREATE TABLE later {COLUMNS}; {HYPERTABLE}")
    assert "under partition names" in perform(db, "CREATE PUBLICATION p FOR ALL TABLES").notices[0]
    ok(db, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    ok(db, AGGREGATE)
    convert = "SELECT orochi.create_hypertable('later', 'at', 2)"
    assert perform(db, convert).error[0] == "0A000"
    health.findings(db, "publication")['publication "p"'].repair(db)
    ok(db, convert)
    assert not health.findings(db, "publication")


@pytest.mark.parametrize("options, symptom", [("copy_data = false", "stalled"), ("copy_data", "initial copy"), ("disable_on_error", "disabled")])
def test_health_names_a_stalled_subscription(source, make_server, options, symptom):
    upstream, db = make_server(preload=""), source.connect()
    upstream.query(f"CREATE TABLE t {COLUMNS}; CREATE PUBLICATION p FOR TABLE t; INSERT INTO t VALUES (1, 0)")
    ok(db, f"CREATE TABLE t {COLUMNS}; {HYPERTABLE}")
    ok(db, f"CREATE SUBSCRIPTION s CONNECTION '{upstream.dsn()}' PUBLICATION p WITH ({options})")
    upstream.query("INSERT INTO t VALUES (2, 0)")
    process.wait_until(lambda: any(symptom in found.detail and found.status == "fail" for found in health.findings(db, "subscription").values()),
                       TIMEOUT, symptom, 0.3)
    ok(db, "INSERT INTO t VALUES (0, 0); ALTER SUBSCRIPTION s ENABLE")
    health.await_findings(db, "subscription")
