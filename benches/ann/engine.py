"""A server with one vector extension, and a client that sends prepared statements with binary parameters."""

import contextlib
import os
import re
import struct
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import psycopg

from benches.datasets.embeddings import np
from harness import process, scratch
from harness.server import Installation, Server

from .data import TAGS

CONFIG = {"wal_level": "replica", "max_wal_size": "16GB", "checkpoint_timeout": "1h", "autovacuum": "off", "jit": "off", "work_mem": "32MB",
          "maintenance_work_mem": "2GB", "dynamic_shared_memory_type": "posix", "max_parallel_workers_per_gather": "0", "orochi.processors": "0"}


def binary(vector: np.ndarray) -> bytes:
    """The wire format of the type vector."""
    return struct.pack(">hh", len(vector), 0) + vector.astype(">f4").tobytes()


class Engine:
    """One session. With `cpu_time`, durations are the CPU time of its backend."""

    def __init__(self, name: str, connection: psycopg.Connection, cpu_time: bool) -> None:
        self.name, self.connection, self.cpu_time = name, connection, cpu_time

    def clock(self) -> float:
        if self.cpu_time:
            return int(Path(f"/proc/{self.connection.info.backend_pid}/schedstat").read_text().split()[0]) / 1e9
        return time.perf_counter()

    def run(self, sql: str) -> float:
        """Executes statements and returns the seconds taken."""
        start = self.clock()
        self.connection.execute(sql)
        return self.clock() - start

    def scalar(self, sql: str) -> Any:  # noqa: ANN401
        return self.connection.execute(sql).fetchall()[0][0]

    def has(self, relation: str) -> bool:
        return bool(self.scalar(f"SELECT to_regclass('{relation}') IS NOT NULL"))

    def build(self, index: str, sql: str) -> float:
        """Creates an index unless an earlier run has kept it. Returns the seconds that the build took."""
        if not self.has(index):
            self.run(f"COMMENT ON INDEX {index} IS '{self.run(sql)}'; CHECKPOINT")
        return float(self.scalar(f"SELECT obj_description('{index}'::regclass)"))

    def load(self, table: str, vectors: np.ndarray, method: str = "heap", first_id: int = 0) -> None:
        self.run(f"CREATE TABLE {table} (id int, tag int, embedding vector({vectors.shape[1]})) USING {method}")
        with self.connection.cursor().copy(f"COPY {table} FROM STDIN (FORMAT binary)") as copy:
            copy.set_types(["int4", "int4", "bytea"])
            for row, vector in enumerate(vectors, first_id):
                copy.write_row((row, row % TAGS, binary(vector)))
        self.run(f"VACUUM (FREEZE, ANALYZE) {table}")

    def search(self, sql: str, queries: np.ndarray) -> tuple[float, list[set[int]]]:
        """Runs a statement once per query vector; returns the rate per second and the ids found."""
        parameters = [[binary(query)] for query in queries]
        client = self.connection.pgconn
        _first_column(client.prepare(b"", sql.encode()))
        with _on_one_cpu(os.getpid(), self.connection.info.backend_pid):
            start = self.clock()
            results = [client.exec_prepared(b"", each, [1]) for each in parameters]
            seconds = self.clock() - start
        return len(queries) / seconds, [set(map(int, _first_column(result))) for result in results]

    def plan(self, sql: str, query: np.ndarray) -> str:
        """The innermost scan of a statement's plan."""
        lines = _first_column(self.connection.pgconn.exec_params(f"EXPLAIN (COSTS off) {sql}".encode(), [binary(query)], param_formats=[1]))
        return re.findall(r"-> +(.*Scan.*)", b"\n".join(lines).decode())[-1]


@contextlib.contextmanager
def _on_one_cpu(*pids: int) -> Iterator[None]:
    """Keeps one CPU busy. Waking an idle virtual CPU for each message can take longer than a search."""
    cpus = os.sched_getaffinity(0)
    try:
        for pid in pids:
            os.sched_setaffinity(pid, {max(cpus)})
        yield
    finally:
        for pid in pids:
            os.sched_setaffinity(pid, cpus)


def _first_column(result: psycopg.pq.abc.PGresult) -> Sequence[bytes]:
    if result.error_message:
        raise RuntimeError(result.error_message.decode())
    return [result.get_value(row, 0) or b"" for row in range(result.ntuples)]


@contextlib.contextmanager
def start(name: str, extension: str, config: dict[str, str], cpu_time: bool, keep: Path | None = None) -> Iterator[Engine]:
    """A server that has loaded only this extension. `keep` is a data directory that outlives it."""
    server = Server(installation(extension), config={**CONFIG, **config}, preload=extension, name=f"ann-{extension}")
    try:
        if keep:
            keep.mkdir(parents=True, exist_ok=True)
            process.give_away(keep)
            server.data = keep.resolve()
        if (server.data / "PG_VERSION").exists():
            server.configure(server.config)
        else:
            server.init()
        server.start()
        with psycopg.connect(server.dsn(), autocommit=True, prepare_threshold=None) as connection:
            connection.execute(f"CREATE EXTENSION IF NOT EXISTS {extension}")
            yield Engine(name, connection, cpu_time)
        if keep:
            server.stop()
    finally:
        server.destroy()


def installation(extension: str) -> Installation:
    """That of PG_CONFIG. PGVECTOR_PG_CONFIG can name another one that has pgvector."""
    other = os.environ.get("PGVECTOR_PG_CONFIG")
    return Installation(other) if other and extension == "vector" else scratch.installation()
