"""The variance of numerics equals PostgreSQL's, even if the type cannot represent their squares."""

import random

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.vectorized import PARALLEL, SMALL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")

AGGREGATES = "var_pop(x), var_samp(x), stddev_pop(x), stddev_samp(x)"


def load(session, groups):
    rows = ", ".join(f"({number}, ({value})::numeric)" for number, values in enumerate(groups) for value in values)
    make_twins(session, f"SELECT * FROM (VALUES {rows}) s (g, x)")


def check_vectorized(session, sql):
    assert "Aggregate" not in [node["Node Type"] for node in nodes(session, sql.replace("$t", "v"))], sql
    check_same(session, sql)


@pytest.mark.slow
def test_mixed_scales(session):
    r = random.Random(f"{settings.SEED}/variance")
    groups = [["0", "3e-500 - 1e-16000"], ["1e-9000"], ["1e-9000"] * 2, ["0e-600", "1"], ["1e-9000", "NULL", "2.5"]]
    # These roots are just below a tie.
    groups += [["0", f"1e{digits} + 1"] for digits in range(5, 250, 7)]
    for _ in range(settings.size(300, 5000)):
        scales = r.sample((-300, -180, 0, 2, 17, 31, 32, 40, 149, 150, 151, 152, 153, 490, 499, 500, 501, 1200), 2)
        groups.append([f"{r.randint(-9, 10 ** r.randrange(30))}e{-r.choice(scales)}" for _ in range(r.randint(1, 6))])
    load(session, [["1e-9000", "'NaN'"], ["1e-9000", "'Infinity'", "1"], *groups])
    for mode in ({}, PARALLEL, SMALL):
        configure(session, mode)
        check_vectorized(session, f"SELECT g, {AGGREGATES} FROM $t GROUP BY g")
        check_same(session, f"SELECT g % 7, {AGGREGATES} FROM $t WHERE g > 6 GROUP BY ROLLUP (1)")


@pytest.mark.slow(unless="^values1$")
@pytest.mark.parametrize("values", [["-6e131071", "7 - 6e131071"], ["1e70000", "1e70000 + 0.125", "1e70000 - 3"], ["1e66000", "5"]])
def test_large_values(session, values):
    load(session, [values + ["NULL"] * 500])
    # Separately, because a variance can overflow although its root does not.
    for aggregate in ("variance", "stddev_pop"):
        check_vectorized(session, f"SELECT {aggregate}(x) FROM $t")
