"""The plans in docs/guides/distributed-planner.md are those of a cluster."""

import re
from pathlib import Path

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

GUIDE = Path(__file__).parents[2] / "docs/guides/distributed-planner.md"


@pytest.mark.slow
def test_plans(installation):
    examples = re.findall(r"```sql\n(.*?)```\n(?:```text\n(.*?)```)?", GUIDE.read_text(encoding="utf-8"), re.S)
    assert sum(bool(plan) for _, plan in examples) >= 5
    cluster = Cluster(installation)
    try:
        session = cluster.start().connect()
        for statement, plan in examples:
            found = [line for line, in ok(session, statement) or []]
            remaining = iter(found)
            for line in plan.splitlines():
                pattern = ".*".join(map(re.escape, line.split("...")))
                assert any(re.fullmatch(pattern, actual) for actual in remaining), "\n".join([line, "is not in", *found])
    finally:
        cluster.destroy()
