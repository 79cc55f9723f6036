"""Distributed tables on a server that is alone: plain tables partitioned by hash, which answer as the table did that they were."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import process
from harness.session import ok, perform

DIFFERENCE = "(TABLE {0} EXCEPT ALL TABLE {1}) UNION ALL (TABLE {1} EXCEPT ALL TABLE {0})"


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    opened = server.connect(database)
    yield opened
    opened.close()


def shards(db, table):
    """The partitions of a table, each with its access method and number of rows."""
    names = ok(db, f"""SELECT c.oid::regclass, a.amname FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid JOIN pg_am a ON a.oid = c.relam
        WHERE i.inhparent = '{table}'::regclass ORDER BY length(c.relname), c.relname""")
    return [(name, method, int(ok(db, f"SELECT count(*) FROM {name}")[0][0])) for name, method in names]


def test_new_table(db):
    """Rows go to the shards, and all of them are found."""
    # pgbench and others write this parameter, which says nothing.
    ok(db, "CREATE TABLE orders (id int, customer_id int) WITH (fillfactor = 100)")
    ok(db, "SELECT orochi.create_distributed_table('orders', 'customer_id', 8)")
    ok(db, "INSERT INTO orders SELECT 1, i FROM generate_series(1, 1000) i")
    assert ok(db, "SELECT count(*), avg(customer_id) FROM orders") == [("1000", "500.5000000000000000")]
    found = shards(db, "orders")
    assert [name for name, _, _ in found] == [f"orders_shard_{number}" for number in range(8)]
    assert all(method == "heap" and rows > 50 for _, method, rows in found)
    assert ok(db, "TABLE orochi.distributed_tables") == [("orders", "customer_id", "8", "integer_ops:8", "postgres")]


@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_rows_are_moved(db, method):
    """A table with rows, indexes, foreign keys, triggers and dropped columns answers as before, and goes on to check what it checked."""
    ok(db, f"""SET orochi.default_shard_count = 5; CREATE TABLE customer (name text PRIMARY KEY);
        INSERT INTO customer SELECT 'c' || i FROM generate_series(0, 99) i;
        CREATE TABLE t (gone int, customer text DEFAULT 'c1' REFERENCES customer, number int CHECK (number >= 0), content text,
            PRIMARY KEY (customer, number)) USING {method};
        ALTER TABLE t DROP COLUMN gone; INSERT INTO t SELECT 'c' || i % 100, i, repeat('x', i % 50) FROM generate_series(0, 2999) i;
        DELETE FROM t WHERE number % 7 = 0; UPDATE t SET content = NULL WHERE number % 11 = 0; ALTER TABLE t ADD COLUMN late int DEFAULT 7;
        CREATE INDEX ON t (content); CREATE TABLE before AS TABLE t; CREATE VIEW seen AS SELECT number FROM t WHERE customer = 'c5'""")
    ok(db, "SELECT orochi.create_distributed_table('t', 'customer')")
    assert ok(db, DIFFERENCE.format("t", "before")) == []
    found = shards(db, "t")
    assert len(found) == 5 and all(kind == method and rows > 0 for _, kind, rows in found)
    assert ok(db, "SELECT count(*) FROM seen") == ok(db, "SELECT count(*) FROM before WHERE customer = 'c5'")
    ok(db, "SET enable_seqscan = off")
    assert ok(db, "SELECT customer, number FROM t WHERE content = 'xxx' ORDER BY 1, 2") == \
        ok(db, "SELECT customer, number FROM before WHERE content = 'xxx' ORDER BY 1, 2")
    for statement, code in (("INSERT INTO t VALUES ('c1', 1)", "23505"), ("INSERT INTO t VALUES ('nobody', 1)", "23503"),
                            ("INSERT INTO t VALUES ('c1', -1)", "23514"), ("DELETE FROM customer WHERE name = 'c1'", "23503")):
        assert perform(db, statement).error[0] == code
    ok(db, "INSERT INTO t (number) VALUES (10000)")
    assert ok(db, "SELECT customer, late FROM t WHERE number = 10000") == [("c1", "7")]


#: A table that is distributed, and the same one that is not, get these statements.
STATEMENTS = [
    "INSERT INTO {} SELECT i, i % 30, 'n' || i FROM generate_series(1, 500) i",
    "INSERT INTO {} VALUES (501, NULL, NULL), (502, NULL, 'b') RETURNING *",
    "INSERT INTO {} VALUES (1, 1, 'again') ON CONFLICT (id, k) DO UPDATE SET v = excluded.v RETURNING *",
    "INSERT INTO {} VALUES (1, 1, 'again') ON CONFLICT DO NOTHING",
    "UPDATE {} SET v = v || '!' WHERE k = 5",
    "UPDATE {} SET k = k + 1 WHERE id < 20",
    "UPDATE {} t SET v = o.v FROM {} o WHERE o.id = t.id + 1 AND t.k = 7",
    "DELETE FROM {} WHERE id % 13 = 0",
    "SELECT count(*), sum(id), min(v), count(DISTINCT k) FROM {}",
    "SELECT k, count(*), max(id) FROM {} GROUP BY k HAVING count(*) > 3 ORDER BY k",
    "SELECT * FROM {} WHERE k = 3 ORDER BY id",
    "SELECT a.id, b.id FROM {} a JOIN {} b USING (k) WHERE a.id < 9 ORDER BY 1, 2",
    "SELECT id, rank() OVER (PARTITION BY k ORDER BY id DESC) FROM {} ORDER BY 1 LIMIT 40",
    "SELECT id FROM {} WHERE k IS NULL ORDER BY id",
    "SELECT id FROM {} WHERE id NOT IN (SELECT k FROM {} WHERE k IS NOT NULL) ORDER BY id LIMIT 20",
    """MERGE INTO {} t USING (VALUES (40, 10), (9999, 1)) s(id, k) ON t.id = s.id AND t.k = s.k
        WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.k, 'merged')""",
    "SELECT id, k, v FROM {} ORDER BY id FOR UPDATE",
    "TRUNCATE {}",
    "SELECT count(*) FROM {}",
]


def test_same_answers(db):
    """Every statement does to a distributed table what it does to a plain one."""
    for name in ("plain", "spread"):
        ok(db, f"CREATE TABLE {name} (id int, k int, v text, UNIQUE (id, k))")
    ok(db, "SELECT orochi.create_distributed_table('spread', 'k', 7)")
    for statement in STATEMENTS:
        plain, spread = (perform(db, statement.replace("{}", name)) for name in ("plain", "spread"))
        assert plain == spread, f"{statement}\n{plain}\n{spread}"
        assert plain.error is None, f"{statement}: {plain}"


#: What a table has, the column, and the error.
REFUSED = [
    ("k int, id int PRIMARY KEY", "k", "0A000"),
    ("k int, v int, EXCLUDE USING btree (v WITH =)", "k", "0A000"),
    ("k mood", "k", "0A000"),
    ("k mood[]", "k", "0A000"),
    ("k holder", "k", "0A000"),
    ("k regclass", "k", "0A000"),
    ("k text COLLATE loose", "k", "0A000"),
    ("k json", "k", "0A000"),
    ("k point", "k", "0A000"),
    ("k int, g int GENERATED ALWAYS AS (k + 1) STORED", "g", "0A000"),
    ("k int", "nothing", "42703"),
    ("k int", "ctid", "42703"),
]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("columns, column, code", REFUSED)
def test_refused(db, columns, column, code):
    """What a partitioned table cannot have, and keys whose hash is another one elsewhere, are errors that leave the table as it was."""
    ok(db, "CREATE TYPE mood AS ENUM ('good'); CREATE TYPE holder AS (n int, m mood)")
    if "loose" in columns:
        if not ok(db, "SELECT 1 FROM pg_collation WHERE collprovider = 'i' AND collname = 'und-x-icu'"):
            pytest.skip("the server has no ICU")
        ok(db, "CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    ok(db, f"CREATE TABLE t ({columns})")
    outcome = perform(db, f"SELECT orochi.create_distributed_table('t', '{column}')")
    assert outcome.error[0] == code, outcome
    assert ok(db, "SELECT relkind FROM pg_class WHERE relname = 't'") == [("r",)]


def test_wrong_arguments(db):
    """Mistakes in the call have errors of their own."""
    ok(db, """CREATE TABLE t (k int); CREATE TABLE other (k int); CREATE TABLE texts (k text); CREATE TABLE p (k int) PARTITION BY HASH (k);
        SELECT orochi.create_distributed_table('other', 'k', 3)""")
    for arguments, code in (("'t', 'k', 0", "22023"), ("'t', 'k', 1025", "22023"), ("'t', NULL, 2", "22023"), ("'t', 'k', colocate_with => 'nobody'", "42704"),
                            ("'t', 'k', colocate_with => 't'", "42809"), ("'t', 'k', 4, 'other'", "22023"), ("'texts', 'k', colocate_with => 'other'", "0A000"),
                            ("'other', 'k'", "42710"), ("'p', 'k'", "0A000"), ("'pg_class', 'oid'", "0A000")):
        outcome = perform(db, f"SELECT orochi.create_distributed_table({arguments})")
        assert outcome.error and outcome.error[0] == code, f"{arguments}: {outcome}"
    assert perform(db, "SET orochi.default_shard_count = 1025").error[0] == "22023"


def test_colocation(db):
    """Tables whose keys have the same hashes lie together, unless they are to be alone."""
    for table, kind, more in (("a", "int", ""), ("b", "bigint", ""), ("c", "text", ""), ("d", "int", ", 4"), ("e", "int", ", 4, 'none'"),
                              ("f", "smallint", ", colocate_with => 'e'")):
        ok(db, f"CREATE TABLE {table} (k {kind}); SELECT orochi.create_distributed_table('{table}', 'k'{more})")
    found = dict(ok(db, "SELECT table_name, colocation_group FROM orochi.distributed_tables"))
    assert found == {"a": "integer_ops:32", "b": "integer_ops:32", "c": "text_ops:32", "d": "integer_ops:4", "e": "public.e:4", "f": "public.e:4"}
    ok(db, "ALTER TABLE e RENAME TO e1; CREATE TABLE e (k int); SELECT orochi.create_distributed_table('e', 'k', 4, 'none')")
    assert ok(db, "SELECT colocation_group FROM orochi.distributed_tables WHERE table_name = 'e'::regclass") == [("public.e 1:4",)]


def test_rights(db):
    """Only the owner may distribute a table, and shards have the rights of the table, also later."""
    for role in ("shard_owner", "shard_reader"):
        ok(db, f"DO 'BEGIN CREATE ROLE {role}; EXCEPTION WHEN duplicate_object THEN NULL; END'")
    ok(db, """GRANT CREATE ON SCHEMA public TO shard_owner; SET ROLE shard_owner;
        CREATE TABLE t (k int, v int); INSERT INTO t SELECT i, i FROM generate_series(1, 9) i;
        GRANT SELECT ON t TO shard_reader; SET ROLE shard_reader""")
    create = "SELECT orochi.create_distributed_table('t', 'k', 2)"
    assert perform(db, create).error[0] == "42501"
    ok(db, f"SET ROLE shard_owner; {create}; SET ROLE shard_reader")
    assert ok(db, "SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM t_shard_0) + (SELECT count(*) FROM t_shard_1)") == [("9", "9")]
    ok(db, "SET ROLE shard_owner; REVOKE SELECT ON t FROM shard_reader; SET ROLE shard_reader")
    for table in ("t", "t_shard_0"):
        assert perform(db, f"SELECT * FROM {table}").error[0] == "42501"
    ok(db, "RESET ROLE; ALTER TABLE t OWNER TO postgres; SET ROLE shard_owner")
    assert perform(db, "SELECT * FROM t_shard_0").error[0] == "42501"


def test_undone(db):
    """A transaction that fails leaves the table as it was."""
    ok(db, "CREATE TABLE t (k int PRIMARY KEY, v text); INSERT INTO t SELECT i, 'v' || i FROM generate_series(1, 100) i; CREATE TABLE before AS TABLE t")
    ok(db, "BEGIN; SELECT orochi.create_distributed_table('t', 'k', 4); INSERT INTO t VALUES (1000); ROLLBACK")
    assert ok(db, DIFFERENCE.format("t", "before")) == []
    assert ok(db, "SELECT relkind, (SELECT count(*) FROM pg_class WHERE relname LIKE 't_shard%') FROM pg_class WHERE relname = 't'") == [("r", "0")]


@pytest.mark.parametrize("create", ["create_distributed_table('t', 'k')", "create_hypertable('t', 'k', 10, migrate_data => true)"])
def test_dropped_at_once(db, create):
    """What the session has counted of the table's indexes is forgotten with them."""
    ok(db, "CREATE TABLE t (k int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 100)")
    ok(db, f"SELECT orochi.{create}")
    ok(db, "DROP TABLE t")
    assert ok(db, "SELECT 1") == [("1",)]


