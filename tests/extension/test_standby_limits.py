"""Orochi's default of max_prepared_transactions, which physical standbys must match."""

import pytest

from harness import health, process, settings

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
NAME = "max_prepared_transactions"
STATUS = f"""SELECT status FROM orochi.health() WHERE "check" = '{NAME}'"""


@pytest.mark.slow
def test_stopped_standby_is_reported(make_server, copies):
    primary = make_server(preload="", config={NAME: None})
    standby = primary.replica(config={"wal_retrieve_retry_interval": "100ms"})
    copies.append(standby)
    primary.configure({"shared_preload_libraries": "orochi"})
    primary.restart().query("CREATE EXTENSION orochi")
    session = primary.connect()
    (finding,) = health.await_findings(session, NAME, None)
    assert f"{NAME} = 60" in finding.hint and finding.hint in primary.log_text()
    standby.configure({NAME: 60})
    primary.wait_for_replay(standby.restart())
    health.await_findings(session, NAME)
    assert primary.query(STATUS) == [("ok",)]


def test_configured_value_is_kept_and_no_other_setting_changes(make_server):
    server = make_server(preload="", config={NAME: 0})
    query = "SELECT name, setting FROM pg_settings WHERE context <> 'internal' AND name !~ '^orochi|^shared_preload_libraries'"
    plain = server.query(query)
    server.configure({"shared_preload_libraries": "orochi"})
    assert server.restart().query(query) == plain
    server.query("CREATE EXTENSION orochi")
    process.wait_until(lambda: server.query("SELECT FROM pg_stat_activity WHERE backend_type = 'orochi launcher'"), 60, "the launcher runs")
    assert not server.query(STATUS) and NAME not in server.log_text()


@pytest.mark.slow
def test_cluster_needs_no_setting_and_no_restart(make_server):
    first, second = (make_server(name=name, config={NAME: None}) for name in ("node1", "node2"))
    for node in (first, second):
        node.query("CREATE EXTENSION orochi")
    first.query("SELECT orochi.add_node('127.0.0.1', %s)", (second.port,))
    first.query("CREATE TABLE t AS SELECT generate_series(1, 100) AS id; SELECT orochi.create_distributed_table('t', 'id', 2)")
    assert len(second.query("DELETE FROM t RETURNING id")) == 100
