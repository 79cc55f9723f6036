"""Vectorized scans of heaps report values as they are stored, and fetch no more of them than a sequential scan."""

import pytest

from harness import settings
from harness.heap_vacuum import vacuum
from harness.session import ok
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension")]

PARTIAL_READS = ["body IS NOT NULL", "body <> ''", "body = 'short'", "octet_length(body) > 9", "left(body, 2) = 'ab'", "substr(body, 3, 2) = 'ab'",
                 "body IN ('short', '')", "body IS DISTINCT FROM 'short'", "coalesce(body, '') <> ''", "nullif(body, '') IS NULL",
                 "starts_with(body, 'a')", "length(raw) > 9", "raw <> ''", "substring(raw FROM 1 FOR 1) > 'a'", "id < 20 AND body LIKE '%a%' OR id > 900"]
QUERIES = [*(f"SELECT k, count(*) FROM notes WHERE {condition} GROUP BY k" for condition in PARTIAL_READS),
           "SELECT k, count(body), count(nullif(body, '')), sum(octet_length(body)), max(left(body, 5)) FROM notes GROUP BY k",
           "SELECT count(*) FILTER (WHERE raw <> '') FROM notes",
           "SELECT count(body), count(raw) FROM (SELECT body, raw, k FROM notes OFFSET 0) n WHERE k > 0",
           "SELECT kind, count(body), sum(octet_length(body)) FROM notes JOIN kinds USING (k) GROUP BY kind",
           "SELECT id, body FROM notes ORDER BY price DESC, id LIMIT 3",
           "SELECT id, body FROM notes JOIN kinds USING (k) ORDER BY kind, price DESC, id LIMIT 3"]


@pytest.fixture(name="session")
def session_with_notes(server, database):
    """The bodies are null, empty, short, compressed inline, external, and both external and compressed."""
    session = server.connect(database, options={"max_parallel_workers_per_gather": 0})
    ok(session, """CREATE TABLE notes (id int, k int, price numeric(10, 2), body text, raw bytea)
            WITH (autovacuum_enabled = off, toast.autovacuum_enabled = off);
        INSERT INTO notes SELECT g, g % 7, g % 100, body, body::bytea FROM generate_series(1, 3000) g,
            (SELECT string_agg(md5(i::text), '') AS noise FROM generate_series(1, 200) i) n,
            LATERAL (SELECT coalesce((ARRAY['', repeat('ab', 5000), noise, repeat('a', 30000) || noise])[g % 20],
                CASE WHEN g % 3 > 0 THEN 'short' END) AS body) b;
        CREATE TABLE kinds AS SELECT g AS k, 'kind ' || g % 3 AS kind FROM generate_series(0, 2000) g""")
    vacuum(session, "ANALYZE notes, kinds")
    yield session
    session.close()


def run(session, sql):
    """The sorted rows, and the blocks that were read from the TOAST table."""
    counter = "SELECT pg_stat_get_xact_blocks_fetched(reltoastrelid) FROM pg_class WHERE relname = 'notes'"
    before = int(ok(session, f"BEGIN; {counter}")[0][0])
    rows = ok(session, sql)
    after = int(ok(session, counter)[0][0])
    ok(session, "COMMIT")
    return sorted(rows, key=str), after - before


def scan_of_notes(session, sql):
    return next(node.get("Custom Plan Provider") for node in nodes(session, sql) if node.get("Relation Name") == "notes")


@pytest.mark.parametrize("scan", ["HeapScan", "ColumnstoreScan"])
def test_fetches_no_more_than_a_sequential_scan(session, scan):
    if scan == "ColumnstoreScan":
        ok(session, "CREATE INDEX ON notes USING columnstore (id, k, price, body, raw)")
        ok(session, "UPDATE notes SET price = price + 1 WHERE id % 10 = 5 AND id < 600")
    expected = {}
    ok(session, "SET orochi.enable_columnar_scan = off")
    for sql in QUERIES:
        expected[sql] = run(session, sql)
    ok(session, "RESET orochi.enable_columnar_scan; SET orochi.enable_heap_scan = on")
    assert [sql for sql in QUERIES[:len(PARTIAL_READS)] if scan_of_notes(session, sql) != scan] == []
    for sql in QUERIES:
        rows, blocks = run(session, sql)
        assert rows == expected[sql][0] and blocks <= expected[sql][1], sql
    configure(session, PARALLEL)
    for sql in QUERIES:
        assert run(session, sql)[0] == expected[sql][0], sql


@pytest.mark.gate
def test_stored_form(session):
    ok(session, """CREATE VIEW bodies AS SELECT k, body FROM notes OFFSET 0;
        CREATE FUNCTION bytes(value text) RETURNS int LANGUAGE sql AS 'SELECT PG_COLUMN_SIZE(value)';
        CREATE FUNCTION nested(value text) RETURNS int LANGUAGE sql AS 'SELECT bytes(value)';
        CREATE FUNCTION standard(value text) RETURNS int RETURN bytes(value);
        CREATE FUNCTION procedural(value text) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN pg_column_size(value); END'""")
    queries = ["SELECT sum(pg_column_size(body)), count(pg_column_compression(body)), sum(pg_column_size(price)) FROM notes",
               "SELECT sum(pg_column_size(notes)) FROM notes", "SELECT count(*) FROM notes WHERE pg_column_size(body) > 5000",
               "SELECT sum(pg_column_size(body)) FROM bodies", "SELECT sum(pg_column_size(body)) FROM kinds JOIN notes USING (k)",
               "SELECT sum((SELECT pg_column_size(body))) FROM notes", "SELECT (SELECT sum(pg_column_size(body)) FROM notes)",
               "SELECT sum(size) FROM (SELECT k AS size FROM kinds UNION ALL SELECT pg_column_size(body) FROM notes) u",
               *(f"WITH c AS MATERIALIZED (SELECT body FROM notes) SELECT sum({call}) FROM c"
                 for call in ("pg_column_size(body)", "bytes(body)", "nested(value => body)", "standard(body)", "procedural(body)"))]
    if session.server_version >= 170000:
        queries.append("SELECT count(pg_column_toast_chunk_id(body)) FROM notes")
    expected = [ok(session, sql) for sql in queries]
    for step in ("SET orochi.enable_heap_scan = on", "CREATE INDEX ON notes USING columnstore (id, k, price, body, raw)"):
        ok(session, step)
        for sql, rows in zip(queries, expected, strict=True):
            assert ok(session, sql) == rows, sql
    assert scan_of_notes(session, "SELECT sum(price) FROM notes") == "ColumnstoreScan"
