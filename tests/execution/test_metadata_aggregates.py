"""`min`, `max` and `count` from stripe metadata equal those of a heap, also where a zone map does not determine the value."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

SUMMARIZED = ["g - 2000", "sin(g)", "(-g / 7.0)::real", "(g % 9)::float8", "-(g % 9)::float8", "nullif(g % 5, 0)::numeric(5, 0)",
              "(sin(g) * 39999999)::numeric(12, 2)", "(g % 7 / 1e9)::numeric(12, 9)", "NULL::numeric(5, 2)", "(g * 100)::numeric(9, 1)",
              *(f"(CASE g WHEN 1500 THEN '{odd}' ELSE g::{kind} END)::{kind}" for kind, odd in
                (("real", "NaN"), ("float8", "-Infinity"), ("numeric(8, 2)", "NaN"), ("numeric(30, 2)", "123456789012345.67")))]
READ = ["g / 7.0", "(g * 1000)::numeric(5, -2)", "(1e14 + g / 100.0)::numeric(18, 2)", "g::text", "g * interval '1 s'"]


@pytest.mark.slow(unless="plain")
@pytest.mark.parametrize("layout", ["plain", "partitioned"])
def test_bounds(session, layout):
    values = ", ".join(f"{value} AS c{number}" for number, value in enumerate(SUMMARIZED + READ))
    ok(session, f"DROP TABLE v, h; CREATE TABLE h USING heap AS SELECT g, {values} FROM generate_series(1, 6000) g")
    ok(session, "CREATE TABLE v (LIKE h) USING columnar" if layout == "plain" else """CREATE TABLE v (LIKE h) PARTITION BY RANGE (g);
        CREATE TABLE early (gone int, LIKE h) USING columnar; ALTER TABLE early DROP gone;
        ALTER TABLE v ATTACH PARTITION early FOR VALUES FROM (0) TO (5000); CREATE TABLE late PARTITION OF v DEFAULT USING heap""")
    stored = "v" if layout == "plain" else "early"
    ok(session, f"SELECT orochi.columnar_set_options('{stored}', stripe_row_limit => 1000); INSERT INTO v TABLE h")
    ok(session, f"CALL orochi.columnar_compact('{stored}')")
    for mode in {}, PARALLEL:
        configure(session, mode)
        for number, value in enumerate(SUMMARIZED + READ):
            sql = f"SELECT min(c{number}), count(*), max(c{number}), count(c{number}) FROM $t"
            check_same(session, sql)
            if not mode:
                assert any(node.get("Stripes Summarized") for node in nodes(session, sql.replace("$t", "v"), True)) == (value in SUMMARIZED), value
        ok(session, "DELETE FROM h WHERE g IN (1, 1500); DELETE FROM v WHERE g IN (1, 1500)")


@pytest.mark.slow(unless="serial")
@pytest.mark.parametrize("mode", [{}, PARALLEL], ids=["serial", "parallel"])
def test_pruning_by_current_bounds(session, mode):
    values = [*SUMMARIZED, "CASE WHEN g < 4000 THEN 0 ELSE '-0'::float8 END"]
    columns = ", ".join(f"{value} AS c{number}" for number, value in enumerate(values))
    ok(session, f"""DROP TABLE v, h; CREATE TABLE h USING heap AS SELECT g, {columns} FROM generate_series(1, 12000) g;
        CREATE TABLE v (LIKE h) USING columnar; SELECT orochi.columnar_set_options('v', stripe_row_limit => 2500); INSERT INTO v TABLE h; ANALYZE v, h""")
    configure(session, mode)
    for number in range(len(SUMMARIZED if mode else values)):
        check_same(session, f"SELECT max(g), min(c{number}), max(c{number}) FROM $t WHERE g % 3 = 0 AND g + 0 < 9000")
        check_same(session, f"SELECT max(c{number}) FROM $t WHERE g % 7 = 1")
    for outputs in "min(a.g), max(a.g)", "max(a.g), min(b.g)", "max(a.g), count(*)", "max(a.g), max(a.g) FILTER (WHERE a.g < 5000)":
        for join in "JOIN", "FULL JOIN":
            check_same(session, f"SELECT {outputs} FROM $t a {join} $t b ON a.g = b.g * 2 + 3000")
    check_same(session, "SELECT (SELECT max(g) FROM $t WHERE g + 0 < n) FROM generate_series(11000, 0, -2750) n")
    if not mode:
        assert any(node.get("Stripes Skipped") for node in nodes(session, "SELECT min(g), max(g) FROM v WHERE g % 3 = 0", True))
