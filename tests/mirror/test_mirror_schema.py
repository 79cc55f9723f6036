"""DDL on the source, which logical decoding does not report."""

import random

import pytest

from harness import process, settings
from harness.mirrors import LARGE
from harness.session import perform

pytestmark = pytest.mark.slow

COLUMNS = "SELECT attname, format_type(atttypid, atttypmod), attnotnull FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0 AND NOT attisdropped"


@pytest.fixture
def without_compaction(server):
    """Shrinking a quiet table gives its rows a new xmin, which follows() would take for a copy."""
    server.query("ALTER SYSTEM SET orochi.mover_enabled = off")
    server.reload()
    yield
    server.query("ALTER SYSTEM RESET orochi.mover_enabled")
    server.reload()


def follows(pair, steps):
    """Each step says whether it has to copy the row with ID 1 again."""
    for statements, copies in steps:
        print(statements)
        before = pair.here("SELECT xmin FROM t WHERE id = 1")
        pair.call("pause_mirror")
        for statement in statements.split(";"):
            pair.there(statement)
            pair.there("UPDATE t SET id = id WHERE id = (SELECT id FROM t WHERE id > 1 ORDER BY random() LIMIT 1)")
        pair.call("resume_mirror")
        pair.check("t", f"({COLUMNS})")
        assert copies or pair.here("SELECT xmin FROM t WHERE id = 1") == before


@pytest.mark.usefixtures("without_compaction")
def test_columns_and_types(pair):
    pair.there(f"""CREATE TYPE mood AS ENUM ('a', 'c'); CREATE TYPE two AS (x int, y int);
        CREATE TABLE t (id int PRIMARY KEY, a int, b int, s varchar(9), m mood, p two, big text);
        INSERT INTO t SELECT i, i, -i, i, 'a', (i, i)::two, {LARGE} FROM generate_series(1, 20) i""")
    pair.create()
    follows(pair, [
        ("SELECT; ALTER TABLE t ADD c text NOT NULL DEFAULT 'it''s'; ALTER TABLE t ALTER c DROP DEFAULT; ALTER TABLE t ADD d date DEFAULT now()", False),
        ("ALTER TABLE t RENAME a TO x; ALTER TABLE t RENAME b TO a; ALTER TABLE t RENAME x TO b", False),
        ("SELECT; ALTER TABLE t DROP d; ALTER TABLE t ADD e int DEFAULT 1", False),
        ("ALTER TABLE t ALTER s TYPE text, ALTER c DROP NOT NULL; UPDATE t SET s = repeat('x', 20), c = NULL WHERE id = 2", False),
        ("ALTER TYPE mood ADD VALUE 'b' BEFORE 'c'; UPDATE t SET m = 'b' WHERE id = 2; REINDEX TABLE CONCURRENTLY t", False),
        ("ALTER TABLE t ADD f float8 DEFAULT random()", True),
        ("VACUUM FULL t", False),
        ("ALTER TABLE t ADD g int", False),
        ("ALTER TABLE t DROP g, ADD g int DEFAULT 5", True),
        ("ALTER TABLE t ADD h int DEFAULT 1; ALTER TABLE t DROP h; ALTER TABLE t ADD h int DEFAULT 2", True),
        ("ALTER TABLE t ADD i int DEFAULT 6; VACUUM FULL t", True),
        ("ALTER TABLE t ALTER a TYPE int USING a * 2", True),
        ("ALTER TABLE t ALTER id TYPE bigint, ALTER c TYPE bool USING c IS NULL", True),
        ("ALTER TYPE mood RENAME VALUE 'a' TO 'z'", True),
        ("ALTER TYPE mood ADD VALUE 'x'; UPDATE t SET m = 'x' WHERE id = 2; ALTER TYPE mood RENAME VALUE 'x' TO 'y'", True),
        ("ALTER TYPE mood RENAME TO feeling; ALTER TYPE two DROP ATTRIBUTE x, ADD ATTRIBUTE z text", True),
        ("ALTER TABLE t ADD j int GENERATED ALWAYS AS (a + 1) STORED", True),
        ("ALTER TABLE t RENAME a TO k", False),
        ("ALTER TABLE t ALTER j DROP EXPRESSION; UPDATE t SET j = 0", True),
        ("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (b); UPDATE t SET id = 2 WHERE id = 3", True),
        ("ALTER TABLE t REPLICA IDENTITY FULL", False),
        ("ALTER TABLE t DROP b; INSERT INTO t TABLE t", True),
        ("SELECT; ALTER TABLE t ADD l int DEFAULT 8; ALTER TABLE t DROP f", False),
    ])


