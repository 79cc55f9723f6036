"""What EXPLAIN (VERBOSE) says where a node of ours gives rows one by one to a join or an aggregation of PostgreSQL's."""

import json

import pytest

from harness import settings
from harness.session import ok
from harness.vectorized import configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="the nodes read columnar tables only")

ONE_BY_ONE = "a subquery, a volatile function, a whole row or a system column"
#: Queries, and the only reason that their plans give; none where nothing joins or aggregates, or all is vectorised.
REASONS = {
    "SELECT string_agg(t, ',' ORDER BY t) FROM v": None,
    "SELECT string_agg(t, ',') FROM v": None,
    "SELECT array_agg(k) FROM v": None,
    "SELECT sum(random()) FROM v": "a volatile function or a subquery in an aggregate",
    "SELECT d, count(DISTINCT k) FROM v GROUP BY ROLLUP (d)": None,
    "SELECT t::tsvector, count(*) FROM v GROUP BY 1": "a grouping expression of a type or collation that is not vectorized",
    "SELECT count(*) FROM v WHERE k > random()": None,
    "SELECT count(*) FROM v WHERE k > random() + random()": ONE_BY_ONE,
    "SELECT sum(c * random()) FROM (SELECT d, count(*) AS c FROM v GROUP BY d) s": "a volatile function or a subquery in an aggregate",
    "SELECT v.k FROM v JOIN h ON v.f = h.f::real": "a join without a vectorizable equality condition",
    "SELECT v.k FROM v JOIN h ON v.k = h.k AND random() < 0.5": "a volatile function or a subquery in a join condition",
    "SELECT v.k FROM v JOIN h USING (k) FOR UPDATE": "the statement locks or modifies rows",
    "SELECT k FROM v ORDER BY k": None,
    "SELECT k FROM v ORDER BY k LIMIT (SELECT 5)": "a LIMIT or OFFSET that is not constant",
    "SELECT k::money FROM v EXCEPT SELECT id::money FROM v": "a set operation that is cheap or cannot be hashed",
    "SELECT d, count(*) FROM v JOIN h USING (d) GROUP BY ROLLUP (d)": None,
}


def reasons(session, sql):
    """All that a plan gives."""
    found, todo = set(), [json.loads(ok(session, f"EXPLAIN (VERBOSE, COSTS OFF, FORMAT JSON) {sql}")[0][0])[0]["Plan"]]
    while todo:
        node = todo.pop()
        found.add(node.get("Not Vectorized"))
        todo += node.get("Plans", [])
    return found - {None}


def test_reasons(session):
    """Each is the one that keeps the query from being vectorised, and only VERBOSE says it."""
    for sql, reason in REASONS.items():
        assert reasons(session, sql) == ({reason} if reason else set()), sql
    assert "Not Vectorized" not in str(ok(session, "EXPLAIN SELECT sum(random()) FROM v"))


def test_settings(session):
    """What is switched off is named."""
    configure(session, {"enable_hashjoin": "off"})
    assert reasons(session, "SELECT v.k FROM v JOIN h USING (k)") == {"enable_hashjoin is off"}
    configure(session, {"orochi.enable_vectorized_execution": "off"})
    assert reasons(session, "SELECT count(*) FROM v") == {"orochi.enable_vectorized_execution is off"}
