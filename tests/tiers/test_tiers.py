"""Chunks whose values lie in an object store: every statement beside the same table without, moves that are killed, the store away."""

import re
import signal
import threading
import time

import psycopg2
import pytest

from harness import docs, process, settings
from harness.objects import SECRET_KEY, ObjectServer
from harness.server import Server
from harness.session import ok, perform

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar chunks")]

ROWS = settings.size(10_000, 1_000_000)
ROUNDS = settings.size(2, 20)
DAYS = 4


@pytest.fixture(scope="module")
def store():
    """An object server."""
    found = ObjectServer()
    try:
        yield found.start()
    finally:
        found.destroy()


@pytest.fixture(scope="module")
def shared(installation, store):
    """A server that keeps cold chunks there, and no objects for longer than it needs them."""
    # What autovacuum reads of a cold chunk can be read again without the store.
    config = {**store.settings(), "orochi.object_keep_minutes": 0, "orochi.backup_keep_days": 0, "max_worker_processes": 16, "autovacuum": "off"}
    found = Server(installation, name="tiers", config=config)
    try:
        yield found.init().start()
    finally:
        found.destroy()


@pytest.fixture(scope="module")
def template(shared):
    """A database with the hypertables `warm` and `cold`, which have the same rows."""
    shared.create_database("template")
    session = shared.connect("template")
    for table in ("warm", "cold"):
        ok(session, f"""CREATE TABLE {table} (at timestamptz NOT NULL, id int, word text, number numeric, PRIMARY KEY (id, at));
            SELECT orochi.create_hypertable('{table}', 'at', INTERVAL '1 day');
            SELECT orochi.set_chunk_access_method('{table}', 'columnar');
            INSERT INTO {table} SELECT '2025-01-01'::timestamptz + i * interval '{DAYS} days' / {ROWS}, i, md5((i % 1000)::text), i / 7.0
                FROM generate_series(0, {ROWS - 1}) i""")
    session.close()
    return "template"


@pytest.fixture
def tiers(shared, store, template, request):
    """A session of a copy of that database, where the first chunk of `cold` is cold."""
    name = re.sub(r"\W", "_", request.node.name)[:40]
    shared.disasters()
    # A database that is dropped leaves its objects.
    store.others = set(store.stored())
    shared.query(f'CREATE DATABASE "{name}" TEMPLATE {template}')
    session = shared.connect(name)
    move(session, "cold")
    yield session
    session.close()
    shared.query(f'DROP DATABASE "{name}" WITH (FORCE)')
    assert not shared.disasters()


def chunks(session, table="cold"):
    """The chunks of a table, in the order of time."""
    return [chunk for chunk, in ok(session, f"SELECT orochi.show_chunks('{table}')")]


def fails(session, sql):
    """SQLSTATE of a statement that fails; None if it does not."""
    error = perform(session, sql).error
    return error and error[0]


def move(session, tier, number=0):
    """Moves a chunk of `cold`."""
    ok(session, f"SELECT orochi.move_chunk_to_tier('{chunks(session)[number]}', '{tier}')")


def status(session, number=0):
    """Tier, stripes, stripes in the object store of a chunk."""
    return ok(session, f"SELECT tier, stripes, cold_stripes FROM orochi.tier_status('{chunks(session)[number]}')")[0]


def compare(session, where=""):
    """Both tables give the same answers, by every way to the rows."""
    queries = ["SELECT count(*), sum(id), min(word), max(word), sum(number) FROM {}", "SELECT word, count(*), sum(number) FROM {} GROUP BY word ORDER BY word",
               "SELECT * FROM {} WHERE id IN (3, 700, 4999) ORDER BY id", "SELECT md5(string_agg(t::text, ',' ORDER BY id, at)) FROM {} t",
               "SELECT * FROM {} WHERE at < '2025-01-01 01:00+00' ORDER BY id LIMIT 7"]
    for query in queries:
        assert ok(session, query.format("cold")) == ok(session, query.format("warm")), (where, query)


def both(session, *statements):
    """Runs statements on both tables."""
    for statement in statements:
        for table in ("warm", "cold"):
            ok(session, statement.format(table))


