"""Mirrors into every kind of table of a cluster, managed through other nodes."""

import pytest

from harness.cluster import Cluster
from harness.mirrors import LARGE, Pair

pytestmark = pytest.mark.slow

COLUMNS = "id serial, tenant int NOT NULL, at date NOT NULL, big text"
TABLES = ("sharded", "composite", "keyless", "series", "reference", "single", "late")


@pytest.fixture
def nodes(installation, pair):
    """A pair for each of three nodes."""
    cluster = Cluster(installation, config={"max_worker_processes": "16"})
    try:
        yield [Pair(pair.source, pair.source_database, server, "postgres") for server in cluster.start().servers]
        assert not cluster.disasters()
    finally:
        cluster.destroy()


def test_life_on_a_cluster(nodes, pair, make_server):
    first, second, third = nodes
    for table in TABLES:
        key = {"composite": "ADD PRIMARY KEY (tenant, id)", "keyless": "REPLICA IDENTITY FULL"}.get(table, "ADD PRIMARY KEY (id)")
        pair.there(f"""CREATE TABLE {table} ({COLUMNS}); ALTER TABLE {table} {key};
            INSERT INTO {table} (tenant, at, big) SELECT i % 7, date '2024-01-01' + i, {LARGE} FROM generate_series(1, 40) i""")
    for table in TABLES[:4]:
        first.here(f"CREATE TABLE {table} ({COLUMNS}, PRIMARY KEY (id, tenant, at)) USING columnar")
        first.here(f"SELECT orochi.create_distributed_table('{table}', 'tenant', 3)")
    first.here(f"""SELECT orochi.create_hypertable('series', 'at', interval '1 month');
        CREATE TABLE reference ({COLUMNS}, PRIMARY KEY (id)); SELECT orochi.create_reference_table('reference')""")
    third.here("SET orochi.default_table_type = single_shard; SELECT orochi.create_mirror('m', %s, exclude => '{late}')", (pair.dsn,))
    first.fails("42710", "SELECT orochi.create_mirror('m', %s)", (pair.dsn,))
    first.call("add_mirror_tables", ["late"])

    def change(statement="UPDATE {} SET tenant = tenant + 1, id = -id WHERE id % 3 = 0"):
        pair.there(";".join(statement.format(table) for table in TABLES))
        second.check(*(f"(SELECT * FROM {table} WHERE at >= '2024-02-01')" if table == "series" else table for table in TABLES))

    first.wait()
    change()
    for node in nodes:
        for table in TABLES:
            node.fails("55000", f"DELETE FROM {table} WHERE tenant = 1")
            node.fails("55000", f"INSERT INTO {table} VALUES (0, 1, now())")
    assert "runs on node 3" in first.fails("55000", "SELECT orochi.create_distributed_table('late', 'id', 3)")
    third.here("SELECT orochi.create_distributed_table('late', 'id', 3)")
    first.here("SELECT orochi.drop_chunks('series', older_than => date '2024-02-01')")
    pair.there("CREATE TYPE mood AS ENUM ('a')")
    change("ALTER TABLE {0} ADD m mood DEFAULT 'a', ADD n int; ALTER TABLE {0} RENAME big TO large; DELETE FROM {0} WHERE id = 5")
    change("ALTER TABLE {} ALTER n TYPE bigint USING id")
    fourth = make_server(name="node4")
    fourth.query("CREATE EXTENSION orochi")
    first.here("SELECT orochi.add_node('127.0.0.1', %s)", (fourth.port,))
    first.here("SELECT orochi.drain_node(3)")
    assert first.status("node") == "1"
    change()
    third.call("move_mirror", 2)
    change()
    first.here("CALL orochi.verify_mirror('m')")
    first.call("pause_mirror")
    pair.server.psql(first.server.run("pg_dump", first.server.dsn()).stdout, pair.database)
    assert pair.tables() == first.tables()
    first.call("resume_mirror")
    first.call("remove_mirror_tables", ["keyless"])
    third.here("TRUNCATE keyless")
    first.here("CALL orochi.cutover_mirror('m')")
    for node in nodes:
        for table in set(TABLES) - {"keyless"}:
            assert node.here(f"INSERT INTO {table} (tenant, at) VALUES (1, '2024-02-02') RETURNING id > 40") == [("t",)]
    first.call("drop_mirror")
    assert not pair.leftovers()
