"""Rows that are read value by value, through index scans, bitmap scans and samples, are those of a heap."""

import random
from pathlib import Path

import pytest

from harness import process, settings, twins
from harness.session import blocks, ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

ROWS = 5_000
COLUMNS = {
    "id int PRIMARY KEY": "i", "owner int": "abs(hashint4(i) % 400)", "small int2": "nullif(i % 3 - 1, 0)", "flag bool": "i % 5 = 0",
    "single float4": "-i / 8.0", "double float8": "sqrt(i)", "price numeric": "CASE WHEN i % 2000 = 0 THEN 'NaN' ELSE (i / 100.0)::numeric(9, 2) END",
    "key uuid": "md5(i::text)::uuid", "mac macaddr8": "left(md5(i::text), 16)::macaddr8", "few text": "nullif(i % 4, 0)::text", "nothing text": "NULL",
    "code text": "CASE WHEN i % 9 > 0 THEN repeat(md5(i::text), 1 + (i % 100 = 1)::int * 4) END", "note text": "'note number ' || i",
    "rare text": "CASE WHEN i % 2100 = 1 THEN 'after a vector of NULLs' END",
    "blob bytea": "CASE WHEN i % 7 > 0 THEN (SELECT string_agg(sha512(int4send(i * 9 + n)), '') FROM generate_series(1, 5 + i % 2) n) END",
    "doc jsonb": """CASE WHEN i % 11 > 0 THEN
        jsonb_build_object('n', i / 4.0::float8, 's', 'x' || i % 9, 'o', jsonb_build_object('a', ARRAY[i]), 'k' || i % 300, 1)
        WHEN i % 2 = 0 THEN to_jsonb(i) END""",
}
PLANS = {"Index Scan": "enable_bitmapscan", "Bitmap Heap Scan": "enable_indexscan"}


def create(session, compression):
    ok(session, f"SET orochi.compression = {compression}; SET orochi.row_store_rows = 100")
    twins.create(session.cursor(), "t", ", ".join(COLUMNS), [
        f"INSERT INTO {{}} SELECT {', '.join(COLUMNS.values())} FROM generate_series(1, {ROWS}) i", "CREATE INDEX ON {} (owner)",
        "ALTER TABLE {} ADD later text DEFAULT 'later'", "ANALYZE {}"])


def same(session, sql):
    heap, ours = (ok(session, sql.replace("{}", table)) for table in ("h_t", "c_t"))
    assert sorted(map(str, ours or [])) == sorted(map(str, heap or [])), sql


def check_lookups(session, chosen):
    for plan, disabled in PLANS.items():
        ok(session, f"RESET ALL; SET enable_seqscan = off; SET {disabled} = off")
        assert plan in str(ok(session, "EXPLAIN SELECT * FROM c_t WHERE owner = 1"))
        for _ in range(settings.size(4, 200)):
            first = chosen.randrange(ROWS)
            same(session, f"SELECT * FROM {{}} WHERE owner = {first % 400}")
            same(session, f"SELECT code, doc FROM {{}} WHERE id BETWEEN {first} AND {first + chosen.choice((0, 7, 30, 300))}")
        # Enough rows for the statement to cache whole vectors.
        same(session, "SELECT * FROM {} WHERE owner < 20")
        same(session, "SELECT rare FROM {} WHERE id IN (2000, 2101, 4000, 4201)")
    ok(session, "RESET ALL")


@pytest.mark.slow(unless="zstd")
@pytest.mark.parametrize("compression", ["zstd", "lz4", "none"])
def test_single_values(server, database, compression):
    session = server.connect(database)
    chosen = random.Random(settings.SEED)
    create(session, compression)
    encodings = str(ok(session, "SELECT * FROM orochi.columnar_stats('c_t')"))
    assert "seekable-fsst" in encodings and "wide" in encodings
    check_lookups(session, chosen)
    same(session, "UPDATE {} SET small = 5 WHERE owner IN (1, 2, 3) RETURNING *")
    same(session, "DELETE FROM {} WHERE id % 7 = 0")
    check_lookups(session, chosen)
    ok(session, "CALL orochi.columnar_compact('c_t')")
    check_lookups(session, chosen)
    session.close()


