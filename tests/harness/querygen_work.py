"""The work of a plan, for the query fuzzer: rows that its scans read, and pairs that its joins visit. Neither depends on the machine."""

import json
import math
import re
from dataclasses import dataclass

from .session import ok

#: A row or a pair in a batch costs a small fraction of a row that is fetched through a B-tree.
_MAX_RATIO = 30
#: This many rows of a stripe count as one, since most of them are never decoded.
_STRIPE_ROWS = 4
#: Scans read whole vectors. This allows for four.
_ALLOWANCE = 4 * 1024 // _STRIPE_ROWS
_JOINS = ("Nested Loop", "Hash Join", "Merge Join", "VectorJoin")


@dataclass(frozen=True)
class Work:
    rows_read: int
    pairs: int = 0

    def far_exceeds(self, reference):
        return self.rows_read + self.pairs > _MAX_RATIO * (reference.rows_read + reference.pairs) + _ALLOWANCE


def rows_read(session):
    """The rows and index entries that have been read in the session's schema. The sum is the same before and after pending counts are flushed."""
    counts = ok(session, """SELECT amname, sum(pg_stat_get_tuples_returned(c.oid) + pg_stat_get_xact_tuples_returned(c.oid))
        FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE relnamespace = current_schema()::regnamespace GROUP BY amname""")
    return sum(int(count) // (_STRIPE_ROWS if method in ("columnar", "columnstore") else 1) for method, count in counts)


def plan_nodes(rows):
    """All nodes of the result of EXPLAIN (FORMAT JSON)."""
    pending = [json.loads(rows[0][0])[0]["Plan"]]
    while pending:
        node = pending.pop()
        pending += node.get("Plans", ())
        yield node


def pairs_visited(nodes, tables):
    """The pairs of all joins of an executed plan over these tables."""
    return round(sum(_pairs(node, tables) for node in nodes if node.get("Custom Plan Provider", node["Node Type"]) in _JOINS))


def _pairs(join, tables):
    if "Pairs Visited" in join:
        return join["Pairs Visited"]
    if join["Join Type"] in ("Right Semi", "Right Anti") and ("Join Filter" in join or "Range Cond" in join):
        return _pairs_with_equal_keys(join, tables)
    return join["Actual Loops"] * (join["Actual Rows"] + join.get("Rows Removed by Join Filter", 0) + join.get("Rows Removed by Filter", 0))


def _pairs_with_equal_keys(join, tables):
    """A join that marks its build rows neither returns nor removes the pairs that match, so their number is derived from its inputs."""
    probe, build = (child for child in join["Plans"] if child["Parent Relationship"] not in ("InitPlan", "SubPlan"))
    condition = str(join.get("Hash Cond", join.get("Merge Cond", "")))
    distinct = [max(table.column(name).distinct for table in tables) for name in set(re.findall(r"\.(id|kf|km)\b", condition))]
    # An inequality holds for about half of the pairs.
    share = 0.5 if "Range Cond" in join else 1
    return probe["Actual Loops"] * probe["Actual Rows"] * build["Actual Rows"] * share / max(1, math.prod(distinct))
