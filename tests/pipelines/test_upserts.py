"""Upserts, deletes, tombstones and Debezium change events."""

import base64
import json
import random
import signal
import struct
import time

import psycopg2
import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.pipelines import alter, json_lines, load, start, wait_for, wait_for_messages, write
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers")

UNAVAILABLE = "__debezium_unavailable_value"


def compare_with_model(session, folder, setup):
    """Partial updates, deletes and rejected changes of a few keys end as if they were applied one by one."""
    chance, model, messages = random.Random(settings.SEED), {}, []
    for number in range(settings.size(250, 10_000)):
        key, is_delete = chance.randrange(30), chance.random() < 0.15
        fields = {name: -1 if chance.random() < 0.02 else number for name, share in (("a", 0.9), ("b", 0.5)) if chance.random() < share}
        messages.append({"id": chance.choice([key, f"{key}.0"]), "day": f"2024-0{1 + key % 2}-01", "gone": is_delete, **fields})
        if is_delete:
            model.pop(key, None)
        elif -1 not in fields.values() and (key in model or "a" in fields):
            model[key] = model.get(key, {"b": 0}) | fields
    ok(session, "CREATE TABLE keyed (id numeric, day date, a int NOT NULL CHECK (a >= 0), b int DEFAULT 0 CHECK (b >= 0), PRIMARY KEY (id, day))")
    try:
        ok(session, setup)
        letters = load(session, folder, "keyed", messages, fields={"gone": "bool"}, delete_when="gone")
        assert {code for code, _ in letters} <= {"23502", "23514"}
        assert ok(session, "SELECT id::int, a, b FROM keyed ORDER BY 1") == [(str(key), str(row["a"]), str(row["b"])) for key, row in sorted(model.items())]
    finally:
        perform(session, "DROP TABLE keyed")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("setup", [
    "SELECT", "ALTER TABLE keyed SET ACCESS METHOD columnar", "SELECT orochi.create_hypertable('keyed', 'day')", "CREATE UNIQUE INDEX ON keyed (a)",
], ids=["heap", "columnar", "hypertable", "second key"])
def test_local_changes(db, folder, setup):
    compare_with_model(db, folder, setup)


@pytest.mark.slow(keep=1)
@pytest.mark.once
@pytest.mark.parametrize("setup", ["create_distributed_table('keyed', 'id', 3)", "create_reference_table('keyed')"], ids=["distributed", "reference"])
def test_cluster_changes(cluster, folder, setup):
    session = cluster.connect()
    compare_with_model(session, folder, f"SELECT orochi.{setup}")
    session.close()


LETTERS = "SELECT sqlstate FROM orochi.pipeline_dead_letters ORDER BY rejected_at"


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["SELECT", "ALTER TABLE t SET ACCESS METHOD columnar"], ids=["heap", "columnar"])
def test_replays_take_their_turn(db, folder, setup):
    """Letters from several files, replayed in any order and after a dump, leave what loading everything in order would."""
    chance, model, sent = random.Random(settings.SEED), {}, 0
    ok(db, f"CREATE TABLE t (id numeric PRIMARY KEY, a int CONSTRAINT c CHECK (a >= 0), b smallint); {setup}")
    start(db, "file", "t", path=str(folder), fields={"gone": "bool"}, delete_when="gone")
    for name in "cba":
        messages = []
        for number in range(sent + 1, sent + 61):
            key, is_delete, is_bad = chance.randrange(25), chance.random() < 0.1, chance.random() < 0.3
            fields = {column: value for column, value in (("a", -number if is_bad else number), ("b", 10**5 * is_bad + number)) if chance.random() < 0.6}
            messages.append({"id": chance.choice([key, f"{key}.0"]), "gone": is_delete, **fields})
            model[key] = None if is_delete else (model.get(key) or {}) | fields
        write(folder / name, json_lines(*messages))
        sent += len(messages)
        wait_for_messages(db, 1, sent)
    ok(db, "SELECT orochi.replay_dead_letters(1)")
    wait_for(db, "SELECT FROM orochi.pipeline_dead_letters WHERE replay = 'queued'", [])
    ok(db, "CREATE TABLE dumped AS SELECT orochi_internal.pipelines_to_dump(); SELECT orochi.drop_pipeline(1)")
    ok(db, "ALTER TABLE t DROP CONSTRAINT c, ALTER b TYPE int; INSERT INTO orochi_internal.dumped_pipeline TABLE dumped; SELECT orochi.resume_pipeline(1)")
    for remainder in (2, 0, 1):
        ok(db, f"SELECT orochi.replay_dead_letters(1, ARRAY(SELECT letter_id FROM orochi.pipeline_dead_letters WHERE mod(letter_id, 3) = {remainder}))")
        wait_for(db, "SELECT FROM orochi.pipeline_dead_letters WHERE replay = 'queued'", [])
    expected = [(str(key), *(str(row[column]) if column in row else None for column in "ab")) for key, row in sorted(model.items()) if row is not None]
    assert (ok(db, LETTERS), ok(db, "SELECT id::int, a, b FROM t ORDER BY 1")) == ([], expected)
    write(folder / "last", json_lines({"id": 99}))
    wait_for(db, "SELECT count(*) FROM orochi_internal.pipeline_change_state", [("0",)])