def test_shared_type_keeps_other_tables_values(pair):
    pair.there("CREATE TYPE mood AS ENUM ('a'); CREATE TABLE t (m mood PRIMARY KEY); INSERT INTO t VALUES ('a')")
    pair.create()
    pair.there("ALTER TYPE mood RENAME VALUE 'a' TO 'b'")
    pair.check("t", "enum_range(NULL::mood)")
    pair.here("CREATE TYPE nest AS (m mood[]); CREATE TABLE own AS SELECT ROW(ARRAY[m])::nest FROM t")
    pair.there("ALTER TYPE mood RENAME VALUE 'b' TO 'c'")
    pair.check("t")
    assert pair.here("TABLE own") == [("({b})",)]


@pytest.mark.usefixtures("without_compaction")
def test_partitions(pair):
    def bounds(first):
        return f"FOR VALUES FROM ({first}) TO ({first + 10})"

    def fill(table, first):
        return f"INSERT INTO {table} (id, big) SELECT generate_series({first}, {first + 5}), {LARGE}"

    pair.there(f"CREATE TABLE t (id int PRIMARY KEY, big text) PARTITION BY RANGE (id); CREATE TABLE t0 PARTITION OF t {bounds(0)}; {fill('t', 0)}")
    pair.create(", '{t}'")
    follows(pair, [
        (f"CREATE TABLE t1 PARTITION OF t {bounds(10)}; {fill('t', 10)}; UPDATE t SET id = 19 WHERE id = 2", False),
        (f"CREATE TABLE t2 (big text, id int NOT NULL); {fill('t2', 20)}; ALTER TABLE t ATTACH PARTITION t2 {bounds(20)}; UPDATE t2 SET id = id", False),
        (f"TRUNCATE t1; {fill('t', 12)}", False),
        ("ALTER TABLE t ADD v int DEFAULT 7", False),
        (f"ALTER TABLE t DETACH PARTITION t2; UPDATE t2 SET v = 0; ALTER TABLE t ATTACH PARTITION t2 {bounds(20)}", False),
        ("DROP TABLE t1; ALTER TABLE t DETACH PARTITION t2 CONCURRENTLY", False),
        (f"CREATE TABLE t3 PARTITION OF t {bounds(30)}; {fill('t', 30)}; DROP TABLE t3", True),
        (f"CREATE TABLE rest PARTITION OF t DEFAULT; {fill('t', 50)}", False),
        ("ALTER TABLE t ALTER v TYPE int USING id", True),
        (f"TRUNCATE t; {fill('t', 7)}", True),
    ])


def test_tables_come_and_go(pair):
    def table(name):
        return f"CREATE TABLE {name} (id int PRIMARY KEY, v float8 DEFAULT random()); INSERT INTO {name} VALUES (1), (2);"

    pair.there(f"CREATE SCHEMA private; {table('t')} {table('secret')}")
    pair.create(", exclude => '{secret,private.*}'")
    pair.there(f"{table('u')} {table('private.p')} CREATE TABLE keyless AS SELECT 1 AS a; ALTER TABLE secret RENAME TO hidden")
    pair.check("u")
    assert pair.tables() == {"t": "ready", "u": "ready", "hidden": "excluded", "keyless": "skipped"}
    assert "REPLICA IDENTITY FULL" in pair.health()[0][1]
    assert "not mirrored" in pair.fails("55000", "CALL orochi.cutover_mirror('m')")
    pair.there("UPDATE keyless SET a = 2; ALTER TABLE keyless REPLICA IDENTITY FULL; CREATE SCHEMA s; ALTER TABLE u SET SCHEMA s; ALTER TABLE s.u RENAME TO t")
    pair.check("keyless", "s.t")
    pair.there(f"ALTER TABLE t RENAME TO old; {table('t')} ALTER TABLE t ADD w int; DROP TABLE keyless")
    pair.check("t", "old")
    assert pair.tables()["keyless"] == "dropped" and pair.here("TABLE keyless") == [("2",)]
    pair.there(table("keyless"))
    pair.call("add_mirror_tables", ["hidden"])
    pair.call("remove_mirror_tables", ["old"])
    pair.check("keyless", "hidden")
    pair.here("DROP TABLE old")
    assert not pair.there("SELECT FROM pg_publication_tables WHERE tablename = 'old'") and not pair.health()


