"""Statistics, sizes and maintenance of single-shard tables are the same through every node."""

import pytest
from test_ddl import DISTRIBUTED, pair, result, sessions  # noqa: F401
from test_single_shard import app  # noqa: F401

from harness import process, settings
from harness.session import ok, perform

# ruff: noqa: F811
pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]
TABLE = """CREATE TYPE mood AS ENUM ('low', 'high');
    CREATE TABLE t (id int PRIMARY KEY, k int, m mood, tags text[], during int4range, day date, name text COLLATE "C") WITH (autovacuum_enabled = off);
    CREATE INDEX doubled ON t ((k * 2)); CREATE STATISTICS related ON k, day, (id % 4) FROM t"""
FILL = """INSERT INTO t SELECT i, i % 7, (enum_range(NULL::mood))[1 + i % 2], ARRAY['a "b', (i % 3)::text], int4range(i, i + i % 5),
        DATE '2020-01-10' + i % 7, 'n' || i
    FROM generate_series({0} + 1, {0} + 2000) i"""
STATISTICS = """SELECT s::text FROM pg_stats s WHERE schemaname = 'app' UNION ALL SELECT s::text FROM pg_stats_ext s
    UNION ALL SELECT s::text FROM pg_stats_ext_exprs s
    UNION ALL SELECT (relname, relpages, reltuples)::text FROM pg_class WHERE relnamespace = 'app'::regnamespace ORDER BY 1"""


def test_analyze_reaches_every_node(app):
    app.create(TABLE)
    for step, statement in enumerate(["ANALYZE t", "VACUUM ANALYZE t", "SET LOCAL DateStyle = 'SQL, DMY'; ANALYZE t", "VACUUM (FULL, ANALYZE) t"]):
        app.run(FILL.format(2000 * step), statement)
        assert len(app.same(STATISTICS)) == 13
    for node in app.nodes:
        assert "rows=4000 " in ok(node, "EXPLAIN SELECT pg_backend_pid() FROM t, generate_series(1, 1) s, pg_am WHERE m = 'low' AND amname = 'heap'")[0][0]
        assert result(node, "SET LOCAL ROLE clerk; SELECT orochi_internal.read_statistics('app.t')")[0] == "42501"


def test_statistics_follow_the_owner(app):
    app.create(TABLE)
    app.run(FILL.format(0))
    ok(app.plain, "ANALYZE t")
    try:
        for node in app.nodes:
            ok(node, "SET LOCAL orochi.enable_ddl_propagation = off; ANALYZE t")
            ok(node, "ALTER SYSTEM SET autovacuum_naptime = 1")
            ok(node, "SELECT pg_reload_conf()")
        process.wait_until(lambda: all(ok(node, STATISTICS) == ok(app.plain, STATISTICS) for node in app.nodes), 60, "the statistics")
    finally:
        for node in app.nodes:
            ok(node, "ALTER SYSTEM RESET autovacuum_naptime")
            ok(node, "SELECT pg_reload_conf()")


def test_partitions(app):
    app.create("CREATE TABLE t (k int PRIMARY KEY) PARTITION BY RANGE (k); CREATE TABLE rest PARTITION OF t DEFAULT;"
               "INSERT INTO t SELECT generate_series(1, 30)")
    assert not any(perform(session, "ANALYZE t").notices for session in (app.plain, *app.nodes))
    app.same(STATISTICS)
    assert [ok(node, "SELECT orochi.approximate_row_count('t')") for node in app.nodes] == [[("30",)]] * 3
    assert [result(node, "ALTER TABLE t DETACH PARTITION rest CONCURRENTLY")[0] for node in app.nodes] == ["0A000"] * 3


