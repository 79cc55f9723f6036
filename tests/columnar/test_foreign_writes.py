"""Code that takes a columnar table for a heap fails before it does harm, and tables that it has damaged can be salvaged."""

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

TABLES = """
    CREATE TABLE expected AS SELECT i AS id, CASE i WHEN 7 THEN (SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) n) END AS note
        FROM generate_series(1, 3000) i;
    CREATE TABLE plain AS TABLE expected;
    CREATE TABLE striped USING columnar AS TABLE expected"""
SWAP = """UPDATE pg_class c SET relfilenode = o.relfilenode, reltoastrelid = o.reltoastrelid FROM pg_class o
    WHERE c.relname IN ('plain', 'striped') AND o.relname IN ('plain', 'striped') AND c.oid <> o.oid"""
RELABEL = "UPDATE pg_class SET relam = (SELECT oid FROM pg_am WHERE amname = '{}') WHERE relname = '{}'"


def problems(session, table):
    return [problem for (problem,) in ok(session, f"SELECT problem FROM orochi.columnar_check('{table}')")]


def test_commit_refuses_a_file_of_another_access_method(server, database):
    session = server.connect(database)
    ok(session, TABLES)
    for change in (SWAP, RELABEL.format("heap", "striped"), RELABEL.format("columnar", "plain")):
        for transaction in ("{}", "BEGIN; SAVEPOINT s; {}; RELEASE s; SELECT 1; COMMIT", "BEGIN; {}; PREPARE TRANSACTION 'swap'"):
            assert perform(session, transaction.format(change)).error[0] == "0A000", (change, transaction)
        ok(session, f"BEGIN; SAVEPOINT s; {change}; ROLLBACK TO s; COMMIT")
    for table in ("plain", "striped"):
        assert ok(session, f"TABLE {table} ORDER BY id") == ok(session, "TABLE expected ORDER BY id")


def test_swapped_files_are_reported_and_salvaged(make_server):
    server = make_server(config={"autovacuum": "off", "orochi.mover_enabled": "off", "wal_level": "replica"})
    server.query(f"CREATE EXTENSION orochi; {TABLES}")
    for libraries, statement in (("", SWAP), ("orochi", "INSERT INTO plain VALUES (0, 'after the swap')")):
        server.configure({"shared_preload_libraries": libraries})
        server.restart()
        server.query(statement)
    session = server.connect()
    expected = ok(session, "TABLE expected ORDER BY id")
    assert problems(session, "striped") == ["the table is columnar, but has the file of a heap"]
    assert problems(session, "plain") == ["the table is not columnar, but has the files of a columnar table"]
    assert ok(session, "SELECT * FROM orochi.columnar_salvage(NULL::striped) ORDER BY id") == expected
    assert ok(session, "SELECT * FROM orochi.columnar_salvage(NULL::plain) ORDER BY id") == [("0", "after the swap"), *expected]
    ok(session, "ALTER TABLE striped RENAME TO damaged")
    for table in ("plain", "damaged"):
        ok(session, f"CREATE TABLE recovered AS SELECT * FROM orochi.columnar_salvage(NULL::{table})")
        ok(session, f"TRUNCATE {table}; INSERT INTO {table} TABLE recovered; DROP TABLE recovered")
        assert ok(session, f"SELECT * FROM {table} WHERE id > 0 ORDER BY id") == expected
    assert problems(session, "damaged") == []
    assert perform(session, "SELECT orochi.columnar_check('expected')").error[0] == "42809"


def test_heap_pages_are_reported_and_salvaged(make_server):
    server = make_server(config={"autovacuum": "off", "orochi.mover_enabled": "off", "wal_level": "replica"})
    server.query(f"CREATE EXTENSION orochi; {TABLES}")
    server.configure({"shared_preload_libraries": ""})
    server.restart()
    for statement in (RELABEL.format("heap", "striped"), "INSERT INTO striped SELECT generate_series(3001, 4000)", RELABEL.format("columnar", "striped")):
        server.query(statement)
    server.configure({"shared_preload_libraries": "orochi"})
    server.restart()
    session = server.connect()
    assert problems(session, "striped") == ["the table's main file has heap pages, whose rows no query reads"]
    assert ok(session, "SELECT count(*), count(DISTINCT id) FROM orochi.columnar_salvage(NULL::striped)") == [("4000", "4000")]


@pytest.mark.parametrize("rows", [0, 5])
def test_a_writer_reads_its_small_table(server, database, rows):
    """Such a table reports more blocks to a writer than it has."""
    session = server.connect(database)
    ok(session, "CREATE TABLE t (i int) USING columnar; CREATE INDEX ON t USING brin (i)")
    ok(session, f"BEGIN; INSERT INTO t SELECT generate_series(1, {rows}); SET LOCAL enable_seqscan = off")
    for source in ("t WHERE i > 0", "t TABLESAMPLE SYSTEM (100)", "t WHERE ctid < '(9,1)'"):
        assert ok(session, f"SELECT count(*) FROM {source}") == [(str(rows),)]
    assert ok(session, "ANALYZE t; SELECT reltuples FROM pg_class WHERE relname = 't'") == [(str(rows),)]
