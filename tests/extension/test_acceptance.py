"""What Orochi promises, from its first statement to the last: on one server, and on three that are one database."""

import json
import random

import pytest

from harness import process, settings
from harness.broker import Broker
from harness.cluster import Cluster
from harness.objects import ObjectServer
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
#: Seconds in which a cluster has another leader, and health() knows of a fault.
PROMPT = 10


@pytest.fixture(name="broker")
def kafka():
    broker = Broker()
    try:
        yield broker.start()
    finally:
        broker.destroy()


@pytest.fixture(name="objects")
def object_store():
    server = ObjectServer()
    try:
        yield server.start()
    finally:
        server.destroy()


@pytest.fixture(name="servers", params=[1, 3], ids=["one", "three"])
def one_or_three(installation, objects, request):
    cluster = Cluster(installation, size=request.param, config=objects.settings())
    try:
        yield cluster.start()
        assert not cluster.disasters()
    finally:
        cluster.destroy()


def test_all_parts(servers, broker):
    """Each part answers to its main statements, and the cluster outlives its leader."""
    session = servers.connect()
    pipelines(session, broker)
    health(session, len(servers.servers))
    distributed_tables(session)
    tiers(session)
    vectors_and_aggregates(session)
    session.close()
    if len(servers.servers) > 1:
        leader_dies(servers)


def pipelines(session, broker):
    broker.create_topic("ids", 2)
    broker.produce("ids", [json.dumps({"id": number}).encode() for number in range(1000)])
    ok(session, "CREATE TABLE t (id int)")
    options = json.dumps({"brokers": broker.address, "topic": "ids"})
    assert ok(session, "SELECT pipeline_id FROM orochi.create_pipeline('test', 'kafka', 't'::regclass, 'json', %s::jsonb)", (options,)) == [("1",)]
    ok(session, "SELECT orochi.start_pipeline(1)")
    process.wait_until(lambda: ok(session, "SELECT count(*) FROM t") == [("1000",)], 60, "all messages are there", 0.2)
    ok(session, "SELECT orochi.pause_pipeline(1)")
    ok(session, "SELECT orochi.resume_pipeline(1)")
    broker.produce("ids", [b'{"id": 1000}'])
    process.wait_until(lambda: ok(session, "SELECT count(*) FROM t") == [("1001",)], 60, "the next message is there", 0.2)
    ok(session, "SELECT orochi.stop_pipeline(1)")
    assert ok(session, "SELECT count(*), count(DISTINCT id), sum(id) FROM t") == [("1001", "1001", "500500")]


def health(session, nodes):
    members = ok(session, "SELECT role, quorum FROM orochi.cluster_health()")
    assert sorted(members) == [("follower", "t")] * (nodes - 1) + [("leader", "t")]
    assert len(ok(session, "SELECT * FROM orochi.raft_node_status()")) >= 1


def distributed_tables(session):
    ok(session, "CREATE TABLE orders (id int, customer_id int)")
    ok(session, "SELECT orochi.create_distributed_table('orders', 'customer_id', 8)")
    ok(session, "INSERT INTO orders SELECT 1, i FROM generate_series(1, 1000) i")
    assert ok(session, "SELECT COUNT(*), round(AVG(customer_id), 1) FROM orders") == [("1000", "500.5")]
    assert len(ok(session, "SELECT * FROM orochi.shard_status('orders')")) == 8


def tiers(session):
    ok(session, "CREATE TABLE readings (at timestamptz NOT NULL, value int)")
    ok(session, "SELECT orochi.create_hypertable('readings', 'at', INTERVAL '1 day')")
    ok(session, "INSERT INTO readings SELECT '2025-01-01'::timestamptz + i * interval '1 minute', i FROM generate_series(0, 4319) i")
    before = ok(session, "SELECT count(*), sum(value), max(at) FROM readings")
    ok(session, "SELECT orochi.move_chunk_to_tier(chunk, 'cold') FROM orochi.show_chunks('readings') chunk")
    assert set(ok(session, "SELECT tier FROM orochi.tier_status('readings')")) == {("cold",)}
    assert ok(session, "SELECT count(*), sum(value), max(at) FROM readings") == before


def vectors_and_aggregates(session):
    numbers = random.Random(settings.SEED)
    ok(session, "CREATE TABLE items (id int PRIMARY KEY, embedding vector(3))")
    for number in range(100):
        ok(session, "INSERT INTO items VALUES (%s, %s)", (number, str([numbers.random() for _ in range(3)])))
    nearest = "SELECT id FROM items ORDER BY embedding <-> '[0.5,0.5,0.5]' LIMIT 1"
    exact = ok(session, nearest)
    ok(session, "SELECT orochi.create_vector_index('items', 'embedding', 3)")
    ok(session, "SET enable_seqscan = off")
    assert ok(session, nearest) == exact
    ok(session, "RESET enable_seqscan")
    (distinct, median), = ok(session, "SELECT orochi.approx_count_distinct(customer_id), orochi.approx_median(customer_id) FROM orders")
    assert abs(int(distinct) - 1000) <= 30 and abs(float(median) - 500.5) <= 10


def leader_dies(servers):
    """Another node leads, what lies on the others still answers, and the dead node comes back as a follower with all that it has."""
    roles = dict(servers.query("SELECT node, role FROM orochi.cluster_health()"))
    first = int(next(node for node, role in roles.items() if role == "leader"))
    other = next(node for node in range(1, len(servers.servers) + 1) if node != first)
    servers.servers[first - 1].crash()

    def leader():
        members = servers.query("SELECT node FROM orochi.cluster_health() WHERE role = 'leader'", node=other)
        return members and int(members[0][0]) != first
    process.wait_until(leader, PROMPT * settings.size(3, 1), "another node leads", 0.2)
    session = servers.connect(other)
    outcomes = [perform(session, f"SELECT id FROM orders WHERE customer_id = {customer}") for customer in range(1, 51)]
    session.close()
    answered = [outcome for outcome in outcomes if not outcome.error]
    assert len(answered) >= 10 and all(outcome.rows == [("1",)] for outcome in answered)
    assert {outcome.error[0] for outcome in outcomes if outcome.error} == {"08006"}
    servers.servers[first - 1].start()
    process.wait_until(lambda: ("follower", "t") in servers.query("SELECT role, reachable FROM orochi.cluster_health() WHERE node = %s", (first,), other),
                       60, "the dead node is back as a follower", 0.2)
    assert servers.query("SELECT COUNT(*), round(AVG(customer_id), 1) FROM orders", node=first) == [("1000", "500.5")]
