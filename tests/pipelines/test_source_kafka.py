"""Kafka: the identity of topics, transaction markers, broker errors, and Avro with a schema registry."""

import base64
import http.server
import json
import signal
from urllib.parse import unquote

import pytest

from harness import process, settings
from harness.broker import MockCluster
from harness.pipeline_sources import check_memory, id_lines, pipe, stop, wait_for_ids, wait_for_status
from harness.pipelines import alter, wait_for, wait_for_messages, write
from harness.s3_proxy import LoopbackServer
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]


@pytest.fixture(name="mock")
def mock_cluster(db):
    mock = MockCluster()
    mock.call("topic_create", b"t", 2, 1)
    yield mock
    ok(db, "SELECT orochi.drop_pipeline(pipeline_id) FROM orochi.pipelines")
    mock.destroy()


def consume(db, broker, topic, **options):
    return pipe(db, topic, "kafka", brokers=broker.address, topic=topic, **options)


def send(broker, topic, *ids, partition=0):
    broker.produce(topic, id_lines(*ids).splitlines(), partition)


def rewrite_mark(db, pipeline, pattern, replacement):
    stop(db, pipeline)
    assert ok(db, "UPDATE orochi_internal.pipeline_checkpoint SET mark = regexp_replace(mark, %s, %s) WHERE source ~ '/0' AND mark ~ %s RETURNING 1",
              (pattern, replacement, pattern))
    ok(db, f"SELECT orochi.start_pipeline({pipeline})")


@pytest.mark.slow
def test_topic_recreated_while_running(db, broker):
    broker.create_topic("recreated")
    send(broker, "recreated", 1, 2)
    pipeline = consume(db, broker, "recreated")
    wait_for_ids(db, "recreated", 1, 2)
    broker.delete_topic("recreated")
    wait_for_status(db, pipeline, "waiting", "does not exist")
    pid = int(ok(db, "SELECT pid FROM orochi.pipelines")[0][0])
    process.send(pid, signal.SIGSTOP)
    try:
        broker.create_topic("recreated")
        send(broker, "recreated", 3, 4, 5)
    finally:
        process.send(pid, signal.SIGCONT)
    wait_for_status(db, pipeline, "failing", "was recreated")
    wait_for_ids(db, "recreated", 1, 2)


def test_topic_id_and_released_mark(db, mock):
    """Version 0.2.0-dev stored only a hash. Another topic ID is noticed although the messages are the same."""
    send(mock, "t", 1)
    pipeline = consume(db, mock, "t")
    wait_for_ids(db, "t", 1)
    rewrite_mark(db, pipeline, ":.*", "")
    send(mock, "t", 2)
    wait_for_ids(db, "t", 1, 2)
    rewrite_mark(db, pipeline, "[0-9a-f]{32}", "1" * 32)
    wait_for_status(db, pipeline, "failing", "t/0.*was recreated")
    send(mock, "t", 3, partition=1)
    wait_for_ids(db, "t", 1, 2, 3)


def test_log_truncation(db, mock):
    """The checkpoint is moved past two messages that the old leader has lost. Those of the new leader are loaded, once."""
    send(mock, "t", 1, 2)
    pipeline = consume(db, mock, "t")
    wait_for_ids(db, "t", 1, 2)
    stop(db, pipeline)
    mock.call("partition_set_leader", b"t", 0, 1)
    send(mock, "t", 3, 4, 5)
    ok(db, "UPDATE orochi_internal.pipeline_checkpoint SET position = 4 WHERE source = 't/0'")
    rewrite_mark(db, pipeline, ":1:", ":3:")
    wait_for_status(db, pipeline, "failing", "truncated after a leader change")
    alter(db, pipeline, on_loss="skip")
    wait_for_ids(db, "t", 1, 2, 3, 4, 5)


@pytest.mark.slow
def test_transaction_markers(db, broker):
    """The checkpoint passes markers and aborted messages, so there is no lag, and their deletion is no loss."""
    broker.create_topic("marked")
    producer = broker.kafka.Producer({"bootstrap.servers": broker.address, "transactional.id": "x", "log_level": 0})
    producer.init_transactions(60)
    for number, end in ((1, producer.commit_transaction), (2, producer.abort_transaction)):
        producer.begin_transaction()
        producer.produce("marked", id_lines(number))
        producer.flush(60)
        end(60)
    pipeline = consume(db, broker, "marked")
    wait_for(db, f"SELECT position, lag FROM orochi.pipeline_lag({pipeline})", [("4", "0")])
    stop(db, pipeline)
    broker.delete_before("marked", 0, 4)
    send(broker, "marked", 3)
    ok(db, f"SELECT orochi.start_pipeline({pipeline})")
    wait_for_ids(db, "marked", 1, 3)


