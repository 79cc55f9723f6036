"""Tables that are created from files, and COPY with JSON and from S3."""

import datetime
import gzip
import io
import json
from contextlib import closing
from decimal import Decimal

import psycopg2
import pytest

from harness import settings
from harness.cluster import Cluster
from harness.objects import BUCKET, ObjectServer
from harness.parquet import fails
from harness.pipelines import json_lines, wait_for, write
from harness.server import Server
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension"), pytest.mark.slow, pytest.mark.once]

SALES = "Order,Zip,Cost Total $,Sold On,Note\n1,01067,1234.50,2025-01-31,Größe\n2,10115,0.5,2025-02-01,\n"
SALES_COLUMNS = "order_ bigint, zip text, cost_total numeric, sold_on date, note text"
SALES_ROWS = ["(1,01067,1234.50,2025-01-31,Größe)", "(2,10115,0.5,2025-02-01,)"]
SAVED_FORMS = {
    "plain": SALES.encode(),
    "gzip": gzip.compress(SALES.encode()),
    "bom and crlf": SALES.replace("\n", "\r\n").encode("utf-8-sig"),
    "utf-16 with tabs": SALES.replace(",", "\t").encode("utf-16"),
    "title": f"Sales,,,,\nExported:,today,,,\n,,,,\n{SALES}".encode(),
    "german": "Order;Zip;Cost Total $;Sold On;Note\n1;01067;1.234,50;31.01.2025;Größe\n2;10115;0,5;01.02.2025;\n".encode(),
    "american": 'Order,Zip,Cost Total $,Sold On,Note\n1,01067,"1,234.50",1/31/2025,Größe\n2,10115,0.5,2/1/2025,'.encode(),
    "json": '[{"Order": 1, "Zip": "01067", "Cost Total $": 1234.50, "Sold On": "2025-01-31", "Note": "Größe"},\n'
            '{"Order": 2, "Zip": "10115", "Cost Total $": 0.5, "Sold On": "2025-02-01"}]'.encode(),
}


def create(session, table, location, pipeline=None, **options):
    with session.cursor() as cursor:
        cursor.execute("SELECT * FROM orochi.create_table_from(%s, %s, %s, %s)", (table, str(location), json.dumps(options), pipeline))
        return cursor.fetchone()


def refusal(session, location, **options):
    with pytest.raises(psycopg2.Error) as raised:
        create(session, "refused", location, **options)
    assert ok(session, "SELECT 1 WHERE to_regclass('refused') IS NOT NULL") == []
    return f"{raised.value.pgcode} {raised.value}"


def columns(session, table):
    return ok(session, """SELECT string_agg(attname || ' ' || format_type(atttypid, atttypmod), ', ' ORDER BY attnum)
        FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0""", (table,))[0][0]


def rows(session, table):
    return [row for row, in ok(session, f"SELECT r::text FROM {table} r ORDER BY r")]


def file(folder, content, name="data"):
    (folder / name).parent.mkdir(parents=True, exist_ok=True)
    write(folder / name, content)
    return folder / name


@pytest.mark.gate
def test_saved_forms_become_the_same_table(db, folder):
    for number, (form, content) in enumerate(SAVED_FORMS.items()):
        assert int(create(db, f"t{number}", file(folder, content))[0]) == 2, form
        assert (columns(db, f"t{number}"), rows(db, f"t{number}")) == (SALES_COLUMNS, SALES_ROWS), form


@pytest.mark.gate
def test_a_later_value_is_never_truncated(db, folder):
    for first, later in [("1", "1.5"), ("1", "007"), ("1", "9" * 20), ("2025-01-01", "2025-01-01 10:00"), ("2025-01-01", "today"),
                         ("2025-01-01 10:00", "2025-01-01 10:00+02"), ("10:00", "10:00:00.1234567"), ("true", "maybe")]:
        path = file(folder, f"id,v\n1,{first}\n2,{later}\n")
        error = refusal(db, path, sample_rows=1)
        assert 'Record 2: column "v"' in error and '"sample_rows"' in error, error
    assert 'no column for field "b"' in refusal(db, file(folder, json_lines({"a": 1}, {"a": 2, "b": 3})), sample_rows=1)
    create(db, "t", file(folder, "a,b\n1,0.5\n007,0.12345678901234567890123\n"), sample_rows="all")
    assert rows(db, "t") == ["(007,0.12345678901234567890123)", "(1,0.5)"]


