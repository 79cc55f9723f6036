"""Passes a benchmark's measurements to the report, through the file that OROCHI_FIGURES names."""

import argparse
import json
import os
from pathlib import Path

_values: dict[str, tuple[float, float | None]] = {}


def record(name: str, ours: float, peer: float | None = None) -> None:
    """Records an absolute value of Orochi, and the peer's in the same unit."""
    _values[name] = ours, peer


def save(options: argparse.Namespace, missed: bool, **details: object) -> None:
    """Call this only after all results have proved correct. The exit status does not distinguish a wrong result from a missed threshold."""
    if path := os.environ.get("OROCHI_FIGURES"):
        content = {"options": vars(options), "missed": missed, "values": _values, **details}
        Path(path).write_text(json.dumps(content, default=str), encoding="utf-8")
