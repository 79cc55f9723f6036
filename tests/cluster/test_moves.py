"""Shard moves, the rebalancer, and the checks that keep a part of a table from passing for the whole."""

import io
from contextlib import closing, contextmanager

import pytest
from psycopg2 import errors

from harness import packed, process, settings
from harness.cluster import Cluster
from harness.moves import LEDGER, Transfers, placement, settle
from harness.objects import ObjectServer
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

COLUMNS = "k text NOT NULL, at int NOT NULL, n numeric, doc json, big text, twice int GENERATED ALWAYS AS (at * 2) STORED"
DISTRIBUTE = "SELECT orochi.create_distributed_table('t', 'k', 2)"
HYPERTABLE = f"{DISTRIBUTE}; SELECT orochi.create_hypertable('t', 'at', 100)"
KINDS = {
    "heap": f"CREATE TABLE t (gone int, {COLUMNS}, PRIMARY KEY (k, at)) WITH (fillfactor = 70); {DISTRIBUTE}; ALTER TABLE t DROP gone",
    "keyless": f"CREATE TABLE t ({COLUMNS}); {DISTRIBUTE}",
    "columnar": f"CREATE TABLE t ({COLUMNS}) USING columnar; CREATE INDEX ON t (n); {DISTRIBUTE}",
    "hypertable": f"CREATE TABLE t ({COLUMNS}); {HYPERTABLE}",
    "single": f"CREATE TABLE t ({COLUMNS}, UNIQUE (at)); SELECT orochi.create_distributed_table('t', NULL)",
    "partitioned": f"""CREATE TABLE t ({COLUMNS}, PRIMARY KEY (k, at)) PARTITION BY RANGE (at);
        CREATE TABLE early PARTITION OF t FOR VALUES FROM (0) TO (100); CREATE TABLE late PARTITION OF t DEFAULT; {DISTRIBUTE}""",
}
FILL = r"""INSERT INTO {t} SELECT 'k' || i % 9, i, nullif(i % 5, 0), '{{"a": "\t"}}', E'a\\b\n"(,' FROM generate_series(1, 250) i ON CONFLICT DO NOTHING"""
CHANGES = """UPDATE {t} SET n = n * 1.0 WHERE at % 3 = 0; DELETE FROM {t} WHERE at % 7 = 0; UPDATE {t} SET at = at + 300 WHERE at < 20;
    UPDATE {t} SET big = (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 500) i) WHERE at BETWEEN 30 AND 40"""


@pytest.fixture(scope="module")
def store():
    found = ObjectServer()
    try:
        yield found.start()
    finally:
        found.destroy()


@pytest.fixture(scope="module")
def nodes(installation, store):
    config = {**store.settings(), "orochi.object_keep_minutes": 0, "orochi.backup_keep_days": 0, "max_worker_processes": 16, "log_min_messages": "debug1"}
    found = Cluster(installation, scram=True, config=config)
    try:
        yield found.start()
    finally:
        found.destroy()


@pytest.fixture
def session(nodes):
    with closing(nodes.connect(options={"statement_timeout": "60s"})) as found:
        yield found
        ok(found, "ROLLBACK; RESET ALL")
        ok(found, "SELECT orochi.cancel_shard_moves()")
        settle(nodes.servers)
        ok(found, "DROP TABLE IF EXISTS twin; DROP TABLE IF EXISTS t, entries, accounts, kinds")
    assert not nodes.disasters()


def move(nodes, session, table="t", shard=0, wait=True):
    """Moves a shard to the next node, and returns that."""
    target = placement(nodes.servers[0], table, shard) % 3 + 1
    ok(session, "SELECT orochi.move_shard(%s, %s, %s, %s)", (table, shard, target, wait))
    return target


def state(session):
    return ok(session, "SELECT state, error FROM orochi.shard_moves()")[-1]


