"""COPY with WHERE or PROGRAM creates the chunks of the rows that it stores."""

from contextlib import closing

import pytest

from harness import settings
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("condition", ["WHERE at % 40 < 15 AND note || at <> 'x7'", "", "WHERE NULL", "WHERE row_count('{}') < 25"])
def test_same_rows_as_a_plain_table(server, database, condition):
    with closing(server.connect(database)) as db:
        ok(db, """CREATE TABLE plain (at int NOT NULL, note text DEFAULT 'x'); CREATE TABLE hyper (LIKE plain INCLUDING ALL);
            SELECT orochi.create_hypertable('hyper', 'at', 10);
            CREATE FUNCTION row_count(t text, OUT n int) LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SELECT count(*) FROM ' || t INTO n; END$$""")
        for table in ("plain", "hyper"):
            ok(db, f"COPY {table} (at) FROM PROGRAM 'seq 70' {condition.format(table)}")
        assert ok(db, "TABLE hyper ORDER BY 1") == ok(db, "TABLE plain ORDER BY 1")
        assert ok(db, "SELECT count(*) FROM orochi.show_chunks('hyper')") == ok(db, "SELECT count(DISTINCT at / 10) FROM plain")
