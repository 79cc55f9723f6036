"""LATERAL subqueries, LIMIT 1, NOT IN, and IN and EXISTS below OR as joins, compared with heaps."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, configure, metric

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

SETTINGS = {"cpu_tuple_cost": 1, "enable_memoize": "off"}
MATCH = "FROM $t_b b WHERE b.k = a.k"
REWRITTEN = (
    f"SELECT a.id, l.* FROM $t_a a, LATERAL (SELECT s {MATCH} ORDER BY n DESC, id LIMIT 1) l WHERE a.n > 1",
    f"SELECT a.id, l.* FROM $t_a a LEFT JOIN LATERAL (SELECT id, k, 1 {MATCH} AND a.s = s ORDER BY k, id DESC LIMIT 2 OFFSET 1) l ON l.id > a.id",
    f"SELECT * FROM $t_a a LEFT JOIN LATERAL (SELECT count(*) + a.id c, max(s) {MATCH}) l ON true, LATERAL (SELECT sum(n) {MATCH} AND n > 2) m",
    f"SELECT * FROM $t_a o LEFT JOIN ($t_a a CROSS JOIN LATERAL (SELECT count(*) {MATCH}) l) ON o.id = a.id + 9",
    f"SELECT * FROM $t_a a JOIN LATERAL (SELECT s, sum(n) {MATCH} GROUP BY s ORDER BY 2, 1 LIMIT 2) l ON true",
    f"SELECT * FROM $t_a a LEFT JOIN LATERAL (SELECT id {MATCH} AND b.id <= a.id AND b.s >= a.s ORDER BY id DESC LIMIT 1) l ON true WHERE a.n > 1",
    f"SELECT id, (SELECT n {MATCH} ORDER BY id LIMIT 1), (SELECT count(*) {MATCH} AND b.id < a.id) FROM $t_a a",
    f"SELECT s, sum((SELECT max(n) {MATCH})) FROM $t_a a GROUP BY 1",
    f"SELECT EXISTS (SELECT {MATCH} AND n > 2), count(*) FROM $t_a a GROUP BY 1",
    f"SELECT count(*) FILTER (WHERE EXISTS (SELECT {MATCH} AND b.id > a.id)) FROM $t_a a WHERE n > 3 OR NOT EXISTS (SELECT {MATCH} AND n = 1)",
    f"WITH c AS (SELECT * FROM $t_b) SELECT (SELECT id FROM c WHERE c.k = a.k ORDER BY id LIMIT 1), (SELECT count(*) {MATCH}) FROM $t_a a",
)


def create(session):
    for table, method in (("v", "columnar"), ("h", "heap")):
        for name, rows, keys in (("a", 300, 120), ("b", 3000, 100)):
            ok(session, f"""CREATE TABLE {table}_{name} USING {method} AS SELECT g AS id, nullif(g % {keys}, 7) AS k,
                nullif('s' || g % 7, 's3')::varchar AS s, nullif(g % 13, 5) / 2.0 AS n FROM generate_series(1, {rows}) g; ANALYZE {table}_{name}""")


def is_rewritten(session, sql):
    before = metric(session, "joined_subqueries_total")
    check_same(session, sql)
    return metric(session, "joined_subqueries_total") > before


@pytest.mark.gate
@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("mode", [{}, PARALLEL], ids=["serial", "parallel"])
def test_correlated(session, mode):
    create(session)
    configure(session, mode)
    assert not [sql for sql in REWRITTEN if not is_rewritten(session, sql)]


@pytest.mark.gate
def test_membership_with_nulls(session):
    create(session)
    ok(session, "INSERT INTO v (id) VALUES (0); INSERT INTO h (id) VALUES (0); SET cpu_operator_cost = 0.2")
    for rows in ("k FROM $t_b", "k FROM $t_b WHERE k > 20", "k FROM $t_b WHERE id < k"):
        for sql in (f"SELECT count(*), sum(id) FROM $t WHERE k NOT IN (SELECT {rows})",
                    f"SELECT count(*), sum(id) FROM $t WHERE n > 3 OR k IN (SELECT {rows})",
                    f"SELECT count(*), sum(id) FROM $t WHERE NOT (n > 3 AND k IN (SELECT {rows}))",
                    f"SELECT k IN (SELECT {rows}), count(*) FROM $t GROUP BY 1"):
            assert is_rewritten(session, sql), sql


def test_other_keys_raise_no_errors(session):
    create(session)
    assert not is_rewritten(session, f"SELECT * FROM $t_a a, LATERAL (SELECT 1 / (k - 50) {MATCH} ORDER BY id LIMIT 1) l WHERE a.k * 2 < 100")
    assert is_rewritten(session, f"SELECT * FROM $t_a a, LATERAL (SELECT sum(1 / (k - 50)) {MATCH}) l WHERE a.k * 2 < 100")
    assert is_rewritten(session, f"SELECT * FROM $t_a a, LATERAL (SELECT sum(100 / (k - 50)), avg(n::float8) {MATCH}) l WHERE a.k <> 50")
    assert is_rewritten(session, f"SELECT CASE WHEN k <> 50 THEN (SELECT sum(100 / (k - 50)) {MATCH}) END FROM $t_a a")
    assert not is_rewritten(session, f"SELECT l FROM $t_a a, LATERAL (SELECT s {MATCH} ORDER BY id LIMIT 1) l")


def test_empty_groups_and_row_order(session):
    create(session)
    for sql in (f"SELECT * FROM $t_a a, LATERAL (SELECT regr_count(n, id) {MATCH}) l",
                f"SELECT * FROM $t_a a, LATERAL (SELECT rank(5) WITHIN GROUP (ORDER BY id) {MATCH}) l",
                f"SELECT array_agg(l.id) FROM $t_a a, LATERAL (SELECT id {MATCH} ORDER BY id DESC LIMIT 3) l"):
        assert not is_rewritten(session, sql), sql
    # This condition is true for NULL.
    assert is_rewritten(session, "SELECT * FROM $t_a a, LATERAL (SELECT count(*) FROM $t_b b WHERE a.k <> ALL ('{}')) l")
