"""The benchmarks of short statements and scan costs at their small size, where only errors and wrong results fail."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness import settings

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnstore indexes")]


def run(installation, module):
    environment = {**os.environ, "PG_CONFIG": str(installation.bindir / "pg_config"), "OROCHI_SIZE": "ci"}
    done = subprocess.run([sys.executable, "-m", f"benches.queries.{module}"], cwd=Path(__file__).parents[2],
                          env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_short_statements_return_the_same_rows(installation):
    assert "outdated, geometric mean" in run(installation, "short_statements")


def test_scan_costs_forces_every_plan(installation):
    output = run(installation, "scan_costs")
    assert "Not measured" not in output, output
