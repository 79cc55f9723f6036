"""Semi and anti joins stop at a row's first match, whichever side they build on."""

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")]

ROWS = 9000
#: PostgreSQL finds a match within the first few candidates, for all but a few rows.
CONDITIONS = ["b.status = a.status AND b.customer <> a.customer", "b.status = a.status AND b.customer < a.customer + 990",
              "b.status = a.status AND b.id < a.id", "b.id < a.id AND b.customer <> a.customer", "b.customer <> a.customer",
              "b.status = a.status AND b.id <= a.id AND b.id + 9000 > a.id AND b.customer <> a.customer",
              "b.status = a.status AND (b.customer <> a.customer AND a.id % 1000 > 0 OR b.id = a.id + 3000)"]


@pytest.mark.parametrize("mode", [{}, SMALL, PARALLEL], ids=["serial", "spilled", "parallel"])
def test_visited_pairs(session, mode):
    make_twins(session, f"SELECT g AS id, g % 997 AS customer, 'status ' || g % 3 AS status FROM generate_series(1, {ROWS}) g")
    configure(session, mode)
    kinds = set()
    for condition in CONDITIONS:
        for test in ("EXISTS", "NOT EXISTS"):
            for outer, inner in (("a.id <= 3000", "true"), ("true", "b.id <= 3000")):
                sql = f"SELECT count(*), sum(id) FROM $t a WHERE {outer} AND {test} (SELECT FROM $t b WHERE {inner} AND {condition})"
                check_same(session, sql)
                for node in nodes(session, sql.replace("$t", "v"), analyze=True):
                    if node.get("Custom Plan Provider") == "VectorJoin":
                        kinds.add(node["Join Type"])
                        assert node.get("Pairs Visited", 0) <= 10 * ROWS, sql
    assert kinds == {"Semi", "Anti", "Right Semi", "Right Anti"}