@pytest.mark.slow
def test_dump_and_restore(server, db, database):
    """A restored table is as distributed as the dumped one was."""
    ok(db, "CREATE TABLE t (k int PRIMARY KEY, v text) USING columnar; INSERT INTO t SELECT i, 'v' || i FROM generate_series(1, 1000) i")
    ok(db, "SELECT orochi.create_distributed_table('t', 'k', 4)")
    dump = server.run("pg_dump", server.dsn(database)).stdout
    server.query("CREATE DATABASE restored_shards")
    try:
        server.run("psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", "-d", server.dsn("restored_shards"), "-f", "-", stdin=dump)
        restored = server.connect("restored_shards")
        for query in ("TABLE orochi.distributed_tables", "SELECT * FROM t ORDER BY k"):
            assert ok(restored, query) == ok(db, query)
        assert shards(restored, "t") == shards(db, "t")
        restored.close()
    finally:
        server.query("DROP DATABASE restored_shards WITH (FORCE)")


def same(cluster, query):
    """What all nodes answer, which has to be the same."""
    answers = [cluster.query(query, node=node) for node in (1, 2, 3)]
    assert answers[0] == answers[1] == answers[2], answers
    return answers[0]


@pytest.fixture(name="node")
def connection_to_a_node(cluster):
    """A session on the second node; what it has made is dropped afterwards."""
    opened = cluster.connect(2)
    yield opened
    opened.close()


