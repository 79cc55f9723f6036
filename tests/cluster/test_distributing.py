"""Single-shard tables, and distributing what exists already: partitioned tables, hypertables, foreign keys and views. Compared with a plain server."""

import contextlib
import itertools
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest
from test_ddl import DISTRIBUTED, REFERENCE, pair, sessions  # noqa: F401
from test_frameworks import PACKAGES

from harness import settings
from harness.cluster import Cluster
from harness.objects import ObjectServer
from harness.session import ok, perform

# ruff: noqa: F811
pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
SINGLE = "create_distributed_table('{}', NULL)"
sharded_or_not = pytest.mark.parametrize("kind", [DISTRIBUTED, SINGLE], ids=["distributed", "single shard"])


def state(session, statement):
    error = perform(session, statement).error
    return error and error[0]


def try_on_each(pair, statements, check):
    """Runs each statement through every node, compares its outcome and the result of `check`, and rolls back."""
    for statement in statements:
        pair.same("BEGIN")
        outcomes = []
        for session in (pair.plain, *pair.nodes):
            outcome = perform(session, statement)
            outcomes.append(outcome.error[0] if outcome.error else (sorted(outcome.rows or [], key=repr), ok(session, check)))
            ok(session, "ROLLBACK")
        assert outcomes[1:] == outcomes[:1] * 3, statement


@pytest.fixture
def accounts(pair):
    pair.create("""CREATE TABLE r (code int PRIMARY KEY); INSERT INTO r VALUES (0), (1), (2);
        CREATE TABLE u (gone int, id int PRIMARY KEY, name text UNIQUE, mail text, boss int REFERENCES u, code int REFERENCES r ON DELETE SET NULL);
        ALTER TABLE u DROP gone; CREATE UNIQUE INDEX ON u (lower(mail));
        CREATE TABLE s (who text REFERENCES u (name) ON UPDATE CASCADE ON DELETE CASCADE, n int); COMMENT ON CONSTRAINT s_who_fkey ON s IS 'kept';
        CREATE TABLE log (what text); CREATE TABLE d AS SELECT generate_series(1, 9) AS k;
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (TG_OP || TG_LEVEL); RETURN NEW; END';
        CREATE TRIGGER a BEFORE INSERT ON u FOR EACH ROW EXECUTE FUNCTION note(); CREATE TRIGGER b AFTER UPDATE OF name ON u EXECUTE FUNCTION note();
        INSERT INTO u SELECT i, 'n' || i, 'M' || i, nullif(i / 4, 0), i % 3 FROM generate_series(1, 12) i;
        INSERT INTO s SELECT 'n' || i % 12 + 1, i FROM generate_series(1, 30) i""", r=REFERENCE, u=SINGLE, s=SINGLE, log=SINGLE, d=DISTRIBUTED)
    return pair


@pytest.mark.slow
def test_single_shard_statements(accounts):
    try_on_each(accounts, [
        "SELECT name, sum(n), rank() OVER (ORDER BY sum(n)) FROM u JOIN s ON who = name JOIN r USING (code) GROUP BY 1",
        "SELECT u, n FROM u FULL JOIN s ON n = id + 20 LEFT JOIN d ON k = id",
        "SELECT k, (SELECT count(*) FROM s WHERE n > k) FROM d",
        "SELECT * FROM u ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED",
        "INSERT INTO u VALUES (20, 'n1', 'x'), (21, 'new', 'y') ON CONFLICT (name) DO UPDATE SET mail = excluded.mail RETURNING *",
        "INSERT INTO u VALUES (20, 'new', 'm1') ON CONFLICT (lower(mail)) DO NOTHING",
        "INSERT INTO s SELECT name, k FROM u JOIN d ON k = id",
        "UPDATE u SET id = id + 100, name = 'x' || name WHERE id > 5 RETURNING id",
        "UPDATE s SET n = id FROM u WHERE who = name",
        "UPDATE s SET n = (SELECT max(k) FROM d WHERE k < n)",
        "UPDATE d SET k = k + 20 FROM u WHERE id = k AND code = 1",
        "DELETE FROM u WHERE NOT EXISTS (SELECT FROM u o WHERE o.boss = u.id)",
        "DELETE FROM r WHERE code = 1",
        "MERGE INTO s USING u ON n = id * 4 WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (name, 0)",
        "MERGE INTO s USING d ON n = k * 4 WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (NULL, k)",
        "COPY s (n) FROM PROGRAM 'seq 5'",
        "TRUNCATE u CASCADE",
    ], "SELECT u::text FROM u UNION ALL SELECT s::text FROM s UNION ALL TABLE log UNION ALL SELECT k::text FROM d ORDER BY 1")
    for node in accounts.nodes:
        assert str(ok(node, "EXPLAIN SELECT * FROM u JOIN s ON n > id")).count("DistributedScan") <= 1


