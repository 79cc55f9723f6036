"""No object is deleted while a backup, a copy or a standby needs it, and none is replaced by damaged bytes."""

import base64
import itertools
import re
import time

import pytest

from harness import process, settings
from harness.backup_status import DAY, FILE, PUSH_COMMAND, write_status
from harness.objects import ObjectServer
from harness.s3_proxy import s3_proxy
from harness.session import ok, perform
from harness.workers import let_idle_workers_rest

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar chunks")]
INTACT = "SELECT count(*) FROM t WHERE word = md5(id::text)"
KEEP = "orochi.object_keep_minutes"
BACKUP_DAYS = "orochi.backup_keep_days"
#: Seconds for several runs of the cleaner.
SEVERAL_RUNS = 1.5


@pytest.fixture
def store():
    server = ObjectServer()
    try:
        yield server.start()
    finally:
        server.destroy()


@pytest.fixture
def proxy(store):
    with s3_proxy(store) as running:
        yield running


@pytest.fixture
def origin(store, proxy, make_server):
    """A server whose database "db" has the cold table t."""
    server = make_server(config={**store.settings(), "orochi.s3_endpoint": f"http://127.0.0.1:{proxy.server_port}", KEEP: 0, BACKUP_DAYS: 0,
                                 "orochi.object_cleanup_interval": "200ms", "orochi.object_cache_mb": 0, "autovacuum": "off", "max_worker_processes": 16})
    server.create_database("db")
    server.psql("""CREATE TABLE t (id int, word text) USING columnar; SET orochi.row_store_rows = 0;
        INSERT INTO t SELECT i, md5(i::text) FROM generate_series(1, 5000) i; SELECT orochi.move_chunk_to_tier('t', 'cold')""", "db")
    return server


def drop(server, database="db"):
    """Drops the table, and gives the cleaner the chance to delete its objects."""
    server.query("DROP TABLE t", database=database)
    noticed = "SELECT bool_and(unused_at IS NOT NULL) FROM orochi_internal.object_group"
    process.wait_until(lambda: server.scalar(noticed, database=database) == "t", 60, "the cleaner notices the DROP", 0.1)
    time.sleep(SEVERAL_RUNS)


def has_chunks(store):
    return any(key.startswith("orochi/chunks/") for key in store.stored())


def wait_for_deletion(store):
    process.wait_until(lambda: not has_chunks(store), 60, "the objects are deleted", 0.2)


def set_retention(server, minutes):
    server.configure({KEEP: minutes})
    server.restart()


@pytest.mark.slow
@pytest.mark.parametrize("database", ["db", "cloned"])
def test_copy_respects_the_retention_of_the_original(origin, store, copies, database):
    """Also that of a database which did not store the objects itself."""
    staging = origin.backup("staging")
    copies.append(staging)
    drop(staging.start())
    if database == "cloned":
        origin.query("CREATE DATABASE cloned TEMPLATE db")
        drop(origin)
    set_retention(origin, 1440)
    origin.query("UPDATE orochi_internal.unused_object SET unused_at = unused_at - interval '2 days'", database="db")
    backup = origin.backup("backup")
    copies.append(backup)
    drop(origin, database)
    assert backup.start().scalar(INTACT, database=database) == "5000"
    set_retention(backup, 0)
    drop(backup, database)
    set_retention(origin, 0)
    wait_for_deletion(store)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pg_basebackup", "pg_backup_start", "standby without a slot"])
def test_backups_of_other_tools_hold_objects(origin, store, copies, kind):
    """Until the user says how long they are kept."""
    origin.configure({BACKUP_DAYS: -1})
    origin.restart()
    copy = None
    if kind == "pg_basebackup":
        copies.append(copy := origin.backup("backup"))
    elif kind == "pg_backup_start":
        origin.psql("SELECT pg_backup_start('weekly', true); SELECT pg_backup_stop(false)")
    else:
        copies.append(copy := origin.replica(config={"recovery_min_apply_delay": "3d"}))
        copy.stop()
    drop(origin)
    held = "SELECT status, hint FROM orochi.health() WHERE \"check\" = 'held objects'"
    ((status, hint),) = origin.query(held, database="db")
    assert status == "warn" and BACKUP_DAYS in hint and has_chunks(store)

    origin.configure({BACKUP_DAYS: 31})
    origin.restart()
    origin.query("UPDATE orochi_internal.unused_object SET unused_at = unused_at - interval '30 days'", database="db")
    time.sleep(SEVERAL_RUNS)
    assert origin.query(held, database="db") == [("ok", None)] and has_chunks(store)
    if kind == "pg_basebackup":
        assert copy.start().scalar(INTACT, database="db") == "5000"
        set_retention(copy, 0)
        copy.configure({BACKUP_DAYS: 0})
        drop(copy.restart())
    origin.configure({BACKUP_DAYS: 29})
    origin.reload()
    wait_for_deletion(store)


