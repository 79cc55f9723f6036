"""A workload that remembers its acknowledged commits, and an audit that finds any that are lost or partial.

Each transaction is a batch. It has a row in the heap `batches`, from which the contents of all other tables follow.
"""

import contextlib
import itertools
import random
import threading
import time
from collections import Counter

import psycopg2

from . import process, settings

WRITERS = 3
ACCOUNTS = 40
#: Batches above the row store's limit become stripes at once. The mover converts the others.
SIZES = (2, 5, 20, 60, 300)
SETTINGS = {"orochi.row_store_rows": "100", "orochi.mover_naptime_ms": "500"}
ENTRY_TABLES = ("heap_entries", "columnar_entries", "readings")
DISTRIBUTION_KEYS = {"batches": "id", "accounts": "id", **dict.fromkeys(ENTRY_TABLES, "n")}
TABLES = """CREATE TABLE batches (id int PRIMARY KEY, size int, payer int, payee int, trims int);
    CREATE TABLE accounts (id int PRIMARY KEY, balance int) USING columnar;
    CREATE TABLE heap_entries (batch int, n int, at timestamptz NOT NULL, digest text, PRIMARY KEY (batch, n, at));
    CREATE TABLE columnar_entries (LIKE heap_entries INCLUDING ALL) USING columnar;
    CREATE TABLE readings (LIKE heap_entries INCLUDING ALL)"""
INSERT = """INSERT INTO {table} SELECT %(id)s, n, timestamptz '2025-01-01 00:00Z' + n %% 2 * interval '1 day', md5(%(id)s || '/' || n)
    FROM generate_series(1, %(size)s) n"""
COLUMNAR_TABLES = "SELECT class.oid::regclass FROM pg_class class JOIN pg_am ON pg_am.oid = relam WHERE amname = 'columnar' AND relkind = 'r'"
COMPRESS = "SELECT orochi.compress_chunk(chunk, recompress => true) FROM orochi.show_chunks('readings') chunk"
MAINTENANCE = (COMPRESS, "CHECKPOINT", "VACUUM columnar_entries, accounts")
#: Lost connections, transaction rollbacks, shutdowns and lock timeouts.
EXPECTED_ERRORS = ("08", "40", "57", "55P03")


class LostCommits(AssertionError):
    pass


def rows(session, sql, parameters=None):
    with session.cursor() as cursor:
        cursor.execute(sql, parameters)
        return cursor.fetchall() if cursor.description is not None else []


def is_expected(error):
    return error.pgcode is None or error.pgcode.startswith(EXPECTED_ERRORS)


def write_batch(session, batch):
    """Also deletes the first entry of the batch `trims`."""
    rows(session, "BEGIN")
    rows(session, "INSERT INTO batches VALUES (%(id)s, %(size)s, %(payer)s, %(payee)s, %(trims)s)", batch)
    for table in ENTRY_TABLES:
        rows(session, INSERT.format(table=table), batch)
        rows(session, f"DELETE FROM {table} WHERE batch = %(trims)s AND n = 1", batch)
    for account, change in sorted([(batch["payer"], -1), (batch["payee"], 1)]):
        rows(session, "UPDATE accounts SET balance = balance + %s WHERE id = %s", (change, account))
    rows(session, "COMMIT")


