"""VectorSort and VectorWindow, compared with a heap."""

import random
from collections import Counter

import pytest

from harness import settings
from harness.querygen_condition import Expr
from harness.querygen_from import Scope
from harness.querygen_window import Windows
from harness.session import ok, perform
from harness.vectorized import PARALLEL, SMALL, check_changed_row, check_no_files, check_rights, check_timeouts, configure, nodes, together

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="the nodes read columnar tables only")]

MODES = {"serial": {"max_parallel_workers_per_gather": 0}, "spilling": SMALL, "parallel": PARALLEL, "parallel_spilling": SMALL | PARALLEL}
#: Family, type and value, from the row number `i` and its hash `x`.
COLUMNS = [
    ("int", "int2", "x % 3"), ("int", "int4", "x % 200 - 50"), ("int", "int4", "i / 1500"), ("int", "int8", "hashint8extended(i, 0)"),
    ("int", "positive", "1 + x % 40"), ("bool", "bool", "x % 9 > 0"), ("numeric", "numeric(12, 2)", "(x % 100000 - 500) / 100.0"),
    ("numeric", "numeric", "round(x % 3000 / 70.0, x % 4)"), ("numeric", "numeric", "round(x / 7.0, i / 2048)"),
    ("numeric", "numeric", "coalesce(('{NaN,inf,-inf,1e50,1e-45,9e37,-9e37}'::numeric[])[x % 900], x % 50 / 3.0)"),
    ("float", "float8", "coalesce(('{NaN,-0,0,inf,-inf}'::float8[])[x % 300], x % 999 / 7.0 - 9)"), ("float", "float8", "x / 3e5"),
    ("float", "float4", "x % 99 / 7.0 - 3"), ("text", 'text COLLATE "en-x-icu"', "('{a,B,é,A,b-,Z}'::text[])[1 + x % 6] || x % 701"),
    ("text", 'text COLLATE "C"', "'prefix ' || left(md5(x::text), x % 9)"), ("text", "text", "repeat('ab', x % 7 * 60)"),
    ("other", "char(5)", "x % 120"), ("other", "text COLLATE caseless", "('{a,A,b,B}'::text[])[1 + x % 4] || x % 7"),
    ("other", "mood", "(enum_range(NULL::mood))[1 + x % 3]"), ("other", "uuid", "md5((x % 2000)::text)"), ("other", "int[]", "ARRAY[x % 3, x % 5]"),
    ("other", "inet", "'10.0.0.0'::inet + x % 500"), ("other", "interval", "make_interval(days => x % 3, hours => x % 5 * 12)"),
    ("date", "date", "CASE WHEN i = 77 THEN 'infinity' ELSE date '2024-01-01' + x % 400 END"),
    ("timestamptz", "timestamptz", "timestamptz '2024-03-20' + x % 3000 * interval '10 min'"),
]
SESSIONS = """SELECT count(*), sum(visit * id) FROM (SELECT id, sum(fresh) OVER (PARTITION BY t ORDER BY id) visit FROM (
              SELECT t, id, CASE WHEN k > lag(k) OVER (PARTITION BY t ORDER BY id) THEN 1 ELSE 0 END fresh FROM {0}) a) b"""


def providers(session, sql):
    """How often each kind of node is in the plan."""
    return Counter(node.get("Custom Plan Provider", node["Node Type"]) for node in nodes(session, sql))


def compare(session, sql, ordered=False):
    """Runs a query on both tables, and returns the nodes of the columnar plan."""
    expected, found = perform(session, "SET LOCAL work_mem = '64MB';" + sql.format("h")), perform(session, sql.format("v"))
    assert found.error == expected.error, sql
    if not expected.error:
        missing, extra = Counter(expected.rows) - Counter(found.rows), Counter(found.rows) - Counter(expected.rows)
        assert (sorted(missing, key=str)[:3], sorted(extra, key=str)[:3]) == ([], []), sql
        is_same = not ordered or found.rows == expected.rows
        assert is_same, f"wrong order: {sql}"
    ok(session, "EXPLAIN VERBOSE " + sql.format("v"))
    return providers(session, sql.format("v"))


