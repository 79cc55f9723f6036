"""Large changes, hot rows, spills and the first load of a history, on a columnar table beside a heap.

    make bench NAME=changes SIZE=full

Each side has a table of 5 million rows and 20 columns; at the small size 50,000. Both are in one server and take turns, so only the ratios mean something, and
results are compared before times. Exits with 1 if a result differs or, at full size, above a bar.
"""

import argparse
import contextlib
import sys
import time
from collections.abc import Callable, Iterator

from benches.storage.memory import Watch
from harness import scratch, settings
from harness.server import Server
from harness.session import ok

#: What was measured, how much it is on the heap and with Orochi, and how many times the first the second may be.
Figure = tuple[str, float, float, float]

SIDES = ("heap", "columnar")
#: Megabytes that a session may take for a statement, and seconds after which the mover has to have cleaned up behind it.
MOST_MB, MOST_SECONDS = 256, 60
CONFIG = {"fsync": "on", "shared_buffers": "4GB", "max_wal_size": "32GB", "checkpoint_timeout": "1h", "wal_level": "replica", "jit": "off",
          "autovacuum": "off", "max_parallel_workers_per_gather": "0", "max_locks_per_transaction": "1024", "orochi.mover_enabled": "off"}
COLUMNS = {
    "id": "i::bigint", "a": "i % 1000", "b": "i % 77", "scattered": "abs(hashint4(i) % 10)", "price": "(i % 99991 / 100.0)::numeric(10, 2)",
    "at": "timestamptz '2026-01-01 UTC' + i * interval '1 second'", "day": "date '2026-01-01' + i / 20000",
    "state": "(ARRAY['new', 'paid', 'sent'])[1 + i % 3]",
    "note": "'note ' || i % 50021", "flag": "i % 5 = 0", **{f"n{n}": f"abs(hashint4(i + {n}) % {10 ** n})" for n in range(1, 7)},
    **{f"f{n}": f"(i % {97 * n}) / 8.0::float8" for n in range(1, 5)}}
QUERY = "SELECT state, count(*), sum(b), sum(price), max(at) FROM t GROUP BY 1 ORDER BY 1"
SPILLS = {"count(DISTINCT)": "SELECT count(DISTINCT id * 7919 + n6) FROM t",
          "GROUP BY": "SELECT count(*), sum(s), max(c) FROM (SELECT n6, a, sum(b) AS s, count(*) AS c FROM t GROUP BY 1, 2) g",
          "GROUP BY text": "SELECT count(*), sum(s) FROM (SELECT note, n3, sum(price) AS s FROM t GROUP BY 1, 2) g",
          "join": "SELECT count(*), sum(x.a + y.b), max(y.note) FROM t x JOIN t y ON x.id = y.id + y.n1"}


class Side:
    """A session in the schema of one access method."""

    def __init__(self, server: Server, name: str, database: str = "postgres") -> None:
        self.name = name
        self.session = server.connect(database, options={"search_path": name, "default_table_access_method": name})
        self.run(f"CREATE SCHEMA IF NOT EXISTS {name}")

    def run(self, sql: str) -> list[tuple[str, ...]]:
        """Rows of a statement."""
        return ok(self.session, sql)

    def number(self, sql: str) -> float:
        """The only value of a query."""
        return float(self.run(sql)[0][0])

    def timed(self, sql: str, rounds: int = 1) -> tuple[float, list[tuple[str, ...]]]:
        """The least seconds that a statement takes, and its rows."""
        times = []
        for _ in range(rounds):
            start = time.perf_counter()
            rows = self.run(sql)
            times.append(time.perf_counter() - start)
        return min(times), rows

    def fill(self, rows: int) -> None:
        """Makes the table."""
        columns = ", ".join(f"{value} AS {name}" for name, value in COLUMNS.items())
        self.run(f"CREATE TABLE t AS SELECT {columns} FROM generate_series(1, {rows}) i")
        if self.name == "columnar":
            self.run("CALL orochi.columnar_compact('t')")
        self.run("VACUUM t")
        self.run("ANALYZE t")

    def change(self, sql: str) -> tuple[float, float, float]:
        """Seconds, megabytes of WAL, and megabytes by which the table grows."""
        state = "SELECT (pg_current_wal_insert_lsn() - '0/0') / 1e6, pg_total_relation_size('t') / 1e6"
        before, = self.run(state)
        seconds, _ = self.timed(sql)
        after, = self.run(state)
        return seconds, float(after[0]) - float(before[0]), float(after[1]) - float(before[1])