@pytest.mark.parametrize("content, option, value, expected", [
    ("a,b\n1,01/02/2025\n", "dates", "dmy", "(1,2025-02-01)"),
    ('{"a": "01/02/2025"}', "dates", "mdy", "(2025-01-02)"),
    ('a,b\n1,"1,000"\n', "decimal", ".", "(1,1000)"),
    ("a;b\n1;1.000\n", "decimal", ",", "(1,1000)"),
    ("country,2020\nx,5\n", "header", True, "(x,5)"),
    ("a,b\n1,Größe\n".encode("cp1252"), "encoding", "WIN1252", "(1,Größe)"),
])
def test_an_ambiguity_names_its_option(db, folder, content, option, value, expected):
    path = file(folder, content)
    assert f'option "{option}"' in refusal(db, path)
    create(db, "t", path, **{option: value})
    assert rows(db, "t") == [expected]
    assert ok(db, "SHOW DateStyle") == [("ISO, MDY",)]


def test_headers_stay_text(db, folder):
    header = ["", "a", "a", "A", "select", "ctid", '"x""); DROP TABLE t; --"', "it's $1 \\", "名前", "n" * 70, "n" * 71, "_offset"]
    path = file(folder, ",".join(header) + "\n" + ",".join(str(number) for number in range(1, 13)) + "\n")
    create(db, '"My; Table"', path)
    assert columns(db, '"My; Table"').replace(" bigint", "").split(", ") == [
        "column_1", "a", "a_2", "a_3", "select_", "ctid_", "x_drop_table_t", "its_1", "名前", "n" * 63, "n" * 61 + "_2", "offset_"]
    assert rows(db, '"My; Table"') == ["(1,2,3,4,5,6,7,8,9,10,11,12)"]
    for options, sqlstate in [({"types": {"a": "int); DROP TABLE t; --"}}, "42601"), ({"using": "heap; SELECT 1"}, "42704"),
                              ({"types": {"b": "int"}}, "42703"), ({"mapping": {}}, "22023"), ({"sample_rows": 0}, "22023"),
                              ({"format": "json", "delimiter": ";"}, "22023"), ({"encoding": "none"}, "22023")]:
        assert refusal(db, path, **options).startswith(sqlstate), options
    fails(db, f"SELECT orochi.create_table_from('t (a int); --', '{path}')", "22023")


def test_a_database_in_another_encoding(server, folder):
    server.query("CREATE DATABASE latin ENCODING LATIN1 LOCALE 'C' TEMPLATE template0")
    try:
        with closing(server.connect("latin")) as session:
            ok(session, "CREATE EXTENSION orochi")
            create(session, "t", file(folder, "Café,名前\né,1\n"))
            assert (columns(session, "t"), rows(session, "t")) == ("caf text, column_2 bigint", ["(é,1)"])
            assert refusal(session, file(folder, "a,b\n名,1\n")).startswith("22P05")
    finally:
        server.query("DROP DATABASE latin WITH (FORCE)")


def test_unusable_files(db, folder):
    assert refusal(db, folder / "missing").startswith("58P01")
    for content, cause in [("", "no fields"), (b"PK\x03\x04", "ZIP archive"), ("a,b\n1,2\n3\n4,5\n", "missing data"), ('{"a": ', "nvalid JSON"),
                           (gzip.compress(SALES.encode())[:-5], "decompress"), (json.dumps({f"k{n}": 1 for n in range(1601)}), "1600")]:
        assert cause in refusal(db, file(folder, content))


def test_privileges(db, folder):
    path = file(folder, SALES)
    ok(db, "CREATE ROLE inferring; CREATE SCHEMA own AUTHORIZATION inferring; SET ROLE inferring")
    for function in ("infer_table", "create_table_from"):
        fails(db, f"SELECT orochi.{function}('own.t', '{path}')", "42501", "pg_read_server_files")
    fails(db, f"CREATE TABLE own.j (a int); COPY own.j FROM '{path}' (FORMAT 'json')", "42501")
    fails(db, "CREATE TABLE own.j (a int); COPY own.j FROM 's3://bucket/a.csv'", "42501")
    ok(db, "RESET ROLE; GRANT pg_read_server_files TO inferring; CREATE SCHEMA closed; SET ROLE inferring")
    fails(db, f"SELECT orochi.create_table_from('closed.t', '{path}')", "42501")
    create(db, "own.t", path)
    assert rows(db, "own.t") == SALES_ROWS
    ok(db, "RESET ROLE; DROP OWNED BY inferring; DROP ROLE inferring")


