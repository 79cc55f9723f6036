"""hnsw on data that its codes cannot resolve, and the signatures that screen its nodes."""

import contextlib

import pytest

from harness import settings
from harness.session import ok, vacuum
from harness.vector_search import FORCE_INDEX, GRAPH_ONLY, assert_all_reachable, mean_recall, vector

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
INDEX = "CREATE INDEX near ON items USING hnsw (v {}_ops) WITH (m = 8, ef_construction = 32)".format


@pytest.fixture(name="db")
def connection(server, database):
    with contextlib.closing(server.connect(database)) as session:
        # Further rounds would make up for a poor graph.
        ok(session, f"{FORCE_INDEX}; SET hnsw.iterative_scan = off")
        yield session


def far_clusters(dimensions, cluster="id % 3"):
    """Vectors that differ by a ten-thousandth of their length within a cluster."""
    return f"ARRAY(SELECT hashint4(({cluster}) * 20011 + d) / 2e5::float8 + hashint4(id * 8 + d % 8) / 2e9::float8 FROM generate_series(1, {dimensions}) d)"


def load(db, kind, value, rows, index, order):
    steps = [index, f"INSERT INTO items SELECT id, ({value})::{kind} FROM generate_series(1, {rows}) id"]
    ok(db, f"CREATE TABLE items (id int, v {kind}) WITH (autovacuum_enabled = off); {'; '.join(steps if order == 'before' else steps[::-1])}")
    return steps[1]


def size(db):
    return int(ok(db, "SELECT pg_relation_size('near')")[0][0])


@pytest.mark.slow(unless="after-l2")
@pytest.mark.parametrize("metric, operator", [("l2", "<->"), ("l1", "<+>")], ids=["l2", "l1"])
@pytest.mark.parametrize("order", ["before", "after"])
def test_far_clusters(db, order, metric, operator):
    load(db, "vector(130)", far_clusters(130), 600, INDEX(f"vector_{metric}"), order)
    assert mean_recall(db, operator, queries=30) >= 0.97


@pytest.mark.slow
def test_only_a_dense_region_is_widened(db):
    load(db, "vector(200)", far_clusters(200, "greatest(id, 100)"), 2000, INDEX("vector_l2"), "after")
    ok(db, "SET hnsw.ef_search = 15")
    assert mean_recall(db, queries=30) >= 0.97
    assert size(db) < 2000 * 200 * 4 * 0.6
    ok(db, GRAPH_ONLY)
    assert_all_reachable(db, 200)


@pytest.mark.slow
@pytest.mark.parametrize("dimensions, rows", [(41, 300), (9000, 40)])
def test_vacuum_frees_exact_vectors(db, dimensions, rows):
    insert = load(db, f"vector({dimensions})", far_clusters(dimensions), rows, INDEX("vector_l2"), "after")
    ok(db, GRAPH_ONLY)
    before = size(db)
    for condition in ("id % 2 = 0", "id % 2 = 1", "true"):
        ok(db, f"DELETE FROM items WHERE {condition}")
        vacuum(db, "items")
        ok(db, f"{insert} WHERE {condition}")
        assert_all_reachable(db, dimensions)
        assert mean_recall(db, queries=4) >= 0.95
    assert size(db) <= before * 1.5


@pytest.mark.slow
@pytest.mark.parametrize("order", ["before", "after"])
def test_small_elements_of_long_sparse_vectors(db, order):
    value = "ARRAY(SELECT CASE WHEN d <= 1000 THEN 5 ELSE hashint4(id * 8 + d % 8) / 2e9::float8 END FROM generate_series(1, 1008) d)"
    load(db, "sparsevec(1008)", value, 150, INDEX("sparsevec_l2"), order)
    ok(db, "SET hnsw.ef_search = 15")
    assert mean_recall(db) >= 0.95


@pytest.mark.slow
def test_signatures_when_pages_are_evicted(make_server):
    """Results do not depend on which pages are in shared buffers, nor on the buffers that the session saw them in."""
    server = make_server(config={"shared_buffers": "256kB"}, name="signatures")
    server.create_database("v")
    with contextlib.closing(server.connect("v")) as db:
        load(db, "vector(200)", f"{vector('id % 40', 200)} + {vector('-id', 200)}", 1200, INDEX("vector_cosine"), "after")
        ok(db, f"{FORCE_INDEX}; SET hnsw.ef_search = 10")
        query = "SELECT ARRAY(SELECT id FROM items ORDER BY v <=> q.v LIMIT 10) FROM items q WHERE id <= 40"
        first = ok(db, query)
        assert mean_recall(db, "<=>") >= 0.9
        ok(db, f"CREATE TEMP TABLE items AS TABLE items; {INDEX('vector_cosine')}")
        assert ok(db, query) == first


@pytest.mark.slow
@pytest.mark.parametrize("dimensions", [24, 40])
@pytest.mark.parametrize("order", ["before", "after"])
def test_largest_inner_products_in_separate_clusters(db, order, dimensions):
    """One large feature separates five clusters. The queries ignore it, so each cluster has some of their results."""
    features = f"ARRAY(SELECT abs(hashint4(id * 64 + d) / 2e8::float8) * 0.83 ^ d FROM generate_series(2, {dimensions}) d)"
    value = f"CASE WHEN id > 20 THEN id % 5 * 1e4::float8 ELSE 0 END || {features}"
    load(db, f"vector({dimensions})", value, 3000, "CREATE INDEX near ON items USING hnsw (v vector_ip_ops)", order)
    assert mean_recall(db, "<#>", queries=20) >= 0.95
