"""Vectorized expressions, compared row by row with PostgreSQL's results on a heap."""

import itertools
import re

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok, perform
from harness.vectorized import PARALLEL, check_rights, configure, nodes

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor"), pytest.mark.slow]

SETTINGS = {"jit": "off", "enable_sort": "off", "cpu_tuple_cost": 1}


def is_vectorized(session, sql):
    return any(node.get("Custom Plan Provider") == "VectorAggregate" for node in nodes(session, sql))


def expand(expressions):
    """Splits at semicolons, and yields every combination of the «alternatives¦like these»."""
    for expression in expressions.split(";"):
        parts = [part.split("¦") for part in re.split("[«»]", expression.strip())]
        yield from map("".join, itertools.product(*parts))


def check(session, expressions, where="id % 13 > 0"):
    """None of the expressions fails. ROW() has PostgreSQL's output function print their results."""
    expressions = list(expand(expressions))
    for start in range(0, len(expressions), 8):
        group = expressions[start:start + 8]
        sql = f"SELECT id, {', '.join(f'max(ROW({one})::text)' for one in group)} FROM $t WHERE {where} GROUP BY 1 ORDER BY 1"
        assert is_vectorized(session, sql.replace("$t", "v")), sql
        for expected, found in zip(*(ok(session, sql.replace("$t", table)) for table in "hv"), strict=True):
            assert found == expected, [(expected[0], *case) for case in zip(["id", *group], expected, found, strict=True) if case[1] != case[2]]


def check_errors(session, expressions):
    for expression in expand(expressions):
        expected, found = (perform(session, f"SELECT count({expression}) FROM {table}") for table in "hv")
        assert expected.error and found.error == expected.error, expression


def pick(values, index="g"):
    """One of the values, or NULL, by row number."""
    return f"(ARRAY[{', '.join(f'$${value}$$' for value in values)}])[({index}) % {len(values) + 1}]"


def test_numerics(session):
    special = pick(["NaN", "1e30", "-1e-30", "0.000", "9223372036854775807", "-9223372036854775808", "0.5", "-2.5", "9999.99995", "10000", "1e-18"])
    make_twins(session, f"""SELECT g AS id, nullif(hashint4(g) % 1000, 7) AS i, (hashint4(g + 1) % 100000 / 100.0)::numeric(10, 2) AS fixed,
        round(nullif(hashint4(g) % 4000, 1) / 8.0, g % 4) AS mixed, {pick(["1", "1.0", "2.50", "-0.125", "0"])}::numeric AS few,
        CASE WHEN g > 2048 THEN {special}::numeric ELSE (hashint8extended(g, 1) >> g % 64) * ('1e-' || g % 19 * (g / 1025))::numeric END AS wide,
        CASE WHEN g > 2048 THEN {pick(["NaN", "-0", "Infinity", "0.5", "2.5", "1e15", "999999999999999.9", "1e-6", "100000000000000.5", "0.1"])}::float8
            ELSE hashint4(g) / (1 + g % 3 * 3.0)::float8 * 10 ^ (g % 25 - 17) END AS f FROM generate_series(1, 2200) g""")
    check(session, """«mixed¦wide¦coalesce(mixed, 0)» «+¦-¦*¦<¦=» «fixed¦few¦wide¦1.50»; «fixed¦mixed¦wide¦1» «/¦%» nullif(«i¦mixed¦wide», 0);
        «round¦trunc»(«mixed¦wide¦fixed / 8¦wide / nullif(mixed, 0)¦mixed / 7 * 100», «0¦2¦-2¦17»); round(mixed, i % 3); numeric_send(«wide¦mixed» / 7);
        «floor¦ceil¦round¦abs¦sign¦-¦float8¦text»(«mixed¦wide¦mixed / -0.5¦wide / 300¦wide * fixed»);
        («mixed¦fixed / 4»)::«int2¦int8¦numeric(6,1)¦numeric(4,-1)»;
        f::«numeric¦real::numeric¦text::float8»; «mixed¦wide»::text::«numeric¦float8»; i::text::«int2¦int8»; «floor¦ceil¦round¦trunc¦abs¦-»(f);
        sqrt(abs(«f¦few»));
        width_bucket(mixed, «-100¦0.25¦900», 400, 7); mixed::float8::«int¦int8»; i::real «+¦*¦-» f; f / id::real;
        «id¦i¦id * 999999999989» «/¦%» «1¦7¦-3¦1000000»;
        «least¦greatest»(«mixed, few, 1.00¦wide, 1¦f, 0¦i, id, NULL¦i»); nullif(«few¦f¦1.0», «1¦few»); few «¦NOT» IN (1, 2.5«¦, NULL»); abs(i) & -id;
        CASE few WHEN 1 THEN mixed WHEN 0 THEN 0 ELSE fixed END * mixed; «few¦f» IS «¦NOT» DISTINCT FROM «mixed¦0»; (i > 0) IS «¦NOT» «TRUE¦FALSE¦UNKNOWN»;
        (i > 0) «=¦<>» (few > 1); (i > 0)::int; («i¦fixed¦mixed¦id % 3 - 1» * «1.0¦10000.¦0.00001¦99999999.») / «7¦-0.3¦10000¦nullif(few, 0)»""")
    check_errors(session, """fixed «/¦%» few; round(fixed / few, 2); «wide¦f»::«int¦int8¦numeric(8,2)»; (mixed / 2)::numeric(3,1); sqrt(f); mixed::text::int;
        (id * 99)::text::int2; width_bucket(mixed, 1, 1, 3); id / (i - i)""")
    check_same(session, "SELECT id % 3, sum(mixed * few), avg(fixed / 7), sum(few), trim_scale(max(mixed)) FROM $t GROUP BY 1")


