"""The reference's "Major upgrade by hand", step by step."""

import os
from contextlib import closing

import pytest

from harness import machines, process, settings
from harness.server import Installation, Server
from harness.session import ok, perform

TARGET = os.environ.get("OROCHI_UPGRADE_TO")
pytestmark = pytest.mark.skipif(not (TARGET and settings.COLUMNAR), reason="OROCHI_UPGRADE_TO names no other major's pg_config")

SCHEMA = """CREATE TABLE kinds (id int PRIMARY KEY);
    CREATE TABLE orders (id int PRIMARY KEY, kind int REFERENCES kinds, ticket bigserial);
    CREATE TABLE facts (id int, note text) USING columnar;
    CREATE TABLE readings (id int, at timestamptz NOT NULL);
    CREATE TABLE logins (id int PRIMARY KEY, name text UNIQUE);
    CREATE TABLE payments (id int, kind int) PARTITION BY LIST (kind);
    CREATE TABLE first_payments PARTITION OF payments FOR VALUES IN (0);
    CREATE TABLE other_payments PARTITION OF payments DEFAULT"""
DISTRIBUTE = """SELECT orochi.create_reference_table('kinds');
    SELECT orochi.create_distributed_table(t, 'id', 3) FROM unnest('{orders,facts,readings,payments}'::regclass[]) t;
    SELECT orochi.create_distributed_table('logins', NULL);
    SELECT orochi.create_hypertable('readings', 'at', INTERVAL '1 day')"""
WRITE = """INSERT INTO kinds VALUES ({0});
    INSERT INTO orders SELECT {0} * 100 + i, {0} FROM generate_series(1, 100) i;
    INSERT INTO facts SELECT i, md5(i::text) FROM generate_series(1, 4000) i;
    DELETE FROM facts WHERE id % 7 = {0};
    INSERT INTO readings SELECT i, date '2025-01-01' + {0} FROM generate_series(1, 30) i;
    INSERT INTO logins VALUES ({0}, 'user {0}');
    INSERT INTO payments SELECT i, {0} FROM generate_series(1, 30) i"""
QUERIES = [*(f"SELECT count(*), sum(hashtext(t::text)) FROM {table} t" for table in ("kinds", "facts", "readings", "logins", "payments")),
           "SELECT count(DISTINCT ticket), sum(id * kind) FROM orders", "SELECT kind FROM orders WHERE id = 42"]
PLACEMENTS = "SELECT table_name::text, shard, node FROM orochi.shards ORDER BY 1, 2"


def wait_until_empty(server, sql):
    try:
        process.wait_until(lambda: not server.query(sql), 60, sql, 0.2)
    except TimeoutError:
        pytest.fail(f"{server.name}: {sql} still returns {server.query(sql)}")


def wait_for_standby(primary, node):
    wait_until_empty(primary, f"SELECT * FROM orochi.replication_status() WHERE node = {node} AND NOT failover_safe")


def compare(nodes, twin):
    for sql in QUERIES:
        assert [node.query(sql) for node in nodes] == [twin.query(sql)] * len(nodes), sql


def write(nodes, twin, first_turn):
    for turn, node in enumerate(nodes, first_turn):
        node.psql(WRITE.format(turn))
        twin.psql(WRITE.format(turn))
    compare(nodes, twin)


def switch_over(nodes, node, standby):
    """Returns the old primary, which has exited."""
    old, nodes[node - 1] = nodes[node - 1], standby
    # Each server learns of a new standby through heartbeats of its own.
    wait_for_standby(nodes[-1], node)
    nodes[-1].query("SELECT orochi.switchover(%s)", (node,))
    old.postmaster.wait(60)
    return old


def test_cluster(installation, copies):
    """Node 1 has a standby, node 2 runs on its former standby, and node 3 has none."""
    def make(version, name, machine):
        config = {**machines.CONFIG, "orochi.machine": f"m{machine}", "orochi.failback_delay": -1, "orochi.failover_timeout": "10s"}
        copies.append(Server(version, config, name=name))
        return copies[-1]

    def add_standby(primary, node, machine):
        standby = machines.create_standby(primary, make(primary.installation, f"{primary.name}-standby", machine)).start()
        wait_for_standby(primary, node)
        return standby

    twin, *old = (make(installation, name, machine).init().start() for machine, name in enumerate(("twin", "old1", "old2", "old3")))
    for server in twin, *old:
        server.query("CREATE EXTENSION orochi")
    for server in old[1:]:
        old[0].query("SELECT orochi.add_node('127.0.0.1', %s)", (server.port,))
    twin.psql(SCHEMA)
    old[0].psql(f"{SCHEMA}; {DISTRIBUTE}")
    standbys = [add_standby(old[0], 1, machine=2), switch_over(old, 2, add_standby(old[1], 2, machine=3))]
    machines.control(standbys[1], "prestart")
    standbys[1].start()
    wait_for_standby(old[1], 2)
    write(old, twin, 0)
    placements = old[0].query(PLACEMENTS)

    # Steps 2 and 3.
    for server in old:
        wait_until_empty(server, "TABLE pg_prepared_xacts")
    for server in *standbys, *old:
        server.stop()

    # Step 4.
    new = [make(Installation(TARGET), f"new{node}", node).init() for node in (1, 2, 3)]
    for source, target, options in zip(old, new, ([], ["--link"], []), strict=True):
        target.run("pg_upgrade", "-b", installation.bindir, "-d", source.data, "-D", target.data, "-U", "postgres", "-s", target.root, "--no-sync", *options)
        target.port = source.port

    # Step 5. Until it is resumed, a node must not pass its shards off as the whole table.
    for server in new:
        with closing(server.start().connect()) as session:
            assert perform(session, "SELECT count(*) FROM orders").error
    assert [new[node - 1].scalar("SELECT orochi.resume_node()") for node in (3, 1, 2)] == [
        "waiting for resume_node() on node 1, node 2", "waiting for resume_node() on node 2", "node 2 is active"]
    compare(new, twin)
    assert new[2].query(PLACEMENTS) == placements
    assert new[2].query("SELECT result FROM orochi.audit_log WHERE action = 'add_node'") == [("succeeded",)] * 2

    # Steps 6 and 7.
    standbys = [add_standby(server, node, machine=node % 3 + 1) for node, server in enumerate(new, 1)]
    new[0].query("ANALYZE orders, facts")
    for server in new:
        wait_until_empty(server, "SELECT * FROM orochi.health() WHERE status <> 'ok'")

    switch_over(new, 1, standbys[0])
    write(new, twin, 3)
    with closing(new[1].connect()) as session:
        ok(session, "ALTER TABLE orders ADD note text; CREATE TABLE later AS TABLE orders; SELECT orochi.create_distributed_table('later', 'id', 5)")
        assert perform(session, "INSERT INTO orders VALUES (-1, -1)").error[0] == "23503"
    assert new[0].scalar("SELECT count(*) FROM later WHERE note IS NULL") == "600"
    for server in new:
        wait_until_empty(server, "TABLE pg_prepared_xacts")
