"""Publications and subscriptions on a cluster."""

import pytest

from harness import change_capture, health, moves, process, trio
from harness.cluster import Cluster
from harness.consumers import COLUMNS, CONFIG, LARGE, TIMEOUT, VIA_ROOT, Subscriber, await_equal, create_slot_on_standby
from harness.session import ok, perform

pytestmark = pytest.mark.slow

FILL = "INSERT INTO t SELECT i, i % 4, 0, md5(i::text) FROM generate_series(1, 200) i"
DISTRIBUTE = "SELECT orochi.create_distributed_table('t', 'id', 2)"
PUBLISH = f"CREATE PUBLICATION p FOR TABLE t {VIA_ROOT}"
SLOT = "SELECT pg_create_logical_replication_slot('{}', 'pgoutput')"
DEFINITIONS = """SELECT to_jsonb(p) - 'oid' - 'pubowner', pubowner::regrole, obj_description(oid, 'pg_publication'),
    ARRAY(SELECT t::text FROM pg_publication_tables t WHERE t.pubname = p.pubname AND tablename <> 'own' ORDER BY 1) FROM pg_publication p ORDER BY pubname"""


@pytest.fixture(name="two")
def two_nodes(installation):
    cluster = Cluster(installation, 2, CONFIG)
    try:
        yield cluster.start()
        assert not cluster.disasters()
    finally:
        cluster.destroy()


def sqlstate(session, statement):
    error = perform(session, statement).error
    return error and error[0]


def test_subscriber_stays_equal(installation, make_server):
    change_capture.run(installation, Subscriber(make_server, change_capture.TABLES))


def test_publications_are_propagated(two):
    db = two.connect()
    ok(db, f"""CREATE TABLE t {COLUMNS}; {DISTRIBUTE}; CREATE TABLE own (id int); CREATE SCHEMA "S s"; CREATE ROLE clerk;
        GRANT CREATE ON DATABASE postgres TO clerk; ALTER TABLE t OWNER TO clerk""")
    for node, statement in [
        (1, f"CREATE PUBLICATION p FOR TABLE own, t (id, at) WHERE (id > 5) {VIA_ROOT}"),
        (2, "ALTER PUBLICATION p SET (publish = 'insert')"),
        (2, r"ALTER PUBLICATION p SET TABLE t WHERE (body <> 'a''\b')"),
        (2, "ALTER PUBLICATION p OWNER TO clerk"),
        (1, """SET ROLE clerk; ALTER PUBLICATION p RENAME TO "P p"; COMMENT ON PUBLICATION "P p" IS 'it''s'"""),
        (2, 'ALTER TABLE t RENAME body TO note; ALTER PUBLICATION "P p" DROP TABLE t'),
        (2, 'ALTER PUBLICATION "P p" ADD TABLE t'),
        (2, f"SET ROLE clerk; {PUBLISH}"),
        (2, "SELECT orochi.create_distributed_table('t', 'id', 3)"),
        (1, f'CREATE PUBLICATION empty; CREATE PUBLICATION s FOR TABLES IN SCHEMA "S s"; CREATE PUBLICATION a FOR ALL TABLES {VIA_ROOT}'),
        (1, f"SELECT orochi.run_on_nodes('CREATE PUBLICATION a FOR ALL TABLES {VIA_ROOT}')"),
        (2, "BEGIN; DROP PUBLICATION p; ROLLBACK; DROP PUBLICATION IF EXISTS a, missing, empty"),
    ]:
        two.query(statement, node=node)
        assert two.query(DEFINITIONS) == two.query(DEFINITIONS, node=2) != [], statement
    assert ok(db, "SELECT pubname FROM pg_publication_tables WHERE tablename = 'own'") == [("P p",)]
    for statement in ("CREATE PUBLICATION q FOR ALL TABLES", "ALTER PUBLICATION p SET (publish_via_partition_root = false)", 'ALTER TABLE t SET SCHEMA "S s"'):
        assert sqlstate(db, statement) == "0A000", statement
    two.query("SET orochi.enable_ddl_propagation = off; DROP PUBLICATION p", node=2)
    health.findings(db, "publication")['publication "p" on node 2'].repair(db)
    assert not health.findings(db, "publication")

    before, first = two.query(DEFINITIONS), two.servers[0]
    dump = first.run("pg_dump", first.dsn()).stdout
    ok(db, 'DROP PUBLICATION p, "P p", s; DROP TABLE t, own; DROP SCHEMA "S s"')
    first.psql(dump)
    assert two.query(DEFINITIONS, node=2) == before


