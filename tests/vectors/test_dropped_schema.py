"""Dropping the schema of the vector types leaves the extension and the tables of other schemas alone."""

import contextlib

import pytest

from harness import old_extension, settings
from harness.catalog import describe_extension, differences
from harness.cluster import Cluster
from harness.session import ok, perform
from harness.vector_alias import server_with_alias

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]

TABLES = """CREATE SCHEMA books;
    CREATE TABLE books.entries USING columnar AS SELECT generate_series(1, 100) AS n;
    CREATE TABLE books.indexed AS TABLE books.entries;
    CREATE INDEX ON books.indexed USING columnstore (n);
    CREATE TABLE books.readings AS TABLE books.entries;
    SELECT orochi.create_hypertable('books.readings', 'n', 50, migrate_data => true);
    CREATE TABLE books.items AS SELECT n, ARRAY[n, 0]::vector(2) AS v FROM books.entries;
    CREATE INDEX ON books.items USING hnsw (v vector_l2_ops);
    CREATE TABLE doomed USING columnar AS TABLE books.items"""
CONTENTS = """SELECT (SELECT sum(n) FROM books.entries), (SELECT sum(n) FROM books.indexed), (SELECT sum(n) FROM books.readings),
    (SELECT max(v::text) FROM books.items), ARRAY(SELECT relname FROM pg_class WHERE relnamespace = 'books'::regnamespace ORDER BY 1)"""
SEARCH = "SELECT n FROM books.items ORDER BY v <-> '[7,1]'::vector LIMIT 1"
SCHEMA = "SELECT typnamespace::regnamespace FROM pg_type WHERE typname = 'vector'"


def check_reset(session, drop):
    catalog = describe_extension(session)
    ok(session, TABLES)
    before = ok(session, CONTENTS)
    ok(session, drop)
    assert ok(session, CONTENTS) == before
    assert ok(session, "SELECT to_regclass('doomed')") == [(None,)]
    ok(session, "CREATE SCHEMA IF NOT EXISTS public")
    assert ok(session, SEARCH) == [("7",)]
    assert not differences(describe_extension(session), catalog)
    assert not ok(session, "SELECT FROM pg_seclabel WHERE provider = 'orochi_vectors'")


@pytest.mark.parametrize("drop", [
    pytest.param("ALTER DATABASE {database} OWNER TO {role}; SET ROLE {role}; DROP SCHEMA public CASCADE; RESET ROLE", id="owner"),
    pytest.param("ALTER SCHEMA public OWNER TO {role}; DROP OWNED BY {role} CASCADE", id="owned"),
    pytest.param("ALTER SCHEMA public RENAME TO old; CREATE SCHEMA public; DROP SCHEMA IF EXISTS missing, old CASCADE", id="renamed"),
    pytest.param("DO $$ BEGIN DROP SCHEMA public CASCADE; CREATE SCHEMA new; ALTER SCHEMA new RENAME TO public; END $$", id="function"),
    pytest.param("ALTER EXTENSION plpgsql ADD SCHEMA public; CREATE SCHEMA other; DROP SCHEMA other; ALTER EXTENSION plpgsql DROP SCHEMA public; "
                 "DROP SCHEMA public CASCADE", id="member"),
])
def test_other_schemas_survive(server, database, drop):
    role = f"{database}_owner"
    with contextlib.closing(server.connect(database)) as session:
        ok(session, f"CREATE ROLE {role}")
        check_reset(session, drop.format(database=database, role=role))
        ok(session, f"REASSIGN OWNED BY {role} TO CURRENT_USER; DROP ROLE {role}")


@pytest.mark.parametrize("update", ["SELECT", "ALTER EXTENSION orochi UPDATE"])
def test_database_of_the_previous_release(server, database, update):
    server.query("DROP EXTENSION orochi", database=database)
    old_extension.create_extension(server, "0.6.0", database)
    with contextlib.closing(server.connect(database)) as session:
        ok(session, update)
        check_reset(session, "DROP SCHEMA public CASCADE")


def test_refused_drop_moves_nothing_and_an_empty_schema_needs_no_cascade(server, database):
    with contextlib.closing(server.connect(database)) as session:
        ok(session, "CREATE TABLE t (n int)")
        for statement, sqlstate in [("SET ROLE pg_monitor; DROP SCHEMA public CASCADE", "42501"), ("DROP SCHEMA public", "2BP01"),
                                    ("SECURITY LABEL FOR orochi_vectors ON TABLE t IS 'parked'", "42809")]:
            assert perform(session, statement).error[0] == sqlstate
            assert ok(session, SCHEMA) == [("public",)]
        ok(session, "DROP TABLE t; DROP SCHEMA public")
        assert ok(session, SCHEMA) == [("orochi",)]
        ok(session, "DROP EXTENSION orochi; CREATE SCHEMA public; CREATE EXTENSION orochi")
        assert ok(session, SCHEMA) == [("public",)]
        ok(session, "DROP SCHEMA public, orochi CASCADE")


@pytest.mark.parametrize("has_extension", [False, True])
def test_dump_without_public(server, database, has_extension):
    server.psql(f"{TABLES}; DROP SCHEMA public CASCADE", database)
    server.create_database("restored", extension=has_extension)
    try:
        server.psql(server.run("pg_dump", server.dsn(database)).stdout, "restored")
        assert server.query(CONTENTS, database="restored") == server.query(CONTENTS, database=database)
    finally:
        server.query("DROP DATABASE restored WITH (FORCE)")


def test_alias_and_a_schema_that_belongs_to_an_extension(installation):
    with server_with_alias(installation) as server, contextlib.closing(server.connect()) as session:
        ok(session, "CREATE EXTENSION vector")
        check_reset(session, "DROP SCHEMA public CASCADE")
        extensions = server.installation.sharedir / "extension"
        (extensions / "landlord.control").write_text("default_version = '1'\nschema = 'pg_catalog'\n")
        (extensions / "landlord--1.sql").write_text("CREATE SCHEMA rented;")
        ok(session, "CREATE EXTENSION landlord; CREATE EXTENSION vector SCHEMA rented; DROP EXTENSION landlord CASCADE")
        ok(session, "CREATE EXTENSION IF NOT EXISTS vector")
        assert ok(session, SEARCH) == [("7",)]


def test_cluster(installation):
    with Cluster(installation, size=2) as cluster:
        first = cluster.start().servers[0]
        first.psql("""CREATE SCHEMA books; CREATE TABLE books.items USING columnar AS SELECT n, ARRAY[n, 0]::vector(2) AS v FROM generate_series(1, 100) n;
            SELECT orochi.create_distributed_table('books.items', 'n', 2)""")
        for statement, schema in ("DROP SCHEMA public CASCADE", "orochi"), ("CREATE SCHEMA public", "public"):
            first.query(statement)
            for node in cluster.servers:
                assert node.query(SCHEMA) == [(schema,)]
                assert node.query(f"SET search_path = {schema}; {SEARCH}") == [("7",)]
