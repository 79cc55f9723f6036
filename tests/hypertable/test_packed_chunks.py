"""When the indexes of chunks are packed, and how much space that saves."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process, settings
from harness.cold import cold_tier
from harness.packed import create_metrics, is_packed, total_size
from harness.session import ok, perform, vacuum
from harness.shards import CONFIG, Nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="compressed chunks are columnar")

DUPLICATE = "INSERT INTO m VALUES (1, '2025-01-06 12:00:01+00', 0)"


@pytest.fixture
def db(server, database):
    with closing(server.connect(database)) as session:
        yield session


def test_index_format(db):
    chunk = create_metrics(db, "m", 2)
    assert perform(db, "SELECT orochi.columnar_set_index_format('m', 'sparse')").error[0] == "22023"
    ok(db, f"SELECT orochi.columnar_set_index_format('m', 'dense'); SELECT orochi.compress_chunk('{chunk}')")
    assert ok(db, "SELECT orochi.columnar_options('m')") == [("index_format=dense",)] and not is_packed(db, "m")
    ok(db, f"SELECT orochi.columnar_set_index_format('m', NULL); REINDEX TABLE {chunk}")
    assert is_packed(db, "m") and perform(db, DUPLICATE).error[:2] == ("23505", "m_pkey")
    ok(db, f"SELECT orochi.decompress_chunk('{chunk}')")
    assert perform(db, DUPLICATE).error[0] == "23505"


@pytest.mark.slow
def test_policy_packs_columnar_chunks_once(db):
    chunk = create_metrics(db, "m", 3, "columnar")
    ok(db, f"SELECT orochi.compress_chunk('{chunk}')")
    # A worker would not see these uncommitted changes.
    for change in ("INSERT INTO m SELECT -item, at, value FROM m", f"GRANT SELECT ON {chunk} TO PUBLIC"):
        ok(db, f"{change}; SELECT orochi.compress_chunk('{chunk}', recompress => true)")
    assert not is_packed(db, "m")
    job = ok(db, "SELECT orochi.add_compression_policy('m', interval '1 day', initial_start => now() + interval '1 day')")[0][0]
    files = []
    for _ in range(2):
        ok(db, f"CALL orochi.run_job({job})")
        files.append(ok(db, f"SELECT pg_relation_filenode(indexrelid) FROM pg_index WHERE indrelid = '{chunk}'::regclass ORDER BY 1"))
    assert is_packed(db, "m") and files[0] == files[1]
    assert ok(db, "SET enable_seqscan = off; SELECT count(*) FROM m WHERE item IN (-3, 3)") == [("2880",)]


@pytest.mark.slow
def test_policy_waits_for_readers_or_fails(db, server, database):
    chunk = create_metrics(db, "m", 3, "columnar")
    job = ok(db, "SELECT orochi.add_compression_policy('m', interval '1 day', initial_start => now() + interval '1 day')")[0][0]
    reader = server.connect(database)
    ok(reader, "BEGIN; SELECT FROM m LIMIT 1")
    assert perform(db, f"CALL orochi.run_job({job})").error[0] == "55P03"
    assert "could not pack the indexes" in str(perform(db, f"SELECT orochi.compress_chunk('{chunk}', recompress => true)").notices)
    ok(db, f"SELECT orochi.alter_job({job}, next_start => now())")
    process.wait_until(lambda: "in use by other sessions" in str(ok(db, "SELECT detail FROM orochi.health() WHERE status <> 'ok'")), 60, "health() warns")
    assert not is_packed(db, "m")

    with ThreadPoolExecutor() as pool:
        run = pool.submit(ok, db, f"CALL orochi.run_job({job})")
        waiting = f"SELECT FROM pg_locks WHERE relation = '{chunk}'::regclass AND mode = 'AccessExclusiveLock' AND NOT granted"
        process.wait_until(lambda: ok(reader, waiting), 30, "the policy queues", interval=0.01)
        ok(reader, "COMMIT")
        run.result()
    assert is_packed(db, "m")
    reader.close()


def test_policy_waits_for_index_locks_or_fails(db, server, database):
    """A reader that commits can release the chunk's lock before those of its indexes."""
    chunk = create_metrics(db, "m", 3, "columnar")
    job = ok(db, "SELECT orochi.add_compression_policy('m', interval '1 day', initial_start => now() + interval '1 day')")[0][0]
    indexes = ok(db, f"SELECT indexrelid::regclass FROM pg_index WHERE indrelid = '{chunk}'::regclass")
    with closing(server.connect(database)) as holder:
        ok(holder, "BEGIN")
        # This locks only the index.
        for index, in indexes:
            ok(holder, f"COMMENT ON INDEX {index} IS 'in use'")
        outcome = perform(db, f"CALL orochi.run_job({job})")
        assert outcome.error and outcome.error[0] == "55P03"
    ok(db, f"CALL orochi.run_job({job})")
    assert is_packed(db, "m")


