"""Reads on three nodes while multi-node commits overlap without a gap."""

import time
from collections import Counter
from contextlib import contextmanager

import psycopg2

from .. import distance, process, settings
from ..actors import Actor, Cast
from ..cluster import Cluster

WRITERS = 12
DISTANT_NODE = 3
_ACCOUNTS = 8
_SCHEMA = """
    CREATE TABLE transfers (account int, id bigint, PRIMARY KEY (id, account));
    CREATE TABLE shops AS SELECT generate_series(1, 100) AS id;
    SELECT orochi.create_distributed_table('transfers', 'account', 3), orochi.create_distributed_table('shops', 'id', 3)"""
_INSERT = f"INSERT INTO transfers SELECT generate_series(1, {_ACCOUNTS}), %s"


class _Writer(Actor):
    def turn(self):
        self.connection.cursor().execute(_INSERT, (self.random.getrandbits(63),))
        # Otherwise group commit would align the writers, and leave gaps.
        self.pause(self.random.uniform(0, 0.03))


class Reader(Actor):
    """Repeats a query that must return true. Keeps the latency of each attempt, and counts errors by message."""

    def __init__(self, server, name, sql):
        super().__init__(server, "postgres", name, settings.SEED)
        self.sql, self.seconds, self.errors = sql, [], Counter()

    def turn(self):
        cursor, began = self.connection.cursor(), time.monotonic()
        try:
            cursor.execute(self.sql)
            if cursor.fetchall() != [("t",)]:
                self.errors["wrong result"] += 1
        except psycopg2.Error as error:
            self.errors[f"{error.pgcode} {error.diag.message_primary}"] += 1
        self.seconds.append(time.monotonic() - began)
        self.pause(self.random.uniform(0, 0.04))


@contextmanager
def distant_cluster(installation, distance_ms=0, flush_ms=0):
    """Both delays apply to DISTANT_NODE."""
    with Cluster(installation, config={"max_connections": "150"}, network=distance.Network()) as cluster:
        cluster.start().query(_SCHEMA)
        cluster.query(_INSERT, (0,))
        cluster.network.set_distance(DISTANT_NODE, distance_ms)
        cluster.servers[DISTANT_NODE - 1].configure(distance.slow_flushes(flush_ms))
        cluster.servers[DISTANT_NODE - 1].reload()
        yield cluster


@contextmanager
def writing(cluster):
    """Each commit writes to all nodes, and all nodes coordinate."""
    with Cast(_Writer(cluster.servers[number % 3], "postgres", f"writer{number}", settings.SEED) for number in range(WRITERS)) as cast:
        process.wait_until(lambda: cast.check() or all(writer.turns > 2 for writer in cast.actors), 120, "all writers commit")
        yield cast.actors
    assert not any(writer.retries for writer in cast.actors), f"writes failed: {cast.summary()}"


def multi_node_readers(cluster):
    """They use node 1, as the point readers do."""
    return [Reader(cluster.servers[0], "written_table", f"SELECT count(*) % {_ACCOUNTS} = 0 FROM transfers WHERE id < {2 ** 60}"),
            Reader(cluster.servers[0], "other_table", "SELECT count(*) = 100 FROM shops")]


def point_readers(cluster):
    """One for each node's shard of the written table."""
    accounts = cluster.query(f"""SELECT min(account) FROM generate_series(1, {_ACCOUNTS}) account, orochi.shards
        WHERE table_name = 'transfers'::regclass AND shard = orochi.get_shard_for_value('transfers', account) GROUP BY node ORDER BY node""")
    return [Reader(cluster.servers[0], f"point_{place}", f"SELECT true FROM transfers WHERE account = {account} AND id = 0")
            for place, (account,) in zip(("local", "near", "distant"), accounts, strict=True)]
