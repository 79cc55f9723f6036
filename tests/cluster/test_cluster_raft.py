"""The consensus of the nodes on real servers: joining, losing each node in turn, and what is refused."""

import json
import signal
import statistics
import time

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.session import perform

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]

#: An election takes seconds; a machine with other work to do gets more.
PATIENCE = 60


def nodes(server):
    """What a server takes for its cluster."""
    return server.query("SELECT node, host, port FROM orochi.nodes ORDER BY node")


def health(server):
    """The findings about the cluster that are not ok."""
    return server.query("SELECT object, status, detail FROM orochi.health() WHERE \"check\" = 'cluster' AND status <> 'ok'")


def leader(servers):
    """The server that all of these take for the leader, if they agree on one of them."""
    found = {server.scalar("SELECT max(leader) FILTER (WHERE reachable) FROM orochi.cluster_health()") for server in servers}
    here = {server.scalar("SELECT node FROM orochi.nodes WHERE is_here"): server for server in servers}
    return here.get(found.pop()) if len(found) == 1 else None


def place(server, group):
    """Has the cluster place a group of shards, as a session does that distributes a table; whether that was confirmed."""
    command = {"CreateShards": {"group": group, "shards": 4}}
    # cluster_message itself times out after 5 s.
    message = {"cluster": "", "from": 0, "to": 0, "request": {"Propose": {"command": command, "within": 4000}}}
    reply = server.scalar("SELECT convert_from(orochi_internal.cluster_message(convert_to(%s, 'UTF8')), 'UTF8')", (json.dumps(message),))
    return json.loads(reply).get("Applied", {}).get("outcome") == "Done"


def agreed(server):
    """The map that a server's backends have, but for which node they are."""
    content = json.loads((server.data / "orochi_cluster" / "map.json").read_text())
    return {key: value for key, value in content.items() if key not in ("me", "inode")}


def agree(servers):
    """Waits until servers have the same leader among them, and returns it."""
    return process.wait_until(lambda: leader(servers), PATIENCE, "the nodes agree on a leader", 0.2)


@pytest.fixture(name="cluster", scope="module")
def breakable_cluster(installation):
    """Three servers that are one cluster, of which the last test leaves ruins."""
    made = Cluster(installation)
    try:
        yield made.start()
        assert not made.disasters()
    finally:
        made.destroy()


def test_a_server_alone(make_server):
    """It leads a cluster of one, without a process or a file for it."""
    server = make_server(name="alone")
    server.query("CREATE EXTENSION orochi")
    assert server.query("SELECT node, role, leader, quorum, reachable FROM orochi.cluster_health()") == [("1", "leader", "1", "t", "t")]
    assert server.query("SELECT node, is_here FROM orochi.nodes") == [("1", "t")]
    assert not health(server)
    session = server.connect()
    assert perform(session, "SELECT orochi.raft_step_down()").error[0] == "55000"
    session.close()
    assert not (server.data / "orochi_cluster").exists()
    assert not [title for title in server.processes().values() if "orochi cluster" in title]


@pytest.mark.slow
def test_what_cannot_join(make_server):
    """Each refusal says why, and leaves both servers as they were."""
    first, other = make_server(name="first"), make_server(name="other")
    first.query("CREATE EXTENSION orochi")
    session = first.connect()

    def add(host, port):
        outcome = perform(session, "SELECT orochi.add_node(%s, %s)", (host, port))
        return outcome.error[0], f"{outcome.error[2]} {outcome.detail}"

    assert add("127.0.0.1", other.port) == (
        "55000", f"could not add the server at 127.0.0.1:{other.port} Extension \"orochi\" is not installed in its database \"postgres\".")
    code, text = add("127.0.0.1", first.port)
    assert code == "55000" and "The address refers to this server" in text
    assert add("127.0.0.1", process.free_port())[0] == "08006"
    assert add("a,b", 5432)[0] == add("127.0.0.1", 0)[0] == "22023"
    perform(session, "CREATE ROLE plain")
    perform(session, "SET ROLE plain")
    assert add("127.0.0.1", other.port)[0] == "42501"
    session.close()
    assert not any((server.data / "orochi_cluster").exists() for server in (first, other))


