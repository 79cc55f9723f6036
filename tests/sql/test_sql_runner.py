"""The runner of the SQL files notices differences, and never passes without a comparison."""

import pytest

from harness import settings
from harness.sql_files.comparison import compare
from harness.sql_files.lexer import InvalidFile
from harness.sql_files.parser import Step, parse
from harness.sql_files.results import Result, difference

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="a heap does not differ from a heap")]
TABLE = "CREATE TABLE t (id int); INSERT INTO t SELECT generate_series(1, 20);\n"
ACCESS_METHOD = "SELECT amname FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE relname = 't';"


def test_statements_are_split():
    statements = [
        "SELECT ';', E'\\';', 'it''s;', \"a;b\", a$b$ /* ; /* ; */ ; */ -- ;\n FROM t",
        "DO $x$ BEGIN PERFORM $$;$$; END $x$",
        "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; SELECT $1; END",
        "BEGIN",
        "CREATE RULE r AS ON DELETE TO t DO (SELECT 1; SELECT 2)",
        "END",
    ]
    assert [step.text for step in parse("; ".join(statements)).steps] == statements


def test_copy_data_is_not_sql():
    copy, query = parse("COPY t FROM stdin;\n1\tit's;\n\\N\t-- @x\n\\.\nSELECT 1; -- @error 22012\n").steps
    assert (copy.copy_input, copy.errors) == ("1\tit's;\n\\N\t-- @x\n", [])
    assert (query.line, query.errors) == (5, ["22012"])


def test_only_a_top_level_order_by_counts():
    ordered = ["TABLE t ORDER\nBY 1", "(TABLE t ORDER BY 1)", "COPY (TABLE t ORDER BY 1) TO STDOUT", "PREPARE p AS TABLE t ORDER BY 1; EXECUTE p",
               "DECLARE c CURSOR FOR TABLE t ORDER BY 1; FETCH ALL FROM c"]
    unordered = ["SELECT 'order by'", "SELECT rank() OVER (ORDER BY a) FROM t", "(TABLE t ORDER BY 1) UNION (TABLE t ORDER BY 1)",
                 "DECLARE c CURSOR FOR TABLE t; FETCH ALL FROM c"]
    assert [text for text in ordered + unordered if parse(text).steps[-1].is_ordered] == ordered


def test_invalid_files_are_refused():
    for text in ("SELECT 'a", "SELECT $$a", "/* /* */", "SELECT (1;", "COPY t FROM STDIN;\n1\n", "\\timing", "-- @eror 23505\nSELECT",
                 "-- @skip hypertables: reason", "-- @skip cluster", "SELECT;\n-- @error 23505"):
        with pytest.raises(InvalidFile):
            parse(text)


def test_each_part_of_a_result_is_compared():
    fields = {"tag": "SELECT 3", "columns": [("a", 23)], "rows": [("1",), ("1",), ("2",)]}
    expected = Result(**fields)
    for change in ({"tag": "SELECT 2"}, {"columns": [("a", 20)]}, {"rows": [("1",), ("2",), ("2",)]}, {"sqlstate": "XX000"}):
        assert difference(Step(1, ""), expected, Result(**fields | change), compares_messages=False), change
    reversed_rows = Result(**fields | {"rows": fields["rows"][::-1]})
    assert not difference(Step(1, ""), expected, reversed_rows, compares_messages=True)
    assert difference(Step(1, "", is_ordered=True), expected, reversed_rows, compares_messages=False)
    assert difference(Step(1, ""), expected, Result(**fields, notices=["WARNING: leak"]), compares_messages=True)


@pytest.mark.slow(unless="^(difference|typo)$")
@pytest.mark.parametrize("kind, text, outcome, message", [
    pytest.param("stripes", TABLE + ACCESS_METHOD, pytest.fail, "extra: .*columnar", id="difference"),
    pytest.param("stripes", TABLE + "SELECT typo FROM t;", pytest.fail, "fails on plain PostgreSQL", id="typo"),
    pytest.param("stripes", TABLE + "TABLE t; -- @error 42703", pytest.fail, "should fail with 42703", id="no_error"),
    pytest.param("stripes", f"{TABLE}{ACCESS_METHOD} -- @known_failure columnar: why", pytest.xfail, "why", id="known_failure"),
    pytest.param("stripes", TABLE + "TABLE t; -- @known_failure columnar: why", pytest.fail, "remove its", id="fixed_failure"),
    pytest.param("stripes", "CREATE TABLE t (id int) USING heap;", pytest.skip, "no table", id="heap"),
    pytest.param("heap_chunks", TABLE + "INSERT INTO t VALUES (NULL);", pytest.skip, "no date or integer column", id="no_time_column"),
    pytest.param("heap_chunks", "CREATE UNLOGGED TABLE t (id int);", pytest.skip, "logged table", id="refusal"),
    pytest.param("compressed_chunks", "CREATE TABLE t (id int);", pytest.skip, "no chunks", id="no_chunks"),
])
def test_outcome(baseline_of, target, kind, text, outcome, message):
    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception), match=message) as raised:
        compare(baseline_of(text), kind, *target)
    assert raised.type is outcome.Exception
