"""Draws the latest results of tpch, wide and tpcds as a chart in .build/bench.

    make bench NAME=chart SIZE=full
"""

import json
import math
import statistics
import sys
from pathlib import Path

from benches.common.race import FIGURES, settings

SUITES = {"tpch": "TPC-H", "wide": "Web analytics", "tpcds": "TPC-DS"}
WIDTH, LEFT, TOP, ROW_HEIGHT, OCTAVE = 760, 200, 50, 60, 65
#: The axis runs from 1/16 to 16.
OCTAVES = 4


def read_ratios(path: Path) -> list[float]:
    """Each query's time relative to DuckDB with two threads."""
    if not path.exists():
        sys.exit(f"{path} does not exist: run the benchmark first")
    figures = json.loads(path.read_text(encoding="utf-8"))
    pairs = [(query["ours"], query["seconds"].get("DuckDB 2", [None])) for query in figures["queries"].values()]
    if figures["problems"] or any(ours is None or None in theirs for ours, theirs in pairs):
        sys.exit(f"{path} is from a run with failed or missing queries")
    return [ours / min(theirs) for ours, theirs in pairs]


def position(ratio: float) -> int:
    """Ratios beyond the axis are drawn at its ends."""
    return round(LEFT + OCTAVE * min(max(math.log2(ratio) + OCTAVES, 0), 2 * OCTAVES))


def draw(suites: dict[str, list[float]]) -> str:
    """One row per suite, with a dot per query and a bar at the geometric mean."""
    bottom = TOP + ROW_HEIGHT * len(suites)
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + 35}" font-family="sans-serif" font-size="13">',
             '<rect width="100%" height="100%" fill="white"/>',
             '<text x="15" y="28" font-size="15">Query time relative to DuckDB with 2 threads. Each dot is a query; left is faster.</text>']
    for octave in range(-OCTAVES, OCTAVES + 1):
        x, label = position(2 ** octave), f"1/{2 ** -octave}" if octave < 0 else 2 ** octave
        parts += [f'<path d="M{x} {TOP}V{bottom}" stroke="{"#ddd" if octave else "#444"}"/>',
                  f'<text x="{x}" y="{bottom + 20}" text-anchor="middle">{label}</text>']
    for row, (name, ratios) in enumerate(suites.items()):
        y, mean = TOP + ROW_HEIGHT * row + ROW_HEIGHT // 2, statistics.geometric_mean(ratios)
        dots = "".join(f'<circle cx="{position(ratio)}" cy="{y + number % 7 * 4 - 12}" r="3.5"/>' for number, ratio in enumerate(ratios))
        parts += [f'<text x="15" y="{y - 4}" font-weight="bold">{name}</text>', f'<text x="15" y="{y + 14}">geometric mean {mean:.2f}</text>',
                  f'<g fill="#1f77b4" fill-opacity="0.55">{dots}</g>', f'<path d="M{position(mean)} {y - 22}v44" stroke="#d62728" stroke-width="3"/>']
    return "\n".join([*parts, "</svg>\n"])


def main() -> None:
    chart = draw({title: read_ratios(FIGURES / f"{name}-{settings.SIZE}.json") for name, title in SUITES.items()})
    path = FIGURES / "query-times.svg"
    path.write_text(chart, encoding="utf-8")
    print(f"wrote {path}")


if __name__ == "__main__":
    main()
