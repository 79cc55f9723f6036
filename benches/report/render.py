"""Renders the results of a run as docs/benchmarks.md, its charts and the README's table."""

import math
import shlex
from dataclasses import dataclass

from benches.common import clickhouse, duck, race
from benches.queries import chart
from benches.report.extract import Result, query_times
from benches.report.selection import BENCHMARKS, DUCKDB, SECTIONS, Benchmark, Figure

PAGE, QUERY_CHART, RECALL_CHART, README = "docs/benchmarks.md", "docs/query-times.svg", "docs/vector-recall.svg", "README.md"
#: Unused link definitions are invisible. HTML comments are reserved for the tests of examples.
BEGIN, END = "[begin-figures]: # (make bench NAME=report SIZE=full replaces them)", "[end-figures]: #"
IMAGES = {"Queries": "![Query times relative to DuckDB](query-times.svg)", "Vector search": "![Queries per second by recall](vector-recall.svg)"}
SHARED_CPUS = "All servers of a cluster share these CPUs, so its figures show overhead, not scale-out."


@dataclass(frozen=True)
class Conditions:
    """What all results of a run have in common."""

    commit: str
    size: str
    build: str
    postgres: str
    cpus: str
    system: str


def number(value: float) -> str:
    """At least three significant digits, without an exponent."""
    if not 0 < value < math.inf:
        raise ValueError(f"{value} is not a measurement")
    return f"{value:,.{max(0, 2 - math.floor(math.log10(value)))}f}"


def row(figure: Figure, result: Result) -> str:
    ours, theirs = figure.extract(result)
    peer = ["None", "", ""] if theirs is None else [str(figure.peer), number(theirs), f"{number(ours / theirs)}x"]
    return f"| {' | '.join([f'{figure.title} ({figure.unit})', number(ours), *peer, 'higher' if figure.unit.endswith('/s') else 'lower'])} |"


def table(rows: list[str]) -> str:
    return "\n".join(["| Measurement | Orochi | Peer | Peer's result | Ratio | Better |", "|---|--:|---|--:|--:|---|", *rows])


def method(benchmark: Benchmark, result: Result, size: str) -> str:
    fields = result["options"] | result
    if "queries" in result:
        tuning = "default `work_mem` and JIT" if fields["defaults"] else f"`work_mem = {race.CONFIG['work_mem']}`, `jit = {race.CONFIG['jit']}`"
        fields |= {"count": len(result["queries"]), "runs": max(fields["rounds"], 1), "tuning": tuning}
    arguments = " ".join(benchmark.arguments_at(size))
    command = f"make bench NAME={benchmark.name} SIZE={size}" + (f" ARGS={shlex.quote(arguments)}" if arguments else "")
    return f"**{benchmark.title}.** {benchmark.method.format_map(fields)}\n\n    {command}"


def page(conditions: Conditions, results: dict[str, Result]) -> str:
    parts = [f"""# Benchmarks

This page is generated from one run of `make bench NAME=report SIZE={conditions.size}`. [Running benchmarks](../benches/README.md) describes the method.

| Condition | Value |
|---|---|
| Orochi | Commit {conditions.commit}, {conditions.build} |
| Server | {conditions.postgres} |
| CPUs | {conditions.cpus}. {SHARED_CPUS} |
| System | {conditions.system} |
| DuckDB and ClickHouse | `{duck.PACKAGE}` and `{clickhouse.PACKAGE}`, embedded, with 2 threads |

A ratio is Orochi's result divided by the peer's. A heap is an ordinary PostgreSQL table on the same server.
The *mean query* is the geometric mean of each query's best time, with warm caches, and the *worst query* is the one with the highest ratio.
If a peer times out, the timeout counts as its time."""]
    for heading, benchmarks in SECTIONS.items():
        parts += [f"## {heading}", table([row(figure, results[each.name]) for each in benchmarks for figure in each.figures])]
        parts += [IMAGES[heading]] if heading in IMAGES else []
        parts += [method(each, results[each.name], conditions.size) for each in benchmarks]
    return "\n\n".join(parts) + "\n"


def around_figures(readme: str) -> tuple[str, str]:
    """The parts of the README that are not generated."""
    before, _, rest = readme.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise ValueError(f"{README} must contain {BEGIN} and then {END}")
    return before, after


def documents(conditions: Conditions, results: dict[str, Result], readme: str) -> dict[str, str]:
    """The new contents by path."""
    before, after = around_figures(readme)
    summary = [f"These figures are from one run on {conditions.cpus}, with {conditions.postgres}. {SHARED_CPUS} Means are geometric.",
               table([row(figure, results[each.name]) for each in BENCHMARKS for figure in each.figures if figure.in_readme]),
               f"![Query times relative to DuckDB]({QUERY_CHART})"]
    ratios = {each.title: [ours / theirs for ours, theirs in query_times(results[each.name], DUCKDB)] for each in BENCHMARKS if each.in_chart}
    return {PAGE: page(conditions, results), QUERY_CHART: chart.draw(ratios), RECALL_CHART: results["ann"]["plot"],
            README: "\n\n".join([before + BEGIN, *summary, END + after])}
