"""Declared types, ambiguous values, Avro codecs, schema framing and Kafka headers."""

import bz2
import json
import lzma

import pytest

from harness import avro_files, settings
from harness.pipelines import alter, create, json_lines, start, wait_for, wait_for_messages, write
from harness.registry import registry
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

PREVIEW = "SELECT action, coalesce(data ->> 'v', error) FROM orochi.preview_pipeline(1)"
DATE = {"type": "int", "connect.name": "io.debezium.time.Date"}


def record(name, fields):
    return {"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in fields.items()]}


def test_ambiguous_values_name_their_option(db, folder):
    ok(db, "CREATE TABLE t (v int)")
    create(db, "file", "t", path=f"{folder}/a", envelope="debezium", mode="insert", epoch="us")
    for kind, value, option, choice, expected in [
        ("numeric(10,2)", "1434", "decimal_handling_mode", "precise", "-26506.32"), ("numeric", "1434", "decimal_handling_mode", "string", "1434"),
        ("bytea", "00ff", "binary_handling_mode", "hex", "\\x00ff"), ("timestamp(3)", 86400000, "time_precision_mode", "adaptive", "1970-01-02T00:00:00"),
        ("interval", 2629800000000, "epoch", {"v": "us"}, "730:30:00"),
    ]:
        ok(db, f"ALTER TABLE t ALTER v TYPE {kind} USING NULL")
        write(folder / "a", json_lines({"op": "c", "after": {"v": value}}))
        (action, error), = ok(db, PREVIEW)
        assert action == "stop" and f'"{option}"' in error
        alter(db, 1, **{option: choice})
        assert ok(db, PREVIEW) == [("insert", expected)]
        alter(db, 1, **{option: None})


def test_avro_types_and_codecs(db, folder):
    """The record has no name and its field is no identifier, as Polars writes them."""
    ok(db, "CREATE TABLE t (v int); CREATE TYPE pair AS (day date, note text)")
    create(db, "file", "t", "avro", path=f"{folder}/a", mapping={"v": '$."unit price"'})
    for number, (kind, declared, datum, expected) in enumerate([
        ("date", ["null", DATE], b"\2\2", "1970-01-02"), ("int", DATE, b"\2", "1"), ("text", "bytes", b"\4ab", "ab"), ("text", "bytes", b"\2\xff", "bytea"),
        ("jsonb", "string", b"\x0a[1,2]", "[1, 2]"), ("interval", "long", b"\2", '"epoch"'),
        ("numeric", {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 2}, b"\0", "0.00"),
        ("pair[]", {"type": "array", "items": record("r", {"Note": "string", "day": DATE})}, b'\2\2"\2\0', '[{"day":"1970-01-02","note":"\\""}]'),
    ]):
        codec = [("bzip2", bz2.compress), ("xz", lzma.compress)][number % 2]
        ok(db, f"ALTER TABLE t ALTER v TYPE {kind} USING NULL")
        write(folder / "a", avro_files.container(json.dumps(record("", {"unit price": declared})), [datum], *codec))
        (action, found), = ok(db, PREVIEW)
        assert found == expected if action == "insert" else expected in found


@pytest.mark.slow
def test_replay_keeps_types_and_headers(db, broker):
    """The schema refers to a soft-deleted version, and the tombstone's key has a declared type too."""
    ok(db, "CREATE TABLE t (day date PRIMARY KEY, headers jsonb CONSTRAINT c CHECK (headers IS NULL))")
    broker.create_topic("typed")
    first, second = b"\0\0\0\0\1\2", b"\0\0\0\0\1\4"
    broker.produce("typed", [(first, first, [("a", b"x"), ("a", b"y"), ("b", b"\xff"), ("c", None)]), second, (second, None)])
    with registry({"/schemas/ids/1": {"schema": json.dumps(record("outer", {"row": "inner"})), "references": [{"subject": "inner", "version": 1}]},
                   "/subjects/inner/versions/1?deleted=true": {"schema": json.dumps(record("inner", {"day": DATE}))}}) as url:
        start(db, "kafka", "t", "avro", brokers=broker.address, topic="typed", schema_registry=url, mode="upsert",
              mapping={"day": "$.row.day", "headers": "_headers"})
        wait_for_messages(db, 1, 3, 40)
    ok(db, "ALTER TABLE t DROP CONSTRAINT c; SELECT orochi.replay_dead_letters(1)")
    wait_for(db, "TABLE t", [("1970-01-02", json.dumps({"a": "y", "b": "\\xff", "c": None}))])


@pytest.mark.slow
def test_json_with_schemas(db, broker):
    ok(db, "CREATE TABLE bare (day int PRIMARY KEY); CREATE TABLE typed (day date PRIMARY KEY)")
    broker.create_topic("framed")
    first, second = b'\0\0\0\0\1{"day": 1}', b'\0\0\0\0\1{"day": 2}'
    broker.produce("framed", [first, second, (second, None)])
    name, source = "org.apache.kafka.connect.data.Date", {"brokers": broker.address, "topic": "framed", "mode": "upsert"}
    wait_for_messages(db, start(db, "kafka", "bare", **source), 3, 40)
    broker.produce("framed", [json.dumps({"schema": {"type": "struct", "fields": [{"field": "day", "name": name}]}, "payload": {"day": 3}})])
    schema = {"properties": {"day": {"oneOf": [{"type": "null"}, {"type": "integer", "title": name}]}}}
    with registry({"/schemas/ids/1": {"schemaType": "JSON", "schema": json.dumps(schema)}}) as url:
        wait_for_messages(db, start(db, "kafka", "typed", name="q", schema_registry=url, envelope="connect", **source), 4, 40)
    assert ok(db, "SELECT * FROM bare, typed ORDER BY 2") == [("1", "1970-01-02"), ("1", "1970-01-04")]


@pytest.mark.slow
def test_schemas_in_headers_and_binary_keys(db, broker):
    """The first keys look like a negative ID, an unknown one, one of a broken schema, and a valid one."""
    ok(db, "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE raw (id int, key bytea)")
    keys, guid = [b"\0\xff\0\0\1a", b"\0\1\0\0\1a", b"\0\0\0\0\2a", b"\0\0\0\0\1\2"], b"\1" + bytes(range(16))
    broker.create_topic("headers")
    broker.produce("headers", [*((key, bytes([2 * number]), [("__value_schema_id", guid)]) for number, key in enumerate(keys)),
                               (b"\2", None, [("__key_schema_id", guid)]), (None, b"\2", [("__value_schema_id", guid[:9])]), keys[0]])
    schema = {"schema": json.dumps(record("r", {"id": "int"}))}
    with registry({"/schemas/guids/00010203-0405-0607-0809-0a0b0c0d0e0f": schema, "/schemas/ids/1": schema, "/schemas/ids/2": {"schema": "{"}}) as url:
        source = {"brokers": broker.address, "topic": "headers", "schema_registry": url}
        wait_for_messages(db, start(db, "kafka", "t", "avro", mode="upsert", **source), 7, 40)
        wait_for_messages(db, start(db, "kafka", "raw", "avro", name="q", key_format="raw", mapping={"key": "_key_bytes"}, **source), 7, 40)
    assert ok(db, "TABLE t ORDER BY 1") == [("0",), ("2",), ("3",)]
    assert ok(db, "SELECT encode(key, 'hex') FROM raw ORDER BY id") == [(key.hex(),) for key in keys]