@contextmanager
def held_move(nodes, session, node=1):
    """Shard 0 of t has been copied, and is switched when the context ends."""
    with closing(nodes.connect(node)) as reader:
        ok(reader, "BEGIN; PREPARE locks_the_table AS TABLE t")
        move(nodes, session, wait=False)
        process.wait_until(lambda: state(session)[0] in ("catching up", "failed"), 30, "the shard is copied")
        assert state(session) == ("catching up", None)
        yield
    settle(nodes.servers)


def both(session, sql):
    for table in ("t", "twin"):
        ok(session, sql.format(t=table))


def create(session, definition):
    ok(session, definition)
    ok(session, "CREATE TABLE twin (LIKE t INCLUDING ALL)")
    both(session, FILL)


def compare(nodes, session):
    for node in (1, 2, 3):
        assert nodes.query("SET orochi.read_frozen = on; SELECT * FROM t ORDER BY at", node=node) == ok(session, "SELECT * FROM twin ORDER BY at")


def chunks(nodes):
    query = "SELECT relname, tier, pg_get_expr(relpartbound, 0), reloptions FROM orochi.local_shards('t') s, orochi.tier_status(s) JOIN pg_class ON oid = chunk"
    return sorted(row for server in nodes.servers for row in server.query(query))


@pytest.mark.slow
@pytest.mark.parametrize(("tier", "index_format"), [("warm", None), ("cold", None), ("warm", "dense")])
def test_chunks_keep_their_index_format(nodes, session, tier, index_format):
    ok(session, "CREATE TABLE t (k int, at int, n int, PRIMARY KEY (k, at)); CREATE TABLE twin (LIKE t)")
    ok(session, "SELECT orochi.create_distributed_table('t', 'k', 1); SELECT orochi.create_hypertable('t', 'at', 10000)")
    ok(session, "SELECT orochi.columnar_set_index_format('t', %s)", (index_format,))
    both(session, "INSERT INTO {t} SELECT i % 3, i, 0 FROM generate_series(1, 4000) i")
    nodes.query(f"SELECT orochi.move_chunk_to_tier(c, '{tier}') FROM orochi.show_local_chunks('t') c", node=placement(nodes.servers[0], "t", 0))
    with held_move(nodes, session):
        both(session, "UPDATE {t} SET n = 1 WHERE at % 90 = 0; DELETE FROM {t} WHERE at % 70 = 0")
    assert state(session) == ("done", None)
    assert packed.is_packed(session, "t") == (index_format is None)
    assert perform(session, "INSERT INTO t VALUES (1, 1)").error[0] == "23505"
    for server in nodes.servers:
        for rows in ("VALUES (1, 4)", "VALUES (2, 2), (0, 3)", "SELECT * FROM twin WHERE at < 20", "SELECT * FROM t WHERE at < 30"):
            with closing(server.connect()) as other:
                if server is nodes.servers[0] or "twin" not in rows:
                    ok(other, f"INSERT INTO t {rows} ON CONFLICT (k, at) DO UPDATE SET n = t.n")
    assert (int(ok(session, "SELECT sum(index_bytes) FROM orochi.compression_stats('t')")[0][0]) < 100_000) == (index_format is None)
    compare(nodes, session)


@pytest.mark.slow
def test_reference_table_with_a_packed_key(nodes, session):
    ok(session, "CREATE TABLE t (k int PRIMARY KEY, n int) USING columnar; CREATE TABLE twin (LIKE t); SELECT orochi.create_reference_table('t')")
    both(session, "INSERT INTO {t} SELECT i, 0 FROM generate_series(1, 20000) i")
    packed.pack(nodes.servers[0], "postgres", "t")
    both(session, "UPDATE {t} SET n = 1 WHERE k % 900 = 0; DELETE FROM {t} WHERE k % 700 = 0")
    for server in nodes.servers:
        with closing(server.connect()) as local:
            assert int(ok(local, "SELECT pg_relation_size('t_pkey')")[0][0]) < 100_000
            assert ok(local, "SELECT sum(k), sum(n) FROM t") == ok(session, "SELECT sum(k), sum(n) FROM twin")


