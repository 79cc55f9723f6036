"""Measures pipelines against COPY of the same rows as CSV.

    make bench NAME=pipelines SIZE=full

A pipeline's time runs from the start of its worker to the commit of its last batch. Each figure is the best of several runs, and every
run's rows are compared with COPY's. At full size, a ratio above its limit exits with 1.

The last case is the time of type inference, relative to the rest of create_table_from(). --inference-mb runs only that, on a file of that size.
"""

import argparse
import datetime
import json
import random
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from benches.common import figures
from harness import pipelines, scratch, settings
from harness.broker import MockCluster
from harness.cluster import Cluster
from harness.session import ok

CONFIG = {"fsync": "on", "shared_buffers": "256MB", "max_wal_size": "4GB", "wal_level": "replica", "autovacuum": "off", "track_commit_timestamp": "on"}
TABLE = "CREATE TABLE t (id bigint, at timestamptz NOT NULL, customer int, price numeric(10, 2), score float8, status text, note text)"
OPTIONAL = ("customer", "score", "note")
TARGETS = {
    "heap": [TABLE],
    "columnar": [f"{TABLE} USING columnar"],
    "hypertable": [TABLE, "SELECT orochi.create_hypertable('t', 'at')"],
    "distributed": [TABLE, "SELECT orochi.create_distributed_table('t', 'id', 6)"],
}
#: librdkafka's mock broker retains 5 MB per partition. The tests' other broker would send the whole topic in one response.
PARTITIONS = 48
#: Leaves out the rows that bad.csv spoils.
CHECKSUM = "SELECT count(*), sum(hashtext(t::text)::bigint) FROM t WHERE id % 100 <> 50"


def generate(rows: int) -> Iterator[dict[str, object]]:
    chance, first = random.Random(1), datetime.datetime(2025, 1, 1, tzinfo=datetime.UTC)
    for number in range(rows):
        yield {"id": number, "at": (first + datetime.timedelta(seconds=number)).isoformat(), "customer": chance.randrange(100_000),
               "price": chance.randrange(100_000) / 100, "score": round(chance.random(), 4), "status": chance.choice(["new", "paid", "shipped"]),
               "note": f"order {chance.getrandbits(64):x}"}


def write_files(folder: Path, rows: int) -> None:
    chance = random.Random(2)
    lines: dict[str, list[str]] = {name: [] for name in ("clean.csv", "clean.json", "sparse.csv", "sparse.json", "bad.csv")}
    for number, row in enumerate(generate(rows)):
        sparse = {name: value for name, value in row.items() if name not in OPTIONAL or chance.random() < 0.5}
        variants = {"clean": row, "sparse": sparse, "bad": row | {"customer": "unknown"} if number % 100 == 50 else row}
        for name, content in lines.items():
            variant, form = name.split(".")
            content.append(json.dumps(variants[variant]) if form == "json" else ",".join(str(variants[variant].get(column, "")) for column in row))
    for name, content in lines.items():
        header = [",".join(next(generate(1)))] if name.endswith(".csv") else []
        pipelines.write(folder / name, "\n".join([*header, *content, ""]))


def repeat_rows(source: Path, target: Path, megabytes: int) -> None:
    header, body = source.read_bytes().split(b"\n", 1)
    with target.open("wb") as output:
        output.write(header + b"\n")
        while output.tell() < megabytes * 1e6:
            output.write(body)
    target.chmod(0o644)


def cpu_seconds(pid: str) -> float:
    return sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


