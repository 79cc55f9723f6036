"""Partitions can choose differently between the hashed and the per-row form of one EXISTS."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")


@pytest.mark.parametrize("method", ["columnar", "heap"])
def test_large_and_small_partition(session, method):
    ok(session, f"""DROP TABLE v, h; CREATE TABLE h USING heap AS SELECT generate_series(0, 5000) AS id; CREATE INDEX ON h (id);
        CREATE TABLE v (id int) PARTITION BY LIST (id); CREATE TABLE small PARTITION OF v FOR VALUES IN (0) USING {method};
        CREATE TABLE large PARTITION OF v DEFAULT USING columnar; INSERT INTO v TABLE h; ANALYZE v, h""")
    check_same(session, "SELECT count(*) FROM $t a WHERE EXISTS (SELECT FROM h x WHERE x.id = a.id * 2) OR a.id > 4900")
