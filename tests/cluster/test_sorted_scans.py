"""Sorted scans merge the nodes' rows and stop early, with the results of plain tables."""

import re

import pytest

from harness.session import ok, perform
from harness.vector_search import vector

#: Created twice: as plain tables in schema `unsharded` of the second node, and distributed in `sharded`.
TABLES = """
    CREATE TABLE posts (id int PRIMARY KEY, author int, score int, title varchar(20), level public.sorted_level, price numeric, v vector(2));
    CREATE TABLE authors (id int PRIMARY KEY, name text NOT NULL, bio text);
    INSERT INTO authors SELECT i, 'author ' || i, repeat('x', 100) FROM generate_series(1, 6000) i;
    INSERT INTO posts SELECT i, 1 + i * 7 % 6000, nullif(i * 13 % 50, 7), (ARRAY['a', 'B', '_'])[1 + i % 3] || i * 31 % 997,
        (enum_range(NULL::public.sorted_level))[1 + i % 3], i * 17 % 1009 / 4.0, CASE WHEN i % 100 > 0 THEN ARRAY[i, i % 7]::vector END
        FROM generate_series(1, 6000) i"""
INDEXES = """
    CREATE INDEX ON posts (score, id); CREATE INDEX ON posts (title varchar_pattern_ops); CREATE INDEX ON posts (title COLLATE "und-x-icu");
    CREATE INDEX ON posts ((id * -3))"""
JOIN = "posts p JOIN authors a ON a.id = p.author"

#: Queries that must use a sorted scan.
SORTED = [
    f"SELECT p.id, name FROM {JOIN} ORDER BY p.id DESC LIMIT 10",
    f"SELECT p.id, name FROM {JOIN} ORDER BY score DESC, p.id DESC LIMIT 10",
    f"SELECT p.id, name FROM {JOIN} ORDER BY score NULLS FIRST, p.id DESC LIMIT 10 OFFSET 5",
    f"SELECT p.id, name FROM {JOIN} ORDER BY level DESC, price, p.id LIMIT 10",
    f"SELECT p.id, name FROM {JOIN} ORDER BY p.id * -3 LIMIT 10",
    f'SELECT title FROM {JOIN} ORDER BY title COLLATE "C" DESC LIMIT 20',
    f"SELECT p.id FROM {JOIN} WHERE p.id % 1000 + 0 * random() < 1 ORDER BY p.id LIMIT 6",
    "SELECT id, sum(score) OVER (ORDER BY id) FROM posts ORDER BY id LIMIT 10",
    "SELECT id, rank() OVER (ORDER BY v <-> '[500.3, 3]') FROM posts ORDER BY v <-> '[500.3, 3]' LIMIT 10",
    "SELECT score FROM posts ORDER BY score FETCH FIRST 3 ROWS WITH TIES",
    "SELECT price FROM posts WHERE id > (SELECT 10) ORDER BY price DESC FETCH FIRST 9 ROWS WITH TIES",
    "SELECT id, name, row_number() OVER (ORDER BY id) FROM posts JOIN authors USING (id) ORDER BY id LIMIT 10",
    "SELECT id, name, row_number() OVER (ORDER BY name) FROM posts LEFT JOIN authors USING (id) ORDER BY name LIMIT 10",
    "SELECT n, (SELECT id FROM posts WHERE id + 0 * random() > n ORDER BY id LIMIT 1) FROM unnest('{5, 900, 2, 7000, 40}'::int[]) n",
    "SELECT n, (SELECT id FROM posts WHERE id > (SELECT n) AND random() < 2 ORDER BY id LIMIT 1) FROM unnest('{5, 900, NULL, 7000, 40}'::int[]) n",
]
#: Queries whose order the nodes must not be asked for.
UNSORTED = [
    f"SELECT title FROM {JOIN} ORDER BY title USING ~>~ LIMIT 10",
    f"SELECT p.id FROM {JOIN} AND a.id <> 8 ORDER BY 100 / (p.id - 1), p.id LIMIT 10",
    "SELECT id, rank() OVER (ORDER BY id) FROM posts TABLESAMPLE BERNOULLI (100) ORDER BY id LIMIT 10",
    "SELECT id FROM posts ORDER BY id LIMIT 10",
    "SELECT id, name FROM posts JOIN authors USING (id) ORDER BY id LIMIT 10",
]