@pytest.mark.slow
def test_broker_errors(db, mock):
    send(mock, "t", 1)
    send(mock, "t", 2, partition=1)
    mock.call("topic_set_error", b"t", mock.kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED)
    mock.call("partition_set_leader", b"t", 1, -1)
    pipeline = consume(db, mock, "t")
    wait_for_status(db, pipeline, "failing", "authorization failed")
    mock.call("topic_set_error", b"t", 0)
    wait_for_ids(db, "t", 1)
    wait_for_status(db, pipeline, "waiting", "t/1")
    mock.call("broker_set_rtt", 1, 1200)
    mock.call("partition_set_leader", b"t", 1, 1)
    wait_for_ids(db, "t", 1, 2)


@pytest.mark.slow
def test_compressed_topic(db, mock):
    count, message = settings.size(400, 2000), json.dumps({"id": 1, "ignored": "x" * 900_000}).encode()
    mock.produce("t", [message] * count, **{"compression.type": "zstd", "queue.buffering.max.kbytes": 65536})
    pipeline = consume(db, mock, "t")
    wait_for_messages(db, pipeline, count, 300)
    check_memory(db, pipeline, len(message))


@pytest.mark.slow
def test_small_record_batches(db, mock):
    """A backlog that arrives slowly raises the fetch size, which replaces the client without losing or repeating messages."""
    mock.produce("t", id_lines(*range(10_000)).splitlines(), **{"batch.num.messages": 200})
    mock.call("broker_set_rtt", 1, 40)
    wait_for_messages(db, consume(db, mock, "t"), 10_000)
    wait_for_ids(db, "t", *range(10_000))


def test_several_rows_per_message(db, broker):
    cases = {"plain": (["1,a\n2,b\n"], {"form": "csv", "extra_fields": "ignore"}),
             "headed": (["note,id\na,1", "x\n9", "id,note\n2,b"], {"form": "csv", "header": True}),
             "lines": (['{"id": 1, "note": "a"}\n{"id": 2, "note": "b"}', '{"id": 9}\n{'], {})}
    for topic, (messages, options) in cases.items():
        broker.create_topic(topic)
        broker.produce(topic, messages)
        pipeline = consume(db, broker, topic, definition="id int, note text", **options)
        wait_for_messages(db, pipeline, len(messages))
        assert ok(db, f"TABLE {topic}") == [("1", "a"), ("2", "b")]
        stop(db, pipeline)


def _record(name, **fields):
    return json.dumps({"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in fields.items()]})


class _Registry(http.server.BaseHTTPRequestHandler):
    SCHEMAS = {
        "/schemas/ids/1": {"schema": _record("row", id="int")},
        "/schemas/ids/2": {"schema": _record("row", id="int", cost=["null", "shop.money"]), "references": [{"subject": "shop/money", "version": 1}]},
        "/schemas/ids/3": {"schema": _record("node", next=["node", "null"])},
        "/subjects/shop/money/versions/1": {"schema": _record("shop.money", amount={"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2})},
    }

    def do_GET(self):
        found = self.SCHEMAS.get(unquote(self.path))
        status, body = (200, found) if found else (404, {"error_code": 40403})
        if self.server.error or self.headers["Authorization"] != f"Basic {base64.b64encode(b'me:s/e@cret').decode()}":
            status, body = self.server.error or 401, {}
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


def test_avro_with_registry(db, broker, folder):
    """Schemas evolve and refer to each other, keys are decoded, and an unusable registry makes no dead letters."""
    def framed(schema, datum):
        return schema.to_bytes(5, "big") + datum

    broker.create_topic("avro")
    bad = [b"{}", framed(9, b"\2"), framed(1, b""), framed(1, b"\2\2"), framed(3, bytes(100_000))]
    broker.produce("avro", [framed(1, b"\2"), framed(1, b"\6"), *bad, ("text", framed(2, b"\4\2\2\x85")), (framed(1, b"\6"), None)])
    write(folder / "password", "s/e@cret\n")
    with LoopbackServer(_Registry).running() as registry:
        registry.error = None
        pipeline = consume(db, broker, "avro", form="avro", definition="id int PRIMARY KEY, cost jsonb", mode="upsert", schema_registry=registry.url)
        wait_for_status(db, pipeline, "failing", "HTTP 401")
        registry.error = 503
        alter(db, pipeline, schema_registry_username="me", schema_registry_password_file=str(folder / "password"))
        wait_for_status(db, pipeline, "waiting", "HTTP 503")
        registry.error = None
        wait_for_messages(db, pipeline, 9)
    assert ok(db, "TABLE avro ORDER BY id") == [("1", None), ("2", '{"amount": -1.23}')]
    assert ok(db, "SELECT array_agg(position ORDER BY position) FROM orochi.pipeline_dead_letters") == [("{2,3,4,5,6}",)]