def test_single_shard_constraints(accounts):
    accounts.run("ALTER TABLE s ADD UNIQUE (n), ADD tag text UNIQUE", "ALTER TABLE u ALTER id TYPE bigint, ALTER mail TYPE varchar(20)",
                 "CREATE UNIQUE INDEX CONCURRENTLY two ON s (who, n)", "ALTER TABLE s ADD PRIMARY KEY USING INDEX two",
                 "ALTER TABLE u ADD FOREIGN KEY (boss) REFERENCES s (n)", "REINDEX TABLE u", "UPDATE u SET mail = mail || '.'")
    for statement in ("INSERT INTO u VALUES (1)", "INSERT INTO u VALUES (20, 'n1')", "UPDATE u SET mail = 'm1.' WHERE id = 2", "UPDATE s SET tag = 'x'",
                      "INSERT INTO s VALUES ('nobody', 99)", "DELETE FROM s WHERE n = 1", "UPDATE u SET code = 9"):
        assert accounts.same(statement)[0].startswith("23")
    for node in accounts.nodes:
        assert state(node, "ALTER TABLE s ADD UNIQUE (who)") == "23505"
        assert state(node, "ALTER TABLE s ADD FOREIGN KEY (n) REFERENCES u") == "23503"
        assert state(node, "ALTER TABLE d ADD FOREIGN KEY (k) REFERENCES u") == "0A000"
        assert state(node, "CREATE TABLE x (k bool); SELECT orochi.create_distributed_table('x', 'k', colocate_with => 'u')") == "0A000"
    accounts.run(*[f"INSERT INTO s VALUES ('n1', {n})" for n in (40, 41, 42)])


def test_single_shard_exclusion_constraints(pair):
    pair.create("CREATE TABLE t (a int4range, b int4range, EXCLUDE USING gist (a WITH &&)); INSERT INTO t VALUES ('[1,5)', '[1,5)')")
    pair.create("SELECT", t=SINGLE)
    pair.run("ALTER TABLE t ADD EXCLUDE USING gist (b WITH &&)")
    for values in ("('[4,6)', NULL)", "(NULL, '[4,6)')"):
        assert pair.same(f"INSERT INTO t VALUES {values}")[0] == "23P01"
        assert pair.same(f"INSERT INTO t VALUES {values} ON CONFLICT DO NOTHING RETURNING a") == []


def test_upsert_that_only_resets_a_generated_column(pair):
    upsert = "INSERT INTO t (id) OVERRIDING SYSTEM VALUE VALUES (1) ON CONFLICT (id) DO UPDATE SET g = DEFAULT RETURNING *"
    pair.create("CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY UNIQUE, g int GENERATED ALWAYS AS (1) STORED)", t=SINGLE)
    pair.run(upsert, upsert, upsert)
    pair.run("ALTER TABLE t ADD v int", upsert, upsert)