def make_typed_tables(session, r):
    """Replaces v and h by tables with all of COLUMNS, and returns their scope."""
    ok(session, """DROP TABLE v, h; CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE TYPE mood AS ENUM ('sad', 'glad');
                   CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)""")
    ok(session, "ALTER TYPE mood ADD VALUE 'calm' BEFORE 'glad'")
    values = ", ".join(f"(SELECT ({value})::{kind} FROM abs(hashint4(i * 32 + {number}) / 2) x WHERE x % 1009 >= {r.choice((0, 0, 5, 300))}) c{number}"
                       for number, (_, kind, value) in enumerate(COLUMNS))
    ok(session, f"CREATE TABLE h AS SELECT i AS id, {values} FROM generate_series(1, 7000) i; CREATE TABLE v USING columnar AS TABLE h")
    ok(session, "CALL orochi.columnar_compact('v')")
    ok(session, "ANALYZE v, h")
    columns = [Expr(f"c{number}", family, kind.partition(" COLLATE")[0]) for number, (family, kind, _) in enumerate(COLUMNS)]
    return Scope(r, "", columns, 7000, ["id"])


@pytest.mark.parametrize("mode", MODES)
def test_random(session, mode):
    """Random windows, rank limits, sorts and DISTINCT ON over many types."""
    r = random.Random(f"{settings.SEED} {mode}")
    scope, used, count = make_typed_tables(session, r), Counter(), settings.size(40, 1000)
    # Overestimated rows lead to hash partitioning, also in parallel.
    ok(session, "CREATE FUNCTION once() RETURNS SETOF int LANGUAGE plpgsql PARALLEL SAFE STABLE ROWS 30 AS 'BEGIN RETURN NEXT 1; END'")
    configure(session, MODES[mode] | {"jit": "off", "timezone": r.choice(("UTC", "'Europe/Berlin'"))})
    for _ in range(count):
        windows, source = Windows(scope), r.choice(("{0}", "{0} WHERE id % 11 > 0", "{0}, once()", "{0}, once()"))
        key, order, value = scope.column().sql, ", ".join(windows.sort_keys()), scope.column().sql
        used += compare(session, f"SELECT id, {', '.join(windows.call() for _ in range(r.randrange(1, 4)))} FROM {source}")
        limit = r.choice(("", "OFFSET 5000", "OFFSET 1500 LIMIT 1100", "LIMIT 9", "FETCH FIRST 30 ROWS WITH TIES"))
        used += compare(session, *r.choice((
            (f"SELECT * FROM (SELECT id, {value}, {windows.rank()} n FROM {source}) w WHERE n {r.choice(('= 1', '<= 3', '= 2', '< 200'))}", False),
            (f"SELECT id, {value} FROM {source} ORDER BY {key}, {order} {limit}", True),
            (f"SELECT DISTINCT ON ({key}) id, {value} FROM {source} ORDER BY {key}, {order}", True))))
    assert min(used["VectorWindow"], used["VectorSort"]) > count * 0.8, used
    check_no_files(session)


@pytest.mark.gate
@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("mode", MODES)
def test_plans(session, mode):
    """Stacked windows share a sort, other functions use WindowAgg above it, and aggregates above stay parallel."""
    configure(session, MODES[mode])
    used = compare(session, SESSIONS)
    assert (used["VectorSort"], used["VectorWindow"]) == (1, 2), used
    assert bool(together("VectorSort", session, SESSIONS.format("v"))) == mode.startswith("parallel")
    mixed = "SELECT sum(a * b) FROM (SELECT bit_xor(k) OVER (PARTITION BY d) a, rank() OVER (PARTITION BY d ORDER BY n) b FROM {0}) w WHERE b < 9"
    used = compare(session, mixed)
    assert (used["VectorSort"], used["VectorWindow"], used["WindowAgg"]) == (1, 1, 1), used
    assert "a window function that is not vectorized" in str(ok(session, "EXPLAIN VERBOSE " + mixed.format("v")))
    for sql in ("SELECT d, loose, sum(n) / sum(sum(n)) OVER (PARTITION BY d) FROM {0} GROUP BY 1, 2",
                "SELECT d, loose, rank() OVER (PARTITION BY grouping(d, loose) ORDER BY sum(k)) FROM {0} GROUP BY ROLLUP (d, loose)",
                "SELECT DISTINCT d, first_value(t) OVER (PARTITION BY d ORDER BY id) FROM {0}",
                "SELECT id, sum(k) OVER (PARTITION BY d) s FROM {0} ORDER BY s, id LIMIT 7",
                "SELECT * FROM (SELECT *, row_number() OVER (PARTITION BY t ORDER BY id DESC) r FROM {0}) w WHERE r = 1",
                "SELECT * FROM (SELECT id, lead(k) OVER w, row_number() OVER w r FROM {0} WINDOW w AS (PARTITION BY d ORDER BY id)) w WHERE r < 3",
                "SELECT w.* FROM (SELECT id, count(*) OVER (PARTITION BY d) FROM {0}) w JOIN {0} o USING (id) WHERE o.k < 9",
                "SELECT sum(c * id), max(t) FROM (SELECT id, t, count(*) OVER () c FROM {0}) w",
                "SELECT sum(c * id) FROM (SELECT id, ntile(999) OVER (ORDER BY t, id) c FROM {0}) w",
                "SELECT max(c) FROM (SELECT first_value(1 / (id - 5)) OVER (ORDER BY id) c FROM {0}) w",
                "SELECT sum(f * 1e304) OVER (ORDER BY id ROWS 9 PRECEDING) FROM {0}",
                "SELECT lag(t) OVER (PARTITION BY d ORDER BY id) FROM {0} WHERE k % 2 > 5",
                "SELECT (SELECT sum(r) FROM (SELECT sum(k + g) OVER (PARTITION BY d ORDER BY id) r FROM {0} WHERE k < g * 99) w) FROM generate_series(0, 3) g"):
        assert compare(session, sql)["VectorWindow"], sql
    for sql in ("SELECT sum(id) FROM (SELECT DISTINCT ON (k / 2) id FROM {0} ORDER BY k / 2, id DESC) s",
                "SELECT sum(id) FROM (SELECT id FROM {0} ORDER BY t DESC, id OFFSET 30000) s",
                "SELECT md5(string_agg(id::text, '')) FROM (SELECT id FROM {0} ORDER BY repeat(t, 30), id) s",
                "SELECT id FROM {0} ORDER BY d DESC FETCH FIRST 200 ROWS WITH TIES"):
        assert compare(session, sql)["VectorSort"], sql
    check_no_files(session)


