"""Calibrates the planner's costs of columnstore scans: their CPU time per cost unit, compared with PostgreSQL's plans on cached pages.

    make bench NAME=scan-costs SIZE=full

One table has 400,000 rows, at the small size 40,000, with a column of each kind of type, a B-tree on scattered keys, and a columnstore index.
All pages are in shared buffers. Each plan is forced by the settings that are printed above it, and checked. Costs are the plan's total cost with
the default cost settings. Statements are prepared, and the time of an empty one is subtracted; the least of a few rounds counts.

The reference is the geometric mean of the time per cost unit of PostgreSQL's index-only and sequential scans, whose costs do not include seeks.
"Fair cost" is the cost at which a plan would match the reference. For index scans it is what `execution/lookup_cost.rs` should charge before
its margin. A column's output is measured for all rows, and for 0.2 % of them, where a scan competes with a B-tree.
Exits with 1 if a result differs or, at full size, if a plan cannot be forced or one of Orochi's takes over 3 times the reference per cost unit.
The output of all rows is expected to miss that for unique strings and jsonb, because the planner charges only their pages.
"""

import argparse
import contextlib
import statistics
import sys
from collections.abc import Iterator
from dataclasses import dataclass

from psycopg2.extensions import connection

from benches.common import figures, race
from benches.storage import cpu_time
from harness import columnstore_tables, scratch, settings
from harness.session import ok

LIMIT = 3.0
#: Without the shared cache, a session's own setting decides whether strings are decompressed for each scan.
CONFIG = {"shared_buffers": "1GB", "max_wal_size": "16GB", "wal_level": "minimal", "max_wal_senders": "0", "max_parallel_workers_per_gather": "0",
          "jit": "off", "orochi.shared_cache_mb": "0", **columnstore_tables.NO_MAINTENANCE}
SCATTERED_ROWS = (50, 200, 1000, 5000, 20_000)
#: Short statements are measured in groups of this size, which read different rows.
GROUP = 20
#: 0.2 % of the rows, scattered.
FEW_ROWS = "small BETWEEN 5000 AND 5019"


@dataclass(frozen=True)
class Column:
    title: str
    name: str
    #: Of the row number `i` and a random `r` below 2^31. Zone maps cannot prune such values.
    value: str
    filter: str
    #: A cheap aggregate that needs every value. The maximum of a fixed-length type would come from the zone maps.
    aggregate: str
    is_string: bool = False


COLUMNS = [
    Column("bool", "flag", "r % 100 = 0", "flag", "count(*) FILTER (WHERE flag)"),
    Column("int4", "small", "(r % 10000)::int", "small = 5000", "sum(small)"),
    Column("int8", "big", "r * 1000003", "big BETWEEN 1000000000000000 AND 1001000000000000", "sum(big)"),
    Column("float8", "measure", "r % 1000000 / 8::float8", "measure BETWEEN 60000 AND 60100", "sum(measure)"),
    Column("timestamptz", "at", "to_timestamp(1735689600 + r % 31536000)", "at BETWEEN '2025-07-01' AND '2025-07-02'",
           "count(*) FILTER (WHERE at > '2025-07-01')"),
    Column("numeric", "amount", "(r % 1000000 / 100.0)::numeric(10,2)", "amount BETWEEN 5000 AND 5010", "sum(amount)"),
    Column("uuid", "token", "md5(i::text)::uuid", "token = md5('7')::uuid", "count(*) FILTER (WHERE token > md5('7')::uuid)"),
    Column("text, 20 values", "state", "'state ' || r % 20", "state = 'state 12'", "max(state)", is_string=True),
    Column("text, unique", "email", "left(md5(i::text), 12) || '@mail.example'", "email = left(md5('7'), 12) || '@mail.example'", "max(email)",
           is_string=True),
    Column("jsonb", "details", "jsonb_build_object('channel', 'channel ' || r % 20, 'rating', r % 5, 'reference', to_hex(r))",
           "details->>'channel' = 'channel 12'", "count(*) FILTER (WHERE details <> '{}')", is_string=True),
]


@dataclass(frozen=True)
class Plan:
    #: Each set has the alternatives for a node that the plan must have.
    nodes: list[set[str]]
    settings: dict[str, str]