def test_progress(cluster, node):
    """Others see how many rows have been read. A function that waits for a lock holds it up at the first index."""
    ok(node, """CREATE FUNCTION waits(k int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(7); RETURN k; END';
        CREATE TABLE t (k int); INSERT INTO t SELECT generate_series(1, 2500); CREATE INDEX ON t (waits(k))""")
    watcher = cluster.connect(2)
    ok(watcher, "SELECT pg_advisory_lock(7)")
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(ok, node, "SELECT orochi.create_distributed_table('t', 'k', 6)")
        try:
            shown = "SELECT relid = 't'::regclass, heap_tuples_scanned FROM pg_stat_progress_cluster WHERE phase = 'rebuilding index'"
            assert process.wait_until(lambda: ok(watcher, shown), 60, "indexes are built") == [("t", "2500")]
        finally:
            watcher.close()
        done.result()
    assert not ok(node, "TABLE pg_stat_progress_cluster")
    ok(node, "DROP TABLE t; DROP FUNCTION waits")


def test_on_every_node(cluster, node):
    """A table with rows and all that belongs to it is made on every node, and its rows are where the map says."""
    ok(node, "CREATE ROLE all_reader LOGIN")
    ok(node, """CREATE TABLE "All" (id int, k text COLLATE "C" DEFAULT 'x', v numeric(8, 2) CHECK (v >= 0), at timestamptz, parts int[], PRIMARY KEY (k, id));
        CREATE INDEX "an index" ON "All" (v DESC) WHERE v > 3; COMMENT ON TABLE "All" IS 'it''s whole'; GRANT SELECT ON "All" TO all_reader;
        ALTER TABLE "All" ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY few ON "All" TO all_reader USING (id < 10);
        INSERT INTO "All"
        SELECT i, CASE WHEN i % 7 > 0 THEN E'a\\t\\\\' || i ELSE '' END, i / 3.0, now() - i * interval '1 hour', ARRAY[i, NULL] FROM generate_series(1, 300) i;
        CREATE TABLE before AS TABLE "All"; SELECT orochi.create_distributed_table('"All"', 'k', 6)""")
    assert ok(node, DIFFERENCE.format('"All"', "before")) == []
    assert same(cluster, """SELECT count(*), sum(id), sum(v) FROM "All" """)[0][0] == "300"
    assert same(cluster, """SELECT orochi_internal.table_statements('"All"'::regclass)""")
    placed = same(cluster, "SELECT shard, node FROM orochi.shards ORDER BY 1")
    assert len(placed) == 6 and {node for _, node in placed} == {"1", "2", "3"}
    for number in (1, 2, 3):
        here = cluster.query("""SELECT shard::text FROM orochi_internal.local_shards('"All"') ORDER BY 1""", node=number)
        assert here == [(shard,) for shard, node in placed if node == str(number)]
    for number in (1, 2, 3):
        found = cluster.query("""SET ROLE all_reader; SELECT count(*) FROM "All" """, node=number)
        assert found == [("9",)]
    ok(node, 'DROP TABLE "All"')
    assert same(cluster, "SELECT to_regclass('\"All\"'), (SELECT count(*) FROM orochi.distributed_tables)") == [(None, "0")]