def values(store):
    """Keys of the objects that chunks have stored since the test began."""
    return {key for key in store.stored() if key.startswith("orochi/chunks/")} - store.others


def vacuumed(session, query):
    """The result of a query after VACUUM: until then old descriptions of stripes are there, which objects belong to."""
    ok(session, "VACUUM cold")
    return ok(session, query)


def wait_for_cleaner(session, store):
    """Waits until the store has the objects that the tables of the session's database need, and no others of its own. Each stripe here has one."""
    needed = """SELECT coalesce(sum(s.cold_stripes), 0) FROM pg_class c JOIN pg_am a ON a.oid = c.relam, orochi.tier_status(c.oid::regclass) s
        WHERE a.amname = 'columnar'"""
    process.wait_until(lambda: len(values(store)) == int(vacuumed(session, needed)[0][0]), 60, "unused objects are deleted", 0.5)


@pytest.mark.slow
def test_compression_stats_include_objects(tiers):
    query = "SELECT tier, object_bytes, stored_bytes - pg_table_size(chunk), uncompressed_bytes FROM orochi.compression_stats('{}')"
    cold, warm = (ok(tiers, query.format(table))[0] for table in ("cold", "warm"))
    assert cold[0] == "cold" and int(cold[1]) == int(cold[2]) > 0
    assert int(cold[3]) == pytest.approx(int(warm[3]), rel=0.3)
    move(tiers, "frozen")
    assert ok(tiers, query.format("cold"))[0][:2] == ("frozen", cold[1])


def test_statements(tiers, shared, store):
    """Reads, writes and maintenance of a cold chunk give what they give on a warm one, and new rows join it."""
    tier, stripes, cold = status(tiers)
    assert tier == "cold" and int(cold) == int(stripes) > 0 and len(store.stored()) >= int(cold)
    assert status(tiers, 1)[0] == "warm"
    compare(tiers, "moved")
    both(tiers, "UPDATE {} SET word = 'changed' WHERE id % 100 = 3", "DELETE FROM {} WHERE id % 50 = 7",
         "INSERT INTO {} SELECT '2025-01-01 02:00+00', i, 'new', 0 FROM generate_series(-2000, -1) i",
         "INSERT INTO {} VALUES ('2025-01-01', 0, 'again', 1) ON CONFLICT (id, at) DO UPDATE SET word = excluded.word")
    compare(tiers, "changed")
    assert fails(tiers, "INSERT INTO cold VALUES ('2025-01-01', 0, 'twice', 1)") == "23505"
    both(tiers, "VACUUM {}", "ANALYZE {}", "CREATE INDEX ON {} (word)", "ALTER TABLE {} ADD COLUMN added int DEFAULT 5")
    compare(tiers, "maintained")
    assert status(tiers)[0] == "cold"
    move(tiers, "cold")
    assert status(tiers)[1] == status(tiers)[2]
    compare(tiers, "moved again")
    move(tiers, "warm")
    assert status(tiers)[::2] == ("warm", "0")
    compare(tiers, "brought back")
    moves = ok(tiers, "SELECT from_tier, to_tier FROM orochi.tier_transitions ORDER BY transition_id")
    assert moves == [("warm", "cold"), ("cold", "cold"), ("cold", "warm")]
    wait_for_cleaner(tiers, store)


def test_parallel_workers(tiers):
    """Parallel workers read cold chunks, too."""
    ok(tiers, "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0; SET parallel_leader_participation = off")
    query = "SELECT count(*), sum(length(word)), sum(id) FROM {}"
    plan = "".join(line for line, in ok(tiers, f"EXPLAIN (ANALYZE) {query.format('cold')}"))
    assert "Workers Launched: " in plan and "Workers Launched: 0" not in plan, plan
    assert ok(tiers, query.format("cold")) == ok(tiers, query.format("warm"))


