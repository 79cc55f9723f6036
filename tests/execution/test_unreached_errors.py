"""Expressions that are evaluated ahead of their rows raise only the errors that PostgreSQL raises."""

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok, perform
from harness.vectorized import configure, nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the vectorized executor")]

ROWS = "SELECT g AS id, g % 10 AS k, 's' || g % 7 AS s, date '2020-01-01' + g / 100 AS day FROM generate_series(1, 5000) g"
#: Each fails for any row that reaches it. The parameter is 0.
FAILING = ["id > 1 / $1", "id = ANY (ARRAY[1, 1 / $1])", "day < make_timestamp(2020, $1, 1, 0, 0, 0)", "id = current_setting('app.missing' || $1)::int",
           "id = ('x' || $1)::int", "id > (SELECT 1 / $1)", "id = (SELECT generate_series($1, 2))", "id = $1::positive::int"]


def providers(session, sql):
    return [node.get("Custom Plan Provider") for node in nodes(session, sql.replace("$t", "v"))]


def test_zone_map_operands(session):
    make_twins(session, ROWS)
    ok(session, "CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE TABLE empty_h (LIKE h) USING heap; CREATE TABLE empty_v (LIKE h) USING columnar")
    configure(session, {"plan_cache_mode": "force_generic_plan"})
    for condition in FAILING:
        for source in ("empty_$t WHERE", "$t WHERE k IS NULL AND", "$t WHERE k > id AND", "$t WHERE"):
            for output in ("count(*)", "*"):
                outcomes = []
                for table in "hv":
                    ok(session, f"DEALLOCATE ALL; PREPARE q (int) AS SELECT {output} FROM {source.replace('$t', table)} {condition}")
                    outcomes.append(perform(session, "EXECUTE q (0)"))
                assert outcomes[0] == outcomes[1], (source, condition)
                assert (outcomes[0].error is None) == (source != "$t WHERE"), (source, condition)


def test_zone_maps_prune_once_a_subquery_has_run(session):
    make_twins(session, ROWS)
    for output in ("count(*)", "*"):
        sql = f"SELECT {output} FROM $t WHERE id > (SELECT 4990)"
        check_same(session, sql)
        scan, = (node for node in nodes(session, sql.replace("$t", "v"), analyze=True) if "Vectors Read" in node)
        assert scan["Vectors Read"] <= 2


def test_window_arguments(session):
    make_twins(session, ROWS)
    for call in ("sum({})", "max({})", "lag({})", "lead({})", "lag(id, 1, {})", "last_value({})", "count(*) FILTER (WHERE {} > 0)"):
        window = call.format("1 / (id - 500)") + " OVER (ORDER BY id)"
        check_same(session, f"SELECT id, {window} FROM $t ORDER BY id LIMIT 5")
        check_same(session, f"WITH w AS MATERIALIZED (SELECT {window} FROM $t) SELECT * FROM w LIMIT 5")
        check_same(session, f"SELECT * FROM (SELECT row_number() OVER (ORDER BY id) n, {window} FROM $t) w WHERE n <= 5")
        check_same(session, f"SELECT count(c) FROM (SELECT {window} c FROM $t) w")
    for argument, frame in (("1 / (id - 1)", "1 FOLLOWING AND 2 FOLLOWING"), ("1 / (id - 5000)", "UNBOUNDED PRECEDING AND 1 PRECEDING")):
        for mode in ("ROWS", "RANGE", "GROUPS"):
            check_same(session, f"SELECT count(c) FROM (SELECT sum({argument}) OVER (ORDER BY id {mode} BETWEEN {frame}) c FROM $t) w")
    for sql in ("SELECT sum(1 / id) OVER (ORDER BY id) FROM $t",
                "SELECT id % 2000, sum(sum(1 / id)) OVER (ORDER BY id % 2000) FROM $t GROUP BY 1 ORDER BY 2 LIMIT 5"):
        assert "VectorWindow" in providers(session, sql), sql


def test_range_operands(session):
    make_twins(session, "SELECT g AS id, g % 10 AS k FROM generate_series(1, 1500) g")
    # The first clause holds for no pair of the row for which the second fails.
    for condition in ("a.id > b.id AND a.id < b.id + 3000 / (1500 - b.id)", "a.id > b.id AND a.id - 3000 / (a.id - 1) < b.id",
                      "b.id < a.id AND b.id > a.id - 3000 / (a.id - 1)", "a.k = b.k AND b.id < a.id AND b.id > a.id - 3000 / (a.id - 1)",
                      "a.id < b.id + 3000 / (1500 - b.id)"):
        pairs = f"SELECT count(*), sum(a.id * 7 # b.id) FROM $t a {{}} JOIN $t b ON {condition}"
        assert "VectorJoin" in providers(session, pairs.format("")), condition
        for kind in ("INNER", "LEFT", "RIGHT"):
            check_same(session, pairs.format(kind))
    for test in ("EXISTS", "NOT EXISTS"):
        check_same(session, f"SELECT count(*), sum(id) FROM $t a WHERE {test} (SELECT FROM $t b WHERE b.id < a.id AND b.id > a.id - 900 / (a.id - 1))")


@pytest.mark.gate
def test_readers_that_stop(session):
    make_twins(session, "SELECT g AS id FROM generate_series(1, 12000) g")
    for number, query in enumerate(("SELECT sum(1 / (id - 500)) OVER (ORDER BY id) FROM $t", "SELECT id FROM $t WHERE 1 / (id - 500) = 0")):
        for table in "hv":
            body = query.replace("$t", table)
            ok(session, f"CREATE FUNCTION first_{table}{number}() RETURNS int8 LANGUAGE sql AS '{body}'")
            ok(session, f"DO $$ DECLARE first int8; BEGIN {body} INTO first; END $$")
        check_same(session, f"SELECT first_$t{number}()")
        check_same(session, query)


def test_hash_keys_of_a_join_without_probe_rows(session):
    make_twins(session, ROWS)
    join = "SELECT count(*) FROM $t a JOIN $t b ON a.k = 100 / (b.id - 5) WHERE b.id < 50 AND a.id + a.k < {}"
    assert "VectorJoin" in providers(session, join.format(0))
    for limit in (0, 9):
        check_same(session, join.format(limit))
    check_same(session, f"SELECT g, ({join.format('g').replace('- 5', '+ 5')}) FROM unnest(ARRAY[0, 2000, 0, 9000]) g")