def test_default_table_type(pair):
    node, setting = pair.nodes[1], "SET LOCAL orochi.default_table_type = single_shard;"
    ok(node, "CREATE TABLE old (id int PRIMARY KEY)")
    ok(node, f"""{setting} CREATE TABLE a (id serial PRIMARY KEY); CREATE TABLE b (id int REFERENCES a); CREATE TABLE c AS SELECT 1 AS one;
        CREATE TABLE IF NOT EXISTS old (); CREATE TEMP TABLE mine () ON COMMIT DROP; CREATE TABLE m (at date); SELECT orochi.create_hypertable('m', 'at');
        INSERT INTO m VALUES ('2020-01-01')""")
    assert state(node, f"{setting} CREATE TABLE x (id int REFERENCES old)") == "0A000"
    ok(node, "DROP TABLE old")
    for other in pair.nodes:
        assert ok(other, "SELECT table_name::text, distribution_column, shard_count FROM orochi.distributed_tables ORDER BY 1") == [
            (name, None, "1") for name in "abcm"]
        assert ok(other, "SELECT * FROM c, m") == [("1", "2020-01-01")]
    ok(node, "DROP TABLE b; INSERT INTO a DEFAULT VALUES; SELECT orochi.create_reference_table('c'), orochi.create_distributed_table('a', 'id', 4)")
    assert [ok(other, "INSERT INTO a DEFAULT VALUES; SELECT count(*) FROM a, c") for other in pair.nodes] == [[(count,)] for count in "234"]


DJANGO = """
import sys, django, django.conf, django.core.management
database = {"ENGINE": "django.db.backends.postgresql", "HOST": sys.argv[1], "USER": "clerk", "NAME": sys.argv[2],
            "OPTIONS": {"options": "-c search_path=app -c orochi.default_table_type=single_shard"}}
nodes = {alias: {**database, "PORT": port} for alias, port in zip(("default", "b", "c"), sys.argv[3:])}
django.conf.settings.configure(DATABASES=nodes, INSTALLED_APPS=[f"django.contrib.{app}" for app in ("contenttypes", "auth", "sessions")])
django.setup()
from django.contrib.auth.models import Permission, User
for node, target in zip(nodes, (["auth", "0003"], [], [])):
    django.core.management.call_command("migrate", *target, database=node, verbosity=0)
for node in nodes:
    User.objects.db_manager(node).create_user(node).user_permissions.set(Permission.objects.using(node).filter(codename="add_user"))
print([User.objects.using(node).filter(user_permissions__codename="add_user").count() for node in nodes])
django.core.management.call_command("migrate", "auth", "zero", database="c", verbosity=0)
"""


@pytest.mark.slow
def test_django_migrates_through_any_node(pair):
    pair.run("GRANT ALL ON SCHEMA app TO clerk")
    command = [sys.executable, "-c", DJANGO, "127.0.0.1", pair.nodes[0].info.dbname, *(str(node.info.port) for node in pair.nodes)]
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": PACKAGES}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "[3, 3, 3]\n"), done.stderr[-800:]


def test_distribute_schema(pair):
    pair.create("""CREATE TABLE a (id serial PRIMARY KEY, b int); CREATE TABLE b (id int PRIMARY KEY, a int REFERENCES a); CREATE TABLE r (id int);
        INSERT INTO a (b) VALUES (7); INSERT INTO b VALUES (7, 1); ALTER TABLE a ADD FOREIGN KEY (b) REFERENCES b;
        CREATE POLICY p ON a USING (b IN (SELECT id FROM b)); CREATE VIEW v AS SELECT a.* FROM a JOIN b ON b.a = a.id; CREATE VIEW w AS TABLE v;
        GRANT SELECT ON w TO clerk; CREATE FUNCTION f() RETURNS SETOF a LANGUAGE sql AS 'TABLE w'""", r=REFERENCE)
    assert ok(pair.nodes[0], "SELECT orochi.distribute_schema('app', 'none')") == [("b",), ("a",)]
    assert ok(pair.nodes[0], "SELECT orochi.distribute_schema('app')") == []
    assert pair.same("SELECT *, has_table_privilege('clerk', 'w', 'SELECT') FROM f()") == [("1", "7", "t")]
    assert [pair.same(f"DELETE FROM {table}")[0] for table in "ab"] == ["23503"] * 2


LINKED = """CREATE TABLE r (id int PRIMARY KEY); CREATE TABLE p (k int PRIMARY KEY, r int REFERENCES r, note text);
    CREATE TABLE c (k int REFERENCES p ON DELETE CASCADE); INSERT INTO r VALUES (1);
    INSERT INTO p SELECT generate_series(1, 20), 1; INSERT INTO c SELECT k FROM p"""
