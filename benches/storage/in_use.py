"""Reports on a columnar table while an application changes it, the cost and space of those changes, and the memory of an idle session.

    make bench NAME=in-use SIZE=full

pgbench updates random rows by key at a fixed rate, and each report's CPU time is averaged over two minutes. It takes turns with the same
report on an unchanged copy. The mover and autovacuum have their defaults, and nothing is compacted by hand.
`shared_buffers` is 1GB, and there is no parallel query or JIT. Exits with 1 if a result differs or, at full size, above a floor.
"""

import argparse
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from psycopg2.extensions import connection

from benches.common import figures
from benches.storage import cpu_time, scans
from harness import scratch, settings
from harness.server import Server
from harness.session import ok

CONFIG = {"shared_buffers": "1GB", "max_wal_size": "8GB", "wal_level": "replica", "max_parallel_workers_per_gather": "0", "jit": "off"}
ROWS = settings.size(50_000, 500_000)
COLUMNS = "i AS id, i % 50 AS region, (ARRAY['new', 'paid', 'sent'])[1 + abs(hashint4(i) % 3)] AS state, abs(hashint4(i + 1) % 10000) AS amount"
GROUP_BY = "SELECT region, count(*), sum(amount) FROM {} GROUP BY 1 ORDER BY 1"
COUNT = "SELECT count(*) FROM {}"


def create(server: Server, database: str) -> connection:
    """The columnar tables `changed` and `fresh`, and a heap with the same rows."""
    server.create_database(database)
    session = server.connect(database)
    for table, method in (("changed", "columnar"), ("fresh", "columnar"), ("heap", "heap")):
        ok(session, f"CREATE TABLE {table} USING {method} AS SELECT {COLUMNS} FROM generate_series(1, {ROWS}) i; ALTER TABLE {table} ADD PRIMARY KEY (id)")
    ok(session, "VACUUM ANALYZE")
    return session


def update(server: Server, database: str, table: str, rate: int, seconds: int) -> None:
    script = server.root / f"{database}-{table}.sql"
    script.write_text(f"\\set id random(1, {ROWS})\nUPDATE {table} SET amount = amount + 1 WHERE id = :id;\n")
    server.run("pgbench", "-n", "-M", "prepared", "-R", str(rate), "-T", str(seconds), "-f", str(script), server.dsn(database), timeout=seconds + 60)


def report_during(server: Server, rate: int, seconds: int, readers: dict[str, connection], databases: list[str]) -> dict[tuple[str, str], float]:
    """The mean CPU seconds of each reader's reports."""
    spent: dict[tuple[str, str], list[float]] = defaultdict(list)
    reports = {"changed": GROUP_BY.format("changed"), "fresh": GROUP_BY.format("fresh"), "count": COUNT.format("changed"), "heap": COUNT.format("heap")}
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(update, server, database, "changed", rate, seconds) for database in databases]
        while not any(writer.done() for writer in writers):
            time.sleep(0.37)
            for place, session in readers.items():
                for name, sql in reports.items():
                    taken, (rows,) = cpu_time.measure(session, [sql])
                    spent[place, name].append(taken)
                    if name == "count" and rows != [(str(ROWS),)]:
                        sys.exit(f"{place}: count(*) is {rows}")
        for writer in writers:
            writer.result()
    return {key: statistics.mean(times) for key, times in spent.items()}


