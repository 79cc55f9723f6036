"""Servers killed with signal 9 while chunks are made, compressed and dropped: no row is lost, nothing is left over, and jobs go on."""

import pytest

from harness import process, settings
from harness.actors import Actor, Cast
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about hypertables")

ROUNDS = settings.size(3, 50)
SECONDS = settings.size(3, 5)
WRITERS = 4
#: Length of a chunk, and from where on behind the newest rows chunks are compressed and dropped.
LENGTH, COMPRESSED, KEPT = 10, 100, 400
#: What may happen to a statement about a chunk that others use, or that is gone.
_EXCUSED = {"55P03", "40P01", "42P01", "42809", "57P01"}
DATABASE = "crash"


class Clock:
    """Where the writers are."""

    def __init__(self):
        self.now = 0
        #: Rows before this time may have been dropped.
        self.dropped = 0


class Writer(Actor):
    """Inserts rows, some of which need a new chunk; remembers which it was told are stored, and which may be."""

    def __init__(self, server, clock, number, seed):
        super().__init__(server, DATABASE, f"writer{number}", seed)
        self.clock = clock
        self.stored, self.tried = set(), set()

    def turn(self):
        """One row."""
        self.clock.now += 1
        row = (self.clock.now // 4 + self.random.randrange(-20, 20), self.random.getrandbits(60))
        self.tried.add(row)
        with self.connection.cursor() as cursor:
            cursor.execute("INSERT INTO m VALUES (%s, %s)", row)
        self.stored.add(row)


class Keeper(Actor):
    """Does something to chunks that are old enough."""

    def __init__(self, server, clock, name, seed):
        super().__init__(server, DATABASE, name, seed)
        self.clock = clock

    def prepare(self):
        ok(self.connection, "SET lock_timeout = '2s'")

    def do(self, sql):
        """A statement that may come too late."""
        outcome = perform(self.connection, sql)
        assert outcome.error is None or outcome.error[0] in _EXCUSED, f"{sql}: {outcome}"


class Compressor(Keeper):
    """Compresses chunks, and puts some back on the heap."""

    def turn(self):
        """One chunk."""
        name = self.random.choice(("compress_chunk", "compress_chunk", "decompress_chunk"))
        limit = self.clock.now // 4 - self.random.randrange(COMPRESSED, KEPT)
        self.do(f"SELECT orochi.{name}(c) FROM (SELECT c FROM orochi.show_chunks('m', older_than => {limit}) c ORDER BY c DESC LIMIT 1) newest")


class Dropper(Keeper):
    """Drops the oldest chunks."""

    def turn(self):
        """All that are old enough."""
        self.clock.dropped = max(self.clock.dropped, self.clock.now // 4 - KEPT)
        self.do(f"SELECT orochi.drop_chunks('m', older_than => {self.clock.dropped})")
        self.pause(0.2)


def check(session, clock, writers):
    """Every row that was stored is there once, also by index, and no table, label or index belongs to nothing."""
    stored, tried = (set().union(*(getattr(writer, name) for writer in writers)) for name in ("stored", "tried"))
    for way in ("SET enable_indexscan = off; SET enable_bitmapscan = off", "RESET enable_indexscan; SET enable_seqscan = off; SET enable_indexonlyscan = off"):
        ok(session, way)
        found = [tuple(map(int, row)) for row in ok(session, f"SELECT time, id FROM m WHERE time >= {clock.dropped}")]
        assert len(found) == len(set(found)), way
        lost = {row for row in stored if row[0] >= clock.dropped} - set(found)
        assert not lost and set(found) <= tried, f"{way}: {len(lost)} rows are lost, such as {sorted(lost)[:5]}"
    ok(session, "RESET ALL")
    assert ok(session, """SELECT relname FROM pg_class WHERE relnamespace::regnamespace::text IN ('public', '_public_parts') AND relkind = 'r' AND NOT relispartition
        AND relname LIKE 'm%'""") == []
    assert ok(session, "SELECT objoid FROM pg_seclabel WHERE classoid = 'pg_class'::regclass AND NOT EXISTS (SELECT FROM pg_class WHERE oid = objoid)") == []
    assert ok(session, "SELECT relname FROM pg_class WHERE relrewrite <> 0") == []


def runs(session):
    """How often the job has run."""
    return int(ok(session, "SELECT count(*) FROM runs")[0][0])


@pytest.mark.once
@pytest.mark.slow(unless="short")
@pytest.mark.parametrize("rounds", [1, ROUNDS], ids=["short", "long"])
def test_crash_rounds(make_server, rounds):
    """Writers, compression, retention and a job, all of which are killed and go on."""
    server = make_server(config={"max_worker_processes": "16", "checkpoint_timeout": "30s", "orochi.mover_naptime_ms": "100",
                                 "orochi.mover_batch_rows": "64"}, name="crash")
    server.create_database(DATABASE)
    session = server.connect(DATABASE)
    ok(session, "CREATE TABLE m (time int NOT NULL, id bigint, PRIMARY KEY (time, id))")
    ok(session, f"SELECT orochi.create_hypertable('m', 'time', {LENGTH})")
    ok(session, "CREATE TABLE runs (at timestamptz)")
    ok(session, "CREATE PROCEDURE note(int, jsonb) LANGUAGE sql AS 'INSERT INTO runs VALUES (clock_timestamp()); SELECT pg_sleep(0.3)'")
    job, = ok(session, "SELECT orochi.add_job('note', INTERVAL '1 second')")[0]
    clock, writers = Clock(), []
    for number in range(rounds):
        ok(session, f"SELECT orochi.set_chunk_access_method('m', {('NULL', chr(39) + 'columnar' + chr(39))[number % 2]})")
        session.close()
        seed = f"{settings.SEED}/{number}"
        writers += [Writer(server, clock, writer, seed) for writer in range(WRITERS)]
        cast = Cast([*writers[-WRITERS:], Compressor(server, clock, "compressor", seed), Dropper(server, clock, "dropper", seed)])
        with cast:
            cast.play(SECONDS)
            server.crash()
            server.start()
            cast.play(SECONDS / 4)
        print(f"round {number}: {cast.summary()}")
        session = server.connect(DATABASE)
        check(session, clock, writers)
        before = runs(session)
        process.wait_until(lambda known=session, past=before: runs(known) > past, 30, "the job goes on", 0.1)
    process.wait_until(lambda: ok(session, "SELECT count(*) FROM orochi.job_runs WHERE status IN ('starting', 'running')") in ([("0",)], [("1",)]),
                       30, "runs that were killed have ended", 0.1)
    assert ok(session, f"SELECT count(*) > 0 FROM orochi.job_runs WHERE job_id = {job} AND status = 'succeeded'") == [("t",)]
    session.close()
