"""The runner of the SQL files really stores rows as each kind says."""

import pytest

from harness import settings
from harness.sql_files.comparison import compare
from harness.sql_files.parser import KINDS

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
TABLE = "CREATE TABLE t (id int); INSERT INTO t SELECT generate_series(1, 20)"
#: Conditions on the coordinator of the first session. run_on_nodes() asks only the other nodes.
STATES = {
    "row_store": "SELECT count(*) = 0 FROM orochi.columnar_stripes('t')",
    "stripes": "SELECT sum(rows) = 20 FROM orochi.columnar_stripes('t')",
    "compacted": "SELECT sum(rows) = 20 FROM orochi.columnar_stripes('t')",
    "columnstore": "SELECT covered_blocks = 1 FROM orochi.columnstore_status('t')",
    "heap_chunks": "SELECT count(*) > 1 AND every(access_method = 'heap') FROM orochi.chunks",
    "compressed_chunks": "SELECT count(*) > 1 AND every(access_method = 'columnar') FROM orochi.chunks",
    "cold_chunks": "SELECT count(*) > 1 AND every(cold_stripes > 0) FROM orochi.tier_status('t')",
    "distributed": "SELECT count(DISTINCT node) = 3 FROM orochi.shards WHERE table_name = 't'::regclass",
    "reference": "SELECT every(result = '{20}') FROM orochi.run_on_nodes('SELECT count(*) FROM public.t')",
    "single_shard": "SELECT count(*) = 1 FROM orochi.run_on_nodes('SELECT pg_relation_size(''public.t'')') WHERE result <> '{0}'",
}


@pytest.mark.parametrize("kind", KINDS)
def test_rows_are_stored_as_the_kind_says(baseline_of, target, kind):
    servers, database = target
    try:
        compare(baseline_of(TABLE), kind, servers, database)
    except pytest.skip.Exception as reason:
        pytest.fail(f"skipped: {reason}")
    assert servers[0].scalar(STATES[kind], database=database) == "t"


@pytest.mark.parametrize("kind", ["distributed"])
def test_only_reference_tables_are_no_pass(baseline_of, target, kind):
    baseline = baseline_of("CREATE TABLE t (a int UNIQUE, b int); CREATE UNIQUE INDEX ON t (b)")
    with pytest.raises(pytest.skip.Exception, match="no table"):
        compare(baseline, kind, *target)
