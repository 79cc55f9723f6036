"""Vectorized nodes carry the TOAST pointers of heap rows, and fetch only the values that are read."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

JOIN = "$t_views v JOIN articles a USING (id)"
#: Without the cost of TOAST pages, nothing keeps the planner from vectorized nodes.
FORCED = {"random_page_cost": 0, "enable_nestloop": "off", "enable_mergejoin": "off", "enable_indexscan": "off", "enable_bitmapscan": "off"}
FEW_VALUES = [
    f"SELECT at, body FROM {JOIN} ORDER BY at DESC LIMIT 5",
    f"SELECT v.at, body, doc FROM {JOIN} JOIN $t_views w ON w.at = v.at + a.id ORDER BY w.at DESC, v.at LIMIT 5",
    f"SELECT DISTINCT ON (at % 3) at, body FROM {JOIN} ORDER BY at % 3, at",
    f"SELECT sum(length(body)), max(md5(doc ->> 'text')) FROM {JOIN} WHERE at < 9",
    f"SELECT max(body), count(DISTINCT body) FROM {JOIN} WHERE at < 9",
    f"SELECT at % 3, count(body), count(*) FILTER (WHERE doc IS NULL), sum(CASE WHEN body IS NOT NULL THEN at END) FROM {JOIN} GROUP BY ROLLUP (1)",
    f"SELECT count(body), percentile_disc(0.5) WITHIN GROUP (ORDER BY at) FROM {JOIN}",
]
MANY_VALUES = [
    f"SELECT at, body, doc FROM {JOIN} ORDER BY at % 97, at OFFSET 8900",
    f"SELECT max(body) FROM (SELECT DISTINCT ON (at % 700) body, doc FROM {JOIN} ORDER BY at % 700, at) d",
    f"SELECT at, body, doc FROM {JOIN} WHERE at < 200",
    f"SELECT at, body, doc FROM {JOIN} WHERE at < 3000",
    f"SELECT at, body FROM {JOIN} WHERE at < 200 ORDER BY body, at LIMIT 7",
    f"SELECT at, body, body, left(body, 9), body IS NULL FROM {JOIN} WHERE at < 200 ORDER BY at LIMIT 20",
    f"SELECT count(*), min(at) FROM {JOIN} WHERE at < 900 GROUP BY body",
    f"SELECT count(body), sum(hashtext(body)), sum(length(doc ->> 'text')) FROM {JOIN} WHERE at % 2 = 0",
    f"SELECT count(*) FROM {JOIN} WHERE at < 900 AND body LIKE '%' || at % 90 || '%'",
    f"SELECT at, md5(lag(body) OVER (ORDER BY at)) FROM {JOIN} WHERE at < 200",
    f"SELECT count(*) FROM {JOIN} JOIN articles b USING (body) WHERE at < 200",
    f"WITH c AS MATERIALIZED (SELECT at, body FROM {JOIN} WHERE at < 50) SELECT count(*), max(c.body) FROM c JOIN c d USING (body)",
    "SELECT at, body FROM $t_views v LEFT JOIN articles a ON a.id = at - 9 WHERE at < 99 AND coalesce(body, 'c') > 'b' ORDER BY at LIMIT 20",
    "SELECT id, body FROM articles a WHERE NOT EXISTS (SELECT FROM $t_views v WHERE v.id = a.id - 9) ORDER BY id LIMIT 7",
    f"SELECT n, x.* FROM generate_series(1, 3) n, LATERAL (SELECT at, body FROM {JOIN} WHERE at > n * 7 ORDER BY at LIMIT 4) x",
    "SELECT at, body FROM (SELECT at + 3 AS at, 'x' AS body FROM $t_views UNION ALL SELECT -id, body FROM articles) u ORDER BY at LIMIT 9",
]


def create(session):
    """The bodies are null, short, compressed inline, external, and both external and compressed."""
    ok(session, """CREATE TABLE articles (id int PRIMARY KEY, body text, doc jsonb) USING heap;
        INSERT INTO articles SELECT g, body, jsonb_build_object('text', body) FROM generate_series(1, 1500) g,
            LATERAL (SELECT string_agg(md5(g % 700 || ' ' || i), '') AS noise FROM generate_series(1, 100) i) n,
            LATERAL (SELECT (ARRAY[NULL, left(noise, 9), repeat(left(noise, 9), 900), noise, repeat('a', 20000) || noise])[1 + g % 5] AS body) b""")
    for table, method in (("v", "columnar"), ("h", "heap")):
        ok(session, f"CREATE TABLE {table}_views USING {method} AS SELECT g AS at, 1 + g % 1500 AS id FROM generate_series(1, 9000) g")
    ok(session, "ANALYZE articles, v_views, h_views")


def is_joined_in_batches(session, sql):
    return any(node.get("Custom Plan Provider") == "VectorJoin" for node in nodes(session, sql.replace("$t", "v")))


def toast_blocks(session, sql):
    counter = "SELECT pg_stat_get_xact_blocks_fetched(reltoastrelid) FROM pg_class WHERE relname = 'articles'"
    before = int(ok(session, f"BEGIN; {counter}")[0][0])
    ok(session, sql)
    after = int(ok(session, counter)[0][0])
    ok(session, "COMMIT")
    return after - before


@pytest.mark.parametrize("mode", [{}, SMALL, PARALLEL], ids=["serial", "spilled", "parallel"])
def test_results(session, mode):
    create(session)
    configure(session, FORCED | mode)
    assert sum(is_joined_in_batches(session, sql) for sql in FEW_VALUES + MANY_VALUES) >= 14
    for sql in FEW_VALUES + MANY_VALUES:
        check_same(session, sql)


def test_fetches_no_more_than_heaps(session):
    create(session)
    assert is_joined_in_batches(session, FEW_VALUES[0])
    for values in ({}, FORCED):
        configure(session, values)
        for sql in FEW_VALUES:
            assert not values or is_joined_in_batches(session, sql), sql
            assert toast_blocks(session, sql.replace("$t", "v")) <= toast_blocks(session, sql.replace("$t", "h")), sql
