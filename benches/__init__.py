"""Benchmarks by subsystem; `make bench NAME=...` runs one. They start their servers with the test harness."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
