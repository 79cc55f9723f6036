"""Chunks and shards in a schema of the user's choice."""

import pytest

from harness.cluster import Cluster
from harness.session import ok, perform

HYPERTABLE = """CREATE TABLE {0} (at int PRIMARY KEY); INSERT INTO {0} SELECT generate_series(1, 15);
    SELECT orochi.create_hypertable('{0}', 'at', 10, migrate_data => true); INSERT INTO {0} SELECT generate_series(16, 25)"""


def schemas(session, table):
    query = f"SELECT DISTINCT nspname FROM pg_partition_tree('{table}') JOIN pg_class c ON c.oid = relid JOIN pg_namespace n ON n.oid = relnamespace"
    return [name for (name,) in ok(session, f"{query} WHERE level > 0")]


def test_parts_stay_in_their_schema(server, database):
    session = server.connect(database)
    ok(session, f"CREATE SCHEMA other; {HYPERTABLE.format('m')}; SET search_path = public, other")
    steps = [
        ("SELECT", "public"),
        ("""SELECT orochi.set_part_schema('m', 'My "parts"')""", 'My "parts"'),
        ('''ALTER SCHEMA "My ""parts""" RENAME TO parts''', "parts"),
        ("ALTER TABLE m SET SCHEMA other", "parts"),
        ("SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m') c", "parts"),
        ("CALL orochi.merge_chunks('m', 20, 100)", "parts"),
        ("CREATE INDEX CONCURRENTLY ON m (at DESC)", "parts"),
        ("SELECT orochi.create_distributed_table('m', 'at', 2)", "parts"),
        ("DROP SCHEMA parts CASCADE; CREATE SCHEMA parts", "other"),
        ("SELECT orochi.set_part_schema('m', 'parts'); SELECT orochi.set_part_schema('m', NULL)", "other"),
    ]
    for number, (statement, expected) in enumerate(steps, 1):
        ok(session, statement)
        assert ok(session, f"INSERT INTO m VALUES ({number * 100}); SELECT count(*) FROM m") == [(str(25 + number),)]
        assert schemas(session, "m") == [expected], statement


def test_privileges_and_publications(server, database):
    session = server.connect(database)
    ok(session, f"SET orochi.default_part_schema = parts; {HYPERTABLE.format('m')}; CREATE PUBLICATION p FOR TABLES IN SCHEMA public")
    assert ok(session, "SELECT DISTINCT schemaname FROM pg_publication_tables") == [("parts",)]
    ok(session, "GRANT SELECT ON ALL TABLES IN SCHEMA public TO pg_monitor; CREATE TABLE own (at int); ALTER TABLE own OWNER TO pg_monitor")
    for name in ("pg_temp", "orochi_internal"):
        assert perform(session, f"SELECT orochi.set_part_schema('m', '{name}')").error[0] in ("22023", "42939")
    assert perform(session, "SELECT orochi.set_part_schema('parts.m_0', 'public')").error[0] == "42809"
    ok(session, "SET ROLE pg_monitor")
    assert len(ok(session, "TABLE parts.m_10")) == 10
    for statement in ("SELECT orochi.set_part_schema('m', NULL)", "SELECT orochi.set_part_schema('own', 'parts')",
                      "SELECT orochi.set_part_schema('own', 'new')", "SECURITY LABEL FOR orochi_part_schema ON TABLE own IS 'parts'"):
        assert perform(session, statement).error[0] == "42501", statement


def test_associated_schema(server, database):
    session = server.connect(database)
    ok(session, "CREATE EXTENSION timescaledb")
    ok(session, "CREATE TABLE a (at date NOT NULL); SELECT create_hypertable('a', 'at', associated_schema_name => 'parts')")
    ok(session, "CREATE TABLE b (at date NOT NULL) WITH (tsdb.hypertable, tsdb.partition_column = 'at', tsdb.associated_schema = 'parts')")
    ok(session, "INSERT INTO a VALUES ('2025-01-01'); INSERT INTO b TABLE a")
    ok(session, "CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS SELECT time_bucket('1 day', at), count(*) FROM a GROUP BY 1")
    assert [schemas(session, table) for table in ("a", "b", "_daily_data")] == [["parts"]] * 3
    assert ok(session, "SELECT DISTINCT associated_schema_name FROM _timescaledb_catalog.hypertable") == [("parts",)]


@pytest.mark.parametrize(("options", "dumped"), [("-n a", "a"), ("-N a", "b"), ("-n a -n b", "ab"), ("-n a -n b -n parts", "ab"), ("", "ab")])
def test_dump_by_schema(server, database, options, dumped):
    session = server.connect(database)
    ok(session, f"SET orochi.default_part_schema = parts; CREATE SCHEMA a; CREATE SCHEMA b; {HYPERTABLE.format('a.m')}; {HYPERTABLE.format('b.m')}")
    assert "cannot tell which chunks" in server.run("pg_dump", "-n", "a|b", "-N", "a", server.dsn(database), check=False).stderr
    dump = server.run("pg_dump", *options.split(), server.dsn(database)).stdout
    ok(session, "DROP SCHEMA a, b, parts CASCADE; RESET orochi.default_part_schema")
    server.psql(dump, database)
    assert len(ok(session, "SELECT FROM pg_tables WHERE schemaname = 'parts'")) == 3 * len(dumped)
    for schema in dumped:
        assert ok(session, f"INSERT INTO {schema}.m VALUES (100); SELECT count(*) FROM {schema}.m") == [("26",)]
        assert schemas(session, f"{schema}.m") == ["parts"]


@pytest.mark.slow
def test_cluster(installation, make_server):
    spare = make_server()
    spare.query("CREATE EXTENSION orochi")
    with Cluster(installation, size=2) as cluster:
        session = cluster.start().connect()
        first = cluster.servers[0]

        def check(expected):
            for table in ("app.t", "app.u"):
                assert ok(session, f"SELECT count(*) FROM {table}") == [("30",)]
                assert {name for server in (*cluster.servers, spare) for name in schemas(server.connect(), table)} == {expected}, table

        ok(session, "CREATE SCHEMA app; CREATE TABLE app.t AS SELECT i AS k, i AS at FROM generate_series(1, 30) i; CREATE TABLE app.u AS TABLE app.t")
        ok(session, "SET orochi.default_part_schema = parts; SELECT orochi.create_distributed_table('app.t', 'k', 3)")
        ok(session, "SELECT orochi.create_hypertable('app.t', 'at', 20, migrate_data => true); ALTER TABLE app.u ADD PRIMARY KEY (k)")
        ok(session, "SELECT orochi.create_distributed_table_concurrently('app.u', 'k', 3)")
        ok(session, f"SELECT orochi.add_node('127.0.0.1', {spare.port})")
        ok(session, "SELECT orochi.move_shard('app.t', 0, 3)")
        check("parts")
        ok(session, "SELECT orochi.set_part_schema('app.t', 'moved'), orochi.set_part_schema('app.u', 'moved')")
        ok(session, "ALTER SCHEMA moved RENAME TO renamed")
        ok(session, "SELECT orochi.split_shards('app.u', 6)")
        check("renamed")
        dump = first.run("pg_dump", "-n", "app", first.dsn()).stdout
        ok(session, "DROP SCHEMA renamed CASCADE")
        check("app")
        ok(session, "DROP SCHEMA app CASCADE")
        first.psql(dump)
        check("renamed")
