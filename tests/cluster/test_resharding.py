"""Concurrent distribution and shard splits. Their crashes are in test_move_crashes.py."""

import io
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import pytest
from psycopg2 import errors

from harness import process, settings
from harness.cluster import Cluster
from harness.moves import LOCAL_LEDGER, Transfers, placement, settle
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
slow = pytest.mark.slow

COLUMNS = "k varchar(9), at int NOT NULL, n numeric, doc json, big text, twice int GENERATED ALWAYS AS (at * 2) STORED"
PARTITIONED = f"""CREATE TABLE t ({COLUMNS}, UNIQUE (k, at)) PARTITION BY RANGE (at); CREATE INDEX ON t (n);
    CREATE TABLE early PARTITION OF t FOR VALUES FROM (0) TO (100); CREATE TABLE late PARTITION OF t DEFAULT"""
SINGLE = "SELECT orochi.create_distributed_table('t', NULL)"
KINDS = {
    "heap": f"CREATE TABLE t (gone int, {COLUMNS}, UNIQUE (k, at)) WITH (fillfactor = 70); ALTER TABLE t DROP gone",
    "keyless": f"CREATE TABLE t ({COLUMNS})",
    "columnar": f"CREATE TABLE t ({COLUMNS}) USING columnar; CREATE INDEX ON t (n)",
    "partitioned": PARTITIONED,
    "single": f"CREATE TABLE t ({COLUMNS}, id serial) WITH (fillfactor = 70); {SINGLE}",
    "single partitioned": f"{PARTITIONED}; {SINGLE}",
    "hypertable": f"CREATE TABLE t ({COLUMNS}); SELECT orochi.create_distributed_table('t', 'k', 2), orochi.create_hypertable('t', 'at', 100)",
}
FILL = r"""INSERT INTO {t} SELECT 'k' || nullif(i % 29, 0), i, nullif(i % 5, 0), '{{"a": "\t"}}', E'a\\b\n"(,' FROM generate_series(1, 250) i"""
CHANGES = """UPDATE {t} SET n = n * 1.0 WHERE at % 3 = 0; DELETE FROM {t} WHERE at % 7 = 0; UPDATE {t} SET at = at + 1000 WHERE at % 10 = 1;
    UPDATE {t} SET big = (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 500) i) WHERE at BETWEEN 30 AND 40"""
DISTRIBUTE = "SELECT orochi.create_distributed_table_concurrently('t', 'k', 2, wait => %s)"
SPLIT = "SELECT orochi.split_shards('t', 6, wait => %s)"


@pytest.fixture(scope="module")
def nodes(installation):
    with Cluster(installation, config={"log_min_messages": "debug1"}) as found:
        yield found.start()


@pytest.fixture
def session(nodes):
    with closing(nodes.connect(options={"statement_timeout": settings.size("90s", "1h")})) as found:
        yield found
        ok(found, "ROLLBACK; RESET ALL; RESET ROLE")
        ok(found, "SELECT orochi.cancel_shard_moves()")
        settle(nodes.servers)
        ok(found, "DROP PUBLICATION IF EXISTS everything")
        for table in ("twin", "child", "t", "parent", "entries", "accounts", "currencies"):
            ok(found, f"DROP TABLE IF EXISTS {table} CASCADE")
    assert not nodes.disasters()


def last_move(session, columns="state, error"):
    return ok(session, f"SELECT {columns} FROM orochi.shard_moves()")[-1]


@contextmanager
def before_cutover(nodes, session, call, result="done"):
    """The rows have been copied, and attempts at the cutover time out until the context ends."""
    with closing(nodes.connect(3)) as holder:
        ok(holder, "BEGIN; LOCK orochi_internal.shard_cutover IN ROW SHARE MODE")
        ok(session, call, (False,))
        process.wait_until(lambda: last_move(session)[0] in ("catching up", "failed"), 60, "the rows are copied")
        yield holder
    settle(nodes.servers)
    assert last_move(session) == (result, None)


def both(session, sql):
    for table in ("t", "twin"):
        ok(session, sql.format(t=table))