GUARDS = "SELECT count(*) FROM pg_trigger WHERE tgname ILIKE 'orochi%' AND tgrelid::regclass::text IN ('r', 'p', 'c')"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("order", settings.size(["rpc", "cpr", "pcr"], ["".join(order) for order in itertools.permutations("rpc")]))
def test_foreign_keys_in_any_order(pair, order):
    violations = ("DELETE FROM r", "INSERT INTO c VALUES (99)", "UPDATE p SET r = 2 WHERE k = 3", "UPDATE c SET k = 99 WHERE k = 2")
    pair.create(LINKED)
    for table in order:
        pair.create("SELECT", **{table: REFERENCE if table == "r" else DISTRIBUTED})
        for node, statement in itertools.product(pair.nodes, violations):
            assert state(node, statement) in ("0A000", "23503", "42P01"), statement
        pair.create("UPDATE p SET r = r, note = 'allowed'")
    assert [pair.same(statement)[0] for statement in violations[:3]] == ["23503"] * 3
    pair.run("DELETE FROM p WHERE k > 10")
    pair.same("SELECT * FROM c ORDER BY 1")
    pair.same(GUARDS)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("node, way_out", [(0, "ALTER TABLE p DROP CONSTRAINT p_r_fkey; DROP TABLE c"), (1, "DROP TABLE p CASCADE")])
def test_pending_foreign_keys(pair, node, way_out):
    pair.create(LINKED, p=DISTRIBUTED)
    assert "app.c, app.r" in pair.nodes[0].notices[-1]
    assert {state(pair.nodes[1], f"DELETE FROM p WHERE k = {k}") for k in range(1, 9)} == {"0A000"}
    for statement in ("TRUNCATE r CASCADE", "SELECT orochi.create_distributed_table('r', 'id', 4)",
                      "SELECT orochi.create_distributed_table('c', 'k', 5)"):
        assert state(pair.nodes[0], statement) == "0A000", statement
    ok(pair.nodes[node], way_out)
    pair.same(GUARDS)


PARTITIONED = """CREATE TABLE p (k int PRIMARY KEY); INSERT INTO p SELECT generate_series(0, 9);
    CREATE TABLE t (id bigint GENERATED BY DEFAULT AS IDENTITY, k int REFERENCES p ON DELETE CASCADE, day int, tag text DEFAULT 'a' CHECK (tag <> ''),
        PRIMARY KEY (k, day, tag)) PARTITION BY RANGE (day);
    CREATE TABLE t1 (tag text NOT NULL CONSTRAINT t_tag_check CHECK (tag <> ''), day int NOT NULL, id bigint NOT NULL, k int NOT NULL) WITH (fillfactor = 70);
    ALTER TABLE t ATTACH PARTITION t1 FOR VALUES FROM (0) TO (10); CREATE INDEX ON t1 (id); CREATE INDEX ON t (day);
    CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (10) TO (20) PARTITION BY LIST (tag); CREATE TABLE t2a PARTITION OF t2 FOR VALUES IN ('a');
    CREATE TABLE rest PARTITION OF t DEFAULT; INSERT INTO t (k, day) SELECT k, generate_series(0, 25, 5) FROM p"""
CONTENTS = "SELECT *, (SELECT count(*) FROM t1), (SELECT count(*) FROM t2) FROM t ORDER BY k, day, tag"


@pytest.mark.slow(unless="^single shard$")
@sharded_or_not
def test_partitioned_statements(pair, kind):
    pair.create(PARTITIONED, p=kind, t=kind)
    try_on_each(pair, [
        "SELECT * FROM t WHERE k = 3 AND day < 12", "SELECT count(*) FROM ONLY t WHERE k = 1", "SELECT * FROM ONLY t1", "DELETE FROM ONLY t",
        "SELECT day, count(*) FROM t JOIN p USING (k) GROUP BY 1", "SELECT * FROM t1 LEFT JOIN p ON p.k = t1.k",
        "SELECT k FROM t1 UNION ALL SELECT k FROM t", "SELECT * FROM t ORDER BY id LIMIT 20 FOR UPDATE",
        "SET LOCAL enable_partitionwise_join = on; SET LOCAL enable_partitionwise_aggregate = on; SELECT day, count(*) FROM t JOIN t o USING (day) GROUP BY 1",
        "INSERT INTO t SELECT 0, k, k * 3 FROM p ON CONFLICT (k, day, tag) DO UPDATE SET id = -1", "INSERT INTO t1 SELECT 'b', 1, 0, k FROM p",
        "INSERT INTO t1 VALUES ('b', 11, 0, 1)", "INSERT INTO t VALUES (0, 1, 11, 'b')", "INSERT INTO t VALUES (0, 99, 1)",
        "UPDATE t SET day = day + 6 WHERE k = 2 RETURNING *", "UPDATE t SET k = 9 - k, day = day + 7", "UPDATE t1 SET day = day + 11",
        "DELETE FROM p WHERE k < 5", "TRUNCATE t2", "COPY t (id, k, day) FROM PROGRAM 'seq -f 0,%g,11 9' CSV",
        "COPY t1 (id, k, day, tag) FROM PROGRAM 'seq -f 0,%g,11,a 9' CSV",
    ], CONTENTS)
    assert pair.same("INSERT INTO t VALUES (0, 1, 5)")[0] == "23505"