def test_reference_table(cluster, node):
    """A reference table has its rows on every node, and foreign keys may name it."""
    ok(node, """CREATE TABLE currency (code text PRIMARY KEY, name text) USING columnar;
        INSERT INTO currency SELECT 'c' || i, repeat('x', i) FROM generate_series(1, 50) i;
        SELECT orochi.create_reference_table('currency'); CREATE TABLE price (id int PRIMARY KEY, code text REFERENCES currency);
        INSERT INTO price SELECT i, 'c' || i FROM generate_series(1, 50) i;
        SELECT orochi.create_distributed_table('price', 'id', 3)""")
    assert same(cluster, "SELECT count(*), sum(length(name)) FROM currency") == [("50", "1275")]
    assert same(cluster, "SELECT count(*), sum(length(name)) FROM price JOIN currency USING (code)") == [("50", "1275")]
    ok(node, "ALTER TABLE currency ADD COLUMN sign text DEFAULT '$'")
    assert same(cluster, "SELECT count(sign) FROM currency") == [("50",)]
    ok(node, """CREATE TABLE sale (price int, n int, PRIMARY KEY (price, n)); SELECT orochi.create_distributed_table('sale', 'price', 3);
        ALTER TABLE sale ADD FOREIGN KEY (price) REFERENCES price; ALTER TABLE price ADD COLUMN note text;
        INSERT INTO sale SELECT i, i FROM generate_series(1, 50) i""")
    assert perform(node, "INSERT INTO sale VALUES (51, 1)").error[0] == "23503"
    assert perform(node, "ALTER TABLE sale ADD FOREIGN KEY (n) REFERENCES price").error[0] == "0A000"
    ok(node, "ALTER INDEX sale_pkey RENAME TO sale_key; DROP TABLE sale, price, currency")
    assert same(cluster, "SELECT count(*) FROM orochi.distributed_tables") == [("0",)]


