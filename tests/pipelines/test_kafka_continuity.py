"""Kafka: truncated logs compared with compacted and expired ones, the group's offsets, and several topics."""

import json

import pytest

from harness import process, settings
from harness.broker import MockCluster
from harness.kafka_log import COMMIT, COMPACTED, LogBroker
from harness.pipeline_sources import id_lines, pipe, stop, wait_for_ids, wait_for_status
from harness.pipelines import alter, create, wait_for
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

POSITION = "SELECT position FROM orochi.pipeline_checkpoints(1)"


def entries(epoch, *values):
    return [(epoch, json.dumps({"id": value}) if isinstance(value, int) else value) for value in values]


#: Its last message is at offset 2, and its checkpoint at 5.
OLD = entries(0, 1, 2, 3, COMMIT, COMMIT)
#: The log of a new leader, and the IDs that it adds.
TRUNCATED = {
    "marker": (OLD[:1] + entries(1, 4, COMMIT, COMMIT, COMMIT, 5), [4, 5]),
    "only_markers": (OLD[:1] + entries(1, 4, COMMIT, COMMIT, COMMIT), [4]),
    "compacted": (OLD[:1] + entries(1, 4, COMPACTED, COMPACTED, COMPACTED, 5), [4, 5]),
    "equal_value": (OLD[:1] + entries(1, 4, 3, COMMIT, COMMIT, 5), [3, 4, 5]),
    "after_the_message": (OLD[:3] + entries(1, 4, COMMIT, 5), [4, 5]),
}


def load_old_log(db, broker, **options):
    pipe(db, "t", "kafka", brokers=broker.address, topic="t", **options)
    wait_for(db, POSITION, [("5",)])


@pytest.mark.slow(unless="marker-stopped")
@pytest.mark.parametrize("state", ["running", "stopped"])
@pytest.mark.parametrize("case", TRUNCATED)
def test_truncation(db, case, state):
    log, added = TRUNCATED[case]
    with LogBroker(OLD).running() as broker:
        load_old_log(db, broker)
        if state == "stopped":
            stop(db, 1)
        broker.log = log
        ok(db, "SELECT orochi.start_pipeline(1)")
        wait_for_status(db, 1, "failing", "truncated after a leader change")
        assert ok(db, POSITION) == [("5",)]
        alter(db, 1, on_loss="skip")
        wait_for_ids(db, "t", *sorted([1, 2, 3, *added]))
        stop(db, 1)


def skip_old_log(db, broker, how):
    """Gets to the end of the log without a message to compare."""
    if how == "latest":
        load_old_log(db, broker, start_from="latest")
    else:
        load_old_log(db, broker)
        ok(db, "SELECT orochi.seek_pipeline(1, 't/0', 5); TRUNCATE t")
        wait_for(db, "SELECT mark ~ '^:' FROM orochi_internal.pipeline_checkpoint", [("t",)])


@pytest.mark.slow
@pytest.mark.parametrize(("how", "state"), [("latest", "running"), ("latest", "stopped"), ("seek", "stopped")])
@pytest.mark.parametrize("added", [[4], [4, 5, 6, 7], [4, 5, 6, 7, 8]], ids=["shorter", "as long", "longer"])
def test_truncation_before_the_first_message(db, added, how, state):
    with LogBroker(OLD).running() as broker:
        skip_old_log(db, broker, how)
        if state == "stopped":
            stop(db, 1)
        broker.log = OLD[:1] + entries(1, *added)
        ok(db, "SELECT orochi.start_pipeline(1)")
        wait_for_status(db, 1, "failing", "truncated after a leader change")
        assert ok(db, "TABLE t") == []
        alter(db, 1, on_loss="skip")
        wait_for_ids(db, "t", *added)
        stop(db, 1)