class Bench:
    def __init__(self, cluster: Cluster, arguments: argparse.Namespace) -> None:
        self.session, self.folder, self.arguments = cluster.connect(), cluster.servers[0].root, arguments
        self.checksum: object = None

    def best(self, run: Callable[[], float]) -> float:
        times = []
        for _ in range(self.arguments.runs):
            for statement in ("DROP TABLE IF EXISTS t", *TARGETS[self.arguments.target], "CHECKPOINT"):
                ok(self.session, statement)
            times.append(run())
        return min(times)

    def timed(self, statement: str, *parameters: str) -> float:
        def clock() -> float:
            return cpu_seconds(self.session.get_backend_pid()) if self.arguments.cpu else time.monotonic()

        start = clock()
        ok(self.session, statement, parameters)
        return clock() - start

    def copy(self, name: str) -> float:
        """Also sets the checksum that the next pipelines must reproduce."""
        seconds = self.best(lambda: self.timed("COPY t FROM %s (FORMAT csv, HEADER)", str(self.folder / name)))
        self.checksum = ok(self.session, CHECKSUM)
        return seconds

    def pipeline(self, source: str, form: str, **options: str) -> float:
        def run() -> float:
            pipeline = pipelines.start(self.session, source, "t", form, **options)
            pipelines.wait_for_messages(self.session, pipeline, self.arguments.rows, 1800)
            (pid, elapsed), = ok(self.session, """SELECT pid, extract(epoch FROM max(pg_xact_commit_timestamp(c.xmin)) - started_at)
                FROM orochi.pipelines JOIN orochi_internal.pipeline_checkpoint c USING (pipeline_id) GROUP BY pid, started_at""")
            seconds = cpu_seconds(pid) if self.arguments.cpu else float(elapsed)
            ok(self.session, f"SELECT orochi.drop_pipeline({pipeline})")
            if ok(self.session, CHECKSUM) != self.checksum:
                sys.exit(f"the rows from {options} differ from COPY's")
            return seconds

        return self.best(run)

    def file(self, name: str) -> float:
        return self.pipeline("file", name.split(".")[1], path=str(self.folder / name))

    def consume(self, broker: MockCluster) -> float:
        """The time of a consumer that discards its messages."""
        clock = time.process_time if self.arguments.cpu else time.monotonic
        start, left = clock(), self.arguments.rows
        consumer = broker.kafka.Consumer({"bootstrap.servers": broker.address, "group.id": "bare", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10})
        consumer.assign([broker.kafka.TopicPartition("rows", partition, 0) for partition in range(PARTITIONS)])
        while left:
            messages = consumer.consume(min(left, 10_000), 60)
            if not messages:
                sys.exit("the broker has stopped sending messages")
            left -= len(messages)
        seconds = clock() - start
        consumer.close()
        return seconds

    def inference(self, name: str) -> tuple[str, float, str, float, float, float]:
        arguments = (str(self.folder / name), json.dumps({"using": "columnar" if self.arguments.target == "columnar" else "heap"}))

        def create() -> float:
            ok(self.session, "DROP TABLE t")
            return self.timed("SELECT orochi.create_table_from('t', %s, %s)", *arguments)

        seconds = self.best(lambda: self.timed("SELECT orochi.infer_table('t', %s, %s)", *arguments))
        return "CSV, type inference", seconds, "load", self.best(create) - seconds, 0.05, 0.1

    def cases(self) -> Iterator[tuple[str, float, str, float, float, float]]:
        """Name and time of each case and of its baseline, with the target and the limit for their ratio."""
        if self.arguments.inference_mb:
            repeat_rows(self.folder / "clean.csv", self.folder / "large.csv", self.arguments.inference_mb)
            yield self.inference("large.csv")
            return
        copy = self.copy("sparse.csv")
        yield "JSON, optional fields", self.file("sparse.json"), "COPY", copy, 1.5, 2.5
        copy = self.copy("clean.csv")
        yield "JSON", self.file("clean.json"), "COPY", copy, 1.5, 2.5
        clean = self.file("clean.csv")
        yield "CSV", clean, "COPY", copy, 1.1, 1.5
        yield "CSV, 1% bad rows", self.file("bad.csv"), "clean CSV", clean, 1.3, 2.0
        broker = MockCluster()
        try:
            broker.call("topic_create", b"rows", PARTITIONS, 1)
            lines = (self.folder / "clean.json").read_text().splitlines()
            for partition in range(PARTITIONS):
                broker.produce("rows", lines[partition::PARTITIONS], partition)
            baseline, name = max((copy, "COPY"), (self.best(lambda: self.consume(broker)), "consumer"))
            yield "Kafka, JSON", self.pipeline("kafka", "json", brokers=broker.address, topic="rows"), name, baseline, 1.5, 2.5
        finally:
            broker.destroy()
        yield self.inference("clean.csv")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(20_000, 1_000_000))
    parser.add_argument("--runs", type=int, default=settings.size(1, 3))
    parser.add_argument("--target", choices=TARGETS, default="heap")
    parser.add_argument("--cpu", action="store_true", help="compare the CPU time of the loading process instead, for a busy machine")
    parser.add_argument("--inference-mb", type=int, help="measure only type inference, on a CSV file of this size")
    arguments = parser.parse_args()
    cluster = Cluster(scratch.installation(), size=3 if arguments.target == "distributed" else 1, config=CONFIG)
    missed = False
    try:
        bench = Bench(cluster.start(), arguments)
        write_files(bench.folder, arguments.rows)
        for name, seconds, baseline_name, baseline, target, limit in bench.cases():
            print(f"{name:22} {seconds:7.3f} s   {baseline_name:9} {baseline:7.3f} s   {seconds / baseline:6.3f}x   target {target}, limit {limit}", flush=True)
            figures.record(name, seconds, baseline)
            missed |= seconds > limit * baseline
    finally:
        cluster.destroy()
    figures.save(arguments, missed)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
