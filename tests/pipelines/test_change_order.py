"""Change streams whose events arrive out of order, with key changes, TOAST placeholders and TRUNCATE."""

import json
import random

import pytest

from harness import docs, settings
from harness.pipelines import alter, json_lines, load, start, wait_for, wait_for_messages, write
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

UNAVAILABLE = "__debezium_unavailable_value"
TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int, body text)"
LETTERS = "SELECT sqlstate FROM orochi.pipeline_dead_letters ORDER BY letter_id"


def event(op, lsn, key=None, source=None, **values):
    row = None if key is None else {"id": key, "n": lsn, "body": "b", **values}
    return {"op": op, "before" if op == "d" else "after": row, "source": {"lsn": lsn, "ts_ms": lsn, **(source or {})}}


class Feed:
    """A pipeline that gets each call's events as one batch."""

    def __init__(self, session, folder, target="t", **options):
        self.session, self.folder, self.sent = session, folder, 0
        self.id = start(session, "file", target, name=target, path=str(folder), **{"envelope": "debezium", **options})

    def __call__(self, *events, file=None):
        path = self.folder / (file or str(self.sent))
        if not path.exists():
            write(path, "")
        with open(path, "a") as output:
            output.write(json_lines(*events))
        self.sent += len(events)
        wait_for_messages(self.session, self.id, self.sent, 40)


def history(chance, count, moves):
    """The final rows, and each event with its key and headers."""
    rows, events, keys = {}, [], list(range(15))
    for lsn in range(1, count):
        key, dice = chance.choice(keys), chance.random()
        if lsn == count // 3:
            rows.clear()
            events.append((None, event("t", lsn), {}))
        elif key not in rows or dice < 0.15:
            events.append((key, event("u" if key in rows else "c", lsn, key, body=f"body {lsn}"), {}))
            rows[key] = (lsn, f"body {lsn}")
        elif dice < 0.3:
            del rows[key]
            events += [(key, event("d", lsn, key), {}), (key, None, {})]
        elif dice < 0.45 and moves:
            new = keys[keys.index(key)] = 100 + lsn
            rows[new] = (lsn, rows.pop(key)[1])
            events += [(key, event("d", lsn, key), {"__debezium.newkey": "{}"}), (key, None, {}),
                       (new, event("c", lsn, new, body=UNAVAILABLE), {"__debezium.oldkey": "{}"})]
        else:
            rows[key] = (lsn, rows[key][1])
            events.append((key, event("u", lsn, key, body=UNAVAILABLE), {}))
    return [(str(key), str(n), body) for key, (n, body) in sorted(rows.items())], events


def converge(session, broker, setup, moves):
    """Partitions arrive one after the other. Without key changes, the events of a key are spread over all of them."""
    chance, topic, sent = random.Random(settings.SEED), f"t{random.randrange(1 << 30)}", 0
    expected, events = history(chance, settings.size(150, 600), moves)
    partitions, chosen = [[], [], []], None
    for key, value, headers in events:
        if value:
            chosen = partitions[(key or 0) % 3] if moves else chance.choice(partitions)
        chosen.append((json.dumps({"id": key}), value and json.dumps(value), headers))
    broker.create_topic(topic, 3)
    ok(session, "CREATE TABLE ordered (id int PRIMARY KEY, n int, body text NOT NULL)")
    try:
        ok(session, setup)
        pipeline = start(session, "kafka", "ordered", name=topic, brokers=broker.address, topic=topic, envelope="debezium")
        for number in (2, 0, 1):
            broker.produce(topic, partitions[number], partition=number)
            sent += len(partitions[number])
            wait_for_messages(session, pipeline, sent, 40)
        wait_for(session, f"SELECT error FROM orochi.pipeline_dead_letters WHERE pipeline_id = {pipeline}", [], 20)
        assert ok(session, "TABLE ordered ORDER BY id") == expected
    finally:
        perform(session, "DROP TABLE ordered")