@pytest.mark.slow
def test_hot_and_frozen(tiers):
    """A frozen chunk is read when somebody asks for it; to the heap and back it keeps its rows."""
    move(tiers, "frozen")
    assert status(tiers)[0] == "frozen"
    assert fails(tiers, "SELECT sum(number) FROM cold") == "55000"
    later = "SELECT count(number) FROM {} WHERE at > '2025-01-02 01:00+00'"
    assert ok(tiers, later.format("cold")) == ok(tiers, later.format("warm"))
    ok(tiers, "ANALYZE cold; SET orochi.read_frozen = on")
    compare(tiers, "frozen")
    ok(tiers, "RESET orochi.read_frozen")
    move(tiers, "hot")
    assert status(tiers)[0] == "hot"
    compare(tiers, "hot")
    move(tiers, "cold")
    compare(tiers, "cold from the heap")
    assert fails(tiers, f"SELECT orochi.move_chunk_to_tier('{chunks(tiers)[0]}', 'lukewarm')") == "22023"


def test_a_chunk_without_rows(tiers):
    """It becomes warm, and the log does not say more, however often it is moved."""
    ok(tiers, "CREATE TABLE few (at timestamptz NOT NULL); SELECT orochi.create_hypertable('few', 'at'); INSERT INTO few VALUES ('2020-01-01'); TRUNCATE few")
    for _ in range(2):
        ok(tiers, "SELECT orochi.move_chunk_to_tier(chunk, 'cold') FROM orochi.show_chunks('few') chunk")
    assert ok(tiers, "SELECT from_tier, to_tier FROM orochi.tier_transitions WHERE chunk::text LIKE '%few%'") == [("hot", "warm")]


@pytest.mark.slow
def test_rewrites(tiers, shared, store):
    """What writes a chunk anew, empties or drops it leaves no objects; what is rolled back leaves all rows."""
    ok(tiers, "BEGIN")
    move(tiers, "cold", 1)
    ok(tiers, "SAVEPOINT s")
    move(tiers, "warm")
    ok(tiers, f"TRUNCATE {chunks(tiers)[0]}")
    ok(tiers, "ROLLBACK TO s")
    compare(tiers, "savepoint")
    ok(tiers, "ROLLBACK")
    assert status(tiers)[0] == "cold" and status(tiers, 1)[0] == "warm"
    compare(tiers, "rolled back")
    both(tiers, "ALTER TABLE {} ALTER COLUMN id TYPE bigint")
    assert status(tiers)[0] == "warm"
    compare(tiers, "rewritten")
    for number, statement in enumerate(("VACUUM FULL {}", "CLUSTER {} USING {}_pkey", "TRUNCATE {}", "DROP TABLE {}")):
        move(tiers, "cold", number)
        chunk = chunks(tiers)[number]
        index = ok(tiers, f"SELECT indexrelid::regclass::text FROM pg_index WHERE indrelid = '{chunk}'::regclass AND indisprimary")[0][0]
        ok(tiers, statement.format(chunk) if "CLUSTER" not in statement else f"CLUSTER {chunk} USING {index}")
        if "TRUNCATE" in statement or "DROP" in statement:
            other = chunks(tiers, "warm")[number]
            ok(tiers, statement.format(other))
        compare(tiers, statement)
    wait_for_cleaner(tiers, store)


def test_deleted_rows(tiers, store):
    """A cold chunk that has lost all rows has no objects any more, without being read or moved."""
    both(tiers, "DELETE FROM {} WHERE at < '2025-01-02'")
    process.wait_until(lambda: int(status(tiers)[2]) == 0, 60, "the mover drops the stripes", 0.5)
    compare(tiers, "deleted")
    wait_for_cleaner(tiers, store)


