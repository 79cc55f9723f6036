"""Writes through any node have the effect that they have on one plain server."""

import io
import itertools
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from harness import randomwrites, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
SCHEMA_NUMBERS = itertools.count()
each_kind = pytest.mark.parametrize("key", ["id", None], ids=["distributed", "reference"])


class Twins:
    """A session on each node, and one in a database without the extension."""

    def __init__(self, cluster):
        self.nodes = [cluster.connect(node) for node in (1, 2, 3)]
        self.plain = cluster.servers[0].connect("plain")
        self.turn = 0

    def each(self, sql):
        for session in (*self.nodes, self.plain):
            ok(session, sql)

    def create(self, table, columns, key, method="heap"):
        self.run(f"CREATE TABLE {table} ({columns}) USING {method}", plain=f"CREATE TABLE {table} ({columns})")
        self.distribute(table, key)

    def distribute(self, table, key):
        call = f"create_distributed_table('{table}', '{key}', 6)" if key else f"create_reference_table('{table}')"
        ok(self.nodes[self.turn % 3], f"SELECT orochi.{call}")

    def run(self, sql, error=None, plain=None):
        """Runs a statement on the next node and on the plain server."""
        self.turn += 1
        found, expected = perform(self.nodes[self.turn % 3], sql), perform(self.plain, plain or sql)
        assert summary(found) == summary(expected) and summary(found)[0] == error, f"{sql}\n{found}\nexpected:\n{expected}"

    def copy(self, table, lines):
        for session in (self.nodes[1], self.plain):
            with session.cursor() as cursor:
                cursor.copy_expert(f"COPY {table} FROM STDIN", io.StringIO("".join(f"{line}\n" for line in lines)))

    def check(self, *tables):
        for table in tables:
            expected = sorted(ok(self.plain, f"TABLE {table}"), key=str)
            for session in self.nodes:
                assert sorted(ok(session, f"TABLE {table}"), key=str) == expected, table


def summary(outcome):
    return outcome.error and outcome.error[0], outcome.status, sorted(outcome.rows or [], key=str)


@pytest.fixture(name="servers", scope="module")
def cluster_and_plain_database(installation):
    cluster = Cluster(installation)
    try:
        cluster.start().servers[0].create_database("plain", extension=False)
        cluster.query("CREATE ROLE member; CREATE ROLE curator")
        yield cluster
    finally:
        cluster.destroy()


@pytest.fixture(name="db")
def sessions_in_a_new_schema(servers):
    twins, schema = Twins(servers), f"test_{next(SCHEMA_NUMBERS)}"
    twins.run(f"CREATE SCHEMA {schema}; GRANT ALL ON SCHEMA {schema} TO member, curator")
    twins.each(f"SET search_path = {schema}; SET statement_timeout = '60s'")
    yield twins
    for session in (*twins.nodes, twins.plain):
        session.close()
    assert not servers.disasters()


