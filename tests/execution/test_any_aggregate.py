"""Every kind of key and aggregate in VectorAggregate, compared with a heap: serial and parallel, in memory and spilled."""

import pytest

from harness import settings
from harness.session import ok, perform
from harness.vectorized import PARALLEL, SMALL, check_no_files, check_rights, check_timeouts, configure, nodes, together

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="the node aggregates columnar tables only")]

SCHEMA = """
CREATE TYPE size AS ENUM ('s', 'l', 'xl'); ALTER TYPE size ADD VALUE 'm' BEFORE 'l'; COMMIT;
CREATE TYPE pair AS (a int, b numeric); CREATE DOMAIN code AS int; CREATE DOMAIN price AS numeric; CREATE DOMAIN label AS text;
CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE COLLATION english (provider = icu, locale = 'en');
CREATE FUNCTION count_slot(slots int[], x int) RETURNS int[] LANGUAGE plpgsql STRICT PARALLEL SAFE
    AS 'BEGIN slots[x % 3 + 1] := slots[x % 3 + 1] + 1; RETURN slots; END';
CREATE FUNCTION plus(a anyelement, b anyelement) RETURNS anyelement LANGUAGE sql STRICT PARALLEL SAFE AS 'SELECT a + b';
CREATE AGGREGATE slots(int) (sfunc = count_slot, stype = int[], initcond = '{0,0,0}', parallel = safe);
CREATE AGGREGATE total(anyelement) (sfunc = plus, stype = anyelement, combinefunc = plus, parallel = safe);
CREATE AGGREGATE from_ten(int) (sfunc = int4pl, stype = int, combinefunc = int4pl, initcond = '10');
CREATE AGGREGATE appended(anycompatible) (sfunc = array_append, stype = anycompatiblearray, initcond = '{}', parallel = safe);
CREATE AGGREGATE mean(numeric) (sfunc = numeric_avg_accum, stype = internal, finalfunc = numeric_avg, combinefunc = numeric_avg_combine,
                                serialfunc = numeric_avg_serialize, deserialfunc = numeric_avg_deserialize, parallel = safe);
CREATE TABLE h_all AS SELECT i AS id, nullif(i % 5, 3) AS few, CASE WHEN i % 3 > 0 THEN i * 7919 % 1511 END AS skewed, nullif(i * 31 % 997, 5) AS x,
    nullif(i * 13 % 1009 - 300, 7) / 8::float8 AS f, (ARRAY['NaN', 'Infinity', '-Infinity', '-0', '0', '1.5', NULL]::float8[])[1 + i % 7] AS special,
    round(nullif(i * 17 % 4001, 9) / 7.0 - 99, i % 3 + i / 4000) AS n, CASE WHEN i = 5000 THEN 'NaN' WHEN i > 7000 THEN i * 1e17 ELSE i / 4 END AS wide,
    (ARRAY['a', 'B', 'ä', 'Z', '', NULL, repeat('long', 40)])[1 + i % 7] COLLATE english AS word, nullif(md5((i % 2503)::text), md5('1')) COLLATE english AS t,
    ((ARRAY['x', 'X', 'y'])[1 + i % 3] || i % 701) COLLATE caseless AS ci, (enum_range(NULL::size))[1 + i % 11 % 5] AS size, nullif(i % 3, 2) = 0 AS flag,
    (i % 90)::code AS code, round(i % 91, i % 2)::price AS price, ('l' || i % 9)::label AS label, set_masklen('10.0.0.0'::inet + i % 1201, 31 + i % 2) AS ip,
    jsonb_build_object('k', round(i % 1301, i % 2)) AS doc, ARRAY[i % 37, nullif(i % 4, 0)] AS list, int4range(i % 50, 50 + i % 3) AS span,
    md5((i % 77)::text)::uuid AS u,
    (i % 3, round(i % 5, i % 2))::pair AS pair, make_interval(months => i % 2, days => nullif(i % 41, 1), hours => i % 3 * 24) AS gap,
    timestamp '2024-01-01' + nullif(i * 7919 % 9001, 4) * interval '1 min' AS at FROM generate_series(1, 9000) i;
CREATE TABLE v_all USING columnar AS SELECT * FROM h_all WHERE id <= 8800; INSERT INTO v_all SELECT * FROM h_all WHERE id > 8800; ANALYZE h_all, v_all
"""
SERIAL = {"max_parallel_workers_per_gather": 0, "work_mem": "'64MB'", "jit": "off"}
MODES = (SERIAL, SMALL, {**SERIAL, **PARALLEL}, {**SMALL, **PARALLEL})
STATISTICS = ("corr", "covar_pop", "covar_samp", "regr_avgx", "regr_avgy", "regr_intercept", "regr_slope", "regr_r2", "regr_sxx", "regr_sxy", "regr_syy")
KEYS = ("size", "code", "price", "label", "ip", "doc", "list", "span", "pair", "gap", "ci", "ARRAY[ci]", "x::bit(12)", "at::time::timetz")