def test_foreign_keys(cluster, node):
    """Tables that refer to each other are distributed one after the other. Until the last one is, no row is there that other nodes do not know of."""
    ok(node, """CREATE TABLE owner (id int PRIMARY KEY, n int); CREATE TABLE pet (owner int REFERENCES owner, n int, PRIMARY KEY (owner, n));
        INSERT INTO owner SELECT i, i FROM generate_series(1, 50) i; SELECT orochi.create_distributed_table('owner', 'id', 3)""")
    assert perform(node, "INSERT INTO pet VALUES (1, 1)").error[0] == "0A000"
    ok(node, "SELECT orochi.create_distributed_table('pet', 'owner', 3); INSERT INTO pet SELECT i, i FROM generate_series(1, 40) i")
    assert perform(node, "INSERT INTO pet VALUES (51, 1)").error[0] == "23503"
    ok(node, "ALTER TABLE pet DROP CONSTRAINT pet_owner_fkey; INSERT INTO pet VALUES (51, 1)")
    assert perform(node, "ALTER TABLE pet ADD FOREIGN KEY (owner) REFERENCES owner").error[0] == "23503"
    ok(node, "DELETE FROM pet WHERE owner = 51; ALTER TABLE pet ADD FOREIGN KEY (owner) REFERENCES owner")
    assert perform(cluster.connect(2), "DELETE FROM owner").error[0] == "23503"
    ok(node, "CREATE TABLE toy (owner int REFERENCES owner)")
    assert perform(node, "INSERT INTO toy VALUES (1)").error[0] == "0A000"
    ok(node, "ALTER TABLE toy DROP CONSTRAINT toy_owner_fkey; INSERT INTO toy VALUES (1)")
    assert perform(node, "ALTER TABLE toy ADD FOREIGN KEY (owner) REFERENCES owner").error[0] == "0A000"
    ok(node, "DROP TABLE toy; DROP TABLE pet, owner")


#: Tables that only a server alone can distribute.
ALONE = ["id int DEFAULT nextval('numbers'), k int"]


def test_refused_on_a_cluster(cluster, node):
    """What other nodes could not have is refused by name, and what they have already is not touched."""
    ok(node, "CREATE TEMPORARY SEQUENCE numbers")
    for columns in ALONE:
        ok(node, f"CREATE TABLE t ({columns})")
        assert perform(node, "SELECT orochi.create_distributed_table('t', 'k')").error[0] == "0A000"
        ok(node, "DROP TABLE t")
    cluster.query("CREATE TABLE t (other text)", node=3)
    ok(node, "CREATE TABLE t (k int)")
    assert perform(node, "SELECT orochi.create_distributed_table('t', 'k')").error[::2] == ("42P07", 'relation "t" already exists')
    assert ok(node, "SELECT relkind FROM pg_class WHERE relname = 't'") == [("r",)]
    assert cluster.query("SELECT to_regclass('t')", node=1) == [(None,)]
    cluster.query("DROP TABLE t", node=3)
    ok(node, "DROP TABLE t; DROP SEQUENCE numbers")


