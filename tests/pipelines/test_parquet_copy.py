"""COPY with Parquet: types, endpoints, kinds of table, privileges and errors."""

import io
import random
from contextlib import closing

import pytest

from harness import settings
from harness.parquet import assert_same, create_all_types, fails
from harness.pipelines import write
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension")


@pytest.fixture(name="path")
def parquet_file(folder):
    return folder / "a.parquet"


def test_every_type_survives_every_endpoint(db, path):
    create_all_types(db, 70)
    ok(db, "CREATE TABLE t (LIKE source) USING columnar; SET DateStyle = German; SET IntervalStyle = sql_standard; SET TimeZone = 'Europe/Berlin'")
    for options in ("compression zstd, compression_level 9", "compression gzip, row_group_size 1", "compression lz4", "compression uncompressed"):
        assert perform(db, f"COPY source TO '{path}' ({options})").status == "COPY 70"
        assert perform(db, f"TRUNCATE t; COPY t FROM '{path}'").status == "COPY 70"
        assert_same(db, "t")
    ok(db, f"COPY source TO PROGRAM 'gzip > {path}' (FORMAT parquet); TRUNCATE t; COPY t FROM PROGRAM 'gunzip < {path}' (FORMAT parquet)")
    assert_same(db, "t")
    db.cursor().copy_expert("COPY source TO STDOUT (FORMAT parquet)", stream := io.BytesIO())
    for options in ("", ", FREEZE"):
        db.cursor().copy_expert(f"DROP TABLE t; CREATE TABLE t (LIKE source); COPY t FROM STDIN (FORMAT parquet{options})", io.BytesIO(stream.getvalue()))
        assert_same(db, "t")


def test_columns_defaults_triggers_and_conditions(db, path):
    ok(db, f"""COPY (SELECT 'n' || i AS "Full Name", i AS id, 0 AS extra FROM generate_series(1, 4) i) TO '{path}';
        CREATE TABLE t (gone int, id bigint PRIMARY KEY, full_name text, n int GENERATED ALWAYS AS IDENTITY, twice int GENERATED ALWAYS AS (2 * id) STORED);
        ALTER TABLE t DROP gone;
        CREATE FUNCTION shout() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.full_name := upper(NEW.full_name); RETURN NEW; END';
        CREATE TRIGGER shout BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION shout()""")
    fails(db, f"COPY t FROM '{path}'", "42703", 'no field for column "n"')
    ok(db, f"COPY t (id, full_name) FROM '{path}' WHERE id % 2 = 0")
    assert ok(db, "TABLE t") == [("2", "N2", "2", "4"), ("4", "N4", "4", "8")]
    fails(db, f"COPY t (id) FROM '{path}'", "23505", 'a.parquet", row 2')
    fails(db, f"COPY t (id) FROM '{path}' (match_by position, extra_fields ignore)", "22P02", "row 1, column id")
    ok(db, "CREATE TEMP TABLE u (id int, other int DEFAULT 1)")
    fails(db, f"COPY u FROM '{path}' (missing_fields 'null')", "22P04", 'no column for field "Full Name"')
    assert ok(db, f"COPY u FROM '{path}' (missing_fields 'null', extra_fields ignore); SELECT sum(id), sum(other) FROM u") == [("10", None)]
    ok(db, f"COPY u (id) TO '{path}' (FORMAT csv)")
    assert path.read_text() == "1\n2\n3\n4\n"
    assert ok(db, f"COPY (DELETE FROM u RETURNING *) TO '{path}'; COPY u TO '{path}'; COPY u FROM '{path}'; TABLE u") == []


