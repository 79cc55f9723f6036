"""Temporary uses of a hook leave its other uses in place."""

from contextlib import closing

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform


@pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
def test_guard_that_starts_during_reindex_survives_it(installation):
    cluster = Cluster(installation, size=2)
    try:
        for server in cluster.servers:
            server.init().start().query("CREATE EXTENSION orochi")
        with closing(cluster.connect(2)) as session:
            ok(session, "CREATE TABLE drafts (id int PRIMARY KEY); PREPARE echo (bool) AS SELECT $1")
            cluster.query("SELECT orochi.add_node('127.0.0.1', %s)", (cluster.servers[1].port,))
            ok(session, "REINDEX TABLE CONCURRENTLY drafts")
            assert perform(session, "EXECUTE echo (pg_try_advisory_lock(5))").error[0] == "0A000"
        assert not cluster.disasters()
    finally:
        cluster.destroy()
