-- The contents of cluster-0.2.0-dev.tar.xz: two nodes of PostgreSQL 15 and their bucket, as commit 89da731 writes them.
-- This runs in the distributed database and in one that is not distributed. Each table has the rows of the heap "expected".
CREATE TABLE expected AS
    SELECT g AS id, timestamptz '2025-01-01 00:00+00' + g * interval '1 minute' AS at, 'word ' || g % 300 AS word FROM generate_series(1, 6000) g;

CREATE TABLE tombstones USING columnar AS TABLE expected;
DELETE FROM tombstones WHERE id % 3 = 0;
DELETE FROM expected WHERE id % 3 = 0;

CREATE TABLE sharded (LIKE expected, PRIMARY KEY (id));
SELECT orochi.create_distributed_table('sharded', 'id', 4);
INSERT INTO sharded TABLE expected;
CREATE TABLE replicated (LIKE expected, PRIMARY KEY (id));
SELECT orochi.create_reference_table('replicated');
INSERT INTO replicated TABLE expected;

CREATE TABLE cold (id int, at timestamptz NOT NULL, word text);
SELECT orochi.create_hypertable('cold', 'at', interval '2 days');
INSERT INTO cold TABLE expected;
SELECT orochi.move_chunk_to_tier(chunk, 'cold') FROM orochi.show_chunks('cold') chunk;

CREATE TABLE embeddings AS SELECT id, ARRAY[id, id % 7, id % 11]::vector(3) AS graph, ARRAY[id, id % 7, id % 11]::vector(3) AS lists FROM expected WHERE id < 500;
CREATE INDEX by_graph ON embeddings USING hnsw (graph vector_l2_ops);
CREATE INDEX by_lists ON embeddings USING ivfflat (lists vector_l2_ops) WITH (lists = 4);

CREATE TABLE sketches AS SELECT orochi.hyperloglog_agg(word) AS words, orochi.tdigest_agg(id) AS ids FROM expected;
CREATE TABLE estimates AS SELECT orochi.distinct_count(words) AS words, orochi.approx_percentile(0.9, ids) AS ids FROM sketches;

-- The bucket has one object with one message under this prefix.
CREATE TABLE ingested (id int);
SELECT orochi.start_pipeline(pipeline_id) FROM orochi.create_pipeline('ingest', 's3', 'ingested', 'json', '{"prefix": "in/"}');