@pytest.mark.slow(unless="heap")
@pytest.mark.parametrize("moves", [False, True], ids=["repartitioned", "key changes"])
@pytest.mark.parametrize("setup", [
    "SELECT", "ALTER TABLE ordered SET ACCESS METHOD columnar", "SELECT orochi.create_hypertable('ordered', 'id', chunk_time_interval => 100)",
], ids=["heap", "columnar", "hypertable"])
def test_any_arrival_order(db, broker, setup, moves):
    converge(db, broker, setup, moves)


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["create_distributed_table('ordered', 'id', 3)", "create_reference_table('ordered')"], ids=["distributed", "reference"])
def test_any_arrival_order_on_a_cluster(cluster, broker, setup):
    converge(cluster.connect(), broker, f"SELECT orochi.{setup}", True)


@pytest.mark.slow
def test_positions(db, folder):
    """Each key gets two events, of which the one with the body "new" must win."""
    pairs = [
        (event("u", 9, 1, body="new"), event("u", 8, 1)),
        # A rebuilt source, a transaction that spans the snapshot, and an INSERT that waited for a DELETE.
        (event("u", 9, 2), event("u", 1, 2, {"ts_ms": 99}, body="new")),
        (event("u", 9, 8), event("r", 1, 8, {"ts_ms": 99}, body="new")),
        (event("r", 9, 3) | {"ts_ms": 20}, event("u", 8, 3, body="new") | {"ts_ms": 21}),
        (event("d", 9, 4, {"txId": 1, "sequence": '["5","9"]'}), event("c", 8, 4, {"txId": 2, "sequence": '["10","8"]', "ts_ms": 9}, body="new")),
        (event("u", None, 5, {"file": "b.000010", "pos": 4}, body="new"), event("u", None, 5, {"file": "b.000009", "pos": 99})),
        (event("u", None, 6, {"commit_lsn": "0a:01:01"}, body="new"), event("u", None, 6, {"commit_lsn": "09:ff:01"})),
        (event("u", 9, 7, {"name": "node1"}), event("u", 1, 7, {"name": "node2", "ts_ms": 10}, body="new"))]
    ok(db, TABLE)
    feed = Feed(db, folder)
    for events in zip(*pairs, strict=True):
        feed(*events)
    assert ok(db, "SELECT body FROM t ORDER BY id") == [("new",)] * len(pairs)


@pytest.mark.slow
def test_replay_seek_and_expiry(db, folder):
    ok(db, f"{TABLE}; ALTER TABLE t ADD CONSTRAINT c CHECK (body <> 'bad')")
    feed = Feed(db, folder)
    feed(event("c", 1, 1), event("u", 2, 1, body="bad"), event("u", 3, 1, body=UNAVAILABLE), event("c", 4, 2, body="bad"))
    feed(event("d", 5, 2))
    ok(db, "ALTER TABLE t DROP CONSTRAINT c; SELECT orochi.replay_dead_letters(1)")
    wait_for(db, LETTERS, [])
    assert ok(db, "TABLE t") == [("1", "3", "bad")]
    ok(db, "DELETE FROM t; SELECT orochi.seek_pipeline(1, NULL, 'earliest')")
    feed.sent *= 2
    alter(db, 1, order_window="1 second")
    wait_for(db, "SELECT count(*) FROM orochi_internal.pipeline_change_state", [("1",)])
    feed(event("c", 4, 2), event("c", 6, 3))
    assert (ok(db, LETTERS), ok(db, "TABLE t ORDER BY id")) == ([("72000",)], [("1", "3", "bad"), ("3", "6", "b")])