def equal(what: str, found: list[object]) -> None:
    """Ends if the sides differ."""
    if found[0] != found[1]:
        sys.exit(f"{what}: {found[0]} on the heap, but {found[1]}")


@contextlib.contextmanager
def sides_in(server: Server, database: str, template: str | None = None) -> Iterator[list[Side]]:
    """Both sides in a database. With a template that is a copy, which goes afterwards."""
    if template:
        server.query(f"CREATE DATABASE {database} TEMPLATE {template} STRATEGY file_copy")
    sides = [Side(server, name, database) for name in SIDES]
    yield sides
    for side in sides:
        side.session.close()
    if template:
        server.query(f"DROP DATABASE {database} WITH (FORCE)")


def cleaned(server: Server, side: Side, rows: int) -> float:
    """Seconds until the mover has the stripes say which rows there are, but for the few that it leaves alone."""
    living, start = side.number("SELECT count(*) FROM t"), time.perf_counter()
    server.psql("ALTER SYSTEM SET orochi.mover_enabled = on; SELECT pg_reload_conf()")
    while time.perf_counter() - start < 2 * MOST_SECONDS:
        if abs(side.number("SELECT coalesce(sum(rows - deleted), 0) FROM orochi.columnar_stripes('t')") - living) <= 2000 + rows / 1000:
            break
        time.sleep(0.2)
    seconds = time.perf_counter() - start
    server.psql("ALTER SYSTEM RESET orochi.mover_enabled; SELECT pg_reload_conf()")
    return seconds


def one_change(server: Server, title: str, sql: str, rows: int) -> Iterator[Figure]:
    """A statement on a copy of the tables."""
    with sides_in(server, "changed", "filled") as sides:
        sides[0].run(QUERY)
        sides[1].run(QUERY)
        heap = sides[0].change(sql)
        with Watch(sides[1].session.info.backend_pid) as memory:
            ours = sides[1].change(sql)
        # The table as it was takes turns with it, for the machine may be faster or slower by now.
        with sides_in(server, "filled") as unchanged:
            turns = [(unchanged[1].timed(QUERY)[0], *sides[1].timed(QUERY)) for _ in range(3)]
        before, after, found = min(turn[0] for turn in turns), min(turn[1] for turn in turns), turns[0][2]
        yield f"{title}: seconds", heap[0], ours[0], 2.5
        yield "  WAL, MB", heap[1], ours[1], 1.5
        # A heap does not grow by DELETE.
        if not title.startswith("DELETE"):
            yield "  growth, MB", heap[2], ours[2], 1.5
        yield "  a query before and after, seconds", before, after, 1.5
        yield "  memory beside its limit, MB", MOST_MB, memory.anonymous, 1
        yield "  until the mover is done beside its limit, seconds", MOST_SECONDS, cleaned(server, sides[1], rows), 1
        expected = sides[0].run(QUERY)
        equal(title, [expected, found])
        equal(title, [expected, sides[1].run(QUERY)])


def bulk(server: Server, _: list[Side], rows: int) -> Iterator[Figure]:
    """Statements that change many rows."""
    parts = {"all": "true", "a tenth, scattered": "scattered = 3", "a tenth in one range": f"id BETWEEN {rows // 2} AND {rows // 2 + rows // 10}"}
    statements = {f"UPDATE of {name}": f"UPDATE t SET b = a * 2 WHERE {where}" for name, where in parts.items()}
    statements |= {f"DELETE of {name}": f"DELETE FROM t WHERE {where}" for name, where in parts.items()}
    statements["MERGE of a fifth"] = """MERGE INTO t USING public.news n ON t.id = n.id WHEN MATCHED THEN UPDATE SET b = n.b
                                        WHEN NOT MATCHED THEN INSERT (id, b, state) VALUES (n.id, n.b, 'new')"""
    for title, sql in statements.items():
        yield from one_change(server, title, sql, rows)
    with sides_in(server, "filled") as sides:
        for side in sides:
            side.run("ALTER TABLE t ADD PRIMARY KEY (id)")
    for title, sql in statements.items():
        yield from one_change(server, f"{title}, with a key", sql, rows)


