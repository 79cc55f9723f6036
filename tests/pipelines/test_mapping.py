"""Paths, expressions, filters, epochs, metadata and the preview."""

import json
import random

import pytest

from harness import settings
from harness.pipelines import alter, create, json_lines, load, start, wait_for, wait_for_failure, wait_for_messages, write
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers")


def preview(db, folder, messages, **options):
    """The action and the row or error of each message, for table t."""
    write(folder / "preview.json", json_lines(*messages))
    pipeline = create(db, "file", "t", path=f"{folder}/preview.json", **options)
    found = ok(db, f"SELECT action, data, error FROM orochi.preview_pipeline({pipeline}, 1000)")
    ok(db, f"SELECT orochi.drop_pipeline({pipeline})")
    return [(action, json.loads(data) if data else error) for action, data, error in found]


def test_paths_and_expressions(db, folder):
    ok(db, """CREATE TABLE t (id int, city text DEFAULT '?', sku text, code varchar(2), price numeric(5, 2), body jsonb, kind text, n serial,
        file text, at bigint)""")
    first = {"id": 1, "_id": "x", "address": {"city": "Köln"}, "items": [{"a.b": "k"}], "code": "abcd", "cost": {"cents": 1999}, "type": "a", "n": 9}
    messages = [first, {"id": 2, "cost": {"cents": 10**8}}, {"id": -1, "cost": {"cents": "bad"}}, {"id": 3}, {"code": "no id"}]
    options = {"fields": {"cents": {"type": "int", "path": "$.cost.cents"}}, "filter": "id > 0", "mapping": {
        "city": "$.address.city", "sku": '$.items[0]."a.b"', "code": "upper(left(code, 2))", "price": "cents / 100.0", "body": "$",
        "kind": "_message ->> 'type'", "n": "DEFAULT", "file": "_source", "at": "_offset"}}
    assert [action for action, _ in preview(db, folder, messages, **options)] == ["insert", "reject", "skip", "insert", "skip"]
    assert load(db, folder, "t", messages, **options) == [("22003", 'column "price": numeric field overflow')]
    assert ok(db, "SELECT id, city, sku, code, price, body = %s, kind, n, file, at FROM t ORDER BY id", (json.dumps(first),)) == [
        ("1", "Köln", "k", "AB", "19.99", "t", "a", "1", f"{folder}/t.json", "0"),
        ("3", "?", None, None, None, "f", None, "2", f"{folder}/t.json", str(len(json_lines(*messages[:3]))))]


def test_csv_mapping(db, folder):
    ok(db, "CREATE TABLE t (id int, price numeric, at timestamp)")
    write(folder / "a.csv", "Order No,price,at\n1,$5.50,86400000\n")
    create(db, "file", "t", "csv", path=f"{folder}/a.csv", epoch="ms", fields={"price": "text"},
           mapping={"id": '$."Order No"', "price": "ltrim(price, '$')::numeric"})
    assert ok(db, "SELECT data FROM orochi.preview_pipeline(1)") == [('{"id":1,"price":5.50,"at":"1970-01-02T00:00:00"}',)]
    assert ok(db, "SELECT FROM t UNION ALL SELECT FROM orochi.pipeline_checkpoints(1)") == []


def test_invalid_options(db):
    ok(db, "CREATE TABLE t (id int, v int, g int GENERATED ALWAYS AS (1) STORED)")
    create(db, "file", "t")
    for options, code in [
        *(({"mapping": {"id": text}}, code) for text, code in [
            ("$.", "22023"), ("$.a[*]", "22023"), (5, "22023"), ("nope", "42703"), ("1; SELECT 2", "42601"), ("1), (2", "42601"), ("1, 2", "22023"),
            ("1 FROM t", "22023"), ("", "22023"), ("(SELECT 1)", "0A000"), ("sum(v)", "42803"), ("generate_series(1, 2)", "0A000"), ("now()", "42804"),
            ("1 + $1", "42P02"), ("*", "22023"), ("t.*", "42P01"), ("(DEFAULT)", "42601")]),
        ({"mapping": {"nope": "1"}}, "42703"), ({"mapping": {"g": "1"}}, "42703"), ({"mapping": []}, "22023"), ({"filter": "id"}, "42804"),
        ({"mapping": {"v": "id + 1"}, "filter": "v > 0"}, "42703"), ({"fields": {"x": "nope"}}, "42704"), ({"fields": {"x": "internal"}}, "42809"),
        ({"fields": {"id": "text"}}, "22023"), ({"fields": {"_key": "text"}}, "22023"), ({"epoch": "weeks"}, "22023"), ({"epoch": {"id": "s"}}, "22023"),
        ({"mode": "upsert"}, "42P10"), ({"key": ["v"]}, "42P10"), ({"mode": "insert", "key": ["id"]}, "22023"),
    ]:
        for call in ("create_pipeline('q', 'file', 't', 'json', %s)", "alter_pipeline(1, %s)"):
            error = perform(db, f"SELECT orochi.{call}", (json.dumps(options),)).error
            assert error and error[0] == code, (options, error)
    assert perform(db, "SELECT orochi.preview_pipeline(1)").error[0] == "55000"


