"""Chunks and shards in the companion of their table's schema, or in one of the user's choice."""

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
        ("SELECT", "_public_parts"),
        ("""SELECT orochi.set_part_schema('m', 'My "parts"')""", 'My "parts"'),
        ('''ALTER SCHEMA "My ""parts""" RENAME TO parts''', "parts"),
        ("ALTER TABLE m SET SCHEMA other", "parts"),
        ("SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m') c", "parts"),
        ("CALL orochi.merge_chunks('m', 20, 100)", "parts"),
        ("CREATE INDEX CONCURRENTLY ON m (at DESC)", "parts"),
        ("SELECT orochi.create_distributed_table('m', 'at', 2)", "parts"),
        ("DROP SCHEMA parts CASCADE; CREATE SCHEMA parts", "_other_parts"),
        ("SELECT orochi.set_part_schema('m', 'parts'); SELECT orochi.set_part_schema('m', NULL)", "_other_parts"),
        ("ALTER SCHEMA other RENAME TO new; CREATE SCHEMA other; SET search_path = public, new", "_new_parts"),
        ("DROP SCHEMA _new_parts CASCADE; SELECT orochi.set_part_schema('m', NULL)", "_new_parts"),
        ("ALTER TABLE m SET SCHEMA public", "_public_parts"),
        ("SELECT orochi.set_part_schema('m', 'public')", "public"),
    ]
    for number, (statement, expected) in enumerate(steps, 1):
        ok(session, statement)
        assert ok(session, f"INSERT INTO m VALUES ({number * 100}); SELECT count(*) FROM m") == [(str(25 + number),)]
        assert schemas(session, "m") == [expected], statement


DAILY = "CREATE MATERIALIZED VIEW {0}.tens WITH (orochi.continuous) AS SELECT orochi.time_bucket(10, at), count(*) FROM {0}.m GROUP BY 1"
RELATIONS = "SELECT relname FROM pg_class WHERE relnamespace = '{}'::regnamespace AND relkind IN ('r', 'p', 'v') ORDER BY 1"


def test_a_schema_has_only_what_its_user_has_created(server, database):
    session = server.connect(database)
    ok(session, f"{HYPERTABLE.format('m')}; CREATE TABLE d (k int); SELECT orochi.create_distributed_table('d', 'k', 2)")
    ok(session, DAILY.format("public"))
    assert ok(session, RELATIONS.format("public")) == [("d",), ("m",), ("tens",)]
    for statement in ("DROP TABLE _public_parts._tens_data CASCADE", "DROP VIEW _public_parts._tens_query CASCADE", "DROP SCHEMA _public_parts CASCADE"):
        assert perform(session, statement).error[0] == "2BP01", statement
    assert perform(session, "ALTER SCHEMA _public_parts RENAME TO mine").error[0] == "0A000"
    ok(session, "DROP SCHEMA public CASCADE")
    assert ok(session, "SELECT to_regnamespace('_public_parts')") == [(None,)]


@pytest.mark.slow
def test_parts_in_their_tables_schema_are_protected(server, database):
    """Earlier versions have left them there."""
    session = server.connect(database)
    ok(session, f"{HYPERTABLE.format('m')}; CREATE TABLE d (k int); SELECT orochi.create_distributed_table('d', 'k', 2)")
    ok(session, """ALTER TABLE _public_parts.m_0 SET SCHEMA public; ALTER TABLE _public_parts.d_shard_0 SET SCHEMA public;
        CREATE TABLE own PARTITION OF m FOR VALUES FROM (100) TO (110); DROP TABLE own""")
    for statement in ("DROP TABLE public.m_0", "DROP TABLE IF EXISTS public.m_0 CASCADE", "DROP TABLE public.d_shard_0"):
        assert perform(session, statement).error[0] == "2BP01", statement
    ok(session, "BEGIN; DROP TABLE public.m_0, m; ROLLBACK; BEGIN; SELECT orochi.drop_chunks('m', 10); ROLLBACK")
    ok(session, "SELECT orochi.set_part_schema('m', NULL); DROP TABLE _public_parts.m_0")


@pytest.mark.slow
@pytest.mark.parametrize("schema", ["private", "ä" * 31])
def test_the_companion_follows_the_privileges_of_its_schema(server, database, schema):
    session = server.connect(database)
    ok(session, f"CREATE SCHEMA {schema} AUTHORIZATION pg_monitor; SET ROLE pg_monitor; {HYPERTABLE.format(f'{schema}.m')}")
    ok(session, f"CREATE INDEX ON {schema}.m (at DESC); GRANT SELECT ON {schema}.m TO PUBLIC; RESET ROLE")
    [(chunk,), *_] = ok(session, f"SELECT orochi.show_chunks('{schema}.m')")
    for change, is_permitted in [("SELECT", False), (f"GRANT USAGE ON SCHEMA {schema} TO PUBLIC", True), (f"REVOKE ALL ON SCHEMA {schema} FROM PUBLIC", False),
                                 (f"ALTER SCHEMA {schema} OWNER TO pg_checkpoint", True)]:
        ok(session, f"RESET ROLE; {change}; SET ROLE pg_checkpoint")
        assert (perform(session, f"TABLE {chunk}").error is None) == is_permitted, change
    ok(session, "RESET ROLE")
    files = f"SELECT relfilenode FROM pg_class JOIN pg_index ON indexrelid = oid WHERE indrelid = '{chunk}'::regclass"
    for option in ("", "CONCURRENTLY"):
        before = ok(session, files)
        ok(session, f"REINDEX SCHEMA {option} {schema}")
        assert not set(before) & set(ok(session, files))
    ok(session, f"DROP TABLE {schema}.m; DROP SCHEMA {schema}")
    assert not ok(session, "SELECT FROM pg_namespace WHERE nspname LIKE '%parts'")


@pytest.mark.slow
def test_another_roles_schema_is_no_companion(server, database):
    session = server.connect(database)
    ok(session, f"CREATE SCHEMA _public_parts AUTHORIZATION pg_monitor; {HYPERTABLE.format('m')}")
    assert schemas(session, "m") == ["public"]


@pytest.mark.slow
@pytest.mark.parametrize("options", ["-n a", "-N b", "-t a.m -t a.tens", "-t a.*"])
def test_dumps_have_the_companion(server, database, options):
    """The sealed history of an aggregate is only in its storage."""
    session = server.connect(database)
    ok(session, f"CREATE SCHEMA a; CREATE SCHEMA b; {HYPERTABLE.format('a.m')}; {HYPERTABLE.format('b.m')}")
    ok(session, DAILY.format("a"))
    ok(session, "SELECT orochi.drop_chunks('a.m', 10)")
    content = "SELECT (SELECT count(*) FROM a.m), (SELECT sum(count) FROM a.tens), (SELECT count(*) FROM b.m)"
    assert ok(session, content) == [("16", "25", "25")]
    dump = server.run("pg_dump", *options.split(), server.dsn(database)).stdout
    ok(session, "DROP SCHEMA a CASCADE" + "; CREATE SCHEMA a" * options.startswith("-t"))
    server.psql(dump, database)
    assert ok(session, content) == [("16", "25", "25")]
    assert ok(session, RELATIONS.format("a")) == [("m",), ("tens",)]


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
    assert [schemas(session, table) for table in ("a", "b", "_public_parts._daily_data")] == [["parts"]] * 3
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
        check("_app_parts")
        ok(session, "DROP SCHEMA app CASCADE")
        first.psql(dump)
        check("renamed")
