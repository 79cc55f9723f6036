"""orochi.vector_index_recall."""

import contextlib

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.fixture(name="db")
def connection(server, database):
    with contextlib.closing(server.connect(database)) as session:
        ok(session, """SELECT setseed(0.5); CREATE TABLE t AS SELECT id, array_agg(random() - 0.5)::vector(16) AS v
            FROM generate_series(1, 200) id, generate_series(1, 16) GROUP BY id""")
        yield session


def recall(db, index, samples=10):
    return [float(value) for value, in ok(db, f"SELECT recall FROM orochi.vector_index_recall('{index}', 5, {samples})")]


def test_measures_the_named_index(db):
    """The result equals a count by row, follows the settings, and ignores other indexes on the column."""
    ok(db, "CREATE INDEX lists ON t USING ivfflat (v) WITH (lists = 10); SET ivfflat.iterative_scan = off")
    nearest = "(SELECT id FROM t ORDER BY (v <-> q.v) {} LIMIT 6)"
    hits = f"SELECT count(*) / 1000.0 FROM t q, LATERAL ({nearest.format('')} INTERSECT {nearest.format('+ 0')}) n WHERE n.id <> q.id"
    expected = float(ok(db, f"SET LOCAL jit = off; SET LOCAL enable_seqscan = off; {hits}")[0][0])
    ok(db, "CREATE INDEX graph ON t USING hnsw (v vector_l2_ops)")
    assert recall(db, "lists", 200) == [pytest.approx(expected, abs=0.01)] and expected < 0.8
    assert recall(db, "graph")[0] > 0.85
    ok(db, "BEGIN READ ONLY; SET ivfflat.probes = 10")
    assert recall(db, "lists")[0] > 0.85
    assert ok(db, "SHOW enable_sort") == [("on",)]


@pytest.mark.slow
def test_index_definitions(db):
    ok(db, """INSERT INTO t VALUES (0, NULL), (0, array_fill(0, '{16}'));
        CREATE TABLE c USING columnar AS TABLE t; CREATE TABLE empty (LIKE t);
        CREATE TABLE h AS TABLE t; SELECT orochi.create_hypertable('h', 'id', 101, migrate_data => true)""")
    for definition, leaves in {
        "t USING hnsw (v vector_cosine_ops) WHERE id < 4 OR id = 9": 1, "t USING hnsw ((v::halfvec(16)) halfvec_ip_ops)": 1,
        "c USING hnsw (v vector_l2_ops)": 1, "h USING hnsw (v vector_l2_ops)": 2, "empty USING hnsw (v vector_l2_ops)": 0,
        "t USING hnsw ((binary_quantize(v)::bit(16)) bit_hamming_ops)": 1, "t USING hnsw ((v::sparsevec(16)) sparsevec_l1_ops) WHERE id < 50": 1,
    }.items():
        ok(db, f'CREATE INDEX "An index" ON {definition}')
        assert [0.8 < value <= 1 for value in recall(db, '"An index"')] == [True] * leaves, definition
        ok(db, 'DROP INDEX "An index"')


def test_errors(db):
    ok(db, "CREATE INDEX lists ON t USING ivfflat (v) WITH (lists = 2); CREATE INDEX tree ON t (v); SET ROLE pg_read_all_data")
    for arguments, state in {"'t'": "42809", "'tree'": "42809", "0": "42P01", "'lists', 0": "22023", "'lists', 1, 1001": "22023", "'lists'": "42501"}.items():
        assert perform(db, f"SELECT orochi.vector_index_recall({arguments})").error[0] == state, arguments
