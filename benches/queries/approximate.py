"""Approximate aggregates on a columnar table: time relative to the exact aggregate on the same table (lower is better).

    make bench-approximate SIZE=full

6 million rows with a million distinct values in random order; a tenth of both at the small size. The best run counts. Exits with 1 above a bar.
"""

import argparse
import sys
import time

from harness import scratch, settings
from harness.session import ok

CONFIG = {"shared_buffers": "1GB", "fsync": "off", "autovacuum": "off", "jit": "off", "work_mem": "256MB"}
#: The approximate and the exact call, the target and the bar.
CASES = (
    # The exact count of dense integers sets bits in a bitmap, and spends nearly half of its time in the scan that both share.
    ("approx_count_distinct(id)", "count(DISTINCT id)", 0.5, 1.0),
    ("approx_count_distinct(wide_id)", "count(DISTINCT wide_id)", 0.2, 0.5),
    ("approx_count_distinct(name)", "count(DISTINCT name)", 0.2, 0.5),
    ("approx_percentile(latency, 0.95)", "percentile_cont(0.95) WITHIN GROUP (ORDER BY latency)", 0.2, 0.3),
)
MAX_ERROR = 0.03


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(600_000, 6_000_000))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--workers", default="2", help="max_parallel_workers_per_gather")
    arguments = parser.parse_args()
    all_met = True
    with scratch.server_and_directory("approximate", CONFIG) as (server, _):
        session = server.connect(options={"search_path": "public,orochi", "max_parallel_workers_per_gather": arguments.workers})
        ok(session, f"""SELECT setseed(0.5); CREATE TABLE events USING columnar AS
            SELECT id, id * 4294967311 AS wide_id, 'user ' || id AS name, exp(8 * random()) AS latency
            FROM (SELECT (random() * {arguments.rows // 6})::int AS id FROM generate_series(1, {arguments.rows})) ids; ANALYZE events""")

        def run(call: str) -> tuple[float, float]:
            start = time.perf_counter()
            (value,), = ok(session, f"SELECT {call} FROM events")
            return time.perf_counter() - start, float(value)

        for approximate, exact, target, bar in CASES:
            rounds = [(run(approximate), run(exact)) for _ in range(arguments.rounds)]
            (seconds, estimate), (exact_seconds, value) = map(min, zip(*rounds, strict=True))
            ratio, error = seconds / exact_seconds, abs(estimate / value - 1)
            is_met = ratio <= bar and error <= MAX_ERROR
            all_met &= is_met
            print(f"{approximate:33} {seconds * 1000:7.1f} ms, exact {exact_seconds * 1000:7.1f} ms, error {error:.2%}, ratio {ratio:.3f}"
                  f"   target: {target}, bar: at most {bar}{'' if is_met else '   MISSED'}", flush=True)
    sys.exit(0 if all_met else 1)


if __name__ == "__main__":
    main()
