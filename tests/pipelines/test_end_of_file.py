"""A file is finished only when nothing remains. The unit tests of crates/formats cover each format."""

import pytest

from harness import settings
from harness.avro_files import HEADER, block
from harness.pipeline_sources import pipe, wait_for_ids, wait_for_status
from harness.pipelines import write

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]


def test_avro_file_that_grows(db, folder):
    """Empty blocks are passed, also on resuming, and undeclared records are reported."""
    write(folder / "a", HEADER + block() + block(1, 2) + block() + block(3) + block())
    write(folder / "b", HEADER + block(8, 9, count=0))
    pipeline = pipe(db, "t", form="avro", path=str(folder))
    wait_for_ids(db, "t", 1, 2, 3)
    with open(folder / "a", "ab") as file:
        file.write(block() + block(4))
    wait_for_ids(db, "t", 1, 2, 3, 4)
    wait_for_status(db, pipeline, "failing", "/b: .*more records than it declares")