def test_epochs(db, folder):
    ok(db, "CREATE TABLE t (at timestamptz, day date, times timestamp[], took interval)")
    chance = random.Random(settings.SEED)
    seconds = [0, -1, 951782400, -62135596800, 253402300799, *(chance.randrange(-62135596800, 253402300800) for _ in range(50))]
    expected = [("insert", {"at": json.loads(at)}) for at, in ok(db, "SELECT to_json(to_timestamp(s)) FROM unnest(%s) s", (seconds,))]
    for unit, factor in (("s", 1), ("ms", 10**3), ("us", 10**6), ("ns", 10**9)):
        assert preview(db, folder, [{"at": second * factor} for second in seconds], epoch=unit) == expected
    found = preview(db, folder, [{"at": "-0.25", "day": 20250131, "times": [60, None, "2025-01-01"]}, {"day": "1.7356896e9"}, {"at": 1735689600000}], epoch="s")
    assert found[0][1] == {"at": "1969-12-31T23:59:59.75+00:00", "day": "2025-01-31", "times": ["1970-01-01T00:01:00", None, "2025-01-01T00:00:00"]}
    assert (found[1][1], found[2][0]) == ({"day": "2025-01-01"}, "reject")
    assert preview(db, folder, [{"day": 1, "took": 1500}], epoch={"day": "days", "took": "ms"})[0][1] == {"day": "1970-01-02", "took": "00:00:01.5"}
    assert [action for action, _ in preview(db, folder, [{"day": 20250131}, {"at": 1230101}, {"times": [1735680101]}])] == ["insert", "reject", "stop"]


@pytest.mark.slow
def test_missing_epoch_blocks_one_file(db, folder):
    ok(db, "CREATE TABLE t (id int, at timestamptz)")
    write(folder / "a.json", json_lines({"id": 1}, {"id": 2, "at": 1735680101}, {"id": 3}))
    write(folder / "b.json", json_lines({"id": 4}))
    start(db, "file", "t", path=f"{folder}/*.json")
    wait_for_failure(db, 1, 'a.json.*"epoch"')
    wait_for(db, "SELECT array_agg(id ORDER BY id) FROM t", [("{1,4}",)])
    alter(db, 1, epoch="s")
    wait_for(db, "SELECT array_agg(id ORDER BY id), max(at) = to_timestamp(1735680101) FROM t", [("{1,2,3,4}", "t")])


@pytest.mark.slow
def test_kafka_metadata(db, broker):
    ok(db, "CREATE TABLE t (k text, raw bytea, part int, off bigint, at timestamptz)")
    broker.create_topic("metadata", 2)
    broker.produce("metadata", [("a", "{}"), (None, "{}")], partition=1)
    create(db, "kafka", "t", brokers=broker.address, topic="metadata",
           mapping={"k": "_key", "raw": "_key_bytes", "part": "_partition", "off": "_offset", "at": "_timestamp"})
    wait_for(db, "SELECT source, data ->> 'k' FROM orochi.preview_pipeline(1, 1)", [("metadata/1", "a")])
    ok(db, "SELECT orochi.start_pipeline(1)")
    wait_for(db, "SELECT k, raw, part, off, at BETWEEN now() - interval '1 hour' AND now() FROM t ORDER BY off",
             [("a", "\\x61", "1", "0", "t"), (None, None, "1", "1", "t")])


def test_writing_expressions(db, folder):
    """A bad message does not undo what expressions wrote for others, and a preview keeps none of it."""
    ok(db, """CREATE TABLE t (id int, v int); CREATE TABLE seen (id int);
        CREATE FUNCTION note(int) RETURNS int LANGUAGE sql AS 'INSERT INTO seen VALUES ($1) RETURNING id'""")
    messages = [{"id": 1}, {"id": 2, "v": "x"}, {"id": 3}]
    preview(db, folder, messages, mapping={"id": "note(id)"})
    load(db, folder, "t", messages, mapping={"id": "note(id)"})
    assert ok(db, "SELECT id FROM t ORDER BY id") == ok(db, "SELECT id FROM seen ORDER BY id") == [("1",), ("3",)]


