"""A publisher's life, as its cluster grows, crashes and shrinks under concurrent writes. A consumer has to stay equal to it."""

import contextlib
import random
import threading

import psycopg2

from . import moves, process, settings
from .cluster import Cluster
from .consumers import COLUMNS, CONFIG, TIMEOUT, VIA_ROOT
from .objects import ObjectServer

ROWS = settings.size(600, 20_000)
_DISTRIBUTE = "SELECT orochi.create_distributed_table('{0}', 'id', 4)"
_HYPERTABLE = "SELECT orochi.create_hypertable('{0}', 'at', 2)"
#: The access method and the conversion of each table.
TABLES = {
    "stripes": ("columnar", ""),
    "chunks": ("heap", _HYPERTABLE),
    "sharded": ("heap", _DISTRIBUTE),
    "sharded_stripes": ("columnar", _DISTRIBUTE),
    "sharded_chunks": ("heap", f"{_DISTRIBUTE}; {_HYPERTABLE}"),
    "copied": ("columnar", "SELECT orochi.create_reference_table('{0}')"),
    "single": ("heap", "SELECT orochi.create_distributed_table('{0}', NULL)"),
}
_WRITES = [
    "INSERT INTO {t} VALUES ({id}, {at}, 0, 'new') ON CONFLICT (id, at) DO UPDATE SET v = {t}.v + 1",
    "INSERT INTO {t} SELECT i, {at}, 0, NULL FROM generate_series({id}, {id} + 5) i ON CONFLICT DO NOTHING",
    "UPDATE {t} SET v = v + 1 WHERE id BETWEEN {id} AND {id} + 4",
    "UPDATE {t} SET at = {at} WHERE id = {id}",
    "UPDATE {t} SET id = id + 1 WHERE id = {id}",
    "DELETE FROM {t} WHERE id = {id}",
    "BEGIN; UPDATE {t} SET body = md5(v::text) WHERE id = {id}; SAVEPOINT s; DELETE FROM {t} WHERE id < 9; ROLLBACK TO s; COMMIT",
]


@contextlib.contextmanager
def writing(server, tables):
    """Changes a few keys again and again, so that order matters. Conflicts and crashes are ignored."""
    stop, committed = threading.Event(), []

    def write(chance):
        while not stop.wait(0.1):
            with contextlib.suppress(psycopg2.OperationalError), contextlib.closing(server.connect()) as session, session.cursor() as cursor:
                while not stop.wait(0.05):
                    with contextlib.suppress(psycopg2.IntegrityError):
                        cursor.execute(chance.choice(_WRITES).format(t=chance.choice(list(tables)), id=chance.randrange(40), at=chance.randrange(8)))
                        committed.append(True)

    def pause():
        goal = len(committed) + 30
        process.wait_until(lambda: len(committed) > goal, TIMEOUT, "more writes")

    threads = [threading.Thread(target=write, args=(random.Random(f"{settings.SEED} {number}"),)) for number in range(2)]
    for thread in threads:
        thread.start()
    try:
        yield pause
        pause()
        assert all(thread.is_alive() for thread in threads)
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def _retry(server, statement):
    """Maintenance can lose a deadlock against the writers, or meet a node that has just restarted."""
    def succeeds():
        with contextlib.suppress(psycopg2.errors.TransactionRollback, psycopg2.errors.DeadlockDetected, psycopg2.errors.ConnectionFailure):
            return [server.query(statement)]
    process.wait_until(succeeds, TIMEOUT, statement, 0.5)


def _change_storage(servers, chance):
    _retry(servers[0], "CALL orochi.columnar_compact('stripes')")
    for server, table in [(servers[0], "chunks"), *((server, "sharded_chunks") for server in servers)]:
        chunks = [chunk for (chunk,) in server.query(f"SELECT orochi.show_local_chunks('{table}')")]
        chance.shuffle(chunks)
        for chunk, call in zip(chunks, ["compress_chunk('{}')", "move_chunk_to_tier('{}', 'cold')", "decompress_chunk('{}')"], strict=False):
            _retry(server, f"SELECT orochi.{call.format(chunk)}")


def run(installation, consumer):
    with contextlib.ExitStack() as stack:
        store = ObjectServer()
        stack.callback(store.destroy)
        cluster = Cluster(installation, 3, {**CONFIG, **store.start().settings(), "orochi.row_store_rows": 50, "orochi.consumer_timeout": "60s"})
        stack.callback(cluster.destroy)
        for server in cluster.servers:
            server.init().start().query("CREATE EXTENSION orochi")
        try:
            _live(cluster.servers, consumer, random.Random(settings.SEED))
        finally:
            print(*(server.log_tail(2000) for server in cluster.servers), sep="\n\n")
        assert not cluster.disasters()


def _live(servers, consumer, chance):
    first, second, third = servers
    fill = f"INSERT INTO {{}} SELECT i, i % 4, 0, md5(i::text) FROM generate_series(1, {ROWS}) i ON CONFLICT DO NOTHING"
    first.query(f"CREATE PUBLICATION p FOR ALL TABLES {VIA_ROOT}")
    first.query("SELECT orochi.add_node('127.0.0.1', %s)", (second.port,))
    for table, (method, conversion) in TABLES.items():
        first.query(f"CREATE TABLE {table} {COLUMNS} USING {method}; {conversion.format(table)}")
        first.query(fill.format(table))
    _change_storage([first, second], chance)
    with writing(first, TABLES):
        consumer.follow(first, second)
        first.query("SELECT orochi.add_node('127.0.0.1', %s)", (third.port,))
        consumer.follow(third)
        first.query("SELECT orochi.rebalance_shards('by_shard_count')")
    consumer.verify(first, *TABLES)
    for number in range(settings.size(2, 6)):
        with writing(first, TABLES) as pause:
            _change_storage(servers, chance)
            for table, shard in [("single", 0), ("sharded", chance.randrange(4))]:
                pause()
                target = moves.placement(first, table, shard) % 3 + 1
                first.query("SELECT orochi.move_shard(%s, %s, %s, wait => %s)", (table, shard, target, table == "single"))
            threading.Event().wait(chance.uniform(0, 3))
            servers[number % 3].crash()
            servers[number % 3].start()
            moves.settle(servers)
            table = chance.choice(list(TABLES))
            _retry(first, f"TRUNCATE {table}; {fill.format(table)}")
        consumer.verify(first, *TABLES)
    assert first.query("SELECT DISTINCT state, error FROM orochi.shard_moves()") == [("done", None)]
    shared = [table for table in TABLES if table not in ("stripes", "chunks")]
    with writing(second, shared):
        second.psql("SET orochi.ignore_local_objects = on;\nSELECT orochi.drain_node(1);\nSELECT orochi.remove_node(1)")
    second.query("UPDATE copied SET v = v + 1 WHERE id < 100")
    consumer.verify(second, *shared)