def compare(nodes, session, shards):
    queries = [f"SELECT k, at, n, doc, big, twice FROM {{}} WHERE {condition} ORDER BY at" for condition in ("true", "k IS NULL", "k = 'k1'", "k = 'k2'")]
    for server in nodes.servers:
        assert [server.query(query.format("t")) for query in queries] == [ok(session, query.format("twin")) for query in queries]
        assert server.query("SELECT state FROM orochi.shard_status('t')") == [("active",)] * shards
        for shard, bound in server.query("SELECT relid, pg_get_partition_constraintdef(relid) FROM pg_partition_tree('t') WHERE isleaf"):
            assert not server.query(f"SELECT FROM {shard} WHERE NOT ({bound})")


@pytest.mark.parametrize("kind", [pytest.param(kind, marks=[] if kind == "heap" else slow) for kind in KINDS])
def test_changes_during_the_copy_reach_their_shards(nodes, session, kind):
    ok(session, f"{KINDS[kind]}; CREATE TABLE twin ({COLUMNS})")
    both(session, FILL)
    if kind != "hypertable":
        with before_cutover(nodes, session, DISTRIBUTE):
            assert last_move(session, "rows_copied, shard, error") == ("250", None, None)
            both(session, CHANGES + "; UPDATE {t} SET k = k || 'x' WHERE at % 4 = 0")
        compare(nodes, session, 2)
    rows = ok(session, "SELECT count(*), NULL FROM t")[0]
    with before_cutover(nodes, session, SPLIT):
        assert last_move(session, "rows_copied, error") == rows
        both(session, CHANGES)
    both(session, CHANGES)
    compare(nodes, session, 6)
    if "fillfactor" in KINDS[kind]:
        options = "SELECT reloptions FROM pg_class WHERE relname ~ '^t_shard' AND relkind = 'r'"
        assert [row for server in nodes.servers for row in server.query(options)] == [("{fillfactor=70}",)] * 6
    ok(session, "SELECT orochi.move_shard(table_name, shard, node % 3 + 1) FROM orochi.shards WHERE table_name = 't'::regclass AND shard = 5")
    compare(nodes, session, 6)


@slow
@pytest.mark.parametrize("is_local", [True, False])
def test_writers_see_no_errors(nodes, session, is_local):
    accounts = settings.size(1000, 2_500_000)
    ok(session, LOCAL_LEDGER.format(accounts=accounts))
    if not is_local:
        ok(session, "SELECT orochi.create_distributed_table('accounts', NULL), orochi.create_distributed_table('entries', NULL)")
    calls = {"create_distributed_table_concurrently('entries', 'account', 3)": nodes.servers[:1 if is_local else 3],
             "split_shards('accounts', 6)": nodes.servers}
    for call, servers in calls.items():
        with Transfers(servers, accounts, settings.size(4, 8), read=settings.size(True, False)) as load:
            ok(session, f"SELECT orochi.{call}")
            done = len(load.acknowledged)
            process.wait_until(lambda: len(load.acknowledged) > done + 10 or load.errors, 60, "writers continue")  # noqa: B023
        assert not load.errors
        load.verify(nodes.servers[1])
    assert ok(session, "SELECT count(*) - count(DISTINCT id), (SELECT count(*) FROM orochi.shards) FROM entries") == [("0", "12")]


#: Each adds one row. `{}` is a new key.
FORMS = ["INSERT INTO t VALUES ({})", "INSERT INTO t VALUES ({}) ON CONFLICT (k) DO UPDATE SET id = 0", "EXECUTE add ({})",
         "SELECT add_sql({})", "CALL add_plpgsql({})",
         "WITH new AS (INSERT INTO t VALUES ({}) RETURNING k) SELECT FROM new",
         "MERGE INTO t USING (SELECT {} k) s ON s.k = t.k WHEN NOT MATCHED THEN INSERT VALUES (s.k)",
         "COPY", "INSERT INTO t_view VALUES ({})", "INSERT INTO t SELECT {} FROM t WHERE k < 0 HAVING count(*) = 50", "EXECUTE add_if_complete ({})",
         "DO 'BEGIN IF count_stable() = 50 THEN INSERT INTO t VALUES ({}); END IF; END'"]


