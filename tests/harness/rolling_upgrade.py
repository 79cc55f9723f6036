"""The rolling upgrade of docs/guides/installation.md, from the previous release's library, under write load."""

import contextlib
import itertools
import os
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import psycopg2
from psycopg2.errors import LockNotAvailable

from . import process
from .machines import Machines
from .server import Installation
from .session import connect

#: Those that scripts/build-previous knows, newest first.
RELEASES = ("0.6.0", "0.5.0", "0.4.0", "0.3.0")
#: That of this release. Not every release raises it.
CLUSTER_VERSION = "5"
TIMEOUT = 180
TABLES = ("orders", "facts", "readings", "kinds")
#: Each write stores a row for each key, and so reaches all nodes.
KEYS = 12
_SCHEMA = """
    CREATE TABLE orders (token int, key int, at timestamptz, PRIMARY KEY (token, key));
    CREATE TABLE facts (LIKE orders) USING columnar;
    CREATE TABLE readings (LIKE orders);
    CREATE TABLE kinds (LIKE orders INCLUDING ALL);
    SELECT orochi.create_distributed_table(name, 'key', 3) FROM unnest('{orders,facts,readings}'::regclass[]) name;
    SELECT orochi.create_hypertable('readings', 'at', interval '1 day');
    CREATE TABLE pairs AS SELECT generate_series(1, 12) AS key, 0 AS changes;
    SELECT orochi.create_distributed_table('pairs', 'key', 3);
    SELECT orochi.create_reference_table('kinds')"""
#: Lost connections, unknown outcomes, serialization failures and shutdowns.
_RETRYABLE = ("08", "40001", "57P")


def previous_release(installation, release):
    """A copy of the installation with an earlier release, which is built unless it is cached."""
    if release == RELEASES[0] and (pg_config := os.environ.get("OROCHI_PREVIOUS_PG_CONFIG")):
        return Installation(pg_config)
    script = Path(__file__).resolve().parents[2] / "scripts/build-previous"
    return Installation(subprocess.check_output([script, release], env={**os.environ, "PG_CONFIG": str(installation.pg_config)}, text=True).strip())


class _Writer(threading.Thread):
    """Inserts into all tables in turn, through the primary of one node."""

    def __init__(self, dsn, tokens):
        super().__init__(daemon=True)
        self.dsn, self.tokens, self.stopping = dsn, tokens, threading.Event()
        self.acknowledged, self.unknown, self.errors, self.commit_times = set(), set(), [], []

    def run(self):
        tables = itertools.cycle(TABLES)
        while not self.stopping.wait(0.05):
            with contextlib.suppress(psycopg2.OperationalError), contextlib.closing(connect(self.dsn)) as session:
                while not self.stopping.wait(0.1) and self._write(session, next(tables), next(self.tokens)):
                    self.commit_times.append(time.monotonic())

    def _write(self, session, table, token):
        try:
            session.cursor().execute(f"INSERT INTO {table} SELECT {token}, generate_series(1, {KEYS}), date '2026-01-01' + {token // 200}")
        except psycopg2.Error as error:
            if session.closed or error.pgcode in (None, "08007"):
                self.unknown.add((table, token))
            elif not error.pgcode.startswith(_RETRYABLE):
                self.errors.append(f"{error.pgcode} {error}")
            return False
        self.acknowledged.add((table, token))
        return True