@pytest.mark.slow
def test_replayed_deletes(db, folder):
    """One is applied, one is obsolete, and one would leave a row that no message describes."""
    ok(db, "CREATE TABLE t (id int PRIMARY KEY, a int, b int); INSERT INTO t SELECT generate_series(1, 3), 0, 0; CREATE TABLE child (id int REFERENCES t)")
    ok(db, "INSERT INTO child SELECT id FROM t")
    write(folder / "a", json_lines(*({"id": key, "a": -1} for key in (1, 2, 3)), {"id": 2, "a": 2, "b": 2}, {"id": 3, "a": 3}))
    start(db, "file", "t", path=str(folder), delete_when="a < 0")
    wait_for_messages(db, 1, 5)
    ok(db, "DROP TABLE child; SELECT orochi.replay_dead_letters(1)")
    wait_for(db, LETTERS, [("72000",)])
    assert ok(db, "TABLE t ORDER BY id") == [("2", "2", "2"), ("3", "3", "0")]
    alter(db, 1, order="arrival")
    ok(db, "SELECT orochi.replay_dead_letters(1)")
    wait_for(db, "TABLE t", [("2", "2", "2")])


@pytest.mark.slow
def test_replay_of_letters_from_insert_mode(db, folder):
    """A duplicate is newer than its row. Another letter may be older."""
    ok(db, "CREATE TABLE t (id int PRIMARY KEY, a int CONSTRAINT c CHECK (a > 0))")
    write(folder / "a", json_lines({"id": 1, "a": 1}, {"id": 1, "a": 2}, {"id": 2, "a": -1}, {"id": 2, "a": 3}))
    start(db, "file", "t", path=str(folder))
    wait_for_messages(db, 1, 4)
    alter(db, 1, mode="upsert")
    ok(db, "ALTER TABLE t DROP CONSTRAINT c; SELECT orochi.replay_dead_letters(1)")
    wait_for(db, LETTERS, [("72000",)])
    assert ok(db, "TABLE t ORDER BY id") == [("1", "2"), ("2", "3")]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "old", "new"), [("citext", "a", "A"), ("text COLLATE loose", "a", "A"), ("real", "-0", "0"), ("interval", "1 day", "24:00")])
def test_replay_with_an_equal_key(db, folder, kind, old, new):
    ok(db, f"""CREATE EXTENSION citext; CREATE COLLATION loose (PROVIDER = icu, LOCALE = 'und-u-ks-level2', DETERMINISTIC = false);
        CREATE TABLE t (id {kind} PRIMARY KEY, a int CONSTRAINT c CHECK (a > 0))""")
    write(folder / "a", json_lines({"id": old, "a": -1}, {"id": new, "a": 2}))
    start(db, "file", "t", path=str(folder), mode="upsert")
    wait_for_messages(db, 1, 2)
    ok(db, "ALTER TABLE t DROP CONSTRAINT c; SELECT orochi.replay_dead_letters(1)")
    wait_for(db, LETTERS, [])
    assert ok(db, "SELECT a FROM t") == [("2",)]


def test_triggers_see_every_change(db, folder):
    ok(db, """CREATE TABLE t (n int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, "Key" text UNIQUE, v int); CREATE TABLE log (n serial, what text);
        CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO log (what) VALUES (concat(OLD.v, '>', NEW.v)); RETURN NULL; END$$;
        CREATE TRIGGER log AFTER INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION log()""")
    messages = [{"key": key, "v": value} for key, value in [("b", 1), ("a", 2), ("b", 3), ("b", None), (None, 9), ("b", 4)]]
    assert load(db, folder, "t", messages, key=["Key"], delete_when="v IS NULL") == [("23502", 'key column "Key" is null or missing')]
    assert ok(db, "SELECT string_agg(what, ' ' ORDER BY n) FROM log") == [(">1 >2 1>3 3> >4",)]


