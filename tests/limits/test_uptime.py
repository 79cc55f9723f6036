"""What a cluster consumes over time without doing work, and single-user mode for repairs."""

import time
from contextlib import closing

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
FAILING = (
    "SELECT sum(1 / v) FROM sharded",
    "SELECT sum(1 / v) FROM facts",
    "INSERT INTO facts VALUES (1, 0)",
    "SELECT orochi.create_hypertable('facts', 'missing')",
    *(f"INSERT INTO sharded VALUES ({key}, 0)" for key in (1, 2, 3)),
)


@pytest.fixture(scope="module")
def nodes(installation):
    with Cluster(installation, size=2, config={"autovacuum": "off"}) as cluster:
        cluster.start().query("""CREATE TABLE sharded (k int PRIMARY KEY, v int); CREATE TABLE facts (LIKE sharded INCLUDING ALL) USING columnar;
            SELECT orochi.create_distributed_table('sharded', 'k', 2);
            INSERT INTO sharded SELECT generate_series(1, 9), 0; INSERT INTO facts SELECT generate_series(1, 9), 0""")
        yield cluster


@pytest.mark.slow
def test_idle_nodes_use_no_transaction_ids(nodes):
    def used():
        return [server.scalar("SELECT age('3'::xid)") for server in nodes.servers]

    def is_quiet():
        before = used()
        time.sleep(settings.size(5, 130))
        return used() == before

    process.wait_until(is_quiet, settings.size(60, 400), "a period without transaction IDs")


def test_failed_statements_leak_no_memory(nodes):
    rounds = 100
    with closing(nodes.connect()) as session:
        def used_after_failures():
            for statement in FAILING * rounds:
                assert perform(session, statement).error
            return int(ok(session, "SELECT used_bytes FROM pg_backend_memory_contexts WHERE name = 'TopMemoryContext'")[0][0])

        before = used_after_failures()
        assert used_after_failures() - before < 32 * rounds


def test_single_user_mode(nodes):
    server = nodes.servers[1]
    server.stop()
    try:
        result = server.run("postgres", "--single", "-D", server.data, "postgres", stdin="VACUUM\nSELECT 6 * 7\n")
    finally:
        server.start()
    assert result.returncode == 0 and '"42"' in result.stdout and "ERROR" not in result.stderr
