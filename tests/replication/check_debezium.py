"""The Debezium engine as a consumer. Needs `scripts/setup debezium`."""

import contextlib

from harness import change_capture
from harness.consumers import Debezium


def test_debezium_stays_equal(installation, tmp_path):
    with contextlib.closing(Debezium(tmp_path, change_capture.TABLES)) as consumer:
        change_capture.run(installation, consumer)
