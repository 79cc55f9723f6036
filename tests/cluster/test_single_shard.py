"""Single-shard tables and materialized views are ordinary relations. Compared with a plain server, through the owner and the other nodes."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from test_ddl import DISTRIBUTED, REFERENCE, pair, sessions  # noqa: F401

from harness import moves, process, settings
from harness.cluster import Cluster
from harness.mirror import attempt
from harness.session import ok, perform

# ruff: noqa: F811
pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
DEFAULT = "SET orochi.default_table_type = single_shard"
RELATIONS = """SELECT relname, relkind, relpersistence, relispopulated, reloptions, ARRAY(
        SELECT (attname, attislocal)::text FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
    FROM pg_class c WHERE relnamespace = current_schema::regnamespace ORDER BY 1"""
#: Everything that a table with a shard cannot be.
SCHEMA = """CREATE TABLE base (id int PRIMARY KEY, gone int, note text, CHECK (id < 900)) WITH (fillfactor = 80); ALTER TABLE base DROP gone;
    CREATE TABLE extra (flag bool, size varchar CHECK (size BETWEEN 'a' AND 'z' AND size IN ('s', 'm')));
    CREATE TABLE child (own int) INHERITS (base, extra);
    CREATE UNLOGGED TABLE slots (during int4range, EXCLUDE USING gist (during WITH &&));
    CREATE TYPE shape AS (id int); CREATE TABLE typed OF shape;
    CREATE TABLE hashed (id int REFERENCES base ON DELETE CASCADE) PARTITION BY HASH (id);
    CREATE TABLE hashed_0 PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE hashed_1 PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    CREATE RULE copied AS ON UPDATE TO base DO ALSO INSERT INTO typed VALUES (OLD.id);
    INSERT INTO base SELECT i, 'n' || i FROM generate_series(1, 9) i; INSERT INTO child VALUES (20, 'c', true, 's', 1);
    INSERT INTO hashed SELECT id FROM ONLY base; INSERT INTO slots VALUES ('[1,5)');
    CREATE MATERIALIZED VIEW totals AS SELECT count(*) AS n FROM base; CREATE UNIQUE INDEX ON totals (n);
    CREATE MATERIALIZED VIEW later AS TABLE totals WITH NO DATA"""
CONTENTS = " UNION ALL ".join(f"SELECT tableoid::regclass::text, t::text FROM {table} t" for table in ("base", "slots", "typed", "hashed", "totals"))


@pytest.fixture
def app(pair):
    for node in pair.nodes:
        ok(node, DEFAULT)
    yield pair
    for node in pair.nodes:
        ok(node, "RESET orochi.default_table_type")


def compare(pair, *scripts, check=CONTENTS):
    for script in scripts:
        statements = [*([script] if isinstance(script, str) else script), check]
        expected = attempt(pair.plain, *statements)
        for node in pair.nodes:
            found = attempt(node, *statements)
            assert found == expected, (script, found.report)


def test_statements(app):
    app.create(SCHEMA)
    app.same(RELATIONS)
    app.same("SELECT ctid, id FROM ONLY base ORDER BY id")
    compare(
        app,
        "SELECT id, pg_backend_pid() > 0, ctid, xmin <> 0, b, tableoid = 'child'::regclass FROM base b",
        "SELECT count(*), pg_backend_pid() > 0 FROM ONLY base JOIN ONLY base other USING (id)",
        "SELECT id FROM base WHERE id + pg_backend_pid() > 0 FOR UPDATE",
        "UPDATE base SET note = upper(note) WHERE id > 7 RETURNING tableoid::regclass, note",
        "DELETE FROM ONLY base WHERE ctid IN (SELECT ctid FROM ONLY base ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED) RETURNING id",
        "WITH ids AS (SELECT id + 50 AS id FROM base) INSERT INTO child (id) SELECT id FROM ids RETURNING xmax = 0",
        "INSERT INTO slots VALUES ('[4,9)')",
        "COPY hashed_0 FROM STDIN\n3\n",
        ["TRUNCATE slots", "COPY slots FROM STDIN (FREEZE)\n[2,3)\n"],
        ["DECLARE c CURSOR FOR TABLE slots", "INSERT INTO slots VALUES ('[7,8)')", "FETCH ALL FROM c"],
        ["DELETE FROM child", "REFRESH MATERIALIZED VIEW totals", "REFRESH MATERIALIZED VIEW later", "TABLE later"],
        "TABLE later",
    )


def test_forwarded_writes(app):
    app.create("""CREATE TABLE t (id int PRIMARY KEY, code varchar(2), tags int[]); CREATE TABLE s (id int, name text);
        INSERT INTO s SELECT i, 'n' || i FROM generate_series(1, 12) i; INSERT INTO t VALUES (1), (2);
        CREATE VIEW few WITH (security_barrier) AS SELECT * FROM s WHERE id < 4; GRANT USAGE ON SCHEMA app TO clerk; GRANT ALL ON t, few TO clerk""")
    compare(
        app,
        "INSERT INTO t SELECT id, name FROM s WHERE id > 2",
        "INSERT INTO t SELECT id, name FROM s WHERE id < 5 ON CONFLICT (id) DO UPDATE SET code = excluded.code RETURNING id, xmax = 0",
        "INSERT INTO t (id, tags[2]) SELECT id + 2, id FROM s",
        "INSERT INTO t VALUES ((SELECT max(id) FROM s)), (77)",
        "UPDATE t SET code = name FROM s WHERE s.id = t.id AND s.xmin <> 0",
        "MERGE INTO t USING s ON s.id = t.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id)",
        "WITH gone AS (DELETE FROM s RETURNING id) INSERT INTO t SELECT id + 5 FROM gone",
        ["SET LOCAL ROLE clerk", "INSERT INTO t SELECT id + 5 FROM s"],
        ["SET LOCAL ROLE clerk", "INSERT INTO t SELECT id + 5 FROM few"],
        check="TABLE t",
    )
    for node in app.nodes:
        assert "DistributedScan" not in str(ok(node, "EXPLAIN INSERT INTO t SELECT max(id) FROM s"))


def test_rules_and_views(app):
    app.create("""CREATE TABLE t (k int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a'), (2, 'b');
        CREATE VIEW ruled AS TABLE t; CREATE VIEW computed AS SELECT *, 7 AS seven FROM t;
        CREATE RULE changed AS ON UPDATE TO ruled DO INSTEAD UPDATE t SET k = NEW.k, v = NEW.v WHERE k = OLD.k;
        CREATE RULE added AS ON INSERT TO ruled DO INSTEAD INSERT INTO t VALUES (NEW.*) ON CONFLICT (k) DO UPDATE SET v = excluded.v""")
    compare(
        app, "UPDATE ruled SET v = 'c' WHERE k = 2", "INSERT INTO ruled VALUES (2, 'd')",
        "INSERT INTO computed VALUES (2), (3) ON CONFLICT (k) DO UPDATE SET v = 'e' RETURNING old.seven, new.seven",
        ["SET LOCAL IntervalStyle = iso_8601", "INSERT INTO t VALUES (1) ON CONFLICT (k) DO UPDATE SET v = concat(t.v, excluded)"],
        ["DECLARE c CURSOR FOR TABLE t FOR UPDATE", "UPDATE t SET v = 'f' WHERE k = 1", "FETCH ALL FROM c"],
        check="TABLE t",
    )


def test_serial_columns_are_drawn_in_order(app):
    app.create("CREATE TABLE t (id serial, other bigint CONSTRAINT present NOT NULL GENERATED ALWAYS AS IDENTITY, v bigint)")
    for statement in ("DEFAULT VALUES", "(v) VALUES (1), (2)", "(v) VALUES (currval('t_id_seq'))", "(v) SELECT max(id) FROM t"):
        for node in app.nodes:
            for text in (f"INSERT INTO t {statement} RETURNING *", "SELECT lastval(), currval('t_id_seq')"):
                assert ok(node, text) == ok(app.plain, text), statement


@pytest.mark.slow
def test_cached_statement_within_propagated_ddl(app):
    app.create("""CREATE TABLE t AS SELECT generate_series(1, 5) AS k; CREATE FUNCTION fails() RETURNS void LANGUAGE sql AS 'GRANT clerk TO clerk';
        CREATE FUNCTION survives(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM app.fails(); EXCEPTION WHEN OTHERS THEN RETURN $1; END'""")
    compare(app, "CREATE INDEX ON t (survives(k))", check="TABLE t")


@pytest.mark.slow
def test_serializable_counts_only_the_owner(app):
    app.create("CREATE TABLE t (k int)")
    for node in app.nodes:
        ok(node, "BEGIN ISOLATION LEVEL SERIALIZABLE; INSERT INTO t VALUES (1)")
    assert [perform(node, "COMMIT").error for node in app.nodes] == [None] * 3


@pytest.mark.slow
def test_query_planned_during_no_inherit(app):
    app.create("CREATE TABLE parent (k int); CREATE TABLE child () INHERITS (parent); INSERT INTO child VALUES (1)")
    waiting = "SELECT FROM pg_locks WHERE NOT granted"
    for reader, writer, third in (app.nodes, app.nodes[::-1]):
        ok(writer, "BEGIN; ALTER TABLE child NO INHERIT parent")
        with ThreadPoolExecutor() as pool:
            read = pool.submit(ok, reader, "TABLE parent")
            process.wait_until(lambda third=third: ok(third, f"{waiting} UNION ALL SELECT FROM orochi.run_on_nodes('{waiting}')"), 30, "the query waits")
            ok(writer, "COMMIT")
            read.result()
        assert ok(reader, "TABLE parent") == []
        ok(writer, "ALTER TABLE child INHERIT parent")


def test_migrations(app):
    app.create(SCHEMA)
    app.run(
        "ALTER TABLE slots SET LOGGED", "ALTER TABLE slots ADD id int GENERATED ALWAYS AS IDENTITY",
        "ALTER TABLE extra ALTER flag TYPE jsonb USING to_jsonb(flag)", "ALTER TABLE extra DROP flag", "ALTER TABLE child NO INHERIT extra",
        "CREATE UNIQUE INDEX CONCURRENTLY notes ON base (note DESC)", "CLUSTER base USING notes",
        "ALTER TABLE slots ADD FOREIGN KEY (id) REFERENCES base", "ALTER TABLE base DISABLE RULE copied", "UPDATE child SET id = 21",
        "INSERT INTO base VALUES (30)", *["REFRESH MATERIALIZED VIEW CONCURRENTLY totals"] * 3,
        "ALTER MATERIALIZED VIEW later RENAME TO sooner", "DROP MATERIALIZED VIEW sooner",
    )
    for statement in (RELATIONS, CONTENTS, "ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES base", "ALTER TABLE base ADD CHECK (id < 3)"):
        app.same(statement)
    for node in app.nodes:
        assert perform(node, "CREATE UNIQUE INDEX CONCURRENTLY odd ON base ((id % 2))").error[0] == "23505"
        assert ok(node, "SELECT 1 FROM pg_index WHERE indexrelid = 'odd'::regclass AND indisvalid") == []
        ok(node, "DROP INDEX odd")
        assert perform(node, "CREATE TEMPORARY TABLE own () INHERITS (base)").error[0] == "0A000"


def test_with_other_kinds(app):
    app.create("""CREATE TABLE r (k int PRIMARY KEY); CREATE TABLE d AS SELECT generate_series(1, 9) AS k; INSERT INTO r TABLE d;
        CREATE TABLE p (k int, day int) PARTITION BY RANGE (day)""", r=REFERENCE, d=DISTRIBUTED, p=DISTRIBUTED)
    app.run("CREATE TABLE t (k int PRIMARY KEY REFERENCES r ON DELETE CASCADE)", "INSERT INTO t SELECT k FROM d WHERE k < 5",
            "CREATE TABLE rest AS SELECT k, k AS day FROM t", "ALTER TABLE p ATTACH PARTITION rest DEFAULT",
            "CREATE MATERIALIZED VIEW m AS SELECT sum(k) FROM d JOIN t USING (k)")
    compare(app, "DELETE FROM r WHERE k < 3", "SELECT * FROM d LEFT JOIN t USING (k) JOIN p USING (k)", "SELECT * FROM t JOIN d USING (k) FOR UPDATE",
            ["DELETE FROM d WHERE k < 4", "REFRESH MATERIALIZED VIEW m", "TABLE m"], check="TABLE t")
    ok(app.nodes[1], "SELECT orochi.create_hypertable('t', 'k', 2, migrate_data => true)")
    compare(app, "INSERT INTO t VALUES (9)", "INSERT INTO t VALUES (10)", check="TABLE t")


def test_conversion_and_back(pair):
    pair.create(SCHEMA)
    ok(pair.nodes[0], "SELECT orochi.distribute_schema('app')")
    pair.same(RELATIONS)
    pair.same(CONTENTS)
    pair.run("DROP MATERIALIZED VIEW later, totals", "DROP TABLE hashed", "CREATE VIEW v AS TABLE base")
    for node in pair.nodes:
        ok(node, "SELECT orochi.undistribute_table('child')")
        assert [perform(other, "TABLE v").rows for other in pair.nodes] == [ok(pair.plain, "TABLE v") if other is node else None for other in pair.nodes]
        ok(node, "SELECT orochi.create_distributed_table('extra', NULL)")
        pair.same("SELECT * FROM v WHERE id IN (2, 20)")


@pytest.fixture
def two(installation):
    cluster = Cluster(installation, size=2)
    try:
        yield cluster.start()
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.mark.slow
def test_new_node_move_and_dump(two, make_server):
    first, expected = two.servers[0], two.query(f"{DEFAULT}; {SCHEMA}; {CONTENTS}")
    first.query(f"{DEFAULT}; CREATE TABLE wide USING columnar AS SELECT i FROM generate_series(1, 30000) i; CREATE INDEX ON wide (i)")
    relations, third = first.query(RELATIONS), make_server()
    third.query("CREATE EXTENSION orochi")
    first.query("SELECT orochi.add_node('127.0.0.1', %s)", (third.port,))
    with closing(first.connect()) as old:
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM pg_am")
        first.query("SELECT orochi.move_shard('base', 0, 3)")
        assert perform(old, "TABLE base").error[0] == "40001"
    moves.settle([*two.servers, third])
    assert first.query("SELECT node, state FROM orochi.shard_status('hashed')") == [("3", "active")]
    assert not first.query("SELECT * FROM orochi.health() h WHERE h::text ~ 'distributed tables|drift' AND status <> 'ok'")

    def restore(source, target):
        target.psql(source.run("pg_dump", source.dsn()).stdout)

    alone = make_server()
    restore(first, alone)
    for server in (*two.servers, third, alone):
        assert (server.query(CONTENTS), server.query(RELATIONS)) == (expected, relations)
        assert server.query("SELECT count(*), (SELECT i FROM wide WHERE i = 7) FROM wide") == [("30000", "7")]
    first.query("DROP TABLE base, extra, slots, typed, hashed, wide CASCADE; DROP TYPE shape")
    restore(alone, first)
    assert (third.query(CONTENTS), third.query(RELATIONS)) == (expected, relations)


@pytest.mark.slow
def test_moves_under_load(two):
    two.query(f"""{DEFAULT}; CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL DEFAULT 0, filler text);
        CREATE TABLE entries (account int NOT NULL REFERENCES accounts ON DELETE CASCADE, token bigint, amount int);
        INSERT INTO accounts SELECT generate_series(1, 2000)""")
    with moves.Transfers(two.servers, 2000, 4) as load:
        for round_number in range(1, 5):
            process.wait_until(lambda least=20 * round_number: len(load.acknowledged) > least, 120, "transfers commit")
            two.query("SELECT orochi.move_shard('accounts', 0, %s)", (3 - moves.placement(two.servers[0], "accounts", 0),))
    moves.settle(two.servers)
    assert not load.errors
    for server in two.servers:
        load.verify(server)
