"""The servers of the SQL files, and their cleanup: a file may create any schema or role."""

import functools
from contextlib import closing, contextmanager

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.cold import cold_tier
from harness.server import Server
from harness.session import ok
from harness.sql_files import comparison
from harness.sql_files.parser import KIND_GROUPS, parse

DATABASE = "sql_file"
_SCHEMAS = "SELECT oid::regnamespace FROM pg_namespace WHERE nspname !~ '^(pg_|orochi|information_schema$)'"
_CREATE_PUBLIC = "CREATE SCHEMA public AUTHORIZATION pg_database_owner; GRANT USAGE ON SCHEMA public TO PUBLIC"
_ROLES = "SELECT oid::regrole FROM pg_roles WHERE rolname !~ '^(pg_|orochi)'"


@contextmanager
def dropping_new_roles(server, database):
    before = set(server.query(_ROLES))
    try:
        yield
    finally:
        for role, in set(server.query(_ROLES)) - before:
            server.query(f"DROP OWNED BY {role} CASCADE", database=database)
            server.query(f"DROP ROLE {role}", database=database)


@contextmanager
def new_database(server, extension):
    server.create_database(DATABASE, extension)
    try:
        yield DATABASE
    finally:
        server.query(f"DROP DATABASE {DATABASE} WITH (FORCE)")


@pytest.fixture(scope="module")
def baseline_of(installation):
    """Runs the text of a file, once, on a server that has not loaded Orochi."""
    server = Server(installation, preload="", name="plain")

    @functools.cache
    def run(text):
        with new_database(server, extension=False) as database, dropping_new_roles(server, database):
            return comparison.run_baseline(parse(text), server, database)

    try:
        server.init().start()
        yield run
    finally:
        server.destroy()


@pytest.fixture(scope="module")
def sql_cluster(installation):
    with Cluster(installation) as cluster:
        cluster.start()
        # The extension belongs to the schema in which it was created, and would be dropped with it.
        cluster.query(f"ALTER SCHEMA public RENAME TO orochi_home; {_CREATE_PUBLIC}")
        # Later single-shard tables are co-located with this one.
        cluster.query("CREATE TABLE orochi_home.anchor (); SELECT orochi.create_distributed_table('orochi_home.anchor', NULL)")
        yield cluster


@pytest.fixture(scope="module")
def cold_server(installation):
    with cold_tier(installation) as tier:
        yield tier.server


@contextmanager
def emptying(cluster):
    """A cluster has only one distributed database, so it cannot have a new one for each file."""
    try:
        yield
    finally:
        with closing(cluster.connect(2)) as session:
            for schema, in ok(session, _SCHEMAS):
                ok(session, f"DROP SCHEMA IF EXISTS {schema} CASCADE")
            ok(session, _CREATE_PUBLIC)
    assert not cluster.disasters()


@pytest.fixture
def target(request, installation, kind):
    """The servers and the empty database for the test's parameter `kind`. Only these are started."""
    if not settings.COLUMNAR and kind != "row_store":
        pytest.skip("heap is tested against heap")
    if kind in KIND_GROUPS["cluster"]:
        cluster = request.getfixturevalue("sql_cluster")
        # The first sessions reach single-shard tables from other nodes than their owner.
        owner = int(cluster.scalar("SELECT node FROM orochi.shards WHERE table_name = 'orochi_home.anchor'::regclass"))
        servers = cluster.servers[owner:] + cluster.servers[:owner]
        with dropping_new_roles(servers[0], cluster.database), emptying(cluster):
            yield servers, cluster.database
    elif kind == "cold_chunks":
        server = request.getfixturevalue("cold_server")
        with new_database(server, extension=True) as database, dropping_new_roles(server, database):
            yield [server], database
    else:
        server = request.getfixturevalue("server")
        database = request.getfixturevalue("database")
        with dropping_new_roles(server, database):
            yield [server], database