@slow
@pytest.mark.parametrize("at_gate", [True, False])
@pytest.mark.parametrize("is_local", [True, False])
def test_statements_that_wait_for_the_cutover(nodes, session, is_local, at_gate):
    """At the gate they have been analyzed for the old table. At its lock, they only have an old snapshot."""
    ok(session, f"""CREATE TABLE t (k int PRIMARY KEY, id bigserial); INSERT INTO t SELECT generate_series(-50, -1); {"" if is_local else SINGLE};
        CREATE VIEW t_view AS TABLE t; CREATE OR REPLACE FUNCTION count_stable() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM t WHERE k < 0';
        CREATE OR REPLACE FUNCTION add_sql(int) RETURNS void LANGUAGE sql AS 'SELECT FROM t; INSERT INTO t VALUES ($1)';
        CREATE OR REPLACE PROCEDURE add_plpgsql(int) LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES ($1); END'""")
    keys = iter(range(1000))

    def run(client, form):
        if form == "COPY":
            return client.cursor().copy_expert("COPY t (k) FROM STDIN", io.StringIO(f"{next(keys)}\n"))
        return ok(client, form.format(next(keys)))

    def configure(statement):
        for server in nodes.servers:
            server.query(f"ALTER SYSTEM {statement}")
            server.query("SELECT pg_reload_conf()")

    def await_waiters(count):
        waiting = "SELECT FROM pg_locks WHERE NOT granted"
        process.wait_until(lambda: sum(len(server.query(waiting)) for server in nodes.servers) >= count, 60, "sessions wait")

    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(len(FORMS)))
        configure("SET orochi.shard_move_lock_timeout = '5min'")
        stack.callback(configure, "RESET orochi.shard_move_lock_timeout")
        clients = [stack.enter_context(closing(nodes.connect(1 if is_local else number % 3 + 1))) for number in range(len(FORMS))]
        for client, form in zip(clients, FORMS, strict=True):
            ok(client, """SET plan_cache_mode = force_generic_plan; PREPARE add (int) AS INSERT INTO t VALUES ($1);
                PREPARE add_if_complete (int) AS INSERT INTO t SELECT $1 FROM t WHERE k < 0 HAVING count(*) = 50""")
            run(client, form)
        for call in (DISTRIBUTE, SPLIT):
            with closing(nodes.connect()) as first, closing(nodes.connect()) as second:
                if at_gate:
                    hold_at_gate(nodes, session, call, first, second)
                else:
                    ok(first, "BEGIN; LOCK orochi_internal.shard_cutover IN ROW SHARE MODE")
                    ok(session, call, (False,))
                    await_waiters(1)
                waiting = [pool.submit(run, client, form) for client, form in zip(clients, FORMS, strict=True)]
                await_waiters(len(FORMS) + (not at_gate))
            assert [str(future.exception()) for future in waiting if future.exception()] == []
            settle(nodes.servers)
            assert last_move(session) == ("done", None)
            list(map(run, clients, FORMS))
    assert ok(session, "SELECT count(*), count(DISTINCT id) FROM t WHERE k >= 0") == [(str(5 * len(FORMS)),) * 2]


def hold_at_gate(nodes, session, call, first, second):
    """The mover waits for the change log, then for the first reader, and behind its closed gate for the second."""
    with ExitStack() as stack:
        for server in nodes.servers:
            ok(stack.enter_context(closing(server.connect())), "BEGIN; LOCK orochi_internal.shard_change")
        ok(session, call, (False,))
        process.wait_until(lambda: last_move(session)[0] == "copying", 60, "changes are captured")
        ok(first, "BEGIN; PREPARE locks_the_table AS TABLE t")
    process.wait_until(lambda: ok(session, "SELECT FROM pg_locks WHERE locktype = 'virtualxid' AND NOT granted"), 60, "the mover waits")
    ok(second, "BEGIN; PREPARE locks_the_table AS TABLE t")
    ok(first, "ROLLBACK")
    gate = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 84"
    process.wait_until(lambda: all(server.query(gate) for server in nodes.servers), 60, "the gates close")


@slow
def test_writers_that_call_nextval_first(nodes, session):
    ok(session, "CREATE TABLE t (k bigserial PRIMARY KEY)")
    stop = threading.Event()

    def write():
        with closing(nodes.connect()) as client:
            keys = []
            while not stop.is_set():
                keys += ok(client, "BEGIN; SELECT nextval('t_k_seq')")
                ok(client, "INSERT INTO t VALUES (%s); COMMIT", keys[-1])
            return keys

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write) for _ in range(2)]
        try:
            ok(session, DISTRIBUTE, (True,))
        finally:
            stop.set()
    assert sorted(ok(session, "TABLE t")) == sorted(key for writer in writers for key in writer.result())