def test_local_publications_stay_local(two):
    for node in (1, 2):
        two.query("CREATE TABLE own (id int); CREATE PUBLICATION p FOR TABLE own", node=node)
    two.query("DROP TABLE own; DROP PUBLICATION p")
    assert sqlstate(two.connect(), "CREATE PUBLICATION p FOR ALL TABLES") == "42710"
    two.servers[0].stop()
    two.query("ALTER PUBLICATION p SET (publish = 'insert'); DROP PUBLICATION p", node=2)


@pytest.mark.parametrize("method, options", [("heap", "two_phase"), ("heap", "two_phase, streaming = off"), ("columnar", "streaming = on")])
def test_changes_of_distribution(request, installation, two, make_server, method, options):
    if options == "two_phase" and installation.has_assertions and installation.major >= 18:
        request.applymarker(pytest.mark.xfail(strict=True, reason="18 streams by default: see test_streaming_after_a_spill"))
    db, first = two.connect(), two.servers[0]
    ok(db, f"CREATE TABLE t {COLUMNS} USING {method}; {DISTRIBUTE}; {FILL}; {PUBLISH}")
    subscriber = Subscriber(make_server, "t", options).follow(*two.servers)
    for write in ("UPDATE t SET v = 1", "TRUNCATE t"):
        assert sqlstate(db, f"{write}; SELECT orochi.undistribute_table('t')") == "55000"
    for number, call in enumerate(["create_distributed_table('t', 'id', 5)", "create_reference_table('t')", "create_distributed_table('t', NULL)",
                                   "move_shard('t', 0, 2)", "create_distributed_table('t', 'id', 3)",
                                   "create_hypertable('t', 'at', 2, migrate_data => true)", "undistribute_table('t')"]):
        two.query(f"SELECT orochi.{call}", node=number % 2 + 1)
        ok(db, f"UPDATE t SET v = v + 1; DELETE FROM t WHERE id % 20 = {number}")
        subscriber.verify(first, "t")
        ok(db, f"UPDATE t SET id = -id; TRUNCATE t; {FILL}; UPDATE t SET body = {LARGE} WHERE id < 9")
    subscriber.verify(first, "t")


def test_distributing_a_published_table(two, make_server):
    db = two.connect(2)
    ok(db, f"CREATE TABLE t {COLUMNS}; {FILL}; CREATE PUBLICATION p FOR ALL TABLES {VIA_ROOT}")
    subscriber = Subscriber(make_server, ["t", "later"]).follow(*two.servers)
    assert sqlstate(db, DISTRIBUTE) == "55000"
    assert "copy_data = false" in str(perform(db, f"SET LOCAL orochi.distribute_published_rows = on; {DISTRIBUTE}").notices)
    subscriber.alter("REFRESH PUBLICATION WITH (copy_data = false)")
    ok(db, f"CREATE TABLE later {COLUMNS}; SELECT orochi.create_distributed_table('later', 'id', 2); SELECT orochi.create_hypertable('later', 'at', 2)")
    ok(db, "CREATE MATERIALIZED VIEW sums WITH (orochi.continuous) AS SELECT orochi.time_bucket(2, at), id, sum(v) FROM later GROUP BY 1, 2 WITH NO DATA")
    ok(db, "INSERT INTO later TABLE t")
    ok(db, "CALL orochi.refresh_continuous_aggregate('sums', NULL, NULL)")
    subscriber.alter("REFRESH PUBLICATION")
    ok(db, "UPDATE t SET v = 1; UPDATE later SET v = 2")
    for statement in ("CREATE ROLE clerk SUPERUSER; ALTER MATERIALIZED VIEW sums OWNER TO clerk", "SELECT orochi.create_distributed_table('later', 'id', 3)",
                      "TRUNCATE later; INSERT INTO later TABLE t", "CALL orochi.refresh_continuous_aggregate('sums', NULL, NULL)",
                      "DROP MATERIALIZED VIEW sums", "UPDATE later SET v = 3"):
        ok(db, statement)
    subscriber.verify(two.servers[0], "t", "later")


