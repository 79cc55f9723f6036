"""A parallel worker does not see the LIMIT, but its scan returns the rows without an index entry too."""

from harness.session import ok


def test_rows_without_an_embedding(server, database):
    session = server.connect(database)
    ok(session, """CREATE TABLE notes (n int NOT NULL, embedding vector(3)); SELECT orochi.create_hypertable('notes', 'n', 2000);
        INSERT INTO notes SELECT i, CASE WHEN i % 10 > 0 THEN ARRAY[sin(i), cos(i * 7), sin(i * 13)] END FROM generate_series(0, 15999) i""")
    ok(session, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('notes') c")
    ok(session, "CREATE INDEX ON notes USING hnsw (embedding vector_l2_ops); ANALYZE notes")
    ok(session, "SET enable_seqscan = off; SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0")
    query = "SELECT n FROM notes WHERE n % 25 = 0 ORDER BY embedding <-> '[1,0,0]' LIMIT 1000"
    ok(session, f"PREPARE search AS {query}")
    plan = str(ok(session, "EXPLAIN EXECUTE search"))
    assert "Index Scan" in plan
    # PostgreSQL 18 prefers a serial Merge Append.
    assert "Gather" in plan or server.installation.major > 15
    assert len(ok(session, "SET parallel_leader_participation = off; EXECUTE search")) == 640
