"""The installation and update scripts create the same objects under any session settings."""

import shutil
from contextlib import closing

import pytest

from harness import release, settings
from harness.catalog import describe_extension, differences
from harness.server import Server
from harness.session import ok
from harness.vector_alias import server_with_alias

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
ALIASES = ("timescaledb", "timescaledb_toolkit", "vector")
UNUSUAL = {
    "array_nulls": "off", "backslash_quote": "off", "bytea_output": "escape", "datestyle": "SQL,DMY", "default_table_access_method": "columnar",
    "default_tablespace": "spare", "default_toast_compression": "lz4", "default_transaction_isolation": "serializable", "extra_float_digits": "-15",
    "intervalstyle": "sql_standard", "orochi.default_table_type": "single_shard", "plpgsql.variable_conflict": "use_column", "quote_all_identifiers": "on",
    "row_security": "off", "session_replication_role": "replica", "standard_conforming_strings": "off", "timezone": "Pacific/Chatham",
    "transform_null_equals": "on", "xmloption": "document",
}
TABLESPACE = "SET allow_in_place_tablespaces = on; CREATE TABLESPACE spare LOCATION ''"


@pytest.fixture(scope="module")
def host(installation):
    """A server with the released scripts, the aliases, and an extension that requires Orochi."""
    with server_with_alias(installation) as server:
        scripts = server.installation.sharedir / "extension"
        for script in release.FILES.glob("orochi--*.sql"):
            (scripts / script.name).unlink(missing_ok=True)
            shutil.copy(script, scripts)
        (scripts / "dependent.control").write_text("default_version = '1'\nrequires = 'orochi'\n")
        (scripts / "dependent--1.sql").write_text("CREATE TABLE dependent (id int)")
        server.psql(TABLESPACE)
        yield server


def describe(server, database, extensions=("orochi",)):
    with closing(server.connect(database)) as session:
        return {(name, *key): value for name in extensions for key, value in describe_extension(session, name).items()}


@pytest.fixture(scope="module")
def expected(host):
    host.create_database("usual")
    return describe(host, "usual")


def run_with_unusual_settings(server, database, sql):
    """Also checks that the rest of the transaction keeps them."""
    server.create_database(database, extension=False)
    # SET would refuse an access method that does not exist yet.
    server.configure({"default_table_access_method": "columnar"})
    server.restart()
    show = "SELECT " + ", ".join(f"current_setting('{name}')" for name in UNUSUAL)
    with closing(server.connect(database)) as session:
        ok(session, "; ".join(f"SET {name} = '{value}'" for name, value in UNUSUAL.items() if value != "columnar"))
        before = ok(session, show)
        assert ok(session, f"{sql}; {show}") == before


def test_every_update_script(host, expected):
    run_with_unusual_settings(host, "updated", "CREATE EXTENSION orochi VERSION '0.1.0'; ALTER EXTENSION orochi UPDATE")
    assert not differences(describe(host, "updated"), expected)


@pytest.mark.slow
def test_installation_with_aliases(host):
    extensions = ("orochi", *ALIASES)
    create = "; ".join(f"CREATE EXTENSION {name}" for name in extensions)
    host.query(create)
    run_with_unusual_settings(host, "aliases", create)
    assert not differences(describe(host, "aliases", extensions), describe(host, "postgres", extensions))


@pytest.mark.slow
def test_cascade_of_another_extension(host, expected):
    run_with_unusual_settings(host, "cascaded", "CREATE EXTENSION dependent CASCADE")
    assert not differences(describe(host, "cascaded"), expected)
    assert host.scalar("SELECT amname FROM pg_class JOIN pg_am a ON a.oid = relam WHERE relname = 'dependent'", database="cascaded") == "columnar"


@pytest.mark.slow
def test_installation_without_preloading(make_server, expected):
    server = make_server(preload="")
    server.psql(TABLESPACE)
    run_with_unusual_settings(server, "unloaded", "CREATE EXTENSION orochi")
    assert not differences(describe(server, "unloaded"), expected)


@pytest.mark.slow
def test_update_repairs_earlier_installations(host, expected, copies):
    server = Server(host.installation, preload="")
    copies.append(server)
    server.init().start().psql("SET standard_conforming_strings = off; CREATE EXTENSION orochi VERSION '0.3.0'")
    server.configure({"shared_preload_libraries": "orochi"})
    server.restart().psql("""
        SELECT format('ALTER TABLE %s SET ACCESS METHOD columnar', oid::regclass) FROM pg_class
            WHERE relnamespace = 'orochi_internal'::regnamespace AND relkind = 'r' \\gexec
        CREATE PROCEDURE work(int, jsonb) LANGUAGE sql AS '';
        SELECT orochi.add_job('work', '1 day');
        ALTER EXTENSION orochi UPDATE""")
    assert not differences(describe(server, "postgres"), expected)
    assert len(server.query("TABLE orochi.jobs")) == 1


@pytest.mark.slow
def test_parts_of_a_continuous_aggregate_are_local_heaps(server, database):
    server.psql("""CREATE TABLE m (at timestamptz NOT NULL); SELECT orochi.create_hypertable('m', 'at'); INSERT INTO m VALUES ('2025-01-01');
        SET default_table_access_method = columnar; SET orochi.default_table_type = single_shard;
        CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS SELECT orochi.time_bucket('1 day', at), count(*) FROM m GROUP BY 1""", database)
    assert not server.query("SELECT relname FROM pg_class JOIN pg_am a ON a.oid = relam WHERE amname = 'columnar'", database=database)
    assert not server.query("TABLE orochi.distributed_tables", database=database)
