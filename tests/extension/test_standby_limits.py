"""Only clusters get max_prepared_transactions, which physical standbys must match."""

import re

import pytest
from psycopg2.errors import ObjectNotInPrerequisiteState

from harness import health, process, release, settings
from harness.cluster import Cluster
from harness.server import Server

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
NAME = "max_prepared_transactions"
SHOW = f"SHOW {NAME}"
STATUS = f"""SELECT status FROM orochi.health() WHERE "check" = '{NAME}'"""
UNSET = {NAME: None}
ADD = "SELECT orochi.add_node('127.0.0.1', %s)"


def unset(server):
    """Leaves a stopped server as versions before 0.7.0 did: its last value was not configured."""
    for name in "postgresql.conf", "postgresql.auto.conf":
        file = server.data / name
        file.write_text("".join(line for line in file.read_text().splitlines(keepends=True) if not line.startswith(NAME)))
    return server


def refusal(server, new):
    with pytest.raises(ObjectNotInPrerequisiteState) as refused:
        server.query(ADD, (new.port,))
    return refused.value.diag


def commit_on_two_nodes(first, second):
    first.query("CREATE TABLE t AS SELECT generate_series(1, 100) AS id; SELECT orochi.create_distributed_table('t', 'id', 2)")
    assert len(second.query("DELETE FROM t RETURNING id")) == 100
    first.query("DROP TABLE t")


@pytest.mark.slow
def test_preloading_leaves_a_plain_standby_replaying(make_server, copies):
    primary = make_server(preload="", config=UNSET)
    standby = primary.replica(config={"wal_retrieve_retry_interval": "100ms"})
    copies.append(standby)
    primary.configure({"shared_preload_libraries": "orochi"})
    primary.restart().psql("""CREATE EXTENSION orochi; CREATE TABLE t AS SELECT generate_series(1, 100) AS id;
        SELECT orochi.create_distributed_table('t', 'id', 2); UPDATE t SET id = -id""")
    primary.restart().wait_for_replay(standby)
    assert standby.scalar("SELECT count(*) FROM t WHERE id < 0") == "100"


@pytest.mark.slow
def test_stopped_standby_is_reported(make_server, copies):
    primary = make_server(preload="", config=UNSET)
    standby = primary.replica(config={"wal_retrieve_retry_interval": "100ms"})
    copies.append(standby)
    primary.configure({"shared_preload_libraries": "orochi"})
    (primary.data / "orochi_cluster.expected").touch()
    primary.restart().query("CREATE EXTENSION orochi")
    session = primary.connect()
    (finding,) = health.await_findings(session, NAME, None)
    assert f"{NAME} = 60" in finding.hint and finding.hint in primary.log_text()
    standby.configure({NAME: 60})
    primary.wait_for_replay(standby.restart())
    health.await_findings(session, NAME)
    assert primary.query(STATUS) == [("ok",)]


def test_configured_value_is_kept_and_no_other_setting_changes(make_server):
    server = make_server(preload="", config=UNSET)
    query = "SELECT name, setting FROM pg_settings WHERE context <> 'internal' AND name !~ '^orochi|^shared_preload_libraries'"
    plain = server.query(query)
    server.configure({"shared_preload_libraries": "orochi"})
    assert server.restart().query(query) == plain
    server.configure({NAME: 0})
    (server.data / "orochi_cluster.expected").touch()
    assert server.restart().query(query) == plain
    server.query("CREATE EXTENSION orochi")
    process.wait_until(lambda: server.query("SELECT FROM pg_stat_activity WHERE backend_type = 'orochi launcher'"), 60, "the launcher runs")
    assert not server.query(STATUS) and NAME not in server.log_text()


@pytest.mark.slow
def test_add_node_raises_it_and_asks_for_a_restart(make_server):
    first, second = (make_server(name=name, config=UNSET) for name in ("node1", "node2"))
    for node in (first, second):
        node.query("CREATE EXTENSION orochi")
    for node, names in (first, ["this", "the new"]), (second, ["the new"]):
        refused = refusal(first, second)
        assert refused.message_hint.startswith("Restart")
        assert re.findall(r"On ([a-z ]+) server, it is now set to 60", refused.message_detail) == names
        assert not (first.data / "orochi_cluster").exists()
        node.restart()
    first.query(ADD, (second.port,))
    commit_on_two_nodes(first, second)