@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_resharding_a_published_table(two, make_server, method):
    db, distribute = two.connect(), "SELECT orochi.create_distributed_table_concurrently('t', 'id', 2, wait => false)"
    ok(db, f"CREATE TABLE t {COLUMNS} USING {method}; {FILL}; CREATE PUBLICATION p FOR ALL TABLES {VIA_ROOT}")
    subscriber = Subscriber(make_server, "t").follow(*two.servers)
    assert sqlstate(db, distribute) == "0A000"
    ok(db, "SELECT orochi.create_distributed_table('t', NULL)")
    subscriber.alter("REFRESH PUBLICATION WITH (copy_data = false)")
    for call in (distribute, "SELECT orochi.split_shards('t', 4, wait => false)"):
        ok(db, call)
        write = "UPDATE t SET v = v + 1 WHERE id < 9; SELECT FROM orochi.shards HAVING count(*) = %s"
        process.wait_until(lambda: ok(db, write, (2 if call == distribute else 4,)), TIMEOUT, "the cutover", 0.2)  # noqa: B023
        moves.settle(two.servers)
        ok(db, "UPDATE t SET v = v + 1 WHERE id > 100")
        subscriber.verify(two.servers[0], "t")


def test_filtered_partitioned_table(two, make_server):
    two.query(f"""CREATE TABLE t {COLUMNS} PARTITION BY RANGE (at); CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (4); {DISTRIBUTE}; {FILL};
        CREATE PUBLICATION p FOR TABLE t (id, at, v) WHERE (id % 3 = 0) {VIA_ROOT}""")
    subscriber = Subscriber(make_server, "t").follow(*two.servers)
    for statement in ("CREATE TABLE high PARTITION OF t FOR VALUES FROM (4) TO (8) USING columnar", "UPDATE t SET at = at + 2", "UPDATE t SET id = id + 1000",
                      "TRUNCATE high", "TRUNCATE t"):
        two.query(statement)
        await_equal(two.query("SELECT id, at, v, NULL FROM t WHERE id % 3 = 0"), lambda: subscriber.server.query("TABLE t"), statement)


def test_truncate_with_a_lagging_stream(two, make_server):
    db, key = two.connect(), "ALTER TABLE t ADD FOREIGN KEY (v) REFERENCES kinds"
    ok(db, f"""CREATE TABLE t {COLUMNS}; {DISTRIBUTE}; CREATE TABLE kinds (v int PRIMARY KEY); SELECT orochi.create_reference_table('kinds'); {key};
        INSERT INTO kinds VALUES (0), (1); {FILL}; CREATE PUBLICATION p FOR ALL TABLES {VIA_ROOT}""")
    subscriber = Subscriber(make_server, "t")
    subscriber.server.query(f"CREATE TABLE kinds (v int PRIMARY KEY); {key}")
    subscriber.follow(*two.servers).server.query("ALTER SUBSCRIPTION from_node2 DISABLE")
    two.query(f"TRUNCATE kinds CASCADE; INSERT INTO kinds VALUES (0); {FILL} WHERE i > 100", node=2)
    subscriber.verify(two.servers[0], "kinds")
    subscriber.alter("ENABLE")
    subscriber.verify(two.servers[0], "t", "kinds")
    for change in ("ALTER TABLE t REPLICA IDENTITY NOTHING", "ALTER PUBLICATION p SET (publish = 'truncate')",
                   "CREATE TRIGGER early BEFORE TRUNCATE ON t EXECUTE FUNCTION suppress_redundant_updates_trigger()"):
        assert sqlstate(db, f"{change}; TRUNCATE t") == "55000"
    ok(db, "ALTER TABLE t REPLICA IDENTITY NOTHING; ALTER PUBLICATION p SET (publish = 'insert'); TRUNCATE t")


