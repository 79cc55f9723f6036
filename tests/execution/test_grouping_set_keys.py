"""Keys of grouping sets that the planner simplifies are still NULL in the sets that omit them."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")

CONSTANTS = ["'all'::text", "1 + 1", "coalesce(true, k > 0)", "NULL::int", "'a'::varchar COLLATE \"C\"", "fixed"]
DUPLICATES = ["CASE WHEN true THEN loose END", "alias"]
OTHERS = ["current_database()::text", "(SELECT 3)", "coalesce(loose, 'none')"]
GROUPS = "FROM (SELECT *, 7 AS fixed, loose AS alias FROM $t WHERE id BETWEEN 1 AND 3000) s GROUP BY CUBE (loose, ({0}))"
QUERIES = [
    f"SELECT {{0}}, loose, count(*), grouping({{0}}) {GROUPS}",
    f"SELECT ({{0}}) IS NULL, loose, max(({{0}})::text) {GROUPS} HAVING ({{0}}) IS NULL OR count(*) > 56",
    f"SELECT {{0}}, loose, count(*) {GROUPS} ORDER BY 3 DESC, 2, grouping({{0}}) LIMIT 20",
    f"SELECT DISTINCT ON (loose) loose, {{0}} {GROUPS} ORDER BY loose, grouping({{0}}) DESC",
    f"SELECT a, sum(c) FROM (SELECT {{0}} AS a, count(*) AS c {GROUPS}) g GROUP BY 1",
    f"SELECT a, c, id FROM (SELECT {{0}} AS a, count(*) AS c {GROUPS}) g JOIN $t ON id = c",
    f"SELECT * FROM (SELECT {{0}} AS a, loose, count(*) {GROUPS}) g ORDER BY 3 DESC, 2, 1 LIMIT 20",
]


@pytest.mark.slow
@pytest.mark.parametrize("mode", [{}, PARALLEL], ids=["serial", "parallel"])
def test_simplified_keys(session, mode):
    configure(session, mode)
    for key in CONSTANTS + DUPLICATES + OTHERS:
        for sql in QUERIES:
            ok(session, f"EXPLAIN VERBOSE {sql.format(key).replace('$t', 'v')}")
            check_same(session, sql.format(key))