@pytest.mark.slow
def test_leader_changes_before_the_first_message(db):
    """Without a truncation, it continues. So does a seek to messages of earlier leaders."""
    with LogBroker(OLD).running() as broker:
        skip_old_log(db, broker, "latest")
        broker.log = OLD + entries(1, COMMIT)
        wait_for(db, POSITION, [("6",)])
        stop(db, 1)
        broker.log = broker.log + entries(2, 4)
        ok(db, "SELECT orochi.start_pipeline(1)")
        wait_for_ids(db, "t", 4)
        ok(db, "SELECT orochi.seek_pipeline(1, 't/0', 1)")
        wait_for_ids(db, "t", 2, 3, 4, 4)
        stop(db, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("start", "tail"), [(0, [4]), (0, [COMMIT]), (3, [4]), (5, [4])])
def test_last_message_is_gone_without_truncation(db, start, tail):
    """Compaction or retention has removed it, and there is a new leader."""
    with LogBroker(OLD).running() as broker:
        load_old_log(db, broker)
        stop(db, 1)
        broker.log, broker.start = entries(0, 1, 2, COMPACTED, COMMIT, COMMIT) + entries(1, *tail), start
        ok(db, "SELECT orochi.start_pipeline(1)")
        wait_for(db, POSITION, [("6",)])
        broker.log += entries(1, 5)
        wait_for_ids(db, "t", 1, 2, 3, *[number for number in tail if number is not COMMIT], 5)
        stop(db, 1)


@pytest.mark.slow
def test_forbidden_group_does_not_hold_up_loading(db, server):
    """The offsets are written once that is allowed."""
    broker = LogBroker(OLD)
    broker.allows_groups = False
    with broker.running():
        load_old_log(db, broker)
    wait_for_status(db, 1, "waiting")
    broker.log = OLD + entries(0, 4)
    with broker.running():
        wait_for_ids(db, "t", 1, 2, 3, 4)
        process.wait_until(lambda: 'could not write the offsets of group "orochi-t"' in server.log_text(), 60, "the failure is logged")
        broker.allows_groups = True
        process.wait_until(lambda: broker.committed[-1:] == [6], 60, "the offset is written")
        stop(db, 1)


@pytest.mark.slow
def test_without_group_offsets(db):
    with LogBroker(OLD).running() as broker:
        load_old_log(db, broker, commit_offsets=False)
        broker.log = OLD + entries(0, 4)
        wait_for_ids(db, "t", 1, 2, 3, 4)
        stop(db, 1)
        assert not broker.committed


@pytest.mark.slow
def test_connecting_needs_a_grant(db):
    """Neither a new pipeline, nor a restored one, nor one whose owner has lost the role reaches the broker."""
    (role,), = ok(db, "SELECT coalesce(to_regrole('pg_create_subscription'), 'pg_read_server_files')")
    ok(db, "CREATE ROLE inserter LOGIN; CREATE TABLE t (id int); GRANT INSERT ON t TO inserter")
    with LogBroker(OLD).running() as broker:
        try:
            ok(db, "SET ROLE inserter")
            assert perform(db, "SELECT orochi.create_pipeline('p', 'kafka', 't', 'json', '{}')").error[0] == "42501"
            ok(db, f"RESET ROLE; GRANT {role} TO inserter; SET ROLE inserter")
            create(db, "kafka", "t", brokers=broker.address, topic="t")
            dumped, = ok(db, "SELECT orochi_internal.pipelines_to_dump()")
            ok(db, f"SELECT orochi.drop_pipeline(1); RESET ROLE; REVOKE {role} FROM inserter; SET ROLE inserter")
            ok(db, "SELECT orochi_internal.restore_pipeline(%s)", dumped)
            ok(db, "SELECT orochi.start_pipeline(1); RESET ROLE")
            wait_for_status(db, 1, "failing", "permission denied to connect")
            assert perform(db, "SELECT orochi.preview_pipeline(1)").error[0] == "42501"
            assert not broker.requests
            ok(db, f"GRANT {role} TO inserter")
            wait_for_ids(db, "t", 1, 2, 3)
            ok(db, f"REVOKE {role} FROM inserter")
            wait_for_status(db, 1, "failing", "permission denied to connect")
        finally:
            perform(db, "RESET ROLE; DROP OWNED BY inserter; DROP ROLE inserter")