@pytest.mark.parametrize("zone", ["UTC", "America/Sao_Paulo", "Australia/Lord_Howe", "Pacific/Apia"])
def test_times(session, zone):
    configure(session, {"timezone": f"'{zone}'"})
    transitions = pick(["2011-12-29", "2011-10-15", "2012-02-25", "2011-10-01", "2012-03-31"])
    make_twins(session, f"""SELECT g AS id, at, at AT TIME ZONE 'UTC' AS local, at::date AS d,
        make_interval(0, g % 5 * (g % 3 - 1), 0, g % 7 - 3, 0, 0, hashint4(g) / 1e4 * (g % 2)) AS span
        FROM generate_series(1, 1500) g, LATERAL (SELECT CASE WHEN g <= 1024 THEN {transitions}::timestamptz + g / 6 * interval '15 min'
            WHEN g < 1490 THEN timestamptz '2001-01-01' + hashint4(g) * interval '1.000001 s' * (1 + g % 2 * 29)
            ELSE {pick(["infinity", "-infinity", "0001-12-31 BC", "10000-01-01", "2021-01-03", "2024-12-30"])}::timestamptz END) moments (at)""")
    check(session, f"""«date_part¦pg_catalog.extract»('«epoch¦milliseconds¦second¦minute¦hour¦day¦month¦year»', «at¦span»); extract(«epoch¦hour» FROM local);
        extract(«epoch¦doy¦week¦isoyear¦decade¦century» FROM «at¦d»); date_trunc('«milliseconds¦minute¦hour¦day¦week¦month¦quarter¦year¦decade»', «at¦local»);
        date_trunc('day', at, 'America/Havana'); «at¦local» AT TIME ZONE '«{zone}¦utc¦MSK»'; «at¦local»::«date¦time»; «at¦d»::timestamp; «local¦d»::timestamptz;
        to_timestamp(«floor(extract(epoch FROM at) / 300) * 300¦date_part('epoch', at)»); «at¦local¦d» «+¦-» «span¦interval '1 day'»; d «+¦-» id;
        span «<¦=» interval '«1 mon¦-24 h»'; span * «id¦0.5»; «d¦local¦date '2011-10-16'» «<¦=» at; at < d; date_bin('7 min', at, '2012-01-01');
        to_char(«at¦local», '«YYYY-MM¦Dy HH12 a.m. OF¦YYYY-MM-DD"T"HH24:MI:SS¦IW TZ¦mi¦SSSS¦DD OF»');
        orochi.time_bucket('«1 mon¦1 day¦2 h¦7 h»', at«¦, '{zone}'»)""")
    check(session, """«at::text¦local::text¦(to_jsonb(at) #>> '{}')¦(to_char(at, 'YYYY-MM-DD"T"HH24:MI:SS.MS') || 'Z')»::«timestamp¦timestamptz»""")
    check_errors(session, "('2023-02-' || 10 + id % 20 || ' 10:00:00')::timestamp")
    check(session, "at - «local::timestamptz¦'2012-01-31 12:00'»; age(«at¦local», «at + span¦'2012-01-31 12:00'»); d - '2012-01-01'", "id < 1490")
    check_errors(session, "date_trunc('«dow¦quarters»', at); extract(hour FROM d); at AT TIME ZONE 'No/Where'; at + interval '300000 years'; d + 2147483647")


