"""Runs a query on the columnar table v and on the heap h of the `session` fixture."""

from collections import Counter

from .session import ok, perform


def make_twins(session, query):
    """Replaces both tables with the rows of a query."""
    ok(session, f"DROP TABLE v, h; CREATE TABLE h USING heap AS {query}; CREATE TABLE v USING columnar AS TABLE h")
    ok(session, "CALL orochi.columnar_compact('v')")
    ok(session, "ANALYZE v, h")


def check_same(session, sql):
    """Asserts the same rows or data exception with either table in place of $t."""
    expected, found = (perform(session, sql.replace("$t", table)) for table in "hv")
    assert found.error == expected.error, sql
    assert not expected.error or expected.error[0][:2] in ("22", "0A"), expected
    difference = Counter(found.rows)
    difference.subtract(expected.rows)
    assert not any(difference.values()), f"{sql}\nextra: {list(+difference)[:3]}\nmissing: {list(-difference)[:3]}"
