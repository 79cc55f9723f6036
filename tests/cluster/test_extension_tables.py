"""Tables of extensions as reference tables. A minimal extension stands in for PostGIS."""

from contextlib import closing

import pytest
from test_ddl import result

from harness import settings
from harness.cluster import Cluster
from harness.session import ok
from harness.vector_alias import private_installation

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]
FILES = {
    "postgis.control": "default_version = '1'",
    "postgis--1.sql": """CREATE TABLE spatial_ref_sys (srid int PRIMARY KEY); INSERT INTO spatial_ref_sys VALUES (1), (2);
        SELECT pg_extension_config_dump('spatial_ref_sys', 'WHERE srid > 100'); CREATE TABLE notes (n int); INSERT INTO notes VALUES (1);""",
    "postgis--1--2.sql": "ALTER TABLE spatial_ref_sys ADD noise float8 DEFAULT random(); INSERT INTO spatial_ref_sys VALUES (3); INSERT INTO notes VALUES (3);",
}


@pytest.fixture
def cluster(installation):
    """Two nodes, and a third server that can join."""
    with private_installation(installation) as private:
        for path in (private.sharedir / "extension").glob("postgis*"):
            path.unlink()
        for name, text in FILES.items():
            (private.sharedir / "extension" / name).write_text(text)
        cluster = Cluster(private, config={"orochi.default_table_type": "single_shard"})
        try:
            for server in cluster.servers:
                server.init().start().query("CREATE EXTENSION orochi")
            cluster.query("SELECT orochi.add_node('127.0.0.1', %s)", (cluster.servers[1].port,))
            yield cluster
            assert not cluster.disasters()
        finally:
            cluster.destroy()


def keys(cluster, table):
    first, *others = (server.query(f"SELECT * FROM {table} ORDER BY 1") for server in cluster.servers)
    assert others == [first, first]
    return [int(row[0]) for row in first]


def test_life_cycle(cluster):
    cluster.query("CREATE EXTENSION postgis")
    cluster.query("INSERT INTO spatial_ref_sys VALUES (900); DELETE FROM spatial_ref_sys WHERE srid = 2; INSERT INTO notes VALUES (2)", node=2)
    with closing(cluster.connect(1)) as first, closing(cluster.connect(2)) as second:
        assert result(first, "SELECT orochi.create_reference_table('notes')")[0] == "55000"
        ok(second, "SELECT orochi.create_reference_table('notes')")
    cluster.query("SELECT orochi.add_node('127.0.0.1', %s)", (cluster.servers[2].port,))
    assert keys(cluster, "spatial_ref_sys") == [1, 900]
    dump = cluster.servers[2].run("pg_dump", "-d", cluster.servers[2].dsn()).stdout

    cluster.query("ALTER EXTENSION postgis UPDATE TO '2'", node=3)
    cluster.query("INSERT INTO spatial_ref_sys VALUES (901)")
    assert (keys(cluster, "spatial_ref_sys"), keys(cluster, "notes")) == ([1, 3, 900, 901], [1, 2, 3])

    cluster.query("DROP EXTENSION postgis", node=2)
    cluster.servers[0].run("psql", "-X", "-v", "ON_ERROR_STOP=1", "-d", cluster.servers[0].dsn(), stdin=dump)
    assert keys(cluster, "spatial_ref_sys") == [1, 2, 900]
