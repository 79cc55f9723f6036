"""The inputs of a many-to-many join are aggregated first, if that is cheaper and cannot change the result."""

import random

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok, perform
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

#: Makes the small tables expensive enough for a second plan.
SETTINGS = {"cpu_operator_cost": 10, "jit": "off"}
#: The keys of `k` and `j` overlap only partly. Where k is 0, z is 0 too.
ROWS = """SELECT i AS id, nullif(i % 7, 6) AS k, nullif(i % 5, 4)::int8 + 2 AS j, (i % 2)::int2 AS g, (ARRAY['a', 'A', NULL])[i % 3 + 1] AS t,
    i % 7 AS z, CASE WHEN i % 7 <> 3 THEN i - 100 END AS x, nullif(i % 11, 0)::numeric(6, 2) AS p, i / 7.0 AS q, (i % 2)::float8 AS f,
    (ARRAY[1.0, 1.00, 2, 2.000])[i % 4 + 1] AS m, (ARRAY[0, 1, -1, 'Infinity', 'NaN']::numeric[])[i % 7] AS s, i % 3 = 0 AS b,
    date '2020-01-01' + i % 45 AS d FROM generate_series(1, 420) i"""
JOIN = "FROM $t a JOIN $t b ON a.k = b.j"


@pytest.fixture(name="twins")
def small_twins(session):
    make_twins(session, ROWS)
    return session


def grouped_inputs(session, sql, table="v"):
    """The number of aggregations that read a single table."""
    def tables(node):
        return ("Relation Name" in node) + sum(tables(child) for child in node.get("Plans", []))
    return sum("Group Key" in node and tables(node) == 1 for node in nodes(session, sql.replace("$t", table)))


def check(session, expected, *statements):
    for sql in statements:
        assert grouped_inputs(session, sql) == expected, sql
        check_same(session, sql)


def test_both_sides(twins):
    check(twins, 2,
          f"SELECT count(*) {JOIN}",
          "SELECT count(*), sum(a.x), avg(b.x) FROM $t a, $t b WHERE a.k = b.k AND a.x > 1 AND b.t = 'a'",
          f"SELECT a.g, b.t, sum(a.q), avg(b.q), count(b.x), min(a.t), max(b.d), bool_or(a.b) {JOIN} GROUP BY 1, 2 HAVING sum(b.p) > 10",
          f"SELECT sum(a.p * b.p), avg(a.x * b.p), sum(a.s), avg(b.s) {JOIN} GROUP BY a.k",
          f"SELECT sum(a.m) FILTER (WHERE b.x > 316), count(*) FILTER (WHERE a.g < b.g), count(DISTINCT b.t) {JOIN} GROUP BY a.k",
          f"SELECT date_trunc('month', a.d::timestamp), grouping(b.g), count(*) {JOIN} GROUP BY ROLLUP (1, b.g)",
          f"SELECT DISTINCT a.g, b.t {JOIN}",
          f"SELECT count(*), sum(a.x), avg(b.p), max(a.t) {JOIN} AND a.j < b.k - 10",
          "SELECT count(*), sum(b.x) FROM $t a JOIN $t b USING (m)",
          "SELECT count(*), sum(b.y) FROM $t a JOIN (SELECT k, p + 1 AS y FROM $t WHERE x > 0) b USING (k)",
          f"SELECT max(c) FROM (SELECT count(*) AS c {JOIN} GROUP BY a.k) s")


def test_outer_joins(twins):
    for kind in ("LEFT", "RIGHT", "FULL"):
        check(twins, 2, f"""SELECT a.k, b.j, count(*), count(a.x), sum(b.p), avg(a.q), sum(coalesce(b.g, 5)), count(*) FILTER (WHERE b.t IS NULL)
                            FROM $t a {kind} JOIN $t b ON a.k = b.j AND a.g = 1 AND b.b GROUP BY 1, 2""")


def test_inputs_that_keep_their_rows(twins):
    """Only b can be grouped."""
    check(twins, 1,
          f"SELECT sum(a.id / a.z) {JOIN}",
          f"SELECT count(*) {JOIN} WHERE a.id + 1 > 0",
          f"SELECT a.m::text, count(*) {JOIN} GROUP BY 1",
          f"SELECT count(a.*) {JOIN}",
          f"SELECT count(*) {JOIN} GROUP BY a.id")