@pytest.mark.slow
@sharded_or_not
def test_partition_maintenance(pair, kind):
    pair.create(PARTITIONED, p=kind, t=kind)
    pair.run("CREATE TABLE t3 PARTITION OF t FOR VALUES FROM (30) TO (40)", "CREATE TABLE IF NOT EXISTS t3 PARTITION OF t DEFAULT",
             "INSERT INTO t SELECT 0, k, 31 FROM p", "ALTER TABLE t ADD note text DEFAULT 'x'", "ALTER TABLE t RENAME k TO key",
             """CREATE TABLE t4 (LIKE t INCLUDING CONSTRAINTS); INSERT INTO t4 SELECT 0, k, 41, 'a' FROM p;
                ALTER TABLE t ATTACH PARTITION t4 FOR VALUES FROM (40) TO (50)""", "ALTER TABLE t RENAME key TO k",
             "ALTER TABLE t DETACH PARTITION t1", CONTENTS, "UPDATE t1 SET day = day + 50", "COMMENT ON TABLE t1 IS 'equal on all nodes'",
             "ALTER TABLE ONLY t ATTACH PARTITION t1 FOR VALUES FROM (50) TO (60)", "DROP TABLE t3", "CREATE UNIQUE INDEX ON t (tag, day, k)",
             "CREATE INDEX whole ON ONLY t2 (id)", "CREATE INDEX CONCURRENTLY part ON t2a (id)", "ALTER INDEX whole ATTACH PARTITION part",
             "GRANT SELECT ON t TO clerk", "VACUUM ANALYZE t")
    pair.same(CONTENTS)
    pair.same("SELECT has_table_privilege('clerk', 't1', 'SELECT'), indisvalid FROM pg_index WHERE indexrelid = 'whole'::regclass")
    pair.create("CREATE TABLE c AS SELECT k, day, tag FROM t4 WHERE k = 3; ALTER TABLE t DROP CONSTRAINT t_k_fkey", c=kind)
    pair.run("ALTER TABLE c ADD FOREIGN KEY (k, day, tag) REFERENCES t", "ALTER TABLE t DETACH PARTITION t1")
    for node in pair.nodes:
        assert state(node, "ALTER TABLE t DETACH PARTITION t4") == "23503"
        assert state(node, "CREATE TABLE x PARTITION OF t FOR VALUES FROM (20) TO (30)") == "23514"
        assert not ok(node, "SELECT * FROM orochi.health() h WHERE h::text LIKE '%distributed tables%' AND status <> 'ok'")
    if kind == DISTRIBUTED:
        assert state(pair.nodes[1], "ALTER TABLE t2 DETACH PARTITION t2a CONCURRENTLY") == "0A000"
    for statement in ("SELECT orochi.undistribute_table('t4')",
                      "SELECT orochi.create_hypertable('t4', 'day', 5, migrate_data => true)", "SELECT orochi.create_hypertable('t', 'day', 5)",
                      "CREATE TABLE x (LIKE t); SELECT orochi.create_distributed_table('x', 'day', 4); ALTER TABLE t2 ATTACH PARTITION x DEFAULT"):
        assert state(pair.nodes[1], statement) == "0A000", statement
    ok(pair.nodes[0], "DROP TABLE c; SELECT orochi.undistribute_table('t')")
    assert ok(pair.nodes[0], CONTENTS) == ok(pair.plain, CONTENTS)
    assert state(pair.nodes[1], "TABLE t") == "42P01"


