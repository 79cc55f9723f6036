"""Whole stripes, which rows enter in several transactions, beside sessions that change the same rows."""

import pytest

from harness import settings
from harness.actors import Actor, Cast
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about stripes"), pytest.mark.once]

ROUNDS = settings.size(3, 30)
ROWS = 20_000
WRITERS = 3
DATABASE = "compaction"
COMPACTIONS = ("SELECT orochi.compress_chunk('m_0')", "CALL orochi.columnar_compact('m_0')")
#: So few rows are moved in one transaction that each stripe takes several.
_CONFIG = {"orochi.mover_enabled": "off", "orochi.mover_batch_rows": "100", "orochi.mover_lock_target_ms": "1", "max_worker_processes": "16"}
_SAME = "(TABLE m EXCEPT ALL TABLE copy) UNION ALL (TABLE copy EXCEPT ALL TABLE m)"


class Writer(Actor):
    """Changes rows of its own in the hypertable and in the plain table in one transaction."""

    def __init__(self, server, number, seed):
        super().__init__(server, DATABASE, f"writer{number}", seed)
        self.number = number

    def turn(self):
        """One statement."""
        key = self.random.randrange(ROWS // WRITERS) * WRITERS + self.number
        change = self.random.choice((
            f"UPDATE {{}} SET v = v + 1 WHERE id = {key}", f"UPDATE {{}} SET v = v + 1 WHERE id BETWEEN {key} AND {key + 40} AND id % {WRITERS} = {self.number}",
            f"DELETE FROM {{}} WHERE id = {key}", f"INSERT INTO {{}} VALUES (1, {key}, 0) ON CONFLICT DO NOTHING",
            f"SELECT FROM {{}} WHERE id = {key} FOR UPDATE"))
        ok(self.connection, "BEGIN; " + "; ".join(change.format(table) for table in ("m", "copy")) + self.random.choice(("; COMMIT", "; COMMIT", "; ROLLBACK")))


class Reader(Actor):
    """Counts rows that nobody changes."""

    def turn(self):
        """One look."""
        assert ok(self.connection, "SELECT count(*), count(DISTINCT id) FROM m WHERE id < 0") == [("5000", "5000")]


@pytest.fixture
def server(make_server):
    """A server without a mover."""
    server = make_server(config=_CONFIG, name="compaction")
    server.create_database(DATABASE)
    return server


@pytest.fixture
def session(server):
    """A session with a hypertable of columnar chunks and a plain table of the same rows."""
    session = server.connect(DATABASE)
    ok(session, "CREATE TABLE m (time int NOT NULL, id int, v int, PRIMARY KEY (time, id)); CREATE TABLE copy (LIKE m INCLUDING ALL)")
    ok(session, "SELECT orochi.create_hypertable('m', 'time', 1000), orochi.set_chunk_access_method('m', 'columnar')")
    ok(session, "SELECT orochi.columnar_set_options('m', segment_by => 'id', stripe_row_limit => 3000)")
    ok(session, "SET orochi.row_store_rows = 1000000; SET max_parallel_maintenance_workers = 4; SET orochi.processors = 16")
    yield session
    session.close()


def fill(session, first=0):
    """Puts rows that are missing into both tables."""
    for table in ("m", "copy"):
        ok(session, f"INSERT INTO {table} SELECT 1, i, 0 FROM generate_series({first}, {ROWS}) i ON CONFLICT DO NOTHING")


def stripes(session):
    """Rows of each stripe, less those that it does not have."""
    return [int(row[0]) for row in ok(session, "SELECT rows - deleted FROM orochi.columnar_stripes('m_0')")]


@pytest.mark.slow
def test_beside_writers(server, session):
    """No row is lost, doubled or brought back while several processes fill stripes with it."""
    fill(session, -5000)
    for number in range(ROUNDS):
        seed = f"{settings.SEED}/{number}"
        cast = Cast([*(Writer(server, writer, seed) for writer in range(WRITERS)), Reader(server, DATABASE, "reader", seed)])
        with cast:
            cast.play(0.3)
            ok(session, COMPACTIONS[number % 2])
        assert all(actor.turns for actor in cast.actors), cast.summary()
        fill(session)
    assert ok(session, _SAME) == []
    ok(session, "SELECT orochi.compress_chunk('m_0')")
    assert ok(session, _SAME) == []
    assert ok(session, "SELECT * FROM orochi.columnar_check('m_0')") == []
    # Stripes may still count rows that have tombstones, so the row store is asked.
    (storage,), = ok(session, "SELECT reltoastrelid::regclass FROM pg_class WHERE oid = 'm_0'::regclass")
    assert ok(session, f"SELECT count(*) FROM {storage} WHERE chunk_id < 1000000 AND chunk_seq >= 0") == [("0",)]


def test_rows_that_are_locked_stay(server, session):
    """They are not waited for, and come with the next compaction."""
    fill(session)
    other = server.connect(DATABASE)
    ok(other, "BEGIN; SELECT FROM m WHERE id % 1000 = 7 FOR UPDATE")
    ok(session, "SET lock_timeout = '1s'; SELECT orochi.compress_chunk('m_0')")
    assert sum(stripes(session)) == ROWS + 1 - ROWS // 1000
    ok(other, "UPDATE m SET v = 1 WHERE id = 7; COMMIT")
    other.close()
    ok(session, "SELECT orochi.compress_chunk('m_0')")
    assert sum(stripes(session)) == ROWS + 1
    assert ok(session, _SAME) == [("1", "7", "1"), ("1", "7", "0")]


@pytest.mark.slow
@pytest.mark.parametrize("statement", COMPACTIONS)
def test_full_stripes_are_written_once(session, statement):
    """What was not cut short by others leaves neither small stripes nor worn ones to be written anew."""
    fill(session)
    ok(session, statement)
    written = "SELECT value::int FROM orochi.metrics() WHERE name = 'stripes_written_total'"
    assert len(stripes(session)) <= ROWS // 3000 + 2
    assert int(ok(session, written)[0][0]) <= ROWS // 3000 + 4
    ok(session, "DELETE FROM m WHERE id % 3 = 0")
    ok(session, "CALL orochi.columnar_compact('m_0')")
    assert sum(stripes(session)) == int(ok(session, "SELECT count(*) FROM m")[0][0])


@pytest.mark.slow
def test_the_index_shrinks_when_rows_have_left(server, session):
    """Unless somebody is at it: nobody waits for that. Not even where PostgreSQL would build it with workers."""
    ok(session, f"ALTER DATABASE {DATABASE} SET min_parallel_table_scan_size = 0")
    ok(session, "INSERT INTO m SELECT 1, i, 0 FROM generate_series(1, 150000) i")

    def pages():
        ok(session, "VACUUM m_0")
        return int(ok(session, "SELECT pg_relation_size(indexrelid) / 8192 FROM pg_index WHERE indrelid ="
                               " (SELECT reltoastrelid FROM pg_class WHERE relname = 'm_0')")[0][0])

    ok(session, "SELECT orochi.compress_chunk('m_0')")
    full = pages()
    assert full > 300
    other = server.connect(DATABASE, autocommit=False)
    with other.cursor() as cursor:
        cursor.execute("DECLARE c CURSOR FOR TABLE m; FETCH c")
        for statement in COMPACTIONS:
            ok(session, statement)
            assert pages() == full, statement
    other.close()
    ok(session, "BEGIN; DECLARE c CURSOR FOR TABLE m; FETCH c; SELECT orochi.compress_chunk('m_0'); COMMIT")
    assert pages() == full
    ok(session, "SELECT orochi.compress_chunk('m_0')")
    assert pages() < 10
    assert ok(session, "SELECT count(*), sum(id), count(DISTINCT id) FROM m") == [("150000", str(150_000 * 150_001 // 2), "150000")]
    assert ok(session, "SELECT count(*) FROM m WHERE time = 1 AND id BETWEEN 100 AND 199") == [("100",)]
