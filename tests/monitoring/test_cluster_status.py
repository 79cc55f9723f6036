"""Gauges, load balancer checks and the status page of a cluster, healthy and degraded."""

import contextlib
import re

import pytest

from harness import backup_status, certificates, machines, mirrors, monitoring, pipelines, process, settings
from harness.broker import Broker
from harness.monitoring import ROOT
from harness.server import Server
from harness.session import ok

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]


def wait_for(server, name, expected, **labels):
    process.wait_until(lambda: server.http.metrics().of(name, **labels) == expected, 120, f"{name}{labels} is {expected}", 0.3)


def check_pipeline_lag(server):
    """A broken trigger keeps both pipelines at the start of their sources."""
    broker = Broker()
    with contextlib.ExitStack() as stack, contextlib.closing(server.connect()) as session:
        stack.callback(broker.destroy)
        broker.start()
        ok(session, """CREATE TABLE stuck (id int); CREATE FUNCTION broken() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM missing(); END';
            CREATE TRIGGER broken BEFORE INSERT ON stuck FOR EACH ROW EXECUTE FUNCTION broken()""")
        pipelines.write(server.root / "stuck.txt", '{"id": 1}\n' * 10)
        broker.create_topic("stuck")
        broker.produce("stuck", [("key", '{"id": 1}')] * 10)
        for source, options, gauge, lag in (("file", {"path": str(server.root / "stuck.txt")}, "pipeline_lag_bytes", 100),
                                            ("kafka", {"brokers": broker.address, "topic": "stuck"}, "pipeline_lag_messages", 10)):
            number = pipelines.start(session, source, "stuck", name=source, **options)
            wait_for(server, "pipeline_failing", [1], pipeline=source)
            wait_for(server, gauge, [lag], pipeline=source)
            ok(session, f"SELECT orochi.stop_pipeline({number})")


@contextlib.contextmanager
def running_mirror(installation, server):
    source = mirrors.source_server(installation)
    try:
        pair = mirrors.Pair(source, "postgres", server, server.scalar("SELECT current_database()"))
        pair.there("CREATE TABLE mirrored (id int PRIMARY KEY); INSERT INTO mirrored VALUES (1), (2)")
        pair.create()
        wait_for(server, "mirror_copied_rows", [2], mirror="m")
        yield
        pair.call("drop_mirror")
    finally:
        source.destroy()


def check_names(server):
    """The reference lists exactly the metrics that exist, and the rules and the dashboard use no others."""
    backup_status.write_status(server)
    server.configure(certificates.issue(server.root, "server"))
    server.reload()
    server.query("CREATE TABLE backlog (a int) USING columnar")
    with contextlib.closing(server.connect()) as blocker:
        ok(blocker, "BEGIN; LOCK backlog IN SHARE UPDATE EXCLUSIVE MODE")
        server.query("INSERT INTO backlog VALUES (1)")
        documented = set(re.findall(r"^\| `(\w+)`", (ROOT / "docs/reference/metrics.md").read_text(), re.M))
        used = set(re.findall(r"\borochi_(\w+)", (ROOT / "monitoring/alerts.yml").read_text() + " ".join(monitoring.dashboard_queries())))

        def agree():
            real = {name for name, in server.query("SELECT name FROM orochi.metrics()")} | {"database_up"}
            differences = (real ^ documented) | (used - set(server.http.metrics()))
            print(differences)
            return not differences
        process.wait_until(agree, 60, "all names agree", 1)


def check_replication_lag(primary, standby, observer):
    standby.query("SELECT pg_wal_replay_pause()")
    primary.query("CREATE TABLE filler AS SELECT generate_series(1, 20000)")
    process.wait_until(lambda: sum(observer.http.metrics().of("replication_lag_bytes", node=1)) > 500_000, 120, "the lag grows", 0.3)
    standby.query("SELECT pg_wal_replay_resume()")


@pytest.mark.slow
@pytest.mark.deadline
def test_cluster(installation, copies):
    # The long timeout prevents a failover on a busy machine.
    with monitoring.three_nodes(installation, {"orochi.failover_timeout": "60s"}) as (first, second, third):
        monitoring.populate(first)
        standby = monitoring.add_standby(first, copies)
        wait_for(second, "replication_in_sync", [1], node=1)
        wait_for(standby, "member_up", [1] * 4)
        wait_for(second, "raft_has_quorum", [1])
        scraped = second.http.metrics()
        assert scraped.of("node_shards") == [int(shards) for shards, in first.query("SELECT shards FROM orochi.nodes ORDER BY node")]
        assert scraped.of("shard_moves", state="done") == [1] and scraped.of("raft_applied_index")[0] > 0
        first.http.wait_for("/primary")
        assert standby.http.get("/primary")[:2] == (503, "standby\n") and standby.http.get("/ready").status == 200
        sections = first.http.sections("in sync")
        for section, text in {"health": "checks passed", "nodes": f":{standby.port}", "shards": "%", "moves": "1 → 3", "pipelines": "1,200",
                              "tiers": "public.readings hot 2", "compression": "public.readings warm"}.items():
            assert text in sections[section]
        check_pipeline_lag(first)
        with running_mirror(installation, first):
            check_names(first)
        check_replication_lag(first, standby, second)

        third.crash()
        wait_for(second, "member_up", [0], node=3)
        sections = second.http.sections("Degraded")
        assert "3 primary unreachable" in sections["nodes"] and "node 3" in sections["health"] and "Repair" in sections["health"]
        assert second.http.get("/primary").status == 200

        # Without its standby and a majority, nothing confirms the primary.
        for server in (first, second, standby):
            server.crash()
        first.configure({"orochi.failover_timeout": "1s"})
        first._spawn()
        first.http.wait_for("/primary", 503, "fenced")
        assert first.http.get("/ready").status == 503
        scraped = first.http.metrics("raft_has_quorum 0")
        assert (scraped.of("primary"), scraped.of("fenced")) == ([0], [1])
        sections = first.http.sections("Degraded")
        assert "fenced" in sections["health"] and "clickstream" in sections["pipelines"]


@pytest.mark.slow
def test_expired_lease_witness_and_copy(installation, copies):
    for machine in ("a", "b"):
        copies.append(monitoring.enable(Server(installation, {**machines.CONFIG, "orochi.machine": machine, "orochi.failover_timeout": "10s"})))
        copies[-1].init().start().query("CREATE EXTENSION orochi")
    primary, witness = copies
    primary.query("SELECT orochi.add_witness('127.0.0.1', %s)", (witness.port,))
    witness.http.wait_for("/ready", 503, "witness")
    restored = monitoring.Endpoint()
    copies.append(primary.backup("restored", restored.config))
    copies[-1].start()
    restored.wait_for("/primary", 503, "detached")
    assert restored.metrics().of("fenced") == [1] and "resume_node" in restored.sections()["health"]
    copies[-1].stop()
    primary.config["orochi.machine"] = "c"
    standby = monitoring.add_standby(primary, copies)
    wait_for(primary, "node_failover_safe", [1])
    primary.http.wait_for("/primary")
    witness.crash()
    standby.crash()
    primary.http.wait_for("/primary", 503, "fenced")
