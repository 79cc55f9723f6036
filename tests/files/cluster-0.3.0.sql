-- The contents of cluster-0.3.0.tar.xz: two nodes, a standby and a witness of PostgreSQL 15 and their bucket, as commit b1907b28 writes them.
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

CREATE TABLE single_shard (LIKE expected, PRIMARY KEY (id));
SELECT orochi.create_distributed_table('single_shard', NULL);
INSERT INTO single_shard TABLE expected;

-- Indexes quantize vectors of more than 32 dimensions.
CREATE FUNCTION embed(id int) RETURNS vector IMMUTABLE RETURN ARRAY(SELECT hashint4(id * 40 + d) % 16 FROM generate_series(1, 40) d)::vector;
CREATE TABLE quantized (id int, graph vector(40), lists halfvec(40), sparse sparsevec(40), bits bit(40));
INSERT INTO quantized SELECT id, v, v, v, binary_quantize(v) FROM generate_series(1, 200) id, embed(id) v;
CREATE INDEX quantized_graph ON quantized USING hnsw (graph vector_l2_ops) INCLUDE (id);
CREATE INDEX quantized_lists ON quantized USING ivfflat (lists halfvec_l2_ops) INCLUDE (id) WITH (lists = 4);
CREATE INDEX quantized_sparse ON quantized USING hnsw (sparse sparsevec_l2_ops);
CREATE INDEX quantized_bits ON quantized USING hnsw (bits bit_hamming_ops);

-- Version 2 of the sketches differs for large numbers and for repeated values.
CREATE VIEW new_sketches AS SELECT orochi.hyperloglog_agg(g * 4294967297) AS numbers, orochi.tdigest_agg(g % 5) AS repeated FROM generate_series(1, 20000) g;
CREATE TABLE stored_sketches AS TABLE new_sketches;
CREATE TABLE stored_estimates AS SELECT orochi.distinct_count(numbers), orochi.approx_percentile(0.5, repeated) FROM stored_sketches;

-- The second INSERT leaves an entry in the invalidation log.
CREATE TABLE readings (LIKE cold);
SELECT orochi.create_hypertable('readings', 'at', interval '2 days');
INSERT INTO readings SELECT * FROM expected WHERE id > 10;
CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS
    SELECT orochi.time_bucket('1 day', at) AS day, count(*), sum(id), max(word) FROM readings GROUP BY day;
INSERT INTO readings SELECT * FROM expected WHERE id <= 10;

-- SET SCHEMA leaves the parts of these relations in the old schema, except those of moved_daily, whose storage is not distributed.
CREATE SCHEMA old;
CREATE TABLE old.moved_hypertable (LIKE cold);
SELECT orochi.create_hypertable('old.moved_hypertable', 'at', interval '2 days');
INSERT INTO old.moved_hypertable TABLE expected;
CREATE TABLE old.moved_sharded (LIKE expected, PRIMARY KEY (id));
SELECT orochi.create_distributed_table('old.moved_sharded', 'id', 4);
INSERT INTO old.moved_sharded TABLE expected;
CREATE TABLE old.moved_sharded_hypertable (LIKE cold);
SELECT orochi.create_hypertable('old.moved_sharded_hypertable', 'at', interval '4 days');
SELECT orochi.create_distributed_table('old.moved_sharded_hypertable', 'id', 4);
INSERT INTO old.moved_sharded_hypertable TABLE expected;
CREATE MATERIALIZED VIEW old.moved_daily WITH (timescaledb.continuous) AS
    SELECT orochi.time_bucket('1 day', at) AS day, count(*), sum(id), max(word) FROM old.moved_hypertable GROUP BY day;
CREATE MATERIALIZED VIEW old.moved_sharded_daily WITH (timescaledb.continuous) AS
    SELECT orochi.time_bucket('1 day', at) AS day, id, max(word) FROM old.moved_sharded_hypertable GROUP BY day, id;
ALTER TABLE old.moved_hypertable SET SCHEMA public;
ALTER TABLE old.moved_sharded SET SCHEMA public;
ALTER TABLE old.moved_sharded_hypertable SET SCHEMA public;
ALTER MATERIALIZED VIEW old.moved_daily SET SCHEMA public;
ALTER MATERIALIZED VIEW old.moved_sharded_daily SET SCHEMA public;

CREATE TABLE audited AS SELECT event_id, action, object, result FROM orochi.audit_log WHERE result = 'succeeded';