def disabled(*scans: str) -> dict[str, str]:
    return {f"enable_{scan}": "off" for scan in scans}


WITHOUT_OROCHI = {"orochi.enable_columnar_scan": "off"}
BITMAP = Plan([{"Bitmap Heap Scan"}], WITHOUT_OROCHI | disabled("seqscan", "indexscan"))
INDEX = Plan([{"Index Scan"}], WITHOUT_OROCHI | disabled("seqscan", "bitmapscan"))
INDEX_ONLY = Plan([{"Index Only Scan"}], INDEX.settings)
SEQUENTIAL = Plan([{"Seq Scan"}], WITHOUT_OROCHI | disabled("indexscan", "bitmapscan"))
STRIPES = Plan([{"VectorAggregate"}, {"ColumnstoreScan"}], disabled("indexscan", "bitmapscan"))
#: On the small table, the planner counts the rows of a string range with PostgreSQL's node.
COLLATED_STRIPES = Plan([{"VectorAggregate", "Aggregate"}, {"ColumnstoreScan"}], STRIPES.settings)
UNCACHED_STRIPES = Plan(STRIPES.nodes, STRIPES.settings | {"orochi.cache_size_mb": "1"})
UNCOVERED = Plan([{"VectorAggregate"}, {"ColumnstoreScan", "HeapScan"}], STRIPES.settings)


@dataclass(frozen=True)
class Case:
    title: str
    statements: list[str]
    #: The rows that each statement reads.
    rows: int


@dataclass(frozen=True)
class Timing:
    case: Case
    seconds: float
    cost: float

    @property
    def per_unit(self) -> float:
        return self.seconds / self.cost


class Calibration:
    """Measures plans in one session, and prints them relative to the reference."""

    def __init__(self, session: connection, rows: int, rounds: int) -> None:
        self.session = session
        self.rounds = rounds
        self.unforced: list[str] = []
        self.round_trip = self.seconds(self.prepare(["SELECT 1"] * GROUP))
        index_only = self.measure(INDEX_ONLY, scattered("count(*)", rows))
        sequential = self.measure(SEQUENTIAL, mixed_scans(rows))
        self.reference: float = race.geometric_mean(timing.per_unit for timing in index_only + sequential)
        print(f"{'':44}{'us':>10}{'ns/row':>9}{'cost':>10}{'us/unit':>9}{'relative':>10}{'fair cost':>11}")
        self.show("Index-only scans", INDEX_ONLY, index_only)
        self.show("Sequential scans", SEQUENTIAL, sequential)

    @contextlib.contextmanager
    def forcing(self, plan: Plan) -> Iterator[None]:
        for name, value in plan.settings.items():
            ok(self.session, f"SET {name} = {value}")
        yield
        ok(self.session, "RESET ALL")

    def prepare(self, statements: list[str]) -> list[str]:
        ok(self.session, "DEALLOCATE ALL")
        for number, statement in enumerate(statements):
            ok(self.session, f"PREPARE s{number} AS {statement}")
        return [f"EXECUTE s{number}" for number in range(len(statements))]

    def seconds(self, statements: list[str]) -> float:
        """The time per statement. The first two runs fill the caches."""
        times = [cpu_time.measure(self.session, statements)[0] for _ in range(2 + self.rounds)]
        return min(times[2:]) / len(statements)

    def measure(self, plan: Plan, cases: list[Case]) -> list[Timing]:
        timings = []
        for case in cases:
            expected = columnstore_tables.reference(self.session, case.statements[0])
            with self.forcing(plan):
                executions = self.prepare(case.statements)
                plans = [columnstore_tables.plan_nodes(self.session, execution, "COSTS") for execution in executions]
                names = [node.get("Custom Plan Provider", node["Node Type"]) for node in plans[0]]
                if ok(self.session, executions[0]) != expected:
                    sys.exit(f"{case.title}: the results differ")
                if any(alternatives.isdisjoint(names) for alternatives in plan.nodes):
                    self.unforced.append(f"{case.title}: {', '.join(names)}")
                    continue
                cost = statistics.mean(nodes[0]["Total Cost"] for nodes in plans)
                # EXPLAIN rounds costs to hundredths.
                timings.append(Timing(case, self.seconds(executions) - self.round_trip, max(cost, 0.01)))
        return timings

    def show(self, title: str, plan: Plan, timings: list[Timing]) -> None:
        print(f"\n{title} ({', '.join(f'{name} = {value}' for name, value in plan.settings.items())})")
        for timing in timings:
            per_row = f"{timing.seconds / timing.case.rows * 1e9:.1f}" if timing.case.rows else ""
            figures.record(f"{title}: {timing.case.title}", timing.per_unit, self.reference)
            print(f"  {timing.case.title:42}{timing.seconds * 1e6:10.0f}{per_row:>9}{timing.cost:10.1f}{timing.per_unit * 1e6:9.3f}"
                  f"{timing.per_unit / self.reference:10.2f}{timing.seconds / self.reference:11.0f}", flush=True)

    def run(self, title: str, plan: Plan, cases: list[Case]) -> list[Timing]:
        timings = self.measure(plan, cases)
        self.show(title, plan, timings)
        return timings

    def show_planning(self, statement: str) -> None:
        """Planning has no cost of its own. EXPLAIN parses, plans and initializes a statement, of which a prepared one needs only the last."""
        print("\nParsing and planning of the scan of 100 adjacent rows")
        for title, plan in (("sequential scan", SEQUENTIAL), ("columnstore scan", STRIPES)):
            with self.forcing(plan):
                execution, = self.prepare([statement])
                seconds = self.seconds([f"EXPLAIN {statement}"] * GROUP) - self.seconds([f"EXPLAIN {execution}"] * GROUP)
            print(f"  {title:42}{seconds * 1e6:10.0f}{seconds / self.reference:49.0f}")