def test_packing_skips_a_chunk_that_its_transaction_has_read(db):
    chunk = create_metrics(db, "m", 3, "columnar")
    compress = f"SELECT orochi.compress_chunk('{chunk}', recompress => true)"
    ok(db, "SET enable_seqscan = off; BEGIN; DECLARE c CURSOR FOR SELECT item FROM m WHERE item = 2 ORDER BY at; MOVE 1 c")
    ok(db, compress)
    assert ok(db, "FETCH ALL c") == [("2",)] * 1439
    ok(db, "COMMIT")
    assert not is_packed(db, "m")
    ok(db, compress)
    assert is_packed(db, "m")


@pytest.mark.slow
def test_policy_packs_a_chunk_that_went_cold_while_in_use(installation):
    with cold_tier(installation) as tier:
        db = tier.session
        chunk = create_metrics(db, "m", 3, "columnar")
        with closing(tier.server.connect(db.info.dbname)) as reader:
            ok(reader, "BEGIN; SELECT FROM m LIMIT 1")
            ok(db, f"SELECT orochi.move_chunk_to_tier('{chunk}', 'cold')")
        assert not is_packed(db, "m")
        job = ok(db, "SELECT orochi.add_compression_policy('m', interval '1 day', initial_start => now() + interval '1 day')")[0][0]
        ok(db, f"CALL orochi.run_job({job})")
        assert is_packed(db, "m") and tier.sqlstate(DUPLICATE) == "23505"


@pytest.mark.slow
def test_cold_chunk_frees_its_space_after_an_early_vacuum(installation):
    with cold_tier(installation) as tier:
        db = tier.session
        ok(db, "CREATE TABLE spans (n int NOT NULL, name text); SELECT orochi.create_hypertable('spans', 'n', 1000000)")
        ok(db, "INSERT INTO spans SELECT i, md5('a' || i) || md5('b' || i) FROM generate_series(1, 100000) i")
        ok(db, "SELECT orochi.move_chunk_to_tier('spans_0', 'cold')")
        ok(db, "VACUUM spans")
        process.wait_until(lambda: tier.value("SELECT local_bytes < cold_bytes / 10 FROM orochi.tier_status('spans')") == "t", 60, "the file shrinks")


@pytest.mark.slow
def test_size_with_two_unique_keys(db):
    ok(db, """CREATE TABLE m (id bigserial, device int, at timestamptz, value float8, PRIMARY KEY (id, at), UNIQUE (device, at));
        SELECT orochi.create_hypertable('m', 'at', interval '1 day')""")
    ok(db, """INSERT INTO m (device, at, value) SELECT d, timestamptz '2025-01-06 UTC' + m * interval '1 min', round((d + random())::numeric, 1)
        FROM generate_series(0, 1439) m, generate_series(1, 100) d ORDER BY m, d""")
    chunk = ok(db, "SELECT orochi.show_chunks('m')")[0][0]
    heap = total_size(db, chunk)
    ok(db, f"SELECT orochi.compress_chunk('{chunk}')")
    ok(db, "INSERT INTO m VALUES (1, 1, '2025-01-06 UTC', 0) ON CONFLICT (device, at) DO UPDATE SET value = -1")
    print("size relative to the heap", total_size(db, chunk) / heap)
    assert total_size(db, chunk) <= 0.08 * heap and ok(db, "SELECT id FROM m WHERE value = -1") == [("1",)]