@pytest.mark.slow(unless="^partitioned$")
@pytest.mark.parametrize("kind", KINDS)
def test_changes_during_a_move(nodes, session, kind):
    create(session, KINDS[kind])
    both(session, FILL)
    source = placement(nodes.servers[0], "t", 0)
    if kind == "hypertable":
        nodes.query("SELECT orochi.compress_chunk(c) FROM orochi.show_local_chunks('t', older_than => 100) c", node=source)
    # A lock on the relation that has the rows would keep the copy from starting.
    with held_move(nodes, session, source % 3 + 1 if kind == "single" else 1):
        ok(session, "SET session_replication_role = replica")
        both(session, CHANGES)
        ok(session, "BEGIN; DELETE FROM t; ROLLBACK")
        for table in ("t", "twin"):
            session.cursor().copy_expert(f"COPY {table} (k, at) FROM STDIN", io.StringIO("".join(f"k{i}\t{400 + i}\n" for i in range(20))))
        before, logged = chunks(nodes), len(nodes.servers[source % 3].log_text())
    assert state(session) == ("done", None) and placement(nodes.servers[0], "t", 0) != source
    assert kind == "single" or '_shard_0" is implied by existing constraints' in nodes.servers[source % 3].log_text()[logged:], "the cutover scanned the shard"
    compare(nodes, session)
    assert chunks(nodes) == before
    assert {row[0] for row in ok(session, "SELECT state FROM orochi.shard_status('t')")} == {"active"}
    assert not any("distributed tables" in row for server in nodes.servers for row in server.query("SELECT * FROM orochi.health()"))


@pytest.mark.slow
def test_no_errors_under_load(nodes, session):
    ok(session, LEDGER.format(shards=4) + "; INSERT INTO accounts SELECT generate_series(1, 500)")
    with Transfers(nodes.servers, 500, settings.size(4, 8)) as load:
        for turn in range(settings.size(6, 100)):
            move(nodes, session, "accounts", turn % 4)
    assert not load.errors, "".join(load.errors)
    load.verify(nodes.servers[1])


@pytest.mark.slow
def test_no_errors_while_a_node_joins_and_leaves(nodes, session, installation, copies):
    joining = Cluster(installation, size=1, scram=True)
    copies.extend(joining.servers)
    port = joining.start().servers[0].port
    ok(session, LEDGER.format(shards=4) + "; INSERT INTO accounts SELECT generate_series(1, 500)")
    with Transfers(nodes.servers, 500, 3) as load:
        ok(session, "SELECT orochi.add_node('127.0.0.1', %s)", (port,))
        assert ok(session, "SELECT orochi.rebalance_shards('by_shard_count')") == [("1",)]
        assert ok(session, "SELECT orochi.drain_node(4)") == [("1",)]
        ok(session, "SELECT orochi.remove_node(4)")
    assert not load.errors, "".join(load.errors)
    load.verify(nodes.servers[0])


@pytest.mark.slow
def test_plan_by_load(nodes, session):
    ok(session, LEDGER.format(shards=4) + "; INSERT INTO accounts SELECT generate_series(1, 500)")
    ok(session, "SELECT orochi.move_shard('accounts', shard, 1) FROM generate_series(0, 3) shard")
    with Transfers(nodes.servers, 500, 1):
        assert set(ok(session, "SELECT target_node FROM orochi.get_rebalance_plan('by_load')")) == {("2",), ("3",)}


