"""Native kernels for regular expressions, extract and sums, compared with PostgreSQL's functions on a heap."""

import itertools
import random

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok
from harness.vectorized import configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")

ATOMS = ["a", "b", "a", "b", "/", "é", ".", "[ab]", "[^a]", "[^/]", "[a-c1]", r"\d", r"\w", r"\.", "(?:ab)", "(?:ba)", "(?:aa)", r"[\d-]",
         r"\s", r"\S", r"\D", r"[^\W1]", r"\n", "[[:upper:]/]", "(?:ab|b/|1)", r"\ya", r"\M."]
QUANTIFIERS = ["", "", "", "?", "?", "*", "+", "{2}", "{1,2}", "{0,}"]
UNUSUAL = ["", "()", "a|", "a||b", "(|a)b", "^*", "a**", "a*?", "a{", "a{,2}", "a{2,1}", "a{256}", "a{0}", "a{+1}", "[]a]", "[b-a]", "[a-c-e]", r"[\d-a]", "[a",
           "(a", "a)", "\\", r"\b", r"\y", r"(a)\1", "(?i)A", "***=a.", "[[:alpha:]]", "a$b", "$^", "a?(?:ab)?(.*)", "(a|ab)(b*)", "}", "]", "[^^]", r"[\]a]",
           r"^a?b/(?:ab)?([^/]+)/.*$", "(" * 40 + "a" + ")" * 40]


def random_pattern(chance, depth=0):
    def item():
        if depth < 2 and chance.random() < 0.3:
            return f"({random_pattern(chance, depth + 1)}){chance.choice([''] * 8 + ['?', '*'])}"
        return chance.choice(ATOMS) + chance.choice(QUANTIFIERS)

    body = chance.choice([""] * 9 + ["|"]).join(item() for _ in range(chance.randint(1, 4 - depth)))
    return body if depth else chance.choice(["", "^"]) + body + chance.choice(["", "$"])


@pytest.mark.slow(unless="^ascii$")
@pytest.mark.parametrize("alphabet", ["aaabbb/1.\n", "aabb/é٣😀"], ids=["ascii", "unicode"])
def test_regular_expressions(session, alphabet):
    chance = random.Random(settings.SEED)
    texts = ", ".join(f"('{''.join(chance.choices(alphabet, k=chance.randrange(10)))}')" for _ in range(150))
    make_twins(session, f"SELECT * FROM (VALUES (NULL), ('ab/ab/'), ('b/abb/a'), {texts}) texts (t)")
    for pattern in UNUSUAL + [random_pattern(chance) for _ in range(settings.size(150, 5000))]:
        replacement = chance.choice([r"<\1>", r"<\&|\1|\2>", r"[\&]\\", "", r"\0\x"])
        calls = f"t ~ '{pattern}', t::char(9) !~ '{pattern}', substring(t FROM '{pattern}'), regexp_replace(t, '{pattern}', '{replacement}')"
        check_same(session, f"SELECT t, {calls}, count(*) FROM $t GROUP BY 1, 2, 3, 4, 5")


@pytest.mark.slow
def test_regexp_functions_and_flags(session):
    chance = random.Random(settings.SEED)
    texts = ", ".join(f"('{''.join(chance.choices('aaabbbAB/1. _é', k=chance.randrange(10)))}')" for _ in range(150))
    make_twins(session, f"SELECT * FROM (VALUES (NULL), {texts}) texts (t)")
    for pattern in UNUSUAL + [random_pattern(chance) for _ in range(settings.size(400, 5000))]:
        flags = chance.choice(["", "", "", "i", "i", "n", "g"])
        calls = (f"regexp_match(t, '{pattern}', '{flags}'), (regexp_match(t, '{pattern}'))[2], regexp_like(t, '{pattern}', '{flags}'), "
                 f"regexp_replace(t, '{pattern}', '<\\&>', 'g{flags}'), regexp_substr(t, '{pattern}'), regexp_count(t, '{pattern}'), "
                 f"regexp_instr(t, '{pattern}')")
        check_same(session, f"SELECT t, {calls}, count(*) FROM $t GROUP BY 1, 2, 3, 4, 5, 6, 7, 8")