def test_foreign_keys_between_partitioned_tables(pair):
    pair.create("".join(f"CREATE TABLE {name} (k int {key}) PARTITION BY LIST (k); CREATE TABLE {name}1 PARTITION OF {name} DEFAULT;"
                        for name, key in (("p", "PRIMARY KEY"), ("c", "REFERENCES p"), ("empty", "REFERENCES p"))))
    pair.create("INSERT INTO p SELECT generate_series(1, 9); INSERT INTO c TABLE p", c=DISTRIBUTED)
    assert state(pair.nodes[1], "ALTER TABLE c DETACH PARTITION c1") == "0A000"
    pair.create("SELECT", p=DISTRIBUTED)
    assert all(state(pair.nodes[0], f"INSERT INTO empty1 VALUES ({k})") for k in range(1, 10))
    pair.create("SELECT", empty=DISTRIBUTED)
    pair.run("INSERT INTO empty1 TABLE p", "DELETE FROM empty")
    assert {state(pair.nodes[2], f"DELETE FROM p WHERE k = {k}") for k in range(1, 10)} == {"23503"}


@pytest.mark.slow(unless="^single shard$")
@sharded_or_not
def test_populated_hypertable(pair, kind):
    first, shards = pair.nodes[0], 1 if kind == SINGLE else 4
    chunks = "SELECT range_start, range_end, access_method FROM orochi.local_chunks"
    jobs = "SELECT proc, schedule_interval, scheduled, max_retries, config FROM orochi.jobs WHERE config ? 'hypertable' ORDER BY 1"
    pair.create("""CREATE TABLE p (k int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, 20);
        CREATE TABLE m (gone int, k int REFERENCES p, at timestamptz, v text, PRIMARY KEY (k, at)); ALTER TABLE m DROP gone;
        INSERT INTO m SELECT k, '2020-01-01Z'::timestamptz + h * interval '1 hour', k * h FROM p, generate_series(0, 71) h;
        CREATE VIEW totals AS SELECT k, count(*), sum(v::int), max(at) FROM m GROUP BY 1 ORDER BY 1""")
    ok(first, """SELECT orochi.create_hypertable('m', 'at', interval '1 day', migrate_data => true);
        SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m', older_than => '2020-01-03Z'::timestamptz) c;
        SELECT orochi.set_chunk_time_interval('m', interval '7 days'), orochi.add_retention_policy('m', interval '500 years');
        SELECT orochi.alter_job(orochi.add_compression_policy('m', interval '1 day'), scheduled => false, max_retries => 3)""")
    pair.create("DELETE FROM m WHERE v LIKE '%7'", p=kind)
    before = ok(first, chunks), ok(first, jobs)
    ok(first, f"BEGIN; SELECT orochi.{kind.format('m')}; ROLLBACK")
    pair.create("SELECT", m=kind)
    assert sorted(row for node in pair.nodes for row in ok(node, chunks)) == sorted(before[0] * shards)
    assert [ok(node, jobs) for node in pair.nodes] == [before[1]] * 3
    pair.run("INSERT INTO m SELECT k, '2020-02-01Z', 1 FROM p", "UPDATE m SET v = 5 WHERE k = 3")
    pair.same("TABLE totals")
    assert [state(first, statement) for statement in ("INSERT INTO m VALUES (1, '2020-01-01Z')", "DELETE FROM p WHERE k = 2")] == ["23505", "23503"]


def test_rollback_to_savepoint_restores_the_partition_key(pair):
    assert ok(pair.nodes[0], """BEGIN; CREATE TABLE m (k int, at date); SELECT orochi.create_hypertable('m', 'at'); INSERT INTO m VALUES (1, '2020-01-01');
        SAVEPOINT s; SELECT orochi.create_distributed_table('m', 'k', 4); ROLLBACK TO s; INSERT INTO m VALUES (2, '2021-01-01'); COMMIT;
        SELECT count(*) FROM m""") == [("2",)]