def within(function, *orders):
    """An ordered-set aggregate for each order."""
    return ", ".join(f"{function} WITHIN GROUP (ORDER BY {order})" for order in orders)


AGGREGATES = {
    "extremes": "min(size), max(size), min(code), max(label), min(word), max(word), max(t), min(ip), max(list), extract(epoch FROM min(gap)), "
                "trim_scale(max(n))",
    "sums": "sum(n), avg(n), avg(x), avg(x * 0), avg(id * 1e9), avg(n * 0.00001), avg(wide), sum(gap), avg(gap), bit_and(x - 500), bit_or(x::int2), "
            "bit_xor(id::int8)",
    "regression": "regr_count(f, x), corr(special, x) IS NULL, " + ", ".join(
        f"round(({name}(f, x) + pi())::numeric, 2)" for name in STATISTICS),
    "first": "orochi.first(t, at), orochi.last(n, at), orochi.last(flag, id::text), (array_agg(word ORDER BY at DESC))[1], "
             "(array_agg(u ORDER BY special, size DESC, n, id) FILTER (WHERE flag))[1]",
    "combinable": "total(x), total(n), total(gap) FILTER (WHERE flag), mean(n), sum(x::money), range_intersect_agg(span), bit_or(x::bit(12))",
    "distinct": "count(DISTINCT x), sum(DISTINCT x), count(DISTINCT t) FILTER (WHERE flag), count(DISTINCT ci), count(DISTINCT special), count(DISTINCT n), "
                "bit_xor(DISTINCT x), count(*), "
                "count(DISTINCT CASE WHEN flag THEN x ELSE -id * 77 END) FILTER (WHERE few > 0), count(DISTINCT (few, ci, flag)) FILTER (WHERE x > 9)",
    "percentiles": ", ".join((within("percentile_cont(0.37)", "f", "x DESC", "at - '2024-01-02'"), within("percentile_cont('{1,0.5,0,0.5,0.99}'::float8[])",
                              "f"), "count(DISTINCT x), sum(n)",
                              within("percentile_disc(0.5)", "t", "size DESC", "wide", "trim_scale(n)", "f::real"),
                              within("percentile_disc('{0,0.3,1}'::float8[])", "word", "at"),
                              within("mode()", "x", "word DESC", "size", "flag"),
                              "percentile_cont(0.5) WITHIN GROUP (ORDER BY special) FILTER (WHERE x > 400) + 0")),
    "lists": "string_agg(t, word ORDER BY at DESC), string_agg(DISTINCT word, ',' ORDER BY word DESC), length(string_agg(t::bytea, '-')), "
             "array_agg(DISTINCT size), array_agg(DISTINCT t), "
             "array_agg(n ORDER BY special NULLS FIRST, id), array_agg(flag ORDER BY ci, id), array_agg(pair ORDER BY gap, id), "
             "array_agg(wide ORDER BY n, id) FILTER (WHERE flag), "
             "array_agg(x::int2 ORDER BY at), (array_agg(x::int2 ORDER BY at))[1], cardinality(array_agg(u))",
    "transition": "slots(x), appended(word ORDER BY id) FILTER (WHERE x < 99), jsonb_agg(DISTINCT size), jsonb_object_agg(id, n), "
                  "json_agg((x, word) ORDER BY id), array_agg(list ORDER BY id), "
                  "range_agg(span), sum(f ORDER BY id), count(DISTINCT (few, flag)), rank(500, 'm') WITHIN GROUP (ORDER BY x, size), "
                  "dense_rank(3) WITHIN GROUP (ORDER BY few), "
                  + within("percentile_disc('[0:1]={0.5,0.1}'::float8[])", "x") + ", " + within("percentile_cont((SELECT 0.25))", "f"),
}


@pytest.fixture
def db(session):
    """A session with the tables v_all and h_all."""
    if ok(session, "SELECT to_regclass('v_all')") == [(None,)]:
        ok(session, SCHEMA)
    return session


def vectorized(session, sql, provider="VectorAggregate"):
    """Whether the plan has the node, and no aggregation of PostgreSQL's."""
    names = [node.get("Custom Plan Provider", node["Node Type"]) for node in nodes(session, sql)]
    return provider in names and "Aggregate" not in names


