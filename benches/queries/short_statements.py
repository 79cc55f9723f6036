"""Short statements of ORMs and page views: their CPU time before and after every table gets a columnstore index.

    make bench NAME=short-statements SIZE=full
    make bench NAME=short-statements SIZE=full ARGS='--states outdated --only history/ --explain'

Over 200 statements run on a shop with its own B-trees and 1 million rows; at the small size a twentieth. Each runs with literals, and prepared,
after enough executions for PostgreSQL to consider its generic plan. Some are measured for several classes of keys, from 5 to thousands of rows.
Two copies of one database take turns, and one of them has the indexes. They have the same statistics in each state:

    covered    Stripes serve all blocks.
    changed    3 % of the rows are updated at random, and nothing is vacuumed.
    outdated   Rows are added, common values become rare and rare ones common. Tables are vacuumed and stripes refreshed, without ANALYZE.

The least CPU time of a few rounds counts. It is the backend's, so parallel query is off. So is JIT; other planner settings have their defaults.
Exits with 1 if a statement fails, a result differs or, at full size, a limit is missed.
"""

import argparse
import contextlib
import random
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass

from psycopg2.extensions import connection

from benches.common import figures, race, results
from benches.datasets.storefront import data
from benches.datasets.storefront.statements import Statement, statements
from benches.storage import cpu_time
from harness import columnstore_tables, scratch, settings
from harness.server import Server
from harness.session import ok

#: Limits for the time with the indexes relative to that without, in each state: the geometric mean, and any statement.
MEAN_LIMIT, WORST_LIMIT = 1.1, 3.0
CONFIG = {"shared_buffers": "1GB", "maintenance_work_mem": "256MB", "max_wal_size": "16GB", "wal_level": "minimal", "max_wal_senders": "0",
          "max_parallel_workers_per_gather": "0", "max_parallel_maintenance_workers": "0", "jit": "off", **columnstore_tables.NO_MAINTENANCE}
STATES = ("covered", "changed", "outdated")
SIDES = ("plain", "indexed")
CHANGED_PERCENT = 3
#: PostgreSQL builds five custom plans before it considers the generic one.
PREPARED_WARMUP = 6
#: While either side is slower by this factor, a statement gets up to so many extra rounds, to rule out noise.
SUSPECT_RATIO, EXTRA_ROUNDS = 1.3, settings.size(1, 4)
#: A statement gets no further round once its rounds have taken this many seconds.
ROUND_BUDGET = 0.25


@dataclass(frozen=True)
class Case:
    statement: Statement
    is_prepared: bool

    def __str__(self) -> str:
        return self.statement.name + (", prepared" if self.is_prepared else "")

    def executions(self) -> list[str]:
        bind = self.statement.execute if self.is_prepared else self.statement.with_literals
        return [bind(binding) for binding in self.statement.bindings()]

    def run(self, session: connection, executions: list[str]) -> tuple[float, list[cpu_time.Rows]]:
        """Returns the seconds and results of some executions, and undoes their writes."""
        if not self.statement.is_write:
            return cpu_time.measure(session, executions)
        ok(session, "BEGIN")
        try:
            return cpu_time.measure(session, executions)
        finally:
            ok(session, "ROLLBACK")

    def warm_up(self, session: connection) -> None:
        if self.is_prepared:
            ok(session, f"DEALLOCATE ALL; {self.statement.prepare()}")
        executions = self.executions()
        repetitions = PREPARED_WARMUP // len(executions) if self.is_prepared and self.statement.parameters else 1
        for _ in range(repetitions):
            self.run(session, executions)

    def plan(self, session: connection, options: str) -> str:
        self.warm_up(session)
        _, (lines,) = self.run(session, [f"EXPLAIN ({options}) {self.executions()[0]}"])
        return "\n".join(line for line, in lines)


@dataclass(frozen=True)
class Timing:
    """Seconds per execution."""

    case: Case
    plain: float
    indexed: float

    @property
    def ratio(self) -> float:
        return self.indexed / self.plain


def measure(case: Case, sessions: list[connection], rounds: int) -> Timing:
    """Raises AssertionError if the statement fails or its results differ."""
    executions = case.executions()
    # The side that runs second finds PostgreSQL's code in the CPU's caches, so the order varies.
    order = random.Random(str(case)).sample(sessions, len(sessions))
    for session in order:
        case.warm_up(session)
    plain: list[float] = []
    indexed: list[float] = []
    for number in range(1, rounds + EXTRA_ROUNDS + 1):
        outcomes = {session: case.run(session, executions) for session in order}
        order.reverse()
        (before, expected), (after, found) = (outcomes[session] for session in sessions)
        for left, right in zip(expected, found, strict=True):
            if difference := results.difference(results.Result(left), results.Result(right), case.statement.is_ordered):
                raise AssertionError(difference)
        plain.append(before)
        indexed.append(after)
        is_settled = number >= rounds and 1 / SUSPECT_RATIO <= min(indexed) / min(plain) <= SUSPECT_RATIO
        if is_settled or sum(plain) + sum(indexed) > ROUND_BUDGET:
            break
    return Timing(case, min(plain) / len(executions), min(indexed) / len(executions))


def copy_database(server: Server, source: str, name: str) -> None:
    server.query(f"CREATE DATABASE {name} TEMPLATE {source} STRATEGY file_copy")


