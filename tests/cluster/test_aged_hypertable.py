"""Three years of a distributed hypertable with default settings, past transaction ID wraparound."""

import contextlib
from pathlib import Path

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
DEVICES = 100
TABLE = """CREATE TABLE {0} (device int, at timestamptz, value int, PRIMARY KEY (device, at));
    SELECT orochi.create_distributed_table('{0}', 'device'); SELECT orochi.create_hypertable('{0}', 'at'); CREATE VIEW {0}_view AS TABLE {0};
    SELECT orochi.add_compression_policy('{0}', interval '7 days', initial_start => now() + '1 day'),
        orochi.add_merge_policy('{0}', interval '7 days', initial_start => now() + '1 day'),
        orochi.add_retention_policy('{0}', interval '5 years', initial_start => now() + '1 day')"""
HOUR, NEWEST = "at > now() - interval '1 hour'", "ORDER BY at DESC LIMIT 100"
QUERIES = (
    f"SELECT count(*) FROM {{}} WHERE {HOUR}",
    f"WITH r AS (SELECT * FROM {{}} WHERE {HOUR}) SELECT count(*) FROM r",
    f"SELECT count(*) FROM {{}}_view WHERE {HOUR}",
    f"SELECT count(*) FROM {{}} JOIN devices USING (device) WHERE {HOUR}",
    f"SELECT * FROM {{}} WHERE value > 2 {NEWEST}",
    f"WITH r AS (SELECT * FROM {{}} WHERE value > 2) SELECT * FROM r {NEWEST}",
    f"SELECT * FROM {{}}_view WHERE value > 2 {NEWEST}",
    f"SELECT * FROM {{}} JOIN devices USING (device) WHERE value > 2 {NEWEST}",
)
TOTAL = "SELECT count(*), sum(value), sum(extract(epoch FROM at)) FROM {}"


def load(cluster, tables, oldest, newest, unit="day"):
    rows = f"""SELECT d, now() - i * interval '1 {unit}' - d * interval '1 ms', (d + i) % 10
        FROM generate_series({newest}, {oldest}) i, generate_series(1, {DEVICES}) d"""
    cluster.query(";".join(f"INSERT INTO {table} {rows}" for table in tables))


def run_policies(cluster, condition):
    for server in cluster.servers:
        with contextlib.closing(server.connect()) as session:
            for job, proc, config in ok(session, f"SET orochi.job_scope = node; SELECT job_id, proc, config FROM orochi.jobs WHERE {condition} ORDER BY 2"):
                # A worker's snapshot can delay a merge.
                while (outcome := perform(session, f"CALL {proc}(%s, %s)", (job, config))).error:
                    assert outcome.error[0] in ("55006", "55P03"), outcome


def skip_transactions(cluster, next_xid):
    """Freezes all rows, as autovacuum would have, and restarts with this full transaction ID."""
    oldest = []
    for server in cluster.servers:
        server.query("UPDATE pg_database SET datallowconn = true")
        for database in ("template0", "template1", "postgres"):
            server.query("VACUUM FREEZE", database=database)
        oldest.append(server.scalar("SELECT datfrozenxid FROM pg_database ORDER BY age(datfrozenxid) DESC"))
    for server, frozen in zip(cluster.servers, oldest, strict=True):
        server.stop()
        server.run("pg_resetwal", "-e", next_xid >> 32, "-x", next_xid % 2**32, "-u", frozen, server.data)
        server.start()
    with contextlib.closing(cluster.connect()) as session:
        process.wait_until(lambda: not perform(session, "UPDATE devices SET device = device WHERE device = 1").error, 120, "the cluster accepts writes")


@pytest.fixture(scope="module", name="aged")
def aged_cluster(installation):
    """`aged` has three years of rows, as does the local table `plain`. `young` has the last week."""
    with Cluster(installation, size=2, config={"max_connections": None}) as cluster:
        cluster.start().query(f"""{TABLE.format("aged")}; {TABLE.format("young")}; CREATE TABLE plain (LIKE aged);
            CREATE TABLE devices AS SELECT generate_series(1, {DEVICES}) AS device; SELECT orochi.create_reference_table('devices')""")
        for year in (1, 2, 3):
            load(cluster, ("aged", "plain"), (4 - year) * 365, max((3 - year) * 365 + 1, 8))
            run_policies(cluster, "proc = 'orochi.policy_merge'")
            skip_transactions(cluster, year * 1400 * 2**20)
        load(cluster, ("aged", "plain", "young"), 7, 1)
        load(cluster, ("aged", "plain", "young"), 10, 0, "second")
        run_policies(cluster, "config ? 'hypertable'")
        cluster.query("VACUUM ANALYZE aged, young, devices")
        assert all(int(server.scalar("SELECT pg_current_xact_id()")) > 2**32 for server in cluster.servers)
        yield cluster


def test_unfiltered_query(aged):
    assert [aged.query(TOTAL.format("aged"), node=node) for node in (1, 2)] == [aged.query(TOTAL.format("plain"))] * 2
    assert aged.query("SELECT detail FROM orochi.health() WHERE object ~ 'max_locks_per_transaction'") == []


@pytest.mark.parametrize("query", QUERIES, ids=[f"{kind}-{form}" for kind in ("hour", "newest") for form in ("table", "cte", "view", "join")])
def test_cost_of_recent_rows(aged, query):
    """The cost is the CPU time of the backends on both nodes."""
    with contextlib.closing(aged.connect(options={"max_parallel_workers_per_gather": 0})) as session:
        assert ok(session, query.format("aged")) == ok(session, query.format("young"))
        backends = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend'"
        pids = [pid for server in aged.servers for pid, in server.query(backends)]

        def clocks():
            found = {}
            for pid in pids:
                with contextlib.suppress(OSError):
                    found[pid] = int(Path(f"/proc/{pid}/schedstat").read_text().split()[0])
            return found

        def cost(table):
            before = clocks()
            for _ in range(3):
                ok(session, query.format(table))
            return sum(time - before[pid] for pid, time in clocks().items())

        old, young = map(min, zip(*((cost("aged"), cost("young")) for _ in range(5)), strict=True))
        print(f"CPU time relative to one week: {old / young:.2f}")
        assert old <= 2 * young


def test_dump(aged):
    dump = aged.servers[0].run("pg_dump", aged.servers[0].dsn()).stdout
    rows, expected = (sorted(dump.split(f"COPY public.{table} ")[1].split("\\.")[0].splitlines()) for table in ("aged", "plain"))
    assert rows == expected


def test_alter_table(aged):
    for table in ("aged", "plain", "young"):
        aged.query(f"ALTER TABLE {table} ADD quality int DEFAULT 1, ADD CHECK (value < 10)")
    assert aged.query("SELECT sum(quality) FROM aged", node=2) == aged.query("SELECT count(*) FROM plain")


def test_shard_move(aged):
    has_shard = "SELECT to_regclass('aged_shard_0') IS NOT NULL"
    target = 2 if aged.scalar(has_shard) == "t" else 1
    aged.query("SELECT orochi.move_shard('aged', 0, %s)", (target,))
    assert aged.scalar(has_shard, node=target) == "t"
    assert aged.query(TOTAL.format("aged")) == aged.query(TOTAL.format("plain"))