@pytest.mark.parametrize("collation", ["C", "en-x-icu", "tr-x-icu"])
def test_strings(session, collation):
    words = ["", " ", "Istanbul", "ıİß", "a,b,,c", "aaa", "x_%", "  pad ", "K", "Mixed/Case/" * 3, "é" * 70, "Long, " * 30]
    make_twins(session, f"""SELECT g AS id, g % 9 - 4 AS n, {pick(words)} COLLATE "{collation}" AS few, {pick(["a", "I", ","], "g / 5")}::varchar AS other,
        ({pick(words)} || g || {pick(words, "g / 13")}) COLLATE "{collation}" AS many FROM generate_series(1, 1100) g""")
    for t in ("few", "many"):
        check(session, rf"""«lower¦upper¦btrim¦ltrim¦rtrim¦md5¦initcap¦length»({t}); btrim({t}, '«a ¦é»'); «left¦right¦substr»({t}, «n¦2¦-2»);
            {t} «LIKE¦NOT ILIKE» '«%i%¦_¦%a_b%¦___1%¦%\_\%¦%_a¦%É%¦%k¦%1_%_c¦%CASE/»'; {t} «LIKE ANY¦NOT ILIKE ALL» (ARRAY['a%', '%L'«¦, NULL»]);
            {t} «~*¦!~*» '«^i¦[^a-k]$¦k\d¦case|PAD»'; split_part({t}, '«,¦aa¦é¦»', «1¦3¦-1¦-3»); replace({t}, '«aa¦,¦»', '«¦éé»');
        «strpos¦starts_with»({t}, '«ß¦aa¦»');
            «lpad¦rpad»({t}, «0¦9», '«xy¦é»'); {t} || «other¦n¦'-' || other»; concat«(¦_ws('-', ¦_ws(other, »{t}, 'x', NULL, n, n > 0, other::char(3));
            concat({t}, other); format('«%s: %s!¦%s%s¦%L %5s»', {t}, n); «nullif¦least¦coalesce»({t}, «other¦'aaa'»); {t} «<¦IS DISTINCT FROM¦LIKE» other;
            upper(CASE {t} WHEN 'aaa' THEN 'x' WHEN other THEN NULL WHEN '' THEN other ELSE CASE n WHEN 1 THEN 'one' WHEN 2 THEN many END END)""")
    check(session, "lower(many); many ILIKE '%a%'", "id % 97 = 0")
    check_errors(session, r"split_part(many, ',', 0); many LIKE '%\'; substr(many, 1, n); many::int; format('%s %s', few)")


