"""COPY into hypertables beside COPY into plain heaps.

    make bench NAME=hypertables SIZE=full

TSBS-shaped rows, 5 million; at the small size 400,000. A hypertable with row chunks and a heap, both with an index on (host, time desc), and then
one with columnar chunks and a heap without indexes. Sides take turns as in scans.py; the processes that make chunks, one for some hours of rows, run
meanwhile. Exits with 1 above a bar.
"""

import argparse
import sys

from benches.storage import scans
from benches.datasets import tsbs
from harness import scratch, settings

#: What the heap's and the hypertable's tables have in common, how chunks are stored, and the most that the ratio may be.
CASES = {"row chunks, index": ("CREATE INDEX ON {}.cpu (host, time DESC)", "heap", 1.1),
         "columnar chunks": ("", "columnar", 1.3)}


def prepare(server, index, method):
    """Makes an empty heap and an empty hypertable."""
    for side in scans.SIDES:
        server.query(f"DROP TABLE IF EXISTS {side}.cpu")
        server.query(tsbs.TABLE.format(f"{side}.cpu", "heap"))
    server.query("SELECT orochi.create_hypertable('columnar.cpu', 'time', INTERVAL '6 hours', create_default_indexes => false)")
    server.query(f"SELECT orochi.set_chunk_access_method('columnar.cpu', '{method}')")
    for side in scans.SIDES if index else ():
        server.query(index.format(side))


def main():
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(400_000, 5_000_000))
    parser.add_argument("--rounds", type=int, default=settings.size(2, 3))
    arguments = parser.parse_args()
    bars, path = scans.Bars("hypertable"), tsbs.file(arguments.rows)
    with scratch.server_and_directory("hypertables", scans.CONFIG) as (server, _):
        for side in scans.SIDES:
            server.query(f"CREATE SCHEMA {side}")
        for name, (index, method, most) in CASES.items():
            turns = scans.Turns(server)
            for _ in range(arguments.rounds):
                prepare(server, index, method)
                turns.run({side: f"COPY {side}.cpu FROM '{path}' (FORMAT csv)" for side in scans.SIDES})
                scans.check_equal("COPY", {side: server.query(f"SELECT count(*), sum(usage_user::numeric) FROM {side}.cpu") for side in scans.SIDES})
                server.query("CHECKPOINT")
            bars.check(name, turns.mean(arguments.rounds), most)
    sys.exit(0 if bars.met else 1)


if __name__ == "__main__":
    main()
