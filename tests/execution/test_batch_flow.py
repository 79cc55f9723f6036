"""Batches that are merged, passed through subqueries, or split among processes give a heap's results."""

import json

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")

MODES = pytest.mark.parametrize("mode", [{}, PARALLEL, SMALL], ids=["serial", "parallel", "spilling"])


def providers(session, sql):
    return [node.get("Custom Plan Provider", node["Node Type"]) for node in nodes(session, sql.replace("$t", "v"))]


@MODES
def test_sparse_probe_side(session, mode):
    configure(session, mode)
    sparse = "(a.k % 97 = 0 OR a.id BETWEEN 20000 AND 22000 OR a.id < -400)"
    for join in ("JOIN", "LEFT JOIN"):
        check_same(session, f"SELECT a.*, b.t FROM $t a {join} (SELECT * FROM $t WHERE id BETWEEN 1 AND 300) b ON a.d = b.d WHERE {sparse}")
    # Each rescan abandons batches that were read ahead.
    check_same(session, f"""SELECT g, (SELECT count(*) || ' ' || max(r) FROM (SELECT a.id % 3 AS r FROM $t a JOIN $t b ON a.d = b.d
        WHERE {sparse} AND a.id % 3 = g AND b.id BETWEEN 1 AND 300 LIMIT 45) s) FROM generate_series(0, 2) g""")


@pytest.mark.slow(unless="^serial$")
@MODES
def test_subqueries(session, mode):
    configure(session, mode)
    grouped = "(SELECT d, loose, k % 500 AS r, sum(n) AS total FROM $t GROUP BY 1, 2, 3)"
    both = f"SELECT count(*), sum(a.total), min(b.loose) FROM {grouped} a FULL JOIN {grouped} b ON a.r = b.r + 1 AND a.d = b.d"
    assert mode or {"VectorJoin", "Subquery Scan"} <= set(providers(session, both))
    for sql in (both, f"SELECT a.total, a.r FROM {grouped} a JOIN $t b ON a.d = b.d WHERE b.id IN (5, 77)",
                f"SELECT total, r FROM {grouped} a ORDER BY 1 DESC, 2 LIMIT 7",
                "SELECT count(*), sum(a.n) FROM (SELECT id, n, k FROM $t ORDER BY id LIMIT 9000) a JOIN $t b ON a.k = b.k WHERE b.id % 100 = 0",
                """SELECT g, (SELECT max(c) FROM (SELECT d, count(*) AS c FROM $t WHERE k < g GROUP BY d) s) FROM (VALUES (9000), (0), (500)) x (g)""",
                """SELECT count(DISTINCT x) FROM ((SELECT ctid::text AS x FROM $t WHERE id < 99 OFFSET 0)
                    UNION ALL (SELECT gen_random_uuid()::text FROM $t WHERE id < 99 OFFSET 0) UNION ALL SELECT t FROM $t) s"""):
        check_same(session, sql)


def test_processes_share_a_stripe(session):
    def counts(sql):
        scan = nodes(session, sql.replace("$t", "v"), analyze=True)[-1]
        return [scan.get(name) for name in ("Stripes Read", "Stripes Skipped", "Vectors Read", "Vectors Skipped")]

    queries = ["SELECT count(*), min(id) FROM $t", "SELECT sum(id) FROM $t", "SELECT sum(k) FROM $t WHERE id > 40000", "SELECT id FROM $t WHERE k % 9 = 0"]
    serial = [counts(sql) for sql in queries]
    configure(session, PARALLEL)
    for sql, expected in zip(queries, serial, strict=True):
        assert "Gather" in providers(session, sql) and counts(sql) == expected, sql
        check_same(session, sql)


def test_top_groups_in_each_process(session):
    configure(session, {**PARALLEL, "cpu_operator_cost": 0.1, "parallel_tuple_cost": 1, "work_mem": "'64MB'"})
    sql = "SELECT id, sum(n), min(upper(t)) FROM $t GROUP BY id ORDER BY 2 DESC, 1 LIMIT 9 OFFSET 4"
    assert providers(session, sql)[:3] == ["Limit", "Gather Merge", "VectorTopN"]
    check_same(session, sql)


@pytest.mark.slow
def test_runtime_filter_keeps_groups_whole(session):
    """The filter passes most rows. If it paused, some groups without a match would lack the row that keeps their divisor from being zero."""
    make_twins(session, "SELECT g % 100 AS k, (g < 100)::int AS first FROM generate_series(0, 60000) g")
    ok(session, "CREATE TABLE wanted AS SELECT k FROM generate_series(0, 99) k WHERE k % 10 <> 5; ANALYZE wanted")
    sql = "SELECT sum(ratio) FROM (SELECT k, count(*) / sum(first) AS ratio FROM $t GROUP BY k) s WHERE k IN (TABLE wanted)"
    check_same(session, sql)
    assert any(node.get("Rows Removed by Join Keys") == 6000 for node in nodes(session, sql.replace("$t", "v"), analyze=True))


@pytest.mark.slow
def test_repeated_scans_cache_strings(session):
    def buffers():
        plan = json.loads(ok(session, "EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT max(t) FROM v")[0][0])[0]["Plan"]
        return plan["Shared Hit Blocks"] + plan["Shared Read Blocks"]

    make_twins(session, "SELECT g AS id, md5(g::text) AS t FROM generate_series(1, 60000) g")
    counts = [buffers() for _ in range(3)]
    assert counts[2] * 4 < counts[1], counts
    for change in ("UPDATE $t SET t = 'z' WHERE id % 999 = 0", "DELETE FROM $t WHERE t < '1'", "SET orochi.cache_size_mb = 1", "VACUUM FULL $t"):
        check_same(session, change)
        for _ in range(3):
            check_same(session, "SELECT max(t), min(t), sum(hashtext(t)) FROM $t")


def test_correlated_join_clauses(session):
    """Their selectivities multiply to less than one row, for which the next join would be a nested loop."""
    ok(session, "CREATE INDEX ON v (id)")
    sql = "SELECT sum(c.n) FROM $t a JOIN $t b ON a.id = b.id AND a.f + 1 = b.f + 1 AND a.n + 1 = b.n + 1 AND a.d + 1 = b.d + 1 JOIN $t c ON c.id = a.k + b.k"
    assert "Nested Loop" not in providers(session, sql)
    check_same(session, sql)


def test_runtime_filter_keeps_rollup_totals_whole(session):
    """The grand total needs the rows of keys that the join does not want."""
    ok(session, "CREATE TABLE wanted AS SELECT k FROM generate_series(1, 9) k; ANALYZE wanted")
    check_same(session, """SELECT sum(ratio) FROM (SELECT k, count(*) / (1 - grouping(k) + sum((k > 9000)::int)) AS ratio FROM $t GROUP BY ROLLUP (k)) s
        JOIN wanted USING (k)""")


@pytest.mark.slow
def test_new_sessions_share_cached_strings(server, session):
    make_twins(session, "SELECT nullif(md5(g::text), md5('7')) AS t, 'a long common prefix ' || g * g % 211 AS d FROM generate_series(1, 30000) g")
    counts = []
    for _ in range(3):
        other = server.connect(session.info.dbname)
        plan = json.loads(ok(other, "EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT max(t), max(d) FROM v")[0][0])[0]["Plan"]
        counts.append(plan["Shared Hit Blocks"] + plan["Shared Read Blocks"])
        check_same(other, "SELECT d, count(t), sum(hashtext(t)) FROM $t GROUP BY d")
        other.close()
    assert counts[2] * 2 < counts[0], counts