@each_kind
def test_statement_forms(db, key):
    db.create("t", "id int PRIMARY KEY, v int, twice int GENERATED ALWAYS AS (v * 2) STORED", key)
    db.each("SET app.tenant = ''; CREATE TEMPORARY SEQUENCE numbers")
    for statement in (
            "INSERT INTO t SELECT i, i FROM generate_series(1, 30) i RETURNING (id, 1), ARRAY[(id, v)], nextval('numbers')",
            "INSERT INTO t VALUES (2, 0), (3, 0), (40, 0) ON CONFLICT (id) DO UPDATE SET id = excluded.id, v = excluded.v",
            "INSERT INTO t VALUES (2, 0) ON CONFLICT (id) DO UPDATE SET id = 2, twice = DEFAULT", "UPDATE t SET twice = DEFAULT",
            "INSERT INTO t VALUES (2), (3) ON CONFLICT (id) DO UPDATE SET twice = DEFAULT",
            "WITH c AS (SELECT id, v FROM t) INSERT INTO t TABLE c ON CONFLICT (id) DO UPDATE SET v = (SELECT count(*) FROM c WHERE c.v < t.v)",
            "UPDATE ONLY t SET v = v + 1", "DELETE FROM ONLY t WHERE id = 4",
            "WITH f AS MATERIALIZED (SELECT id, v FROM t WHERE id = 2) UPDATE t SET v = f.v + 1 FROM f WHERE t.id = 2 AND t.id = f.id",
            "MERGE INTO ONLY t USING ONLY t s ON t.id = s.id WHEN MATCHED THEN UPDATE SET v = 3",
            "UPDATE t SET v = coalesce(v, (SELECT id FROM t))", "UPDATE t SET v = (SELECT id FROM t) WHERE id < 0",
            "UPDATE t SET v = CASE WHEN id > 0 THEN 1 ELSE current_setting('app.tenant')::int END WHERE id = 5",
            "UPDATE t SET v = CASE WHEN id > 0 THEN id ELSE 1 / (SELECT count(*) FROM t WHERE id < 0) END",
            "UPDATE t SET v = v + 1 RETURNING id, (SELECT sum(o.v) FROM t o WHERE o.id > t.id)",
            "WITH i AS (INSERT INTO t VALUES (50, 1) RETURNING id), d AS (DELETE FROM t WHERE id IN (TABLE i) RETURNING id) TABLE d",
            "WITH d AS (DELETE FROM t WHERE id < 9 RETURNING id) UPDATE t SET v = (SELECT count(*) FROM t) WHERE (SELECT count(*) FROM d) > 0",
            "MERGE INTO t USING t a JOIN t b ON b.id = a.id + 1 ON t.id = a.id + 9 WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (a.id + 9)"):
        db.run(statement)
        db.check("t")
    db.run("UPDATE t SET v = CASE WHEN id < 0 THEN 1 ELSE (SELECT id FROM t) END", "21000")
    db.run("MERGE INTO t USING generate_series(1, 2) i ON id = 50 WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (i)", "21000")
    if db.plain.server_version >= 170000:
        db.run("CREATE VIEW odd AS SELECT id, v FROM t WHERE id % 2 = 1")
        db.run("""MERGE INTO odd USING generate_series(9, 20) i ON id = i WHEN MATCHED THEN UPDATE SET v = i WHEN NOT MATCHED BY SOURCE THEN DELETE
            WHEN NOT MATCHED THEN INSERT VALUES (-i) RETURNING merge_action(), i, id""")
    db.check("t")


@each_kind
def test_merge_with_serial_columns(db, key):
    db.create("t", "id serial PRIMARY KEY, name int, n serial, m int GENERATED ALWAYS AS IDENTITY", key)
    db.run("MERGE INTO t USING generate_series(1, 20) i ON name = i WHEN NOT MATCHED THEN INSERT (name) VALUES (i)")
    db.run("MERGE INTO t USING generate_series(-20, -1) i ON id = i WHEN NOT MATCHED THEN INSERT (id, name) VALUES (i, i)")
    db.run("UPDATE t SET m = DEFAULT, n = DEFAULT WHERE name % 2 = 0")
    db.run("SELECT count(DISTINCT id), count(DISTINCT n), count(DISTINCT m), sum(name) FROM t")


@pytest.mark.slow(unless="^distributed$")
@each_kind
def test_constraints_at_statement_end(db, key):
    db.create("orders", "id int PRIMARY KEY, v int", key)
    db.create("lines", "id int, n int, next int, body text, PRIMARY KEY (id, n)", key)
    db.run("ALTER TABLE lines ADD FOREIGN KEY (id) REFERENCES orders; ALTER TABLE lines ADD FOREIGN KEY (id, next) REFERENCES lines")
    db.run("WITH l AS (INSERT INTO lines SELECT generate_series(1, 9), 0 RETURNING id) INSERT INTO orders SELECT id, id FROM l")
    db.run("UPDATE orders SET id = 3, v = 0 WHERE v = 3")
    rows = "SELECT id, n, nullif(n + 1, 21), repeat('x', 9000) FROM generate_series(1, 20) n, generate_series(1, 9) id ORDER BY n"
    db.run(f"INSERT INTO lines {rows.replace('21', '22')}", "23503")
    db.run(f"DO $$ BEGIN BEGIN INSERT INTO lines ({rows}) UNION ALL ({rows}); EXCEPTION WHEN unique_violation THEN INSERT INTO lines {rows}; END; END $$")
    db.run(f"INSERT INTO lines ({rows}) UNION ALL VALUES (1, 1, 1, '') ON CONFLICT (id, n) DO UPDATE SET body = ''", "21000")
    db.run("WITH gone AS (DELETE FROM orders RETURNING id) DELETE FROM lines WHERE id IN (TABLE gone) AND id <> 3", "23503")
    db.run("WITH gone AS (DELETE FROM orders WHERE id > 1 RETURNING id) DELETE FROM lines WHERE id IN (TABLE gone)")
    db.check("orders", "lines")