def test_the_definition_can_be_printed_and_changed(db, folder):
    path = file(folder, SALES)
    ok(db, "BEGIN READ ONLY")
    (definition, source, form, options), = ok(db, """SELECT definition, source_type, format, pipeline_options::text
        FROM orochi.infer_table('t', %s, '{"using": "columnar", "types": {"cost_total": "decimal(8,2)"}}')""", (str(path),))
    ok(db, "COMMIT")
    assert "cost_total numeric(8,2)" in definition and definition.endswith("USING columnar;")
    ok(db, definition)
    ok(db, "SELECT orochi.start_pipeline(orochi.create_pipeline('p', %s, 't', %s, %s))", (source, form, options))
    wait_for(db, "SELECT cost_total::text FROM t ORDER BY 1", [("0.50",), ("1234.50",)])


def test_a_temporary_table_of_the_same_name_is_left_alone(db, folder):
    ok(db, "CREATE TEMP TABLE t (note text)")
    create(db, "t", file(folder, SALES), using="columnar")
    create(db, "pg_temp.u", folder)
    assert (rows(db, "pg_temp.t"), rows(db, "public.t"), rows(db, "u")) == ([], SALES_ROWS, SALES_ROWS)


def test_a_pipeline_reads_what_a_load_reads(db, folder):
    file(folder, ",Cost $,Cost $,On\n1,NA,2.5,31/01/2025\n", "day=2025-01-01/a.csv")
    file(folder, gzip.compress(b",On,Cost $,Cost $\n2,01/02/2025,3,4\n"), "day=2025-01-02/b.csv.gz")
    file(folder, "ignored", "_SUCCESS")
    create(db, "loaded", folder, types={"cost": "int"}, null="NA")
    create(db, "piped", folder, pipeline="p", types={"cost": "int"}, null="NA")
    expected = ["(1,,2.5,2025-01-31,2025-01-01)", "(2,3,4,2025-02-01,2025-01-02)"]
    assert rows(db, "loaded") == expected
    file(folder, ",Cost $,Cost $,On\n003,1,1,01/02/2025\n", "day=2025-01-03/c.csv")
    wait_for(db, "SELECT message FROM orochi.pipeline_dead_letters WHERE error ~ 'leading zero'", [("003,1,1,01/02/2025",)])
    assert rows(db, "piped") == expected


def test_many_batches(db, folder):
    ok(db, "SET client_min_messages = notice")
    create(db, "t", file(folder, "id,v\n" + "".join(f"{number},x\n" for number in range(60_000))), using="columnar")
    assert "20480 rows" in db.notices[-1]
    assert ok(db, "SELECT count(*) || ' ' || sum(id) FROM t") == [(f"60000 {sum(range(60_000))}",)]


def test_parquet_keeps_its_types(db, folder):
    ok(db, """CREATE TABLE source AS SELECT 1 AS a, 2::bigint AS b, 1.50::numeric(6, 2) AS c, 0.1::real AS d, 0.1::float8 AS e, true AS f,
        '2025-01-01 10:00+02'::timestamptz AS g, '2025-01-01 10:00'::timestamp AS h, current_date AS i, '10:00'::time AS j,
        gen_random_uuid() AS k, '\\x00ff'::bytea AS l, '{1,NULL}'::int[] AS m, '{"a": 1}'::jsonb AS n, '007' AS o""")
    ok(db, f"COPY source TO '{folder}/a.parquet'")
    create(db, "t", folder)
    assert (columns(db, "t"), rows(db, "t")) == (columns(db, "source"), rows(db, "source"))
    ok(db, f"COPY (SELECT 5000000000 AS a, 1.2345::numeric(6, 4) AS c) TO '{folder}/b.parquet'")
    create(db, "widened", folder)
    assert ok(db, "SELECT a || ' ' || c FROM widened ORDER BY a") == [("1 1.50",), ("5000000000 1.2345",)]
    ok(db, f"COPY (SELECT 'x' AS a) TO '{folder}/c.parquet'")
    assert 'option "types"' in refusal(db, folder)