#: Statements that leave another table behind, on all nodes the same.
CHANGES = [
    "ALTER TABLE t ADD COLUMN added text DEFAULT 'new'", "ALTER TABLE t RENAME COLUMN v TO w", "CREATE INDEX ON t (w)", "ALTER TABLE t ADD CHECK (w > 0)",
    "ALTER TABLE t ALTER w SET NOT NULL, ALTER w SET DEFAULT 5", "ALTER TABLE t ADD PRIMARY KEY (k)", "GRANT SELECT ON t TO PUBLIC",
    "CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW WHEN (OLD.w > 3) EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    "ALTER TABLE t DISABLE TRIGGER ALL", "ALTER TABLE t ENABLE TRIGGER ALL", "ALTER TABLE t ADD twice int GENERATED ALWAYS AS (k * 2) STORED",
    "ALTER TABLE t ALTER twice DROP EXPRESSION",
    "ALTER TABLE t DISABLE TRIGGER g", "DROP TRIGGER g ON t", "DROP INDEX t_w_idx", "COMMENT ON COLUMN t.w IS 'seen'",
    "ALTER TABLE t ALTER w TYPE bigint", "ALTER TABLE t ALTER w TYPE numeric USING abs(w) * 1.5",
    "ALTER TABLE t RENAME TO u", "ALTER TABLE u RENAME TO t", "ALTER TABLE t ADD COLUMN id serial",
]
NOT_YET = [
    "ALTER TABLE t SET UNLOGGED",
]


@pytest.mark.slow
@pytest.mark.parametrize("making", ["create_distributed_table('t', 'k', 4)", "create_distributed_table('t', 'k', 1)", "create_reference_table('t')"])
def test_added_columns(cluster, node, making):
    """The rows that are there get one value of a default such as now(), as the session's settings have it; later rows get their own."""
    ok(node, f"CREATE TABLE t (k int); INSERT INTO t SELECT generate_series(1, 100); SELECT orochi.{making}")
    for number in (1, 2, 3):
        session = cluster.connect(number, options={"datestyle": "German", "timezone": "Asia/Kathmandu"})
        ok(session, f"""BEGIN; ALTER TABLE t ADD at{number} timestamptz NOT NULL DEFAULT now(), ADD said{number} text DEFAULT now()::text || $$ '\\$$,
            ADD none{number} text DEFAULT current_setting('no.such', true), ADD IF NOT EXISTS k int DEFAULT pg_backend_pid()""")
        assert ok(session, f"SELECT count(*) FROM t WHERE at{number} = now() AND said{number} = now()::text || $$ '\\$$ AND none{number} IS NULL") == [("100",)]
        ok(session, "COMMIT")
        session.close()
    ok(node, "INSERT INTO t SELECT generate_series(101, 200)")
    assert same(cluster, "SELECT count(DISTINCT at1), count(DISTINCT said2), count(DISTINCT at3) FROM t") == [("2", "2", "2")]
    ok(node, "ALTER TABLE t ADD id uuid DEFAULT gen_random_uuid()")
    assert same(cluster, "SELECT count(DISTINCT id) FROM t") == [("200",)]
    ok(node, "DROP TABLE t")


@pytest.mark.slow
def test_statements_on_tables(cluster, node):
    """Whatever node takes a statement that changes a table, all of them execute it, or none."""
    ok(node, "CREATE TABLE t (k int, v int); INSERT INTO t SELECT i, i FROM generate_series(1, 100) i")
    ok(node, "SELECT orochi.create_distributed_table('t', 'k', 4)")
    other = cluster.connect(3)
    for statement in CHANGES:
        before = same(cluster, "SELECT orochi_internal.table_statements(to_regclass('t'))")
        ok(other, f"BEGIN; {statement}; ROLLBACK")
        assert same(cluster, "SELECT orochi_internal.table_statements(to_regclass('t'))") == before
        ok(other, statement)
        assert same(cluster, "SELECT orochi_internal.table_statements(coalesce(to_regclass('t'), to_regclass('u')))") != before
    assert same(cluster, "SELECT count(*), sum(w), min(added) FROM t") == [("100", "7575.0", "new")]
    for statement in NOT_YET:
        assert perform(other, statement).error[0] == "0A000", statement
    ok(other, "TRUNCATE t")
    assert same(cluster, "SELECT count(*) FROM t") == [("0",)]
    ok(other, "DROP TABLE t")
    other.close()
    assert same(cluster, "SELECT to_regclass('t')") == [(None,)]