@pytest.mark.parametrize("kind", [DISTRIBUTED, SINGLE, REFERENCE], ids=["distributed", "single shard", "reference"])
def test_older_snapshots(pair, kind):
    """Neither a reader nor the converting transaction misses rows because of its snapshot."""
    pair.create("CREATE TABLE t AS SELECT generate_series(1, 50) AS k")
    with contextlib.closing(psycopg2.connect(pair.nodes[0].dsn)) as converter:
        converter.autocommit = True
        ok(converter, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        pair.create("INSERT INTO t SELECT generate_series(51, 100)")
        pair.same("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        ok(converter, f"SELECT orochi.{kind.format('app.t')}; COMMIT")
    outcomes = [perform(node, "SELECT count(*) FROM t") for node in pair.nodes]
    pair.same("ROLLBACK")
    pair.same("SELECT count(*) FROM t")
    assert {outcome.error[0] if outcome.error else outcome.rows[0][0] for outcome in outcomes} <= {"40001", "100"}


@pytest.mark.slow
@sharded_or_not
def test_dump_of_a_single_server(server, database, kind):
    server.query(f"{PARTITIONED}; SELECT orochi.{kind.format('p')}, orochi.{kind.format('t')}", database=database)
    server.query("CREATE DATABASE restored TEMPLATE template0")
    try:
        server.query("ALTER DATABASE restored SET orochi.default_table_type = single_shard")
        server.psql(server.run("pg_dump", "-d", server.dsn(database)).stdout, database="restored")
        for query in (f"CREATE TABLE t3 PARTITION OF t FOR VALUES FROM (30) TO (40); INSERT INTO t (k, day) SELECT k, 31 FROM p; {CONTENTS}",
                      "SELECT * FROM orochi.distributed_tables ORDER BY table_name::text"):
            assert server.query(query, database="restored") == server.query(query, database=database)
    finally:
        server.query("DROP DATABASE restored WITH (FORCE)")


@pytest.mark.slow
@pytest.mark.parametrize("kind", [DISTRIBUTED, REFERENCE], ids=["distributed", "reference"])
def test_unlogged_table_and_generated_names(pair, kind):
    pair.create("""CREATE UNLOGGED TABLE t (k serial); INSERT INTO t SELECT generate_series(1, 20);
        CREATE TABLE taken (k int CONSTRAINT t_pkey UNIQUE CONSTRAINT t_k_check CHECK (k > 0))""", t=kind)
    assert "logged" in pair.nodes[0].notices[0]
    pair.create("ALTER TABLE t ADD PRIMARY KEY (k), ADD CHECK (k > 0)")
    assert [pair.same(f"INSERT INTO t VALUES ({k})")[-1] for k in (0, 1)] == ["t_k_check1", "t_pkey1"]
    unlogged = "SELECT FROM pg_class WHERE relpersistence = 'u' AND relnamespace::regnamespace::text IN ('app', '_app_parts')"
    assert not any(ok(node, unlogged) for node in pair.nodes)


@pytest.mark.slow
def test_drop_index_concurrently_does_not_block_queries(pair):
    pair.create("CREATE TABLE t AS SELECT generate_series(1, 20) AS k; CREATE INDEX i ON t (k)", t=DISTRIBUTED)
    first, second, third = pair.nodes
    ok(second, "BEGIN; SELECT FROM t WHERE false")
    ok(first, "SET lock_timeout = 1")
    assert state(first, "DROP INDEX CONCURRENTLY i") == "55P03"
    ok(first, "RESET lock_timeout")
    with ThreadPoolExecutor(1) as pool:
        dropping = pool.submit(ok, first, "DROP INDEX CONCURRENTLY i")
        outcomes = {state(third, "SET LOCAL lock_timeout = '30s'; SELECT pg_sleep(0.05), count(*) FROM t") for _ in range(15)}
        was_waiting = not dropping.done()
        ok(second, "COMMIT")
        dropping.result()
    assert (outcomes, was_waiting) == ({None}, True)
    assert [ok(node, "SELECT to_regclass('i')") for node in pair.nodes] == [[(None,)]] * 3


@pytest.mark.slow
def test_views_and_functions_follow_their_tables(pair):
    """The converting role owns only the tables. One partition has a foreign key of its own."""
    pair.create("""GRANT ALL ON SCHEMA app TO clerk; SET ROLE clerk; CREATE TABLE r (k int PRIMARY KEY); INSERT INTO r SELECT generate_series(1, 9);
        CREATE TABLE t (k int, n int) PARTITION BY LIST (n); CREATE TABLE t1 PARTITION OF t (FOREIGN KEY (k) REFERENCES r) DEFAULT;
        INSERT INTO t SELECT k, k % 2 FROM r; RESET ROLE;
        CREATE VIEW v WITH (security_barrier) AS SELECT n, sum(k) FROM t JOIN r USING (k) GROUP BY n; GRANT SELECT (n) ON v TO clerk;
        CREATE FUNCTION f() RETURNS SETOF v LANGUAGE sql AS 'TABLE v'; REVOKE ALL ON FUNCTION f FROM PUBLIC; CREATE VIEW w AS SELECT * FROM f();
        ALTER DEFAULT PRIVILEGES IN SCHEMA app GRANT ALL ON TABLES TO clerk""")
    ok(pair.nodes[0], f"SET LOCAL ROLE clerk; SELECT orochi.{DISTRIBUTED.format('t')}, orochi.{REFERENCE.format('r')}")
    pair.same("SELECT * FROM w ORDER BY 1")
    for query in ("SELECT n FROM v ORDER BY 1", "TABLE v", "SELECT f()", "INSERT INTO t VALUES (10)"):
        pair.same(f"SET LOCAL ROLE clerk; {query}")
    ok(pair.nodes[0], "ALTER TABLE t1 DROP CONSTRAINT t1_k_fkey; SELECT orochi.undistribute_table('r')")
    assert [state(node, "TABLE w") for node in pair.nodes] == [None, "42P01", "42P01"]


@pytest.mark.slow
@pytest.mark.once
def test_growing(installation):
    """Tables of a single server reach a new node, and move there. A group that has lost its tables does not keep new ones off that node."""
    store = ObjectServer().start()
    cluster, spare = (Cluster(installation, size=1, config=store.settings()) for _ in range(2))
    try:
        cluster.start().query(f"""{PARTITIONED}; CREATE TABLE bare AS SELECT 1 AS v FROM p; SELECT orochi.distribute_schema('public');
            CREATE TABLE old (k int); SELECT orochi.{DISTRIBUTED.format('old')};
            CREATE ROLE clerk; GRANT ALL ON SCHEMA public TO clerk; SET ROLE clerk; CREATE TABLE m (k int, at date);
            SELECT orochi.create_hypertable('m', 'at'), orochi.set_tiering_policy('m', initial_start => '2200-01-01');
            INSERT INTO m SELECT generate_series(1, 500), '2020-01-01'""")
        cluster.query("SELECT orochi.move_chunk_to_tier(c, 'cold') FROM orochi.show_local_chunks('m') c")
        queries = (CONTENTS, "TABLE bare", "SELECT * FROM m ORDER BY 1", "SELECT proc, owner, config FROM orochi.jobs WHERE config ? 'hypertable'")
        before = [cluster.query(query) for query in queries]
        cluster.servers += spare.servers
        cluster.query("SELECT orochi.add_node('127.0.0.1', %s)", (spare.start().servers[0].port,))
        cluster.query(f"DROP TABLE old; SET ROLE clerk; SELECT orochi.{DISTRIBUTED.format('m')}")
        assert [cluster.query(query, node=2) for query in queries] == before
        assert [cluster.query("SELECT tier FROM orochi.local_shards('m') s, orochi.tier_status(s)", node=node) for node in (1, 2)] == [[("warm",)] * 2] * 2
        cluster.query("SELECT orochi.move_shard('t', 0, 2)")
        assert cluster.query("SELECT node, state FROM orochi.shard_status('bare')") == [("2", "active")]
        assert [cluster.query(query) for query in queries] == before
        with contextlib.closing(cluster.connect()) as session:
            assert [state(session, f"INSERT INTO t (k, day) VALUES ({k}, 5)") for k in (1, 99)] == ["23505", "23503"]
        assert not cluster.disasters()
    finally:
        cluster.destroy()
        store.destroy()