@pytest.mark.slow
def test_order_survives_a_dump_and_a_crash(make_server):
    server = make_server()
    db, folder = server.connect(), server.root / "events"
    folder.mkdir(mode=0o755)
    ok(db, f"CREATE EXTENSION IF NOT EXISTS orochi; {TABLE}")
    feed = Feed(db, folder)
    feed(*(event("d", 9, key) for key in range(5100)), event("c", 10, -1, added=1), event("d", 11, -1), file="log")
    state = "SELECT count(*), md5(string_agg(s::text, '' ORDER BY key)) FROM orochi_internal.pipeline_change_state s"
    before = ok(db, state)
    ok(db, "CREATE TABLE dumped AS SELECT orochi_internal.pipelines_to_dump(); SELECT orochi.drop_pipeline(1)")
    ok(db, "INSERT INTO orochi_internal.dumped_pipeline TABLE dumped; SELECT orochi.resume_pipeline(1)")
    server.crash()
    db = feed.session = server.start().connect()
    assert ok(db, state) == before
    feed(event("c", 11, -2, body=UNAVAILABLE), event("c", 8, 7), file="log")
    assert ok(db, "SELECT t.*, detail ~ 'added' FROM t, orochi.pipelines") == [("-2", "11", "b", "t")]


@pytest.mark.slow
def test_order_survives_a_move(cluster, folder):
    db = cluster.connect()
    ok(db, "CREATE TABLE moving (id int PRIMARY KEY, n int, body text); SELECT orochi.create_distributed_table('moving', 'id', 2)")
    feed = Feed(db, folder, "moving")
    feed(*(event("d", 9, key) for key in range(1100)))
    (feed.id,), = ok(db, f"SELECT orochi.move_pipeline({feed.id}, 2)")
    feed(*(event("c", 8, key) for key in range(1101)))
    assert ok(db, "SELECT id FROM moving") == [("1100",)]
    assert ok(db, "SELECT FROM orochi_internal.pipelines_to_dump() d WHERE d ~ 'pipeline_change_state'")
    ok(db, "DROP TABLE moving")


@pytest.mark.slow
def test_truncate_of_one_of_several_tables(db, folder):
    ok(db, TABLE)
    events = [event("c", 1, 1, {"table": "a"}), event("t", 2, source={"table": "b"})]
    assert [code for code, _ in load(db, folder, "t", events, envelope="debezium")] == ["0A000"]
    for options, rows in (({"filter": "_envelope #>> '{source,table}' = 'a'"}, 1), ({"on_truncate": "ignore"}, 1), ({"on_truncate": "apply"}, 0)):
        assert (load(db, folder, "t", events, envelope="debezium", **options), len(ok(db, "TABLE t"))) == ([], rows)


@pytest.mark.slow
@pytest.mark.parametrize("between", [[], [event("c", 2, 2, body="bad")]], ids=["one attempt", "split batch"])
def test_truncate_releases_letters_of_its_batch(db, folder, between):
    """Of two changes that wait for their rows, only the one that is newer than the TRUNCATE still does."""
    ok(db, f"{TABLE}; ALTER TABLE t ADD CHECK (body <> 'bad')")
    feed = Feed(db, folder)
    feed(event("u", 1, 1, body=UNAVAILABLE), event("u", 5, 3, body=UNAVAILABLE), *between, event("t", 3))
    wait_for(db, LETTERS, [("23514",)] * len(between) + [("02000",)])
    feed(event("c", 4, 3))
    wait_for(db, "TABLE t", [("3", "5", "b")])


@pytest.mark.slow
def test_update_of_another_key(db, folder):
    ok(db, TABLE)
    assert not load(db, folder, "t", [event("c", 1, 1), event("u", 2, 2, body=UNAVAILABLE) | {"before": {"id": 1}}], envelope="debezium")
    assert ok(db, "TABLE t") == [("2", "2", "b")]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"envelope": "debezium_flat", "extra_fields": "error"}, {"fields": {"__deleted": "bool"}, "delete_when": "__deleted"}])
