"""Readers lock the storage of a columnar chunk only while they scan it."""

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
TABLE = """CREATE TABLE m (at int) USING columnar; SELECT orochi.create_hypertable('m', 'at', 2000, create_default_indexes => false);
    INSERT INTO m SELECT generate_series(0, 7999)"""
LOCKS = "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND relation >= 16384 AND relation::regclass::text LIKE 'pg_toast.%'"


def test_finished_scans(server, database):
    session = server.connect(database)
    ok(session, TABLE)
    ok(session, "BEGIN; DECLARE total CURSOR FOR SELECT count(*) FROM m WHERE at % 2 = 0; DECLARE c SCROLL CURSOR FOR TABLE m")
    assert ok(session, "FETCH total") == [("4000",)]
    rows = ok(session, "FETCH 7000 FROM c")
    assert ok(session, LOCKS) == [("2",)]
    storage = ok(session, "SELECT reltoastrelid::regclass FROM pg_class WHERE relname = 'm_0'")[0][0]
    server.query(f"REINDEX TABLE {storage}", database=database)
    assert ok(session, "SAVEPOINT s; FETCH BACKWARD ALL FROM c") == rows[-2::-1]
    assert ok(session, "ROLLBACK TO s; FETCH 7000 FROM c") == rows
    server.query(f"VACUUM FULL {storage}", database=database)
    again = perform(session, "FETCH BACKWARD ALL FROM c")
    assert again.error[0] == "40001" if again.error else again.rows == rows[-2::-1]
    session.close()


@pytest.mark.slow
@pytest.mark.parametrize("vectorized", ["on", "off"])
def test_parallel_scans_and_rescans(server, database, vectorized):
    session = server.connect(database, options={"orochi.enable_vectorized_execution": vectorized})
    ok(session, TABLE)
    ok(session, "DELETE FROM m WHERE at % 4 = 0")
    ok(session, "BEGIN; SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
    even = "SELECT count(*) FROM m WHERE at % 2 = 0"
    assert "Gather" in str(ok(session, f"EXPLAIN {even}"))
    assert ok(session, even) == [("2000",)]
    assert ok(session, "SELECT (SELECT count(*) FROM m WHERE at % 4 <= i) FROM generate_series(0, 2) i") == [("0",), ("2000",), ("4000",)]
    assert (ok(session, LOCKS), session.notices) == ([("0",)], [])
    session.close()