@pytest.mark.slow
def test_read_only_copy_holds_objects(origin, store, copies):
    copies.append(copy := origin.backup("drill", {"orochi.s3_read_only": "on"}))
    assert copy.start().scalar(INTACT, database="db") == "5000"
    process.wait_until(lambda: sum("/holders/" in key for key in store.stored()) == 2, 60, "the copy has a holder list", 0.2)
    drop(origin)
    assert copy.restart().scalar(INTACT, database="db") == "5000"
    drop(copy)
    wait_for_deletion(store)


@pytest.mark.slow
def test_deleted_values_remain_until_a_rewrite(origin, store):
    """As in a heap, where VACUUM frees their space without erasing them."""
    origin.psql("""CREATE TABLE heap (id int, word text); INSERT INTO heap VALUES (1, 'kept'), (2, 'secret'); DELETE FROM heap WHERE id = 2""", "db")
    origin.psql("VACUUM heap; CHECKPOINT", "db")
    assert b"secret" in (origin.data / origin.scalar("SELECT pg_relation_filepath('heap')", database="db")).read_bytes()
    before = {key for key in store.stored() if key.startswith("orochi/chunks/")}
    origin.psql("DELETE FROM t WHERE id = 2; VACUUM FULL t; SELECT orochi.move_chunk_to_tier('t', 'cold')", "db")
    process.wait_until(lambda: not before & set(store.stored()), 60, "the old objects are deleted", 0.2)


@pytest.mark.slow
def test_retained_objects_are_not_listed(origin, store, proxy):
    set_retention(origin, 1440)
    drop(origin)
    proxy.requests.clear()
    origin.query("SELECT orochi.start_workers()", database="db")
    process.wait_until(lambda: sum("orochi/holders/" in request.line for request in proxy.requests) >= 6, 60, "the cleaner runs three times")
    assert not [request.line for request in proxy.requests if "orochi/chunks/" in request.line]
    set_retention(origin, 0)
    wait_for_deletion(store)


@pytest.mark.slow
def test_objects_live_as_long_as_the_backups(origin, store):
    """The table was dropped a month ago. An unreadable status releases nothing."""
    write_status(origin, horizon=31 * DAY)
    drop(origin)
    origin.query("UPDATE orochi_internal.unused_object SET unused_at = unused_at - interval '30 days'", database="db")
    time.sleep(SEVERAL_RUNS)
    (origin.data / FILE).write_text("")
    time.sleep(SEVERAL_RUNS)
    assert has_chunks(store)
    write_status(origin, horizon=28 * DAY)
    wait_for_deletion(store)


@pytest.mark.slow
def test_objects_outlive_disabled_backups_and_a_lost_status(origin, store):
    origin.configure({"archive_command": PUSH_COMMAND})
    origin.restart()
    drop(origin)
    origin.query("UPDATE orochi_internal.unused_object SET unused_at = unused_at - interval '30 days'", database="db")
    time.sleep(SEVERAL_RUNS)
    assert has_chunks(store)
    write_status(origin, horizon=31 * DAY, disabled_until=int(time.time()) + DAY)
    origin.configure({"archive_command": "true"})
    origin.reload()
    time.sleep(SEVERAL_RUNS)
    assert has_chunks(store)
    write_status(origin, horizon=31 * DAY, disabled_until=int(time.time()) - 1)
    wait_for_deletion(store)


def test_objects_are_protected_from_the_start(origin, copies):
    """The original's cleaner has not run since the move."""
    origin.configure({KEEP: 1440, "orochi.object_cleanup_interval": "1h"})
    origin.restart()
    time.sleep(SEVERAL_RUNS)
    origin.psql("SELECT orochi.move_chunk_to_tier('t', 'warm'); SELECT orochi.move_chunk_to_tier('t', 'cold')", "db")
    copies.append(origin.backup("staging", {KEEP: 0}))
    drop(copies[0].start())
    assert origin.scalar(INTACT, database="db") == "5000"