def hot_rows(server: Server, sides: list[Side], rows: int) -> Iterator[Figure]:
    """Updates of one row. An index on the column keeps the heap from HOT updates."""
    count = rows // 500
    update = "UPDATE hot SET n = n + 1 WHERE id = 7"
    for title, end in (("in one transaction", ""), ("beside an idle one", "COMMIT;")):
        idle = server.connect()
        seconds, halves, reads = [], [], []
        for side in sides:
            side.run("DROP TABLE IF EXISTS hot; CREATE TABLE hot (id int PRIMARY KEY, n int); CREATE INDEX ON hot (n)")
            side.run("INSERT INTO hot SELECT i, 0 FROM generate_series(1, 5000) i; ANALYZE hot; SET synchronous_commit = off")
            ok(idle, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            half = f"DO $$ BEGIN FOR i IN 1..{count // 2} LOOP {update}; {end} END LOOP; END $$"
            side.run("SELECT" if end else "BEGIN")
            halves = [side.timed(half)[0] for _ in range(2)]
            side.run("SELECT" if end else "COMMIT")
            seconds.append(sum(halves))
            read, found = side.timed("SELECT n FROM hot WHERE id = 7", 20)
            equal(title, [[(str(count),)], found])
            reads.append(read * 1000)
            ok(idle, "COMMIT")
        idle.close()
        yield f"{count} updates of one row {title}: seconds", *seconds, 3
        yield "  the first and the second half of them, seconds", *halves, 1.5
        yield "  SELECT of it, ms", *reads, 3


def spills(server: Server, _: list[Side], _rows: int) -> Iterator[Figure]:
    """Groups and joins that are far larger than `work_mem`."""
    written = "SELECT temp_bytes / 1e6 FROM pg_stat_database WHERE datname = current_database()"
    with sides_in(server, "filled") as sides:
        for side in sides:
            side.run("SET work_mem = '4MB'; SET stats_fetch_consistency = none")
        for title, sql in SPILLS.items():
            seconds, results, files = [], [], []
            for side in sides:
                side.run("SELECT pg_stat_force_next_flush()")
                before = side.number(written)
                took, found = side.timed(sql)
                side.run("SELECT pg_stat_force_next_flush()")
                seconds.append(took)
                results.append(found)
                files.append(side.number(written) - before)
            equal(title, results)
            yield f"{title}: seconds", *seconds, 1
            yield "  temporary files, MB", *files, 1


def history(_: Server, sides: list[Side], rows: int) -> Iterator[Figure]:
    """Rows of many days into an empty hypertable, beside making as many partitions of a heap."""
    days, (heap, ours) = rows * 3 // 5000, sides
    table = "CREATE TABLE history (at timestamptz NOT NULL, device int, value float8)"
    heap.run(f"{table} PARTITION BY RANGE (at); SET synchronous_commit = off")
    day = "(timestamptz '2010-01-01 UTC' + {} * interval '24 hours')"
    partition = "CREATE TABLE history_{0} PARTITION OF history FOR VALUES FROM ({1}) TO ({2})"
    plain = sum(heap.timed(partition.format(n, day.format(n), day.format(n + 1)))[0] for n in range(days))
    ours.run(f"{table}; SELECT orochi.create_hypertable('history', 'at', INTERVAL '24 hours')")
    seconds, _ = ours.timed(f"INSERT INTO history SELECT {day.format('i / 4.0')}, i, i FROM generate_series(0, {4 * days - 1}) i")
    equal("chunks", [days, ours.number("SELECT count(*) FROM orochi.show_chunks('history')")])
    yield f"{4 * days} rows into {days} new chunks: seconds", plain, seconds, 1.5


PARTS: dict[str, Callable[[Server, list[Side], int], Iterator[Figure]]] = {"spills": spills, "bulk": bulk, "hot": hot_rows, "history": history}


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(50_000, 5_000_000))
    parser.add_argument("--only", default=",".join(PARTS), help="comma-separated; default %(default)s")
    arguments = parser.parse_args()
    rows, only, missed = arguments.rows, arguments.only.split(","), False
    with scratch.server_and_directory("changes", CONFIG) as (server, _):
        if {"bulk", "spills"} & set(only):
            server.create_database("filled")
            with sides_in(server, "filled") as filled:
                for side in filled:
                    side.fill(rows)
                # Of which a tenth is new.
                filled[0].run(f"CREATE TABLE public.news AS SELECT (i * 5.55)::bigint AS id, i % 13 AS b FROM generate_series(1, {rows // 5}) i")
                filled[0].run("ANALYZE public.news")
        sides = [Side(server, name) for name in SIDES]
        for name, first, second, bar in (figure for part in only for figure in PARTS[part](server, sides, rows)):
            good = second <= first * bar
            missed |= not good
            print(f"{name:60} {first:9.3f} {second:9.3f} {second / max(first, 1e-9):6.2f}   bar: {bar}{'' if good else '   MISSED'}", flush=True)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
