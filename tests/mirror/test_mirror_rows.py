"""Every kind of row change, key and value reaches a mirror."""

import random

import pytest

from harness import process, settings
from harness.mirrors import LARGE, Pair
from harness.objects import ObjectServer
from harness.session import ok, perform


def test_copy_stream_verify_and_cut_over(pair):
    pair.there("""CREATE DOMAIN positive AS int NOT NULL CHECK (VALUE > 0); CREATE SEQUENCE tickets START 70;
        CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n bigserial UNIQUE, v positive DEFAULT 4, d int GENERATED ALWAYS AS (v * 2) STORED);
        INSERT INTO t (v) SELECT generate_series(1, 2000)""")
    pair.create()
    assert pair.here("SELECT amname FROM pg_class JOIN pg_am a ON a.oid = relam WHERE relname = 't'") == [("columnar",)]
    pair.there("UPDATE t SET v = 1 WHERE id < 500; DELETE FROM t WHERE id > 1900; INSERT INTO t DEFAULT VALUES")
    pair.check("t")
    assert (pair.status(), pair.status("rows_copied"), pair.status("changes"), pair.health()) == ("streaming", "2000", "600", [])
    pair.here("SET orochi.protect_mirrors = off; UPDATE t SET v = 9 WHERE id = 777")
    assert "= (777)." in pair.fails("22000", "CALL orochi.verify_mirror('m')")
    pair.fails("22000", "CALL orochi.cutover_mirror('m')")
    pair.here(pair.health()[0][2].split("Run: ")[1])
    pair.there("SET synchronous_commit = off; INSERT INTO t DEFAULT VALUES")
    pair.cut_over()
    assert (pair.status(), pair.leftovers(), pair.health()) == ("cut over", [], [])
    assert pair.here("INSERT INTO t DEFAULT VALUES RETURNING *, nextval('tickets')") == [("2003", "2003", "4", "8", "70")]
    pair.fails("23514", "INSERT INTO t (v) VALUES (0)")


KEYS = {
    "single": "ALTER TABLE {} ADD PRIMARY KEY (a)",
    "composite": "ALTER TABLE {} ADD PRIMARY KEY (b, a)",
    "by_index": "CREATE UNIQUE INDEX identity ON {0} (a); ALTER TABLE {0} REPLICA IDENTITY USING INDEX identity",
    "keyed_full": "ALTER TABLE {} ADD PRIMARY KEY (a), REPLICA IDENTITY FULL",
    "deferred": "ALTER TABLE {} ADD PRIMARY KEY (a) DEFERRABLE, REPLICA IDENTITY FULL",
    "keyless": "ALTER TABLE {} REPLICA IDENTITY FULL",
}


@pytest.mark.slow
def test_random_changes(pair):
    """With little memory, so that transactions are written in several steps."""
    pair.here(f"ALTER DATABASE {pair.database} SET orochi.mirror_batch_memory_mb = 1")
    for name, key in KEYS.items():
        pair.there(f"CREATE TABLE {name} (a numeric NOT NULL, b varchar NOT NULL, v int, big text, other text); {key.format(name)}")
    pair.create()
    chance, session = random.Random(settings.SEED), pair.source.connect(pair.source_database)
    for _ in range(settings.size(8, 100)):
        ok(session, "BEGIN")
        for _ in range(120):
            t, a = chance.choice(list(KEYS)), chance.randrange(60)
            some = f"WHERE a BETWEEN {a} AND {a + 9}"
            statement = chance.choice([
                f"INSERT INTO {t} SELECT i, E'\\\\N\\t\"', NULL, {LARGE}, {LARGE} FROM generate_series({a}, {a + 3}) i",
                f"INSERT INTO {t} VALUES ({a}, ''), ({a}, '')", f"INSERT INTO {t} VALUES ({a}, 'NULL')",
                f"UPDATE {t} SET v = {a} {some}", f"UPDATE {t} SET a = a + 1 {some}", f"UPDATE {t} SET a = round(a, {a % 3}) {some}",
                f"UPDATE {t} SET big = {LARGE} {some}", f"UPDATE {t} SET other = NULL, b = '{a}' WHERE a = {a}",
                f"DELETE FROM {t} WHERE ctid = (SELECT min(ctid) FROM {t} {some})" if a > 1 else f"TRUNCATE {t}"])
            if perform(session, f"SAVEPOINT s; {statement}").error or a == 30:
                ok(session, "ROLLBACK TO s")
        ok(session, "COMMIT")
        pair.check(*KEYS)
    assert pair.status("rows_copied") == "0"
    pair.here("CALL orochi.verify_mirror('m')")


