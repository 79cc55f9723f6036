"""Avro values keep their types wherever they are in the schema, and only the layout of a schema has to be valid."""

import datetime
import decimal
import json
import math

import pytest

from harness import avro_files, settings
from harness.pipelines import create, start, wait_for, wait_for_messages, write
from harness.registry import registry
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

INSTANT = {"type": "long", "logicalType": "timestamp-millis"}
#: Midnight of 1 March 2024 in Berlin, and its encoding.
MARCH = datetime.datetime(2024, 2, 29, 23, tzinfo=datetime.UTC)
ENCODED_MARCH = bytes.fromhex("80d6c4f1be63")
PREVIEW = "SELECT coalesce(data ->> 'v', error) FROM orochi.preview_pipeline(1)"


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in fields.items()]}


@pytest.fixture(autouse=True)
def in_berlin(db):
    ok(db, f"""SET TimeZone = 'Europe/Berlin'; ALTER DATABASE "{db.info.dbname}" SET TimeZone = 'Europe/Berlin'""")


def test_union_of_records_and_its_dead_letters(db, folder):
    """The branches give one name different types. A dead letter shows JSON, and is replayed with the types."""
    ok(db, "CREATE TABLE t (day date, code text CONSTRAINT c CHECK (code <> 'abc'), body jsonb)")
    schema = [record("Placed", day=INSTANT, code="bytes", body="string"), record("Canceled", day="string", code="string")]
    placed, canceled = b"\0" + ENCODED_MARCH + b'\6abc\x0e{"a":1}', b"\2\x282024-02-29T23:00:00Z\x08\\x61"
    write(folder / "a", avro_files.container(json.dumps(schema), [placed, canceled]))
    wait_for_messages(db, start(db, "file", "t", "avro", path=str(folder)), 2)
    assert ok(db, "SELECT message, raw FROM orochi.pipeline_dead_letters") == [
        (r'{"day":"2024-02-29T23:00:00Z","code":"\\x616263","body":"{\"a\":1}"}', None)]
    ok(db, "ALTER TABLE t DROP CONSTRAINT c; SELECT orochi.replay_dead_letters(1)")
    wait_for(db, "TABLE t ORDER BY day", [("2024-02-29", "\\x61", None), ("2024-03-01", "abc", '{"a": 1}')])


@pytest.mark.slow
def test_position_in_the_schema_does_not_matter(db, folder, tools):
    """Each value loads as it does in a plain record, in which fastavro reads it back."""
    ok(db, "CREATE TABLE t (v int)")
    create(db, "file", "t", "avro", path=f"{folder}/a", mapping={"v": "$.outer.next.v"})
    other = record("Other", v="boolean")
    for column, kind, value, expected in [
        ("date", INSTANT, MARCH, "2024-03-01"), ("timestamp", INSTANT, MARCH, "2024-03-01T00:00:00"), ("text", "bytes", b"abc", "abc"),
        ("jsonb", "string", '{"a":1}', '{"a": 1}'), ("text", "double", 1.0, "1"), ("numeric", "float", 0.5, "0.5"),
        ("date", {"type": "int", "connect.name": "io.debezium.time.Date"}, 1, "1970-01-02"),
        ("date[]", {"type": "array", "items": [INSTANT, "string"]}, [MARCH, "2024-01-01"], '["2024-03-01","2024-01-01"]'),
        ("text", {"type": "map", "values": "int"}, {"b": 1, "a": 2}, '{"a":2,"b":1}'),
        ("numeric", {"type": "fixed", "name": "f", "size": 4, "logicalType": "decimal", "precision": 9, "scale": 2}, decimal.Decimal("-1.50"), "-1.50"),
    ]:
        ok(db, f"ALTER TABLE t ALTER v TYPE {column} USING NULL")
        inner, leaf = record("Inner", v=kind), {"v": value}
        for outer, datum in [
            (record("Outer", next=inner), {"next": leaf}),
            (record("Outer", next=["null", inner, other]), {"next": leaf}),
            ([{"type": "map", "values": [inner, other]}, "string"], {"next": leaf}),
            (record("Outer", v=kind, next=["null", "Outer"]), {**leaf, "next": {**leaf, "next": None}}),
        ]:
            with open(folder / "a", "wb") as file:
                tools.avro.writer(file, record("Row", outer=outer), [{"outer": datum}])
            with open(folder / "a", "rb") as file:
                assert next(tools.avro.reader(file))["outer"]["next"]["v"] == value
            assert ok(db, PREVIEW) == [(expected,)], (column, outer)


