"""A VACUUM that makes all blocks of a heap all-visible."""

from psycopg2.extensions import connection

from . import process
from .session import ok


def vacuum(session: connection, target: str) -> None:
    """Waits for older snapshots and for the flush of asynchronous commits, each of which would leave blocks unmarked."""
    now, position = ok(session, "SELECT pg_snapshot_xmax(pg_current_snapshot())::xid, pg_current_wal_insert_lsn()")[0]
    older = f"SELECT FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname = current_database() AND age(backend_xmin) > age('{now}'::xid)"
    process.wait_until(lambda: not ok(session, older), 120, "older snapshots end")
    if ok(session, f"SELECT pg_current_wal_flush_lsn() < '{position}'") == [("t",)]:
        ok(session, "BEGIN; SET LOCAL synchronous_commit = local; CREATE TABLE wal_flush (); DROP TABLE wal_flush; COMMIT")
        process.wait_until(lambda: not ok(session, older), 120, "older snapshots end")
    ok(session, f"VACUUM {target}")
