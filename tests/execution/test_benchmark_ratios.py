"""A timeout of the other side must not improve a benchmark's result."""

import math
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benches.common import race


def test_timeout_counts_as_its_duration():
    queries = [race.Query(name, name, "") for name in ("finished", "timed out")]
    sides = [SimpleNamespace(name="ours", ours=True), SimpleNamespace(name="other", ours=False)]
    contest = race.Race("test", queries, sides, SimpleNamespace(queries=None, against=None, timeout=10))
    contest.times = {"finished": {"ours": [8], "other": [1]}, "timed out": {"ours": [5], "other": [math.inf]}}
    assert race.geometric_mean(contest.against(query, "other") for query in queries) == pytest.approx(2)
    assert math.isnan(race.ratio(*contest.sums().values()))