@pytest.mark.slow
def test_add_node_respects_standbys_and_a_configured_zero(make_server, copies):
    first, second = make_server(name="node1", config=UNSET), make_server(name="node2", config={NAME: 0})
    copies.append(first.replica())
    process.wait_until(lambda: first.query("TABLE pg_stat_replication"), 60, "the standby connects")
    for node in (first, second):
        node.query("CREATE EXTENSION orochi")
    refused = refusal(first, second)
    assert refused.message_detail.count("must be raised from 0 to 60") == 2 and "first on physical standbys" in refused.message_hint
    assert [node.restart().scalar(SHOW) for node in (first, second)] == ["0", "0"]


@pytest.mark.slow
def test_one_node_with_a_standby_and_a_witness_needs_none(installation, copies):
    primary, standby, witness = (Server(installation, {**UNSET, "orochi.machine": name}, name=name) for name in ("primary", "standby", "witness"))
    copies.extend([primary, standby, witness])
    for server in primary, witness:
        server.init().start().query("CREATE EXTENSION orochi")
    primary.query("SELECT orochi.add_witness('127.0.0.1', %s)", (witness.port,))
    standby.run("orochi_ctl", "create-standby", "-D", standby.data, "--primary", primary.dsn(), "--host", "127.0.0.1", "--port", standby.port,
                "--machine", standby.name)
    standby.run("orochi_ctl", "prestart", "-D", standby.data)
    release.await_standby(standby.start())
    assert [server.restart().scalar(SHOW) for server in (witness, standby)] == ["0", "0"]
    assert primary.query("""SELECT DISTINCT status FROM orochi.health() WHERE "check" = 'distributed transactions'""") == [("ok",)]
    assert not primary.query("SELECT FROM orochi.pending_restarts()")


@pytest.mark.slow
@pytest.mark.parametrize("previous, expected", [(60, "60"), (10, "0")], ids=["raised", "chosen"])
def test_single_server_keeps_an_earlier_default(make_server, copies, previous, expected):
    """Its standby is restarted first, as in an upgrade."""
    primary = make_server(config={NAME: previous})
    standby = primary.replica(config={"wal_retrieve_retry_interval": "100ms"})
    copies.append(standby)
    assert unset(standby).restart().scalar(SHOW) == str(previous)
    primary.query("BEGIN; CREATE TABLE t (); PREPARE TRANSACTION 'pending'")
    unset(primary).restart().query("COMMIT PREPARED 'pending'")
    primary.query("CHECKPOINT")
    assert primary.restart().scalar(SHOW) == expected
    primary.wait_for_replay(standby)


@pytest.mark.slow
def test_existing_cluster_needs_no_setting(installation, copies):
    """Neither after a start without Orochi, nor in a restored copy, nor after pg_upgrade."""
    with Cluster(installation, size=2) as cluster:
        first, second = cluster.start().servers
        first.query("CREATE DATABASE plain")
        for node in first, second:
            unset(node).configure({"shared_preload_libraries": ""})
            assert node.restart().scalar(SHOW) == "0"
            node.configure({"shared_preload_libraries": "orochi"})
            assert node.restart().scalar(SHOW) == "60"
        release.await_quorum(cluster)
        commit_on_two_nodes(first, second)
        copies.append(first.backup("copy"))
        assert copies[0].start().scalar(SHOW) == "60"
        for node in first, second:
            node.stop()
        upgraded = [upgrade(node, copies) for node in (first, second)]
        assert [node.scalar(SHOW) for node in upgraded] == ["60", "60"]
        assert [node.scalar("SELECT orochi.resume_node()") for node in upgraded][-1] == "node 2 is active"
        commit_on_two_nodes(*upgraded)


@pytest.mark.slow
def test_pg_upgrade_of_a_single_server_does_not_raise_it(installation, copies):
    old = Server(installation, UNSET)
    copies.append(old)
    old.init().start().query("CREATE EXTENSION orochi")
    old.stop()
    assert upgrade(old, copies).scalar(SHOW) == "0"


def upgrade(old, copies):
    """Starts the result of pg_upgrade to the same major version, at the old address."""
    new = Server(old.installation, {**old.config, **UNSET}, name=f"new-{old.name}").init()
    copies.append(new)
    new.run("pg_upgrade", "-b", old.installation.bindir, "-B", new.installation.bindir, "-d", old.data, "-D", new.data, "-U", "postgres",
            "-p", old.port, "-P", new.port, "-s", new.root, "--no-sync")
    new.port = old.port
    return new.start()
