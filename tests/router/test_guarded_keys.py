"""A key value that would fail is evaluated only where one server evaluates it."""

import pytest

from harness.session import ok, perform

IS_NUMBER = "$1 ~ '^[0-9]+$'"
KEYS = {"cast": "$1::int", "division": "$1::int / length(trim($1, 'x'))", "function": "pg_temp.as_number($1)"}
STATEMENTS = {
    "and": "SELECT count(*) FROM tags WHERE {guard} AND tenant = {key}",
    "and_rows": "SELECT tag FROM tags WHERE {guard} AND tenant = {key} AND note = 1",
    "case": "SELECT CASE WHEN {guard} THEN (SELECT min(tag) FROM tags WHERE tenant = {key}) ELSE $1 END",
    "exists": "SELECT NOT {guard} OR EXISTS (SELECT FROM tags WHERE tenant = {key})",
    "union": "SELECT n FROM facts WHERE {guard} AND tenant = {key} UNION ALL SELECT note FROM tags WHERE tag = $1",
    "join": "SELECT n, tag FROM facts JOIN tags USING (tenant) WHERE {guard} AND tenant = {key}",
    "subquery": "SELECT * FROM (SELECT count(*) FROM tags WHERE tenant = {key}) s WHERE {guard}",
    "other_column": "SELECT count(*) FROM tags WHERE {guard} AND note = {key}",
    "select_list": "SELECT tag, {key} FROM tags WHERE {guard} AND tenant = 1",
    "update": "UPDATE facts SET n = 0 WHERE {guard} AND tenant = {key} RETURNING n",
    "update_value": "UPDATE tags SET tag = {key} WHERE {guard} AND tenant = 2 RETURNING tag",
    "delete": "DELETE FROM tags WHERE {guard} AND tenant = {key} RETURNING tag",
    "insert": "INSERT INTO facts SELECT tenant, note FROM tags WHERE {guard} AND tenant = {key} RETURNING n",
    "writable_cte": "WITH d AS (DELETE FROM tags WHERE {guard} AND tenant = {key} RETURNING 1) SELECT count(*) FROM d",
}


def outcome(session, sql):
    ok(session, "BEGIN")
    result = perform(session, sql, messages=False)
    ok(session, "ROLLBACK")
    return result.status, sorted(result.rows or []), result.error


@pytest.mark.parametrize("name", STATEMENTS)
def test_guard_prevents_the_error(routed, plain, tenants, name):
    for session in routed, plain:
        ok(session, "CREATE FUNCTION pg_temp.as_number(text) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END'")
    for key in KEYS.values():
        for mode in "force_custom_plan", "force_generic_plan":
            for session in routed, plain:
                statement = STATEMENTS[name].format(guard=IS_NUMBER, key=key)
                ok(session, f"DEALLOCATE ALL; SET plan_cache_mode = {mode}; PREPARE q (text) AS {statement}")
            for argument in tenants[1][0], "x", tenants[2][0]:
                sql = f"EXECUTE q ('{argument}')"
                expected = outcome(plain, sql)
                # One server may fold the value while it plans, and a cluster need not.
                if expected[2] is None:
                    assert outcome(routed, sql) == expected, (key, mode, argument)


def test_failed_key_leaks_no_resources(routed):
    """Only a commit warns of them."""
    for name in "and", "case", "delete":
        for mode in "force_custom_plan", "force_generic_plan":
            statement = STATEMENTS[name].format(guard=IS_NUMBER, key=KEYS["cast"])
            ok(routed, f"DEALLOCATE ALL; SET plan_cache_mode = {mode}; PREPARE q (text) AS {statement}")
            result = perform(routed, "EXECUTE q ('x')")
            assert (result.error, list(result.notices)) == (None, []), (name, mode)


def test_unguarded_key_still_fails(routed):
    for mode in "force_custom_plan", "force_generic_plan":
        ok(routed, f"DEALLOCATE ALL; SET plan_cache_mode = {mode}; PREPARE q (text) AS SELECT FROM tags WHERE tenant = $1::int")
        assert outcome(routed, "EXECUTE q ('x')")[2][0] == "22P02"
    assert outcome(routed, "SELECT FROM tags WHERE tenant = current_setting('app.missing')::int")[2][0] == "42704"