def reports(server: Server, bars: scans.Bars, seconds: int) -> None:
    readers = {"on the primary": create(server, "reports"), "while an old snapshot is open": create(server, "held")}
    standby = server.replica()
    try:
        server.wait_for_replay(standby)
        readers["on a standby"] = standby.connect("reports")
        old = server.connect("held")
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM changed")
        spent = report_during(server, 1000, seconds, readers, ["reports", "held"])
        old.close()
    finally:
        standby.destroy()
    for place, floor in zip(readers, (2, 6, 2.5), strict=True):
        bars.check_value(f"1,000 changes a second, GROUP BY {place}, relative to fresh", spent[place, "changed"] / spent[place, "fresh"], floor)
        figures.record(f"GROUP BY {place}", spent[place, "changed"], spent[place, "fresh"])
    bars.check_value("  count(*) relative to a heap", spent["on the primary", "count"] / spent["on the primary", "heap"], 0.25)

    spent = report_during(server, 5000, seconds // 4, {"": create(server, "faster")}, ["faster"])
    print(f"5,000 changes a second: GROUP BY {spent['', 'changed'] / spent['', 'fresh']:.2f}, count(*) {spent['', 'count'] / spent['', 'heap']:.2f}")


def worker_seconds(server: Server) -> float:
    """The CPU time of all background processes that are running, and of those that have ended."""
    postmaster = int(Path(server.data / "postmaster.pid").read_text().split()[0])
    ended_ticks = sum(map(int, Path(f"/proc/{postmaster}/stat").read_text().rpartition(")")[2].split()[13:15]))
    return ended_ticks / 100 + sum(map(cpu_time.of_process, server.processes()))


def changes(server: Server, bars: scans.Bars, seconds: int) -> None:
    """The whole server's CPU time for updates, with what the mover and VACUUM do meanwhile."""
    create(server, "changes")
    spent = []
    for table in ("heap", "changed"):
        before = worker_seconds(server)
        update(server, "changes", table, 2000, seconds // 6)
        time.sleep(2)
        spent.append(worker_seconds(server) - before)
    bars.check_value("CPU time of single-row updates, relative to a heap", spent[1] / spent[0], 3.4)


def space(server: Server, bars: scans.Bars, seconds: int) -> None:
    session = create(server, "space")
    ok(session, f"""CREATE PROCEDURE change_all() LANGUAGE plpgsql AS $$ BEGIN FOR i IN 1..{ROWS} LOOP
        UPDATE changed SET amount = amount + 1 WHERE id = 1 + i * 7919::bigint % {ROWS}; IF i % 10 = 0 THEN COMMIT; END IF; END LOOP; END $$""")
    for _ in range(3):
        ok(session, "CALL change_all()")
    ratios = []
    for _ in range(seconds):
        ratios.append(float(ok(session, "SELECT pg_table_size('changed')::float8 / pg_table_size('fresh')")[0][0]))
        if len(ratios) > 20 and ratios[-20] == ratios[-1]:
            break
        time.sleep(1)
    bars.check_value(f"size after three changes of each row: {ratios[0]:.1f} times a fresh copy, settling at", ratios[-1], 2)


def private_megabytes(session: connection) -> float:
    status = Path(f"/proc/{session.info.backend_pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) / 1024


def memory(server: Server, bars: scans.Bars, _seconds: int) -> None:
    server.create_database("memory")
    sessions = {method: server.connect("memory") for method in ("heap", "columnar")}
    for method, session in sessions.items():
        server.query(f"""CREATE TABLE {method} USING {method} AS SELECT {COLUMNS}, 'https://example.com/orders/' || i || '/items?page=' || i % 977 AS url
            FROM generate_series(1, {4 * ROWS}) i; CREATE INDEX ON {method} (amount); ANALYZE {method}""", database="memory")
        for _ in range(4):
            ok(session, f"{GROUP_BY.format(method)}; SELECT max(url) FROM {method} WHERE url LIKE '%page=77%'; SELECT * FROM {method} WHERE amount = 7")
    active = private_megabytes(sessions["columnar"])
    time.sleep(6)
    heap, idle = map(private_megabytes, sessions.values())
    bars.check_value(f"private MB of a dashboard's session: {heap:.0f} with a heap, {active:.0f} while active, and when idle", idle, 25)


PARTS: dict[str, Callable[[Server, scans.Bars, int], None]] = {"memory": memory, "changes": changes, "reports": reports, "space": space}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=settings.size(12, 120))
    parser.add_argument("--only", default=",".join(PARTS), help="comma-separated; default %(default)s")
    options = parser.parse_args()
    bars = scans.Bars()
    for name in options.only.split(","):
        with scratch.server_and_directory("in_use", CONFIG) as (server, _):
            PARTS[name](server, bars, options.seconds)
    figures.save(options, not bars.met, rows=ROWS)
    sys.exit(not bars.met and settings.SIZE == "full")


if __name__ == "__main__":
    main()