def check(session, sql, modes=MODES, provider="VectorAggregate"):
    """Compares a query on {t}_all or {t} with the heap's, in any row order."""
    configure(session, SERIAL)
    expected = sorted(ok(session, sql.replace("{t}", "h")), key=str)
    for mode in modes:
        configure(session, mode)
        assert vectorized(session, sql.replace("{t}", "v"), provider), (mode, sql)
        found = sorted(ok(session, sql.replace("{t}", "v")), key=str)
        differences = [(column, str(a)[:200], str(b)[:200]) for rows in zip(found, expected, strict=True)
                       for column, (a, b) in enumerate(zip(*rows, strict=True)) if a != b][:3]
        assert not differences, (mode, sql)
    check_no_files(session)


@pytest.mark.parametrize("key", KEYS)
def test_keys(db, key):
    """Equal values with different bytes are one group."""
    check(db, f"SELECT min(id), count(*) FROM {{t}}_all GROUP BY {key}")
    check(db, f"SELECT array_agg(id ORDER BY id) FROM {{t}}_all GROUP BY {key}, flag", MODES[3:])


@pytest.mark.parametrize("key", KEYS[:11])
def test_join_keys(db, key):
    """Joins and DISTINCT ON share the key code."""
    check(db, f"SELECT count(*), sum(a.id - b.x) FROM {{t}}_all a JOIN {{t}}_all b USING ({key}) WHERE b.id < 60", provider="VectorJoin")
    sql = f"SELECT DISTINCT ON ({key}) id FROM {{}}_all ORDER BY {key}, at"
    configure(db, SERIAL)
    assert ok(db, sql.format("v")) == ok(db, sql.format("h"))


@pytest.mark.parametrize("family", AGGREGATES)
def test_aggregates(db, family):
    """One group, a large group among small ones, grouping sets, and no rows."""
    calls = AGGREGATES[family]
    check(db, f"SELECT {calls} FROM {{t}}_all")
    check(db, f"SELECT skewed, {calls} FROM {{t}}_all GROUP BY 1")
    check(db, f"SELECT few + 1, size, grouping(size), {calls} FROM {{t}}_all GROUP BY ROLLUP (1, 2)", MODES[::3])
    for groups in ("", "GROUP BY few", "GROUP BY GROUPING SETS (few, (), ())"):
        check(db, f"SELECT {calls} FROM {{t}}_all WHERE id + 0 < 0 {groups}", MODES[::2])


def test_parallel_without_combine_function(db):
    """Each group is finalized in one process, whichever processes take part."""
    modes = [{**PARALLEL, "max_parallel_workers": workers, "parallel_leader_participation": leader} for workers, leader in ((0, "on"), (1, "off"), (8, "on"))]
    for calls in ("count(DISTINCT k), sum(n)", "percentile_disc(0.5) WITHIN GROUP (ORDER BY n), count(DISTINCT t)"):
        for groups in ("", "GROUP BY d", "GROUP BY ROLLUP (loose)"):
            check(db, f"SELECT {calls} FROM {{t}} {groups}", modes)
            assert together("VectorAggregate", db, f"SELECT {calls} FROM v {groups}")


def test_distinct_above_groups_and_windows(db):
    """Columns that only the lower node needs are not keys."""
    for sql in ("SELECT DISTINCT count(*), max(flag::int) + 1 FROM {t}_all GROUP BY skewed",
                "SELECT DISTINCT few, first_value(size) OVER (PARTITION BY x ORDER BY at) FROM {t}_all",
                "SELECT sum(n) FROM (SELECT DISTINCT 1, count(*) OVER (PARTITION BY skewed + 1) AS n FROM {t}_all) s"):
        check(db, sql)
        ok(db, "EXPLAIN VERBOSE " + sql.replace("{t}", "v"))


def test_few_groups(db):
    """Sums that share a word with their counts, around the limit of that, and extremes at the ends of the type."""
    sums = ", ".join(f"avg({sign}({base} - x))" for sign in "+-" for base in (500, 2**41 - 1, 2**41 + 500, 2**62))
    check(db, f"SELECT count(x), {sums}, min(x), max(-x), max(x * 0 - {2**63 - 1} - 1), min({2**63 - 1} - x * 0) FROM {{t}}_all GROUP BY id % 23", MODES[:1])


def test_small_integer_ranges(db):
    """The array for several keys follows their ranges, up to the ends of the type."""
    for key in ("id / 90", "-id / 90", "id", "9223372036854775807 - id / 400", "(-9223372036854775807 - 1) + 22 - id / 400", "id / 3000 * 4294967296"):
        check(db, f"SELECT {key}, few, word, sum(id) FROM {{t}}_all GROUP BY 1, 2, 3", MODES[:1])


def test_explain_verbose(db):
    """All forms of calls can be printed."""
    for calls in (*AGGREGATES.values(), *(["JSON_ARRAYAGG(x)"] if db.server_version >= 160000 else [])):
        ok(db, f"EXPLAIN VERBOSE SELECT {calls} FROM v_all GROUP BY ROLLUP (few)")