def test_storage_functions(app):
    app.create("""CREATE TABLE "T.x" (k int, body text) WITH (autovacuum_enabled = off); CREATE INDEX ranges ON "T.x" USING brin (k) WITH (pages_per_range = 1);
        CREATE INDEX words ON "T.x" USING gin ((ARRAY[k])); INSERT INTO "T.x" SELECT i, repeat(md5(i::text), i * 100) FROM generate_series(1, 90) i;
        CREATE TABLE sharded AS TABLE "T.x" WITH NO DATA""", sharded=DISTRIBUTED)
    app.run("INSERT INTO sharded SELECT i, repeat('x', 9000) FROM generate_series(1, 9) i")
    app.run(*["SELECT brin_summarize_new_values('ranges'), brin_desummarize_range('ranges', 1),"
              " brin_summarize_range('ranges', 1), gin_clean_pending_list('words')"] * 3)
    sizes = """SELECT pg_relation_size(oid), pg_relation_size(oid, 'fsm'), pg_table_size(oid), pg_indexes_size(oid), pg_total_relation_size(oid),
        pg_relation_size(reltoastrelid),
        (SELECT pg_relation_size(indexrelid) FROM pg_index WHERE indrelid = reltoastrelid) FROM pg_class WHERE relname IN ('T.x', 'words') ORDER BY relname"""
    total = app.same(f"SET LOCAL ROLE clerk; {sizes}")[0][4]
    assert [result(node, """SELECT orochi.hypertable_size('"T.x"')""") for node in app.nodes] == [[(total,)]] * 3
    assert app.same("SET LOCAL ROLE clerk; SELECT brin_summarize_new_values(oid) FROM pg_class WHERE relname = 'ranges'")[0] == "42501"
    for table in ('"T.x"', "sharded"):
        app.same(f"SELECT pg_column_compression(body), pg_column_size(body) FROM {table} ORDER BY k")
        app.same(f"SELECT pg_column_compression(body), sum(pg_column_size(body)) FROM {table} GROUP BY 1")


def test_invalid_index_stays_invalid(app):
    app.create("CREATE TABLE t (k int); INSERT INTO t VALUES (1), (1)")
    for node in app.nodes:
        assert result(node, "CREATE UNIQUE INDEX CONCURRENTLY once ON t (k)")[0] == "23505"
        assert result(node, "REINDEX INDEX once")[0] == "23505"
        assert not ok(node, "SELECT 1 FROM pg_index WHERE indrelid = 't'::regclass AND indisvalid")
        assert result(node, "REINDEX INDEX CONCURRENTLY once")[0] == "23505"
        ok(node, "DROP INDEX once; ALTER TABLE t ADD CHECK (k > 0)")


def test_notices_of_the_owner(app):
    app.create("""CREATE TABLE t (k int); INSERT INTO t VALUES (7);
        CREATE FUNCTION loud(k int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'row %', k; RETURN true; END $$""")
    for node in app.nodes:
        assert str(perform(node, "ALTER TABLE t ADD CHECK (loud(k))").notices).count("row 7") == 1


def test_alter_sequence_waits_for_nextval(app):
    app.create("CREATE SEQUENCE s")
    for drawing, altering in zip(app.nodes, app.nodes[1:] + app.nodes[:1], strict=True):
        ok(drawing, "BEGIN; SELECT nextval('s')")
        outcome = result(altering, "SET LOCAL lock_timeout = 200; ALTER SEQUENCE s RESTART")
        ok(drawing, "COMMIT")
        assert outcome[0] == "55P03"


def test_sampling_and_schema_elements(app):
    app.run("DROP SCHEMA app", "CREATE SCHEMA app CREATE TABLE t (k serial) CREATE VIEW v AS TABLE t", "CREATE EXTENSION tsm_system_rows",
            "INSERT INTO t SELECT FROM generate_series(1, 50)")
    app.same("SELECT count(*), max(k) FROM v")
    app.same("SELECT count(*) FROM t TABLESAMPLE system_rows (7), pg_am WHERE amname = 'heap'")
    app.same("SELECT * FROM (VALUES (0), (100)) v (share), LATERAL (SELECT count(*) FROM t TABLESAMPLE system (share)) s")