@pytest.fixture(name="mock")
def mock_cluster(db):
    mock = MockCluster()
    for topic in (b"a", b"b", b"c"):
        mock.call("topic_create", topic, 1, 1)
    yield mock
    ok(db, "SELECT orochi.drop_pipeline(pipeline_id) FROM orochi.pipelines")
    mock.destroy()


def test_several_topics(db, mock):
    """A topic keeps its checkpoints when others are added, and while it is not listed. A forbidden one blocks no other."""
    for topic, number in ("a", 1), ("b", 2), ("c", 3):
        mock.produce(topic, [id_lines(number), "bad"])
    pipe(db, "t", "kafka", brokers=mock.address, topic="a")
    wait_for_ids(db, "t", 1)
    mock.call("topic_set_error", b"c", mock.kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED)
    mock.produce("a", [id_lines(4)])
    wait_for_ids(db, "t", 1, 4)
    alter(db, 1, topic=["c", "b"])
    wait_for_ids(db, "t", 1, 2, 4)
    wait_for_status(db, 1, "failing", 'topic "c"')
    mock.produce("a", [id_lines(5)])
    mock.call("topic_set_error", b"c", 0)
    wait_for_ids(db, "t", 1, 2, 3, 4)
    alter(db, 1, topic="a, b, c, a")
    wait_for_ids(db, "t", 1, 2, 3, 4, 5)
    assert ok(db, "SELECT source, position FROM orochi.pipeline_dead_letters ORDER BY 1") == [("a/0", "1"), ("b/0", "1"), ("c/0", "1")]
    wait_for(db, "SELECT source, position, lag FROM orochi.pipeline_lag(1)", [("a/0", "4", "0"), ("b/0", "2", "0"), ("c/0", "2", "0")])


@pytest.mark.slow
def test_topics_are_created_recreated_and_dumped(server, database, db, broker):
    broker.create_topic("first", 2)
    broker.produce("first", [id_lines(1)], 1)
    pipe(db, "t", "kafka", brokers=broker.address, topic=["first", "second"], on_loss="skip")
    wait_for_ids(db, "t", 1)
    for number in (2, 3):
        wait_for_status(db, 1, "waiting", 'topic "second" does not exist')
        broker.create_topic("second")
        broker.produce("second", [id_lines(number)])
        wait_for_ids(db, "t", *range(1, number + 1))
        if number == 2:
            broker.delete_topic("second")
    dump = server.run("pg_dump", "-d", server.dsn(database)).stdout
    stop(db, 1)
    broker.produce("first", [id_lines(4)], 0)
    broker.produce("second", [id_lines(5)])
    server.query("CREATE DATABASE topics TEMPLATE template0")
    try:
        server.psql(dump, "topics")
        copy = server.connect("topics")
        ok(copy, "SELECT orochi.resume_pipeline(1)")
        wait_for_ids(copy, "t", 1, 2, 3, 4, 5)
        copy.close()
    finally:
        server.query("DROP DATABASE topics WITH (FORCE)")


@pytest.mark.slow
def test_several_topics_exactly_once(db, mock):
    """The worker is terminated while all topics have new messages at the same offsets."""
    pipe(db, "t", "kafka", definition="id int, source text", brokers=mock.address, topic=["a", "b", "c"], mapping={"source": "_source"})
    for first in range(0, 8000, 2000):
        for topic in "abc":
            mock.produce(topic, id_lines(*range(first, first + 2000)).splitlines())
        wait_for(db, f"SELECT count(*) > {3 * first} FROM t", [("t",)])
        ok(db, "SELECT pg_terminate_backend(pid) FROM orochi.pipelines")
    counts = "SELECT source, count(*), count(DISTINCT id) FROM t GROUP BY 1 ORDER BY 1"
    wait_for(db, counts, [(f"{topic}/0", "8000", "8000") for topic in "abc"])
