"""Requests, bytes and time of queries on cold chunks, with 20 ms of latency and empty caches.

    make bench NAME=cold-reads SIZE=full

The wide table has 22 columns and 500,000 rows; 100,000 at the small size. Exits with 1 if a limit is exceeded.
"""

import statistics
import sys
import time

from harness import scratch, settings
from harness.cold import ColdTier, cold_tier

ROWS, COLUMNS, CHUNKS, LATENCY = settings.size(100_000, 500_000), 20, 100, 0.02


def measure(cold: ColdTier, statement: str) -> tuple[int, float]:
    """Bytes and seconds."""
    cold.restart()
    # Waits for the worker to start. The health check reads from a random object, which must not count.
    cold.sql("SELECT orochi.health()")
    cold.proxy.reset()
    cold.proxy.latency = LATENCY
    started = time.monotonic()
    cold.sql(statement)
    seconds, size = time.monotonic() - started, cold.proxy.bytes_requested()
    print(f"{len(cold.proxy.chunk_requests()):5} requests {size:12,} bytes {seconds:7.3f} s  {statement}")
    return size, seconds


def main() -> int:
    with cold_tier(scratch.installation(), {"orochi.processors": 0}) as cold:
        cold.create_wide(ROWS, COLUMNS)
        cold.create_chunks("daily", CHUNKS)
        results = [
            ("planning, bytes", measure(cold, f"EXPLAIN SELECT * FROM wide WHERE id > {ROWS - 5}")[0], 0),
            ("one row by index, MB", measure(cold, "SELECT * FROM wide WHERE id = 4711")[0] / 1e6, 1),
            ("one column, relative to its size", measure(cold, "SELECT sum(c7) FROM wide")[0] / (8 * ROWS), 1.3),
            (f"{CHUNKS} chunks, seconds", statistics.median(measure(cold, "SELECT sum(length(word)) FROM daily")[1] for _ in range(3)), 1),
        ]
        measure(cold, "ANALYZE wide")
    for name, value, limit in results:
        print(f"{name}: {value:.2f} (limit {limit})")
    return int(any(value > limit for _, value, limit in results))


if __name__ == "__main__":
    sys.exit(main())
