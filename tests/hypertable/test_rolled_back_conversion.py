"""A table that its own transaction has created survives the rollback of its conversion."""

from contextlib import closing

import pytest

from harness.session import ok


@pytest.mark.parametrize("conversion", ["create_hypertable('fresh', 'at', migrate_data => true)", "create_distributed_table('fresh', 'k', 2)"])
def test_rollback_to_savepoint(server, database, conversion):
    with closing(server.connect(database)) as session:
        ok(session, f"""BEGIN; CREATE TABLE fresh (at timestamptz, k int, PRIMARY KEY (k, at)); INSERT INTO fresh VALUES (now(), 1);
            SAVEPOINT before; SELECT orochi.{conversion}; ROLLBACK TO before; INSERT INTO fresh VALUES (now(), 2); COMMIT""")
        assert ok(session, "SELECT k FROM ONLY fresh ORDER BY k") == [("1",), ("2",)]
