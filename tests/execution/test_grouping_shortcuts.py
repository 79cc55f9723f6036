"""Dependent keys, DISTINCT aggregates without a group lookup, float extremes and row comparisons, compared with heaps."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]


@pytest.fixture(autouse=True)
def tables(session):
    for table, method in (("v", "columnar"), ("h", "heap")):
        ok(session, f"""DROP TABLE {table}; CREATE TABLE {table} USING {method} AS SELECT g AS id, nullif(g % 5, 3) AS k, 's' || g % 11 AS s,
            date '2024-01-01' + nullif(g % 70, 9) AS d, round(1, g % 3) AS n,
            CASE WHEN g = 1500 THEN 'NaN' WHEN g % 13 = 0 THEN '-0' ELSE (g % 17)::float8 END AS f FROM generate_series(1, 9000) g; ANALYZE {table}""")


def test_dependent_keys(session):
    for keys, count in (("d, extract(month FROM d)", 1), ("d + k, k, d", 2), ("k, coalesce(k, 1), d + k", 2), ("n, n::text", 2)):
        sql = f"SELECT {keys}, count(*) FROM $t GROUP BY {keys}"
        assert [len(node["Group Key"]) for node in nodes(session, sql.replace("$t", "v")) if "Group Key" in node] == [count], keys
        check_same(session, sql)
        check_same(session, f"SELECT * FROM ({sql} ORDER BY 2 DESC, 1, 3 LIMIT 9) x")
    for sql in ("SELECT k, k + 1, grouping(k + 1) FROM $t GROUP BY 1, 2", "SELECT k, k + 1, count(*) FROM $t GROUP BY ROLLUP (1, 2)",
                "SELECT k, generate_series(1, k), count(*) FROM $t GROUP BY 1, 2", "SELECT k % 2 FROM $t GROUP BY k % 2, k HAVING k % 2 + count(*) > 1800",
                "SELECT DISTINCT k % 2, rank() OVER (ORDER BY k % 2) FROM $t GROUP BY k % 2, k",
                "SELECT id, id % 3, count(*) FROM $t FULL JOIN generate_series(-3, 3) id USING (id) GROUP BY 1, 2",
                "SELECT (SELECT count(*) FROM (SELECT FROM $t GROUP BY g, g + k, k) x) FROM generate_series(1, 2) g"):
        check_same(session, sql)


@pytest.mark.parametrize("mode", [{}, SMALL, PARALLEL], ids=["serial", "spilled", "parallel"])
def test_groups_without_distinct_values(session, mode):
    configure(session, mode)
    for keys in ("k", "s", "s, d", "()"):
        check_same(session, f"SELECT count(DISTINCT k), sum(DISTINCT id) FILTER (WHERE s > 's5') FROM $t GROUP BY {keys}")
    check_same(session, "SELECT s, count(DISTINCT id * 1000003::int8) FROM $t GROUP BY s")


@pytest.mark.parametrize("mode", [{}, SMALL, PARALLEL], ids=["serial", "spilled", "parallel"])
def test_groups_keep_their_own_form_of_equal_keys(session, mode):
    configure(session, mode)
    for kind, forms in (("numeric", "1, 1.0, 1.00"), ("float8", "0, -0, 0"), ("real", "-0, 0, 0"), ("interval", "1 day, 24:00, 1 day"),
                        ("bpchar", '"a", "a ", "a  "'), ("jsonb", "[1], [1.0], [1.00]")):
        for group in ("id % 3", "id % 3000", "id / 1024"):
            rows = f"(SELECT {group} AS g, ('{{{forms}}}'::{kind}[])[({group}) % 3 + 1] AS x FROM $t) r"
            for sql in ("SELECT g, x, count(*) FROM {} GROUP BY g, x", "SELECT DISTINCT x, g FROM {}", "SELECT g, x FROM {} GROUP BY ROLLUP (g, x)",
                        "SELECT g, array_agg(DISTINCT x), mode() WITHIN GROUP (ORDER BY x) FROM {} GROUP BY g", "SELECT DISTINCT ON (x, g) x, g FROM {}",
                        "SELECT g, x, rank() OVER (PARTITION BY x ORDER BY g) FROM {} WHERE g < 2"):
                check_same(session, sql.format(rows))
            if kind != "jsonb":
                check_same(session, f"SELECT g, max(DISTINCT x), min(x) FROM {rows} GROUP BY g")


def test_float_extremes(session):
    for key in ("id / 6", "id / 50", "id / 400", "k", "d", "()"):
        for condition in ("true", "id % 100 > 0"):
            check_same(session, f"SELECT min(f)::text, max(f)::text, min(-f)::text, max(-f)::text FROM $t WHERE {condition} GROUP BY {key}")


def test_row_comparisons(session):
    for operator in ("<", "<=", ">", ">="):
        for left, right in (("k, d, s", "2, '2024-01-03', 's4'"), ("f, k", "0, id % 3"), ("d, n", "timestamp '2024-02-01', NULL"), ("k, 1 / k", "1, 1")):
            check_same(session, f"SELECT ({left}) {operator} ({right}), count(*) FROM $t GROUP BY 1")
