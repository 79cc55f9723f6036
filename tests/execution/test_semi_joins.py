"""A semi join builds on its small outer side, even if a later join takes its key from the subquery."""

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")

SUBQUERIES = [
    "SELECT {b} FROM $t WHERE g % 40 <> 1 AND k % 7 <> 1",
    "SELECT x.{b} FROM $t x JOIN $t y USING ({b}) WHERE x.k % 9 <> 1 AND x.g <> y.g",
]


@pytest.mark.slow
@pytest.mark.parametrize("mode", [{}, PARALLEL, SMALL], ids=["serial", "parallel", "spilling"])
def test_semi_joins_on_one_key(session, mode):
    make_twins(session, """SELECT g, k, k::int8 AS wide, round(k, g % 3) AS n, k::text AS t
        FROM generate_series(0, 20000) g, nullif(g / 4, 100) k""")
    configure(session, mode)
    for a, b in (("k", "k"), ("k", "wide"), ("wide", "k"), ("n", "n"), ("t", "t")):
        for subquery in SUBQUERIES:
            first = f"o.{a} IN ({subquery.format(b=b)})"
            sql = f"SELECT o.* FROM $t o WHERE g < 500 AND {first} AND o.{a} IN (SELECT {b} FROM $t WHERE g % 5 <> 1 AND g % 40 > 9)"
            if not mode and a == b == "k":
                assert all(node.get("Build Rows", 0) <= 500 for node in nodes(session, sql.replace("$t", "v"), analyze=True)
                           if "Semi" in node.get("Join Type", "")), sql
            check_same(session, sql)
            check_same(session, f"SELECT o.*, p.g FROM $t o JOIN $t p USING ({a}) WHERE o.g < 6000 AND {first}")
    sql = "SELECT g FROM $t WHERE g < 500 AND k IN (SELECT k FROM $t WHERE g > 99) AND k IN (SELECT g FROM $t WHERE k > 2)"
    assert mode or [node["Join Type"] for node in nodes(session, sql.replace("$t", "v")) if "Join Type" in node] == ["Right Semi"] * 2
    check_same(session, sql)
