"""Numerics that exceed 64 bits, such as quotients, and the kernels of sqrt and ln, compared with PostgreSQL's digits and scales."""

import random

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok
from harness.vectorized import nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

#: Values at the limits of the kernels, and of the result scale of ln.
EDGES = ["0", "0.000", "1", "1.0000000000000000", "0.9", "1.1", "0.89999", "1.10001", "1.10517", "1.105171", "0.904837", "22026.4657", "22026.5", "22030",
         "0.0000453999", "0.0000454", "1.000000001", "0.99999999999", "9999", "10000", "0.0001", "0.00009999", "2.25", "1e31", "1e37", "1e39", "1e-32",
         "1e-40", "1e100", "99999999999999999999999999999999", "3.0000000000000001", "2.99999999999999999999"]


def random_number(chance):
    digits = str(chance.randrange(10 ** chance.randint(1, 30))) + "0" * chance.choice((0, 0, chance.randrange(12)))
    return f"{digits}e-{chance.randrange(32)}"


def load(session):
    """The column `a` has any numerics, `z` quotients with few digits, and `d` quotients with many. `p` is positive."""
    chance = random.Random(settings.SEED)
    numbers = EDGES + [random_number(chance) for _ in range(settings.size(2500, 200_000))]
    make_twins(session, f"""SELECT i, i % 13 AS k, CASE WHEN i % 50 = 49 THEN NULL WHEN i % 3 = 0 THEN -n ELSE n END AS a, nullif(n, 0) AS p,
        (i * 7919 % 5000 - 1000) / 100.0 AS z, (i * 7919 % 50021 - 9000) / 7.0 AS d, (i * 7919 % 100000 / 100.0 + 0.01)::numeric(8, 2) AS f,
        CASE i % 400 WHEN 1 THEN 'NaN' WHEN 2 THEN 'Infinity' WHEN 3 THEN '-Infinity' ELSE i % 40 / 0.003 END AS s
        FROM unnest('{{{",".join(numbers)}}}'::numeric[]) WITH ORDINALITY u (n, i)""")
    ok(session, "INSERT INTO h SELECT * FROM h WHERE i < 60; INSERT INTO v SELECT * FROM v WHERE i < 60")


def check_expression(session, expression):
    """A vectorized aggregate evaluates its argument on batches."""
    sql = f"SELECT i, min(({expression})::text) FROM $t GROUP BY i"
    assert nodes(session, sql.replace("$t", "v"))[0].get("Custom Plan Provider") == "VectorAggregate", sql
    check_same(session, sql)


def test_filters_and_aggregates(session):
    load(session)
    for column in "azds":
        # Of equal values with different scales, any may be the minimum.
        aggregates = f"count(*), sum({column}), avg({column}), trim_scale(min({column})), trim_scale(max({column}))"
        check_same(session, f"SELECT {aggregates} FROM $t")
        check_same(session, f"SELECT k, {aggregates}, sum({column} * 3 + f) FROM $t WHERE {column} > -3 GROUP BY k")
        check_same(session, f"SELECT i / 3, {aggregates} FROM $t GROUP BY 1")
        check_same(session, f"SELECT trim_scale({column}), count(*) FROM $t GROUP BY {column}")
        for operand in ("3", "0", "-1.4285714285714286", "1e50", "'NaN'", "d", "a", "f", f"{column} + 0"):
            counts = ", ".join(f"sum(i) FILTER (WHERE {column} {operator} {operand})" for operator in ("<", "<=", "=", "<>", ">=", ">"))
            check_same(session, f"SELECT {counts} FROM $t")


def test_arithmetic(session):
    load(session)
    for expression in ("a + z", "d - a", "a * f", "z * d", "d / 3", "-a", "round(d, 2)", "s * 2 + z"):
        check_expression(session, expression)


def test_roots_and_logarithms(session):
    load(session)
    for function in ("sqrt", "ln"):
        for argument in ("p", "f", "abs(d) + 0.001", "1 + z / 1000", "i::numeric", "abs(s) + 1", "a", "0 * f"):
            check_expression(session, f"{function}({argument})")


@pytest.mark.slow
def test_quotients_are_stored_by_digit(session):
    make_twins(session, """SELECT i, nullif(i * 7919 % 50021 - 9000, 5) / 7.0 AS d, (i * 7919 % 5000) / 100.0 AS z, trim_scale(i * 37 % 1000 / 100.0) AS m
        FROM generate_series(1, 6000) i""")
    stored = ok(session, "SELECT DISTINCT column_name, split_part(encodings, ' ', 1) FROM orochi.columnar_stats('v') WHERE column_name <> 'i'")
    assert sorted(stored) == [("d", "digits"), ("m", "decimal"), ("z", "digits")]
    ok(session, "CREATE INDEX ON v (i)")
    for table in "hv":
        ok(session, f"UPDATE {table} SET d = d / 3 WHERE i % 100 = 0; DELETE FROM {table} WHERE z < 1")
    check_same(session, "SELECT i, d::text, z::text, m::text FROM $t")
    check_same(session, "SELECT count(*), sum(d)::text, sum(z)::text, sum(m)::text FROM $t WHERE d BETWEEN -100.5 AND 2000 AND m <> 2.5")
    check_same(session, "SELECT a.i % 7, sum(b.d)::text, max(b.z) FROM $t a JOIN $t b ON a.i = 6001 - b.i GROUP BY 1")
    ok(session, "SET enable_seqscan = off")
    check_same(session, "SELECT d::text, z::text, m::text FROM $t WHERE i IN (1, 77, 1024, 1025, 5999)")
    assert ok(session, "SELECT * FROM orochi.columnar_check('v')") == []
