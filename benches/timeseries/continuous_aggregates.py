"""A dashboard query, in-order ingest and a refresh after one late row, with and without a continuous aggregate.

    make bench NAME=continuous-aggregates SIZE=full

20 million rows (1 million at the small size): each device reports every 5 seconds for 14 days, and the aggregate is hourly by device. Ingest is
the backend's CPU time for COPY, as the median of alternating batches. Exits with 1 if a floor is missed.
"""

import argparse
import io
import statistics
import sys
import time
from pathlib import Path

from psycopg2.extensions import connection

from benches.common import figures
from harness import scratch, settings
from harness.rollups import PATH, START, create, refresh
from harness.session import ok

CONFIG = {"fsync": "off", "autovacuum": "off", "unix_socket_directories": "", "shared_buffers": "1GB", "max_wal_size": "4GB", "work_mem": "64MB", "jit": "off"}
PER_HOUR, HOURS, BATCHES = 720, 14 * 24, 28
HOURLY = "SELECT time_bucket('1 hour', at) AS hour, device, avg(value) AS mean, max(value) AS peak FROM {} GROUP BY 1, 2"
DASHBOARD = f"SELECT hour, avg(mean), max(peak) FROM {{}} h WHERE hour >= {START} GROUP BY 1 ORDER BY 1"


def cpu_time(session: connection) -> int:
    return int(Path(f"/proc/{session.get_backend_pid()}/schedstat").read_text(encoding="ascii").split()[0])


def ingest(session: connection, devices: int) -> float:
    """Loads both tables, and returns the relative cost of the one with the aggregate."""
    ratios, steps = [], PER_HOUR * HOURS // BATCHES
    for batch in range(BATCHES):
        data, cost = io.BytesIO(), {}
        session.cursor().copy_expert(f"""COPY (SELECT {START} + i / {devices} * interval '5 s', i % {devices}, i % 997 / 8::float8
            FROM generate_series({batch * steps * devices}, {(batch + 1) * steps * devices - 1}) i) TO STDOUT""", data)
        for table in ("plain", "tracked") if batch % 4 < 2 else ("tracked", "plain"):
            data.seek(0)
            before = cpu_time(session)
            session.cursor().copy_expert(f"COPY {table} FROM STDIN", data, 1 << 20)
            # The kernel updates the counter when the backend sleeps.
            time.sleep(0.02)
            cost[table] = cpu_time(session) - before
        ratios.append(cost["tracked"] / cost["plain"])
        refresh(session, "hourly")
    return statistics.median(ratios)


def latency(session: connection, query: str) -> float:
    times = []
    for _ in range(5):
        start = time.perf_counter()
        ok(session, query)
        times.append(time.perf_counter() - start)
    return min(times) * 1000


def rows_read(session: connection) -> int:
    ok(session, "SELECT pg_stat_force_next_flush()")
    return int(ok(session, "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables WHERE relid IN (SELECT show_chunks('tracked'))")[0][0])


def report(text: str, is_met: bool) -> bool:
    print(text + ("" if is_met else "   MISSED"), flush=True)
    return is_met


def measure(session: connection, method: str, devices: int) -> bool:
    for table in ("plain", "tracked"):
        ok(session, f"""CREATE TABLE {table} (at timestamptz, device int, value float8); SELECT create_hypertable('{table}', 'at', interval '1 day');
            SELECT set_chunk_access_method('{table}', '{method}')""")
    create(session, "hourly", HOURLY.format("tracked"))
    ok(session, "SELECT remove_continuous_aggregate_policy('hourly')")
    cost = ingest(session, devices)
    is_met = report(f"{method}: in-order COPY takes {cost:.3f}x   target 1.05, floor 1.2", cost <= 1.2)
    ok(session, "DROP TABLE plain")
    ok(session, "VACUUM ANALYZE")
    raw, stored = (latency(session, DASHBOARD.format(source)) for source in (f"({HOURLY.format('tracked')})", "hourly"))
    figures.record(f"{method} dashboard", stored, raw)
    is_met &= report(f"{method}: dashboard {raw:.1f} ms from raw rows, {stored:.1f} ms aggregated: {raw / stored:.0f}x   target 50, floor 20 at full size",
                     raw >= stored * settings.size(2, 20))
    ok(session, f"INSERT INTO tracked VALUES ({START} + '100 hours', 0, 1)")
    before = rows_read(session)
    refresh(session, "hourly")
    read, bucket = rows_read(session) - before, PER_HOUR * devices + 1
    # Columnar scans read whole vectors, so a query for the bucket reads more than its rows.
    ok(session, f"SELECT device, avg(value) FROM tracked WHERE at >= {START} + '100 hours' AND at < {START} + '101 hours' GROUP BY 1")
    queried = rows_read(session) - before - read
    is_met &= report(f"{method}: the refresh after one late row reads {read} rows; a query for its bucket of {bucket} reads {queried}", read <= queried + 1024)
    ok(session, "DROP TABLE tracked CASCADE")
    return is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(1_000_000, 20_000_000))
    arguments = parser.parse_args()
    devices = max(1, round(arguments.rows / (PER_HOUR * HOURS)))
    with scratch.server_and_directory("rollups", CONFIG) as (server, _):
        results = [measure(server.connect(options=PATH), method, devices) for method in ("heap", "columnar")]
    figures.save(arguments, not all(results))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