@each_kind
def test_volatile_functions_see_rows(db, key):
    db.create("t", "id int, n int", key)
    db.run("""CREATE FUNCTION highest() RETURNS int LANGUAGE sql AS 'SELECT max(n) FROM t';
        CREATE FUNCTION following() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN coalesce(highest(), 0) + 1; EXCEPTION WHEN no_data_found THEN END';
        ALTER TABLE t ALTER n SET DEFAULT following()""")
    db.run("INSERT INTO t SELECT generate_series(1, 9)")
    db.copy("t (id)", range(9))
    db.check("t")
    db.run("UPDATE t SET n = following() RETURNING n")


@each_kind
def test_values_keep_their_meaning(db, key):
    db.run("CREATE DOMAIN mail AS text NOT NULL")
    db.create("t", "id int, source regclass, mail mail DEFAULT 'old'", key)
    db.run("INSERT INTO t SELECT generate_series(1, 9), 't' RETURNING source")
    db.copy("t (id, source)", [f"{i}\tt" for i in range(10, 19)])
    db.run("ALTER DOMAIN mail ADD CHECK (VALUE LIKE '%@%') NOT VALID")
    db.run("UPDATE t SET source = 'pg_class' FROM t o WHERE o.id = t.id + 5 RETURNING t, o.mail")
    db.check("t")


@pytest.mark.parametrize("columns, method", [("id int PRIMARY KEY", "heap"), ("id int", "heap"), ("id int PRIMARY KEY", "columnar"), ("id int", "columnar")])
def test_reference_copies(db, columns, method):
    db.create("t", f"{columns}, v float8, body json", None, method)
    for number, statement in enumerate((
            "INSERT INTO t SELECT i % 40, 0, '{}' FROM generate_series(1, 120) i ON CONFLICT DO NOTHING",
            "DELETE FROM t WHERE ctid IN (SELECT ctid FROM t ORDER BY random() LIMIT 9)", "UPDATE t SET v = random()",
            "UPDATE t SET v = o.v FROM t o WHERE o.id % 3 = t.id % 3", "EXPLAIN ANALYZE UPDATE t SET id = id + 100 WHERE random() < 0.5",
            "MERGE INTO t USING generate_series(1, 50) i ON id = i WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (i, random())")):
        ok(db.nodes[number % 3], statement)
        copies = [ok(session, "TABLE t ORDER BY id, v") for session in db.nodes]
        assert copies[0] and copies[0] == copies[1] == copies[2], statement


@pytest.mark.slow
def test_reference_triggers_fire_once(db):
    db.create("parents", "id int PRIMARY KEY, v int", None)
    db.create("children", "id int REFERENCES parents ON UPDATE CASCADE ON DELETE CASCADE, v int", None)
    db.create("log", "id int, what text", "id")
    db.run("""CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO log VALUES (coalesce(NEW.id, OLD.id), concat_ws(' ', TG_TABLE_NAME, TG_WHEN, TG_OP));
        IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; NEW.v := NEW.v + 1; RETURN CASE WHEN NEW.id <> 3 THEN NEW END; END $$""")
    for table in ("parents", "children"):
        for when in ("BEFORE", "AFTER"):
            db.run(f"CREATE TRIGGER {when}_row {when} INSERT OR UPDATE OR DELETE ON {table} FOR EACH ROW EXECUTE FUNCTION note()")
    db.copy("parents", [f"{i}\t0" for i in range(5)])
    for statement in ("INSERT INTO children TABLE parents", "UPDATE parents SET id = id + 10", "DELETE FROM parents WHERE id = 11",
                      "INSERT INTO parents VALUES (10, 0), (20, 0) ON CONFLICT (id) DO UPDATE SET v = 7 RETURNING *"):
        db.run(statement)
        db.check("parents", "children", "log")


def test_concurrent_reference_inserts(db):
    for table in "ab":
        db.create(table, "id int PRIMARY KEY", None)
    statements = ("BEGIN; INSERT INTO a VALUES (1)", "BEGIN; INSERT INTO b VALUES (2)",
                  "INSERT INTO b VALUES (1) ON CONFLICT DO NOTHING", "INSERT INTO a VALUES (2) RETURNING now()")
    for session, statement in zip(db.nodes[1:] * 2, statements, strict=True):
        ok(session, statement)
    db.each("COMMIT")
    with ThreadPoolExecutor(3) as pool:
        counts = pool.map(lambda node: sum(len(ok(node, f"INSERT INTO a VALUES ({i}) ON CONFLICT DO NOTHING RETURNING id")) for i in range(20)), db.nodes)
    assert sum(counts) == 18


