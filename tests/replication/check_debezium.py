"""The Debezium engine as a consumer. Needs `scripts/setup debezium`."""

import contextlib

import pytest

from harness import change_capture
from harness.cluster import Cluster
from harness.consumers import COLUMNS, CONFIG, VIA_ROOT, Debezium

NODE_SCOPE = {"driver.options": "-c orochi.read_scope=node"}


def test_debezium_stays_equal(installation, tmp_path):
    with contextlib.closing(Debezium(tmp_path, change_capture.TABLES, NODE_SCOPE)) as consumer:
        change_capture.run(installation, consumer)


@pytest.mark.parametrize("is_recognized", [True, False])
def test_snapshots_have_each_row_once(installation, tmp_path, is_recognized):
    with (Cluster(installation, 2, CONFIG | {"orochi.recognize_debezium": str(is_recognized)}) as cluster,
          contextlib.closing(Debezium(tmp_path, ["t"], {} if is_recognized else NODE_SCOPE)) as consumer):
        cluster.start().query(f"""CREATE TABLE t {COLUMNS}; SELECT orochi.create_distributed_table('t', 'id', 2);
            INSERT INTO t SELECT i, 0, 0, 'x' FROM generate_series(1, 100) i; CREATE PUBLICATION p FOR TABLE t {VIA_ROOT}""")
        consumer.follow(*cluster.servers).verify(cluster.servers[0], "t")
        assert ("Debezium's snapshot" in cluster.servers[0].log_text()) == is_recognized