@pytest.fixture(name="tables", scope="module")
def create_tables(running_cluster):
    session = running_cluster.connect(2)
    ok(session, "CREATE TYPE public.sorted_level AS ENUM ('low', 'high'); CREATE ROLE sorted_reader")
    ok(session, "ALTER TYPE public.sorted_level ADD VALUE 'middle' BEFORE 'high'")
    has_icu = ok(session, "SELECT FROM pg_collation WHERE collname = 'und-x-icu'")
    for schema in ("unsharded", "sharded"):
        ok(session, f"CREATE SCHEMA {schema}; SET search_path = {schema}, public, orochi; {TABLES}")
        if schema == "sharded":
            ok(session, "SELECT create_distributed_table('posts', 'id', 3), create_distributed_table('authors', 'id', 3)")
        ok(session, INDEXES if has_icu else INDEXES.replace("und-x-icu", "POSIX"))
        ok(session, "ANALYZE posts, authors")
    yield
    ok(session, "DROP TABLE posts, authors CASCADE; DROP SCHEMA unsharded, sharded CASCADE; DROP TYPE public.sorted_level; DROP ROLE sorted_reader")
    session.close()


@pytest.fixture(name="sessions", scope="module")
def open_sessions(running_cluster, tables):
    opened = [running_cluster.connect(node, options={"search_path": f"{schema},public,orochi"}) for node, schema in [(2, "unsharded"), (1, "sharded")]]
    yield opened
    for session in opened:
        session.close()


@pytest.fixture(name="pair")
def session_pair(cluster, sessions):
    """A session with the plain tables, and one with the distributed tables."""
    yield sessions
    for session in sessions:
        ok(session, "ROLLBACK; CLOSE ALL; RESET ALL; RESET ROLE")


def plan(session, query, options="COSTS OFF"):
    return "\n".join(line for line, in ok(session, f"EXPLAIN ({options}) {query}"))


def is_merged(session, query):
    return "First Batch" in plan(session, query)


def compare(pair, *statements):
    """Runs statements in both sessions, and requires the same rows or SQLSTATE from each."""
    for statement in statements:
        expected, found = (perform(session, statement, messages=False) for session in pair)
        assert (found.rows, found.error) == (expected.rows, expected.error), statement
        assert expected.error is None or "/ 0" in statement, statement


@pytest.mark.parametrize("query", SORTED + UNSORTED)
def test_same_rows(pair, query):
    compare(pair, query)
    assert is_merged(pair[1], query) == (query in SORTED), plan(pair[1], query)


def test_first_page_of_a_join_transfers_few_rows(pair):
    text = plan(pair[1], SORTED[0], "ANALYZE, COSTS OFF, TIMING OFF")
    assert max(int(rows) for rows in re.findall(r"(?:actual rows=|Rows Fetched: )(\d+)", text)) < 150, text


@pytest.mark.slow
@pytest.mark.parametrize("order", ["score", "score DESC", "level, price DESC", 'title COLLATE "und-x-icu"', "v <-> '[77, 1]'"])
def test_every_row_arrives_once(pair, order):
    """Groups of equal keys and nulls span the ends of batches, which spill to disk."""
    if "icu" in order and not ok(pair[0], "SELECT FROM pg_collation WHERE collname = 'und-x-icu'"):
        pytest.skip("needs ICU")
    cursor = f"DECLARE c CURSOR FOR SELECT ROW({order.removesuffix(' DESC')}), id, v FROM posts ORDER BY {order}"
    found = []
    for session in pair:
        ok(session, f"BEGIN; SET LOCAL work_mem = 64; SET LOCAL cursor_tuple_fraction = 0.001; {cursor}")
        found.append(ok(session, "FETCH ALL c"))
    assert is_merged(pair[1], cursor)
    assert [row[0] for row in found[0]] == [row[0] for row in found[1]]
    assert sorted(found[0], key=str) == sorted(found[1], key=str)


def test_merge_join_with_duplicates(pair):
    ok(pair[1], "SET orochi.enable_exchange = off")
    query = "SELECT count(*), sum(p.id + q.id) FROM posts p JOIN posts q ON p.score = q.id"
    compare(pair, "SET enable_hashjoin = off; SET enable_nestloop = off; SET enable_sort = off", query)
    assert "Merge Join" in plan(pair[1], query) and is_merged(pair[1], query)


