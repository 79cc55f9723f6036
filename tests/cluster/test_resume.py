"""Restored, copied, upgraded and relocated nodes rejoin their cluster, and no copy passes for its original."""

import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.server import Server
from harness.session import perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TIMEOUT = 90
RESUME = "SELECT orochi.resume_node()"


@pytest.fixture(name="make_cluster")
def cluster_factory(installation):
    made = []

    def make(size):
        made.append(cluster := Cluster(installation, size))
        cluster.start().servers[0].psql("""
            CREATE TABLE t (id int PRIMARY KEY, v int); SELECT orochi.create_distributed_table('t', 'id', 6);
            CREATE TABLE kinds (id int PRIMARY KEY); SELECT orochi.create_reference_table('kinds');
            INSERT INTO t SELECT i, 0 FROM generate_series(1, 300) i""")
        return cluster

    yield make
    problems = [problem for cluster in made for problem in cluster.disasters()]
    for cluster in made:
        cluster.destroy()
    assert not problems


def attempt(server, sql):
    with closing(server.connect()) as session:
        return perform(session, sql)


def assert_whole(servers):
    """Every server writes to all shards, and its cluster is healthy."""
    problems = "SELECT detail FROM orochi.health() WHERE \"check\" IN ('cluster', 'replication') AND status <> 'ok'"
    for server in servers:
        process.wait_until(lambda server=server: not server.query(problems), TIMEOUT, f"{server.name} is healthy", 0.1)
    for server in servers:
        assert attempt(server, "UPDATE t SET v = v + 1").status == "UPDATE 300"
        assert server.query("SELECT count(DISTINCT id), count(DISTINCT v) FROM t") == [("300", "1")]


@pytest.mark.slow
def test_one_node_from_its_backup(make_cluster, copies):
    first, second, third = make_cluster(3).servers
    third.query("CREATE TABLE local AS SELECT 1")
    copies.append(copy := third.backup("copy"))
    first.query("INSERT INTO kinds VALUES (1)")
    copy.start()
    assert attempt(copy, "TABLE t").error[0] == "55000"
    assert "resume_node" in copy.scalar("SELECT hint FROM orochi.health() WHERE \"check\" = 'cluster'")
    assert f"Node 3 is running at 127.0.0.1:{third.port}" in attempt(copy, RESUME).detail

    third.crash()
    outcome = attempt(copy, RESUME)
    assert outcome.rows == [("node 3 is active",)] and "has lost any transaction" in str(outcome.notices)
    assert copy.query("TABLE kinds") == [("1",)]
    assert_whole([first, second, copy])
    assert copy.scalar(RESUME) == "node 3 is active"
    assert first.query("SELECT epoch, port FROM orochi.replication_status() WHERE node = 3") == [("1", str(copy.port))]

    third.start()
    process.wait_until(lambda: attempt(third, "TABLE local").error, TIMEOUT, "the replaced original closes")
    assert attempt(third, "TABLE t").error[0] == attempt(third, "CREATE TABLE more ()").error[0] == "55000"
    first.crash()
    assert attempt(second, f"SELECT orochi.update_node(3, 'localhost', {copy.port})").error is None
    process.wait_until(lambda: copy.query("SELECT FROM orochi.nodes WHERE host = 'localhost'"), TIMEOUT, "the copy's vote makes a quorum")


def test_one_of_two_nodes_restored_in_place(make_cluster, copies):
    """The files keep their inodes, and the survivor has no quorum."""
    first, second = make_cluster(2).servers
    copies.append(backup := first.backup("backup"))
    first.stop()
    for path in (first.data / "orochi_cluster").iterdir():
        saved = backup.data / "orochi_cluster" / path.name
        if saved.exists():
            path.write_bytes(saved.read_bytes())
        else:
            path.unlink()
    first.start()
    assert attempt(first, "TABLE t").error[0] == "55000"
    assert first.scalar(RESUME) == "node 1 is active"
    assert_whole([first, second])


@pytest.mark.slow
def test_trial_restore_beside_the_original(make_cluster, copies):
    originals = make_cluster(2).servers
    copies.extend(server.backup(f"trial_{server.name}").start() for server in originals)
    shutil.rmtree(copies[1].data / "orochi_cluster")
    for copy, expected in zip(copies, ["waiting for resume_node() on node 2", "node 2 is active"], strict=True):
        for node, other in enumerate(copies, 1):
            copy.query("SELECT orochi.update_node(%s, '127.0.0.1', %s)", (node, other.port))
        assert copy.scalar(RESUME) == expected
    assert_whole(copies)
    assert originals[0].scalar("SELECT max(v) FROM t") == "0"
    copies[0].query("SELECT orochi.update_node(2, '127.0.0.1', %s)", (originals[1].port,))
    refused = "SELECT FROM orochi.cluster_health() WHERE detail LIKE '%another cluster%'"
    process.wait_until(lambda: copies[0].query(refused), TIMEOUT, "the original refuses the copy", 0.2)
    attempt(copies[0], "DELETE FROM t")
    assert_whole(originals)


@pytest.mark.slow
def test_cold_copies_resume_concurrently(make_cluster, installation, copies):
    servers = make_cluster(3).servers
    for server in servers:
        server.stop()
        subprocess.run(["cp", "-a", server.data.rename(server.root / "old"), server.data], check=True)
    with ThreadPoolExecutor() as pool:
        assert any("is active" in result for result in list(pool.map(lambda server: server.scalar(RESUME), [server.start() for server in servers])))
    assert_whole(servers)
    copies.append(new := Server(installation, servers[0].config, name="new").init().start())
    new.query("CREATE EXTENSION orochi")
    assert attempt(new, RESUME).error[0] == "55000"
    assert servers[1].scalar("SELECT orochi.add_node('127.0.0.1', %s)", (new.port,)) == "4"
    assert_whole([new])


@pytest.mark.slow
def test_all_addresses_change(make_cluster):
    """One server is told, without a quorum, and first of a wrong address."""
    servers = make_cluster(3).servers
    for server in servers:
        server.stop()
    for server, port in zip(servers, [servers[1].port, servers[2].port, servers[0].port], strict=True):
        server.port = port
        server.start()
    assert attempt(servers[1], "TABLE t").error
    for node, server in [(1, servers[2]), *enumerate(servers, 1)]:
        servers[1].query("SELECT orochi.update_node(%s, '127.0.0.1', %s)", (node, server.port))
    ports = [(str(server.port),) for server in servers]
    process.wait_until(lambda: all(it.query("SELECT port FROM orochi.nodes ORDER BY node") == ports for it in servers), TIMEOUT, "all know the addresses")
    assert_whole(servers)
    assert attempt(servers[0], "SELECT orochi.update_node(9, '127.0.0.1', 1)").error[0] == "42704"
