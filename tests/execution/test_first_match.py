"""Semi and anti joins stop at a row's first match, whichever side they build on."""

import pytest

from harness import settings
from harness.differential import make_twins
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")]

ROWS = 4500
#: PostgreSQL finds a match within the first few candidates, for all but a few rows.
CONDITIONS = ["b.status = a.status AND b.customer <> a.customer", "b.status = a.status AND b.customer < a.customer + 990",
              "b.status = a.status AND b.id < a.id", "b.id < a.id AND b.customer <> a.customer", "abs(sign(b.customer - a.customer)) = 1",
              "b.status = a.status AND b.id <= a.id AND b.id + 9000 > a.id AND b.customer <> a.customer",
              "b.status = a.status AND (b.customer <> a.customer AND a.id % 1000 > 0 OR b.id = a.id + 900)"]


def test_visited_pairs(session):
    make_twins(session, f"SELECT g AS id, g % 997 AS customer, 'status ' || g % 3 AS status FROM generate_series(1, {ROWS}) g")
    queries = [f"SELECT count(*), sum(id) FROM $t a WHERE {outer} AND {test} (SELECT FROM $t b WHERE {inner} AND {condition})"
               for condition in CONDITIONS for test in ("EXISTS", "NOT EXISTS") for outer, inner in (("a.id <= 1500", "true"), ("true", "b.id <= 1500"))]
    expected = [ok(session, sql.replace("$t", "h")) for sql in queries]
    for mode in ({}, SMALL, PARALLEL):
        ok(session, "RESET work_mem")
        configure(session, mode)
        kinds = set()
        for sql, rows in zip(queries, expected, strict=True):
            assert ok(session, sql.replace("$t", "v")) == rows, sql
            for node in nodes(session, sql.replace("$t", "v"), analyze=True):
                if node.get("Custom Plan Provider") == "VectorJoin":
                    kinds.add(node["Join Type"])
                    assert node.get("Pairs Visited", 0) <= 10 * ROWS, sql
        assert kinds == {"Semi", "Anti", "Right Semi", "Right Anti"}