@slow
@pytest.mark.parametrize("kind", ["heap", "partitioned", "single partitioned"])
def test_the_cutover_reads_no_shard(nodes, session, kind):
    ok(session, f"{KINDS[kind]}; {FILL.format(t='t')}; CREATE TABLE child AS SELECT k, at FROM t")
    if "single" in kind:
        ok(session, "SELECT orochi.create_distributed_table('child', NULL)")
    ok(session, "ALTER TABLE child ADD FOREIGN KEY (k, at) REFERENCES t (k, at), ADD CHECK (at > 0)")
    for call in (DISTRIBUTE, SPLIT):
        with before_cutover(nodes, session, call):
            offsets = [len(server.log_text()) for server in nodes.servers]
        logs = [server.log_text()[offset:] for server, offset in zip(nodes.servers, offsets, strict=True)]
        assert "is implied by existing constraints" in "".join(logs)
        assert not re.findall(r"(?:verifying table|building index|rewriting table).*_shard_\d.*", "".join(logs))
        # Other nodes validate the key once, before they have shards.
        assert [log.count("validating foreign key") for log in logs] == [0, *[call == DISTRIBUTE and "single" not in kind] * 2]


@slow
@pytest.mark.parametrize("kind", ["heap", "columnar"])
def test_a_cutover_is_repeated_after_a_late_lock_timeout(nodes, session, kind):
    """The publication needs the DDL lock when all shards are attached. A reader of shards holds up only its own node."""
    ok(session, f"{KINDS[kind]}; CREATE TABLE twin ({COLUMNS})")
    ok(session, "CREATE PUBLICATION everything FOR TABLE t WITH (publish_via_partition_root, publish = 'insert')")
    both(session, FILL)
    for call, shards in ((DISTRIBUTE, 2), (SPLIT, 6)):
        server = nodes.servers[0 if call == DISTRIBUTE else placement(nodes.servers[0], "t", 1) - 1]
        with closing(server.connect()) as late, before_cutover(nodes, session, call) as early:
            ok(late, "BEGIN; " + ("CREATE ROLE holds_the_ddl_lock" if call == DISTRIBUTE else "TABLE t_shard_1"))
            both(session, CHANGES)
            ok(early, "ROLLBACK")
            blocked = f"SELECT FROM pg_stat_activity WHERE {late.get_backend_pid()} = ANY (pg_blocking_pids(pid))"
            with closing(server.connect()) as watcher:
                process.wait_until(partial(ok, watcher, blocked), 60, "the cutover waits", 0.01)
            both(session, CHANGES)
            ok(late, "ROLLBACK")
        compare(nodes, session, shards)


@slow
def test_growing_a_cluster(installation):
    with Cluster(installation) as cluster:
        third = cluster.servers.pop()
        first = cluster.start().servers[0]
        cluster.servers.append(third)
        third.init().start().query("CREATE EXTENSION orochi")
        cluster.query(LOCAL_LEDGER.format(accounts=100) + "; SELECT orochi.distribute_schema('public')")
        for call in ("create_distributed_table_concurrently('accounts', 'id', 2)", "split_shards('entries', 6)",
                     f"add_node('127.0.0.1', {third.port})", "rebalance_shards('by_shard_count')"):
            cluster.query(f"SELECT orochi.{call}", node=2)
        assert cluster.query("SELECT count(DISTINCT shard) FROM orochi.shards GROUP BY node") == [("2",)] * 3
        dump = first.run("pg_dump", first.dsn()).stdout
        cluster.query("DROP TABLE entries, accounts, currencies")
        first.psql(dump)
        assert third.query("SELECT count(*), (SELECT count(*) FROM orochi.shards) FROM accounts a JOIN entries ON account = a.id") == [("100", "12")]


