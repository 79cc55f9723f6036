"""pg_dump selects and excludes chunks and shards together with their table."""

from contextlib import closing

import pytest

from harness import settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TABLES = ["hyper", "sharded", "layered", "single"]
SETUP = "".join(f"CREATE TABLE {name} (k serial, at int, PRIMARY KEY (k, at)); INSERT INTO {name} (at) SELECT generate_series(1, 9);" for name in TABLES) + """
    SELECT create_distributed_table('sharded', 'k', 2), create_distributed_table('layered', 'k', 2), create_distributed_table('single', NULL);
    SELECT create_hypertable(name, 'at', 5, migrate_data => true) FROM unnest('{hyper,layered}'::regclass[]) name;
    SELECT compress_chunk(c) FROM show_chunks('hyper') c LIMIT 1;
    CREATE TABLE native (k int) PARTITION BY LIST (k); CREATE TABLE rest PARTITION OF native DEFAULT"""
AGGREGATE = """CREATE TABLE m AS SELECT date '2024-01-01' + i AS at FROM generate_series(1, 9) i; SELECT create_hypertable('m', 'at', migrate_data => true);
    CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS SELECT time_bucket('1 day', at), count(*) FROM m GROUP BY 1 WITH NO DATA"""
SELECTED, ALL = [f"--table=app.{name}" for name in TABLES], dict.fromkeys(TABLES, 9)
CASES = {
    "table": (SELECTED, ALL),
    "parallel": (["--table=app.layered", "--jobs=2"], {"layered": 9}),
    "schema": (["--schema=app"], ALL),
    "definitions": ([*SELECTED, "--schema-only"], dict.fromkeys(TABLES, 0)),
    "exclusions": (["--schema=app", "-Tapp.layered", "-Tapp.layered_k_seq", "--exclude-table-data=app.hyper"], {"hyper": 0, "sharded": 9, "single": 9}),
}


@pytest.fixture
def db(server, database):
    with closing(server.connect(database, options={"search_path": "app,orochi"})) as session:
        ok(session, "CREATE SCHEMA app")
        yield session


def replace_with_dump(server, db, options):
    """Returns the errors of the restore."""
    path, dsn = server.root / f"{db.info.dbname}.dump", server.dsn(db.info.dbname)
    assert not server.run("pg_dump", "-Fd", "--no-sync", "-f", path, "-d", dsn, *options).stderr
    ok(db, "DROP SCHEMA app CASCADE")
    if "--schema=app" not in options:
        ok(db, "CREATE SCHEMA app")
    return server.run("pg_restore", "-d", dsn, path, check=False).stderr


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("case", CASES)
def test_restores(server, db, case):
    options, expected = CASES[case]
    ok(db, SETUP)
    assert not replace_with_dump(server, db, options)
    restored = [name for name in TABLES if ok(db, "SELECT FROM pg_class WHERE starts_with(relname, %s) AND relkind <> 'v'", (name,))]
    assert {name: len(ok(db, f"TABLE {name}")) for name in restored} == expected
    for name in restored:
        assert ok(db, f"INSERT INTO {name} (at) VALUES (100) RETURNING at") == [("100",)]


@pytest.mark.slow
def test_unqualified_patterns_and_native_partitions(server, db):
    ok(db, SETUP)
    dump = server.run("pg_dump", "-thyper", "-tnative", "-d", f"{server.dsn(db.info.dbname)} options='-c search_path=app'").stdout
    assert "\n9\t9\n" in dump and "app.native" in dump and "app.rest" not in dump


@pytest.mark.slow
@pytest.mark.parametrize(("option", "relation"), [("--table=app.m", "m"), ("--schema=app", "daily")])
def test_hypertable_with_an_aggregate(server, db, option, relation):
    refresh = "CALL refresh_continuous_aggregate('daily', NULL, NULL)"
    ok(db, AGGREGATE)
    ok(db, refresh)
    errors = replace_with_dump(server, db, [option])
    assert "CREATE TRIGGER" in errors if relation == "m" else not errors
    assert len(ok(db, f"TABLE {relation}")) == 9
    ok(db, "INSERT INTO m VALUES ('2023-01-01')")
    if relation == "daily":
        ok(db, refresh)
    assert len(ok(db, f"TABLE {relation}")) == 10
