"""Old chunks: compressed and dropped beside old snapshots, in the transaction that made them, by strangers, and by calls as other extensions have them."""

import io
import itertools
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest

from harness import process, settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="compressed chunks are columnar")


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database with a hypertable m, which has three chunks of three rows."""
    session = server.connect(database)
    ok(session, "SET timezone = 'UTC'; CREATE TABLE m (at timestamptz NOT NULL, v int)")
    ok(session, "SELECT orochi.create_hypertable('m', 'at', INTERVAL '1 day')")
    ok(session, "INSERT INTO m SELECT timestamptz '2024-01-01 00:00+00' + day * INTERVAL '1 day', i FROM generate_series(0, 2) day, generate_series(1, 3) i")
    yield session
    session.close()


@pytest.fixture(name="other")
def another_connection(server, database, db):
    """A second session in the same database."""
    del db
    session = server.connect(database)
    yield session
    session.close()


CHUNK = "m_20240101"
REWRITES = {
    "compress": [f"SELECT orochi.compress_chunk('{CHUNK}')"],
    "decompress": [f"SELECT orochi.decompress_chunk('{CHUNK}')"],
    "columnar by hand": [f"ALTER TABLE {CHUNK} SET ACCESS METHOD columnar"],
    "heap by hand": [f"ALTER TABLE {CHUNK} SET ACCESS METHOD heap"],
    "a column of a columnar chunk": ["ALTER TABLE m ALTER COLUMN v TYPE bigint"],
    "columnar without rows": [f"DELETE FROM {CHUNK}", f"SELECT orochi.compress_chunk('{CHUNK}')"],
    "heap without rows": [f"DELETE FROM {CHUNK}", f"SELECT orochi.decompress_chunk('{CHUNK}')"],
    "back and forth": [f"SELECT orochi.compress_chunk('{CHUNK}')", f"SELECT orochi.decompress_chunk('{CHUNK}')"],
}
READS = ("SELECT count(*) FROM m", f"SELECT count(*) FROM {CHUNK}", "SELECT count(*) FROM m WHERE at < '2024-01-02 00:00+00'", f"COPY {CHUNK} TO STDOUT",
         f"WITH w AS (SELECT * FROM {CHUNK}) SELECT count(*) FROM w", f"UPDATE {CHUNK} SET v = 0", "DELETE FROM m")


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("how", REWRITES)
def test_old_snapshots_miss_no_row(db, other, how):
    """Who took a snapshot before a chunk was stored anew gets every row of it, or an error that says to try again."""
    starts_columnar = how in ("decompress", "heap by hand", "heap without rows", "a column of a columnar chunk")
    for read, prepared in itertools.product(READS, (False, True)):
        if prepared and not read.startswith("SELECT"):
            continue
        ok(db, f"SELECT orochi.{'compress' if starts_columnar else 'decompress'}_chunk('{CHUNK}')")
        ok(db, f"DELETE FROM {CHUNK}; INSERT INTO m SELECT '2024-01-01', i FROM generate_series(1, 3) i")
        if prepared:
            ok(other, f"PREPARE q AS {read}; EXECUTE q")
        ok(other, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 'the snapshot is taken'")
        for statement in REWRITES[how]:
            ok(db, statement)
        if read.startswith("COPY"):
            rows = io.StringIO()
            try:
                with other.cursor() as cursor:
                    cursor.copy_expert(read, rows)
                found = len(rows.getvalue().splitlines())
            except psycopg2.Error as error:
                found = error.pgcode
            assert found in (3, "40001"), read
        else:
            result = perform(other, "EXECUTE q" if prepared else read)
            expected = {"9", "UPDATE 3", "DELETE 9", "3", "40001"}
            found = result.error[0] if result.error else result.rows[0][0] if result.rows else result.status
            assert found in expected - ({"3"} if read == READS[0] else set()), read
        ok(other, "ROLLBACK; DEALLOCATE ALL")
        # Later ones see everything, whatever the isolation.
        left = "6" if "without rows" in how else "9"
        ok(other, "BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert ok(other, "SELECT count(*) FROM m") == [(left,)]
        ok(other, "COMMIT")


@pytest.mark.slow
@pytest.mark.parametrize("call", ["compress", "decompress"])
def test_old_snapshots_of_a_standby(make_server, copies, call):
    """They, too, get every row or an error."""
    primary = make_server(name="primary")
    primary.create_database("standby")
    standby = primary.replica(config={"hot_standby_feedback": "off", "max_standby_streaming_delay": "0"})
    copies.append(standby)
    db = primary.connect("standby")
    ok(db, "CREATE TABLE m (at timestamptz NOT NULL, v int); SELECT orochi.create_hypertable('m', 'at')")
    ok(db, "INSERT INTO m SELECT '2024-01-01', i FROM generate_series(1, 9) i")
    if call == "decompress":
        ok(db, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m') c")
    primary.wait_for_replay(standby)
    old = standby.connect("standby")
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    ok(db, f"SELECT orochi.{call}_chunk(c) FROM orochi.show_chunks('m') c")
    primary.wait_for_replay(standby)
    try:
        with old.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM m")
            assert cursor.fetchall() == [("9",)]
    except psycopg2.Error as error:
        # The session may be ended before it can be told why.
        assert error.pgcode in ("40001", None), error
    new = standby.connect("standby")
    assert ok(new, "SELECT count(*) FROM m") == [("9",)]
    for session in (db, old, new):
        session.close()


def test_own_snapshot_after_a_rewrite(db):
    """The transaction that has stored a chunk anew goes on to see its rows."""
    ok(db, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM m")
    for call in ("compress", "decompress", "compress"):
        ok(db, f"SELECT orochi.{call}_chunk(c) FROM orochi.show_chunks('m') c")
        assert ok(db, "SELECT count(*) FROM m") == [("9",)]
    ok(db, "COMMIT")


def test_a_rolled_back_rewrite(db, other):
    """What did not happen does not change what others see."""
    ok(other, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    ok(db, f"BEGIN; SELECT orochi.compress_chunk('{CHUNK}'); ROLLBACK")
    assert ok(other, "SELECT count(*) FROM m") == [("9",)]
    ok(other, "COMMIT")


def test_old_snapshots_and_other_chunks(db, other):
    """Whoever does not read the chunk that was stored anew is not concerned."""
    ok(db, f"SELECT orochi.compress_chunk('{CHUNK}')")
    ok(other, "PREPARE q (timestamptz) AS SELECT count(*) FROM m WHERE at >= $1; SET plan_cache_mode = force_generic_plan")
    ok(other, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    ok(db, f"SELECT orochi.decompress_chunk('{CHUNK}')")
    assert ok(other, "SELECT count(*) FROM m WHERE at >= '2024-01-02 00:00+00'") == [("6",)]
    assert ok(other, "EXECUTE q ('2024-01-03 00:00+00')") == [("3",)]
    ok(other, "INSERT INTO m VALUES ('2024-01-01', 4)")
    assert perform(other, "EXECUTE q ('2024-01-01 00:00+00')").error[0] == "40001"
    ok(other, "ROLLBACK")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_compression_in_the_transaction_that_made_the_chunk(db, other, method):
    """Migrations create, fill and compress in one transaction; also twice, and after other changes of the chunk."""
    ok(db, "BEGIN; CREATE TABLE n (at timestamptz NOT NULL, v int); SELECT orochi.create_hypertable('n', 'at', INTERVAL '1 day')")
    ok(db, f"SELECT orochi.set_chunk_access_method('n', '{method}'); SELECT orochi.columnar_set_options('n', order_by => 'v')")
    ok(db, "INSERT INTO n SELECT '2025-01-02', -i FROM generate_series(1, 3000) i; INSERT INTO n SELECT '2025-01-03', 1")
    for _ in range(3):
        assert len(ok(db, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('n') c")) == 2
        assert ok(db, "SELECT count(*), sum(v), count(DISTINCT v) FROM n") == [("3001", str(1 - 3000 * 3001 // 2), "3001")]
    ok(db, "COMMIT")
    assert ok(other, "SELECT count(*) FROM n") == [("3001",)]
    for change in ("ALTER TABLE n ADD COLUMN w int DEFAULT 7", "ALTER TABLE n ALTER COLUMN v TYPE bigint", "CREATE INDEX ON n (v)",
                   "ALTER TABLE n DROP COLUMN w", "TRUNCATE n", "ALTER TABLE n_20250102 RENAME TO renamed", "LOCK TABLE n IN ACCESS EXCLUSIVE MODE",
                   "DELETE FROM n WHERE v < -10"):
        ok(db, f"BEGIN; {change}; SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('n') c")
        count = ok(db, "SELECT count(*) FROM n")
        ok(db, "INSERT INTO n VALUES ('2025-01-02 01:00+00', 5); COMMIT")
        assert int(ok(other, "SELECT count(*) FROM n")[0][0]) == int(count[0][0]) + 1, change


@pytest.fixture(name="mixed")
def hypertable_with_odd_partitions(db):
    """The hypertable m with a foreign table, whose server nobody can reach, and a partitioned one among its chunks."""
    ok(db, "CREATE FOREIGN DATA WRAPPER nothing; CREATE SERVER far FOREIGN DATA WRAPPER nothing")
    ok(db, "CREATE FOREIGN TABLE m_far PARTITION OF m FOR VALUES FROM ('2020-01-01') TO ('2021-01-01') SERVER far")
    ok(db, "CREATE TABLE m_parts PARTITION OF m FOR VALUES FROM ('2021-01-01') TO ('2022-01-01') PARTITION BY HASH (v)")
    ok(db, "CREATE TABLE m_part0 PARTITION OF m_parts FOR VALUES WITH (MODULUS 2, REMAINDER 0)")
    ok(db, "CREATE TABLE m_part1 PARTITION OF m_parts FOR VALUES WITH (MODULUS 2, REMAINDER 1)")
    ok(db, "INSERT INTO m SELECT '2021-05-01', i FROM generate_series(1, 10) i")
    return db


def test_partitions_that_are_no_ordinary_tables(mixed):
    """Functions that go through all chunks get past a foreign table, and do with a partitioned one what they do with its partitions."""
    assert len(ok(mixed, "SELECT orochi.show_chunks('m')")) == 5
    count = "SELECT count(*) FROM m WHERE at >= '2021-01-01'"
    methods = "SELECT count(*) FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE relkind = 'r' AND relname ~ '^m_' AND amname = '{}'"
    for call, method in (("compress", "columnar"), ("compress", "columnar"), ("decompress", "heap")):
        assert len(ok(mixed, f"SELECT orochi.{call}_chunk(c) FROM orochi.show_chunks('m') c")) == 5
        assert ok(mixed, methods.format(method)) == [("5",)]
        assert ok(mixed, count) == [("19",)]
    assert ok(mixed, "SELECT orochi.drop_chunks('m', older_than => timestamptz '2024-01-02')") == [("public.m_parts",), (f"_public_parts.{CHUNK}",)]
    assert ok(mixed, count) == [("6",)]
    # The foreign table stays where it is.
    assert ok(mixed, "SELECT orochi.show_chunks('m', older_than => timestamptz '2022-01-01')") == [("m_far",)]
    assert ok(mixed, "SELECT orochi.drop_chunks('m', older_than => timestamptz '2022-01-01')") == []


def test_rights_come_before_locks(db, other):
    """Who does not own a table is told at once, and does not make others wait."""
    ok(db, "CREATE ROLE chunk_stranger")
    try:
        ok(db, "GRANT USAGE ON SCHEMA orochi TO chunk_stranger; BEGIN; SELECT count(*) FROM m; LOCK TABLE m IN ROW EXCLUSIVE MODE")
        ok(other, "SET lock_timeout = '2s'; SET ROLE chunk_stranger")
        for call in ("drop_chunks('m', older_than => now())", f"compress_chunk('{CHUNK}')", f"decompress_chunk('{CHUNK}')",
                     "set_chunk_time_interval('m', INTERVAL '1 day')", "set_chunk_access_method('m', 'heap')"):
            assert perform(other, f"SELECT orochi.{call}").error[0] == "42501", call
        ok(db, "COMMIT; BEGIN; LOCK TABLE m")
        assert perform(other, "SELECT orochi.drop_chunks('m', older_than => now())").error[0] == "42501"
        ok(db, "COMMIT")
    finally:
        ok(other, "RESET ROLE")
        ok(db, "DROP OWNED BY chunk_stranger; DROP ROLE chunk_stranger")


@pytest.mark.parametrize("order", [1, -1], ids=["compression first", "grant first"])
def test_rights_beside_compression(db, other, server, order):
    """Both change what the catalog says of a chunk: the second waits for the first, and both count."""
    first, second = (f"SELECT orochi.compress_chunk('{CHUNK}')", "GRANT SELECT ON m TO PUBLIC")[::order]
    ok(db, f"BEGIN; {first}")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(ok, other, second)
        try:
            process.wait_until(lambda: server.query("SELECT 1 FROM pg_locks WHERE NOT granted"), 30, "the second statement waits")
        finally:
            ok(db, "COMMIT")
        waiting.result()
    found = ok(db, f"SELECT access_method, has_table_privilege('public', chunk, 'SELECT') FROM orochi.chunks WHERE chunk = '{CHUNK}'::regclass")
    assert found == [("columnar", "t")]


def test_ages_that_make_no_sense(db):
    """No row is older than the future; and what turns out to be NULL does not mean everything."""
    ages = ["INTERVAL '-7 days'", "'-7 days'", "'7 days ago'", "INTERVAL '1 month -40 days'"]
    if int(ok(db, "SHOW server_version_num")[0][0]) >= 170000:
        ages += ["INTERVAL 'infinity'", "INTERVAL '-infinity'"]
    limits = ("older_than", "newer_than", "created_before", "created_after")
    for age, limit, call in itertools.product(ages, limits, ("show_chunks", "drop_chunks")):
        assert perform(db, f"SELECT orochi.{call}('m', {limit} => {age})").error[0] == "22023", (call, limit, age)
    for arguments in ("", ", NULL", ", older_than => NULL::timestamptz", ", older_than => (SELECT max(at) FROM m WHERE false), newer_than => '2000-01-01'"):
        assert perform(db, f"SELECT orochi.drop_chunks('m'{arguments})").error[0] == "22023", arguments
    assert len(ok(db, "SELECT orochi.show_chunks('m', older_than => NULL::interval)")) == 3
    # A time may be any, for it says what is meant.
    assert ok(db, "SELECT orochi.drop_chunks('m', older_than => timestamptz '-infinity')") == []
    assert len(ok(db, "SELECT orochi.show_chunks('m', older_than => timestamptz '3000-01-01')")) == 3
    assert len(ok(db, "SELECT orochi.show_chunks('m', older_than => INTERVAL '0')")) == 3


def test_lengths_that_make_no_sense(db):
    """Chunks are longer than nothing."""
    for length in ("INTERVAL '0'", "INTERVAL '-1 day'", "0::bigint", "-1", "INTERVAL '1 month 1 day'"):
        assert perform(db, f"SELECT orochi.set_chunk_time_interval('m', {length})").error[0] == "22023", length


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("call, found", [
    ("show_chunks('m')", 3),
    ("show_chunks(relation => 'm')", 3),
    ("show_chunks(hypertable => 'm')", 3),
    ("show_chunks(relation => 'm', older_than => '2024-01-02')", 1),
    ("show_chunks(hypertable => 'm', newer_than => '2024-01-02')", 2),
    ("show_chunks('m', older_than => '3 months')", 3),
    ("show_chunks('m', '3 months'::text)", 3),
    ("show_chunks('m', older_than => DATE '2024-01-03', newer_than => DATE '2024-01-02')", 1),
    ("show_chunks('m', 'P3M')", 3),
    ("show_chunks('m', newer_than => 'yesterday')", 0),
    ("show_chunks('m', created_before => '1 hour')", 0),
    ("show_chunks('m', created_after => '1 hour')", 3),
    ("show_chunks(NULL)", 0),
    ("drop_chunks('m', INTERVAL '3 months')", 3),
    ("drop_chunks(relation => 'm', older_than => '2024-01-02')", 1),
    ("drop_chunks(hypertable => 'm', older_than => '2024-01-02', verbose => true)", 1),
    ("drop_chunks('m', older_than => now() - INTERVAL '3 months', newer_than => now() - INTERVAL '100 years')", 3),
    (f"compress_chunk(uncompressed_chunk => '{CHUNK}', if_not_compressed => true)", 1),
    (f"compress_chunk(chunk => '{CHUNK}')", 1),
    (f"compress_chunk('{CHUNK}', recompress => true)", 1),
    (f"decompress_chunk(uncompressed_chunk => '{CHUNK}', if_compressed => true)", 1),
    (f"decompress_chunk(chunk => '{CHUNK}', if_compressed => true)", 1),
    ("set_chunk_time_interval('m', INTERVAL '24 hours')", 1),
    ("set_chunk_time_interval(hypertable => 'm', chunk_time_interval => 86400000000)", 1),
])
def test_calls_as_others_write_them(db, call, found):
    """By position and by name, also by those of version 0.1.0, and with literals that have no type."""
    assert len(ok(db, f"SELECT * FROM orochi.{call}")) == found


def test_definitions_of_the_first_version(db):
    """A database that was not updated calls the library with fewer arguments."""
    limits = ", ".join(f'{name} "any" DEFAULT NULL' for name in ("older_than", "newer_than", "created_before", "created_after"))
    for name, arguments, result in (("show_chunks", f"hypertable regclass, {limits}", "SETOF regclass"),
                                    ("drop_chunks", f"hypertable regclass, {limits}", "SETOF text"),
                                    ("compress_chunk", "chunk regclass, if_not_compressed bool DEFAULT true", "regclass STRICT"),
                                    ("decompress_chunk", "chunk regclass, if_compressed bool DEFAULT true", "regclass STRICT")):
        ok(db, f"CREATE FUNCTION {name}({arguments}) RETURNS {result} LANGUAGE c AS '$libdir/orochi', '{name}_wrapper'")
    assert ok(db, "SELECT public.show_chunks(hypertable => 'm', older_than => DATE '2024-01-02')") == [(CHUNK,)]
    for call in ("compress_chunk(chunk => {})", "compress_chunk({}, true)", "decompress_chunk({})"):
        assert ok(db, f"SELECT public.{call.format(repr(CHUNK))}") == [(CHUNK,)]
    assert ok(db, "SELECT public.drop_chunks('m', newer_than => timestamptz '2024-01-03 00:00+00')") == [("_public_parts.m_20240103",)]
