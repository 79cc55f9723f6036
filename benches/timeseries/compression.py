"""compress_chunk beside COPY into a heap, alone and while others write to the chunk.

    make bench NAME=compression SIZE=full

TSBS-shaped rows, 5 million; at the small size 200,000. They come into one columnar chunk, segmented by host and in the order of time, whose row store has all of them: nothing is
compressed yet. COPY of the same rows into a plain heap is measured before each compression. The size of the compressed chunk is compared with DuckDB's file. Then 4 sessions write to the chunk, a row at a time, one in three of which is changed: for a while alone, and then
while it is compressed. What a process costs them that only counts is printed beside. Exits with 1 above a bar.
"""

import argparse
import random
import re
import subprocess
import sys
import threading
import time

from benches.common import duck
from benches.storage import scans
from benches.datasets import tsbs
from harness import scratch, settings

CONFIG = {**scans.CONFIG, "log_lock_waits": "on", "deadlock_timeout": "100ms", "max_worker_processes": "16"}
#: Times of a compression over those of COPY, alone and beside writers; of the writers' 99th percentile; and bytes over DuckDB's.
ALONE, BESIDE, SLOWER, SIZE = 1.0, 2.0, 2.0, 0.9
WRITERS = 4
#: Rows of a statement that can go to the row store.
MOST = 1_000_000


class Writer(threading.Thread):
    """Writes rows to the chunk, and notes how long each takes."""

    def __init__(self, server, number):
        super().__init__(daemon=True)
        self.connection, self.random = server.connect(), random.Random(number)
        self.stop, self.seconds = threading.Event(), []

    def run(self):
        with self.connection.cursor() as cursor:
            while not self.stop.is_set():
                place = (f"host_{self.random.randrange(tsbs.HOSTS)}", tsbs.timestamp(tsbs.FIRST + self.random.randrange(3600)))
                start = time.perf_counter()
                if self.random.random() < 1 / 3:
                    cursor.execute("UPDATE columnar.cpu SET usage_user = 0 WHERE host = %s AND time = %s", place)
                else:
                    cursor.execute("INSERT INTO columnar.cpu (host, time, usage_idle) VALUES (%s, %s, 1)", place)
                self.seconds.append(time.perf_counter() - start)


def writing(server, work):
    """Does something while others write; returns their 99th percentile, in seconds."""
    writers = [Writer(server, number) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    try:
        work()
    finally:
        for writer in writers:
            writer.stop.set()
        for writer in writers:
            writer.join()
            writer.connection.close()
    seconds = sorted(second for writer in writers for second in writer.seconds)
    return seconds[len(seconds) * 99 // 100]


def fill(server, rows):
    """A heap, and a chunk whose rows wait in its row store; returns the seconds that the heap took."""
    for side in scans.SIDES:
        server.query(f"DROP SCHEMA IF EXISTS {side} CASCADE")
        server.query(f"CREATE SCHEMA {side}")
        server.query(tsbs.TABLE.format(f"{side}.cpu", "heap"))
    start = time.perf_counter()
    server.query(f"COPY heap.cpu FROM '{tsbs.file(rows)}' (FORMAT csv)")
    seconds = time.perf_counter() - start
    server.query("SELECT orochi.create_hypertable('columnar.cpu', 'time', INTERVAL '1 month', create_default_indexes => false)")
    server.query("SELECT orochi.set_chunk_access_method('columnar.cpu', 'columnar')")
    server.query("SELECT orochi.columnar_set_options('columnar.cpu', segment_by => 'host', order_by => 'time')")
    server.query("CREATE INDEX ON columnar.cpu (host, time DESC)")
    session = server.connect(options={"orochi.row_store_rows": MOST})
    with session.cursor() as cursor:
        for first in range(tsbs.FIRST, tsbs.FIRST + rows // tsbs.HOSTS * 10, MOST // tsbs.HOSTS * 10):
            times = f"time >= '{tsbs.timestamp(first)}' AND time < '{tsbs.timestamp(first + MOST // tsbs.HOSTS * 10)}'"
            cursor.execute(f"INSERT INTO columnar.cpu SELECT * FROM heap.cpu WHERE {times}")
    session.close()
    server.query("CHECKPOINT")
    return seconds


def compress(server):
    """Seconds that it takes."""
    start = time.perf_counter()
    server.query("SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('columnar.cpu') c")
    return time.perf_counter() - start


def count(seconds):
    """Has a process count for so long: what anything that computes costs the others on this machine."""
    try:
        subprocess.run([sys.executable, "-c", "while True: pass"], timeout=seconds, check=False)
    except subprocess.TimeoutExpired:
        pass


def wait_for_mover(server):
    """Lets the mover work for a while, or until it has built the index anew."""
    counter = "SELECT value FROM orochi.metrics() WHERE name = 'indexes_slimmed_total'"
    before = server.scalar(counter)
    server.query("ALTER SYSTEM SET orochi.mover_enabled = on")
    server.reload()
    for _ in range(300):
        if server.scalar(counter) != before:
            break
        time.sleep(0.1)
    server.query("ALTER SYSTEM RESET orochi.mover_enabled")
    server.reload()


def main():
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(200_000, 5_000_000))
    arguments = parser.parse_args()
    bars = scans.Bars()
    tsbs.file(arguments.rows)
    with scratch.server_and_directory("compression", CONFIG) as (server, directory):
        directory.chmod(0o777)
        copied = fill(server, arguments.rows)
        compressed = compress(server)
        print(f"{arguments.rows} rows: COPY into a heap {copied:.1f} s, compression {compressed:.1f} s")
        bars.check_value("time of compression:COPY into a heap", compressed / copied, ALONE)
        # The first VACUUM frees the pages of the row store, another compression packs the stripes into them, and the second VACUUM cuts the file. The mover
        # builds the index anew that the row store leaves.
        server.query("VACUUM columnar.cpu")
        compress(server)
        server.query("VACUUM columnar.cpu")
        wait_for_mover(server)
        size = int(server.scalar("SELECT table_bytes + toast_bytes FROM orochi.hypertable_detailed_size('columnar.cpu')"))
        other = duck.size(directory / "tsbs.duckdb", tsbs.for_duckdb(arguments.rows))
        if other is not None:
            bars.check_value("bytes of the chunk:DuckDB's file", size / other, SIZE)
        copied = fill(server, arguments.rows)
        alone = writing(server, lambda: time.sleep(settings.size(3, 15)))
        counting = writing(server, lambda: count(settings.size(3, 15)))
        times = []
        beside = writing(server, lambda: times.append(compress(server)))
        print(f"beside {WRITERS} writers {times[0]:.1f} s; their 99th percentile {beside * 1000:.1f} ms, alone {alone * 1000:.1f} ms, beside a process that only counts {counting * 1000:.1f} ms")
        bars.check_value("time of compression beside writers:COPY into a heap", times[0] / copied, BESIDE)
        bars.check_value("99th percentile of writers beside compression:alone", beside / alone, SLOWER)
        waits = re.findall(r"still waiting for .*", server.log_text())
        bars.check_value("lock waits of 100 ms", len(waits), 0)
        print("\n".join(waits[:5]))
    sys.exit(0 if bars.met else 1)


if __name__ == "__main__":
    main()