def create_templates(server: Server, scale: float) -> None:
    """Creates a database for each side. ANALYZE runs once, because its sample is random."""
    server.create_database("plain")
    with contextlib.closing(server.connect("plain")) as session:
        data.load(session, scale)
    copy_database(server, "plain", "indexed")
    with contextlib.closing(server.connect("indexed")) as session:
        data.index(session)


def enter_state(session: connection, state: str, is_indexed: bool, scale: float) -> None:
    if state == "outdated":
        data.shift_distributions(session, scale)
    columnstore_tables.await_older_snapshots(session)
    for table in data.TABLES:
        if is_indexed:
            columnstore_tables.cover(session, table.name)
        else:
            ok(session, f"VACUUM (INDEX_CLEANUP on) {table.name}")
    if state == "changed":
        data.change_rows(session, CHANGED_PERCENT)


@contextlib.contextmanager
def sessions_in(server: Server, state: str, scale: float) -> Iterator[list[connection]]:
    """A new session for each side, in a temporary copy of its database."""
    with contextlib.ExitStack() as cleanup:
        sessions = []
        for side in SIDES:
            database = f"{side}_{state}"
            copy_database(server, side, database)
            cleanup.callback(server.query, f"DROP DATABASE {database} (FORCE)")
            with contextlib.closing(server.connect(database)) as session:
                enter_state(session, state, side == "indexed", scale)
            sessions.append(cleanup.enter_context(contextlib.closing(server.connect(database, options={"statement_timeout": "10s"}))))
        cpu_time.share_cpu(*sessions)
        yield sessions


def show_worst(timings: list[Timing], sessions: list[connection], options: argparse.Namespace) -> None:
    print(f"{'':48}{'plain us':>10}{'indexed us':>12}{'ratio':>8}  Orochi's nodes")
    for place, timing in enumerate(sorted(timings, key=lambda timing: -timing.ratio)):
        if place >= options.worst and (timing.ratio <= WORST_LIMIT or not race.FULL):
            break
        nodes = dict.fromkeys(re.findall(r"Custom Scan \((\w+)\)", timing.case.plan(sessions[1], "COSTS off")))
        print(f"{timing.case!s:48}{timing.plain * 1e6:10.0f}{timing.indexed * 1e6:12.0f}{timing.ratio:8.2f}  {', '.join(nodes)}", flush=True)
        if options.explain:
            print(f"\n{timing.case.statement.with_literals(0)}\n")
            for side, session in zip(SIDES, sessions, strict=True):
                print(f"{side}:\n{timing.case.plan(session, 'ANALYZE, BUFFERS')}\n")


def meets_limits(state: str, timings: list[Timing]) -> bool:
    mean = race.geometric_mean(timing.ratio for timing in timings)
    worst = max(timing.ratio for timing in timings)
    for title, is_prepared in (("unprepared", False), ("prepared", True)):
        print(f"{state}, {title}: {race.geometric_mean(timing.ratio for timing in timings if timing.case.is_prepared == is_prepared):.3f}")
    print(f"{state}, with gains counted as 1: {race.geometric_mean(max(timing.ratio, 1) for timing in timings):.3f}")
    for title, value, limit in (("geometric mean", mean, MEAN_LIMIT), ("worst", worst, WORST_LIMIT)):
        figures.record(f"{state}: {title}", value)
        print(f"{state}, {title}: {value:.3f}   limit: {limit}{'   MISSED' if race.FULL and value > limit else ''}", flush=True)
    return mean <= MEAN_LIMIT and worst <= WORST_LIMIT


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=settings.size(0.05, 1.0), help="of the tables; at least 0.05")
    parser.add_argument("--rounds", type=int, default=settings.size(1, 3), help="measured runs of each statement on each side")
    parser.add_argument("--only", default="", metavar="REGEX", help="statements with such a name, as in 'history/totals:large, prepared'")
    parser.add_argument("--states", default=",".join(STATES), help="comma-separated; default %(default)s")
    parser.add_argument("--worst", type=int, default=15, metavar="N", help="statements to print for each state, and at full size all above the limit")
    parser.add_argument("--explain", action="store_true", help="print both plans of these statements, with ANALYZE")
    options = parser.parse_args()
    if unknown := set(options.states.split(",")) - set(STATES):
        parser.error(f"unknown states: {', '.join(sorted(unknown))}")
    if options.scale < 0.05 or options.rounds < 1:
        parser.error("--scale must be at least 0.05, and --rounds at least 1")
    return options


def main() -> None:
    options = arguments()
    cases = [Case(statement, is_prepared) for statement in statements(options.scale) for is_prepared in (False, True)]
    cases = [case for case in cases if re.search(options.only, str(case))]
    if not cases:
        sys.exit(f"no statement matches {options.only}")
    is_met = True
    failures = 0
    with scratch.server_and_directory("short-statements", CONFIG) as (server, _):
        create_templates(server, options.scale)
        for state in options.states.split(","):
            with sessions_in(server, state, options.scale) as sessions:
                print(f"\n{state}: {len(cases)} cases; stripes serve {columnstore_tables.coverage(sessions[1], 'orders'):.0%} of the orders", flush=True)
                timings = []
                for case in cases:
                    try:
                        timings.append(measure(case, sessions, options.rounds))
                    except AssertionError as error:
                        print(f"FAILED {case}: {str(error)[-1000:]}", flush=True)
                        failures += 1
                if timings:
                    show_worst(timings, sessions, options)
                    is_met &= meets_limits(state, timings)
    if failures:
        sys.exit(f"{failures} cases failed")
    figures.save(options, not is_met)
    sys.exit(race.FULL and not is_met)


if __name__ == "__main__":
    main()