def test_tombstones(db, broker):
    """The key may be plain, a JSON string or an object. A filter on other fields does not hold back deletes."""
    ok(db, "CREATE TABLE t (id int PRIMARY KEY, v int); CREATE TABLE by_key (k text PRIMARY KEY, v int)")
    broker.create_topic("compacted")
    keys = ["0", '"1"', '{"id": 2}', "3"]
    start(db, "kafka", "t", brokers=broker.address, topic="compacted", mode="upsert", filter="v > 0")
    start(db, "kafka", "by_key", name="q", brokers=broker.address, topic="compacted", mode="upsert", mapping={"k": "_key"})
    broker.produce("compacted", [(key, json.dumps({"id": number, "v": v})) for v in (1, 2) for number, key in enumerate(keys)])
    wait_for(db, "SELECT sum(v) FROM t UNION ALL SELECT sum(v) FROM by_key", [("8",)] * 2)
    broker.produce("compacted", [(key, None) for key in (*keys[:3], None)])
    for pipeline, table in enumerate(("t", "by_key"), 1):
        wait_for_messages(db, pipeline, 12)
        assert ok(db, f"TABLE {table}") == [("3", "2")]
    assert ok(db, "SELECT DISTINCT error FROM orochi.pipeline_dead_letters") == [("the tombstone has no key",)]