@pytest.mark.slow
@pytest.mark.parametrize("options", ["ALLOW_CONNECTIONS false IS_TEMPLATE true", "CONNECTION LIMIT 0"])
def test_database_copy_without_a_worker(origin, store, options):
    origin.query(f"CREATE DATABASE saved TEMPLATE db {options}")
    origin.query("ALTER DATABASE saved SET default_transaction_read_only = on")
    drop(origin)
    origin.query("ALTER DATABASE saved ALLOW_CONNECTIONS true; ALTER DATABASE saved RESET ALL")
    assert origin.restart().scalar(INTACT, database="saved") == "5000"
    drop(origin, "saved")
    wait_for_deletion(store)


@pytest.mark.slow
def test_disconnected_standby(origin, store, copies):
    """It has received the DROP, but not replayed it."""
    origin.query("SELECT pg_create_physical_replication_slot('delayed', true), pg_create_physical_replication_slot('never_used')")
    standby = origin.replica(config={"primary_slot_name": "delayed", "recovery_min_apply_delay": "3d", "wal_receiver_status_interval": 1})
    copies.append(standby)
    origin.query("CREATE TABLE replay_stops_here ()")
    drop(origin)
    standby.stop()
    time.sleep(SEVERAL_RUNS)
    assert standby.start().scalar(INTACT, database="db") == "5000"
    standby.configure({"recovery_min_apply_delay": 0})
    standby.reload()
    wait_for_deletion(store)


@pytest.mark.slow
def test_damaged_download(origin, proxy):
    for tier, fraction in [("warm", 0), ("warm", 0.5), ("warm", 1), ("hot", 0.5)]:
        def flip(request, body, fraction=fraction):
            if not re.match("GET /[^/]+/orochi/chunks/", request):
                return body
            damaged = bytearray(body)
            damaged[int((len(body) - 1) * fraction)] ^= 1
            return damaged
        proxy.rewrite = flip
        statement = "ALTER TABLE t SET ACCESS METHOD heap" if tier == "hot" else "SELECT orochi.move_chunk_to_tier('t', 'warm')"
        assert perform(origin.connect("db"), statement).error[0] == "XX001"
    proxy.rewrite = lambda _request, body: body
    session = origin.connect("db")
    ok(session, "SELECT orochi.move_chunk_to_tier('t', 'warm')")
    assert ok(session, INTACT) == [("5000",)]


def empty_first_page(prefix, with_token=True):
    """MinIO's continuation tokens are keys in base64."""
    token = f"<NextContinuationToken>{base64.b64encode(prefix.encode()).decode()}</NextContinuationToken>" if with_token else ""
    page = f"<ListBucketResult><IsTruncated>true</IsTruncated>{token}</ListBucketResult>".encode()
    return lambda request, body: page if f"prefix={prefix}" in request and not re.search("continuation-token|start-after", request) else body


@pytest.mark.slow
def test_unreliable_holder_lists(origin, store, proxy, copies):
    """A copy of the server that cannot read the original's list keeps the objects."""
    (key,) = (key for key in store.stored() if "/holders/" in key)
    staging = origin.backup("staging")
    copies.append(staging)
    origin.stop()
    drop(staging.start())
    reads = itertools.count()

    def wrong_group(request, body):
        return re.sub(rb"\[.*\]", b"[%d]" % next(reads), body) if key in request else body
    for rewrite in (wrong_group, empty_first_page("orochi/holders/", with_token=False), empty_first_page("orochi/holders/", store.is_minio)):
        proxy.rewrite = rewrite
        time.sleep(SEVERAL_RUNS)
        assert has_chunks(store)
    assert "two reads of object" in staging.log_text() and "does not advance" in staging.log_text()


@pytest.mark.slow
def test_pipeline_reads_past_an_empty_page(origin, store, proxy):
    if not store.is_minio:
        pytest.skip("needs MinIO's continuation tokens")
    store.put("in/a.json", '{"id": 1}\n')
    proxy.rewrite = empty_first_page("in/")
    origin.psql("""CREATE TABLE loaded (id int);
        SELECT orochi.start_pipeline(pipeline_id) FROM orochi.create_pipeline('p', 's3', 'loaded', 'json', '{"prefix": "in/"}')""", "db")
    assert process.wait_until(lambda: origin.query("TABLE loaded", database="db"), 30, "the object is loaded", 0.1) == [("1",)]


@pytest.mark.slow
def test_objects_expire_in_an_idle_database(origin, store):
    """The retention outlasts the time after which an idle worker exits."""
    let_idle_workers_rest(origin)
    set_retention(origin, 2)
    drop(origin)
    assert has_chunks(store)
    process.wait_until(lambda: not has_chunks(store), 240, "the objects are deleted", 1)