@pytest.mark.slow
def test_constraints_triggers_privileges_and_vector_indexes(nodes, session):
    """User code never runs as a superuser, and triggers do not fire again."""
    ok(session, """CREATE ROLE tenant; CREATE TABLE kinds (id int PRIMARY KEY); SELECT orochi.create_reference_table('kinds');
        CREATE TABLE accounts (id int PRIMARY KEY, v vector(2), stamp int DEFAULT 0); SELECT orochi.create_distributed_table('accounts', 'id', 1);
        CREATE TABLE t (id int, at int, kind int); SELECT orochi.create_distributed_table('t', 'id', 1); SELECT orochi.create_hypertable('t', 'at', 10);
        ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES accounts ON DELETE CASCADE, ADD FOREIGN KEY (kind) REFERENCES kinds;
        CREATE FUNCTION unprivileged(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$BEGIN ASSERT current_user = 'tenant'; RETURN true; END$$;
        CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.stamp := new.stamp + 1; RETURN new; END';
        CREATE TRIGGER stamp BEFORE INSERT ON accounts FOR EACH ROW EXECUTE FUNCTION stamp();
        CREATE INDEX ON accounts USING hnsw (v vector_l2_ops); CREATE INDEX ON accounts (unprivileged(id)); CREATE POLICY everyone ON accounts USING (true);
        ALTER TABLE accounts OWNER TO tenant, ADD CHECK (unprivileged(id)), ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY""")
    insert = "SET ROLE tenant; INSERT INTO accounts SELECT i, ARRAY[i, 0] FROM generate_series(%s, %s) i; RESET ROLE"
    ok(session, insert, (1, 20))
    ok(session, "INSERT INTO kinds VALUES (1); INSERT INTO t SELECT id, id, 1 FROM accounts")
    with held_move(nodes, session):
        ok(session, insert, (21, 30))
    assert state(session) == ("done", None)
    for deleted in (1, 2):
        target = move(nodes, session)
        for violation in ("INSERT INTO t VALUES (99, 5, 1)", "INSERT INTO t VALUES (5, 5, 2)", "DELETE FROM kinds"):
            assert perform(session, violation).error[0] == "23503"
        assert ok(session, f"DELETE FROM accounts WHERE id = {deleted}; SELECT count(*) FROM t") == [(str(20 - deleted),)]
    ok(session, insert, (31, 32))
    assert ok(session, "SELECT DISTINCT stamp FROM accounts") == [("1",)]
    assert nodes.scalar("SET enable_seqscan = off; SELECT id FROM accounts ORDER BY v <-> '[25,1]' LIMIT 1", node=target) == "25"
    assert nodes.scalar("SELECT count(*) FROM pg_indexes WHERE tablename = 'accounts_shard_0'", node=target) == "3"
    shard = "SELECT count(*) FROM accounts_shard_0"
    assert nodes.scalar(f"SET ROLE tenant; {shard}", node=target) == nodes.scalar(shard, node=target) != "0"
    ok(session, "ALTER POLICY everyone ON accounts USING (false)")
    assert nodes.scalar(f"SET ROLE tenant; {shard}", node=target) == "0"


@pytest.mark.slow
@pytest.mark.parametrize("is_portable", (True, False))
def test_cold_chunks_keep_their_tier(nodes, session, store, is_portable):
    # The objects and groups of dropped tables stay for a while.
    earlier, start = set(store.stored()), ok(session, "SELECT now()")[0][0]
    create(session, KINDS["hypertable"])
    source = placement(nodes.servers[0], "t", 0)
    nodes.query("SELECT orochi.move_chunk_to_tier(c, CASE WHEN n % 2 = 0 THEN 'cold' ELSE 'frozen' END) "
                "FROM orochi.show_local_chunks('t') WITH ORDINALITY s (c, n)", node=source)
    ok(session, "SET orochi.read_frozen = on")
    both(session, "UPDATE {t} SET n = 77 WHERE at % 11 = 0" if is_portable else "ALTER TABLE {t} ADD later int DEFAULT 5")
    assert "cold or frozen" in perform(session, "SELECT orochi.split_shards('t', 4)").detail
    objects = {key for key in store.stored() if "/chunks/" in key} - earlier
    with held_move(nodes, session):
        both(session, CHANGES)
        with pytest.raises(errors.LockNotAvailable):
            nodes.query("SELECT orochi.move_chunk_to_tier('t', 'warm')", node=source)
        before = chunks(nodes)
    assert state(session) == ("done", None)
    for _ in range(2):
        move(nodes, session)
    compare(nodes, session)
    assert chunks(nodes) == before
    assert ({key for key in store.stored() if "/chunks/" in key} - earlier == objects) == is_portable
    if is_portable:
        owned = f"SELECT 1 FROM orochi_internal.object_group WHERE database <> 0 AND made_at > '{start}'"
        assert [node for node in (1, 2, 3) if nodes.query(owned, node=node)] == [source]