def load(session: connection, rows: int) -> None:
    """`id` follows the heap's order, and `key` is a random permutation."""
    values = ", ".join(f"{column.value} AS {column.name}" for column in COLUMNS)
    ok(session, f"""CREATE TABLE t AS SELECT i AS id, key, {values}
        FROM (SELECT i, hashint4(i)::bigint & 2147483647 AS r, row_number() OVER (ORDER BY hashint4(-i), i)::int AS key
              FROM generate_series(1, {rows}) i ORDER BY i) numbers""")
    ok(session, "CREATE INDEX ON t (key)")
    ok(session, "VACUUM (FREEZE, ANALYZE) t")
    ok(session, f"CREATE INDEX ON t USING columnstore (id, {', '.join(column.name for column in COLUMNS)})")
    columnstore_tables.cover(session)
    # Sequential scans of a large table would not keep its pages in shared buffers.
    with_bitmap = "SET LOCAL enable_seqscan = off; SET LOCAL enable_indexscan = off"
    ok(session, f"{with_bitmap}; SELECT sum(small) FROM t WHERE key > 0")


def scattered(aggregate: str, rows: int) -> list[Case]:
    cases = []
    for count in SCATTERED_ROWS:
        starts = range(0, rows - count + 1, count)[:max(2, min(GROUP, 20_000 // count))]
        cases.append(Case(f"{count} scattered rows", [f"SELECT {aggregate} FROM t WHERE key > {start} AND key <= {start + count}" for start in starts], count))
    return cases


def full_scan(title: str, aggregates: str, condition: str, rows: int) -> Case:
    return Case(title, [f"SELECT {aggregates} FROM t WHERE {condition}"], rows)


def column_scans(columns: list[Column], rows: int) -> list[Case]:
    filters = [full_scan(f"filter: {column.title}", "count(*)", column.filter, rows) for column in columns]
    outputs = [full_scan(f"output: {column.title}", column.aggregate, "true", rows) for column in columns]
    few_outputs = [full_scan(f"output of 0.2 %: {column.title}", column.aggregate, FEW_ROWS, rows) for column in columns]
    return filters + outputs + few_outputs


def other_filters(rows: int) -> list[Case]:
    """The conditions besides equalities that a B-tree can serve."""
    conditions = {
        "int4 among 5": f"small IN ({values('7 * {}', 5)})",
        "int4 among 200": f"small IN ({values('49 * {}', 200)})",
        "int8 among 200": f"big IN ({values('1000003 * {}', 200)})",
        "uuid among 30": f"token IN ({values('md5({}::text)::uuid', 30)})",
        "text among 30": f"email IN ({values('md5({}::text)', 30)})",
        "int4 or int8": "small = 5000 OR big = 1000003",
        "text prefix": "email LIKE '700%'",
    }
    return [full_scan(f"filter: {title}", "count(*)", condition, rows) for title, condition in conditions.items()]


def values(template: str, count: int) -> str:
    return ", ".join(template.format(number) for number in range(1, count + 1))


def mixed_scans(rows: int) -> list[Case]:
    every_column = ", ".join(column.aggregate for column in COLUMNS)
    return [
        full_scan("count(*)", "count(*)", "true", rows),
        full_scan("int4 filter, numeric of 50 %", "sum(amount)", "small < 5000", rows),
        full_scan("int4 filter, numeric of 0.2 %", "sum(amount)", FEW_ROWS, rows),
        full_scan("int4 filter, all columns of 0.2 %", every_column, FEW_ROWS, rows),
    ]


def pruned_scans(rows: int) -> list[Case]:
    starts = range(100, rows - 100, rows // GROUP)
    return [
        Case("no row", [f"SELECT sum(small) FROM t WHERE id = -{start}" for start in starts], 0),
        Case("100 adjacent rows", [f"SELECT sum(small) FROM t WHERE id > {start} AND id <= {start + 100}" for start in starts], 100),
    ]


def calibrate(calibration: Calibration, rows: int) -> list[Timing]:
    """Returns the timings of Orochi's scans."""
    calibration.run("Index scans", INDEX, scattered("sum(small)", rows))
    calibration.run("Bitmap scans", BITMAP, scattered("sum(small)", rows))
    ours = calibration.run("Stripes", STRIPES, column_scans(COLUMNS, rows) + mixed_scans(rows))
    ours += calibration.run("Stripes with other filters", STRIPES, other_filters(rows))
    text_range = full_scan("filter: text range", "count(*)", "email BETWEEN '7' AND '8'", rows)
    ours += calibration.run("Stripes with a collation", COLLATED_STRIPES, [text_range])
    strings = [column for column in COLUMNS if column.is_string]
    ours += calibration.run("Stripes without the string cache", UNCACHED_STRIPES, column_scans(strings, rows))
    pruned = pruned_scans(rows)
    ours += calibration.run("Starting a scan that zone maps prune", STRIPES, pruned)
    calibration.show_planning(pruned[-1].statements[0])
    for changed in ("hashint4(id) % 100 = 0", "id % 20 = 0"):
        ok(calibration.session, f"UPDATE t SET flag = flag WHERE {changed}")
        share = 1 - columnstore_tables.coverage(calibration.session)
        ours += calibration.run(f"{share:.0%} uncovered blocks", UNCOVERED, mixed_scans(rows))
    return ours


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(40_000, 400_000), help=f"at least {max(SCATTERED_ROWS)}")
    parser.add_argument("--rounds", type=int, default=settings.size(1, 5), help="measured runs of each statement")
    options = parser.parse_args()
    if options.rows < max(SCATTERED_ROWS) or options.rounds < 1:
        parser.error(f"--rows must be at least {max(SCATTERED_ROWS)}, and --rounds at least 1")
    with scratch.server_and_directory("scan-costs", CONFIG) as (server, _), contextlib.closing(server.connect()) as session:
        load(session, options.rows)
        cpu_time.share_cpu(session)
        calibration = Calibration(session, options.rows, options.rounds)
        ours = calibrate(calibration, options.rows)
    print(f"\nReference: {calibration.reference * 1e6:.3f} us per cost unit")
    for problem in calibration.unforced:
        print(f"Not measured, because the planner chose another plan: {problem}")
    worst = max((timing.per_unit / calibration.reference for timing in ours), default=0.0)
    is_missed = worst > LIMIT or bool(calibration.unforced)
    print(f"Orochi's worst scan, relative to the reference: {worst:.2f}   limit: {LIMIT}{'   MISSED' if race.FULL and is_missed else ''}")
    figures.save(options, is_missed)
    sys.exit(race.FULL and is_missed)


if __name__ == "__main__":
    main()