@pytest.mark.slow
def test_ordered_scans_upserts_and_merges(db):
    create_metrics(db, "m", 1)
    ok(db, "INSERT INTO m SELECT item, at + d * interval '24 h', value FROM m, generate_series(1, 39) d; CREATE TABLE h (LIKE m INCLUDING ALL)")
    ok(db, "INSERT INTO h TABLE m; SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m') c; ANALYZE m; SET enable_seqscan = off")
    newest = "SELECT * FROM {} WHERE item = 1 ORDER BY at DESC LIMIT 100"
    upsert = "INSERT INTO {} VALUES (1, '2025-01-06 12:00:01+00', 0) ON CONFLICT (item, at) DO UPDATE SET value = 5 RETURNING *"
    assert "OrderedChunkScan" in str(ok(db, f"EXPLAIN {newest.format('m')}"))
    for step in ("SELECT", "CALL orochi.merge_chunks('m', older_than => interval '1 day', chunk_time_interval => interval '20 days')"):
        ok(db, step)
        for statement in (newest, upsert):
            assert ok(db, statement.format("m")) == ok(db, statement.format("h"))
        assert is_packed(db, "m") and int(ok(db, "SELECT max(pg_indexes_size(c)) FROM orochi.show_chunks('m') c")[0][0]) <= 8 * 8192


@pytest.mark.slow
def test_dump_and_restore(db, server, database, make_server):
    ok(db, f"SELECT orochi.compress_chunk('{create_metrics(db, 'm', 3)}')")
    target = make_server(name="restored")
    target.psql(server.run("pg_dump", "-d", server.dsn(database)).stdout)
    with closing(target.connect()) as session:
        assert is_packed(session, "m") and perform(session, DUPLICATE).error[0] == "23505"


@pytest.mark.slow
def test_indexes_are_dense_during_a_rolling_upgrade(make_server):
    server = make_server(config=CONFIG, name="upgrading")
    with closing(server.connect()) as session:
        ok(session, "CREATE EXTENSION orochi")
        chunk = create_metrics(session, "m", 3)
    nodes = Nodes([server], cluster_version=2)
    with closing(server.connect()) as session:
        ok(session, f"SELECT orochi.compress_chunk('{chunk}')")
        assert perform(session, "SELECT orochi.columnar_set_index_format('m', 'packed')").error[0] == "55000" and not is_packed(session, "m")
        nodes.cluster_version = 3
        nodes.publish()
        ok(session, f"SELECT orochi.compress_chunk('{chunk}', recompress => true)")
        assert is_packed(session, "m")


@pytest.mark.slow
def test_sizes(installation):
    with cold_tier(installation) as tier:
        db = tier.session
        chunk = create_metrics(db, "m", 300)
        ok(db, f"REINDEX TABLE {chunk}")
        heap = total_size(db, chunk)
        assert tier.value("SELECT orochi.total_compression_ratio('m')") == "1"
        ok(db, f"SELECT orochi.compress_chunk('{chunk}')")
        print("warm", total_size(db, chunk) / heap)
        assert total_size(db, chunk) <= 0.08 * heap
        assert float(tier.value("SELECT orochi.total_compression_ratio('m')")) == pytest.approx(heap / total_size(db, chunk), rel=0.1)
        ok(db, f"SELECT orochi.move_chunk_to_tier('{chunk}', 'cold')")
        vacuum(db, chunk)
        # The mover would also move the metadata into the freed pages.
        ok(db, f"SELECT orochi.compress_chunk('{chunk}')")
        vacuum(db, chunk)
        print("cold", total_size(db, chunk) / heap)
        assert total_size(db, chunk) <= 0.02 * heap
        assert tier.sqlstate(DUPLICATE) == "23505"
        ok(db, f"SELECT orochi.move_chunk_to_tier('{create_metrics(db, 'late', 3, 'columnar')}', 'cold')")
        assert is_packed(db, "late")