def test_avro_keeps_its_types(db, folder, tools):
    fields = {"userId": "int", "price": ["null", {"type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2}],
              "at": {"type": "long", "logicalType": "timestamp-micros"}, "local": {"type": "long", "logicalType": "local-timestamp-millis"},
              "tags": {"type": "array", "items": "string"}, "extra": {"type": "map", "values": "long"}}
    time = datetime.datetime(2025, 1, 1, 10, tzinfo=datetime.UTC)
    record = {"userId": 1, "price": Decimal("1.50"), "at": time, "local": 1000, "tags": ["a"], "extra": {"k": 2}}
    with file(folder, "").open("wb") as output:
        tools.avro.writer(output, {"type": "record", "name": "r", "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}, [record])
    ok(db, "SET TimeZone = 'Etc/GMT-2'")
    create(db, "t", folder)
    assert columns(db, "t") == "user_id integer, price numeric(6,2), at timestamp with time zone, local timestamp without time zone, tags text[], extra jsonb"
    assert rows(db, "t") == ['(1,1.50,"2025-01-01 12:00:00+02","1970-01-01 00:00:01",{a},"{""k"": 2}")']


def avro_file(tools, path, fields, record):
    schema = {"type": "record", "name": "r", "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}
    output = io.BytesIO()
    tools.avro.writer(output, schema, [record])
    write(path, output.getvalue())


def check_later_files(session, count, save, **options):
    """`save` writes the first file, or a later one in which one column has another type and a value that does not fit."""
    location = save(None)
    create(session, "t", location, pipeline="p", **options)
    wait_for(session, "SELECT count(*)::text FROM t", [("1",)])
    for index in range(count):
        save(index)
    wait_for(session, "SELECT (count(*) + (SELECT count(*) FROM t))::text FROM orochi.pipeline_dead_letters", [(str(count + 1),)])
    assert len(rows(session, "t")) == 1, rows(session, "t")
    errors = ok(session, "SELECT error FROM orochi.pipeline_dead_letters")
    assert all("would lose" in error or "has a fraction" in error for error, in errors), errors


def test_a_later_parquet_file_is_never_truncated(db, folder):
    day, local, instant = "date '2025-01-01'", "timestamp '2025-01-01 10:00'", "timestamptz '2025-01-01 00:00+00'"
    changes = [("1::real", "0.1::float8"), ("1.5::numeric(6, 1)", "1.25::numeric(6, 2)"), (day, local), (day, instant), (local, instant),
               ("time '10:00'", local), ("1", "1.5::numeric(6, 1)"), ("1", "1.5::float8"), ("1", "'007'::text"),
               ("1::float8", "9007199254740993"), ("1::float8", "0.12345678901234567891::numeric(30, 20)"),
               (f"ARRAY[{day}]", f"ARRAY[{local}]"), ("timestamp '0044-03-15 10:00 BC'", instant)]

    def save(changed):
        values = ", ".join(f"{pair[index == changed]} AS c{index}" for index, pair in enumerate(changes))
        ok(db, f"COPY (SELECT {values}) TO '{folder}/{changed}.parquet'")
        return folder

    check_later_files(db, len(changes), save, types={"c0": "real", "c1": "numeric(6, 1)"})
    ok(db, "SELECT orochi.replay_dead_letters(1)")
    assert len(rows(db, "t")) == 1
    ok(db, f"COPY (SELECT timestamp '2025-02-01' AS c2, 2::float8 AS c6, 3 AS c9) TO '{folder}/fits.parquet'")
    wait_for(db, "SELECT c2 || ' ' || c6 FROM t WHERE c9 = 3", [("2025-02-01 2",)])


def test_a_later_avro_file_is_never_truncated(db, folder, tools):
    def logical(name, kind="long"):
        return {"type": kind, "logicalType": name}

    def connect(name):
        return {"type": "long", "connect.name": f"io.debezium.time.{name}"}

    day, local = (logical("date", "int"), 1), (logical("local-timestamp-micros"), 1)
    changes = [(day, local), (local, (logical("timestamp-micros"), 1)), (local, (logical("local-timestamp-nanos"), 1)),
               (("int", 1), (["null", "double"], 1.5)), (("double", 1.0), ("long", 2**53 + 1)),
               (day, (connect("MicroTimestamp"), 1)), ((connect("MicroTimestamp"), 1), (connect("NanoTimestamp"), 1))]

    def save(changed):
        chosen = {f"c{index}": pair[index == changed] for index, pair in enumerate(changes)}
        avro_file(tools, folder / f"{changed}.avro", {name: it[0] for name, it in chosen.items()}, {name: it[1] for name, it in chosen.items()})
        return folder

    check_later_files(db, len(changes), save)


def test_exact_keeps_the_digits_of_a_float(db, folder):
    ok(db, f"COPY (SELECT 0.1::float8 + 0.2::float8 AS a, timestamp '2025-01-01 10:00' AS b) TO '{folder}/a.parquet'")
    create(db, "kept", folder, types={"a": "numeric"})
    create(db, "rounded", folder, types={"a": "numeric", "b": "date"}, exact=False)
    assert rows(db, "kept") + rows(db, "rounded") == ['(0.30000000000000004,"2025-01-01 10:00:00")', "(0.3,2025-01-01)"]
    assert "its time of day" in refusal(db, folder, types={"b": "date"})


def test_an_avro_schema_needs_only_its_layout(db, folder):
    schema = b"""{"type": "record", "name": "a-b", "fields": [{"name": "x y", "type": "int"}, {"name": "d", "type": "float", "default": NaN},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis", "connect.name": "org.apache.kafka.connect.data.Timestamp"}}]}"""
    length = bytes([len(schema) * 2 & 127 | 128, len(schema) * 2 >> 7])
    marker = bytes(16)
    create(db, "t", file(folder, b"Obj\x01\x02\x16avro.schema" + length + schema + b"\0" + marker + b"\x02\x0c\x02" + bytes(5) + marker))
    assert columns(db, "t") == "x_y integer, d real, at timestamp with time zone"
    assert rows(db, "(SELECT x_y, d, at = 'epoch' FROM t)") == ["(1,0,t)"]


@pytest.mark.parametrize("content", ["Beak Length (mm),Order,,Order\n39.1,1,2,3\n", json_lines({"Beak Length (mm)": 39.1, "id": 1, "_id": 2}), None])
def test_an_inferred_pipeline_matches_all_fields(db, folder, content):
    if content:
        file(folder, content, "Day (UTC)=1/a")
    else:
        ok(db, f"""COPY (SELECT 39.1::float8 AS "Beak Length (mm)", 1 AS "Order") TO '{folder}/a.parquet'""")
    create(db, "t", folder, pipeline="p")
    wait_for(db, "SELECT beak_length_mm::text FROM t", [("39.1",)])
    assert ok(db, "SELECT * FROM orochi.pipeline_unmatched(1)") == []


def test_a_field_after_the_sample_is_an_error(db, folder):
    """Of 33 files, the last but one is not sampled."""
    for name, usual, wider in [("csv", "a,b\n1,2\n", "a,b,late\n1,2,3\n"), ("json", '{"a (m)": 1}', '{"a (m)": 1, "late": 3}')]:
        for number in range(33):
            file(folder, wider if number == 31 else usual, f"{name}/{number:02}")
        assert 'no column for field "late"' in refusal(db, folder / name)


def test_copy_reads_json(db, folder):
    path = file(folder, json_lines({"userId": 1, "note": "a\tb\\", "tags": [1, 2]}, {"userId": 2}, {"userId": 3}), "day=2025-01-01/a.json")
    ok(db, "CREATE TABLE t (user_id int, note text, tags int[] DEFAULT '{}', day date)")
    ok(db, f"COPY t FROM '{folder}' (FORMAT 'json') WHERE user_id < 3")
    assert ok(db, "SELECT note, tags::text, day::text FROM t ORDER BY user_id") == [("a\tb\\", "{1,2}", "2025-01-01"), (None, None, "2025-01-01")]
    ok(db, "TRUNCATE t")
    with path.open() as stream:
        db.cursor().copy_expert("COPY t (user_id) FROM STDIN (FORMAT jsonl)", stream)
    assert rows(db, "t") == ["(1,,{},)", "(2,,{},)", "(3,,{},)"]
    fails(db, f"COPY t (user_id) FROM '{path}' (FORMAT 'json', extra_fields 'error')", "22P04", 'field "note"')
    fails(db, f"COPY t FROM '{path}' (FORMAT 'json', header)", "42601")
    fails(db, f"COPY t FROM '{file(folder, '{oops}')}' (FORMAT 'json')", "22P04", "invalid JSON")


@pytest.fixture(name="store", scope="module")
def object_store():
    store = ObjectServer()
    try:
        store.start()
        store.put("sales/1.csv", 'id,note\n1,"a\nb"')
        store.request("PUT", f"{BUCKET}/sales/2.csv.gz", body=gzip.compress(b"id,note\n2,\n"))
        store.put("sales/_SUCCESS", "")
        store.put("sales.json", json_lines({"id": 1, "note": "a\nb"}, {"id": 2}))
        store.put("sales.json.bak", json_lines({"id": 3}))
        store.put("text", "1\ta\\nb\n2\t\\N\n")
        yield store
    finally:
        store.destroy()


@pytest.fixture(name="s3", scope="module")
def session_with_store(installation, store):
    server = Server(installation, store.settings(), name="inference")
    try:
        server.init().start().query("CREATE EXTENSION orochi")
        with closing(server.connect()) as session:
            yield session
        assert not server.disasters()
    finally:
        server.destroy()


S3_ROWS = ['(1,"a\nb")', "(2,)"]
S3_SOURCES = [f"'s3://{BUCKET}/sales' (FORMAT csv, HEADER match)", f"'s3://{BUCKET}/sales/*.csv*' (FORMAT csv, HEADER)",
              f"'s3://{BUCKET}/sales.json'", f"'s3://{BUCKET}/text'"]


@pytest.mark.parametrize("definition", ["", "USING columnar", "; SELECT orochi.create_hypertable('t', 'at')"])
def test_copy_reads_s3(s3, definition):
    ok(s3, f"DROP TABLE IF EXISTS t; CREATE TABLE t (id int, note text, at timestamptz NOT NULL DEFAULT now()) {definition}")
    for source in S3_SOURCES:
        with s3.cursor() as cursor:
            cursor.execute(f"TRUNCATE t; COPY t (id, note) FROM {source}")
            assert cursor.rowcount == 2
        ok(s3, f"COPY t (id, note) FROM {source} WHERE id = 2")
        assert rows(s3, "(SELECT id, note FROM t)") == [*S3_ROWS, "(2,)"], source
    fails(s3, f"COPY t (id, note) FROM 's3://{BUCKET}/sales/1.csv'", "22P02", f'object "s3://{BUCKET}/sales/1.csv"')
    fails(s3, f"COPY t FROM 's3://{BUCKET}/none.csv'", "58P01")


@pytest.mark.parametrize("key", ["sales", "sales/*.csv*", "sales.json"])
def test_a_table_from_s3(s3, key):
    ok(s3, "DROP TABLE IF EXISTS loaded, piped")
    create(s3, "loaded", f"s3://{BUCKET}/{key}")
    _, pipeline = create(s3, "piped", f"s3://{BUCKET}/{key}", pipeline=key)
    wait_for(s3, "SELECT r::text FROM piped r ORDER BY r", [(row,) for row in S3_ROWS])
    ok(s3, f"SELECT orochi.drop_pipeline({pipeline})")
    assert rows(s3, "loaded") == rows(s3, "piped") == S3_ROWS


def test_on_a_cluster(installation, store):
    cluster = Cluster(installation, size=3, config=store.settings())
    try:
        cluster.start()
        with closing(cluster.connect()) as session, closing(cluster.servers[1].connect()) as other:
            ok(session, "SET orochi.default_table_type = single_shard")
            for number in range(3):
                create(session, f"single_{number}", f"s3://{BUCKET}/sales")
                assert rows(other, f"single_{number}") == S3_ROWS
            ok(session, "RESET orochi.default_table_type")
            ok(session, "CREATE TABLE t (LIKE single_0); SELECT orochi.create_distributed_table('t', 'id')")
            for source in S3_SOURCES:
                ok(session, f"COPY t FROM {source}")
            assert rows(other, "t") == sorted(S3_ROWS * len(S3_SOURCES))
    finally:
        cluster.destroy()
