"""Read latency on three nodes, one of them 30 ms away, without and with twelve multi-node writers.

    make bench NAME=distant-reads ARGS='[--seconds N] [--distance MS] [--flush-delay MS]'

Exits with 1 if a read fails, or if a small multi-node read takes longer than the limit at p99.
"""

import argparse
import math
import sys

from harness import scratch, settings
from harness.actors import Cast
from harness.cluster import Cluster
from harness.isolation.busy_cluster import WRITERS, Reader, distant_cluster, multi_node_readers, point_readers, writing

P99_LIMIT_SECONDS = 0.5


def percentile(reader: Reader, fraction: float) -> float:
    """By nearest rank. The first read opens the connections between nodes, and counts only if there is no other."""
    seconds = sorted(reader.seconds[1:] or reader.seconds or [math.inf])
    return seconds[math.ceil(fraction * len(seconds)) - 1]


def measure(cluster: Cluster, title: str, seconds: float) -> bool:
    """Prints the figures, and returns whether they are within their limits."""
    limited = multi_node_readers(cluster)
    readers = limited + point_readers(cluster)
    with Cast(readers) as cast:
        cast.play(seconds)
    print(f"{title:16}{'reads':>8}{'failed':>8}{'p50 ms':>10}{'p99 ms':>10}")
    for reader in readers:
        latencies = "".join(f"{percentile(reader, fraction) * 1000:10.1f}" for fraction in (0.5, 0.99))
        print(f"  {reader.name:14}{reader.turns:8}{reader.errors.total():8}{latencies}", *reader.errors)
    return not any(reader.errors for reader in readers) and all(percentile(reader, 0.99) <= P99_LIMIT_SECONDS for reader in limited)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=settings.size(30, 120), help="duration with writers")
    parser.add_argument("--distance", type=float, default=30, help="round-trip milliseconds to the distant node")
    parser.add_argument("--flush-delay", type=float, default=0, help="milliseconds added to its WAL flushes")
    arguments = parser.parse_args()
    with distant_cluster(scratch.installation(), arguments.distance, arguments.flush_delay) as cluster:
        passed = measure(cluster, "no writers", arguments.seconds / 5)
        with writing(cluster) as writers:
            passed &= measure(cluster, f"{WRITERS} writers", arguments.seconds)
    print(f"{sum(writer.turns for writer in writers)} multi-node commits")
    if not passed:
        sys.exit(f"a read failed, or a multi-node read exceeded {P99_LIMIT_SECONDS} s at p99")


if __name__ == "__main__":
    main()