def test_moves_need_consumers(two):
    db, first = two.connect(), two.servers[0]
    ok(db, f"CREATE TABLE t {COLUMNS}; ALTER TABLE t REPLICA IDENTITY FULL; {DISTRIBUTE}; {PUBLISH}")
    move = f"SELECT orochi.move_shard('t', {moves.placement(first, 't', 0) - 1}, 2)"
    first.configure({"orochi.consumer_timeout": "300ms"})
    first.reload()
    ok(db, SLOT.format("s"))
    ok(db, FILL)
    assert health.findings(db, "publication")["node 2"].status == "fail"
    for reason, slot in (("node 2 has none", "s"), ("has not confirmed", "pg_1_sync_2_3"), ("initial copy", "after")):
        assert sqlstate(db, move).startswith("55")
        assert reason in ok(db, "SELECT error FROM orochi.shard_moves()")[-1][0]
        two.query(SLOT.format(slot), node=2)
    first.configure({"orochi.ignored_slots": "s, pg_1_sync_2_3, after"})
    first.reload()
    health.await_findings(db, "publication")
    moves.settle(two.servers)
    ok(db, move)
    assert not two.query("SELECT FROM pg_logical_slot_get_binary_changes('after', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')", node=2)
    with change_capture.writing(first, "t"):
        ok(db, "SELECT pg_drop_replication_slot('s')")
        two.query("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots", node=2)
        ok(db, "SELECT orochi.drain_node(2)")


def test_reference_table_outlives_its_publisher(two, make_server):
    """The second node has skipped the earlier changes, and must not decode them again after a crash."""
    second, remove = two.servers[1], "SELECT orochi.remove_node(1)"
    two.query(f"CREATE TABLE t {COLUMNS}; SELECT orochi.create_reference_table('t'); {PUBLISH}")
    subscriber = Subscriber(make_server, "t").follow(*two.servers)
    second.query(FILL)
    assert sqlstate(two.connect(), remove) == "55006"
    second.query(remove)
    second.crash()
    trio.await_true(second.start(), "WITH changed AS (UPDATE t SET v = 1) SELECT true")
    subscriber.verify(second, "t")


def test_failover(installation, copies, make_server):
    if installation.major < 17:
        pytest.skip("slots survive a failover from PostgreSQL 17")
    primary, standby, _ = trio.start_standby(trio.create_trio(installation, copies, CONFIG))
    second = make_server(config={**primary.config, "orochi.machine": "d"}, name="second")
    second.query("CREATE EXTENSION orochi")
    primary.query("SELECT orochi.add_node('127.0.0.1', %s)", (second.port,))
    primary.query(f"DROP TABLE t; CREATE TABLE t {COLUMNS} USING columnar; {DISTRIBUTE}; {FILL}; {PUBLISH}")
    subscriber = Subscriber(make_server, "t", "failover").follow(primary, second)
    synchronized = "SELECT FROM pg_replication_slots WHERE synced AND NOT temporary"
    process.wait_until(lambda: primary.query("SELECT pg_log_standby_snapshot()") and standby.query(synchronized), TIMEOUT, "the standby has the slot", 0.3)
    create_slot_on_standby(primary, standby, "own")
    subscriber.server.query("ALTER SUBSCRIPTION from_a DISABLE")
    second.query("UPDATE t SET v = v + 1")
    primary.wait_for_replay(standby)
    assert trio.attempt(standby, "SELECT FROM pg_logical_slot_get_changes('own', NULL, NULL)").error[0] == "0A000"
    standby.query("SELECT pg_drop_replication_slot('own')")
    primary.crash()
    trio.await_true(standby, "WITH changed AS (DELETE FROM t WHERE id % 3 = 0) SELECT true")
    subscriber.server.query("ALTER SUBSCRIPTION from_a CONNECTION %s; ALTER SUBSCRIPTION from_a ENABLE", (standby.dsn(),))
    subscriber.verify(standby, "t")


