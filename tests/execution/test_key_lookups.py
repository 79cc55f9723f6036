"""A statement that modifies or locks one row by a unique key uses the index, however small the table."""

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.session import ok
from harness.vectorized import nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about plans for columnar tables")


def uses_index(session, sql):
    return any("Index Name" in node for node in nodes(session, sql.replace("$t", "v")))


def test_small_table(session):
    make_twins(session, "SELECT g % 5 AS a, g / 5 AS b, 0 AS n FROM generate_series(0, 19) g")
    ok(session, "ALTER TABLE v ADD PRIMARY KEY (a, b)")
    update = "UPDATE $t SET n = n + 1 WHERE a = 1 AND b = 2 RETURNING *"
    statements = [(update, True), (update, True),
                  ("SELECT * FROM $t WHERE a = 1 AND b = (SELECT 2) FOR UPDATE", True),
                  ("DELETE FROM $t WHERE a = 3 AND b = 1::int8 AND n = 0 RETURNING *", True),
                  ("UPDATE $t SET n = n + 1 WHERE b = 1 RETURNING *", False)]
    for sql, is_lookup in statements:
        assert uses_index(session, sql) == is_lookup, sql
        check_same(session, sql)
    ok(session, "SET enable_indexscan = off")
    assert not uses_index(session, update)
    check_same(session, "TABLE $t")