class Ledger:
    """`connect` takes the index of one of the `nodes`, and returns a session in autocommit mode on its current primary."""

    def __init__(self, connect, nodes=1):
        self.connect = connect
        self.nodes = nodes
        self.acknowledged = []
        self.ids = itertools.count(1)
        self.threads = itertools.count()
        self.surprises = []

    def session(self, node=0):
        return contextlib.closing(self.connect(node))

    def create(self):
        with self.session() as session:
            rows(session, TABLES)
            for table, key in DISTRIBUTION_KEYS.items() if self.nodes > 1 else ():
                rows(session, "SELECT orochi.create_distributed_table(%s, %s, %s)", (table, key, self.nodes))
            rows(session, "SELECT orochi.create_hypertable('readings', 'at', INTERVAL '1 day')")
            rows(session, f"INSERT INTO accounts SELECT generate_series(1, {ACCOUNTS}), 0")
            write_batch(session, {"id": 0, "size": max(SIZES), "payer": 1, "payee": 2, "trims": -1})
        self.acknowledged.append(0)
        for node in range(self.nodes):
            with self.session(node) as session:
                assert rows(session, COMPRESS), f"node {node + 1} has no chunk"

    def _repeat(self, stop, number, step, pause):
        """Runs a step until told to stop, and reconnects to any node after an error."""
        chance = random.Random(f"{settings.SEED}/{number}")
        while not stop.is_set():
            try:
                with self.session(chance.randrange(self.nodes)) as session:
                    while not stop.wait(pause):
                        step(session, chance)
            except psycopg2.Error as error:
                if not is_expected(error):
                    self.surprises.append(error)
                stop.wait(0.5)

    def _write(self, session, chance):
        payer, payee = chance.sample(range(1, ACCOUNTS + 1), 2)
        batch = {"id": next(self.ids), "size": chance.choice(SIZES), "payer": payer, "payee": payee, "trims": chance.choice(self.acknowledged)}
        write_batch(session, batch)
        self.acknowledged.append(batch["id"])

    def _maintain(self, session, chance):
        rows(session, chance.choice(MAINTENANCE))

    @contextlib.contextmanager
    def running(self, maintenance=True):
        stop = threading.Event()
        tasks = [(self._write, 0.02)] * WRITERS
        if maintenance:
            tasks.append((self._maintain, 1))
        threads = [threading.Thread(target=self._repeat, args=(stop, next(self.threads), *task), daemon=True) for task in tasks]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            deadline = time.monotonic() + 120
            for thread in threads:
                thread.join(deadline - time.monotonic())
        assert not any(thread.is_alive() for thread in threads), "a client hangs"
        assert not self.surprises

    def await_commits(self, count):
        goal = len(self.acknowledged) + count
        process.wait_until(lambda: self.surprises or len(self.acknowledged) >= goal, 240, f"{count} commits are acknowledged")
        assert not self.surprises

    def has_mover_run(self):
        """Only the mover creates a stripe of columnar_entries with rows of several batches."""
        merged = f"""SELECT FROM ({COLUMNAR_TABLES}) tables (name), orochi.columnar_stripes(name)
            WHERE name::text LIKE '%columnar_entries%' AND rows > {max(SIZES)}"""
        with self.session() as session:
            return bool(rows(session, merged))

    def audit(self):
        """Call it while nothing writes. Raises LostCommits, or another AssertionError for partial commits and corruption."""
        with self.session() as session:
            batches = rows(session, "SELECT id, size, payer, payee, trims FROM batches")
            if lost := set(self.acknowledged) - {batch[0] for batch in batches}:
                raise LostCommits(f"{len(lost)} of {len(self.acknowledged)} acknowledged commits are lost: {sorted(lost)}")
            _check_contents(session, batches)
        for node in range(self.nodes):
            with self.session(node) as session:
                tables = rows(session, COLUMNAR_TABLES)
                assert len(tables) >= 4, "two tables and two chunks are columnar"
                for (table,) in tables:
                    assert rows(session, "SELECT * FROM orochi.columnar_check(%s)", (table,)) == [], f"{table} on node {node + 1}"


def _check_contents(session, batches):
    trimmed = {trims for *_, trims in batches}
    entries = {}
    balances = Counter()
    for number, size, payer, payee, _ in batches:
        remaining = range(2 if number in trimmed else 1, size + 1)
        entries[number] = (len(remaining), sum(remaining), True)
        balances[payer] -= 1
        balances[payee] += 1
    assert rows(session, "SELECT id, balance FROM accounts ORDER BY id") == [(number, balances[number]) for number in range(1, ACCOUNTS + 1)]
    for table in ENTRY_TABLES:
        summary = f"SELECT batch, count(*), sum(n), bool_and(digest = md5(batch || '/' || n)) FROM {table}"
        found = {row[0]: row[1:] for row in rows(session, f"{summary} GROUP BY batch")}
        assert found == entries, table
        rows(session, "SET enable_seqscan = off; SET orochi.enable_columnar_scan = off")
        found = {row[0]: row[1:] for row in rows(session, f"{summary} WHERE batch >= 0 GROUP BY batch")}
        assert found == entries, f"the index of {table}"
        rows(session, "RESET enable_seqscan; RESET orochi.enable_columnar_scan")
