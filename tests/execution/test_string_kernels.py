"""String comparisons, LIKE and string group keys, compared with a heap."""

import itertools

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.vectorized import configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")


@pytest.mark.slow
def test_equality_with_both_header_sizes(session):
    """Stored strings of up to 126 bytes have a one-byte header; longer and computed ones can have four bytes."""
    make_twins(session, """SELECT g, CASE g % 9 WHEN 0 THEN NULL WHEN 1 THEN '' WHEN 2 THEN repeat('a', g % 260) WHEN 3 THEN repeat('a', 9000)
        ELSE rpad(md5(g::text), g % 130, 'b') END AS t FROM generate_series(1, 5000) g""")
    for value, length in itertools.product(["t", "lower(t)", "t::bytea", "t::name"], [0, 1, 125, 126, 127, 128, 255, 9000]):
        constant = f"'{'a' * length}'"
        check_same(session, f"SELECT {value} = {constant}, {value} <> {constant}, count(*), sum(g) FROM $t GROUP BY 1, 2")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("source", ["$t a", "$t a WHERE g % 3 > 0", "$t a WHERE g % 99 = 0", "$t b JOIN $t a ON a.g = (3000 - b.g) / 2 AND a.g < 1400"])
def test_like_does_not_match_across_values(session, source):
    """The header of a string of 47 bytes is the letter a."""
    make_twins(session, """SELECT g, CASE WHEN g % 17 > 0 THEN rpad(md5(g::text), CASE WHEN g % 2 = 0 THEN 47 ELSE g % 141 END, 'x') END AS t
        FROM generate_series(1, 3000) g""")
    for pattern in ("%xa%", "%a%", "%a1%", "%xx%", "%ab%1%", "%1%abc%x%", "%absent%", "%%", "a%b%", "%b%x"):
        check_same(session, f"SELECT a.t LIKE '{pattern}', upper(a.t) NOT LIKE upper('{pattern}'), count(*), sum(a.g) FROM {source} GROUP BY 1, 2")


@pytest.mark.slow
@pytest.mark.parametrize("work_mem", ["'256kB'", "'64MB'"])
def test_keys_that_repeat_among_groups(session, work_mem):
    configure(session, {"work_mem": work_mem})
    make_twins(session, """SELECT g, CASE WHEN g > 2100 THEN nullif(g % 7, 3)::text END AS few, (abs(hashint4(g)) % 1500)::char(6) AS many,
        md5((g % 5)::text)::uuid AS id FROM generate_series(1, 30000) g""")
    groups = "(SELECT g, few, many, id, count(*) AS n FROM $t GROUP BY 1, 2, 3, 4) groups"
    for query in ("SELECT few, many, count(DISTINCT g) FROM $t GROUP BY 1, 2",
                  "SELECT g / 9, max(DISTINCT few), count(DISTINCT id) FROM $t GROUP BY 1",
                  f"SELECT many, id, sum(n), max(few || many), count(*) FILTER (WHERE few IN ('1', '2')) FROM {groups} GROUP BY 1, 2",
                  f"SELECT sum(CASE WHEN few <> '0' THEN n * 60 / few::int END) FROM {groups}",
                  f"SELECT * FROM {groups} ORDER BY n, few, many DESC, g LIMIT 20",
                  "SELECT few, many, id, grouping(few, many), sum(g) FROM $t GROUP BY CUBE (few, many), ROLLUP (id)"):
        check_same(session, query)
