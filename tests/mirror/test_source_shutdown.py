"""A fast shutdown of the source ends, whatever its mirror waits for."""

from contextlib import closing

import pytest

from harness import process
from harness.mirrors import Pair, source_server
from harness.session import ok

pytestmark = pytest.mark.slow

WAITS = "SELECT FROM pg_stat_activity WHERE backend_type = 'orochi mirror' AND wait_event = %s"
STALL = """CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
    CREATE TRIGGER stall BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION stall(); ALTER TABLE t ENABLE ALWAYS TRIGGER stall"""
#: More than the receiver queues, so that the WAL sender cannot even send.
BACKLOG = "INSERT INTO t SELECT generate_series(2, 600), repeat('x', 100000)"


def set_standby(server, name):
    server.configure({"synchronous_standby_names": name})
    server.reload()


@pytest.mark.parametrize(("event", "has_backlog"), [("SyncRep", False), ("advisory", False), ("advisory", True)])
def test_shutdown(installation, make_server, copies, event, has_backlog):
    copies.append(source_server(installation, {"wal_sender_timeout": 0}))
    pair = Pair(copies[0], "postgres", make_server(), "postgres")
    pair.here("CREATE EXTENSION IF NOT EXISTS orochi")
    pair.there("CREATE TABLE t (id int PRIMARY KEY, v text)")
    pair.create()
    pair.here(STALL)
    with closing(pair.server.connect()) as holder:
        if event == "SyncRep":
            set_standby(pair.server, "absent")
        else:
            ok(holder, "SELECT pg_advisory_lock(1)")
        pair.there("INSERT INTO t VALUES (1)")
        process.wait_until(lambda: pair.here(WAITS, (event,)), 60, "the worker waits")
        pair.there(BACKLOG if has_backlog else "INSERT INTO t VALUES (2)")
        pair.source.stop()
        assert "database system is shut down" in pair.source.log_tail()
    set_standby(pair.server, "")
    pair.source.start()
    pair.check("t", row="id")