@pytest.mark.usefixtures("without_compaction")
def test_inheritance(pair):
    child = "CREATE TABLE {0} (own text, PRIMARY KEY (id)) INHERITS ({1}); INSERT INTO {0} VALUES (2), (3)".format
    pair.there(f"CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1); {child('a', 't')}")
    assert "public.a inherits from" in pair.fails("55000", "SELECT orochi.create_mirror('m', %s, '{t}')", (pair.dsn,))
    pair.create()
    follows(pair, [
        (child("b", "a"), False),
        ("ALTER TABLE t ADD w int NOT NULL DEFAULT 5; ALTER TABLE t RENAME v TO x", False),
        ("ALTER TABLE t DROP x, ALTER w TYPE bigint", True),
        ("DROP TABLE b", False),
        ("TRUNCATE ONLY t", True),
        ("ALTER TABLE a NO INHERIT t", True),
    ])


@pytest.mark.usefixtures("without_compaction")
def test_table_that_was_a_partition_for_a_while(pair):
    pair.there("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE parent (id int PRIMARY KEY) PARTITION BY RANGE (id)")
    pair.create()
    follows(pair, [("ALTER TABLE parent ATTACH PARTITION t DEFAULT; INSERT INTO t VALUES (1); ALTER TABLE parent DETACH PARTITION t", True)])
    pair.check("parent")


@pytest.mark.usefixtures("without_compaction")
def test_gaps_in_the_publication(pair):
    pair.there("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)")
    pair.create()
    alter = f"ALTER PUBLICATION {pair.status('slot')}"
    follows(pair, [
        (f"{alter} DROP TABLE t; UPDATE t SET v = 2; {alter} ADD TABLE t", True),
        (f"{alter} SET (publish = 'insert'); UPDATE t SET v = 3; {alter} SET (publish = 'insert, update, delete, truncate')", True),
    ])
    pair.there("ALTER TABLE t DROP CONSTRAINT t_pkey")
    assert "no replica identity" in pair.fails("55000", "CALL orochi.wait_for_mirror('m')")
    pair.there("UPDATE t SET v = 4; ALTER TABLE t ADD PRIMARY KEY (id)")
    pair.check("t")


@pytest.mark.parametrize("key", ["ADD PRIMARY KEY (id)", "REPLICA IDENTITY FULL"])
def test_random_ddl(pair, key):
    """Few names and types, so that different histories look alike."""
    pair.there(f"CREATE TABLE t AS SELECT i AS id, i AS a, i AS b FROM generate_series(1, 30) i; ALTER TABLE t {key}")
    pair.create()
    chance, session = random.Random(settings.SEED), pair.source.connect(pair.source_database)
    for _ in range(settings.size(25, 300)):
        for _ in range(chance.randrange(2, 14)):
            (x, y), n, kind = chance.sample("abcd", 2), chance.randrange(100), chance.choice(["int", "int", "text", "varchar"])
            ddl = chance.choice([f"ADD {x} {kind} DEFAULT {n}", f"ADD {x} {kind}", f"DROP {x}", f"RENAME {x} TO {y}", f"ALTER {x} TYPE {kind}"])
            statement = chance.choice([f"ALTER TABLE t {ddl}", f"UPDATE t SET {x} = {n} WHERE id % 9 = {n % 9}"]) if n > 1 else "VACUUM FULL t"
            print(statement, perform(session, statement).status)
        pair.check("t")


def test_enum_labels_swapped_and_swapped_back(pair):
    pair.there("CREATE TYPE mood AS ENUM ('a', 'b'); CREATE TABLE t (id int PRIMARY KEY, m mood)")
    pair.create()
    pair.call("pause_mirror")
    swap = ";".join(f"ALTER TYPE mood RENAME VALUE '{old}' TO '{new}'" for old, new in ("ax", "ba", "xb"))
    for statement in (swap, "INSERT INTO t VALUES (1, 'a')", swap):
        pair.there(statement)
    pair.call("resume_mirror")
    pair.check("t")


def test_continuous_ddl_does_not_stall_a_slow_mirror(pair):
    """Catching up takes longer than the pause between two rewrites."""
    pair.there("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0); CREATE TABLE slow (id serial PRIMARY KEY)")
    pair.create()
    pair.here("ALTER TABLE slow ADD CHECK (id > 1 OR pg_sleep(3)::text = '')")

    def has_followed():
        pair.there("ALTER TABLE t ALTER v TYPE int USING v + 1; INSERT INTO slow DEFAULT VALUES")
        return pair.here("TABLE slow")

    process.wait_until(has_followed, 90, "the mirror commits", 1)
    pair.check("t", "slow")