@pytest.mark.slow
def test_single_values_on_a_standby_and_after_a_crash(make_server, copies):
    primary = make_server(config={"wal_level": "replica", "orochi.mover_naptime_ms": 50})
    primary.query("CREATE EXTENSION orochi")
    standby = primary.replica()
    copies.append(standby)
    chosen = random.Random(settings.SEED)
    create(primary.connect(), "zstd")
    reader = standby.connect()
    for turn in range(3):
        writer = primary.connect()
        same(writer, f"UPDATE {{}} SET code = note WHERE id % 4 = {turn}")
        same(writer, f"DELETE FROM {{}} WHERE id % 17 = {turn}")
        primary.wait_for_replay(standby)
        check_lookups(reader, chosen)
        ok(writer, "BEGIN; UPDATE c_t SET code = 'lost' WHERE id % 2 = 0")
        primary.crash()
        check_lookups(primary.start().connect(), chosen)


@pytest.mark.slow
def test_a_wide_value_is_read_alone(server, database):
    session = server.connect(database, options={"enable_seqscan": "off"})
    create(session, "zstd")
    blocks(session, "SELECT blob FROM c_t WHERE id = 1500")
    assert blocks(session, "SELECT blob FROM c_t WHERE id = 3000") <= blocks(session, "SELECT flag FROM c_t WHERE id = 3000") + 6
    session.close()


@pytest.mark.slow
def test_samples_read_only_their_columns(server, database):
    session = server.connect(database)
    create(session, "zstd")
    methods = ("BERNOULLI (10)", "SYSTEM (50)")
    for method in methods:
        sample = f"c_t TABLESAMPLE {method} REPEATABLE (7)"
        assert 2 * blocks(session, f"SELECT sum(owner) FROM {sample}") < blocks(session, f"SELECT * FROM {sample}")
    ok(session, "UPDATE c_t SET small = 5 WHERE id % 50 = 0; DELETE FROM c_t WHERE id % 31 = 0")
    for method in methods:
        sample = f"c_t TABLESAMPLE {method} REPEATABLE (7)"
        whole = ok(session, f"SELECT id, note, t FROM c_t t TABLESAMPLE {method} REPEATABLE (7) WHERE flag")
        assert whole and ok(session, f"SELECT id, note FROM {sample} WHERE flag") == [row[:2] for row in whole]
        assert ok(session, f"SELECT id, note FROM {sample} WHERE flag FOR SHARE") == [row[:2] for row in whole]
    assert ok(session, "SELECT count(*), sum(id) FROM c_t TABLESAMPLE BERNOULLI (100)") == ok(session, "SELECT count(*), sum(id) FROM c_t")
    session.close()


def test_an_idle_session_frees_its_cache(server, database):
    session = server.connect(database, options={"max_parallel_workers_per_gather": 0, "orochi.cache_idle_timeout_ms": 0})
    server.query("CREATE TABLE t USING columnar AS SELECT repeat('text ', 40) || i AS v FROM generate_series(1, 100000) i", database=database)

    def private_kilobytes():
        return int(Path(f"/proc/{session.info.backend_pid}/status").read_text().partition("RssAnon:")[2].split()[0])

    query = "SELECT count(*) FROM t WHERE v LIKE '%77%'"
    expected, *_ = (ok(session, query) for _ in range(3))
    cached = private_kilobytes()
    ok(session, f"SET orochi.cache_idle_timeout_ms = 200; {query}")
    process.wait_until(lambda: private_kilobytes() < cached - 15_000, 30, "the cache is freed")
    assert ok(session, query) == expected
    session.close()