@pytest.mark.slow
def test_copies(tiers, shared, store):
    """A copy of a database keeps the objects that it needs, whatever becomes of the original."""
    name, before = tiers.info.dbname, values(store)

    def told(session):
        """The key of the list in which the session's database says what it needs, once it is there."""
        keys = [f"orochi/holders/{holder:0>16}" for holder, in ok(session, "SELECT to_hex(holder) FROM orochi_internal.object_holder")]
        return keys if keys and set(keys) <= set(store.stored()) else None

    own = process.wait_until(lambda: told(tiers), 60, "the database tells what it needs", 0.2)
    tiers.close()
    shared.query(f'CREATE DATABASE copied TEMPLATE "{name}"')
    copy, original = shared.connect("copied"), shared.connect(name)
    try:
        process.wait_until(lambda: told(copy) not in (None, own), 60, "the copy tells what it needs", 0.2)
        move(original, "warm")
        process.wait_until(lambda: vacuumed(original, "SELECT count(*) FROM orochi_internal.unused_object") != [("0",)], 60, "the objects are noted", 0.5)
        time.sleep(2)
        assert values(store) == before
        compare(copy, "the original has moved")
        move(copy, "warm")
        if settings.size(False, True):
            # The copy may take a minute to see that it does not need them any more.
            process.wait_until(lambda: not values(store), 120, "nobody needs the objects", 0.3)
        compare(copy, "moved")
    finally:
        copy.close()
        original.close()
        shared.query("DROP DATABASE copied WITH (FORCE)")


def test_dump(tiers, shared):
    """pg_dump has the rows of cold chunks, and the restored table needs no object store."""
    name = tiers.info.dbname
    dump = shared.run("pg_dump", "-d", shared.dsn(name), "-t", chunks(tiers)[0], "--data-only").stdout
    assert dump.count("\n2025-01-01 ") == int(ok(tiers, f"SELECT count(*) FROM {chunks(tiers)[0]}")[0][0])


def test_killed_moves(tiers, shared, store):
    """A server that is killed while chunks move has every row, and after a while no object too many."""
    name = tiers.info.dbname
    tiers.close()

    def move_on(stop):
        while not stop.is_set():
            try:
                session = shared.connect(name)
                for number in range(DAYS - 1):
                    for tier in ("cold", "warm"):
                        move(session, tier, number)
            except psycopg2.Error:
                pass

    for number in range(ROUNDS):
        stop = threading.Event()
        mover = threading.Thread(target=move_on, args=(stop,))
        mover.start()
        time.sleep(0.5 + 0.37 * (number % 5))
        shared.crash()
        stop.set()
        mover.join()
        shared.start()
        session = shared.connect(name)
        compare(session, f"round {number}")
        wait_for_cleaner(session, store)
        session.close()


@pytest.mark.slow
@pytest.mark.deadline
def test_store_away(tiers, shared, store):
    """Without the store a cold chunk gives a clear error and health() says why, other chunks answer, and nothing is lost."""
    ok(tiers, "INSERT INTO cold VALUES ('2025-01-01', -5, 'here', 1); INSERT INTO warm VALUES ('2025-01-01', -5, 'here', 1)")
    process.send(store.process.pid, signal.SIGSTOP)
    other = shared.connect(tiers.info.dbname, options={"statement_timeout": 500})
    started = time.monotonic()
    assert fails(other, "SELECT sum(number) FROM cold") == "57014" and time.monotonic() - started < 10
    other.close()
    # It is not to answer what has been asked meanwhile.
    store.stop()
    try:
        for query in ("SELECT sum(number) FROM cold", f"SELECT orochi.move_chunk_to_tier('{chunks(tiers)[1]}', 'cold')",
                      f"SELECT orochi.move_chunk_to_tier('{chunks(tiers)[0]}', 'warm')"):
            other = shared.connect(tiers.info.dbname)
            assert fails(other, query) == "08006"
            other.close()
        later = "SELECT count(*), sum(number) FROM {} WHERE at > '2025-01-02 01:00+00'"
        assert ok(tiers, later.format("cold")) == ok(tiers, later.format("warm"))
        assert ok(tiers, "SELECT word FROM cold WHERE id = -5") == [("here",)]
        health = """SELECT status, detail FROM orochi.health() WHERE "check" = 'object store'"""

        def is_named():
            status, detail = ok(tiers, health)[0]
            return status == "fail" and "could not be reached" in detail
        process.wait_until(is_named, 10, "health() names the store", 0.3)
    finally:
        store.start()
    if store.is_minio:
        process.wait_until(lambda: ok(tiers, health)[0][0] == "ok", 10, "the store is back", 0.3)
        compare(tiers, "store back")