@pytest.mark.parametrize("change", ("move", "distribute"))
def test_older_snapshot(nodes, session, change):
    create(session, KINDS["keyless"] if change == "move" else f"CREATE TABLE t ({COLUMNS})")
    with closing(nodes.connect(2)) as old:
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        if change == "move":
            move(nodes, session)
        else:
            ok(session, DISTRIBUTE)
        assert perform(old, "SELECT count(*) FROM t").error[0] == "40001"


def test_move_never_waits_for_its_caller(nodes, session):
    ok(session, KINDS["heap"])
    ok(session, FILL.format(t="t"))
    shard = int(ok(session, "SELECT orochi.get_shard_for_value('t', 'k1')")[0][0])
    target = placement(nodes.servers[0], "t", shard) % 3 + 1
    for source in "(SELECT FROM t LIMIT 1) s", "orochi.create_reference_table('kinds')":
        ok(session, "CREATE TABLE IF NOT EXISTS kinds ()")
        assert perform(session, f"SELECT orochi.move_shard('t', {shard}, {target}) FROM {source}").error[0] == "55006"
    ok(session, f"SELECT orochi.move_shard('t', orochi.get_shard_for_value('t', 'k1'), {target})")
    assert placement(nodes.servers[0], "t", shard) == target


@pytest.mark.slow
def test_moves_chosen_by_shard_status(nodes, session):
    create(session, KINDS["heap"])
    ok(session, "SET statement_timeout = '2min'")
    before = ok(session, "SELECT shard, node % 3 + 1 FROM orochi.shard_status('t') WHERE shard < 3")
    ok(session, "SELECT orochi.move_shard('t', shard, node % 3 + 1) FROM orochi.shard_status('t') WHERE shard < 3")
    assert ok(session, "SELECT shard, node FROM orochi.shard_status('t') WHERE shard < 3 AND state = 'active'") == before


@pytest.mark.slow
def test_cancel_timeout_and_failure(nodes, session):
    create(session, KINDS["heap"])
    source = placement(nodes.servers[0], "t", 0)
    with held_move(nodes, session):
        both(session, CHANGES)
        assert perform(session, "SELECT orochi.rebalance_shards()").error[0] == "55006"
        assert ok(session, "SELECT orochi.cancel_shard_moves()") == [("1",)]
        process.wait_until(lambda: state(session)[0] == "cancelled", 30, "the move is undone")
    call = f"SELECT orochi.move_shard('t', 0, {source % 3 + 1})"
    nodes.query("SELECT orochi_internal.run_here('CREATE INDEX own ON t_shard_0 (n)', '_public_parts')", node=source)
    assert perform(session, call).error[0] == "0A000" and "its own index" in state(session)[1]
    with closing(nodes.connect()) as reader:
        ok(reader, "BEGIN; TABLE t")
        ok(session, "SET orochi.shard_move_timeout = 1")
        assert perform(session, call).error[0] == "57014" and "shard_move_timeout" in state(session)[1]
    assert placement(nodes.servers[0], "t", 0) == source
    compare(nodes, session)
    refused = {"move_shard('t', 2, 1)": "22023", "move_shard('t', 0, 9)": "42704", "move_shard('twin', 0, 1)": "42809", "move_shard('t', NULL, 1)": "22004",
               "rebalance_shards('best')": "22023", "get_rebalance_plan(threshold => 'NaN')": "22023", "drain_node(1)": "55006"}
    assert {call: (perform(session, f"SELECT orochi.{call}").error or [None])[0] for call in refused} == refused
    assert perform(session, f"BEGIN; {call}").error[0] == "25001"


