"""The 99 queries of TPC-DS on columnar tables, beside a heap and DuckDB.

    make bench NAME=tpcds SIZE=full
    make bench NAME=tpcds ARGS='--queries 5,67 --explain plans'

Scale factor 1; at the small size 0.05, where each query runs once. The sides are those of bench_tpch.py, but that the heap gets no nested loops. All tables have their primary keys,
the heap indexes on the foreign keys that the queries join by as well. Every result is compared; where the ORDER BY of a query holds rows for equal
among which its LIMIT chooses, without the LIMIT. A side that takes longer than --timeout is left out, and the others are compared. `--no-heap` omits the heap.

Then the plans are looked at. A query is wholly vectorised if in its plan without workers

- each columnar table is read by a ColumnarScan, or by an index because that costs less;
- each aggregation is a VectorAggregate;
- each join that is eligible is a VectorJoin: one side gives batches, and there is an equality of both sides that is vectorised;

where a node of PostgreSQL's does not count against it that the planner has taken although ours was possible. That, and the reason otherwise, is what
EXPLAIN (VERBOSE) says as "Not Vectorized". Duplicates that a UNION removes are an aggregation; window functions, sorts and other set operations are
not counted. The other queries are listed with their reasons.

Exits with 1 if a result differs or, at full size, if fewer than 85 queries are wholly vectorised or a time limit is missed.
"""

import re

from benches.common import race
from benches.common import racers
from benches.datasets import tpcds
from harness import scratch, settings

#: So many queries have to be wholly vectorised.
BAR = 85
#: Limits of time relative to DuckDB with 2 threads: the geometric mean, and each query.
MEAN_BAR, EACH_BAR = 2.5, 10.0
#: Reasons that are none: PostgreSQL's node was chosen, or the join is not eligible.
CHOSEN = "PostgreSQL's node costs less"
INELIGIBLE = "a join without a vectorizable equality condition"


def queries(scale):
    """The queries as the race wants them."""
    def whole(text):
        return re.sub(r"\bLIMIT\s+\d+\s*;?\s*$", "", text)

    return [race.Query(str(number), f"Q{number}", text, whole=whole(text)) for number, text in tpcds.queries(scale)]


def lacks(node):
    """Why a node of a plan or one below it is not vectorised: a set of reasons."""
    found = {node.get("Not Vectorized")} - {None, CHOSEN, INELIGIBLE}
    if node["Node Type"] == "Seq Scan" and node.get("Schema") == "columnar":
        found.add("a sequential scan")
    if node["Node Type"] in ("Aggregate", "Group") and not has_reason(node):
        found.add("an aggregation of rows that no node of ours gives")
    return found.union(*map(lacks, node.get("Plans", [])))


def has_reason(node):
    """Whether a node that the rows of an aggregation come from says why it is not vectorised."""
    below = [child for child in node.get("Plans", []) if child.get("Parent Relationship") not in ("InitPlan", "SubPlan")]
    return any("Not Vectorized" in child or (child["Node Type"] not in ("Aggregate", "Group", "Custom Scan") and has_reason(child)) for child in below)


def count(contest):
    """Says which queries are not wholly vectorised, and why."""
    serial = next(side for side in contest.sides if side.ours)
    serial.close()
    serial.options.update(racers.SERIAL)
    reasons = {query: lacks(serial.plan(query)) for query in contest.queries}
    for query, found in reasons.items():
        if found:
            print(f"{query.title} is not wholly vectorised: {'; '.join(sorted(found))}")
    contest.bar_least("queries that are wholly vectorised", sum(not found for found in reasons.values()), BAR)


def main():
    """Entry point."""
    options = race.arguments(__doc__, scale=settings.size(0.05, 1.0), indexes="keys", rounds=settings.size(0, 2), timeout=settings.size(10.0, 300.0),
                             no_heap=False)
    with scratch.server_and_directory("tpcds", race.config(options)) as (server, directory):
        connection = server.connect()
        if not options.no_heap:
            tpcds.load(connection, "heap", "heap", options.scale, "all")
        tpcds.load(connection, "columnar", "columnar", options.scale, options.indexes)
        connection.close()
        sides = race.postgres_sides(server, options) + racers.ducks(directory / "tpcds.duckdb", tpcds.for_duckdb(options.scale))
        # PostgreSQL takes the joins of common table expressions for so small that the heap's nested loops would last for hours.
        if not options.no_heap:
            sides[0].options["enable_nestloop"] = "off"
        contest = race.Race("tpcds", queries(options.scale), sides, options)
        contest.run()
        count(contest)
        if any(side.name == "DuckDB 2" for side in sides):
            ratios = [(query, contest.against(query, "DuckDB 2")) for query in contest.queries]
            contest.bar("geometric mean of ours:DuckDB 2", race.geometric_mean(value for _, value in ratios), MEAN_BAR)
            contest.bar_each("ours:DuckDB 2", ratios, EACH_BAR)
        contest.finish()


if __name__ == "__main__":
    main()
