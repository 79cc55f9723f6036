"""WAL file names and timeline histories."""

import re
from pathlib import Path

from .ownership import WAL_SEGMENT


def segment_start(name: str, size: int) -> int:
    return (int(name[-16:-8], 16) << 32) + int(name[-8:], 16) * size


def segment_name(timeline: int, number: int, size: int) -> str:
    high, low = divmod(number, (1 << 32) // size)
    return f"{timeline:08X}{high:08X}{low:08X}"


def history_name(timeline: int) -> str:
    return f"{timeline:08X}.history"


def fork_points(history: str) -> dict[int, int]:
    """The LSN at which each ancestor in a timeline history file ends."""
    return {int(timeline): (int(high, 16) << 32) + int(low, 16) for timeline, high, low in re.findall(r"^(\d+)\s+([0-9A-F]+)/([0-9A-F]+)", history, re.M)}


def precedes_fork(file: Path, forks: dict[int, int]) -> bool:
    """Whether a file in pg_wal is an ancestor's history file, or a segment that is entirely part of the history with these fork points."""
    is_segment = WAL_SEGMENT.fullmatch(file.name)
    if not (is_segment or re.fullmatch(r"[0-9A-F]{8}\.history", file.name)) or (timeline := int(file.name[:8], 16)) not in forks:
        return False
    # Two promotions can choose the same timeline number.
    history = file.with_name(f"{file.name[:8]}.history")
    if history.exists() and fork_points(history.read_text(errors="replace")) != {parent: end for parent, end in forks.items() if parent < timeline}:
        return False
    size = file.stat().st_size
    return not is_segment or segment_start(file.name, size) + size <= forks[timeline]