@pytest.mark.slow
def test_drain_and_rebalance(nodes, session):
    def counts(table):
        return dict(ok(session, "SELECT node, count(*) FROM orochi.shards WHERE table_name = %s::regclass GROUP BY 1", (table,)))

    ok(session, LEDGER.format(shards=6) + "; INSERT INTO accounts SELECT generate_series(1, 500)")
    ok(session, "SELECT orochi.drain_node(3)")
    ok(session, "CREATE TABLE t (k int); SELECT orochi.create_distributed_table('t', 'k', 10)")
    assert counts("accounts") == {"1": "3", "2": "3"} and "3" not in counts("t")
    assert perform(session, "SELECT orochi.move_shard('t', 0, 3)").error[0] == "55000"
    ok(session, "DROP TABLE t")
    ok(session, "SELECT orochi.undrain_node(3)")
    assert ok(session, "SELECT target_node FROM orochi.get_rebalance_plan('by_shard_count')") == [("3",), ("3",)]
    assert ok(session, "SELECT orochi.rebalance_shards()") == [("2",)]
    assert ok(session, "SELECT orochi.rebalance_shards()") == [("0",)]
    move(nodes, session, "accounts")
    try:
        nodes.servers[0].configure({"orochi.rebalance_interval": 1})
        nodes.servers[0].reload()
        process.wait_until(lambda: set(counts("accounts").values()) == {"2"}, 30, "the background rebalancer moves a shard", 0.1)
    finally:
        nodes.servers[0].configure({"orochi.rebalance_interval": 0})
        nodes.servers[0].reload()
    assert ok(session, "SELECT count(*) FROM accounts") == [("500",)]


def test_node_that_lacks_a_shard(nodes, session):
    create(session, KINDS["keyless"])
    ok(session, "PREPARE total AS SELECT count(*) FROM t; EXECUTE total")
    nodes.query("SELECT orochi_internal.run_here('DROP TABLE t_shard_0', '_public_parts')", node=placement(nodes.servers[0], "t", 0))
    for statement in ("EXECUTE total", "TABLE t", "DELETE FROM t"):
        assert perform(session, statement).error[0] == "55000"


def test_server_without_a_map_needs_all_shards(server, database):
    with closing(server.connect(database)) as alone:
        create(alone, KINDS["keyless"])
        ok(alone, "PREPARE total AS SELECT count(*) FROM t; EXECUTE total; ALTER TABLE t DETACH PARTITION t_shard_0")
        for statement in ("EXECUTE total", "UPDATE t SET n = 1", "INSERT INTO t VALUES ('a', 1)"):
            assert perform(alone, statement).error[0] == "55000"
        for copy in ("COPY t TO STDOUT", "COPY t FROM STDIN"):
            with pytest.raises(errors.ObjectNotInPrerequisiteState):
                alone.cursor().copy_expert(copy, io.StringIO())
        assert ok(alone, "SELECT status FROM orochi.health() WHERE hint LIKE '%resume_node()%'") == [("fail",)]
        assert ok(alone, "ALTER TABLE t ATTACH PARTITION t_shard_0 FOR VALUES WITH (MODULUS 2, REMAINDER 0); EXECUTE total") == [("250",)]


@pytest.mark.slow
def test_set_schema_waits_for_a_move(nodes, session):
    """The owner cannot use the schema, so changes are also replayed without its privileges."""
    create(session, KINDS["hypertable"])
    ok(session, "CREATE SCHEMA a; CREATE ROLE outsider; ALTER TABLE t OWNER TO outsider; REVOKE USAGE ON SCHEMA public FROM PUBLIC")
    with held_move(nodes, session):
        both(session, CHANGES)
        assert perform(session, "SET LOCAL lock_timeout = 100; ALTER TABLE t SET SCHEMA a").error[0] == "55P03"
    ok(session, "GRANT USAGE ON SCHEMA public TO PUBLIC")
    assert state(session) == ("done", None)
    ok(session, "ALTER TABLE t SET SCHEMA a; ALTER TABLE a.t SET SCHEMA public; DROP SCHEMA a")
    compare(nodes, session)