def encoded(data):
    return base64.b64encode(data if isinstance(data, bytes) else data.to_bytes(data.bit_length() // 8 + 1, "big", signed=True)).decode()


def logical(name, kind="int64", **parameters):
    return {"type": kind, "name": f"io.debezium.{name}" if "." in name else f"org.apache.kafka.connect.data.{name}", "parameters": parameters}


def shape(coordinates, **extensions):
    """A geometric value as Debezium 3.7 sends it: a line string, or a polygon with one ring, in well-known binary."""
    header = struct.pack("<BII", 1, 3, 1) if extensions["type"] in ("box", "polygon") else struct.pack("<BI", 1, 2)
    points = struct.pack(f"<I{len(coordinates)}d", len(coordinates) // 2, *coordinates)
    return {"wkb": encoded(header + points), "srid": None, "extensions": extensions}


GEOMETRY = logical("data.geometry.Geometry", "struct")
#: Column type, schema, value in the event, and the same as a literal.
TYPES = [
    ("date", logical("time.Date"), 19782, "2024-02-29"), ("date", logical("Date"), -719163, "0001-12-31 BC"),
    ("timestamp", logical("time.Timestamp"), -1, "1969-12-31 23:59:59.999"),
    ("timestamp", logical("time.MicroTimestamp"), 1735689600000001, "2025-01-01 00:00:00.000001"),
    ("timestamp", logical("time.MicroTimestamp"), 9223372036825200000, "infinity"),
    ("timestamp", logical("time.NanoTimestamp"), 1735689600000002000, "2025-01-01 00:00:00.000002"),
    ("timestamptz", logical("time.ZonedTimestamp", "string"), "2025-01-01T01:00:00+01:00", "2025-01-01 00:00+00"),
    ("time", logical("time.MicroTime"), 86400000000, "24:00"), ("time", logical("Time"), 123456, "00:02:03.456"),
    ("interval", logical("time.MicroDuration"), -90061000001, "-25:01:01.000001"),
    ("numeric", logical("Decimal", "bytes", scale="2"), encoded(-256), "-2.56"), ("numeric", logical("Decimal", "bytes", scale="3"), encoded(0), "0.000"),
    ("numeric", logical("Decimal", "bytes", scale="-2"), encoded(128), "12800"), ("numeric", logical("Decimal", "bytes", scale="1"), 1.5, "1.5"),
    ("numeric", logical("data.VariableScaleDecimal", "struct"), {"scale": 5, "value": encoded(10**50 + 1)}, f"{10**45}.00001"),
    ("bytea", {"type": "bytes"}, encoded(b"\0\xff"), "\\x00ff"), ("bytea[]", {"type": "array", "items": {"type": "bytes"}}, [encoded(b"a")], '{a}'),
    ("jsonb", logical("data.Json", "string"), '{"a": [1]}', '{"a": [1]}'),
    ("bit(10)", logical("data.Bits", "bytes", length="10"), encoded(b"\5\1"), "0100000101"),
    ("point", logical("data.geometry.Point", "struct"), {"x": 1.5, "y": -2, "wkb": ""}, "(1.5,-2)"),
    ("date", logical("time.Date"), -2147472692, "infinity"), ("timestamp(3)", logical("time.Timestamp"), -9223372036832400, "-infinity"),
    ("timestamptz", logical("time.ZonedTimestamp", "string"), "-0043-03-15T00:00:00Z", "0044-03-15 00:00+00 BC"), ("bit(1)", {"type": "boolean"}, True, "1"),
    ("sparsevec", logical("data.SparseDoubleVector", "struct"), {"dimensions": 9, "vector": [[1, 1.5]]}, "{1:1.5}/9"),
    ("box[]", {"type": "array", "items": {"type": "bytes"}}, [encoded(b"(1,1),(0,0)"), None], "{(1,1),(0,0);NULL}"),
    ("date", logical("time.Date"), 2146033979, "infinity"), ("timestamp", logical("time.MicroTimestamp"), 2**63 - 1, "infinity"),
    ("timestamp", logical("time.MicroTimestamp"), -2**63, "-infinity"),
    ("line", logical("data.geometry.Line", "struct"), {"a": 1.0, "b": 2.0, "c": 3.0}, "{1,2,3}"),
    ("circle", logical("data.geometry.Circle", "struct"), {"center": {"x": 0.5, "y": 1}, "radius": 2.0}, "<(0.5,1),2>"),
    ("text", GEOMETRY, {"wkb": encoded(b"\1\2"), "srid": 4326, "extensions": None}, "SRID=4326;0102"),
    ("lseg", GEOMETRY, shape([0, 0, 1, 0.1], type="lseg"), "[(0,0),(1,0.1)]"),
    ("path", GEOMETRY, shape([0, 0, 1, 1], type="path", closed="true"), "((0,0),(1,1))"),
    ("path", GEOMETRY, shape([0, 0, 1, 1], type="path", closed="false"), "[(0,0),(1,1)]"),
    ("box", GEOMETRY, shape([2, 1, 2, 0, 0, 0, 0, 1, 2, 1], type="box"), "(2,1),(0,0)"),
    ("polygon", GEOMETRY, shape([0, 0, 1, 1, 1, 0, 0, 0], type="polygon"), "((0,0),(1,1),(1,0))"),
    ("date[]", {"type": "array", "items": logical("time.Date")}, [1, None], "{1970-01-02,NULL}"), ("date", logical("time.Date"), None, None),
]


def test_logical_types(db, folder):
    ok(db, f"CREATE TABLE t ({', '.join(f'c{i} {kind[0]}' for i, kind in enumerate(TYPES))}, PRIMARY KEY (c0))")
    schema = {"type": "struct", "fields": [{"field": "after", "type": "struct", "fields": [{"field": f"c{i}", **kind[1]} for i, kind in enumerate(TYPES)]}]}
    rows = [{f"c{i}": kind[2] for i, kind in enumerate(TYPES)}, {"c0": "x"}]
    letters = load(db, folder, "t", [{"schema": schema, "payload": {"op": "r", "after": row}} for row in rows], envelope="debezium")
    assert letters == [("22P02", 'column "c0": "x" is not a valid Date of Kafka Connect')]
    assert ok(db, "TABLE t") == ok(db, "SELECT " + ", ".join(f"%s::{kind[0]}" for kind in TYPES), [kind[3] for kind in TYPES])


def test_events_without_schema(db, folder):
    """Unchanged TOAST values keep their columns, and what is computed from them. In insert mode the events form a log."""
    ok(db, """CREATE TABLE t (id int PRIMARY KEY, body text NOT NULL, size int, data bytea, ns int[], day date, at timestamp, price numeric);
        CREATE TABLE log (id int, op text, lsn int)""")
    unchanged = {"body": UNAVAILABLE, "data": encoded(UNAVAILABLE.encode()), "ns": list(UNAVAILABLE.encode())}
    events = [{"op": "c", "after": {"id": 1, "body": "long", "data": encoded(b"a"), "ns": [1], "day": 1, "at": 10**6, "price": "1.50"}},
              {"op": "c", "after": {"id": 2, "body": ""}}, {"op": "u", "after": {"id": 1, "day": 2, **unchanged}},
              {"op": "d", "before": {"id": 2, "body": None}, "source": {"lsn": 7}}, None, {"op": "m"}, {"op": "t"}, {"id": 3}]
    letters = load(db, folder, "t", events, envelope="debezium", epoch="us", mapping={"size": "length(body)"})
    assert [code for code, _ in letters] == ["0A000", "22P02"]
    assert ok(db, "TABLE t") == [("1", "long", "4", "\\x61", "{1}", "1970-01-03", "1970-01-01 00:00:01", "1.50")]
    load(db, folder, "log", events, envelope="debezium", mode="insert", filter="_op <> 'c'", mapping={"op": "_op", "lsn": "_envelope['source']['lsn']::int"})
    assert ok(db, "TABLE log ORDER BY id") == [("1", "u", None), ("2", "d", "7")]


def change_events(chance, source, count, keys):
    """Changes the dictionary `source`, and yields the key and event of each change."""
    for _ in range(count):
        key = chance.randrange(keys)
        before, message_key = source.pop(key, None), json.dumps({"id": key})
        if before and chance.random() < 0.25:
            yield from [(message_key, json.dumps({"op": "d", "before": {"id": key}, "after": None})), (message_key, None)]
            continue
        after = source[key] = {"id": key, "n": chance.randrange(10**9), "note": f"note {chance.random()}"}
        if before and chance.random() < 0.3:
            source[key], after = after | {"note": before["note"]}, after | {"note": UNAVAILABLE}
        yield message_key, json.dumps({"op": "u" if before else "c", "before": None, "after": after})


@pytest.mark.slow
@pytest.mark.once
def test_change_stream_with_kills(installation, broker):
    """A distributed columnar table ends equal to its source, while the worker, its node and another node get SIGKILL in turn."""
    changes, rounds = settings.size(3000, 200_000), settings.size(3, 50)
    cluster = Cluster(installation, size=settings.size(2, 3))
    chance, source, sent = random.Random(settings.SEED), {}, 0
    try:
        first = cluster.start().servers[0]
        first.query("CREATE TABLE t (id int PRIMARY KEY, n bigint, note text NOT NULL) USING columnar")
        first.query("SELECT orochi.create_distributed_table('t', 'id', 6)")
        broker.create_topic("changes", 3)
        start(first.connect(), "kafka", "t", brokers=broker.address, topic="changes", envelope="debezium")

        def caught_up():
            """The worker's process ID, once it has loaded everything."""
            try:
                return first.scalar("SELECT max(pid) FROM orochi.pipelines, orochi.pipeline_stats(1) WHERE messages = %s", (sent,))
            except psycopg2.Error:
                return None

        for number in range(rounds):
            worker = int(process.wait_until(caught_up, 180, "the pipeline catches up", 0.1))
            events = list(change_events(chance, source, changes // rounds, changes // 5))
            broker.produce("changes", events)
            sent += len(events)
            # Aims at the batch's transaction. A miss makes the round less useful, but not wrong.
            watcher, deadline = first.connect(), time.monotonic() + 1
            while time.monotonic() < deadline and not ok(watcher, f"SELECT FROM pg_stat_activity WHERE pid = {worker} AND backend_xid IS NOT NULL"):
                time.sleep(0.002)
            watcher.close()
            time.sleep(chance.random() ** 2 * 0.2)
            if number % 3 == 0:
                process.send(worker, signal.SIGKILL)
                process.wait_until(lambda pid=worker: not process.alive(pid), 60, "the worker ends")
            else:
                victim = first if number % 3 == 1 else chance.choice(cluster.servers[1:])
                victim.crash()
                victim.start()
        process.wait_until(caught_up, 180, "the pipeline catches up", 0.1)
        for server in cluster.servers:
            process.wait_until(lambda server=server: not server.query("TABLE pg_prepared_xacts"), 180, "in-doubt transactions are resolved", 0.1)
        assert first.query("SELECT error FROM orochi.pipeline_dead_letters") == []
        assert first.query("TABLE t ORDER BY id") == [tuple(map(str, row.values())) for _, row in sorted(source.items())]
        assert not cluster.disasters()
    finally:
        cluster.destroy()