@pytest.mark.slow
def test_scalars_of_a_union_share_a_column(db, folder, tools):
    ok(db, "CREATE TABLE t (v int)")
    create(db, "file", "t", "avro", path=f"{folder}/a")
    with open(folder / "a", "wb") as file:
        tools.avro.writer(file, record("Row", v=[INSTANT, "double", "string", "bytes"]), [{"v": v} for v in (MARCH, 1.0, "1", "[1]", b"ab")])
    ok(db, "ALTER TABLE t ALTER v TYPE text")
    assert ok(db, PREVIEW) == [("2024-02-29T23:00:00Z",), ("1.0",), ("1",), ("[1]",), ("ab",)]
    ok(db, "ALTER TABLE t ALTER v TYPE jsonb USING NULL")
    assert ok(db, "SELECT json_typeof(data -> 'v') FROM orochi.preview_pipeline(1)") == [("string",), ("number",), ("string",), ("array",), ("string",)]


@pytest.mark.slow
def test_only_the_layout_must_be_valid(db, folder):
    ok(db, "CREATE TABLE t (v text)")
    create(db, "file", "t", "avro", path=f"{folder}/a")
    for field, datum, expected in [
        ({"type": "string", "default": None}, b"\2a", "a"), ({"type": "long", "default": "0", "doc": 5, "aliases": ["a-b"], "order": "up"}, b"\2", "1"),
        ({"type": "int", "doc": '"NaN', "default": math.nan}, b"\2", "1"), ({"type": {"type": "string", "logicalType": "uuid"}, "default": ""}, b"\0", ""),
        ({"type": {"type": "enum", "name": "1e", "symbols": ["a-b", "a-b"], "default": "c"}}, b"\2", "a-b"),
        ({"type": ["string", "string"], "default": 1}, b"\2\2a", "a"), ({"type": {"type": "int", "logicalType": 7}}, b"\2", "1"),
        ({"type": {"type": "bytes", "logicalType": "decimal", "scale": 2}}, b"\x0412", "\\x3132"),
    ]:
        schema = {"type": "record", "name": "a b", "namespace": "shop.order-service", "fields": [{"name": "v", **field}]}
        write(folder / "a", avro_files.container(json.dumps(schema), [datum]))
        assert ok(db, PREVIEW) == [(expected,)], field


@pytest.mark.slow
def test_unions_in_keys_and_envelopes(db, broker):
    """The tombstone's key and the event's row are branches of unions."""
    ok(db, "CREATE TABLE t (day date PRIMARY KEY, code text)")
    row = [record("Row", day=INSTANT, code="bytes"), record("Other", code="int")]
    schemas = {"/schemas/ids/1": {"schema": json.dumps([record("Key", day=INSTANT), record("OtherKey", code="int")])},
               "/schemas/ids/2": {"schema": json.dumps(row)}, "/schemas/ids/3": {"schema": json.dumps(record("Event", op="string", after=row))}}
    key, value = b"\0\0\0\0\1\0" + ENCODED_MARCH, b"\0" + ENCODED_MARCH + b"\2a"
    for topic, prefix in ("rows", b"\0\0\0\0\2"), ("events", b"\0\0\0\0\3\2c"):
        broker.create_topic(topic)
        broker.produce(topic, [(key, prefix + value)])
    with registry(schemas) as url:
        source = {"brokers": broker.address, "schema_registry": url, "mode": "upsert"}
        start(db, "kafka", "t", "avro", topic="rows", **source)
        wait_for(db, "TABLE t", [("2024-03-01", "a")])
        broker.produce("rows", [(key, None)])
        wait_for(db, "TABLE t", [])
        wait_for_messages(db, start(db, "kafka", "t", "avro", name="q", topic="events", envelope="debezium", **source), 1)
    assert ok(db, "SELECT code FROM t") == [("a",)]


@pytest.mark.slow
def test_dead_letter_of_a_release(db, folder):
    """Version 0.5.0 stored only the JSON and the schema's types."""
    ok(db, "CREATE TABLE t (day date CONSTRAINT c CHECK (false))")
    write(folder / "a", avro_files.container(json.dumps(record("Row", day=[INSTANT, "string"])), [b"\0" + ENCODED_MARCH]))
    wait_for_messages(db, start(db, "file", "t", "avro", path=str(folder)), 1)
    ok(db, """UPDATE orochi_internal.pipeline_dead_letter
        SET layout = convert_to((convert_from(layout, 'UTF8')::jsonb - 'record' || '{"schema": {"struct": [["day", "timestamp_union"]]}}')::text, 'UTF8')""")
    ok(db, "ALTER TABLE t DROP CONSTRAINT c; SELECT orochi.replay_dead_letters(1)")
    wait_for(db, "TABLE t", [("2024-03-01",)])