class _Upgrade:
    def __init__(self, machines, installation):
        self.machines, self.installation, self.pauses = machines, installation, {}
        tokens = itertools.count()
        self.writers = [_Writer(machines.dsn([server for server in machines.servers if server.node == node]), tokens) for node in (1, 2, 3)]

    def await_writes(self):
        """Until every node has coordinated a write to every table."""
        goals = {writer: len(writer.commit_times) + len(TABLES) for writer in self.writers}

        def have_written():
            assert not (errors := [error for writer in self.writers for error in writer.errors]), errors
            return all(len(writer.commit_times) > goal for writer, goal in goals.items())

        process.wait_until(have_written, TIMEOUT, "all clients write")

    @contextlib.contextmanager
    def step(self, name):
        """Records the longest time between two commits of one client."""
        starts = {writer: len(writer.commit_times) - 1 for writer in self.writers}
        yield
        self.machines.settle()
        self.await_writes()
        self.pauses[name] = max(end - begin for writer, start in starts.items() for begin, end in itertools.pairwise(writer.commit_times[start:]))
        print(f"{self.pauses[name]:5.2f} s  {name}", flush=True)
        for primary in self.machines.primaries:
            process.wait_until(lambda primary=primary: _write_with_subquery(primary), TIMEOUT, "a statement with several parts succeeds")

    def follow_guide(self):
        primaries = list(self.machines.primaries)
        for server in self.machines.servers:
            server.installation = self.installation
        for standby in (server for server in self.machines.servers if server not in primaries):
            with self.step(f"restart of the standby of node {standby.node}"):
                standby.stop()
        for primary in primaries:
            with self.step(f"switchover of node {primary.node}"):
                self.machines.primaries[primary.node % 3].query("SELECT orochi.switchover(%s)", (primary.node,))
                primary.postmaster.wait(TIMEOUT)
        for primary in self.machines.primaries:
            with self.step(f"ALTER EXTENSION on node {primary.node}"):
                process.wait_until(lambda primary=primary: _update_extension(primary), TIMEOUT, "the extension is updated", 1)
        with self.step("finalize_upgrade()"):
            assert self.machines.query("SELECT orochi.finalize_upgrade()") == [(CLUSTER_VERSION,)]

    def verify(self):
        """Every node sees each acknowledged write once and whole, and no write that has failed."""
        acknowledged = {write for writer in self.writers for write in writer.acknowledged}
        unknown = {write for writer in self.writers for write in writer.unknown}
        primaries = self.machines.primaries
        process.wait_until(lambda: not any(server.query("TABLE pg_prepared_xacts") for server in primaries), TIMEOUT, "no transaction is in doubt")
        stored, *others = (Counter((table, int(token)) for table in TABLES for token, in server.query(f"SELECT token FROM {table}")) for server in primaries)
        assert not (lost := acknowledged - stored.keys()), f"lost: {lost}"
        assert not (extra := stored.keys() - acknowledged - unknown), f"committed despite an error: {extra}"
        assert set(stored.values()) == {KEYS}, "a write is partial or duplicated"
        assert all(other == stored for other in others), "the nodes disagree"
        print(f"{len(acknowledged)} acknowledged writes, none lost; the longest write pause was {max(self.pauses.values()):.2f} s")


class _OldMachines(Machines):
    def clone(self, primary, standby):
        """With the orochi_ctl of the previous release."""
        bindir = standby.installation.bindir
        process.run(["env", *standby.variables, sys.executable, bindir / "orochi_ctl", "create-standby", "-D", standby.data, "--bindir", bindir,
                     "--primary", f"host=127.0.0.1 port={primary.port} user=postgres", "--host", "127.0.0.1", "--port", standby.port,
                     "--machine", standby.config["orochi.machine"], "--set", f"listen_addresses={standby.config['listen_addresses']}"], standby.root)
        return standby


def _write_with_subquery(server):
    """Its parts share a snapshot. It has to work with and without commit timestamps, which start at cluster version 3."""
    try:
        assert server.query("UPDATE pairs SET changes = changes + 1 WHERE key NOT IN (SELECT key + 1 FROM pairs) RETURNING key") == [("1",)]
    except psycopg2.Error as error:
        if error.pgcode and not error.pgcode.startswith(_RETRYABLE):
            raise
        return False
    return True


def _update_extension(server):
    try:
        server.query("SET lock_timeout = '1s'; ALTER EXTENSION orochi UPDATE")
    except LockNotAvailable:
        return False
    return True


def _versions(machines):
    return {server.query("SELECT orochi.version(), extversion FROM pg_extension WHERE extname = 'orochi'")[0] for server in machines.servers}


@contextlib.contextmanager
def old_machines(installation, release=RELEASES[0], config=None, relayed=False):
    """Three nodes with standbys that run an earlier release."""
    with _OldMachines(previous_release(installation, release), {"orochi.failback_delay": "-1", **(config or {})}, relayed) as machines:
        machines.primaries[0].psql(_SCHEMA)
        machines.add_standbys()
        yield machines


def upgrade_machines(machines, installation):
    """Upgrades `old_machines` under write load, checks their rows, and returns the longest write pause in seconds."""
    (old_library, old_extension), = _versions(machines)
    upgrade = _Upgrade(machines, installation)
    try:
        for writer in upgrade.writers:
            writer.start()
        upgrade.await_writes()
        upgrade.follow_guide()
    finally:
        for writer in upgrade.writers:
            writer.stopping.set()
    process.wait_until(lambda: not any(writer.is_alive() for writer in upgrade.writers), TIMEOUT, "the clients end")
    (library, extension), = _versions(machines)
    assert library != old_library and extension != old_extension
    upgrade.verify()
    return max(upgrade.pauses.values())


def upgrade_under_load(installation, release=RELEASES[0]):
    with old_machines(installation, release) as machines:
        return upgrade_machines(machines, installation)
