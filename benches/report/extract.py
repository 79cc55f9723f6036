"""Computes figures from what a benchmark has saved with benches.common.figures."""

import math
import statistics
from collections.abc import Callable
from typing import Any

Result = dict[str, Any]
#: Returns Orochi's value, and the peer's if there is a peer.
Extractor = Callable[[Result], tuple[float, float | None]]


def recorded(name: str, factor: float = 1) -> Extractor:
    """A recorded pair, converted to another unit by `factor`."""
    def extract(result: Result) -> tuple[float, float | None]:
        ours, peer = result["values"][name]
        return ours * factor, None if peer is None else peer * factor
    return extract


def recorded_ratio(name: str) -> Extractor:
    """A value that was recorded relative to the peer's."""
    return lambda result: (result["values"][name][0], 1)


def query_times(result: Result, peer: str, side: str = "columnar", kind: str | None = None) -> list[tuple[float, float]]:
    """Each query's best time on both sides, in ms. A peer's timeout counts as its time. Orochi's is an error, because it would flatter the ratio."""
    pairs = []
    for name, query in result["queries"].items():
        if kind in (None, query["kind"]):
            ours, theirs = (min(math.inf if seconds is None else seconds for seconds in query["seconds"][each]) for each in (side, peer))
            if math.isinf(ours):
                raise ValueError(f"query {name} timed out on side {side}")
            pairs.append((ours * 1000, min(theirs, result["options"]["timeout"]) * 1000))
    return pairs


def mean_query(peer: str, side: str = "columnar", kind: str | None = None) -> Extractor:
    """The geometric mean of each side."""
    def extract(result: Result) -> tuple[float, float]:
        ours, theirs = map(statistics.geometric_mean, zip(*query_times(result, peer, side, kind), strict=True))
        return ours, theirs
    return extract


def worst_query(peer: str) -> Extractor:
    """The query with the highest ratio."""
    return lambda result: max(query_times(result, peer), key=lambda pair: pair[0] / pair[1])