def test_dropped_with_others(cluster, node):
    """What would change a table on one node alone, because something else is dropped there, is refused; on all nodes it goes."""
    ok(node, "CREATE SCHEMA s; CREATE DOMAIN s.small AS int; CREATE TABLE s.t (k int, v s.small); SELECT orochi.create_distributed_table('s.t', 'k', 3)")
    ok(node, "SET orochi.enable_ddl_propagation = off")
    for statement in ("DROP SCHEMA s CASCADE", "DROP DOMAIN s.small CASCADE"):
        assert perform(node, statement).error[0] == "0A000"
    ok(node, "RESET orochi.enable_ddl_propagation; CREATE VIEW seen AS SELECT k FROM s.t")
    ok(node, "DROP DOMAIN s.small CASCADE")
    assert same(cluster, "SELECT attname FROM pg_attribute WHERE attrelid = 's.t'::regclass AND attnum > 0 AND NOT attisdropped") == [("k",)]
    ok(node, "DROP SCHEMA s CASCADE")
    assert same(cluster, "SELECT to_regclass('s.t'), to_regclass('seen'), (SELECT count(*) FROM orochi.distributed_tables)") == [(None, None, "0")]


def test_mixed_lists(cluster, node):
    """Statements that name tables of the cluster and others do to each what they would do to it alone."""
    ok(node, "CREATE TABLE t (k int); SELECT orochi.create_distributed_table('t', 'k', 3); CREATE TABLE mine AS SELECT 1 AS v")
    cluster.query("CREATE TABLE mine AS SELECT 3 AS v", node=3)
    ok(node, "INSERT INTO t SELECT generate_series(1, 20); GRANT SELECT ON t, mine TO PUBLIC; LOCK TABLE mine, t; TRUNCATE mine, t")
    assert same(cluster, "SELECT count(*), (SELECT relacl::text FROM pg_class WHERE oid = 't'::regclass) FROM t")[0][0] == "0"
    assert cluster.query("SELECT v, (SELECT relacl FROM pg_class WHERE oid = 'mine'::regclass) FROM mine", node=3) == [("3", None)]
    ok(node, "DROP TABLE mine, t")
    assert same(cluster, "SELECT to_regclass('t')") == [(None,)]
    assert cluster.query("SELECT v FROM mine", node=3) == [("3",)]
    cluster.query("DROP TABLE mine", node=3)


@pytest.mark.slow
def test_sequences(cluster, node):
    """Rows that are inserted through any node get numbers of their own."""
    ok(node, """CREATE TABLE t (id serial, big bigint GENERATED ALWAYS AS IDENTITY, k int, PRIMARY KEY (k, id));
        INSERT INTO t (k) SELECT generate_series(1, 100); SELECT orochi.create_distributed_table('t', 'k', 3)""")
    for number in (1, 2, 3):
        cluster.query("INSERT INTO t (k) SELECT generate_series(1, 50)", node=number)
    assert same(cluster, "SELECT count(*), count(DISTINCT id), count(DISTINCT big), min(id) FROM t") == [("250", "250", "250", "1")]
    ok(node, "ALTER TABLE t ADD COLUMN other serial")
    assert same(cluster, "SELECT count(DISTINCT other) FROM t") == [("250",)]
    ok(node, "TRUNCATE t RESTART IDENTITY; ALTER TABLE t ALTER big DROP IDENTITY")
    assert same(cluster, "SELECT count(*) FROM pg_attribute WHERE attrelid = 't'::regclass AND attidentity <> ''") == [("0",)]
    ok(node, "DROP TABLE t")
    assert same(cluster, "SELECT to_regclass('t_id_seq')") == [(None,)]


