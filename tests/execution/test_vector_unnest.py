"""Set-returning functions in VectorUnnest, compared with heaps."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, check_rights, check_timeouts, configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")]

SETTINGS = {"cpu_tuple_cost": 1}
CALLS = ("unnest(tags)", "unnest(ARRAY[[k, NULL], [3, -k]]::int2[])", "unnest(ARRAY[k / 3.0, 1.50, NULL, 'NaN'])", "unnest(ARRAY[k > 2, NULL])",
         "unnest(ARRAY[k * interval '1 day', NULL, '1 hour'])", "unnest(ARRAY[k, -0.5]::real[])", "unnest(ARRAY[doc, '1'])", "jsonb_array_elements(doc)",
         "jsonb_array_elements_text(doc)", "jsonb_array_elements_text(to_jsonb(tags))", "jsonb_array_elements(doc -> 0)", "generate_series(2, k)",
         "generate_series(k, 0, -2)", "string_to_table(tags[2], nullif(k::text, '3'))", "regexp_matches(tags[1], '[0-9]', 'g')")


def create(session):
    for table, method in (("v", "columnar"), ("h", "heap")):
        ok(session, f"""CREATE TABLE {table}_a USING {method} AS SELECT g AS id, nullif(g % 6, 4) AS k,
            CASE WHEN g % 9 > 0 THEN ARRAY(SELECT nullif('t' || i * g % 130, 't6') FROM generate_series(1, CASE g WHEN 5 THEN 2500 ELSE g % 4 END) i) END tags,
            CASE g % 3 WHEN 0 THEN jsonb_build_array('x', g / 2.0, NULL, true, 'é', jsonb_build_object('a', g), '[]'::jsonb) WHEN 1 THEN '[]' END doc
            FROM generate_series(1, 1500) g; ANALYZE {table}_a""")
    ok(session, "CALL orochi.columnar_compact('v_a')")


def is_vectorized(session, sql):
    return any(node.get("Custom Plan Provider") == "VectorUnnest" for node in nodes(session, sql.replace("$t", "v")))


@pytest.mark.gate
@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("mode", [{}, PARALLEL], ids=["serial", "parallel"])
def test_functions(session, mode):
    create(session)
    configure(session, mode)
    for sql in (*(f"SELECT id, x, n FROM $t_a LEFT JOIN LATERAL {call} WITH ORDINALITY u (x, n) ON n <> 2 OR id > 700" for call in CALLS),
                "SELECT x, count(*), sum(k) FROM $t_a, unnest(tags) x WHERE x > 't2' GROUP BY 1", "SELECT count(*) FROM $t_a, unnest(tags)",
                "SELECT count(*) FROM $t_a LEFT JOIN unnest(tags) x ON x > 't2' WHERE coalesce(x, 't3') < 't4'",
                "SELECT id, key, value FROM $t_a, jsonb_each(doc -> 5)", "SELECT sum(x * y) FROM $t_a, generate_series(1, k) x, generate_series(x, k) y",
                "SELECT x, count(*) FROM $t_a a LEFT JOIN $t_a b ON a.k = b.id + 1, unnest(b.tags) x GROUP BY 1",
                "SELECT x, o, sum(id) FROM $t LEFT JOIN string_to_table(loose, '1', '2') WITH ORDINALITY u (x, o) ON true GROUP BY 1, 2",
                "SELECT x, sum(id) FROM $t, string_to_table(repeat(loose, 20), '1') x WHERE id < 3000 GROUP BY 1",
                "SELECT x, sum(id) FROM $t, string_to_table(repeat(loose, 20), NULL) x WHERE id < 3000 GROUP BY 1",
                "SELECT unnest(tags), count(*) FROM $t_a GROUP BY 1", "SELECT x, sum(k) FROM (SELECT k, upper(unnest(tags)) x FROM $t_a) s GROUP BY 1",
                "SELECT (SELECT x FROM $t_a, generate_series(g, id + 5000, 2) x WHERE id = 3 OFFSET 1500 LIMIT 1) FROM generate_series(1, 3) g"):
        assert is_vectorized(session, sql), sql
        check_same(session, sql)
    for sql in ("SELECT unnest(tags), count(*) FROM $t_a GROUP BY tags", "SELECT count(*) FROM (SELECT unnest(tags), generate_series(1, k) FROM $t_a) s"):
        check_same(session, sql)


def test_privileges_and_timeouts(server, session):
    check_timeouts(session, "SELECT count(*) FROM v, generate_series(id, 1e15::int8) g WHERE g % 7 = 8", [{}])
    ok(session, "REVOKE EXECUTE ON FUNCTION unnest(anyarray) FROM PUBLIC")
    check_rights(server, session, ["SELECT count(*) FROM {}, unnest(ARRAY[k])"], is_vectorized)


@pytest.mark.slow
def test_large_arguments_take_little_memory(session):
    """The arrays of one batch would take 400 MB."""
    def peak_megabytes():
        return int(ok(session, r"SELECT substring(pg_read_file('/proc/self/status') FROM 'VmHWM:\s*(\d+)')")[0][0]) >> 10

    ok(session, "CREATE TABLE ids USING columnar AS SELECT g AS id FROM generate_series(1, 1000) g; ANALYZE ids")
    array = "array_fill(md5(id::text) || repeat('x', 4000), ARRAY[100])"
    before = peak_megabytes()
    for source in (f"ids, unnest({array}) x", f"ids LEFT JOIN unnest({array}) x ON true",
                   f"(SELECT {array} AS a FROM ids GROUP BY id OFFSET 0) g, unnest(a) x",
                   "ids, unnest(string_to_array(repeat(id || repeat('x', 4000) || ',', 99), ',')) x"):
        sql = f"SELECT count(x) FROM {source}"
        assert is_vectorized(session, sql), sql
        assert ok(session, sql) == [("100000",)]
        assert peak_megabytes() < before + 100, sql
