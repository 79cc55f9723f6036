"""Runs the tutorial in docs/guides/growing.md while a Django application and a pipeline write.

    make bench NAME=grow

A plain server gets the same writes. Exits with 1 if a client sees an error, the contents differ, an id is used twice, or the
nodes' sizes end more than one shard apart.
"""

import contextlib
import itertools
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [os.environ.get("OROCHI_PYTHON_DIR") or str(ROOT / ".build" / "python")]
import django  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import connections, models, transaction  # noqa: E402

from harness import docs, process, scratch, settings  # noqa: E402
from harness.cluster import Cluster  # noqa: E402
from harness.server import Server  # noqa: E402

TUTORIAL = ROOT / "docs/guides/growing.md"
DEVICES, READINGS_PER_DEVICE, CLIENTS = settings.size((60, 20, 2), (2000, 500, 4))
THINK_TIME = settings.size(0.2, 0.01)
START = datetime.now(UTC).replace(microsecond=0)
#: Generated ids differ from the twin's, so rows are compared by their natural keys.
CONTENTS = (
    "SELECT username FROM auth_user",
    "SELECT name FROM fleet_kind",
    "SELECT serial, name, reports FROM fleet_device d LEFT JOIN fleet_kind k ON k.id = kind_id",
    "SELECT serial, at, value FROM fleet_reading LEFT JOIN fleet_device d ON d.id = device_id",
)
SHARD_SIZES = """SELECT node, sum(bytes) FROM orochi.distributed_tables, orochi.shard_status(table_name)
    WHERE shard_count IS NOT NULL GROUP BY colocation_group, shard, node"""


def request(database: str, number: int) -> None:
    """One transaction of the application, which writes to each kind of table."""
    from django.contrib.auth.models import User

    from benches.cluster.fleet.models import Device, Kind, Reading

    with transaction.atomic(database):
        User.objects.using(database).create(username=f"user {number}")
        kind = Kind.objects.using(database).create(name=f"kind {number}").pk if number % 5 == 0 else 1
        device = Device.objects.using(database).create(serial=f"new {number}", kind_id=kind)
        Reading.objects.using(database).bulk_create(Reading(device_id=device.pk, at=START - timedelta(days=day), value=number) for day in range(3))
        Device.objects.using(database).filter(pk=number % DEVICES + 1).update(reports=models.F("reports") + 1)
        if number % 7 == 0:
            device.delete()


class Deployment:
    """Four servers, of which the first is in use, and the plain twin."""

    def __init__(self, servers: list[Server], twin: Server) -> None:
        self.servers, self.twin = servers, twin
        self.numbers = itertools.count(1)
        self.steps = iter(docs.blocks(TUTORIAL))
        login = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "USER": "postgres", "NAME": "postgres"}
        django.conf.settings.configure(
            INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "benches.cluster.fleet"],
            DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
            DATABASES={server.name: {**login, "PORT": server.port} for server in (*servers, twin)})
        django.setup()
        for server in (servers[0], twin):
            call_command("migrate", database=server.name, run_syncdb=True, verbosity=0)

    def populate(self) -> None:
        for server in (self.servers[0], self.twin):
            server.psql(f"""INSERT INTO fleet_kind (name) VALUES ('meter');
                INSERT INTO fleet_device (serial, kind_id, reports) SELECT 'old ' || i, 1, 0 FROM generate_series(1, {DEVICES}) i;
                INSERT INTO fleet_reading (device_id, at, value)
                    SELECT id, timestamptz '{START}' - h * INTERVAL '3 hours', h FROM fleet_device, generate_series(1, {READINGS_PER_DEVICE}) h""")

    def next_step(self) -> None:
        """Runs the tutorial's next block on the first server, and checks its output."""
        block = next(self.steps)
        print(block.text, flush=True)
        text = block.text.replace("/data/readings", str(self.servers[0].root))
        docs.run(self.servers[0], "postgres", TUTORIAL, block._replace(text=text), self.servers)

    def feed(self, number: int) -> None:
        """Gives the pipeline one message."""
        row = {"device_id": number % DEVICES + 1, "at": str(START + timedelta(seconds=number)), "value": number}
        with open(self.servers[0].root / "feed.json", "a") as file:
            print(json.dumps(row), file=file)
        self.twin.query("INSERT INTO fleet_reading (device_id, at, value) VALUES (%(device_id)s, %(at)s, %(value)s)", row)

    @contextlib.contextmanager
    def load(self, *nodes: int) -> Iterator[None]:
        """Clients write through these nodes meanwhile, and never retry."""
        stop, targets = threading.Event(), itertools.cycle(nodes)
        latencies: list[float] = []

        def serve(number: int) -> None:
            start = time.monotonic()
            request(f"node{next(targets)}", number)
            latencies.append(time.monotonic() - start)
            request(self.twin.name, number)

        def repeat(work: Callable[[int], None]) -> None:
            try:
                while not stop.wait(THINK_TIME):
                    work(next(self.numbers))
            finally:
                connections.close_all()

        with ThreadPoolExecutor(CLIENTS + 1) as pool:
            workers = [pool.submit(repeat, work) for work in (self.feed, *[serve] * CLIENTS)]
            try:
                process.wait_until(lambda: len(latencies) > 5 or any(worker.done() for worker in workers), 120, "the clients write")
                yield
            finally:
                stop.set()
            for worker in workers:
                worker.result()
        print(f"-- {len(latencies)} transactions through nodes {list(nodes)}, no errors, slowest {max(latencies):.2f} s", flush=True)
        count = "SELECT count(*) FROM fleet_reading"
        process.wait_until(lambda: self.servers[0].scalar(count) == self.twin.scalar(count), 120, "the pipeline catches up", 0.5)

    def problems(self, *nodes: int) -> Iterator[str]:
        for node, query in itertools.product(nodes, CONTENTS):
            digest = f"SELECT count(*), sum(hashtextextended(r::text, 0)) FROM ({query}) r"
            if self.servers[node - 1].query(digest) != self.twin.query(digest):
                yield f"node {node} differs from the twin: {query}"
        for table in ("auth_user", "fleet_kind", "fleet_device"):
            if self.servers[0].scalar(f"SELECT count(*) - count(DISTINCT id) FROM {table}") != "0":
                yield f"{table} has duplicate ids"
        shards = [(int(node), int(size)) for node, size in self.servers[0].query(SHARD_SIZES)]
        sizes = [sum(size for holder, size in shards if holder == node) for node in nodes]
        largest = max(size for _, size in shards)
        print(f"bytes on nodes {list(nodes)}: {sizes}; largest shard: {largest}")
        if max(sizes) - min(sizes) > largest:
            yield "the nodes' sizes are more than one shard apart"


def main() -> None:
    """Entry point."""
    cluster, twin = Cluster(scratch.installation(), size=4), Server(scratch.installation(), preload="", name="default")
    try:
        for server in cluster.servers:
            server.init().start().query("CREATE EXTENSION orochi")
        deployment = Deployment(cluster.servers, twin.init().start())
        deployment.next_step()
        deployment.populate()
        with deployment.load(1):
            pass
        deployment.next_step()
        for nodes in ((1,), (1, 2, 3), (1, 3, 4)):
            with deployment.load(*nodes):
                deployment.next_step()
        call_command("migrate", database="node4", check_unapplied=True, verbosity=0)
        if problems := [*deployment.problems(1, 3, 4), *cluster.disasters()]:
            sys.exit("\n".join(problems))
        print("ok: the contents equal the twin's, ids are unique, and the nodes are balanced")
    finally:
        cluster.destroy()
        twin.destroy()


if __name__ == "__main__":
    main()
