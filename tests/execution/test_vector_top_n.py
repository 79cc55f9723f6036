"""The first rows of batches: when they are planned, what EXPLAIN says of them, how little is read, and what happens when memory and time run out.

That the rows are a heap's is what sql/top_n.sql and test_query_fuzz.py show.
"""

import pytest

from harness import settings
from harness.session import ok
from harness.vectorized import PARALLEL, ROWS, SMALL, check_cancel, check_changed_row, check_no_files, check_rights, check_timeouts, configure, metric, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="the node reads columnar tables only")

#: Rows that take more than 64 kB.
LARGE = "SELECT id, t, n, loose FROM {} ORDER BY n DESC, id LIMIT 900"
GROUPS = "SELECT DISTINCT ON (t) t, id, n FROM {} ORDER BY t, n DESC, id"


def found(session, sql, analyze=False):
    """The nodes that find first rows."""
    return [node for node in nodes(session, sql, analyze) if node.get("Custom Plan Provider") == "VectorTopN"]


def scanned(session, sql):
    """The scan of the columnar table, when it is over."""
    return next(node for node in nodes(session, sql, analyze=True) if node.get("Custom Plan Provider") == "ColumnarScan")


def test_planned(session):
    """What is vectorised is planned so."""
    for sql in ("SELECT * FROM v ORDER BY id LIMIT 10", "SELECT t, n FROM v WHERE k > 5 ORDER BY n DESC NULLS LAST, t OFFSET 3 LIMIT 10",
                "SELECT v.t FROM v JOIN h USING (k) ORDER BY v.f LIMIT 5", "SELECT t, count(*) FROM v GROUP BY t HAVING count(*) > 1 ORDER BY 2 DESC, 1 LIMIT 5",
                "SELECT DISTINCT d FROM v ORDER BY d LIMIT 3", "SELECT DISTINCT ON (loose) * FROM v ORDER BY loose, d", "SELECT DISTINCT ON (loose) t FROM v",
                "SELECT count(*) FROM (SELECT id FROM v ORDER BY f LIMIT 10) s", "SELECT random(), id FROM v ORDER BY id LIMIT 1",
                "SELECT id FROM v ORDER BY random() LIMIT 5"):
        assert found(session, sql), sql


def test_not_planned(session):
    """What is not vectorised is PostgreSQL's business, and so is everything if a setting says so, or what an index finds at once."""
    ok(session, "CREATE INDEX ON v (k DESC); ANALYZE v")
    for sql in ("SELECT * FROM h ORDER BY id LIMIT 10", "SELECT * FROM v ORDER BY id", "SELECT id FROM v ORDER BY id LIMIT 10 FOR UPDATE",
                "SELECT d FROM v ORDER BY d FETCH FIRST 1 ROWS WITH TIES", "SELECT generate_series(1, 2) FROM v ORDER BY id LIMIT 5", "SELECT id FROM v ORDER BY id LIMIT ALL",
                "SELECT id FROM v ORDER BY clock_timestamp() LIMIT 5", "SELECT id FROM v ORDER BY t USING ~<~ LIMIT 5", "SELECT id FROM v ORDER BY k DESC LIMIT 1"):
        assert not found(session, sql), sql
    configure(session, {"orochi.enable_vectorized_execution": "off"})
    assert not found(session, "SELECT * FROM v ORDER BY id LIMIT 10")


def test_explain(session):
    """EXPLAIN names what rows are sorted by, and how many are kept."""
    node, = found(session, "SELECT t FROM v ORDER BY n DESC NULLS LAST, upper(t), d NULLS FIRST, id DESC LIMIT 5 OFFSET 2", analyze=True)
    assert node["Sort Key"] == ["n DESC NULLS LAST", "upper(t)", "d NULLS FIRST", "id DESC"] and node["First Rows"] == 7 and node["Memory Usage"] > 0
    configure(session, {"enable_sort": "off"})
    node, = found(session, "SELECT DISTINCT ON (t, d) t FROM v ORDER BY t, d DESC, id")
    assert node["Sort Key"] == ["t", "d DESC", "id"] and node["First Row of Each"] == ["t", "d DESC"]


def test_little_is_read(session):
    """Zone maps say which vectors have the first rows, whichever way the table lies."""
    before = metric(session, "vector_top_ns_total")
    vectors = ROWS // 1024
    for order in ("id", "id DESC", "id DESC NULLS LAST, t"):
        scan = scanned(session, f"SELECT * FROM v ORDER BY {order} LIMIT 5")
        assert scan["Vectors Read"] <= 3, (order, scan)
    # A twentieth of the rows pass.
    scan = scanned(session, "SELECT * FROM v WHERE loose = 'x7' ORDER BY id DESC LIMIT 20")
    assert scan["Vectors Read"] < vectors / 4
    assert metric(session, "vector_top_ns_total") == before + 4


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("sql", (LARGE, GROUPS))
def test_memory(session, sql):
    """Rows that take more memory than they may are sorted by PostgreSQL, which writes them to files."""
    configure(session, {"enable_sort": "off"})
    expected = ok(session, sql.format("h"))
    assert ok(session, sql.format("v")) == expected
    # With little memory the planner would not take the node; but the plan is made before.
    assert found(session, sql.format("v"))
    ok(session, f"PREPARE q AS {sql.format('v')}; SET plan_cache_mode = force_generic_plan; EXECUTE q")
    configure(session, SMALL)
    assert ok(session, "EXECUTE q") == expected
    check_no_files(session)


def test_parallel(session):
    """Parallel plans give the same."""
    expected = ok(session, LARGE.format("h")), ok(session, GROUPS.format("h"))
    configure(session, PARALLEL)
    assert (ok(session, LARGE.format("v")), ok(session, GROUPS.format("v"))) == expected


def test_statement_timeout(session):
    """A search ends in time."""
    check_timeouts(session, "SELECT * FROM v ORDER BY md5(t), id LIMIT 50", ({"max_parallel_workers_per_gather": 0}, SMALL))


def test_cancel(server, session):
    """A search can be cancelled at any time."""
    sql = "SELECT id FROM v ORDER BY md5(t), id LIMIT 5"
    check_cancel(server, session, sql, ok(session, sql.replace("v", "h", 1)))


def test_changed_row(server, session):
    """A subquery's first row is the same for a row that is checked again."""
    check_changed_row(server, session, "SELECT sum(x.id) FROM (SELECT id FROM {} v WHERE v.k > h0.k ORDER BY f DESC, id LIMIT 3) x")


def test_rights(server, session):
    """Functions that a user may not call are not called for him."""
    ok(session, "CREATE OR REPLACE FUNCTION secret(int4) RETURNS int4 LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN $1; END $$; REVOKE EXECUTE ON FUNCTION secret FROM public")
    check_rights(server, session, ("SELECT id FROM {} ORDER BY secret(k), id LIMIT 5",), found)