@pytest.mark.slow
def test_killed_worker(tiers):
    """The worker that talks to the store is in workers(), and there is another one soon after it has ended."""
    compare(tiers, "before")
    find = "SELECT pid FROM orochi.workers() WHERE kind = 'objects' AND pid IS NOT NULL"
    pid = int(ok(tiers, find)[0][0])
    ok(tiers, f"SELECT pg_terminate_backend({pid})")
    compare(tiers, "after")
    process.wait_until(lambda: ok(tiers, find) not in ([], [(str(pid),)]), 10, "another worker is there", 0.1)


@pytest.mark.slow
def test_wrong_settings(make_server, store):
    """Values that cannot be right are refused, others are named by health() and by who needs them. The secret is nowhere to be seen."""
    server = make_server(config={**store.settings(), "log_min_messages": "debug1"}, name="wrong")
    server.create_database("wrong")
    session = server.connect("wrong")
    ok(session, "CREATE TABLE t (a int) USING columnar; INSERT INTO t SELECT generate_series(1, 3000)")
    wrong = {"orochi.s3_secret_key": ("not the secret", "28000"), "orochi.s3_access_key": ("nobody", "28000"), "orochi.s3_bucket": ("no-such-bucket", "42704")}
    for name, (value, sqlstate) in wrong.items() if store.is_minio else ():
        server.configure({name: value})
        server.reload()

        process.wait_until(lambda expected=sqlstate: fails(session, "SELECT orochi.move_chunk_to_tier('t', 'cold')") == expected, 15,
                           f"{name} is found wrong", 0.5)
        server.configure(store.settings())
        server.reload()
    for name, value in {"s3_endpoint": "127.0.0.1:9000", "s3_bucket": "A", "s3_region": "a b", "s3_encryption": "rot13"}.items():
        assert fails(session, f"ALTER SYSTEM SET orochi.{name} = '{value}'") == "22023"
    assert ok(session, "SHOW orochi.s3_secret_key") == [("********",)]
    assert ok(session, "SELECT count(*) FROM pg_settings s WHERE s::text LIKE '%secret of the tests%'") == [("0",)]
    assert SECRET_KEY not in server.log_text() and "not the secret" not in server.log_text()
    session.close()


@pytest.mark.slow
def test_encryption(tiers, shared, store):
    """New objects are encrypted as the setting says."""
    before = set(store.stored())
    shared.configure({"orochi.s3_encryption": "AES256"})
    shared.reload()
    time.sleep(2.5)
    move(tiers, "cold", 1)
    new = set(store.stored()) - before
    assert new and {store.head(key).get("x-amz-server-side-encryption") for key in new} == {"AES256"}
    shared.configure({"orochi.s3_encryption": "none"})
    shared.reload()
    compare(tiers, "encrypted")


def test_rights(tiers, shared):
    """Only who has the owner's rights moves a chunk, or sees what has been moved."""
    ok(tiers, "DROP ROLE IF EXISTS tier_reader; CREATE ROLE tier_reader LOGIN; GRANT SELECT ON cold TO tier_reader")
    reader = shared.connect(tiers.info.dbname, user="tier_reader")
    try:
        assert ok(reader, "SELECT count(word) FROM cold") == ok(tiers, "SELECT count(word) FROM warm")
        assert ok(reader, "SELECT * FROM orochi.tier_transitions") == []
        chunk = chunks(tiers)[0]
        for query in (f"SELECT orochi.move_chunk_to_tier('{chunk}', 'warm')", f"SELECT * FROM orochi.tier_status('{chunk}')",
                      "SELECT orochi.set_tiering_policy('cold')", "SELECT * FROM orochi_internal.object_group"):
            assert fails(reader, query) == "42501"
        assert fails(reader, "SHOW orochi.s3_access_key") == "42501"
        # The owner need not be a superuser.
        ok(tiers, "ALTER TABLE cold OWNER TO tier_reader")
        ok(reader, f"SELECT orochi.move_chunk_to_tier('{chunk}', 'warm')")
        ok(reader, f"SELECT orochi.move_chunk_to_tier('{chunk}', 'cold')")
        assert len(ok(reader, "SELECT * FROM orochi.tier_transitions")) == 3
        compare(tiers, "another owner")
    finally:
        reader.close()
        ok(tiers, "DROP OWNED BY tier_reader; DROP ROLE tier_reader")