@pytest.mark.parametrize("memory", ["64kB", "4MB"])
def test_cursors_scroll_and_outlive_the_transaction(pair, memory):
    cursor = "DECLARE c CURSOR WITH HOLD FOR SELECT * FROM authors ORDER BY id"
    assert is_merged(pair[1], cursor)
    moves = ["PRIOR", "3", "BACKWARD 5", "295", "BACKWARD 2", "9", "ABSOLUTE 2500", "BACKWARD 3", "FIRST", "ABSOLUTE 2600"]
    compare(pair, f"SET work_mem = '{memory}'", "BEGIN", cursor, *(f"FETCH {move} FROM c" for move in moves), "COMMIT", "FETCH 2 c", "FETCH LAST c", "CLOSE c")
    compare(pair, "BEGIN", cursor, "MOVE ALL c", "FETCH c", "FETCH BACKWARD 2 c", "FETCH 5 c")


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_later_batches_use_the_first_snapshot(cluster, pair, isolation):
    """Neither the transaction's own later writes, nor savepoints and errors, nor other sessions affect an open cursor."""
    compare(pair, f"BEGIN ISOLATION LEVEL {isolation}", "UPDATE authors SET name = 'before' WHERE id BETWEEN 5000 AND 5010",
            "DECLARE c CURSOR FOR SELECT id, name FROM authors ORDER BY id", "SAVEPOINT s", "FETCH 5 c", "ROLLBACK TO s",
            "DELETE FROM authors WHERE id % 50 = 0", "UPDATE authors SET name = 'after' WHERE id % 50 = 1", "FETCH 400 c",
            "SELECT sum(id / 0) FROM authors", "ROLLBACK TO s", "INSERT INTO authors SELECT i, 'new' FROM generate_series(7001, 7020) i")
    if isolation == "READ COMMITTED":
        for node, schema in [(2, "unsharded"), (3, "sharded")]:
            cluster.query(f"UPDATE {schema}.authors SET name = name || '.' WHERE id > 5990", node=node)
    compare(pair, "FETCH ALL c")


def test_tables_of_an_open_cursor_are_in_use(pair):
    cursor = "DECLARE c CURSOR FOR SELECT id, name FROM posts JOIN authors USING (id) ORDER BY id"
    assert "JOIN" in plan(pair[1], cursor) and is_merged(pair[1], cursor)
    compare(pair, "BEGIN", cursor, "FETCH c")
    assert [perform(session, "TRUNCATE authors").error[0] for session in pair] == ["55006"] * 2


def test_row_security_and_view_owners(pair):
    query = "SELECT id, row_number() OVER (ORDER BY id) FROM {} ORDER BY id LIMIT 5"
    for session, schema in zip(pair, ("unsharded", "sharded"), strict=True):
        ok(session, f"""BEGIN; GRANT ALL ON SCHEMA {schema} TO sorted_reader; GRANT SELECT (id) ON authors TO sorted_reader;
            ALTER TABLE authors ENABLE ROW LEVEL SECURITY; CREATE POLICY odd ON authors USING (id % 2 = 1 AND bio > '');
            CREATE VIEW everyone AS SELECT id FROM authors; GRANT SELECT ON everyone TO sorted_reader""")
        ok(session, "SET LOCAL random_page_cost = 1; DECLARE own CURSOR FOR SELECT id FROM authors ORDER BY id; FETCH own; SET LOCAL ROLE sorted_reader")
        ok(session, "DECLARE c CURSOR FOR SELECT id FROM everyone ORDER BY id")
        rows = [ok(session, query.format("everyone")), ok(session, "FETCH ALL c"), ok(session, "FETCH ALL own"), ok(session, query.format("authors"))]
        assert [len(part) for part in rows] == [5, 6000, 5999, 5] and [row[0] for row in rows[3]] == ["1", "3", "5", "7", "9"]
        assert is_merged(session, query.format("everyone")) == (schema == "sharded")
        assert perform(session, query.format("posts")).error[0] == "42501"
        ok(session, "ROLLBACK")


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["complete", "relaxed_order"])
def test_vector_index(pair, mode):
    """Nodes use it below a window function, and later batches repeat no row. A query for all rows stays exact."""
    session, distance = pair[1], "v <-> '[500.3, 3]'"
    ok(session, f"BEGIN; CREATE INDEX ON posts USING ivfflat (v vector_l2_ops) WITH (lists = 10); SET LOCAL ivfflat.iterative_scan = {mode}")
    ranked = f"SELECT id, rank() OVER (ORDER BY {distance}) FROM posts ORDER BY {distance} LIMIT 10"
    assert plan(session, ranked, "ANALYZE").count("Order By:") == 3
    compare(pair, "SET ivfflat.probes = 10", ranked, f"SELECT id, count(*) OVER () FROM posts ORDER BY {distance} LIMIT 3")
    filtered = f"SELECT id FROM posts WHERE id % 100 + 0 * random() <> 0 AND id % 100 + 0 * random() < 3 ORDER BY {distance} LIMIT 12"
    ok(session, "SET LOCAL ivfflat.probes = 1; SET LOCAL enable_sort = off")
    assert is_merged(session, filtered) and len(set(ok(session, filtered))) == 12
    ok(session, "RESET enable_sort")
    ok(session, f"DECLARE exact CURSOR FOR SELECT id FROM posts ORDER BY {distance}")
    assert len(set(ok(session, "FETCH ALL exact"))) == 6000