def test_flattened_placeholders(db, folder, options):
    ok(db, TABLE)
    rows = [{"id": 1, "body": "b"}, {"id": 1, "n": 2, "body": UNAVAILABLE}, {"id": 2, "body": UNAVAILABLE}, {"id": 3}, {"id": 3, "__deleted": "true"}]
    assert [code for code, _ in load(db, folder, "t", rows, **options)] == ["02000"]
    assert ok(db, "TABLE t") == [("1", "2", "b")]


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "length"), [("keep", "600"), ("apply", None)])
def test_null_for_a_toasted_vector(db, folder, choice, length):
    ok(db, "CREATE TABLE t (id int PRIMARY KEY, n int, body vector)")
    feed = Feed(db, folder)
    feed(event("c", 1, 1, body=[1] * 600), event("c", 2, 2, body=[1]), event("c", 3, 3, body=[1] * 600))
    feed(event("u", 4, 1, body=None), event("u", 5, 2, body=None), event("d", 6, 3), event("c", 6, 4, body=None))
    assert ok(db, LETTERS) == [("22004",)] * 2
    alter(db, 1, on_ambiguous_null=choice)
    ok(db, "SELECT orochi.replay_dead_letters(1)")
    wait_for(db, "SELECT n, vector_dims(body) FROM t ORDER BY id", [("4", length), ("5", None), ("6", length)])


@pytest.mark.slow
def test_new_source_column(db, folder):
    ok(db, TABLE)
    feed, warned = Feed(db, folder), "SELECT detail ~ 'color' FROM orochi.health() WHERE detail ~ 'may differ'"
    feed(event("c", 1, 1, color="red"))
    assert ok(db, warned) == ok(db, "SELECT detail ~ 'color' FROM orochi.pipeline_status(1)") == [("t",)]
    ok(db, "ALTER TABLE t ADD color text; SELECT orochi.seek_pipeline(1, NULL, 'earliest')")
    wait_for(db, "SELECT color FROM t", [("red",)])
    assert not ok(db, warned)


@pytest.mark.slow
def test_composite_key_of_an_ordinary_owner(db, folder):
    """A late TRUNCATE finds the stored keys again after the owner's settings have changed."""
    ok(db, """CREATE ROLE follower LOGIN IN ROLE pg_read_server_files; ALTER ROLE follower SET timezone = 'Asia/Tokyo';
        CREATE TABLE t (id varchar(9), "At" timestamptz, n int, body text, PRIMARY KEY (id, "At"));
        GRANT SELECT, INSERT, UPDATE, DELETE ON t TO follower; SET ROLE follower""")
    try:
        feed, at = Feed(db, folder), "2025-03-04T05:06:07Z"
        feed(event("c", 1, "old", at=at), event("c", 4, 'a,"é', at=at), event("c", 5, "NULL", at=at))
        ok(db, "ALTER ROLE follower SET timezone = 'America/Lima'; ALTER ROLE follower SET datestyle = 'German'")
        alter(db, 1)
        feed(event("t", 2), event("d", 3, "NULL", at=at))
        assert (ok(db, LETTERS), ok(db, "SELECT n FROM t ORDER BY n")) == ([], [("4",), ("5",)])
    finally:
        perform(db, "RESET ROLE; DROP OWNED BY follower; DROP ROLE follower")


@pytest.mark.slow
def test_guide(server, database, broker):
    """The walkthrough, with a synthetic snapshot event in place of the connector."""
    page, row = docs.ROOT / "docs/guides/debezium.md", {"id": 1, "total": "19.99", "note": "gift", "placed": 1741064767123}
    fields = [{"field": "id", "type": "int32"}, {"field": "total", "type": "string"}, {"field": "note", "type": "string"},
              {"field": "placed", "type": "int64", "name": "io.debezium.time.Timestamp"}]
    schema = {"type": "struct", "fields": [{"field": image, "type": "struct", "fields": fields} for image in ("before", "after")]}
    broker.create_topic("shop.public.orders")
    broker.produce("shop.public.orders", [json.dumps({"schema": schema, "payload": {**event("r", 1), "after": row}})])
    for block in docs.blocks(page):
        docs.run(server, database, page, block._replace(text=block.text.replace("kafka.example.com:9092", broker.address)))