@pytest.mark.slow
def test_classes_follow_the_collation(session):
    make_twins(session, "SELECT i, chr(i) AS t FROM generate_series(1, 9000) i")
    classes = ["alnum", "alpha", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "xdigit"]
    for (collation,) in ok(session, "SELECT collname FROM pg_collation WHERE collname IN ('default', 'C', 'und-x-icu', 'tr-x-icu', 'pg_c_utf8')"):
        for pattern in [*(f"\\{letter}" for letter in "sSdDwWymMtnr"), r"[^\S\n]", *(f"[[:{name}:]]" for name in classes), "[^[:lower:]]"]:
            sums = (f"""sum(i) FILTER (WHERE t COLLATE "{collation}" {operator} '{pattern}')""" for operator in ("~", "~*"))
            check_same(session, f"SELECT {', '.join(sums)} FROM $t")


def test_patterns_that_change(session):
    check_same(session, """SELECT p, (SELECT count(*) FILTER (WHERE loose ~ p) || max(substring(loose FROM p)) FROM $t WHERE id < 5000)
        FROM (VALUES ('x(1.)'), (NULL), ('(?i)X2'), ('3$'), ('x(1.)')) patterns (p)""")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("zone", ["UTC", "America/St_Johns", "Australia/Lord_Howe"])
def test_extract(session, zone):
    configure(session, {"timezone": f"'{zone}'"})
    make_twins(session, """SELECT at::date AS d, at::timestamp AS local, at FROM (
        SELECT timestamptz '2023-09-28' + g * interval '61 min 7.5 s' FROM generate_series(1, 1024) g
        UNION ALL SELECT timestamptz '0001-01-02' + nullif(g, 9) * 1237 % 3000 * interval '1217 days 77 min' FROM generate_series(1, 2048) g
        UNION ALL VALUES (timestamptz 'infinity'), ('0001-12-31 BC'), ('10000-01-01')) moments (at)""")
    for field, column in itertools.product(["year", "quarter", "Month", "day", "dow", "isodow", "hour", "minute", "second"], ["d", "local", "at"]):
        check_same(session, f"SELECT at, extract({field} FROM {column}), date_part('{field}', {column}), count(*) FROM $t GROUP BY 1, 2, 3")


@pytest.mark.slow
@pytest.mark.parametrize("level", ["baseline", "avx2", "auto"])
def test_aggregates_at_each_simd_level(session, level):
    configure(session, {"orochi.simd_level": level})
    make_twins(session, """SELECT g, nullif(hashint8extended(g, 1), hashint8extended(g / 9 * 9, 1)) AS wide, hashint8extended(g, 2) >> (g / 1024 * 3) AS packed,
        (hashint4(g) / 100.0)::numeric(12, 2) AS n FROM generate_series(0, 22000) g""")
    for groups, condition in itertools.product([1, 3, 8, 70, 9000], ["true", "g % 3 > 0", "g % 50 = 0"]):
        check_same(session, f"""SELECT hashint4(g % {groups}), count(wide), sum(wide), sum(packed), min(wide), max(packed), min(n), max(n), sum(g::float8),
            sum(CASE WHEN g % 7 = 0 THEN n WHEN g % 11 = 0 THEN 0.125 ELSE 0 END), sum(n / 7), avg(1 / n), sum(wide * n * g)
            FROM $t WHERE {condition} GROUP BY 1""")


def test_dates_compare_with_timestamps(session):
    make_twins(session, """SELECT date '2000-01-01' + g AS d FROM generate_series(-1500, 1500) g
        UNION ALL VALUES (date 'infinity'), ('-infinity'), ('5874897-12-31'), ('4714-11-24 BC'), (NULL)""")
    for moment in ("1999-03-01", "2000-01-01", "2001-05-05", "1999-03-01 00:00:01", "294276-12-31", "4714-11-24 BC", "infinity", "-infinity"):
        tests = [test for operator in ("<", "<=", "=", "<>") for test in (f"d {operator} timestamp '{moment}'", f"timestamp '{moment}' {operator} d")]
        check_same(session, f"SELECT {', '.join(f'count(*) FILTER (WHERE {test})' for test in tests)} FROM $t")