def test_expressions_run_as_the_owner(db, folder):
    """They have the owner's privileges and settings, also when a superuser alters, previews or replays the pipeline."""
    ok(db, """CREATE ROLE mapper LOGIN IN ROLE pg_read_server_files; CREATE ROLE onlooker; ALTER ROLE mapper SET timezone = 'Asia/Tokyo';
        CREATE TABLE t (id int, who text); GRANT INSERT ON t TO mapper;
        CREATE FUNCTION folded() RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$BEGIN ASSERT current_user = 'mapper'; RETURN current_user; END$$;
        CREATE FUNCTION private() RETURNS text LANGUAGE sql AS 'SELECT 1'; REVOKE ALL ON FUNCTION private FROM PUBLIC""")
    write(folder / "a.json", json_lines({"id": 1}))
    try:
        ok(db, "SET ROLE mapper")
        create(db, "file", "t", path=f"{folder}/a.json", mapping={"who": "private()"})
        ok(db, "RESET ROLE; SELECT orochi.start_pipeline(1)")
        wait_for_failure(db, 1, "permission denied for function private")
        assert ok(db, "SELECT action FROM orochi.preview_pipeline(1)") == [("stop",)]
        ok(db, "SELECT orochi.stop_pipeline(1)")
        alter(db, 1, mapping={"who": "concat_ws(' ', folded(), current_user, current_setting('timezone'))"})
        assert ok(db, "SELECT data ->> 'who', current_setting('timezone') FROM orochi.preview_pipeline(1)") == [("mapper mapper Asia/Tokyo", "UTC")]
        ok(db, "SELECT orochi.skip_pipeline_message(1, %s), orochi.start_pipeline(1)", (f"{folder}/a.json",))
        wait_for_messages(db, 1, 1)
        assert ok(db, "SELECT orochi.replay_dead_letters(1)") == [("1",)]
        wait_for(db, "SELECT who FROM t", [("mapper mapper Asia/Tokyo",)])
        ok(db, "REVOKE pg_read_server_files FROM mapper")
        assert perform(db, "SELECT orochi.preview_pipeline(1)").error[0] == "42501"
        ok(db, "SET ROLE onlooker")
        for call in ("preview_pipeline(1)", "replay_dead_letters(1)", "seek_pipeline(1, NULL, 0)", "skip_pipeline_message(1, 'x')"):
            assert perform(db, f"SELECT orochi.{call}").error[0] == "42501", call
        assert ok(db, "SELECT * FROM orochi.pipeline_lag(1)") == []
    finally:
        perform(db, "RESET ROLE; DROP OWNED BY mapper; DROP ROLE mapper, onlooker")


@pytest.mark.slow
@pytest.mark.parametrize("form", ["json", "csv", "parquet"])
def test_exact_epochs(db, folder, form):
    """Each column keeps the first number, and would drop a part of the second."""
    for kind, unit, kept, refused in [
        ("date", "s", "86400", "86401"), ("date", "days", "2", "2.5"), ("timestamp(0)", "ms", "-1000", "-1500"), ("timestamptz(3)", "us", "1000", "1001"),
        ("timestamptz", "ns", "1735689600000001000", "1735689600000001001"), ("timestamp", "s", "1.000001", "1.0000001"),
        ("time(0)", "ms", "1000", "1001"), ("interval", "ns", "1000", "999"), ("timestamp", "s", "1.0", "1.00000000000000000001"),
    ]:
        path = folder / f"a.{form}"
        if form == "parquet":
            ok(db, f"COPY (SELECT v::numeric(38, {len(refused.partition('.')[2])}) FROM (VALUES ({kept}), ({refused})) n (v)) TO '{path}'")
        else:
            write(path, f"v\n{kept}\n{refused}\n" if form == "csv" else f'{{"v": {kept}}}\n{{"v": {refused}}}\n')
        ok(db, f"CREATE TABLE t (v {kind})")
        pipeline = create(db, "file", "t", form, path=str(path), epoch={"v": unit}, exact=True)
        found = f"SELECT action, error ~ 'exact' FROM orochi.preview_pipeline({pipeline})"
        assert ok(db, found) == [("insert", None), ("reject", "t")], (kind, unit)
        alter(db, pipeline, exact=False)
        assert ok(db, found) == [("insert", None)] * 2
        ok(db, f"SELECT orochi.drop_pipeline({pipeline}); DROP TABLE t")
