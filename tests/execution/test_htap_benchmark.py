"""The mixed workload of make bench-htap at its small size: each snapshot is consistent and no transaction fails."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness import settings


@pytest.mark.slow
@pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")
def test_mixed_workload(installation):
    environment = {**os.environ, "PG_CONFIG": str(installation.bindir / "pg_config"), "OROCHI_SIZE": "ci"}
    done = subprocess.run([sys.executable, "-m", "benches.queries.bench_htap"], cwd=Path(__file__).parents[2],
                          env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "queries/s" in done.stdout, done.stdout + done.stderr