def test_nondeterministic_collation(twins):
    ok(twins, "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    make_twins(twins, f"SELECT k, x, t COLLATE caseless FROM ({ROWS}) s")
    check(twins, 2, "SELECT count(*), sum(a.x) FROM $t a JOIN $t b USING (t)")
    check(twins, 1, "SELECT count(*), sum(b.x) FROM $t a JOIN $t b USING (k) WHERE ascii(a.t) > 90 + b.k")
    check(twins, 0, 'SELECT count(*), sum(b.x) FROM $t a JOIN $t b ON a.k = b.k AND a.t = b.t COLLATE "C"')


def test_virtual_columns_can_fail(twins):
    if twins.server_version < 180000:
        pytest.skip("virtual generated columns exist from PostgreSQL 18 on")
    for table in "vh":
        ok(twins, f"ALTER TABLE {table} ADD inverse int GENERATED ALWAYS AS (100 / z) VIRTUAL")
    check(twins, 0, f"SELECT sum(a.inverse) {JOIN}")


def test_joined_rows_still_guard_expressions(twins):
    check(twins, 2, f"SELECT sum(100 / a.z), max(b.g / a.z) {JOIN} GROUP BY 10 / a.z", f"SELECT sum(100 / a.g) FILTER (WHERE a.g > 0) {JOIN}")
    check_same(twins, f"SELECT sum(100 / a.g) {JOIN}")


def test_not_rewritten(twins):
    check(twins, 0,
          f"SELECT sum(a.f) {JOIN}",
          f"SELECT stddev(a.x) {JOIN}",
          f"SELECT cardinality(array_agg(a.g)) {JOIN}",
          f"SELECT count(*) FILTER (WHERE random() < 2) {JOIN}",
          f"SELECT (SELECT sum(a.g)) {JOIN}",
          "SELECT k, count(*) FROM $t a FULL JOIN $t b USING (k) GROUP BY k",
          "SELECT count(*) FROM $t a JOIN $t b ON a.k = b.id")
    assert not grouped_inputs(twins, f"SELECT count(*) {JOIN}", "h")
    configure(twins, {"orochi.enable_eager_aggregation": "off"})
    assert not grouped_inputs(twins, f"SELECT count(*) {JOIN}")


def test_privileges_and_policies(twins):
    sql = f"SELECT a.g, count(*), sum(b.p) {JOIN} GROUP BY 1"
    ok(twins, "DROP ROLE IF EXISTS eager_reader; CREATE ROLE eager_reader; GRANT SELECT (k, j, g) ON v, h TO eager_reader")
    try:
        for table in "vh":
            ok(twins, f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; CREATE POLICY visible ON {table} USING (x > 0)")
        ok(twins, "SET ROLE eager_reader")
        assert perform(twins, sql.replace("$t", "v")).error[0] == "42501"
        ok(twins, "RESET ROLE; GRANT SELECT (p) ON v, h TO eager_reader; SET ROLE eager_reader")
        check(twins, 2, sql)
        ok(twins, f"RESET ROLE; PREPARE average AS SELECT avg(b.p) {JOIN}".replace("$t", "v"))
        ok(twins, "REVOKE EXECUTE ON FUNCTION avg(numeric) FROM PUBLIC; EXECUTE average; SET ROLE eager_reader")
        assert perform(twins, "EXECUTE average").error[0] == "42501"
        ok(twins, "RESET ROLE; REVOKE EXECUTE ON FUNCTION sum(numeric) FROM PUBLIC; SET ROLE eager_reader")
        check(twins, 0, f"SELECT count(*) {JOIN}")
    finally:
        ok(twins, "RESET ROLE; DROP OWNED BY eager_reader; DROP ROLE eager_reader")


def random_query(chance):
    tables = "abc"[:chance.choice((2, 2, 3))]

    def fill(*patterns):
        """Each @ and each # of a pattern stands for the same table."""
        return chance.choice(patterns).replace("@", chance.choice(tables)).replace("#", chance.choice(tables))

    def condition():
        return fill("@.b", "@.x > 0", "@.t IS NULL", "@.g <= #.g", "@.t = 'a' OR #.b", "@.k IN (1, 3)", "@.m = #.m", "@.g = 7", "@.p IS DISTINCT FROM 2",
                    "EXISTS (SELECT FROM (VALUES (1), (3)) e (k) WHERE e.k = @.k)")

    def aggregate():
        number = fill("@.x", "@.p", "@.q", "@.m", "@.s", "@.g", "@.j", "2", "@.p * #.g", "@.p * #.p", "@.g * #.s", "@.g + #.j", "coalesce(@.x, 1)",
                      "CASE WHEN @.b THEN #.g END", "@.p + 1")
        call = fill("count(*)", f"count({number})", f"sum({number})", f"sum({number})", f"avg({number})", "min(@.x)", "max(coalesce(@.t, 'z'))",
                    "bool_and(@.b)", "count(DISTINCT @.g)", "count(@.k = ANY ('{}'))")
        return f"{call} FILTER (WHERE {condition()})" if chance.random() < 0.3 else call

    source = "$t a"
    for position, table in enumerate(tables[1:], 1):
        other = chance.choice(tables[:position])
        extra = chance.choice(("", "", f" AND {table}.b", f" AND {other}.g = 1", f" AND {other}.t <> {table}.t"))
        relation = "(SELECT * FROM $t WHERE id < 30)" if table == "c" else chance.choice(("$t", "(SELECT * FROM $t WHERE id < 200)"))
        source += f" {chance.choice(('', '', 'LEFT', 'RIGHT', 'FULL'))} JOIN {relation} {table} ON {other}.k = {table}.{chance.choice('kj')}{extra}"
    keys = [fill("@.g", "@.t", "@.k", "lower(@.t)", "@.k % 2", "coalesce(@.g, 9)", "@.g + #.g", "@.x > 0") for _ in range(chance.randrange(3))]
    where = f" WHERE {condition()}" if chance.random() < 0.4 else ""
    group = fill(" GROUP BY {}", " GROUP BY {}", " GROUP BY ROLLUP ({})").format(", ".join(keys)) if keys else ""
    having = f" HAVING {aggregate()} IS NOT NULL" if chance.random() < 0.2 else ""
    return f"SELECT {', '.join(keys + [aggregate() for _ in range(chance.randint(1, 3))])} FROM {source}{where}{group}{having}"


@pytest.mark.parametrize("mode", [pytest.param({}, id="serial"), pytest.param(PARALLEL, id="parallel", marks=pytest.mark.slow)])
def test_random_queries(twins, mode):
    configure(twins, mode)
    chance = random.Random(settings.SEED)
    queries = [random_query(chance) for _ in range(settings.size(40, 3000))]
    for sql in queries:
        check_same(twins, sql)
    assert sum(grouped_inputs(twins, sql) > 0 for sql in queries) > len(queries) / 4
