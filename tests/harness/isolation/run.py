"""Runs workloads concurrently through all coordinators, and records their histories.

The workloads take turns, two at a time. With all at once, clients would wait longer for the CPU than for the network, and miss the races.
"""

import itertools
import random
import threading
import time
from collections import Counter
from contextlib import closing, suppress

import psycopg2

from .. import process, settings
from .client import Client
from .history import COMMITTED, LEVELS, READ_COMMITTED, SERIALIZABLE, Transaction

#: No session waits for a connection, and autovacuum removes row versions while snapshots are in use.
CONFIG = {"max_connections": "300", "max_prepared_transactions": "150", "autovacuum_naptime": "10s", "jit": "off"}
_SHARDS = 3
_TIMEOUT = 120
_TURN_SECONDS = 0.5


class Run:
    """A context manager, within which the clients run. `dsns` lead to the nodes in order; a single one is a plain server."""

    def __init__(self, dsns, workloads, pause=0):
        self.dsns, self.workloads, self.is_cluster = dsns, workloads, len(dsns) > 1
        #: The mean seconds between a client's transactions.
        self.pause = pause
        self.histories = {workload: [] for workload in workloads}
        #: Times and descriptions of what the nemeses did.
        self.events = []
        self.started_at, self._origin, self.seconds = time.time(), time.monotonic(), None
        self._commits, self._lock, self._ids, self._crashes = Counter(), threading.Lock(), itertools.count(1), []
        self._stopping, self._focus = threading.Event(), None
        self._schedules = [[workload for workload in workloads if workload.is_major == is_major] for is_major in (True, False)]
        self._threads = [threading.Thread(target=self._run_client, args=(workload, number), daemon=True)
                         for workload in workloads for number in range(workload.clients)]
        for workload in workloads:
            self._create_tables(workload)

    def __enter__(self):
        self.started_at, self._origin = time.time(), time.monotonic()
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, failure, *_):
        try:
            if not failure:
                # The verdict reports what is still missing.
                with suppress(TimeoutError):
                    process.wait_until(self._focus_on_starved, _TIMEOUT / 2, "every workload commits at every level")
        finally:
            self._stopping.set()
        self.seconds = self.clock()
        if not failure:
            process.wait_until(lambda: not any(thread.is_alive() for thread in self._threads), _TIMEOUT, "the clients end")
            self._raise_crash()
            for node in range(1, len(self.dsns) + 1):
                process.wait_until(lambda node=node: not self.query("TABLE pg_prepared_xacts", node), _TIMEOUT, "no transaction is in doubt")

    def clock(self):
        return time.monotonic() - self._origin

    def log(self, event):
        self.events.append((self.clock(), event))

    def query(self, sql, node=1):
        with closing(psycopg2.connect(self.dsns[node - 1], connect_timeout=60)) as connection, connection.cursor() as cursor:
            connection.autocommit = True
            cursor.execute(sql)
            return cursor.fetchall() if cursor.description else None

    def commits(self):
        with self._lock:
            return self._commits.total()

    def reset_progress(self):
        with self._lock:
            self._commits.clear()

    def await_commits(self, total):
        while (before := self.commits()) < total:
            self._raise_crash()
            time.sleep(0.05)
            process.wait_until(lambda before=before: self.commits() > before, _TIMEOUT, "a transaction commits")

    def starved(self):
        """Each (workload, level, is_read_only) without a commit."""
        kinds = [(workload, level, is_read_only) for workload in self.workloads for level in LEVELS for is_read_only in {False, bool(workload.readers)}]
        return [kind for kind in kinds if not self._commits[kind]]

    def _focus_on_starved(self):
        """Runs only one missing kind. Even on one server, READ COMMITTED writers of a hot row can starve those at higher levels."""
        self._focus = next(iter(self.starved()), None)
        return not self._focus

    def _raise_crash(self):
        if self._crashes:
            raise self._crashes[0]

    def _create_tables(self, workload):
        conversions = [f"SELECT orochi.create_distributed_table('{table}', '{column}', {_SHARDS})" if column else
                       f"SELECT orochi.create_reference_table('{table}')" for table, column in workload.distribution.items()]
        self.query(";".join([workload.tables(), *(conversions if self.is_cluster else ()), workload.setup()]))

    def _run_client(self, workload, number):
        choices, node = random.Random(f"{settings.SEED} {workload.name} {number}"), number % len(self.dsns) + 1
        try:
            while not self._stopping.wait(choices.uniform(0, 0.5)):
                with suppress(psycopg2.Error), closing(Client(self.dsns[node - 1], node, choices, self.clock)) as client:
                    while not client.connection.closed and not self._stopping.is_set():
                        if workload not in self._active():
                            time.sleep(_TURN_SECONDS - self.clock() % _TURN_SECONDS)
                            continue
                        self._run_action(workload, client)
                        if self.pause:
                            time.sleep(choices.uniform(0, 2 * self.pause))
        except Exception as error:
            self._crashes.append(error)

    def _active(self):
        turn = int(self.clock() / _TURN_SECONDS)
        return focus[:1] if (focus := self._focus) else [schedule[turn % len(schedule)] for schedule in self._schedules]

    def _choose_level(self, workload, choices, is_read_only):
        """Multi-node SERIALIZABLE writers conflict even on unrelated rows, so only one workload at a time has them."""
        if focus := self._focus:
            return focus[1]
        active = self._active()
        if workload is active[int(2 * self.clock() / _TURN_SECONDS) % len(active)] and choices.random() < 0.4:
            return SERIALIZABLE
        return choices.choices(LEVELS, (6, 3, 1 if is_read_only else 0))[0]

    def _run_action(self, workload, client):
        weights = workload.writers | workload.readers
        if (focus := self._focus) and focus[0] is workload:
            weights = workload.readers if focus[2] else workload.writers
        action, = client.random.choices(list(weights), weights.values())
        level = READ_COMMITTED if action in workload.read_committed_only else self._choose_level(workload, client.random, action in workload.readers)
        for _ in range(workload.bursts.get(action, 1) if level == READ_COMMITTED else 1):
            if not client.connection.closed:
                self._run_transaction(workload, client, action, level)

    def _run_transaction(self, workload, client, action, level):
        is_read_only = action in workload.readers
        with workload.admit(action) as is_admitted:
            if not is_admitted:
                return
            transaction = Transaction(next(self._ids), level, client.name, self.clock(), action=action, is_read_only=is_read_only)
            self.histories[workload].append(transaction)
            client.run(transaction, getattr(workload, action))
        if transaction.outcome == COMMITTED:
            with self._lock:
                self._commits[workload, level, is_read_only] += 1
        elif not transaction.error[0].startswith(("40", "23")):
            # A node is probably down, and needs the CPU to recover.
            self._stopping.wait(0.3)
