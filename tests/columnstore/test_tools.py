"""Columnstore indexes with dumps, logical replication, extension updates and pg_repack, and without preloading."""

import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from harness import old_extension, process, settings
from harness.columnstore_tables import (
    DEFINITION,
    INDEXED,
    NO_MAINTENANCE,
    await_older_snapshots,
    check,
    check_writes,
    cover,
    create_indexed_table,
    create_table,
    fingerprint,
    insert,
    session_without_maintenance,
    stripe_shares,
    write,
)
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]

ROOT = Path(__file__).resolve().parents[2]
INDEXES = "SELECT pg_get_indexdef(indexrelid), indisvalid FROM pg_index WHERE pg_get_indexdef(indexrelid) ~ 'USING columnstore' ORDER BY 1"


@pytest.fixture
def session(server, database):
    with session_without_maintenance(server, database) as session:
        yield session


@pytest.fixture
def target(server, database):
    """The name of an empty database."""
    name = f"{database}_target"
    server.create_database(name, extension=False)
    yield name
    server.query(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.mark.gate
@pytest.mark.slow(unless="exit-on-error")
@pytest.mark.parametrize("option", ["--exit-on-error", "--single-transaction", "--jobs=2"])
def test_dump_and_restore(server, database, session, target, option):
    create_indexed_table(session)
    ok(session, f"""CREATE TABLE hyper ({DEFINITION}); SELECT orochi.create_hypertable('hyper', 'id', 3000); {insert('hyper', 1, 8900)};
        CREATE MATERIALIZED VIEW m AS TABLE t; CREATE TABLE converted AS TABLE t""")
    for table in ("hyper", "m", "converted"):
        ok(session, f"CREATE INDEX ON {table} USING columnstore ({INDEXED})")
    ok(session, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('hyper', older_than => 3000) c")
    ok(session, "ALTER TABLE converted SET ACCESS METHOD columnar")
    write(session, "hyper")
    dump = server.root / f"{database}.dump"
    server.run("pg_dump", "-Fc", "-f", dump, server.dsn(database))
    server.run("pg_restore", option, "-d", server.dsn(target), dump)
    with closing(server.connect(target)) as restored:
        assert ok(restored, INDEXES) == ok(session, INDEXES)
        for table, heaps in {"t": 1, "hyper": 2, "m": 1, "converted": 0}.items():
            assert ok(restored, fingerprint(table)) == ok(session, fingerprint(table))
            cover(restored, table)
            assert check(restored, table) == [100] * heaps
        check_writes(restored)
        ok(restored, "SELECT orochi.decompress_chunk(c) FROM orochi.show_chunks('hyper') c")
        check_writes(restored, "hyper", scans=3)


def test_database_as_template(server, database, session, target):
    create_indexed_table(session)
    write(session)
    session.close()
    for strategy in ("WAL_LOG", "FILE_COPY"):
        server.query(f"DROP DATABASE {target} WITH (FORCE)")
        server.query(f"CREATE DATABASE {target} TEMPLATE {database} STRATEGY {strategy}")
        with closing(server.connect(target)) as copied:
            assert 0 < check(copied)[0] < 100
            check_writes(copied)


@pytest.mark.gate
@pytest.mark.slow(unless="DEFAULT")
@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_logical_replication(make_server, identity):
    """The apply worker must tell the index of HOT updates, and must not look up rows in it."""
    server = make_server(config=NO_MAINTENANCE)
    server.create_database("publisher")
    server.create_database("subscriber")
    with closing(server.connect("publisher")) as publisher, closing(server.connect("subscriber")) as subscriber:
        key = ", PRIMARY KEY (id)" if identity == "DEFAULT" else ""
        for session in (publisher, subscriber):
            ok(session, f"CREATE TABLE t ({DEFINITION}{key}) WITH (fillfactor = 70); ALTER TABLE t REPLICA IDENTITY {identity}")
            ok(session, f"CREATE INDEX ON t USING columnstore ({INDEXED})")
        ok(publisher, f"{insert('t')}; CREATE PUBLICATION p FOR TABLE t")
        ok(publisher, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
        ok(subscriber, "CREATE SUBSCRIPTION s CONNECTION %s PUBLICATION p WITH (create_slot = false)", (server.dsn("publisher"),))

        def catch_up():
            # A system column keeps the query from using the index.
            rows = fingerprint("t WHERE tableoid <> 0")
            process.wait_until(lambda: ok(subscriber, rows) == ok(publisher, rows), 60, "the subscriber catches up")

        catch_up()
        for change in ("UPDATE t SET n = -1 WHERE id % 1000 = 0", "DELETE FROM t WHERE id = 77", insert("t", 5000, 5005),
                       f"TRUNCATE t; {insert('t', 2, 3001)}"):
            cover(subscriber)
            assert check(subscriber) == [100]
            ok(publisher, change)
            catch_up()
            await_older_snapshots(subscriber)
            ok(subscriber, "VACUUM (INDEX_CLEANUP on) t")
            assert check(subscriber)[0] < 100
        ok(subscriber, "DROP SUBSCRIPTION s")


def test_extension_update(server, session, target):
    old_extension.create_extension(server, "0.5.0", target)
    with closing(server.connect(target)) as updated:
        create_table(updated)
        # The library is newer than the SQL objects.
        ok(updated, "ALTER TABLE t ADD gone int; ALTER TABLE t DROP gone")
        assert ok(updated, """SELECT * FROM orochi.health() WHERE "check" IN ('health check', 'columnstore indexes')""") == []
        ok(updated, "ALTER EXTENSION orochi UPDATE")
        ok(updated, "SELECT orochi.create_columnstore_index('t')")
        check_writes(updated)


def test_drop_extension(session):
    create_indexed_table(session)
    ok(session, f"PREPARE q AS {fingerprint()}")
    before = ok(session, "EXECUTE q")
    ok(session, "DROP EXTENSION orochi CASCADE")
    assert ok(session, "EXECUTE q") == before
    assert ok(session, INDEXES) == []


@pytest.mark.parametrize("options", [[], ["--order-by=n"], ["--only-indexes"]], ids=["table", "ordered", "indexes"])
def test_pg_repack(installation, server, database, session, options):
    if not installation.has_extension("pg_repack"):
        subprocess.run([ROOT / "scripts/private-server", "repack"], env={**os.environ, "PG_CONFIG": str(installation.pg_config)}, check=True)
    if not installation.has_extension("pg_repack"):
        pytest.skip("pg_repack is not installed")
    create_indexed_table(session)
    ok(session, "CREATE EXTENSION pg_repack; ALTER TABLE t ADD PRIMARY KEY (id); DELETE FROM t WHERE id % 10 = 0")
    cover(session)
    before = ok(session, fingerprint())
    file = ok(session, "SELECT pg_relation_filenode('t_cs')")
    done = server.run("pg_repack", "-h", "127.0.0.1", "-p", server.port, "-U", "postgres", "--table=t", *options, database)
    assert "ERROR" not in done.stderr
    assert ok(session, "SELECT pg_relation_filenode('t_cs')") != file
    assert ok(session, fingerprint()) == before
    check(session)
    check_writes(session)


@pytest.mark.gate
def test_without_preloading(make_server):
    """Queries read the heap meanwhile, and writes keep the index correct."""
    server = make_server(config=NO_MAINTENANCE)
    server.query("CREATE EXTENSION orochi")
    with closing(server.connect()) as session:
        for table in ("t", "rebuilt", "dropped"):
            create_indexed_table(session, table)
    server.configure({"shared_preload_libraries": ""})
    with closing(server.restart().connect()) as session:
        write(session)
        ok(session, "VACUUM (INDEX_CLEANUP on) t")
        assert stripe_shares(session, fingerprint()) == []
        expected = ok(session, fingerprint())
        for statement in ("VACUUM FULL rebuilt", "VACUUM rebuilt", "REINDEX TABLE CONCURRENTLY rebuilt", "DROP INDEX dropped_cs",
                          f"CREATE INDEX ON dropped USING columnstore ({INDEXED})", "SELECT orochi.columnstore_refresh('dropped')",
                          "SELECT * FROM orochi.health()"):
            ok(session, statement)
    server.configure({"shared_preload_libraries": "orochi"})
    with closing(server.restart().connect()) as session:
        assert ok(session, fingerprint()) == expected
        assert 0 < check(session)[0] < 100
        for table in ("t", "rebuilt", "dropped"):
            check(session, table)
            cover(session, table)
            assert check(session, table) == [100]
