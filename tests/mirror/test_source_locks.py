"""A cutover, verification or copy that is abandoned or blocked unlocks the source."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process
from harness.session import ok

TABLE = "CREATE TABLE t (id serial PRIMARY KEY, v int); INSERT INTO t (v) SELECT generate_series(1, 100); CREATE TABLE u (id int PRIMARY KEY, v int DEFAULT 7)"
LOCKS = "SELECT pid FROM pg_locks WHERE relation = 't'::regclass AND granted"


def await_blocked(pair):
    """Returns the source's processes that hold locks while the worker waits."""
    waits = "SELECT FROM pg_stat_activity WHERE backend_type = 'orochi mirror' AND datname = current_database() AND wait_event IN ('relation', 'PgSleep')"
    process.wait_until(lambda: pair.here(waits) and pair.there(LOCKS), 30, "the worker waits with the source locked")
    return set(pair.there(LOCKS))


def await_unlocked(pair, holders):
    process.wait_until(lambda: not holders & set(pair.there(LOCKS)), 30, "the source is unlocked")


@pytest.mark.slow(unless="cancel")
@pytest.mark.parametrize("ending", ["cancel", "timeout", "terminate", "disconnect"])
def test_abandoned_cutover(pair, ending):
    """The worker is in a long statement, which no lock timeout ends."""
    pair.there(TABLE)
    pair.create()
    pair.here("""CREATE FUNCTION stall() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); END';
        CREATE EVENT TRIGGER stall ON ddl_command_start WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION stall(); ALTER EVENT TRIGGER stall ENABLE ALWAYS""")
    call = "CALL orochi.cutover_mirror('m', timeout => '8 s')" if ending == "timeout" else "CALL orochi.cutover_mirror('m')"
    with subprocess.Popen([pair.server.installation.bindir / "psql", "-X", pair.server.dsn(pair.database), "-c", call]) as client:
        try:
            holders = await_blocked(pair)
            if ending == "disconnect":
                client.kill()
            elif ending != "timeout":
                pair.here(f"SELECT pg_{ending}_backend(pid) FROM pg_stat_activity WHERE query = %s", (call,))
            assert client.wait(60)
        finally:
            client.kill()
    await_unlocked(pair, holders)
    pair.there("SET lock_timeout = '30s'; INSERT INTO t DEFAULT VALUES")
    pair.check("t")
    assert pair.status() == "streaming"
    pair.here("DROP EVENT TRIGGER stall")
    pair.here("CALL orochi.cutover_mirror('m')")


@pytest.mark.slow
@pytest.mark.parametrize("table", ["t", "u"])
def test_cutover_waits_for_a_reader_without_source_locks(pair, table):
    pair.there(TABLE)
    pair.create()
    with ThreadPoolExecutor() as pool, closing(pair.server.connect(pair.database)) as reader:
        ok(reader, f"BEGIN; TABLE {table}")
        cutover = pool.submit(pair.here, "CALL orochi.cutover_mirror('m')")
        await_unlocked(pair, await_blocked(pair))
        pair.there("INSERT INTO t DEFAULT VALUES")
        ok(reader, "COMMIT")
        cutover.result()
    assert pair.here("INSERT INTO t DEFAULT VALUES; INSERT INTO u VALUES (1); SELECT count(*), max(t.id), max(u.v) FROM t, u") == [("102", "102", "7")]


@pytest.mark.slow
def test_blocked_copy(pair):
    pair.there(TABLE)
    pair.here("""CREATE TABLE gate (); CREATE TABLE t (id int PRIMARY KEY, v int);
        CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM public.gate; RETURN NEW; END';
        CREATE TRIGGER pass BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION pass(); ALTER TABLE t ENABLE ALWAYS TRIGGER pass""")
    with closing(pair.server.connect(pair.database)) as blocker:
        ok(blocker, "BEGIN; LOCK TABLE gate")
        pair.call("create_mirror", pair.dsn)
        await_unlocked(pair, await_blocked(pair))
    pair.check("t")


@pytest.mark.slow
def test_abandoned_verification(pair):
    """Its snapshot waits for a transaction on the source."""
    pair.there(TABLE)
    pair.create()
    with closing(pair.source.connect(pair.source_database)) as writer:
        ok(writer, "BEGIN; INSERT INTO u VALUES (1)")
        pair.fails("57014", "CALL orochi.verify_mirror('m', '2 s')")
        process.wait_until(lambda: not pair.there("SELECT FROM pg_replication_slots WHERE temporary"), 30, "the source's statement ends")
        pair.there("INSERT INTO t DEFAULT VALUES")
        pair.check("t")
    pair.here("CALL orochi.verify_mirror('m')")


@pytest.mark.slow
@pytest.mark.parametrize(("call", "write"), [("cutover", "INSERT INTO t DEFAULT VALUES"), ("verify", "TRUNCATE t")])
def test_frozen_worker_does_not_block_the_source(pair, call, write):
    pair.there(TABLE)
    pair.create()
    worker = int(pair.status("pid"))
    with ThreadPoolExecutor() as pool, closing(pair.server.connect(pair.database)) as blocker:
        ok(blocker, "BEGIN; LOCK TABLE t")
        outcome = pool.submit(pair.attempt, f"CALL orochi.{call}_mirror('m', timeout => '30 s')")
        process.wait_until(lambda: pair.status("activity") == "verifying public.t", 30, "the worker verifies")
        os.kill(worker, signal.SIGSTOP)
        try:
            assert pair.there(LOCKS)
            pair.there(f"SET lock_timeout = '20s'; {write}")
        finally:
            os.kill(worker, signal.SIGCONT)
        ok(blocker, "COMMIT")
        outcome.result()
    assert pair.here("TABLE t ORDER BY id") == pair.there("TABLE t ORDER BY id") or pair.status() != "cut over"


@pytest.mark.slow
@pytest.mark.parametrize("state", ["paused", "failed", "busy"])
def test_table_without_replica_identity_becomes_writable(pair, state):
    pair.there(TABLE)
    pair.create()
    if state == "busy":
        pair.here("ALTER TABLE u ADD CHECK (pg_sleep(600)::text = '')")
        pair.there("INSERT INTO u VALUES (1)")
        process.wait_until(lambda: pair.here("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"), 30, "the worker is busy")
    else:
        pair.call("pause_mirror")
    if state == "failed":
        drop = f"SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{pair.status('slot')}' AND NOT active"
        process.wait_until(lambda: pair.there(drop), 30, "the slot is dropped")
        pair.await_status("failed")
    pair.there("ALTER TABLE t DROP CONSTRAINT t_pkey")
    process.wait_until(lambda: not pair.there("SELECT FROM pg_publication_tables WHERE tablename = 't'"), 40, "the table is unpublished")
    pair.there("UPDATE t SET v = 0")
