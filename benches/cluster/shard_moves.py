"""Moves half the shards of a table under 8 writers, and measures errors, pauses and the copy rate.

    make bench NAME=shard-moves SIZE=full

The rate covers whole moves, with index builds and cutovers. It is compared with COPY of the same rows into an ordinary table with the
same index, under the same writers. Exits with 1 if a limit is missed; the small size only shows that everything runs.
"""

import argparse
import sys
import time

from harness import scratch, settings
from harness.cluster import Cluster
from harness.moves import LEDGER, Transfers, settle

CONFIG = {"fsync": "on", "synchronous_commit": "on", "shared_buffers": settings.size("32MB", "512MB"), "max_wal_size": "4GB", "wal_level": "replica"}
WRITERS = 8
MAX_PAUSE_SECONDS = 1.0
MIN_RATE = 0.5


def measure(cluster: Cluster, rows: int, shards: int) -> bool:
    """Prints the figures, and returns whether they are within their limits."""
    first = cluster.servers[0]
    generated, file = "SELECT i, 0, md5(i::text) FROM generate_series(1, %s) i", str(first.root / "rows")
    first.query(LEDGER.format(shards=shards) + "; CREATE TABLE plain (LIKE accounts INCLUDING ALL)")
    first.query(f"INSERT INTO accounts {generated}", (rows,))
    first.query(f"COPY ({generated}) TO %s", (rows // 2, file))
    first.query("VACUUM ANALYZE accounts")
    with Transfers(cluster.servers, rows, WRITERS, read=False) as load:
        start = time.monotonic()
        first.query("COPY plain FROM %s", (file,))
        copy_rate = rows // 2 / (time.monotonic() - start)
        start, load.slowest = time.monotonic(), 0.0
        first.query(f"SELECT orochi.move_shard(table_name, shard, node % 3 + 1) FROM orochi.shards WHERE table_name = 'accounts'::regclass "
                    f"AND shard < {shards // 2}")
        seconds = time.monotonic() - start
    settle(cluster.servers)
    load.verify(first)
    copied, pause = map(int, first.query("SELECT sum(rows_copied), max(pause_ms) FROM orochi.shard_moves()")[0])
    rate = copied / seconds
    print(f"transactions: {len(load.acknowledged)}, errors: {len(load.errors)}", *load.errors[:3])
    print(f"slowest transaction: {load.slowest:.2f} s, limit {MAX_PAUSE_SECONDS} s; longest cutover: {pause} ms")
    print(f"rows per second: {rate:.0f} moved, {copy_rate:.0f} by COPY; ratio {rate / copy_rate:.2f}, at least {MIN_RATE}")
    return not load.errors and (settings.SIZE != "full" or (load.slowest <= MAX_PAUSE_SECONDS and rate >= MIN_RATE * copy_rate))


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(20_000, 5_000_000))
    parser.add_argument("--shards", type=int, default=settings.size(4, 12))
    arguments = parser.parse_args()
    cluster = Cluster(scratch.installation(), config=CONFIG)
    try:
        sys.exit(not measure(cluster.start(), arguments.rows, arguments.shards))
    finally:
        cluster.destroy()


if __name__ == "__main__":
    main()