@slow
def test_splitting_compressed_chunks_and_aggregates(nodes, session):
    query = "SELECT orochi.time_bucket(50, at), k, count(*), sum(twice) FROM {} GROUP BY 1, 2"
    refresh = "CALL orochi.refresh_continuous_aggregate('sums', NULL, NULL)"
    ok(session, f"{KINDS['hypertable']}; CREATE TABLE twin ({COLUMNS})")
    both(session, FILL)
    ok(session, f"CREATE MATERIALIZED VIEW sums WITH (orochi.continuous, orochi.materialized_only = false) AS {query.format('t')} WITH NO DATA")
    ok(session, refresh)
    for server in nodes.servers:
        server.query("SELECT orochi.compress_chunk(c, true) FROM orochi.show_local_chunks('t') c")
    with before_cutover(nodes, session, SPLIT):
        both(session, CHANGES)
        ok(session, refresh)
        both(session, "DELETE FROM {t} WHERE at % 5 = 0")
    for _ in range(2):
        for server in nodes.servers:
            for condition in ("true", "k = 'k2'"):
                found = server.query(f"SELECT * FROM sums WHERE {condition} ORDER BY 1, 2")
                assert found == ok(session, f"{query.format('twin')} HAVING {condition} ORDER BY 1, 2")
        ok(session, refresh)
        both(session, CHANGES)
    compressed = "SELECT FROM pg_partition_tree('t') JOIN pg_class c ON c.oid = relid JOIN pg_am a ON a.oid = relam WHERE amname = 'columnar'"
    assert sum(len(server.query(compressed)) for server in nodes.servers) == 6 * 3
    compare(nodes, session, 6)