def test_move_needs_refreshed_subscriptions(two, make_server):
    db = two.connect()
    ok(db, f"CREATE PUBLICATION p FOR ALL TABLES {VIA_ROOT}")
    subscriber = Subscriber(make_server, "t").follow(*two.servers)
    ok(db, f"CREATE TABLE t {COLUMNS}; {DISTRIBUTE}; {FILL}")
    subscriber.server.query("ALTER SUBSCRIPTION from_node1 REFRESH PUBLICATION")
    subscriber.await_copies()
    process.wait_until(lambda: len(ok(db, "TABLE pg_replication_slots")) == 1, TIMEOUT, "the copy's slot is dropped")
    calls = [f"SELECT orochi.move_shard('t', {shard}, {3 - moves.placement(two.servers[0], 't', shard)})" for shard in (0, 1)]
    for call in (*calls, "SELECT orochi.create_distributed_table('t', 'id', 3)"):
        assert "has not been refreshed" in perform(db, call).detail
    subscriber.alter("REFRESH PUBLICATION")
    subscriber.verify(two.servers[0], "t")
    for call in (*calls, "UPDATE t SET v = 1"):
        ok(db, call)
    subscriber.verify(two.servers[0], "t")


def test_read_scope(two):
    two.query(f"CREATE TABLE t {COLUMNS}; {DISTRIBUTE}; {FILL}; CREATE TABLE kinds AS SELECT 0 AS v; SELECT orochi.create_reference_table('kinds')")
    for query in ("SELECT id FROM t", "SELECT id FROM ONLY t JOIN kinds USING (v)", "SELECT v FROM kinds", "SELECT v FROM t WHERE id = 7"):
        parts = [row for node in (1, 2) for row in ok(two.connect(node, options={"orochi.read_scope": "node"}), query)]
        assert sorted(parts) == sorted(two.query(query)), query


def test_subscriptions_are_refused(two, make_server):
    source, db = make_server(preload=""), two.connect()
    source.query(f"CREATE TABLE t {COLUMNS}; {FILL}; {PUBLISH}; CREATE PUBLICATION empty")
    subscribe = f"CREATE SUBSCRIPTION s CONNECTION '{source.dsn()}' PUBLICATION "
    ok(db, f"CREATE TABLE t {COLUMNS}")
    conversions = (DISTRIBUTE, "SELECT orochi.create_reference_table('t')")
    for conversion in conversions:
        ok(db, conversion)
        assert sqlstate(db, subscribe + "p") == "0A000"
        assert not source.query("TABLE pg_replication_slots")
    ok(db, subscribe + "empty")
    assert sqlstate(db, "ALTER SUBSCRIPTION s ADD PUBLICATION p") == "0A000"
    ok(db, "ALTER SUBSCRIPTION s ADD PUBLICATION p WITH (refresh = false)")
    for statement in ("SELECT orochi.create_distributed_table('t', NULL)", "SELECT orochi.move_shard('t', 0, 2)"):
        ok(db, statement)
    assert sqlstate(db, "ALTER SUBSCRIPTION s REFRESH PUBLICATION") == "0A000"
    ok(db, "SELECT orochi.move_shard('t', 0, 1)")
    ok(db, "ALTER SUBSCRIPTION s REFRESH PUBLICATION")
    await_equal(source.query("TABLE t"), lambda: two.query("TABLE t", node=2), "the owner subscribes")
    for statement in (*conversions, "SELECT orochi.move_shard('t', 0, 2)", "SELECT orochi.create_hypertable('t', 'at', 2, migrate_data => true)"):
        assert sqlstate(db, statement) == "0A000", statement
        assert sqlstate(two.connect(2), statement) == "0A000", statement


def test_add_node_checks_the_first_server(make_server):
    first, second = (make_server(config=CONFIG) for _ in range(2))
    second.query(f"CREATE EXTENSION orochi; CREATE TABLE t {COLUMNS}; {PUBLISH}")
    db, add = first.connect(), f"SELECT orochi.add_node('127.0.0.1', {second.port})"
    ok(db, f"CREATE EXTENSION orochi; CREATE TABLE t {COLUMNS}; {DISTRIBUTE}")
    ok(db, f"CREATE SUBSCRIPTION s CONNECTION '{second.dsn()}' PUBLICATION p WITH (copy_data = false)")
    assert sqlstate(db, add) == "0A000"
    ok(db, "DROP SUBSCRIPTION s")
    second.query("DROP TABLE t; DROP PUBLICATION p")
    ok(db, "CREATE PUBLICATION p FOR TABLE t")
    assert sqlstate(db, add) == "0A000"
    ok(db, "ALTER PUBLICATION p SET (publish_via_partition_root)")
    ok(db, add)
    assert second.query(DEFINITIONS) == first.query(DEFINITIONS)