@pytest.mark.slow
def test_vector_index_loses_no_row_to_a_local_filter(pair):
    session = pair[1]
    ok(session, f"""BEGIN; CREATE TABLE points AS SELECT id, {vector('id', 24)} AS v FROM generate_series(1, 3000) id;
        SELECT orochi.create_distributed_table('points', 'id', 3); CREATE INDEX ON points USING ivfflat (v) WITH (lists = 200);
        ANALYZE points; SET LOCAL enable_sort = off; SET LOCAL jit = off""")
    for value, in ok(session, "SELECT v FROM points WHERE id <= 5"):
        query = f"SELECT id FROM points WHERE id % 150 + 0 * random() < 1 ORDER BY v <-> '{value}' LIMIT 20"
        assert is_merged(session, query)
        assert ok(session, query) == ok(session, f"SELECT id FROM points WHERE id % 150 = 0 ORDER BY (v <-> '{value}') + 0")


@pytest.mark.slow
@pytest.mark.parametrize("index", ["ivfflat (v) WITH (lists = 100)", "hnsw (v vector_l2_ops) WITH (m = 2, ef_construction = 4)"],
                         ids=["ivfflat", "hnsw"])
def test_vector_index_returns_the_rows_of_an_exact_sort(pair, index):
    session, distance = pair[1], f"(v <-> '{[0.5] * 24}')"
    ok(session, f"""BEGIN; CREATE TABLE points AS SELECT id, CASE WHEN id % 100 > 0 THEN {vector('id', 24)} END::vector(24) AS v
            FROM generate_series(1, 1500) id;
        SELECT orochi.create_distributed_table('points', 'id', 3); CREATE INDEX ON points USING {index};
        ANALYZE points; SET LOCAL enable_sort = off; SET LOCAL jit = off; SET LOCAL hnsw.ef_search = 2""")
    ranked = "SELECT {0}, row_number() OVER (ORDER BY {0}) FROM points ORDER BY 1"
    for query, uses_merge in {
        "SELECT {0} FROM points ORDER BY 1": True, f"{ranked} OFFSET 5": True,
        f"{ranked} LIMIT (SELECT 1495)": True, f"{ranked} LIMIT (SELECT NULL::int)": True,
        "SELECT {0} FROM points WHERE id % 50 + 0 * random() < 1 ORDER BY 1 LIMIT 30": True,
        "SELECT {0} FROM points WHERE id % 50 = 0 ORDER BY 1 LIMIT 30": False, "SELECT {0} FROM points WHERE {0} < 3 ORDER BY 1 LIMIT 200": False,
    }.items():
        by_index, exact = query.format(distance), ok(session, query.format(f"{distance} + 0"))
        assert exact and is_merged(session, by_index) == uses_merge, query
        assert ok(session, by_index) == exact, query
        assert ok(session, f"CLOSE ALL; DECLARE c CURSOR FOR {by_index}; FETCH ALL c") == exact, query


@pytest.mark.slow
def test_first_page_of_two_million_rows(cluster):
    session = cluster.connect(1)
    try:
        for table in ("big_posts", "big_authors"):
            ok(session, f"CREATE TABLE {table} (id int PRIMARY KEY, other int); SELECT orochi.create_distributed_table('{table}', 'id', 6)")
            ok(session, f"INSERT INTO {table} SELECT i, 1 + i * 7 % 2000000 FROM generate_series(1, 2000000) i; ANALYZE {table}")
        query = "SELECT p.id, a.id FROM big_posts p JOIN big_authors a ON a.id = p.other ORDER BY p.id LIMIT 10"
        assert ok(session, query) == [(str(i), str(1 + i * 7)) for i in range(1, 11)]
        text = plan(session, query, "ANALYZE, COSTS OFF, TIMING OFF")
        assert "Rows Fetched" in text and max(int(rows) for rows in re.findall(r"(?:actual rows=|Rows Fetched: )(\d+)", text)) < 200, text
    finally:
        ok(session, "DROP TABLE IF EXISTS big_posts, big_authors")
        session.close()
