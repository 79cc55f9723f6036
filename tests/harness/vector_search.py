"""Generated vectors, and comparisons of index scans with exact search."""

from harness.session import ok

FORCE_INDEX = "SET enable_seqscan = off; SET enable_sort = off; SET jit = off"
#: Scans follow links only, so that a row that the graph has lost is missing from the result.
GRAPH_ONLY = "SET hnsw.iterative_scan = relaxed_order; SET hnsw.max_scan_tuples = 10000000; SET hnsw.scan_mem_multiplier = 100"


def vector(seed, dimensions):
    """SQL for a pseudo-random vector that depends only on the integer expression `seed`."""
    return f"ARRAY(SELECT hashint8(({seed})::bigint * 20011 + d) / 2e9::float8 FROM generate_series(1, {dimensions}) d)::vector({dimensions})"


def plan(session, sql):
    return "\n".join(line for line, in ok(session, f"EXPLAIN (COSTS OFF) {sql}"))


def compare(session, distance, condition="true", limit=10, table="items"):
    """Checks that an index scan is sorted and as long as the exact result, without duplicates. Returns its recall."""
    by_index, by_sort = (f"SELECT id, {distance} FROM {table} WHERE {condition} ORDER BY ({distance}) {suffix} LIMIT {limit}" for suffix in ("", "+ 0"))
    assert "Order By:" in plan(session, by_index)
    found, exact = ok(session, by_index), ok(session, by_sort)
    distances = [float(value) for _, value in found]
    assert distances == sorted(distances), by_index
    assert len({row for row, _ in found}) == len(found) == len(exact), by_index
    return sum(value <= float(exact[-1][1]) for value in distances) / len(exact) if exact else 1.0


def mean_recall(session, operator="<->", key="v", queries=10, **options):
    """`compare` for the keys of the first rows of `items`."""
    values = ok(session, f"SELECT {key} FROM items ORDER BY id LIMIT {queries}")
    return sum(compare(session, f"{key} {operator} '{value}'", **options) for value, in values) / len(values)


def assert_all_reachable(session, dimensions, table="items"):
    """An unlimited index scan returns each row once. The session needs FORCE_INDEX and GRAPH_ONLY."""
    scan = f"SELECT id FROM {table} ORDER BY v <-> '{[0] * dimensions}'"
    assert "Order By:" in plan(session, scan)
    (found, distinct, rows), = ok(session, f"SELECT count(*), count(DISTINCT id), (SELECT count(v) FROM {table}) FROM ({scan}) s")
    assert found == distinct == rows, f"the scan returned {found} rows, {distinct} of them distinct, of {rows}"