def test_unreduced_input(db):
    """Rows bypass a table in which nearly each starts a group."""
    check(db, "SELECT count(*), sum(hashtext(t || k || c || s || m)) FROM (SELECT t, k, count(*) AS c, sum(n) AS s, max(d) AS m "
              "FROM (TABLE {t} UNION ALL TABLE {t}) u GROUP BY 1, 2) g")
    check(db, "SELECT count(*), sum(c * k) FROM (SELECT k, count(DISTINCT t) AS c FROM {t} GROUP BY 1) g")


@pytest.mark.gate
def test_serial_semantics(db):
    """Spilling keeps the input order, and uses no combine function that PostgreSQL would not use."""
    check(db, "SELECT skewed, array_agg(id), string_agg(t, ','), from_ten(x), corr(f, x), covar_pop(special, f) FROM (SELECT * "
              "FROM {t}_all ORDER BY at) s GROUP BY 1", MODES[:2])
    check(db, "SELECT from_ten(x), jsonb_object_agg(id, x) FROM {t}_all", MODES[:2])


def test_rescans_and_cursors(db):
    """Direct arguments can be parameters, a Gather can restart, and a query can end early."""
    check(db, "SELECT p, (SELECT percentile_cont(p) WITHIN GROUP (ORDER BY f) + count(DISTINCT x) FROM {t}_all) FROM (VALUES (0.1), (NULL), (0.9)) p(p)")
    configure(db, {"enable_material": "off", "enable_memoize": "off"})
    for call in ("count(DISTINCT k)", "mode() WITHIN GROUP (ORDER BY k)"):
        check(db, f"SELECT * FROM (VALUES (1), (2), (900)) x(x) LEFT JOIN (SELECT loose, {call} AS c "
                  f"FROM {{t}} GROUP BY 1 OFFSET 0) s ON c > x + 0 * random()", MODES[2:])
    ok(db, f"BEGIN; DECLARE c SCROLL CURSOR FOR SELECT few, {AGGREGATES['transition']} FROM v_all GROUP BY 1")
    assert ok(db, "FETCH 2 FROM c")[:1] == ok(db, "FETCH BACKWARD 1 FROM c")
    ok(db, "COMMIT")
    check(db, "SELECT * FROM (SELECT few, string_agg(t, '' ORDER BY id) FROM {t}_all GROUP BY 1 HAVING min(id) > 2) s ORDER BY 1 LIMIT 1")
    assert not [notice for notice in db.notices if "WARNING" in str(notice)]


@pytest.mark.parametrize("call", ("percentile_cont(1.5) WITHIN GROUP (ORDER BY f)", "corr(f * 1e300, x)", "sum(gap * 1e6)", "total(id * 9000)",
                                  "jsonb_object_agg(word, 1)",
                                  "array_agg(list[1:few])", "string_agg((1 / few)::text, '')"))
def test_errors(db, call):
    """Errors are PostgreSQL's."""
    sql = f"SELECT {call} FROM {{}}_all WHERE few IS NOT NULL"
    for mode in MODES[:2]:
        configure(db, mode)
        assert vectorized(db, sql.format("v"))
        assert perform(db, sql.format("v")).error[:2] == perform(db, sql.format("h")).error[:2]
    check_no_files(db)


def test_memory_and_timeouts(db):
    """Neither many groups nor one large group exceed the limit by more than a few batches."""
    configure(db, SMALL)
    for groups in ("", "GROUP BY k"):
        sql = f"SELECT mode() WITHIN GROUP (ORDER BY t), range_agg(int4range(0, k)) FROM v {groups}"
        node = nodes(db, sql, analyze=True)[0]
        assert node["Disk Usage"] > 0 and node["Peak Memory Usage"] < (1024 if groups else 8192)
    check_timeouts(db, "SELECT d, slots(k), string_agg(t, '' ORDER BY t) FROM v GROUP BY d", MODES)


def test_privileges(server, db):
    """The user must be allowed to call the aggregate, and its owner the support functions."""
    ok(db, """CREATE FUNCTION secret(int, int) RETURNS int LANGUAGE sql AS 'SELECT $2'; CREATE AGGREGATE private(int) (sfunc = secret, stype = int);
              CREATE AGGREGATE foreign_owner(int) (sfunc = secret, stype = int); ALTER AGGREGATE foreign_owner(int) OWNER TO pg_monitor;
              REVOKE EXECUTE ON FUNCTION secret, private FROM PUBLIC""")
    check_rights(server, db, ("SELECT private(k) FROM {}",), vectorized)
    assert perform(db, "SELECT foreign_owner(k) FROM v").error == perform(db, "SELECT foreign_owner(k) FROM h").error is not None