@pytest.mark.slow
def test_privileges_and_policies(db, path):
    role = f"reader_{random.randrange(1 << 30)}"
    ok(db, f"""CREATE ROLE {role}; CREATE TABLE t AS SELECT i AS id, 0 AS secret FROM generate_series(1, 3) i; COPY t TO '{path}';
        GRANT SELECT (id), INSERT (id) ON t TO {role}; SET ROLE {role}""")
    for endpoint in (f"'{path}'", "PROGRAM 'true'", "'s3://bucket/a'"):
        for direction in ("TO", "FROM"):
            fails(db, f"COPY t (id) {direction} {endpoint} (FORMAT parquet)", "42501", "permission denied to COPY")
    ok(db, f"RESET ROLE; GRANT pg_read_server_files, pg_write_server_files TO {role}; SET ROLE {role}; COPY t (id) FROM '{path}'")
    for direction in ("TO", "FROM"):
        fails(db, f"COPY t {direction} '{path}'", "42501", "for table t")
        fails(db, f"COPY nothing {direction} '{path}'", "42P01")
    fails(db, f"SET TRANSACTION READ ONLY; COPY t (id) FROM '{path}'", "25006")
    ok(db, f"RESET ROLE; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON t USING (id = 1); SET ROLE {role}")
    assert perform(db, f"COPY t (id) TO '{path}'").status == "COPY 2"
    fails(db, f"COPY t (id) FROM '{path}'", "0A000", "row-level security")
    ok(db, f"RESET ROLE; DROP TABLE t; DROP ROLE {role}")


@pytest.mark.slow
def test_conversions_agree_with_text(db, path):
    ok(db, "SET TimeZone = 'Asia/Kolkata'; CREATE DOMAIN required AS int NOT NULL")
    for value, target in [("40000", "int2"), ("-7", "numeric(3, 2)"), ("10", "numeric(3, 2)"), ("1.255::numeric(4, 3)", "numeric(3, 2)"), ("5", "text"),
                          ("1.50::numeric(20, 2)", "numeric"), ("'abc'", "varchar(2)"), ("'ab '", "char(2)"), ("'12'", "int"), ("NULL::int", "required"),
                          ("timestamp '2025-01-01 10:00:00.6'", "timestamp(0)"), ("timestamp '2025-01-01'", "timestamptz"), ("'[0:1]={1,2}'", "int[]"),
                          ("date '-infinity'", "date"), ("timestamptz 'infinity'", "timestamptz"), ("time '24:00'", "time")]:
        outcomes = [perform(db, f"""COPY (SELECT {value} AS a) TO '{path}' (FORMAT {form}{more}); CREATE TEMP TABLE t (a {target}) ON COMMIT DROP;
            COPY t FROM '{path}' (FORMAT {form}); TABLE t""") for form, more in (("csv", ""), ("parquet", ", allow_infinity"))]
        assert outcomes[0] == outcomes[1], (value, target)


@pytest.mark.slow
def test_a_failed_export_keeps_the_old_file(db, folder, path):
    ok(db, f"COPY (SELECT 1) TO '{path}'")
    before = path.read_bytes()
    for columns, sqlstate in [("date 'infinity'", "22008"), ("'NaN'::numeric(5)", "22003"), ("'[0:0]={1}'::int[]", "2202E"),
                              ("1 a, 2 a", "42701"), ("", "0A000"), ("1 INTO x", "0A000"), ("1 / (9 - i) FROM generate_series(1, 9) i", "22012")]:
        fails(db, f"COPY (SELECT {columns}) TO '{path}' (row_group_size 1)", sqlstate)
    for rest, sqlstate in [(f"'{path}' (HEADER)", "42601"), (f"'{path}' (compression_level 1)", "22023"), ("'a.parquet'", "42602"),
                           ("'gs://b/a.parquet'", "42602"),
                           (f"'{folder}/no/a.parquet'", "58P01"), (f"'{folder}' (FORMAT parquet)", "42809"), ("PROGRAM 'false' (FORMAT parquet)", "38000")]:
        fails(db, f"COPY (SELECT 1) TO {rest}", sqlstate)
    assert list(folder.iterdir()) == [path] and path.read_bytes() == before


@pytest.mark.slow
def test_corrupt_files_fail_cleanly(db, path):
    create_all_types(db, 4)
    ok(db, f"COPY source TO '{path}' (compression none)")
    content, chance = path.read_bytes(), random.Random(settings.SEED)
    for _ in range(settings.size(200, 20_000)):
        at = chance.randrange(len(content))
        write(path, content[:at] + chance.randbytes(1) + content[at + 1:])
        outcome = perform(db, f"COPY source FROM '{path}'")
        assert not outcome.error or outcome.error[0] != "XX000", outcome
    ok(db, "TABLE source")