@pytest.mark.slow
def test_ordinary_again(cluster, node):
    """A table that is not distributed any more is on the node that was asked, with its rows and all that belongs to it, and on no other."""
    ok(node, """CREATE TABLE t (gone int, id serial, k text, v int CHECK (v > 0), twice int GENERATED ALWAYS AS (v * 2) STORED,
            PRIMARY KEY (k, id)) USING columnar;
        ALTER TABLE t DROP COLUMN gone; CREATE INDEX also ON t (v); COMMENT ON TABLE t IS 'mine'; ALTER TABLE t ENABLE ROW LEVEL SECURITY;
        INSERT INTO t (k, v) SELECT 'k' || i, i FROM generate_series(1, 300) i;
        CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
        CREATE TABLE r (id int PRIMARY KEY); INSERT INTO r SELECT generate_series(1, 9); SELECT orochi.create_reference_table('r');
        CREATE TABLE as_it_was AS TABLE t""")
    described = "SELECT s FROM orochi_internal.table_statements('{}') s WHERE s !~ 'PARTITION|CREATE SEQUENCE' ORDER BY 1"
    there = [ok(node, described.format(table)) for table in "tr"]
    ok(node, "SELECT orochi.create_distributed_table('t', 'k', 5)")
    cluster.query("INSERT INTO t (k, v) VALUES ('new', 1000)", node=3)
    ok(node, "INSERT INTO as_it_was SELECT * FROM t WHERE k = 'new'; CREATE VIEW seen AS SELECT k FROM t")
    for statement in ("BEGIN", "SELECT orochi.undistribute_table('t')", "ROLLBACK"):
        ok(node, statement)
    assert same(cluster, "SELECT count(*) FROM t") == [("301",)]
    ok(node, "SELECT orochi.undistribute_table('t'), orochi.undistribute_table('r')")
    assert ok(node, DIFFERENCE.format("t", "as_it_was")) == []
    assert [[line for line in ok(node, described.format(table))] for table in "tr"] == there
    method = "SELECT amname FROM pg_am a JOIN pg_class c ON c.relam = a.oid WHERE c.oid = 't'::regclass"
    assert ok(node, f"SELECT count(*), ({method}) FROM r") == [("9", "columnar")]
    assert [cluster.query("SELECT to_regclass('t'), to_regclass('r')", node=number) for number in (1, 3)] == [[(None, None)]] * 2
    assert ok(node, "INSERT INTO t (k, v) VALUES ('next', 1) RETURNING id > (SELECT max(id) FROM as_it_was)") == [("t",)]
    assert perform(node, "SELECT orochi.undistribute_table('t')").error[0] == "42809"
    assert ok(node, "SELECT count(*) FROM seen") == [("302",)]
    ok(node, "DROP TABLE t, r, as_it_was CASCADE")


def test_shard_for_value(cluster, node):
    """Any value, as a literal or of another type, is where its rows are."""
    ok(node, "CREATE TABLE t (k bigint, at date); SELECT orochi.create_distributed_table('t', 'k', 7); INSERT INTO t SELECT i FROM generate_series(1, 50) i")
    for number in (1, 2, 3):
        assert cluster.query("""SELECT count(*) FROM ONLY t UNION ALL SELECT count(*) FROM orochi_internal.local_shards('t') s, generate_series(1, 50) i
            WHERE orochi.get_shard_for_value('t', i) = s.shard AND NOT (xpath('/row/n/text()', query_to_xml(format(
                'SELECT count(*) AS n FROM %s WHERE k = %s', s.part, i), false, true, '')))[1]::text = '1'""", node=number) == [("50",), ("0",)]
    assert ok(node, """SELECT bool_and(orochi.get_shard_for_value('t', i) = orochi.hash_value(i) % 7 AND orochi.hash_value(i) = orochi.hash_value(i::bigint))
        FROM generate_series(-9, 99) i""") == [("t",)]
    assert ok(node, """SELECT orochi.get_shard_for_value('t', '42') = orochi.get_shard_for_value('t', 42::numeric),
        orochi.get_shard_for_value('t', NULL) < 7""") == [("t", "t")]
    for call, code in (("get_shard_for_value('t', 'x')", "22P02"), ("get_shard_for_value('pg_class', 1)", "42809"), ("get_shard_for_value(NULL, 1)", "22004"),
                       ("hash_value(point '1,1')", "0A000")):
        assert perform(node, f"SELECT orochi.{call}").error[0] == code, call
    ok(node, "DROP TABLE t")


@pytest.mark.slow
def test_status(cluster, node):
    """Shards are listed with their nodes, and with what is wrong."""
    ok(node, "CREATE TABLE t (k int); SELECT orochi.create_distributed_table('t', 'k', 3)")
    status = "SELECT shard, node, state FROM orochi.shard_status('t') ORDER BY 1"
    placed = same(cluster, "SELECT shard, node FROM orochi.shards ORDER BY 1")
    assert same(cluster, status) == [(shard, node, "active") for shard, node in placed]
    lost = next(shard for shard, node in placed if node == "2")
    cluster.query(f"SELECT orochi_internal.run_here('ALTER TABLE t DETACH PARTITION t_shard_{lost}; DROP TABLE t_shard_{lost}', 'public, _public_parts')",
                  node=2)
    assert same(cluster, status) == [(shard, node, "missing" if shard == lost else "active") for shard, node in placed]
    health = "SELECT status, object FROM orochi.health() WHERE \"check\" = 'distributed tables'"
    assert [cluster.query(health, node=number) for number in (1, 2, 3)] == [[("fail", f"public.t{where}")] for where in (" on node 2", "", " on node 2")]
    ok(node, "DROP TABLE t")
