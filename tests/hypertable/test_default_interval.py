"""The default chunk interval grows with the shard count."""

import pytest

from harness import settings

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
HYPERTABLE = "SELECT orochi.create_hypertable('spans', 'at');"
DISTRIBUTE = "SELECT orochi.create_distributed_table('spans', 'device', 4);"
CASES = {
    "shards_first": (DISTRIBUTE + HYPERTABLE, "4 days"),
    "chunks_first": (HYPERTABLE + DISTRIBUTE, "4 days"),
    "default_shards": (DISTRIBUTE.replace(", 4", "") + HYPERTABLE, "32 days"),
    "redistributed": (HYPERTABLE + DISTRIBUTE + DISTRIBUTE.replace("4", "3"), "3 days"),
    "argument": (HYPERTABLE.replace("'at'", "'at', interval '1 day'") + DISTRIBUTE, "1 day"),
    "changed": (HYPERTABLE + "SELECT orochi.set_chunk_time_interval('spans', interval '1 day');" + DISTRIBUTE, "1 day"),
    "setting": ("SET orochi.chunk_time_interval_hours = 48;" + DISTRIBUTE + HYPERTABLE, "2 days"),
}


@pytest.mark.slow(unless="^chunks_first-timestamptz$")
@pytest.mark.parametrize("case, kind", [*((case, "timestamptz") for case in CASES), ("chunks_first", "date"), ("shards_first", "uuid")])
def test_interval(cluster, case, kind):
    statements, interval = CASES[case]
    cluster.query(f"CREATE TABLE spans (device int, at {kind}); {statements}")
    found = {cluster.scalar("SELECT chunk_time_interval FROM orochi.hypertables WHERE hypertable = 'spans'::regclass", node=node) for node in (1, 2, 3)}
    cluster.query("DROP TABLE spans")
    assert found == {interval}
