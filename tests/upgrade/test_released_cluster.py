"""A cluster that a released version wrote works with this library, before and after ALTER EXTENSION UPDATE."""

import hashlib

import pytest

from harness import process, release, settings
from harness.catalog import describe_extension, differences
from harness.cluster import Cluster
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
TABLES = ("tombstones", "sharded", "replicated", "cold")
VERSION = "SELECT extversion FROM pg_extension WHERE extname = 'orochi'"
RELEASED_SQL = {
    "tests/files/orochi--0.1.0.sql": "63d76274097d851a1a2767778457ef3da08119afa8c52ddb0905916e45e7b9e5",
    "tests/files/orochi--0.2.0-dev.sql": "6002f8e093096d51b97f748d841a5abad83f5c0fb3e9d6635617ab06499c4201",
    "sql/orochi--0.1.0--0.2.0-dev.sql": "a2d2546341e8239a578dfea763420f1555eb3507f0e3abf2ae06bac61563d8e7",
}


@pytest.mark.parametrize("path", RELEASED_SQL)
def test_released_sql_is_frozen(path):
    """New SQL belongs in the upgrade script of the next version."""
    assert hashlib.sha256((release.FILES.parents[1] / path).read_bytes()).hexdigest() == RELEASED_SQL[path]


def use_stored_data(session, turn):
    """Reads and changes data of every stored format."""
    for table in ("expected", *TABLES):
        ok(session, f"""UPDATE {table} SET word = word || '+' WHERE id % 50 = {turn}; DELETE FROM {table} WHERE id % 70 = {turn};
            INSERT INTO {table} VALUES (-{turn}, '202{turn}-01-01', 'new')""")
        assert ok(session, f"TABLE {table} ORDER BY id") == ok(session, "TABLE expected ORDER BY id"), table
    ok(session, f"INSERT INTO embeddings VALUES (-{turn}, '[-{turn},0,0]', '[-{turn},0,0]'); SET enable_seqscan = off")
    for column in ("graph", "lists"):
        for point, nearest in (("[100,2,1]", "100"), (f"[-{turn},0,0]", f"-{turn}")):
            query = f"SELECT id FROM embeddings ORDER BY {column} <-> '{point}' LIMIT 1"
            assert f"by_{column}" in str(ok(session, f"EXPLAIN {query}")) and ok(session, query) == [(nearest,)]
    ok(session, "RESET enable_seqscan")
    assert ok(session, "SELECT orochi.distinct_count(words), orochi.approx_percentile(0.9, ids) FROM sketches") == ok(session, "TABLE estimates")
    process.wait_until(lambda: ok(session, f"SELECT FROM ingested WHERE id = {turn}"), 60, "the pipeline continues", 0.1)
    assert ok(session, "SELECT count(*) FROM ingested") == [(str(turn),)]
    # A new shard count needs a Raft commit.
    ok(session, f"CREATE TABLE new_{turn} AS TABLE expected; SELECT orochi.create_distributed_table('new_{turn}', 'id', {turn})")
    assert ok(session, f"TABLE new_{turn} ORDER BY id") == ok(session, "TABLE expected ORDER BY id")
    for tier in ("warm", "cold"):
        ok(session, f"SELECT orochi.move_chunk_to_tier(chunk, '{tier}') FROM orochi.show_chunks('cold') chunk")


def test_upgrade_in_place(installation, copies):
    if installation.major != 15:
        pytest.skip("the data directories are PostgreSQL 15's")
    fresh = Cluster(installation, size=2)
    copies.extend(fresh.servers)
    fresh.start().servers[0].create_database("single")
    with release.restored(installation, "0.2.0-dev") as (cluster, store):
        process.wait_until(lambda: cluster.scalar("SELECT bool_and(quorum) FROM orochi.cluster_health()") == "t", 60, "the cluster has a quorum", 0.1)
        login = "SELECT result[1] FROM orochi.run_on_nodes('SELECT usename FROM pg_stat_activity WHERE pid = pg_backend_pid()')"
        process.wait_until(lambda: cluster.scalar(login) == "orochi_node", 60, "sessions log in as the cluster role", 0.1)
        sessions = [cluster.servers[0].connect(database) for database in release.DATABASES]
        for turn, version in ((2, "0.2.0-dev"), (3, fresh.scalar(VERSION))):
            store.put(f"in/{turn}.json", f'{{"id": {turn}}}\n')
            assert cluster.scalar(VERSION, node=2) == version
            for session in sessions:
                assert ok(session, VERSION) == [(version,)]
                use_stored_data(session, turn)
                ok(session, "ALTER EXTENSION orochi UPDATE")
            cluster.query("ALTER EXTENSION orochi UPDATE", node=2)
            assert cluster.query("TABLE sharded ORDER BY id", node=2) == cluster.query("TABLE expected ORDER BY id")
        for node, database in ((0, "postgres"), (1, "postgres"), (0, "single")):
            assert not differences(*(describe_extension(each.servers[node].connect(database)) for each in (cluster, fresh)))
