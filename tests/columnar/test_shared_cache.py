"""Single rows that come out of the cache that sessions share, beside a heap."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import settings
from harness.session import blocks, ok
from harness.vectorized import metric

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")
BY_INDEX = {"enable_seqscan": "off", "enable_bitmapscan": "off"}
ROWS = 20_000
TABLES = f"""
    CREATE TABLE h USING heap AS SELECT i AS id, (i % 3 - 1)::int2 AS small, (i % 2 = 0) AS flag, chr(97 + i % 5)::"char" AS letter, -i / 7.0::float4 AS single,
        (i / 100.0)::numeric(12, 2) AS price, md5(i::text)::uuid AS key, ('n' || i)::name AS label, NULLIF(i % 4, 0)::text AS few, NULL::text AS nothing,
        CASE WHEN i % 9 > 0 THEN repeat(md5(i::text), i % 6) END AS note, ARRAY[i, NULL]::int8[] AS list, i * interval '1 s' AS span, 0 AS gone,
        CASE WHEN i % 5000 = 1 THEN repeat(md5(i::text), 9000) END AS long FROM generate_series(1, {ROWS}) i;
    CREATE TABLE c USING columnar AS TABLE h;
    ALTER TABLE h ADD PRIMARY KEY (id), DROP gone, ADD later text DEFAULT 'later';
    ALTER TABLE c ADD PRIMARY KEY (id), DROP gone, ADD later text DEFAULT 'later'"""


@pytest.fixture(name="server")
def server_with_cache(make_server):
    """One with a cache."""
    server = make_server(name="cache")
    server.create_database("cache")
    return server


@pytest.mark.slow
@pytest.mark.parametrize("megabytes", [0, 2, 32])
def test_rows_are_a_heaps(make_server, megabytes):
    """Without a cache, with one that is overwritten all the time, and with one that has room."""
    server = make_server(config={"orochi.shared_cache_mb": megabytes}, name="cache")
    server.create_database("cache")
    session = server.connect("cache")
    ok(session, TABLES)

    def use(seed):
        dice, own = random.Random(seed), server.connect("cache", options={**BY_INDEX, "orochi.cache_size_mb": "1"})
        for _ in range(settings.size(60, 5000)):
            columns = dice.choice(("*", "small, flag, letter, single", "price, few", "key, label, nothing, later", "list, span", "long"))
            sql = dice.choice((f"SELECT {columns} FROM {{}} WHERE id = %s", f"UPDATE {{}} SET small = small + 1 WHERE id = %s RETURNING {columns}"))
            # Each has rows of its own.
            row = dice.randrange(ROWS // 3) * 3 + seed
            assert ok(own, sql.format("c"), (row,)) == ok(own, sql.format("h"), (row,))
        own.close()

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(use, (1, 2, 3)))
        # Stripes whose row numbers have gaps.
        ok(session, "DELETE FROM h WHERE id % 7 = 0; DELETE FROM c WHERE id % 7 = 0")
        ok(session, "CALL orochi.columnar_compact('c')")
        list(pool.map(use, (2, 3, 4)))
    assert ok(session, "(TABLE c EXCEPT TABLE h) UNION ALL (TABLE h EXCEPT TABLE c)") == []
    assert (metric(session, "shared_cache_hits_total") > 0) == (megabytes > 0)
    session.close()


@pytest.mark.slow
def test_a_new_session_decodes_nothing(server):
    """What another one has decoded; a scan of many rows leaves nothing behind but its first."""
    first, second = (server.connect("cache", options=BY_INDEX) for _ in range(2))
    ok(first, TABLES)
    for session in (first, second):
        ok(session, "SELECT * FROM c WHERE id = 2000")
    assert blocks(first, "SELECT * FROM c WHERE id = 3000") > 2 * blocks(second, "SELECT * FROM c WHERE id = 3001")
    ok(first, "SELECT max(note) FROM c WHERE id BETWEEN 7000 AND 15000")
    misses = metric(first, "shared_cache_misses_total")
    ok(second, "SELECT note FROM c WHERE id = 12000")
    assert metric(first, "shared_cache_misses_total") == misses + 1
    first.close()
    second.close()


def test_numbers_of_files_come_again(server):
    """A database that is made anew under its number has the same files with other values."""
    server.query("CREATE TABLE t (id int PRIMARY KEY, v text) USING columnar; INSERT INTO t VALUES (0, '')", database="cache")
    for word in ("one", "two"):
        server.query("CREATE DATABASE again TEMPLATE cache OID 3000000")
        session = server.connect("again", options=BY_INDEX)
        ok(session, "INSERT INTO t SELECT i, %s || i FROM generate_series(1, 3000) i", (word,))
        for _ in range(2):
            assert ok(session, "SELECT v FROM t WHERE id = 2000") == [(f"{word}2000",)]
        session.close()
        server.query("DROP DATABASE again WITH (FORCE)")
