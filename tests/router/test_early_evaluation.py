"""Pruning evaluates no expression that would fail, unless PostgreSQL does so for a table of the same shape."""

from contextlib import closing

import pytest

from harness.session import ok, perform

pytestmark = pytest.mark.slow

COLUMNS = "(tenant int NOT NULL, at timestamptz NOT NULL, n int)"
ROWS = "SELECT i % 30, timestamptz '2025-01-01' + i * interval '1 hour', i FROM generate_series(1, 240) i"
HYPERTABLE = "SELECT orochi.create_hypertable('{t}', 'at', chunk_time_interval => interval '1 day')"
DISTRIBUTE = "SELECT orochi.create_distributed_table('{t}', 'tenant', 6, 'tags')"
COMPRESS = "SELECT orochi.compress_chunk(c) FROM orochi.show_local_chunks('{t}') c"
#: How each table is made, and whether it is partitioned by time.
KINDS = {
    "columnar": (["ALTER TABLE {t} SET ACCESS METHOD columnar"], False),
    "distributed": ([DISTRIBUTE], False),
    "distributed_columnar": (["ALTER TABLE {t} SET ACCESS METHOD columnar", DISTRIBUTE], False),
    "hypertable": ([HYPERTABLE], True),
    "compressed": ([HYPERTABLE], True),
    "distributed_hypertable": ([HYPERTABLE, DISTRIBUTE], True),
}
GUARD = "$1 ~ '^[0-9]+$'"
TIME = "to_timestamp(1735700000 + $1::int)"
CONDITIONS = ["tenant = $1::int", "tenant IN (1, $1::int)", "n > $1::int", f"at > {TIME}", "at > now() - $1::int * interval '1 day'",
              f"date_bin('1 day', at, '2025-01-01') >= {TIME}", f"orochi.time_bucket('1 day', at) < {TIME}", f"tenant = 3 AND at > {TIME}"]
STATEMENTS = [
    "SELECT count(*) FROM {t} WHERE {guard} AND {condition}",
    "SELECT n FROM {t} WHERE {guard} AND {condition} ORDER BY at DESC LIMIT 2",
    "SELECT CASE WHEN {guard} THEN (SELECT sum(n) FROM {t} WHERE {condition}) END",
    "SELECT * FROM (SELECT tenant, max(n) FROM {t} WHERE {condition} GROUP BY 1) s WHERE {guard}",
    "SELECT coalesce(nullif($1, '7'), (SELECT min(n)::text FROM {t} WHERE {condition}))",
    "UPDATE {t} SET n = 0 WHERE {guard} AND {condition}",
    "WITH d AS (DELETE FROM {t} WHERE {guard} AND {condition} RETURNING n) SELECT sum(n) FROM d",
]


@pytest.fixture(scope="module", autouse=True)
def tables(running_cluster, tenants):
    with closing(running_cluster.connect(options={"search_path": "routed"})) as session:
        ok(session, f"""CREATE TABLE early_heap {COLUMNS}; CREATE TABLE early_ranges {COLUMNS} PARTITION BY RANGE (at);
            CREATE TABLE early_old PARTITION OF early_ranges FOR VALUES FROM (MINVALUE) TO ('2025-01-05');
            CREATE TABLE early_new PARTITION OF early_ranges FOR VALUES FROM ('2025-01-05') TO (MAXVALUE);
            INSERT INTO early_heap {ROWS}; INSERT INTO early_ranges {ROWS}""")
        for kind, (steps, _) in KINDS.items():
            for step in f"CREATE TABLE {{t}} {COLUMNS}", *steps, f"INSERT INTO {{t}} {ROWS}", *[COMPRESS] * (kind == "compressed"):
                ok(session, step.format(t=f"early_{kind}"))


def outcomes(session, statement):
    """For an argument that passes the guard, and for one that does not."""
    ok(session, f"DEALLOCATE ALL; PREPARE q (text) AS {statement}")
    found = []
    for argument in "7", "x":
        outcome = perform(session, f"BEGIN; EXECUTE q ('{argument}')", messages=False)
        ok(session, "ROLLBACK")
        found.append(outcome.error or (outcome.status, sorted(outcome.rows or [])))
    return found


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("mode", ["force_generic_plan", "force_custom_plan"])
def test_guarded_conditions(routed, kind, mode):
    ok(routed, f"SET plan_cache_mode = {mode}")
    references = ["early_heap", "early_ranges"] if KINDS[kind][1] else ["early_heap"]
    differences = []
    for statement in STATEMENTS:
        for condition in CONDITIONS:
            texts = [statement.format(t=table, guard=GUARD, condition=condition) for table in (f"early_{kind}", *references)]
            found, *expected = (outcomes(routed, text) for text in texts)
            # One server may fold the value while it plans, and a cluster need not.
            is_spared = expected[0][1][0] == "22P02" and found[0] == expected[0][0]
            if found not in expected and not is_spared:
                differences.append(f"{texts[0]}: {found[1]} instead of {expected[0][1]}")
    assert not differences, "\n".join(differences)
