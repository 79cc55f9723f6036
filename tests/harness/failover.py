"""Clients that record a history while machines fail."""

import contextlib
import itertools
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg2

from . import process, settings
from .history import KEYS, Operation, anomalies
from .session import connect

FAULTS = ("kill", "freeze", "partition")
_SCHEMA = f"""
    CREATE TABLE lists (key int PRIMARY KEY, items int[] DEFAULT '{{}}');
    CREATE TABLE accounts (key int PRIMARY KEY, balance bigint DEFAULT 0);
    CREATE TABLE ledger (key int) USING {settings.ACCESS_METHOD};
    SELECT orochi.create_distributed_table(name, 'key', 6) FROM unnest('{{lists,accounts,ledger}}'::regclass[]) name;
    INSERT INTO lists SELECT generate_series(0, {KEYS[-1]});
    INSERT INTO accounts SELECT key FROM lists"""


def _statement(operation):
    number, keys = operation.id, operation.keys
    if operation.kind == "append":
        return ";".join(f"UPDATE lists SET items = items || {number} WHERE key = {key}" for key in keys)
    if operation.kind == "transfer":
        updates = (f"UPDATE accounts SET balance = balance {sign} {number} WHERE key = {key};" for sign, key in zip("-+", keys, strict=True))
        return f"{''.join(updates)} INSERT INTO ledger VALUES ({number})"
    return f"SELECT to_json(items) FROM lists WHERE key = {keys[0]}" if keys else "SELECT sum(balance) FROM accounts"


class Workload:
    """A context manager, within which the clients run."""

    def __init__(self, machines, clients=8, pause=0.03):
        self.machines, self.pause = machines, pause
        self.history, self.ids, self.stopping = [], itertools.count(1), threading.Event()
        self.threads = [threading.Thread(target=self._run_client, args=(number,), daemon=True) for number in range(clients)]
        machines.primaries[0].psql(_SCHEMA)
        places = machines.query("""SELECT node, min(key) FROM generate_series(0, %s) key, orochi.shards
            WHERE table_name = 'lists'::regclass AND shard = orochi.get_shard_for_value('lists', key) GROUP BY node, shard""", (KEYS[-1],))
        assert len(places) == 6
        self.key_on = {int(node): int(key) for node, key in places}

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, failure, *_):
        self.stopping.set()
        if not failure:
            process.wait_until(lambda: not any(thread.is_alive() for thread in self.threads), 120, "the clients end")

    @contextlib.contextmanager
    def throttled(self):
        """Leaves most of the CPU to rejoining servers, and restores the full load before it ends."""
        pause, self.pause = self.pause, 0.5
        yield
        self.pause = pause
        time.sleep(1)

    def perform(self, session, kind, *keys):
        operation = Operation(kind, next(self.ids), keys, time.monotonic(), outcome="unknown")
        self.history.append(operation)
        try:
            with session.cursor() as cursor:
                cursor.execute(_statement(operation))
                operation.value = json.loads(cursor.fetchone()[0]) if cursor.description else None
            operation.outcome = "ok"
        except psycopg2.Error as error:
            operation.error = error.pgcode
            if not session.closed and error.pgcode not in (None, "08007"):
                operation.outcome = "failed"
        operation.ended = time.monotonic()
        return operation

    def _run_client(self, number):
        choices = random.Random(f"{settings.SEED} {number}")
        servers = [server for server in self.machines.servers if server.node == number % 3 + 1]
        while not self.stopping.wait(0.2):
            with contextlib.suppress(psycopg2.OperationalError), contextlib.closing(connect(self.machines.dsn(servers))) as session:
                while not session.closed and not self.stopping.wait(self.pause):
                    kind, count = choices.choice([("append", 1), ("append", 2), ("read", 1), ("read", 1), ("transfer", 2), ("sum", 0)])
                    if self.perform(session, kind, *sorted(choices.sample(KEYS, count))).error == "57P03":
                        break

    def _in_background(self, *arguments):
        self.threads.append(thread := threading.Thread(target=self.perform, args=arguments, daemon=True))
        thread.start()
        return thread

    def await_writes(self, servers):
        """Until every account has taken a write: each shard has a primary, and no transaction in doubt holds a lock."""
        left = list(KEYS)

        def write():
            with contextlib.suppress(psycopg2.Error), contextlib.closing(connect(self.machines.dsn(servers) + " options=--statement_timeout=30s")) as session:
                while left:
                    session.cursor().execute("UPDATE accounts SET balance = balance WHERE key = %s", (left[-1],))
                    left.pop()
            return not left

        process.wait_until(write, 120, "all shards take writes", 0.05)

    def fail(self, fault, node):
        """Takes the machine of a node's primary out until the others have recovered. Returns how many seconds that took."""
        victim, key = self.machines.primaries[node - 1], self.key_on[node]
        survivors = [server for server in self.machines.servers if server.machine != victim.machine]
        # These sessions stay with the old primary, and ask it for nothing that needs another node.
        writer, reader = victim.connect(), victim.connect()
        began = time.monotonic()
        with getattr(self.machines, fault)(victim.machine):
            self._in_background(writer, "append", key)
            self.await_writes(survivors)
            seconds = time.monotonic() - began
            with contextlib.closing(connect(self.machines.dsn(survivors) + " connect_timeout=60")) as session:
                self.perform(session, "append", key)
            self._in_background(reader, "read", key).join(0.2)
        return seconds

    def switch_over(self, node):
        """Returns the longest time that writing to all accounts took meanwhile: an upper bound of the pause."""
        through, marks = self.machines.primaries[node % 3], [time.monotonic()]
        with ThreadPoolExecutor() as pool:
            request = pool.submit(through.query, "SELECT orochi.switchover(%s)", (node,))
            while len(marks) == 1 or not request.done():
                self.await_writes([through])
                marks.append(time.monotonic())
        request.result()
        return max(end - start for start, end in itertools.pairwise(marks))

    def rolling_restart(self):
        """Restarts each standby, and then each primary by switching over. Returns the seconds of the switchovers."""
        times = []
        for node in (1, 2, 3):
            next(server for server in self.machines.servers if server.node == node and server not in self.machines.primaries).stop()
            self.machines.settle()
            times.append(self.switch_over(node))
            self.machines.settle()
        return times

    def anomalies(self):
        """After the clients have ended."""
        def column(sql):
            return {int(key): json.loads(value) for key, value in self.machines.query(sql)}

        for server in self.machines.primaries:
            process.wait_until(lambda server=server: not server.query("TABLE pg_prepared_xacts"), 120, "no transaction is in doubt", 0.2)
        lists, balances = column("SELECT key, to_json(items) FROM lists"), column("TABLE accounts")
        assert set(lists) == set(balances) == set(KEYS)
        return list(anomalies(self.history, lists, balances, [int(key) for key, in self.machines.query("TABLE ledger")]))