@pytest.mark.slow
def test_tables_before_the_cluster(installation):
    """Tables that were distributed on a server alone belong to its cluster: every node reads and writes them, and a node that holds nothing can go."""
    made = Cluster(installation)
    try:
        first, second, third = made.servers
        for server in made.servers:
            server.init().start()
            server.query("CREATE EXTENSION orochi")
        first.psql("""CREATE TABLE old (id int PRIMARY KEY, a int); INSERT INTO old SELECT i, i FROM generate_series(1, 100) i;
            CREATE TABLE kinds (kind int PRIMARY KEY); INSERT INTO kinds VALUES (1), (2);
            SELECT orochi.create_distributed_table('old', 'id', 4); SELECT orochi.create_reference_table('kinds')""")
        session = first.connect(autocommit=False)
        perform(session, "SELECT 1")
        assert perform(session, "SELECT orochi.add_node('127.0.0.1', %s)", (second.port,)).error[0] == "25001"
        session.close()
        for other in (second, third):
            first.query("SELECT orochi.add_node('127.0.0.1', %s)", (other.port,))
        assert [server.query("SELECT count(*), sum(a), (SELECT count(*) FROM kinds) FROM old") for server in made.servers] == [[("100", "5050", "2")]] * 3
        third.query("INSERT INTO old VALUES (101, 1)")
        third.psql("CREATE TABLE new (id int PRIMARY KEY); SELECT orochi.create_distributed_table('new', 'id', 3); INSERT INTO new VALUES (1), (2), (3)")
        assert first.query("SELECT node, shards FROM orochi.nodes ORDER BY node") == [("1", "5"), ("2", "1"), ("3", "1")]
        remove = "SELECT orochi.remove_node(3)"
        session = first.connect()
        assert perform(session, remove).error[0] == "55006"
        perform(session, "DROP TABLE new")
        assert perform(session, remove).error is None
        session.close()
        process.wait_until(lambda: agreed(first) == agreed(second), PATIENCE, "the others have the same map")
        assert second.scalar("SELECT count(*) FROM old") == "101"
        assert not made.disasters()
    finally:
        made.destroy()


@pytest.mark.slow
def test_nodes_come_and_go(cluster):
    """All nodes know each other; one that holds nothing can go, and come back as another member."""
    first, second, third = cluster.servers
    agree(cluster.servers)
    expected = [(str(number), "127.0.0.1", str(server.port)) for number, server in enumerate(cluster.servers, 1)]
    assert [nodes(server) for server in cluster.servers] == [expected] * 3
    assert not any(health(server) for server in cluster.servers)
    session = second.connect()
    assert perform(session, "SELECT orochi.add_node('127.0.0.1', %s)", (third.port,)).error[0] == "42710"
    assert perform(session, "SELECT orochi.remove_node(9)").error[0] == "42704"
    assert perform(session, "SELECT orochi.remove_node(3)").error is None
    session.close()
    process.wait_until(lambda: not (third.data / "orochi_cluster").exists(), PATIENCE, "the third server is alone", 0.2)
    assert nodes(first) == expected[:2]
    assert first.scalar("SELECT orochi.add_node('127.0.0.1', %s)", (third.port,)) == "4"
    assert [server.scalar("SELECT string_agg(node::text, ',' ORDER BY node) FROM orochi.nodes") for server in cluster.servers] == ["1,2,4"] * 3


def leads(server):
    """Whether a server leads, as it says itself."""
    return server.scalar("SELECT role FROM orochi.raft_node_status()") == "leader"


def only_leader(servers):
    """The server that leads, if no other says so of itself."""
    found = [server for server in servers if leads(server)]
    return found[0] if len(found) == 1 else None


@pytest.mark.deadline
def test_the_leader_steps_down(cluster):
    """Another one leads then."""
    before = agree(cluster.servers)
    own = before.scalar("SELECT node FROM orochi.nodes WHERE is_here")
    session = before.connect()
    # On a busy machine the others may take longer than it waits.
    named = process.wait_until(lambda: perform(session, "SELECT orochi.raft_step_down()").rows, PATIENCE, "it steps down")[0][0]
    session.close()
    assert named != own and named in [node for node, *_ in nodes(before)] and not leads(before)
    process.wait_until(lambda: place(before, "after_stepping_down"), PATIENCE, "the nodes agree", 0.2)


