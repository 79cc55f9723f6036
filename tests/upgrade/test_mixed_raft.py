"""Raft members of the previous release and of this one bring each other up to date with snapshots."""

import contextlib

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.rolling_upgrade import RELEASES, TIMEOUT, previous_release

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow, pytest.mark.old_release(RELEASES[0])]
#: A member takes a snapshot every 1,000 entries, and keeps 200 of those that it covers.
COMMANDS = 1300


def raft_status(server, column):
    return int(server.query(f"SELECT coalesce({column}, 0) FROM orochi.raft_node_status()")[0][0])


def restart_on(server, installation):
    server.stop()
    server.installation = installation
    server.start()


@pytest.mark.parametrize("upgraded", ["majority", "lagging"])
def test_a_lagging_member_of_the_other_release_gets_a_snapshot(installation, upgraded):
    with Cluster(previous_release(installation, RELEASES[0])) as cluster:
        first, second, lagging = cluster.start().servers
        for server in [first, second] if upgraded == "majority" else [lagging]:
            restart_on(server, installation)
        last_received = raft_status(lagging, "last_entry")
        lagging.stop()
        with contextlib.closing(cluster.connect()) as session:
            for _ in range(COMMANDS // 2):
                session.cursor().execute("SELECT orochi.pause_failover(); SELECT orochi.resume_failover()")
        for server in first, second:
            process.wait_until(lambda server=server: raft_status(server, "snapshot") > last_received + 500, TIMEOUT, "the log is purged")
        lagging.start()
        applied = raft_status(first, "applied")
        process.wait_until(lambda: raft_status(lagging, "applied") >= applied, TIMEOUT, "the member catches up")

        # Without the first server, each command needs members of both releases.
        first.stop()
        lagging.query("SELECT orochi.pause_failover()")
        second.query("SELECT orochi.resume_failover()")
        assert raft_status(lagging, "last_entry") == raft_status(second, "applied") > applied
