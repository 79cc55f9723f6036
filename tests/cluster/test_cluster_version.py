"""Protocol ranges, the cluster version and finalize_upgrade()."""

import json
from contextlib import closing

import pytest

from harness import audit, process, settings
from harness.machines import CONFIG, create_standby
from harness.server import Server
from harness.session import perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

VERSION = "SELECT orochi.cluster_version()"
FINALIZE = "SELECT orochi.finalize_upgrade()"


def attempt(server, sql):
    with closing(server.connect()) as session:
        return perform(session, sql)


def label_extension(server, version=None):
    """Only the recorded version matters to the checks."""
    server.query("UPDATE pg_extension SET extversion = coalesce(%s, orochi.version()) WHERE extname = 'orochi'", (version,))


def heartbeat(server, **fields):
    """Member 1's reply to member 2."""
    name = json.loads((server.data / "orochi_cluster/member.json").read_text())["cluster"]
    message = json.dumps({"cluster": name, "from": 2, "to": 1, "request": "Beat", **fields})
    return json.loads(server.scalar("SELECT convert_from(orochi_internal.cluster_message(convert_to(%s, 'UTF8')), 'UTF8')", (message,)))


def test_new_clusters_are_current(cluster):
    assert {server.scalar(sql) for server in cluster.servers for sql in (VERSION, FINALIZE)} == {"5"}
    first = cluster.servers[0]
    assert heartbeat(first, protocol={"min": 2, "max": 9})["Beat"]["protocol"] == {"min": 1, "max": 5}
    end = {"node": 1, "epoch": 0}
    for fields, text in ({}, "protocol version 1,"), ({"protocol": {"min": 8, "max": 9}}, "protocol versions 8 to 9,"):
        assert text in heartbeat(first, **fields)["Misdirected"]
        handshake = json.dumps({"Identify": {"cluster": "", "map_version": 1, "coordinator": end, "participant": end, **fields}})
        refusal = attempt(first, f"SET orochi.coordinator TO E'{handshake}'")
        assert refusal.error[0] == "08004" and text in refusal.detail


@pytest.mark.slow
def test_finalizing_needs_every_member(installation, copies):
    copies.extend(Server(installation, {**CONFIG, "orochi.machine": name, "orochi.failover_timeout": "1h"}, name=name) for name in "abcd")
    primary, standby, witness, candidate = copies
    for server in (primary, witness, candidate):
        server.init().start().query("CREATE EXTENSION orochi")
        assert server.scalar(FINALIZE) == "5"
        label_extension(server, "0.3.0")
    primary.query("SELECT orochi.add_witness('127.0.0.1', %s)", (witness.port,))
    create_standby(primary, standby).start()
    process.wait_until(lambda: primary.scalar("SELECT bool_and(failover_safe) FROM orochi.replication_status()") == "t", 90, "the standby is in sync", 0.1)
    assert "Beat" in heartbeat(primary)
    assert not any(b"cluster_version" in (primary.data / "orochi_cluster" / name).read_bytes() for name in ("raft.redb", "map.json", "peers.json"))

    def check_refusal(culprit, text, sql=FINALIZE):
        refusal = attempt(primary, sql)
        assert refusal.error[0] == "55000" and f":{culprit.port}" in refusal.detail and text in refusal.detail

    standby.query("SELECT pg_wal_replay_pause()")
    for server in (primary, witness):
        check_refusal(server, "too old")
        label_extension(server)
    check_refusal(standby, "too old")
    standby.query("SELECT pg_wal_replay_resume()")
    witness.stop()
    check_refusal(witness, "Could not check witness")
    witness.start()
    assert attempt(primary, f"BEGIN; {FINALIZE}").error[0] == "25001"
    assert attempt(primary, f"GRANT EXECUTE ON FUNCTION orochi.finalize_upgrade TO pg_monitor; SET ROLE pg_monitor; {FINALIZE}").error[0] == "42501"
    assert "older than 3" in attempt(primary, "SELECT orochi.split_shards('pg_class', 2)").detail
    members = primary, standby, witness
    assert {server.scalar(VERSION) for server in members} == {"1"}

    assert primary.scalar(FINALIZE) == "5"
    witness.restart()
    process.wait_until(lambda: {server.scalar(VERSION) for server in members} == {"5"}, 90, "all members have the version", 0.1)
    assert witness.scalar("SELECT member FROM orochi.raft_node_status()") == "2"
    with closing(primary.connect()) as session:
        audit.await_events(session, [("finalize_upgrade",)], "action", "result = 'succeeded' AND details->>'from' = '1'")
    for function in ("add_node", "add_witness"):
        check_refusal(candidate, "too old", f"SELECT orochi.{function}('127.0.0.1', {candidate.port})")


@pytest.mark.slow
def test_rows_move_by_ordinary_copy_at_version_1(installation, copies):
    copies.extend(Server(installation, {**CONFIG, "log_statement": "mod"}, name=name) for name in "ab")
    first, second = copies
    for server in copies:
        server.init().start().query("CREATE EXTENSION orochi")
        label_extension(server, "0.3.0")
    first.query("""CREATE TABLE r (k int, g int GENERATED ALWAYS AS (k * 2) STORED); CREATE TABLE t (LIKE r INCLUDING ALL);
        INSERT INTO r VALUES (1); INSERT INTO t VALUES (2); SELECT orochi.create_reference_table('r'), orochi.create_distributed_table('t', 'k', 1)""")
    first.query("SELECT orochi.add_node('127.0.0.1', %s)", (second.port,))
    first.query("SELECT orochi.move_shard('t', 0, 2)")
    assert second.query("SELECT orochi.cluster_version(), r.g, t.g FROM r, t") == [("1", "2", "4")]
    assert "(k) FROM STDIN" in second.log_text() and "orochi_stored_columns" not in second.log_text()