def test_older_snapshots_fail(nodes, session):
    ok(session, "CREATE TABLE t AS SELECT generate_series(1, 20) k, 0 v")
    for call in (DISTRIBUTE, SPLIT):
        with ExitStack() as stack:
            readers = [stack.enter_context(closing(server.connect())) for server in nodes.servers]
            for reader in readers:
                ok(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT; SAVEPOINT start")
            ok(session, call, (True,))
            for reader in readers:
                for query in ("SELECT count(*) FROM t", "SELECT FROM t WHERE k = 1", "UPDATE t SET v = 1 WHERE k = 3", "DELETE FROM t"):
                    assert perform(reader, query).error[0] == "40001"
                    ok(reader, "ROLLBACK TO start")


@slow
@pytest.mark.parametrize("is_local", [True, False])
def test_the_definition_survives(nodes, session, is_local):
    owner = f"owner_{is_local}".lower()
    ok(session, f"""CREATE ROLE {owner}; CREATE TABLE currencies (id int PRIMARY KEY); SELECT orochi.create_reference_table('currencies');
        CREATE TABLE parent (id bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY);
        CREATE TABLE t (k int REFERENCES parent ON DELETE CASCADE, id serial, above int, note text, currency int REFERENCES currencies,
            PRIMARY KEY (k, id), FOREIGN KEY (k, above) REFERENCES t);
        CREATE TABLE child (n int DEFAULT nextval('t_id_seq'), id int, "The key" int, FOREIGN KEY ("The key", id) REFERENCES t ON DELETE CASCADE DEFERRABLE);
        INSERT INTO parent SELECT FROM generate_series(1, 30); INSERT INTO t TABLE parent; INSERT INTO child SELECT 0, id, k FROM t;
        ALTER TABLE child ADD CONSTRAINT positive CHECK (n > 0) NOT VALID,
            ADD CONSTRAINT known FOREIGN KEY (id) REFERENCES currencies NOT VALID, REPLICA IDENTITY FULL;
        ALTER TABLE t ADD late int DEFAULT 7; CREATE INDEX ON t (lower(note)) WHERE k > 0; CLUSTER t USING t_pkey;
        CREATE OR REPLACE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.note = TG_TABLE_NAME; RETURN NEW; END';
        CREATE TRIGGER stamp BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION stamp(); COMMENT ON TRIGGER stamp ON t IS 'stamps';
        ALTER TABLE t OWNER TO {owner}, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; GRANT SELECT ON parent TO {owner};
        CREATE POLICY few ON t USING (k IN (SELECT id FROM parent WHERE id > 25)); CREATE VIEW joined AS SELECT k, late FROM t JOIN child USING (id);
        CREATE PUBLICATION everything FOR TABLE t, child WITH (publish_via_partition_root)""")
    if not is_local:
        ok(session, "SELECT orochi.create_distributed_table(name, NULL) FROM unnest('{parent,t,child}'::regclass[]) name")
    for key, call in enumerate((DISTRIBUTE, SPLIT), 1):
        ok(session, call, (True,))
        assert len(perform(session, call, (True,)).notices) == 1
        ok(session, "DELETE FROM parent WHERE id = %s", (key,))
        for server in nodes.servers:
            assert server.query("SELECT count(*), min(late), (SELECT count(*) FROM child) FROM joined") == [(str(30 - key), "7", str(30 - key))]
            assert server.scalar(f"SET ROLE {owner}; SELECT count(*) FROM t") == "5"
            assert server.scalar("INSERT INTO t VALUES (9) RETURNING note") == "t"
            assert server.scalar("SELECT count(*) FROM pg_publication_tables") == "2"
            for orphan in ("(k) VALUES (-1)", "(k, above) VALUES (9, -1)", "(k, currency) VALUES (9, 1)"):
                with pytest.raises(errors.ForeignKeyViolation):
                    server.query(f"INSERT INTO t {orphan}")
        assert [perform(session, f"ALTER TABLE child VALIDATE CONSTRAINT {name}").error[0] for name in ("positive", "known")] == ["23514", "23503"]
        ok(session, f"ALTER TABLE t ADD column_{key} int")
        assert not ok(session, "SELECT * FROM orochi.health() h WHERE h::text ~* 'drift|distributed tables|shard move' AND status <> 'ok'")


@slow
def test_cancelling_changes_nothing(nodes, session):
    ok(session, "CREATE TABLE t (k serial PRIMARY KEY); INSERT INTO t SELECT FROM generate_series(1, 20)")
    relations = "SELECT relname, relkind FROM pg_class WHERE relnamespace::regnamespace::text IN ('public', '_public_parts') ORDER BY 1"
    for call in (DISTRIBUTE, SPLIT):
        before = [server.query(relations) for server in nodes.servers]
        with before_cutover(nodes, session, call, "cancelled"):
            assert perform(session, call, (True,)).error[0] == "55006"
            if call == DISTRIBUTE:
                assert [perform(session, ddl).error[0] for ddl in ("TRUNCATE t", "DROP INDEX t_pkey", "CREATE TABLE child () INHERITS (t)")] == ["55006"] * 3
            ok(session, "SELECT orochi.cancel_shard_moves()")
            settle(nodes.servers)
        assert [server.query(relations) for server in nodes.servers] == before
        ok(session, call, (True,))
    assert ok(session, "SELECT count(*) FROM t") == [("20",)]


@slow
@pytest.mark.parametrize(("definition", "call", "hint"), [
    ("CREATE TABLE t (k int, id int PRIMARY KEY)", DISTRIBUTE, "Add the column"),
    ("CREATE UNLOGGED TABLE t (k int)", DISTRIBUTE, "permanent"),
    ("CREATE TEMP TABLE t (k int)", DISTRIBUTE, "permanent"),
    ("CREATE TABLE t (k int); CREATE TABLE child () INHERITS (t)", DISTRIBUTE, "plain table"),
    ("CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE t (k int, v int REFERENCES parent)", DISTRIBUTE, "reference table"),
    ("CREATE TABLE t (k int PRIMARY KEY); CREATE TABLE child (a int REFERENCES t, b int REFERENCES t)", DISTRIBUTE, "reference table"),
    ("CREATE TABLE t (k int NOT NULL); SELECT orochi.create_hypertable('t', 'k', 10)", DISTRIBUTE, "blocks reads"),
    ("CREATE TABLE t (k int); SELECT orochi.create_reference_table('t')", DISTRIBUTE, "blocks reads"),
    ("CREATE TABLE t (k int); CREATE PUBLICATION everything FOR TABLE t", DISTRIBUTE, "publish_via_partition_root"),
    ("CREATE TABLE t (k int); SELECT orochi.create_distributed_table('t', 'k', 4)", DISTRIBUTE, "split_shards"),
    ("CREATE TABLE t (k int); SELECT orochi.create_distributed_table('t', 'k', 4)", SPLIT, "multiple of 4"),
    (f"CREATE TABLE t (k int); {SINGLE}", SPLIT, "concurrently"),
])
def test_refusals(session, definition, call, hint):
    ok(session, definition)
    with pytest.raises((errors.FeatureNotSupported, errors.InvalidParameterValue)) as refusal:
        session.cursor().execute(call, (True,))
    assert hint in refusal.value.diag.message_hint
