"""Consumers of the publication p, which compare what they have received with its source."""

import collections
import contextlib
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import process

CONFIG = {"wal_retrieve_retry_interval": "200ms", "max_worker_processes": 24, "max_logical_replication_workers": 12, "wal_writer_delay": "20ms",
          "logical_decoding_work_mem": "64kB"}
COLUMNS = "(id int, at int, v int, body text, PRIMARY KEY (id, at))"
VIA_ROOT = "WITH (publish_via_partition_root)"
#: A value that a heap stores out of line.
LARGE = "(SELECT string_agg(md5(i::text), '') FROM generate_series(1, 3000) i)"
TIMEOUT = 60


def await_equal(expected, actual, what):
    """Waits until `actual()` returns the expected rows, in any order."""
    expected = collections.Counter(expected)
    with contextlib.suppress(TimeoutError):
        process.wait_until(lambda: collections.Counter(actual()) == expected, TIMEOUT, what, 0.2)
    found = collections.Counter(actual())
    missing, extra = list(expected - found)[:3], list(found - expected)[:3]
    assert not missing and not extra, what


def create_slot_on_standby(primary, standby, name):
    with ThreadPoolExecutor() as pool:
        created = pool.submit(standby.query, "SELECT pg_create_logical_replication_slot(%s, 'test_decoding')", (name,))
        process.wait_until(lambda: primary.query("SELECT pg_log_standby_snapshot()") and created.done(), TIMEOUT, "the slot exists", 0.2)
        created.result()


class Subscriber:
    """A server without Orochi that has one subscription for each source server."""

    def __init__(self, make_server, tables=(), options="streaming = on"):
        self.server, self.options, self.names = make_server(config=CONFIG, preload="", name="subscriber"), options, []
        for table in tables:
            self.server.query(f"CREATE TABLE {table} {COLUMNS}")

    def follow(self, *sources):
        for source in sources:
            self.names.append(f"from_{source.name}")
            self.server.query(f"CREATE SUBSCRIPTION {self.names[-1]} CONNECTION %s PUBLICATION p WITH ({self.options})", (source.dsn(),))
        self.await_copies()
        return self

    def alter(self, command):
        for name in self.names:
            self.server.query(f"ALTER SUBSCRIPTION {name} {command}")
        self.await_copies()

    def await_copies(self):
        process.wait_until(lambda: not self.server.query("SELECT FROM pg_subscription_rel WHERE srsubstate NOT IN ('r', 's')"), TIMEOUT, "table copies", 0.1)

    def verify(self, source, *tables):
        for table in tables:
            query = f"SELECT left(r::text, 40), md5(r::text) FROM {table} r"
            await_equal(source.query(query), lambda query=query: self.server.query(query), f"the subscriber's {table} equals the source")
        # Changes out of order can cancel out. PostgreSQL 18 logs them.
        assert "conflict detected" not in self.server.log_text()


class Debezium:
    """One engine for each source server. All append their events to one file, as they would to a Kafka topic."""

    def __init__(self, directory, tables, properties):
        self.events, self.tables, self.properties = directory / "events", tables, properties
        self.events.touch()
        here = Path(__file__).parent
        with open(directory / "log", "wb") as log:
            self.process = subprocess.Popen([sys.executable, "-P", here / "debezium_engines.py"], cwd=directory, stdin=subprocess.PIPE, stdout=log, stderr=log,
                                            text=True, env={**os.environ, "PYTHONPATH": str(here.parents[1] / ".build/debezium")})

    def follow(self, *sources):
        for source in sources:
            properties = {
                "name": source.name, "topic.prefix": source.name, "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
                "database.hostname": "127.0.0.1", "database.port": source.port, "database.user": "postgres", "database.dbname": "postgres",
                "offset.storage.file.filename": f"{source.name}.offsets", "converter.schemas.enable": "false", "retriable.restart.connector.wait.ms": 1000,
                # The settings of docs/guides/logical-replication.md.
                "plugin.name": "pgoutput", "publication.name": "p", "publication.autocreate.mode": "disabled", "skipped.operations": "none",
                "table.include.list": ",".join(f"public.{table}" for table in self.tables),
                "lsn.flush.mode": "connector_and_driver", "heartbeat.interval.ms": 200, "offset.flush.interval.ms": 200, "status.update.interval.ms": 200}
            print(json.dumps(properties | self.properties), file=self.process.stdin, flush=True)
        streaming = "SELECT FROM pg_stat_replication WHERE application_name LIKE 'Debezium%' AND state = 'streaming'"
        process.wait_until(lambda: all(source.query(streaming) for source in sources), 3 * TIMEOUT, "Debezium streams", 0.5)
        return self

    def rows(self, table):
        rows = {}
        for name, operation, row in map(json.loads, self.events.read_text().split("\n")[:-1]):
            assert name in self.tables
            if name == table and operation == "t":
                rows.clear()
            elif name == table and operation == "d":
                rows.pop((row["id"], row["at"]), None)
            elif name == table:
                assert operation != "r" or (row["id"], row["at"]) not in rows, f"two snapshots of {table} have {row}"
                rows[row["id"], row["at"]] = tuple(None if value is None else str(value) for value in row.values())
        return rows.values()

    def verify(self, source, *tables):
        for table in tables:
            await_equal(source.query(f"TABLE {table}"), lambda table=table: self.rows(table), f"Debezium's {table} equals the source")

    def close(self):
        self.process.kill()
        self.process.communicate()
