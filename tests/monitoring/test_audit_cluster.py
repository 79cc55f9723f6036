"""The audit log of a cluster. cluster/test_replica_sets.py checks the events of standbys and failovers."""

from contextlib import closing

import pytest

from harness import settings
from harness.audit import assert_logged, await_events, await_import, events
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.mark.slow
def test_life_of_a_cluster(installation, copies):
    cluster = Cluster(installation, scram=True)
    copies.extend(cluster.servers)
    third = cluster.start().servers[2]
    with closing(cluster.connect(1)) as first, closing(cluster.connect(2)) as second:
        assert events(second, "action, result, node, object") == [("add_node", "succeeded", "1", f"127.0.0.1:{node.port}") for node in cluster.servers[1:]]
        ok(first, "CREATE ROLE alice LOGIN PASSWORD 'alice-password'; CREATE TABLE m (id int, at date NOT NULL); ALTER TABLE m OWNER TO alice")
        ok(first, "SELECT orochi.create_distributed_table('m', 'id', 3)")
        ok(first, "SELECT orochi.create_hypertable('m', 'at', interval '1 day')")
        ok(first, "INSERT INTO m SELECT i, date '2020-01-01' + i / 50 FROM generate_series(0, 99) i")

        # Forwarded calls carry their user, and end with the distributed transaction.
        with closing(cluster.connect(user="alice")) as alice:
            ok(alice, "SELECT orochi.drop_chunks('m', older_than => date '2020-01-02')")
            for end in "ROLLBACK", "COMMIT":
                ok(alice, f"BEGIN; SELECT orochi.run_on_nodes($$SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m') c$$); {end}")
            assert events(alice, "action, details->'count'", "node = 1") == [("drop_chunks", "3")]
            for node in 2, 3:
                await_events(alice, [("alice", "rolled back"), ("alice", "succeeded")], "user_name, result", f"node = {node}")

        (shard,), = ok(first, "SELECT shard FROM orochi.shards WHERE node = 1")
        ok(first, f"SELECT orochi.move_shard('m', {shard}, 2)")
        with closing(cluster.connect(2)) as blocker:
            ok(blocker, "BEGIN; SELECT count(*) FROM m")
            ok(first, "SELECT orochi.rebalance_shards('by_shard_count', wait => false)")
            ok(first, "SELECT orochi.cancel_shard_moves()")
            await_events(first, [("succeeded",), ("cancelled",)], "result", "action = 'shard_transfer'")
        assert perform(first, "SELECT orochi.remove_node(3)").error
        for call in "undrain_node(3)", "drain_node(3)", f"update_node(3, '127.0.0.1', {third.port})", "raft_step_down()":
            ok(first, f"SELECT orochi.{call}")
        assert events(second, where="node = 1 AND action <> 'shard_transfer'")[3:] == [
            (action, "failed" if action == "remove_node" else "succeeded") for action in (
                "move_shard", "rebalance_shards", "cancel_shard_moves", "remove_node", "undrain_node", "drain_node", "update_node", "raft_step_down")]
        await_events(second, [("postgres", "succeeded")], "user_name, result", "action = 'shard_transfer' AND node = 3")
        assert_logged(second, *cluster.servers)
        before = events(first, "*")
        assert events(second, "*") == before

        reachable = events(first, "*", "node <> 3 OR action = 'shard_transfer'")
        third.crash()
        await_events(second, reachable, "*")
        assert "could not read the audit log of the primary of node 3" in second.notices[-1]

        third.start()
        ok(first, "SELECT orochi.remove_node(3)")
        third.stop()
        await_import(cluster.servers[0])
        assert events(second, "*")[:-1] == before
        assert events(second, "action, object, result")[-1] == ("remove_node", "node 3", "succeeded")
    assert not cluster.disasters()