def test_memory_is_bounded(session):
    """One partition that exceeds the limit spills in both nodes."""
    configure(session, SMALL)
    sort, window = (next(node for node in nodes(session, "SELECT *, cume_dist() OVER (ORDER BY k) FROM v", analyze=True)
                         if node.get("Custom Plan Provider") == name) for name in ("VectorSort", "VectorWindow"))
    assert all(node["Peak Memory Usage"] < 1024 < node["Disk Usage"] for node in (sort, window)), (sort, window)
    check_timeouts(session, SESSIONS.format("v"), [SMALL, PARALLEL])


def test_cursors_and_rescans(session):
    """Cursors move in both directions, and nested loops reread serial and parallel plans."""
    moves = ("3", "BACKWARD 9", "1030", "BACKWARD 20", "LAST", "2", "BACKWARD 2", "ABSOLUTE 2049", "PRIOR", "FIRST")
    for scroll, sql in (("", "SELECT id, t FROM {} ORDER BY n, id OFFSET 5"), ("SCROLL", "SELECT id, lag(t) OVER (ORDER BY id) FROM {} ORDER BY id")):
        assert providers(session, sql.format("v"))["VectorSort"]
        ok(session, "BEGIN;" + "".join(f"DECLARE {table} {scroll} CURSOR FOR {sql.format(table)};" for table in "hv"))
        for move in moves:
            assert ok(session, f"FETCH {move} FROM v") == ok(session, f"FETCH {move} FROM h"), move
        ok(session, "COMMIT")
    for values in (SMALL, PARALLEL, {"parallel_leader_participation": "off"}, {"max_parallel_workers": 0}):
        configure(session, values | {"enable_material": "off"})
        assert compare(session, f"SELECT * FROM generate_series(1, 2) g LEFT JOIN ({SESSIONS}) s ON g + s.count > g * 2")["VectorWindow"]


def test_hypertable(session):
    """Partitions span chunks."""
    ok(session, "DROP TABLE v; CREATE TABLE v (LIKE h) USING columnar; SELECT orochi.create_hypertable('v', 'd', chunk_time_interval => interval '90 days')")
    ok(session, "INSERT INTO v TABLE h; ANALYZE v")
    for values in (SMALL, PARALLEL):
        configure(session, values)
        assert compare(session, SESSIONS)["VectorWindow"] == 2


def test_privileges_and_rechecks(server, session):
    """Functions need EXECUTE, and EvalPlanQual can run the nodes."""
    ok(session, "REVOKE EXECUTE ON FUNCTION row_number(), min(int4), abs(int4) FROM PUBLIC")
    statements = [f"SELECT {call} OVER (ORDER BY id) FROM {{}}" for call in ("row_number()", "min(k)", "lag(abs(k))")]
    check_rights(server, session, statements, lambda session, sql: providers(session, sql)["VectorWindow"])
    check_changed_row(server, session, "SELECT max(s) FROM (SELECT sum(n) OVER (ORDER BY id) s FROM {} t WHERE t.k < h0.k * 99) w")
