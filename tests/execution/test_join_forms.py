"""Null-safe keys, ranges and nested loops in VectorJoin, compared with heaps."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, check_no_files, check_timeouts, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

MODES = pytest.mark.parametrize("mode", [{}, SMALL, PARALLEL], ids=["serial", "spilled", "parallel"])


def create(session, mode):
    for table, method in (("v", "columnar"), ("h", "heap")):
        for name, count in (("a", 1200), ("b", 130)):
            ok(session, f"""CREATE TABLE {table}_{name} USING {method} AS SELECT g AS id, nullif(g % 7 - 1, 3) AS k, nullif('s' || g % 11, 's3') AS s,
                nullif(g * 37 % 101, 5) AS i, nullif(g * 37 % 101 + g % 9, 50)::int8 AS j, repeat(md5(g::text), 40) AS pad,
                CASE g % 50 WHEN 0 THEN 'NaN' WHEN 1 THEN '-0' WHEN 2 THEN '-inf' ELSE (g % 41 - 20) / 4.0::float8 END AS f,
                CASE g WHEN 7 THEN 'NaN' WHEN 8 THEN 1e40 ELSE round((g % 61 - 9) / 10.0, g % 4) END AS n, (g % 50 / 10.0)::numeric(8, 2) AS m,
                CASE g WHEN 9 THEN 'infinity' ELSE date '2024-03-01' + g % 40 END AS d, timestamptz '2024-03-01 0:00Z' + g * interval '1 hour' AS at
                FROM generate_series(1, {count}) g; ANALYZE {table}_{name}""")
    configure(session, {"timezone": "'America/New_York'", **mode})


def joins(session, sql, analyze=False):
    return [node for node in nodes(session, sql.replace("$t", "v"), analyze) if node.get("Custom Plan Provider") == "VectorJoin"]


def check_join_types(session, condition, field):
    pairs = "SELECT count(*), sum(a.id * 131 # b.id), sum(a.id), sum(b.id), min(a.pad), max(b.pad) FROM $t_a a {} JOIN $t_b b ON " + condition
    assert any(field in node for node in joins(session, pairs.format(""))), condition
    for kind in ("INNER", "LEFT", "RIGHT"):
        check_same(session, pairs.format(kind))
    for test in ("EXISTS", "NOT EXISTS"):
        for outer, inner in ("ab", "ba"):
            check_same(session, f"SELECT count(*), sum(id), min(pad) FROM $t_{outer} {outer} WHERE {test} "
                                f"(SELECT FROM $t_{inner} {inner} WHERE {condition} AND a.pad <> b.pad)")


@pytest.mark.gate
@pytest.mark.slow(keep=1)
@MODES
def test_null_safe_keys(session, mode):
    create(session, mode)
    for condition in ("a.k IS NOT DISTINCT FROM b.k AND a.s IS NOT DISTINCT FROM b.s", "(b.j = a.i OR (a.i IS NULL AND b.j IS NULL))",
                      "a.f IS NOT DISTINCT FROM b.f AND a.k = b.k", "a.n IS NOT DISTINCT FROM b.m"):
        check_join_types(session, condition, "Hash Cond")


@MODES
def test_ranges(session, mode):
    create(session, mode)
    for condition in ("a.i BETWEEN b.i AND b.j", "b.i > a.i AND b.i < a.j", "a.i >= b.i AND (b.j IS NULL OR a.i < b.j)", "a.f <= b.f AND a.f > b.f - 0.3",
                      "a.m >= b.n AND a.m < b.n + 0.2", "a.at >= b.d AND a.at < b.d + 1", "a.k = b.k AND b.at > a.at AND b.at <= a.at + interval '1 day'",
                      "a.s IS NOT DISTINCT FROM b.s AND a.i < b.j AND b.i < a.j", "a.id < b.k"):
        check_join_types(session, condition, "Range Cond")


@MODES
def test_nested_loops(session, mode):
    create(session, mode)
    for condition in ("(a.i = b.j OR a.id = b.k)", "a.s LIKE b.s || '%0'", "a.id + b.n = 20"):
        check_join_types(session, condition, "Join Filter")
    for sql in ("SELECT id, mean FROM $t_a, (SELECT avg(m) mean FROM $t_b) s WHERE m > mean",
                "SELECT x, y, count(*), sum(y) FROM $t_a, (VALUES ('a', 1.5), (NULL, 2), ('c', NULL)) s (x, y) GROUP BY 1, 2",
                "SELECT g, count(id) FROM generate_series(-5, 9) g LEFT JOIN $t ON k < g GROUP BY 1",
                "SELECT (SELECT count(*) FROM $t_a a JOIN $t_b b ON a.i < b.i + g WHERE b.k < g) FROM generate_series(-2, 2) g",
                "SELECT (SELECT count(*) FROM $t_a a JOIN $t_b b ON a.i < b.i + g) FROM generate_series(-2, 2) g",
                "SELECT count(*) FROM $t_a a JOIN $t_b b ON 1 / (a.i - b.j) > 0"):
        assert joins(session, sql), sql
        check_same(session, sql)
    check_no_files(session)


@MODES
def test_large_string_keys(session, mode):
    for table in "vh":
        ok(session, f"UPDATE {table} SET t = nullif('key ' || k / 2, 'key 7'); ANALYZE {table}")
    configure(session, mode)
    for kind in ("INNER", "FULL"):
        sql = f"SELECT count(*), sum(a.id # b.k), count(a.t) FROM $t a {kind} JOIN $t b ON a.t = b.t"
        assert joins(session, sql)
        check_same(session, sql)


@MODES
def test_numeric_scales(session, mode):
    configure(session, mode)
    for scale in ("id % 4", "id / 9000", "7 - id / 9000", "id / 3000"):
        side = f"(SELECT id, k, round(nullif(n, 3), ({scale})::int) AS x FROM $t OFFSET 0)"
        check_same(session, f"SELECT sum(hashtext(a.x || ' ' || b.x)) FROM {side} a JOIN {side} b ON a.k = b.id")


def test_one_key_stays_within_memory(session):
    configure(session, SMALL)
    sql = "SELECT count(*), sum(a.k), sum(b.k) FROM $t a LEFT JOIN $t b ON b.id > a.id AND b.id < a.id + 2"
    assert joins(session, sql, True)[0]["Peak Memory Usage"] < 400
    assert ok(session, sql.replace("$t", "v")) == ok(session, "SELECT count(*), sum(a.k), sum(b.k) FROM h a LEFT JOIN h b ON b.id = a.id + 1")
    check_timeouts(session, "SELECT count(*) FROM v a JOIN v b ON a.id + b.k = 5", [SMALL])


def test_insert(session):
    sql = "INSERT INTO $t (id, k) SELECT a.id, b.k FROM $t a JOIN $t b ON a.k = b.id WHERE b.n < 3 RETURNING id, k"
    assert joins(session, sql)
    check_same(session, sql)


def test_large_values(session):
    ok(session, """CREATE TABLE articles (id int, topic text, body text); ALTER TABLE articles ALTER body SET STORAGE external;
        INSERT INTO articles SELECT g, md5((g % 5)::text), repeat(md5(g::text), 1000) FROM generate_series(1, 600) g; ANALYZE articles""")
    latest = "SELECT k, {} FROM $t a JOIN articles b ON b.id = a.k % 600 ORDER BY k DESC LIMIT 5"
    assert joins(session, latest.format("topic")) and joins(session, latest.format("body"))
    check_same(session, latest.format("body"))
    sql = "SELECT count(*), max(md5(body || k)) FROM $t JOIN articles b ON b.id = k % 2 WHERE b.id < 3 AND $t.id < 2000"
    assert joins(session, sql)
    check_same(session, sql)


@MODES
def test_hashable_key_types(session, mode):
    create(session, mode)
    ok(session, "CREATE TYPE size AS ENUM ('s', 'm', 'l'); CREATE DOMAIN code AS text")
    keys = ["(enum_range(NULL::size))[k]", "s::code", "inet '10.0.0.0' + i", "to_jsonb(n)", "ARRAY[k, i]", "k * interval '1 day' + i * interval '1 hour'"]
    if ok(session, "SELECT FROM pg_collation WHERE collprovider = 'i' LIMIT 1"):
        ok(session, "CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
        keys.append("CASE WHEN k > 1 THEN upper(s) ELSE s END COLLATE folded")
    for key in keys:
        a, b = (f"(SELECT id, {key} AS x FROM $t_{name} OFFSET 0) {name}" for name in "ab")
        for operator in ("=", "IS NOT DISTINCT FROM"):
            sql = f"SELECT count(*), sum(a.id # b.id) FROM {a} JOIN {b} ON a.x {operator} b.x"
            assert any("Hash Cond" in node for node in joins(session, sql)), sql
            check_same(session, sql)


@MODES
def test_grouping_by_build_strings(session, mode):
    ok(session, "CREATE TABLE names AS SELECT g AS id, nullif('name ' || g % 1500, 'name 7') AS name FROM generate_series(1, 2000) g; ANALYZE names")
    configure(session, mode)
    check_same(session, "SELECT name, count(*), sum(k) FROM $t LEFT JOIN names ON names.id = k % 2100 GROUP BY 1")
