"""Load and checks for shard moves."""

import itertools
import random
import threading
import time
from contextlib import closing

import psycopg2

from . import process
from .session import ok

LEDGER = """CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL DEFAULT 0, filler text);
    CREATE TABLE entries (account int NOT NULL, token bigint, amount int);
    SELECT orochi.create_distributed_table('accounts', 'id', {shards}), orochi.create_distributed_table('entries', 'account', {shards});
    ALTER TABLE entries ADD FOREIGN KEY (account) REFERENCES accounts"""
#: The same tables before they are distributed. Entries also reference a reference table, and use a sequence.
LOCAL_LEDGER = """CREATE TABLE currencies (id int PRIMARY KEY); INSERT INTO currencies VALUES (1); SELECT orochi.create_reference_table('currencies');
    CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL DEFAULT 0, filler text);
    CREATE TABLE entries (account int REFERENCES accounts, token bigint, amount int, currency int DEFAULT 1 REFERENCES currencies,
        id bigserial, PRIMARY KEY (account, id));
    INSERT INTO accounts SELECT i, 0, md5(i::text) FROM generate_series(1, {accounts}) i;
    INSERT INTO entries SELECT i, -((i + 1) / 2), 0 FROM generate_series(1, {accounts}) i"""
LEFTOVERS = """SELECT 'trigger' FROM pg_trigger WHERE tgfoid = 'orochi_internal.log_shard_change'::regproc
    UNION ALL SELECT 'log' WHERE pg_relation_size('orochi_internal.shard_change') > 0
    UNION ALL SELECT relname FROM pg_class WHERE relname ~ '_shard_[0-9]' AND NOT relispartition
    UNION ALL SELECT gid FROM pg_prepared_xacts
    UNION ALL SELECT state FROM orochi.shard_moves() WHERE finished_at IS NULL"""
_TOKENS = itertools.count(1)


def settle(servers):
    """Waits until all moves have ended, and have left nothing behind."""
    process.wait_until(lambda: not any(server.query(LEFTOVERS) for server in servers), 90, "the moves end and clean up", 0.1)


def placement(server, table, shard):
    return int(server.scalar("SELECT node FROM orochi.shards WHERE table_name = %s::regclass AND shard = %s", (table, shard)))


class Transfers:
    """Sessions that transfer between the accounts of LEDGER while the context is open. Every other one uses cached plans."""

    def __init__(self, servers, accounts, writers, read=True):
        self.accounts, self.read = accounts, read
        self.errors, self.wrong, self.acknowledged, self.slowest = [], [], set(), 0.0
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(servers[number % len(servers)], number)) for number in range(writers)]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _run(self, server, number):
        chance = random.Random(number)
        update = "EXECUTE book (%s, %s)" if number % 2 else "UPDATE accounts SET balance = balance + %s WHERE id = %s"
        while not self._stop.is_set():
            try:
                with closing(server.connect()) as session, session.cursor() as cursor:
                    cursor.execute("SET plan_cache_mode = force_generic_plan")
                    cursor.execute("PREPARE book (int, int) AS UPDATE accounts SET balance = balance + $1 WHERE id = $2")
                    while not self._stop.is_set():
                        self._transfer(cursor, update, sorted(chance.sample(range(1, self.accounts + 1), 2)))
            except psycopg2.Error as error:
                self.errors.append(f"{error.pgcode} {error}")
                self._stop.wait(0.2)

    def _transfer(self, cursor, update, pair):
        token, start = next(_TOKENS), time.monotonic()
        cursor.execute("BEGIN")
        for amount, account in zip((-1, 1), pair, strict=True):
            cursor.execute(update, (amount, account))
            cursor.execute("INSERT INTO entries VALUES (%s, %s, %s)", (account, token, amount))
        cursor.execute("COMMIT")
        self.acknowledged.add(token)
        self.slowest = max(self.slowest, time.monotonic() - start)
        if self.read:
            cursor.execute("SELECT count(*), sum(balance) FROM accounts")
            self.wrong += [row for row in cursor.fetchall() if row != (str(self.accounts), "0")]
            self._stop.wait(0.02)

    def verify(self, server):
        """Every acknowledged transfer is there once, and the balances match the entries."""
        assert not self.wrong
        with closing(server.connect()) as session:
            counts = {int(token): count for token, count in ok(session, "SELECT token, count(*) FROM entries GROUP BY token")}
            assert self.acknowledged <= counts.keys() and set(counts.values()) == {"2"}
            assert ok(session, """SELECT count(*), count(*) FILTER (WHERE balance <> coalesce(sum, 0))
                FROM accounts LEFT JOIN (SELECT account AS id, sum(amount) FROM entries GROUP BY 1) e USING (id)""") == [(str(self.accounts), "0")]