VALUES = {
    "bool": "t", "bytea": r"\x005c0a", '"char"': "x", "name": "é", "int8": "-9223372036854775808", "int2": "-1", "int4": "7", "oid": "4294967295",
    "text": "é\t\\.\n\r'\"", "tid": "(1,2)", "xid": "5", "cid": "5", "xid8": "5", "json": '{"a":  1, "a": 2}', "jsonb": '{"é": 1.50}', "jsonpath": "$.a[*]",
    "point": "(0.30000000000000004,2)", "lseg": "[(0,0),(1,1)]", "path": "[(0,0),(1,1)]", "box": "(1,1),(0,0)", "polygon": "((0,0),(1,1),(1,0))",
    "line": "{1,2,3}", "circle": "<(0,0),1>", "float4": "1.0000001", "float8": "-0", "double precision": "0.30000000000000004", "money": "-1234.56",
    "macaddr": "08:00:2b:01:02:03", "macaddr8": "08:00:2b:01:02:03:04:05", "inet": "10.0.0.1", "cidr": "10.0.0.0/8", "aclitem": "=r/postgres",
    "char(5)": "a", "bpchar": "a  ", "varchar(3)": "é ", "date": "0044-03-04 BC", "time": "24:00", "timetz": "01:02+05:45", "timestamp": "infinity",
    "timestamp(2)": "2024-02-03 04:05:06.78", "timestamptz": "1890-02-03 04:05+00", "interval": "-1 day -2 hours", "interval year": "3", "bit(3)": "101",
    "varbit": "", "numeric": "1.500", "numeric(5,2)": "NaN", "refcursor": "c", "uuid": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "pg_lsn": "1/A",
    "tsvector": "a:1A b", "tsquery": "a & !b", "txid_snapshot": "10:20:15", "pg_snapshot": "10:20:", "int2vector": "1 2", "oidvector": "1 2",
    "regproc": "now", "regprocedure": "abs(int)", "regoper": "||/", "regoperator": "+(int,int)", "regclass": "pg_class", "regcollation": '"C"',
    "regtype": "int", "regrole": "postgres", "regnamespace": "public", "regconfig": "english", "regdictionary": "simple",
    **{f"{kind}range": "[1,5)" for kind in ("int4", "int8", "num", "float")}, **{f"{kind}range": "[2024-02-03,)" for kind in ("ts", "tstz", "date")},
    **{f"{kind}multirange": "{(,)}" for kind in ("int4", "int8", "num", "ts", "tstz", "date", "float")},
    "int[]": "[0:1][2:2]={{1},{NULL}}", "mood": "tr'ès", "moods": "{sad}", "couple": "(,)", "xml": "a<b/>",
}