@pytest.mark.slow
def test_parallel_workers(db, folder):
    ok(db, """CREATE TABLE source AS SELECT i AS id, nullif(i % 50, 7)::numeric(9, 2) AS n, to_jsonb(i % 3) AS j,
            repeat(greatest(i, 20000)::text, CASE WHEN i % 9000 = 0 THEN 300000 ELSE i % 30 END) AS note FROM generate_series(1, 60000) i;
        CREATE TABLE t (LIKE source) USING columnar; CREATE INDEX ON t (id); SET orochi.stripe_row_limit = 5000""")
    ok(db, f"COPY (TABLE source LIMIT 50000) TO '{folder}/a.parquet'; COPY (TABLE source OFFSET 50000) TO '{folder}/b.parquet'")
    load = f"COPY t FROM '{folder}/*.parquet'"
    assert "parallel workers" in str(perform(db, f"SET LOCAL client_min_messages = debug1; {load}").notices)
    assert_same(db, "t")
    fails(db, f"TRUNCATE t; ALTER TABLE t ADD CHECK (id < 55555); {load}", "23514", 'b.parquet", row 5555')


@pytest.mark.slow
def test_views_partitions_and_hypertables(db, path):
    ok(db, f"""CREATE TABLE source AS SELECT i AS id, date '2025-01-01' + i AS day FROM generate_series(1, 30) i; COPY source TO '{path}';
        CREATE TABLE hyper (LIKE source); SELECT orochi.create_hypertable('hyper', 'day');
        CREATE TABLE parted (LIKE source) PARTITION BY LIST (id);
        CREATE TABLE one PARTITION OF parted FOR VALUES IN (1); CREATE TABLE rest PARTITION OF parted DEFAULT;
        CREATE TABLE base (LIKE source); CREATE VIEW v AS TABLE base;
        CREATE FUNCTION store() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO base SELECT NEW.*; RETURN NEW; END'""")
    fails(db, f"COPY v FROM '{path}'", "42809")
    fails(db, f"COPY one FROM '{path}'", "23514")
    ok(db, "CREATE TRIGGER store INSTEAD OF INSERT ON v FOR EACH ROW EXECUTE FUNCTION store()")
    for table in ("v", "hyper", "parted"):
        ok(db, f"COPY {table} FROM '{path}' WHERE id < 9; COPY {table} FROM '{path}' WHERE id >= 9")
        assert_same(db, table)
        assert perform(db, f"COPY {table} TO '{path}'").status == "COPY 30"
    if db.server_version >= 170000:
        assert perform(db, f"CREATE TABLE t (id numeric(1)); COPY t (id) FROM '{path}' (ON_ERROR ignore)").status == "COPY 9"


@pytest.mark.slow
def test_another_database_encoding(server, db, path):
    ok(db, "CREATE DATABASE parquet_latin ENCODING LATIN1 LOCALE 'C' TEMPLATE template0")
    with closing(server.connect("parquet_latin")) as latin:
        ok(latin, f"CREATE TABLE t AS SELECT 'é' AS größe; COPY t TO '{path}'; COPY t FROM '{path}'")
        assert ok(latin, "TABLE t") == [("é",)] * 2
        assert ok(db, f"CREATE TABLE t (größe text); COPY t FROM '{path}'; COPY (SELECT '😀' AS größe) TO '{path}'; TABLE t") == [("é",)]
        fails(latin, f"COPY t FROM '{path}'", "22P05")
    ok(db, "DROP DATABASE parquet_latin (FORCE)")


@pytest.mark.slow
def test_cluster_tables(cluster):
    path = cluster.servers[1].root / "a.parquet"
    with closing(cluster.connect(1)) as first, closing(cluster.connect(2)) as second:
        ok(second, f"CREATE TEMP TABLE source AS SELECT i AS id, md5(i::text) AS note FROM generate_series(1, 2000) i; COPY source TO '{path}'")
        for setup in ("create_distributed_table('imported', 'id', 6)", "create_reference_table('imported')", "create_distributed_table('imported', NULL)"):
            ok(first, "CREATE TABLE imported (id int PRIMARY KEY, note text, n bigserial)")
            ok(first, f"SELECT orochi.{setup}")
            load = f"COPY imported (id, note) FROM '{path}'"
            assert perform(second, f"{load} WHERE id = 7").status == "COPY 1"
            fails(second, load, "23505")
            ok(second, f"DELETE FROM imported; {load}; COPY imported TO '{path}'")
            assert_same(second, "(SELECT id, note FROM imported) i")
            assert ok(first, "SELECT count(DISTINCT n) FROM imported") == [("2000",)]
            ok(first, "DROP TABLE imported")
