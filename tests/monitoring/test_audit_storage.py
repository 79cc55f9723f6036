"""An operation succeeds even if its audit event cannot be stored."""

import contextlib

import pytest

from harness import process, settings
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]


@pytest.mark.parametrize("error", ["disk_full", "data_corrupted"])
def test_drop_chunks_without_the_audit_table(server, database, error):
    with contextlib.closing(server.connect(database)) as session:
        ok(session, "CREATE TABLE h (at date); SELECT orochi.create_hypertable('h', 'at')")
        ok(session, "INSERT INTO h VALUES ('2020-01-01'), ('2020-03-01')")
        ok(session, f"""CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
                BEGIN IF pg_backend_pid() = {session.info.backend_pid} THEN RAISE {error}; END IF; RETURN NEW; END $$;
            CREATE TRIGGER refuse BEFORE INSERT ON orochi_internal.audit_event FOR EACH ROW EXECUTE FUNCTION refuse()""")
        for end in ("ROLLBACK", "COMMIT"):
            ok(session, f"BEGIN; SELECT orochi.drop_chunks('h', older_than => date '2020-02-01'); {end}")
        assert ok(session, "TABLE h") == [("2020-03-01",)]
        stored = "SELECT event::json ->> 'result' FROM orochi_internal.audit_event WHERE event ~ 'drop_chunks' ORDER BY started_at"
        process.wait_until(lambda: ok(session, stored) == [("rolled back",), ("succeeded",)], 60, "both events are imported")