def test_transition_table_as_source(db):
    db.create("t", "id int PRIMARY KEY, v int", "id")
    db.run("""CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE t SET v = n.id FROM n WHERE t.id = n.id + 1; RETURN NULL; END';
        CREATE TRIGGER mark AFTER INSERT ON t REFERENCING NEW TABLE n EXECUTE FUNCTION mark(); INSERT INTO t SELECT generate_series(1, 9)""")
    db.check("t")


def test_privileges_on_every_table(db):
    db.create("t", "id int PRIMARY KEY, v int", "id")
    db.create("secret", "id int, v int", "id")
    db.run("INSERT INTO t VALUES (1), (3); GRANT ALL ON t TO member; GRANT SELECT (id) ON secret TO member; CREATE VIEW hidden AS TABLE t")
    db.each("SET ROLE member")
    for source in ("secret", "hidden"):
        value = f"(SELECT s.v FROM {source} s WHERE s.id = t.id)"
        for statement in (f"UPDATE t SET v = {value}", f"DELETE FROM t RETURNING {value}", f"UPDATE t SET v = s.v FROM {source} s WHERE s.id = t.id",
                          f"INSERT INTO t VALUES (3) ON CONFLICT (id) DO UPDATE SET v = {value}", f"WITH u AS (UPDATE t SET v = {value}) SELECT",
                          f"MERGE INTO t USING {source} s ON s.id = t.id WHEN MATCHED THEN UPDATE SET v = s.v", f"DELETE FROM {source} WHERE id = 3"):
            db.run(statement, "42501")
    db.run("SELECT '\"Begin\"'::text AS orochi_control")


def test_small_update_looks_up_its_matches(db):
    for table, rows in (("users", 100), ("orders", 9000)):
        db.create(table, "id int PRIMARY KEY, v int", "id")
        db.run(f"INSERT INTO {table} SELECT i, i * 7 FROM generate_series(1, {rows}) i; ANALYZE {table}")
    read = "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_xact_user_tables WHERE relname LIKE 'orders_shard%'"
    before = int(ok(db.nodes[0], f"BEGIN; {read}")[0][0])
    assert ok(db.nodes[0], "UPDATE users u SET v = o.v FROM orders o WHERE o.id = u.v AND u.id = 5 RETURNING u.v") == [("245",)]
    assert int(ok(db.nodes[0], read)[0][0]) - before < 100


#: A statement may violate several of these, and which one it meets first depends on the order of its rows.
ROW_ERRORS = ("23", "44", "55000", "21000", "42501")


def test_random_writes(db):
    random = Random(settings.SEED)
    db.run(randomwrites.TYPES)
    keys = {**{name: randomwrites.KEYS.get(name) for name in randomwrites.TABLES}, "typed": "id", "typed_ref": None}
    for table, key in keys.items():
        db.run(randomwrites.TABLES.get(table) or randomwrites.TYPED_TABLE.format(t=table))
        db.distribute(table, key)
    db.run(";".join([randomwrites.VIEWS, *(randomwrites.TYPED_ACCESS.format(t=table) for table in ("typed", "typed_ref"))]))
    plain, typed, count = randomwrites.Writes(random), randomwrites.TypedWrites(random), 0
    while count < settings.size(300, 10_000):
        choice, role, prepare = random.random(), random.choice(["NONE", "member"]), ""
        if choice < 0.3:
            role, statements = "NONE", [plain.statement()]
        elif choice < 0.93:
            statements = [typed.bind(typed.statement())]
        else:
            prepare = f"DEALLOCATE ALL; PREPARE p ({typed.PARAMETERS}) AS {typed.statement()}"
            statements = [f"EXECUTE p ({', '.join(typed.arguments())})" for _ in range(8)]
        sessions = (random.choice(db.nodes), db.plain)
        setup = f"SET ROLE {role}; SET app.tenant = {random.randrange(3)}; SET plan_cache_mode = {random.choice(['auto', 'force_generic_plan'])}; {prepare}"
        for statement in (setup, *statements):
            found, expected = (perform(session, statement) for session in sessions)
            both_violate = all(outcome.error and outcome.error[0].startswith(ROW_ERRORS) for outcome in (found, expected))
            assert both_violate or summary(found) == summary(expected), f"after {count}: {setup}\n{statement}\n{found}\nexpected:\n{expected}"
        count += len(statements)
        if count % 50 < len(statements):
            db.each("RESET ROLE")
            db.check(*keys)