def test_policy(tiers):
    """A policy moves chunks by their age, by its own thresholds or by those of the settings."""
    job = ok(tiers, "SELECT orochi.set_tiering_policy('cold', cold_threshold_days => -1, initial_start => now() + interval '1 day')")[0][0]

    def tiers_after_run():
        ok(tiers, f"CALL orochi.run_job({job})")
        return [status(tiers, number)[0] for number in range(DAYS)]
    assert tiers_after_run() == ["cold", "warm", "warm", "warm"]
    age = ok(tiers, "SELECT current_date - '2025-01-04'::date")[0][0]
    assert ok(tiers, f"SELECT orochi.set_tiering_policy('cold', cold_threshold_days => {age})")[0][0] == job
    assert tiers_after_run() == ["cold", "cold", "cold", "warm"]
    ok(tiers, f"SELECT orochi.set_tiering_policy('cold'); SET orochi.cold_threshold_days = 1; SET orochi.frozen_threshold_days = {int(age) + 1}")
    assert tiers_after_run() == ["frozen", "frozen", "cold", "cold"]
    ok(tiers, "SET orochi.read_frozen = on")
    compare(tiers, "policy")
    ok(tiers, "SELECT orochi.remove_tiering_policy('cold')")
    assert fails(tiers, "SELECT orochi.set_tiering_policy('cold', warm_threshold_days => -5)") == "22023"


@pytest.mark.slow
def test_standby(make_server, store, copies):
    """A standby reads cold chunks by a worker of its own, and keeps objects until it has come so far."""
    # Nobody else is to look at the table on the primary.
    config = {**store.settings(), "orochi.object_keep_minutes": 0, "orochi.backup_keep_days": 0, "orochi.mover_enabled": "off", "autovacuum": "off"}
    primary = make_server(config=config, name="primary")
    primary.create_database("tiers")
    standby = primary.replica(config={"hot_standby_feedback": "off"})
    copies.append(standby)
    session = primary.connect("tiers")
    ok(session, "CREATE TABLE t (a int) USING columnar; INSERT INTO t SELECT generate_series(1, 5000); SELECT orochi.move_chunk_to_tier('t', 'cold')")
    primary.wait_for_replay(standby)
    query = "SELECT count(*), sum(a) FROM t"
    assert standby.query(query, database="tiers") == ok(session, query)
    standby.query("SELECT pg_wal_replay_pause()")
    before = set(store.stored())
    ok(session, "SELECT orochi.move_chunk_to_tier('t', 'warm')")
    process.wait_until(lambda: ok(session, "SELECT count(*) FROM orochi_internal.unused_object") == [("1",)], 30, "the object is noted", 0.2)
    time.sleep(2)
    assert before <= set(store.stored()) and standby.query(query, database="tiers") == ok(session, query)
    standby.query("SELECT pg_wal_replay_resume()")
    process.wait_until(lambda: not before <= set(store.stored()), 30, "the object is deleted", 0.2)
    assert standby.query(query, database="tiers") == ok(session, query)
    session.close()


def test_documentation(shared, store):
    """The examples of docs/guides/tiers.md run where there is an object store."""
    shared.create_database("docs")
    for block in docs.blocks(docs.ROOT / "docs/guides/tiers.md"):
        docs.run(shared, "docs", docs.ROOT / "docs/guides/tiers.md", block)
    shared.query("DROP DATABASE docs WITH (FORCE)")


def test_cold_chunks_follow_their_table(tiers):
    ok(tiers, "CREATE SCHEMA a; CREATE SCHEMA b; ALTER TABLE cold SET SCHEMA a; ALTER TABLE a.cold SET SCHEMA b; DROP SCHEMA a")
    assert all(name.startswith("_b_parts.") for name, in ok(tiers, "SELECT orochi.show_chunks('b.cold')"))
    assert not ok(tiers, "TABLE warm EXCEPT TABLE b.cold")