def test_every_type_with_other_settings(pair):
    pair.source.query(f"DROP DATABASE {pair.database}")
    pair.source.query(f"CREATE DATABASE {pair.database} TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'")
    pair.there("""CREATE TYPE mood AS ENUM ('sad', 'tr''ès'); CREATE DOMAIN moods AS mood[]; CREATE TYPE couple AS (a moods, b text);
        CREATE TYPE floatrange AS RANGE (subtype = float8)""")
    built_in = "SELECT typname FROM pg_type WHERE oid < 10000 AND typtype IN ('b', 'r', 'm') AND typname !~ '^_' AND typcategory <> 'Z'"
    assert pair.there(f"{built_in} AND oid <> ALL (%s::regtype[])", (list(VALUES),)) == [("gtsvector",)]
    values = {kind: text for kind, text in VALUES.items() if kind != "xml" or not pair.attempt("SELECT xml 'a'").error}
    literals = ["'{}'::{}".format(text.replace("'", "''"), kind) for kind, text in values.items()]
    literals += [f"ARRAY[{literal}]" for literal in literals]
    row = ", ".join(f'{literal} AS "é {n}"' for n, literal in enumerate(literals))
    pair.there(f"""CREATE TABLE t AS SELECT 1 AS id, {LARGE} AS big, {row}; CREATE TABLE "Ü""x" AS TABLE t; CREATE TABLE added (id int PRIMARY KEY);
        ALTER TABLE t ADD PRIMARY KEY (id); ALTER TABLE "Ü""x" REPLICA IDENTITY FULL; INSERT INTO added VALUES (1);
        CREATE TABLE keys (a mood, b moods, c int[], d char(4), e bytea, f couple, v int, PRIMARY KEY (a, b, c, d, e, f));
        INSERT INTO keys VALUES ('sad', '{{sad}}', '{{1,2}}', 'a', 'b', '(,x)')""")
    for setting in ("datestyle = 'SQL, DMY'", "intervalstyle = sql_standard", "extra_float_digits = -5", "timezone = 'Asia/Kolkata'", "bytea_output = escape"):
        pair.there(f"ALTER DATABASE {pair.database} SET {setting}")
    for setting in ("datestyle = German", "array_nulls = off", "xmloption = document", "default_transaction_isolation = serializable"):
        pair.here(f"ALTER DATABASE {pair.database} SET {setting}")
    pair.create()
    for table in ("t", '"Ü""x"'):
        pair.there(f"INSERT INTO {table} SELECT 2, '', {row}; INSERT INTO {table} VALUES (3)")
        pair.check(table, row="r")
        pair.there(f"UPDATE {table} SET id = -id; UPDATE keys SET v = random() * 1000")
        pair.check(table, "keys", row="r")
    pair.there("ALTER TABLE added " + ", ".join(f"ADD c{n} {kind} DEFAULT {literals[n]}" for n, kind in enumerate(values) if kind != "regrole"))
    pair.check("added", row="r")
    pair.here("CALL orochi.verify_mirror('m')")


