"""Distributes two tables with foreign keys under 8 writers, doubles their shards, and measures errors and pauses.

    make bench NAME=resharding SIZE=full

Exits with 1 if a limit is missed; the small size only shows that everything runs.
"""

import argparse
import sys
import time

from harness import scratch, settings
from harness.cluster import Cluster
from harness.moves import LOCAL_LEDGER, Transfers, settle

CONFIG = {"fsync": "on", "synchronous_commit": "on", "shared_buffers": settings.size("32MB", "512MB"), "max_wal_size": "4GB", "wal_level": "replica"}
WRITERS = 8
MAX_PAUSE_SECONDS = 2.0


def measure(cluster: Cluster, call: str, accounts: int, nodes: int) -> bool:
    """Runs a function with writers on so many nodes, prints the figures, and returns whether they are within their limits."""
    with Transfers(cluster.servers[:nodes], accounts, WRITERS, read=False) as load:
        start = time.monotonic()
        cluster.query(f"SELECT orochi.{call}")
        seconds = time.monotonic() - start
        settle(cluster.servers)
    load.verify(cluster.servers[0])
    copied, pause = cluster.query("SELECT rows_copied, pause_ms FROM orochi.shard_moves()")[-1]
    print(f"{call}: {copied} rows in {seconds:.1f} s")
    print(f"  transactions: {len(load.acknowledged)}, errors: {len(load.errors)}", *load.errors[:3])
    print(f"  slowest transaction: {load.slowest:.2f} s, limit {MAX_PAUSE_SECONDS} s; cutover: {pause} ms", flush=True)
    return not load.errors and (settings.SIZE != "full" or load.slowest <= MAX_PAUSE_SECONDS)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(20_000, 5_000_000))
    parser.add_argument("--shards", type=int, default=settings.size(4, 32))
    arguments = parser.parse_args()
    # Half of the rows are entries, which come in pairs.
    accounts = arguments.rows // 4 * 2
    with Cluster(scratch.installation(), config=CONFIG) as cluster:
        cluster.start().query(LOCAL_LEDGER.format(accounts=accounts))
        cluster.query("VACUUM ANALYZE accounts, entries")
        distributed = measure(cluster, f"create_distributed_table_concurrently('accounts', 'id', {arguments.shards})", accounts, 1)
        split = measure(cluster, f"split_shards('accounts', {2 * arguments.shards})", accounts, 3)
    sys.exit(not (distributed and split))


if __name__ == "__main__":
    main()