def test_nondeterministic_collation(session):
    ok(session, "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    make_twins(session, f"SELECT g AS id, {pick(['ab', 'AB', 'c'])} COLLATE caseless AS t FROM generate_series(1, 200) g")
    check(session, "«nullif¦greatest»(t, 'Ab'); t IN ('Ab', 'x'); CASE t WHEN 'C' THEN 1 END; ARRAY[t] @> '{aB}'; 'C' = ANY (ARRAY[t]); t || 'x'")
    for expression in expand("«strpos¦starts_with»(t, 'A'); t «LIKE¦ILIKE» 'a_'; replace(t, 'b', '')"):
        check_same(session, f'SELECT ({expression})::text COLLATE "C", count(*) FROM $t GROUP BY 1')


def test_jsonb_and_arrays(session):
    values = ["1", "-0.050", "1e30", '"a"', '""', "null", "true", "false", "[]", "{}", '["a", 1.0, [2], {"a": 1}]', '{"a": {"a": 2.5}, "0": "é", "bb": [1]}']
    arrays = ["{}", "{1}", "{22,1,333,55555}", "{1,NULL}", "{{1,2},{3,4}}", "[0:1]={2,1}"]
    make_twins(session, f"""SELECT g AS id, nullif(g % 5, 4) AS n, few, {pick(arrays)}::int[] AS ints, {pick(arrays)}::text[] AS texts,
        jsonb_build_object('a', few, 'id', g / 2.0, 'ok', g > 9, 'list', jsonb_build_array(g, few))
            || (SELECT jsonb_object_agg('k' || k, repeat('x', k % 4)) FROM generate_series(0, g % 45) k) AS many
        FROM generate_series(1, 600) g, LATERAL (SELECT {pick(values)}::jsonb) documents (few)""")
    for j in ("few", "many", "(many -> 'a')"):
        check(session, f"""{j} «->¦->>» «'a'¦'k9'¦'k40'¦0¦-1¦7¦n¦('k' || n)»; {j} «#>¦#>>» '{{«¦a,a¦0¦list,-1,3,a¦a,NULL¦list,x»}}'; {j} -> 'list' -> 1 ->> 'a';
            {j} ? '«a¦k33¦»'; {j} @> '«1¦"a"¦[]¦{{}}¦[1]¦[2]¦[[2], "a"]¦{{"a": 1.0}}¦{{"a": {{}}}}¦{{"bb": 1}}¦{{"list": [null]}}»'; jsonb_typeof({j});
            jsonb_extract_path_text({j}, 'a', '0'); {j}['a']""")
    check(session, """(many -> 'id')::«int¦int8¦numeric¦float8»; (many ->> 'id')::«numeric¦float8»; (many -> 'ok')::bool; jsonb_array_length(many -> 'list');
        «ints¦texts»[«0¦2¦n¦n + 1¦1:2»]; cardinality(ints); array_length(texts, «1¦2»); «ints¦texts» «@>¦<@¦&&» '{«¦1¦1,333¦NULL»}';
        ints::int8[] @> ARRAY[id::int8];
        «n¦1¦id::int8» «= ANY¦<> ALL¦< ANY» (ints); «n::text¦'333'» «= ANY¦<> ALL» (texts); (ROW(n, id)).f1; (n, id) < (2, 300)""")
    check_errors(session, "(many -> 'k1')::«int¦bool¦numeric»; jsonb_array_length(many)")


def test_domains_and_enums(session):
    ok(session, """CREATE TYPE mood AS ENUM ('sad', 'glad'); ALTER TYPE mood ADD VALUE 'calm' BEFORE 'glad'; CREATE DOMAIN flag AS bool;
        CREATE DOMAIN amount AS numeric CHECK (VALUE >= 0); CREATE DOMAIN ratio AS float8; CREATE DOMAIN code AS text NOT NULL""")
    make_twins(session, f"""SELECT g AS id, {pick(["sad", "calm", "glad"])}::mood AS m, (g % 3 = 0)::flag AS b, round(g / 7.0, g % 3)::amount AS a,
        (g / -3.0)::ratio AS r, ('c' || g % 4)::code AS c FROM generate_series(1, 1500) g""")
    check(session, """m «=¦<>¦<» 'calm'; m «¦NOT» IN ('sad', 'glad'); «m¦a¦b¦r»::text; greatest(«m, 'calm'¦a, 5::amount»); CASE m WHEN 'sad' THEN a END; NOT b;
        «a¦r» * 2 > 9; c IN ('c1', 'c2'); upper(c)::code; (a + 1)::amount""")
    check_errors(session, "(a - 9)::amount; m::text::code")
    for column in "barc":
        check_same(session, f"SELECT id FROM $t ORDER BY {column}, id LIMIT 5")
        check_same(session, f"SELECT {column}, sum(a), min(r), bool_or(b) FROM $t WHERE r < -5 AND a > 3 GROUP BY 1")


def test_result_cache(server, session):
    ok(session, """CREATE FUNCTION label(x anyelement) RETURNS text IMMUTABLE PARALLEL SAFE LANGUAGE plpgsql
        AS $$ BEGIN RAISE NOTICE 'called'; RETURN nullif(concat('<', x), '<3'); END $$; REVOKE ALL ON FUNCTION label FROM public""")
    for argument in ("nullif(k % 9, 1)", "left(loose, 2)", "round(n % 2)"):
        sql = f"SELECT label({argument}), count(*) FROM $t WHERE id BETWEEN 1 AND 9000 GROUP BY 1"
        check_same(session, sql)
        # Small dictionaries take a few batches to start the cache.
        assert 0 < len(perform(session, sql.replace("$t", "v")).notices) < 45
    check_rights(server, session, ["SELECT count(CASE label(k) WHEN 'x' THEN 1 END) FROM {}"], is_vectorized)
    check_same(session, "SELECT p, (SELECT max(translate(t, 'o', p)) || max(ARRAY[loose, p]::text) FROM $t WHERE id < 999) FROM unnest('{a,b,NULL}'::text[]) p")
    for values in ({}, {"work_mem": "'64kB'"}, PARALLEL):
        configure(session, values)
        check_same(session, """SELECT sum(hashtext(reverse(t))), sum(hashtext(to_hex(k))), sum(length(repeat(loose, id::int / 99))), sum(trim_scale(n)),
            count(DISTINCT d::text), sum(hashtext(translate(t, loose, 'y'))) FROM $t""")
        check_same(session, "SELECT k % 5000, sum(n / 7), avg(-n / id), sum(n / 3), max(n / 3), mode() WITHIN GROUP (ORDER BY k) FROM $t GROUP BY 1")


def test_shared_subexpression_that_is_null_for_some_rows(session):
    check_same(session, "SELECT count(CASE WHEN k % 2 = 0 THEN k END) FILTER (WHERE k % 2 = 1), count(CASE WHEN k % 2 = 0 THEN k END) FROM $t")


def peak_megabytes(session):
    return int(ok(session, r"SELECT substring(pg_read_file('/proc/self/status') FROM 'VmHWM:\s*(\d+)')")[0][0]) >> 10


@pytest.mark.parametrize("sql", [
    "SELECT sum(octet_length(id || $large)) FROM $t WHERE id BETWEEN 1 AND 1100",
    "SELECT sum(strpos(CASE WHEN k % 9 > 0 THEN $large ELSE t END, left(id::text, 1))) FROM $t WHERE id BETWEEN 1 AND 1100",
    "SELECT count(*) FROM $t WHERE id BETWEEN 1 AND 1100 AND jsonb_set(jsonb_build_object('a', $large), '{b}', to_jsonb(k)) -> 'b' > '9999'",
    "SELECT loose, count(id || $large), sum(k) FROM $t WHERE id BETWEEN 1 AND 1100 GROUP BY 1",
    "SELECT count(x) FROM (SELECT id || $large AS x FROM $t WHERE id BETWEEN 1 AND 1100 OFFSET 0) s",
    "SELECT count(x) FROM (SELECT a.id + b.k || $large AS x FROM $t a JOIN $t b USING (id) WHERE a.id BETWEEN 1 AND 1100 OFFSET 0) s",
    "SELECT count(x) FROM (SELECT rank() OVER (ORDER BY k) || $large AS x FROM $t WHERE id BETWEEN 1 AND 1100 OFFSET 0) s",
    "SELECT count(x) FROM (SELECT k || $large AS x FROM (SELECT k FROM $t WHERE id BETWEEN 1 AND 1100 OFFSET 0) i OFFSET 0) s",
], ids=["intermediate", "repeated", "filter", "argument", "scan", "join", "window", "subquery"])
def test_large_values(session, sql):
    """A full batch of these values would take 200 MB."""
    ok(session, "RESET enable_sort")
    before = peak_megabytes(session)
    check_same(session, sql.replace("$large", "repeat('0123456789', 20000)"))
    assert peak_megabytes(session) - before < 90
