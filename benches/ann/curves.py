"""Recall-throughput curves: interpolation and an SVG plot."""

import math
from itertools import pairwise
from typing import NamedTuple

WIDTH, HEIGHT = 720, 440
LEFT, RIGHT, TOP, BOTTOM = 80, 700, 70, 385
MIN_RECALL = 0.8
COLORS = {"Orochi": "#0969da", "pgvector": "#bc4c00"}


class Point(NamedTuple):
    recall: float
    rate: float


def rate_at(curve: list[Point], recall: float) -> float:
    """The best rate at a recall or above, interpolated geometrically between settings; NaN if it is never reached."""
    rates = [point.rate for point in curve if point.recall >= recall]
    rates += [low.rate * (high.rate / low.rate) ** ((recall - low.recall) / (high.recall - low.recall))
              for low, high in pairwise(curve) if low.recall < recall <= high.recall]
    return max(rates, default=math.nan)


def plot(title: str, curves: dict[tuple[str, str], list[Point]]) -> str:
    """Plots curves, keyed by engine and index type, with a logarithmic rate axis."""
    curves = {key: [point for point in curve if point.recall >= MIN_RECALL] for key, curve in curves.items()}
    rates = [point.rate for curve in curves.values() for point in curve]
    low, high = min(rates) / 1.3, max(rates) * 1.3

    def x(recall: float) -> int:
        return round(LEFT + (RIGHT - LEFT) * (recall - MIN_RECALL) / (1 - MIN_RECALL))

    def y(rate: float) -> int:
        return round(BOTTOM - (BOTTOM - TOP) * math.log(rate / low, high / low))

    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="13" text-anchor="middle">',
             f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
             f'<text x="{WIDTH // 2}" y="24" font-size="12">{title}</text>',
             f'<text x="{(LEFT + RIGHT) // 2}" y="{HEIGHT - 12}">recall@10</text>',
             f'<text transform="translate(18 {(TOP + BOTTOM) // 2}) rotate(-90)">queries per second, one client</text>']
    for recall in (0.8, 0.85, 0.9, 0.95, 1):
        parts.append(f'<path d="M{x(recall)} {TOP}V{BOTTOM}" stroke="#ddd"/><text x="{x(recall)}" y="{BOTTOM + 18}">{recall:.2f}</text>')
    for rate in (step * 10**power for power in range(6) for step in (1, 2, 5)):
        if low <= rate <= high:
            parts.append(f'<path d="M{LEFT} {y(rate)}H{RIGHT}" stroke="#ddd"/><text x="{LEFT - 6}" y="{y(rate) + 4}" text-anchor="end">{rate:,}</text>')
    for number, ((engine, kind), curve) in enumerate(curves.items()):
        line = f'fill="none" stroke="{COLORS[engine]}" stroke-width="2" stroke-dasharray="{"none" if kind == "hnsw" else "6 4"}"'
        legend = LEFT + 155 * number
        parts.append(f'<path d="M{legend} 48h26" {line}/><text x="{legend + 32}" y="52" text-anchor="start">{engine} {kind}</text>')
        parts.append(f'<polyline points="{" ".join(f"{x(point.recall)},{y(point.rate)}" for point in curve)}" {line}/>')
        parts.append("".join(f'<circle cx="{x(point.recall)}" cy="{y(point.rate)}" r="3" fill="{COLORS[engine]}"/>' for point in curve))
    return "\n".join([*parts, "</svg>\n"])