@pytest.mark.slow
@pytest.mark.deadline
def test_killed_nodes(cluster):
    """Nodes are killed, most often the leader: the others agree on what is asked of them, and all have it in the end."""
    acknowledged, times = set(), []
    for number in range(settings.size(2, 60)):
        # A leader that has come back takes itself for one until it hears of the next.
        lead = process.wait_until(lambda: only_leader(cluster.servers), PATIENCE, "one node leads", 0.05)
        victim = lead if number % 6 != 1 else next(server for server in cluster.servers if server is not lead)
        left = [server for server in cluster.servers if server is not victim]
        victim.crash()
        if victim is lead:
            began = time.monotonic()
            process.wait_until(lambda left=left: any(leads(server) for server in left), PATIENCE, "another one leads", 0.02)
            times.append(time.monotonic() - began)
        for step, server in enumerate(left):
            group = f"round_{number}_{step}"
            process.wait_until(lambda server=server, group=group: place(server, group), PATIENCE, "the others agree", 0.2)
            acknowledged.add(group)
        agree(left)
        process.wait_until(lambda left=left: all(health(server) for server in left), PATIENCE, "a check names the dead node", 0.2)
        victim.start()
        agree(cluster.servers)
    print(f"{len(times)} leaders killed; the next one leads after {statistics.median(times):.2f} s, {max(times):.2f} s at most")
    if settings.SIZE == "full":
        assert statistics.median(times) <= 1.5 and max(times) <= 3, sorted(times)
    one, two, three = cluster.servers
    process.wait_until(lambda: agreed(one) == agreed(two) == agreed(three), PATIENCE, "all have the same map", 0.2)
    assert acknowledged <= set(agreed(one)["groups"])


@pytest.mark.slow
@pytest.mark.deadline
def test_silent_nodes(cluster):
    """Servers that are there and say nothing, as if their hosts were gone, are named by the others, with what to do."""
    agree(cluster.servers)
    first, *others = cluster.servers
    silent = [pid for server in others for pid in (server.postmaster.pid, *server.processes())]
    began = time.monotonic()
    try:
        for pid in silent:
            process.send(pid, signal.SIGSTOP)
        process.wait_until(lambda: len(health(first)) == 3, PATIENCE, "both nodes are named, and that they are most", 0.2)
        print(f"noticed after {time.monotonic() - began:.1f} s")
        found = first.query("SELECT object, status, detail, hint FROM orochi.health() WHERE status <> 'ok' AND \"check\" = 'cluster' ORDER BY 1 NULLS FIRST")
        assert [row[0] for row in found] == [None, *(f"node {node}" for node, *_ in nodes(first)[1:])]
        assert found[0][1] == "fail" and "no quorum" in found[0][2]
        assert all(row[3] for row in found)
    finally:
        for pid in silent:
            process.send(pid, signal.SIGCONT)
    agree(cluster.servers)


@pytest.mark.slow
def test_who_cannot_take_part(cluster, copies):
    """A copy of a node, a node without its log, and one that is cut off from the others say so, and change nothing."""
    first, second, third = cluster.servers
    copy = first.backup("copy")
    copies.append(copy)
    copy.start()
    assert "copied from Raft member 1" in health(copy)[0][2]
    assert perform(copy.connect(), "SELECT * FROM orochi.nodes").error[0] == "55000"
    copy.stop()
    third.stop()
    (third.data / "orochi_cluster" / "raft.redb").unlink()
    third.start()
    assert "could not access the Raft log" in health(third)[0][2]
    agree([first, second])
    assert place(first, "without_the_third")
    first.query("SELECT orochi.remove_node(4)")
    assert first.scalar("SELECT orochi.add_node('127.0.0.1', %s)", (third.port,)) == "5"
    process.wait_until(lambda: not health(third), PATIENCE, "it takes part again", 0.2)
    third.stop()
    second.stop()
    process.wait_until(lambda: ("fail",) in [row[1:2] for row in health(first)], PATIENCE, "the last node says that it is cut off", 0.2)
    assert set(first.query("SELECT quorum, reachable FROM orochi.cluster_health() WHERE node > 1")) == {("f", "f")}
    assert not place(first, "alone")