@pytest.mark.slow
def test_interrupted_copy_resumes(pair):
    """A trigger blocks the copy in the middle. Rows then move between its two parts."""
    table = "CREATE TABLE t (id int PRIMARY KEY, v text)"
    pair.there(f"{table}; INSERT INTO t SELECT i, repeat('x', 400) FROM generate_series(1, 10000) i")
    pair.here(f"""{table}; ALTER DATABASE {pair.database} SET orochi.mirror_copy_slice_mb = 1;
        CREATE FUNCTION block() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
        CREATE TRIGGER block BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.id = 7001) EXECUTE FUNCTION block(); ALTER TABLE t ENABLE ALWAYS TRIGGER block""")
    blocker = pair.server.connect(pair.database)
    ok(blocker, "SELECT pg_advisory_lock(1)")
    pair.call("create_mirror", pair.dsn)
    process.wait_until(lambda: pair.status("rows_copied") == "7000", 60, "the copy blocks")
    pair.fails("55000", "TABLE t")
    pair.fails("55000", "COPY t TO STDOUT")
    pair.fails("57014", "CALL orochi.wait_for_mirror('m', '0.1 s')")
    pair.server.run("pg_dump", pair.server.dsn(pair.database))
    pair.server.run("pg_dump", "-Fd", "--jobs=2", "-f", str(pair.server.root / f"{pair.database}.dump"), pair.server.dsn(pair.database))
    pair.fails("55000", "SET LOCAL application_name = pg_dump; TABLE t")
    pair.call("pause_mirror")
    first = "SET orochi.protect_mirrors = off; SELECT xmin FROM t WHERE id = 1"
    before = pair.here(first)
    pair.there("UPDATE t SET id = CASE WHEN id < 5000 THEN id + 20000 ELSE -id END WHERE id % 7 = 0; DELETE FROM t WHERE id % 11 = 0")
    pair.there("ALTER TABLE t ADD w int DEFAULT 3; UPDATE t SET w = id WHERE id % 5 = 0")
    ok(blocker, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_advisory_unlock(1)")
    pair.call("resume_mirror")
    pair.check("t")
    assert pair.here(first) == before
    assert perform(blocker, "TABLE t").error[0] == "40001"


@pytest.mark.slow
@pytest.mark.parametrize("converted", ["before", "after"])
def test_hypertable_with_compression_aggregate_and_retention(pair, converted):
    pair.there(f"""CREATE TABLE t (id int PRIMARY KEY, at date NOT NULL, v int, big text);
        INSERT INTO t SELECT i, date '2024-01-01' + i, i, {LARGE} FROM generate_series(0, 59) i""")
    pair.here("CREATE TABLE t (at date, big text, v int, id int, PRIMARY KEY (id, at))")
    if converted == "after":
        pair.create()
    pair.here("SELECT orochi.create_hypertable('t', 'at', interval '7 days', migrate_data => true)")
    if converted == "before":
        pair.create()
    pair.here("SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('t') c")
    pair.here("CREATE MATERIALIZED VIEW weekly WITH (orochi.continuous) AS SELECT orochi.time_bucket('7 days', at), sum(v) FROM t GROUP BY 1")
    pair.there("UPDATE t SET at = at + 100, v = 0 WHERE id % 9 = 8; DELETE FROM t WHERE id = 3; ALTER TABLE t ADD w int DEFAULT 1")
    pair.check("t")
    assert pair.here("SELECT sum(sum) FROM weekly") == pair.there("SELECT sum(v) FROM t")
    pair.fails("55000", "DELETE FROM t_20240101")
    pair.fails("55000", "DROP TABLE t_20240101")
    pair.fails("0A000", "SELECT orochi.drop_chunks('t', newer_than => date '2024-02-01')")
    pair.here("SELECT orochi.drop_chunks('t', older_than => date '2024-01-17')")
    retained = "(SELECT * FROM t WHERE at >= '2024-01-15')"
    for change in ("UPDATE t SET v = v + 1", "DELETE FROM t WHERE id % 10 = 0", "UPDATE t SET at = at - 3", "UPDATE t SET at = at + 9"):
        pair.there(change)
        pair.check(retained)
    assert pair.here("SELECT min(at) >= '2024-01-15' FROM t") == [("t",)]
    pair.here("CALL orochi.verify_mirror('m')")


@pytest.mark.slow
def test_cold_and_frozen_chunks(pair, make_server, request):
    store = ObjectServer()
    request.addfinalizer(store.destroy)
    pair = Pair(pair.source, pair.source_database, make_server(config=store.start().settings()), "postgres")
    table = "CREATE TABLE t (id int PRIMARY KEY, v int, big text)"
    pair.there(f"{table}; INSERT INTO t SELECT i, i, {LARGE} FROM generate_series(0, 59) i")
    pair.here(f"CREATE EXTENSION orochi; ALTER DATABASE postgres SET orochi.read_frozen = on; {table}; SELECT orochi.create_hypertable('t', 'id', 20)")
    pair.create()
    for (chunk,), tier in zip(pair.here("SELECT orochi.show_chunks('t')"), ("cold", "frozen"), strict=False):
        pair.here("SELECT orochi.move_chunk_to_tier(%s, %s)", (chunk, tier))
    for change in ("UPDATE t SET v = 0 WHERE id % 3 = 0", "DELETE FROM t WHERE id % 5 = 0", "ALTER TABLE t ADD w int DEFAULT 1",
                   "ALTER TABLE t ALTER v TYPE bigint"):
        pair.there(change)
        pair.check("t")
    pair.fails("55000", "COPY t FROM STDIN (FORMAT parquet)")
    (file := pair.server.root / "row.json").write_text('{"id": 100}\n')
    pair.here("SELECT orochi.start_pipeline(orochi.create_pipeline('p', 'file', 't', 'json', jsonb_build_object('path', %s)))", (str(file),))
    process.wait_until(lambda: "is mirrored" in str(pair.here("SELECT detail FROM orochi.pipeline_status(1)")), 30, "the pipeline is refused")
    pair.check("t")
    pair.drop()
