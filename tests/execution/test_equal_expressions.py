"""Equal expressions stay distinct if they are volatile, or keys of different grouping sets."""

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok
from harness.vectorized import nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

#: Makes the small tables expensive enough for a second plan.
SETTINGS = {"cpu_tuple_cost": 1}
ROWS = "SELECT g AS id, g % 3 AS k, 1 AS n FROM generate_series(1, 3000) g"
BUCKET = "orochi.time_bucket_gapfill(1000, id, 0, 4000)"
SUBTOTALS = "SELECT a, coalesce(b, -1), count(*)"


def test_volatile_calls(session):
    make_twins(session, ROWS)
    ok(session, "CREATE SEQUENCE s")
    for sql in ("DISTINCT @, @, k FROM $t", "DISTINCT ON (k) @, @ FROM $t", "DISTINCT ON (1, 2) @, @ FROM $t", "@, @ FROM $t", "k + @, k + @ FROM $t",
                "@, @, count(*) FROM $t GROUP BY 1, 2", "@, @, count(*) FROM $t GROUP BY ROLLUP (1, 2)", "@, @ FROM $t GROUP BY k",
                "sum(@), sum(@) FROM $t GROUP BY k", "count(*) + @, count(*) + @ FROM $t GROUP BY k", "@, @ FROM $t ORDER BY id LIMIT 9",
                "@, @ FROM $t ORDER BY 1, 2 LIMIT 9", "@, @ FROM (TABLE $t OFFSET 0) s ORDER BY 1, 2 LIMIT 9",
                "@, @ FROM (TABLE $t UNION ALL TABLE $t) s ORDER BY 1, 2 LIMIT 9", "@, @ FROM $t JOIN $t b USING (id)",
                "DISTINCT x, y FROM $t LEFT JOIN (SELECT id, @ x, @ y FROM $t) s USING (id)", "id, id FROM $t WHERE @ = @",
                "k, k FROM $t GROUP BY k HAVING count(*) + @ = count(*) + @", "a.id, b.id FROM $t a JOIN $t b ON a.id = b.id AND a.k + @ = b.k + @"):
        query = sql.replace("@", "nextval('s')")
        check_same(session, f"SELECT count(*), count(DISTINCT a), count(DISTINCT b), count(*) FILTER (WHERE a = b) FROM (SELECT {query}) q (a, b)")


def test_gap_filling(session):
    make_twins(session, ROWS)
    for value in ("random()", "sum(random())", "orochi.locf(sum(random()))", "orochi.interpolate(sum(n) + random())"):
        rows = ok(session, f"SELECT {value}, {value} FROM v GROUP BY {BUCKET}")
        assert len(rows) == 4 and all(a != b for a, b in rows), value
    keys = "SELECT DISTINCT a = b FROM (SELECT random() a, random() b FROM h WHERE id < 9 GROUP BY 1, 2, {}) s"
    assert ok(session, keys.format(BUCKET)) == ok(session, keys.format("id"))
    subtotals = SUBTOTALS + " FROM (SELECT k a, k b FROM h WHERE id < 3000 GROUP BY k, {}) s GROUP BY ROLLUP (a, b) ORDER BY 1, 2"
    assert ok(session, subtotals.format(BUCKET.replace("4000", "3000"))) == ok(session, subtotals.format("id / 1000"))


def test_grouping_sets(session):
    make_twins(session, ROWS)
    for outputs, source in (("k, k", "c"), ("k, k", "(TABLE c) s"), ("k, k", "d"), ("k + 1, k + 1", "c"), ("1, 1", "c"), ("k, n", "c")):
        check_same(session, f"""WITH c (a, b) AS (SELECT {outputs} FROM $t), d AS (TABLE c)
            {SUBTOTALS}, (SELECT sum(a) FROM c) FROM {source} GROUP BY ROLLUP (a, b)""")
    check_same(session, f"""{SUBTOTALS} FROM (SELECT x a, x b FROM (SELECT (SELECT max(id) FROM $t i WHERE i.k = o.k) x FROM $t o WHERE id < 60) s) s
        GROUP BY ROLLUP (a, b)""")
    check_same(session, """WITH c AS (SELECT k, k > 0 AS positive, count(*) FROM $t GROUP BY ROLLUP (k, k > 0))
        SELECT * FROM c WHERE k > 0 UNION ALL SELECT * FROM c WHERE k > 0""")


def test_ctes_that_grouping_sets_do_not_read_are_inlined(session):
    sql = """WITH c AS (SELECT id, k FROM v WHERE n > 1)
        SELECT d, count(*) FROM v WHERE id IN (SELECT k FROM c) AND k IN (SELECT id FROM c) GROUP BY ROLLUP (d)"""
    assert all(node["Node Type"] != "CTE Scan" for node in nodes(session, sql))
