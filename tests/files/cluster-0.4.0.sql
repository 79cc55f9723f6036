-- What cluster-0.4.0.tar.xz has in addition to cluster-0.3.0.sql, which runs first, as commit a08e00d5 writes it.
-- In this version, single_shard is an unsharded table and the hnsw indexes have format 3. harness/release.py adds the mirror.
CREATE TABLE unsharded (LIKE expected, PRIMARY KEY (id)) USING columnar;
SELECT orochi.create_distributed_table('unsharded', NULL, colocate_with => 'none');
INSERT INTO unsharded TABLE expected;

-- A single-counter sequence, and a single-shard materialized view.
SET orochi.default_table_type = single_shard;
CREATE TABLE tickets (id serial PRIMARY KEY);
INSERT INTO tickets DEFAULT VALUES;
CREATE MATERIALIZED VIEW ticket_count AS SELECT count(*) FROM tickets;
RESET orochi.default_table_type;

-- New chunks take the storage parameter from a label.
ALTER TABLE readings SET (fillfactor = 70);

CREATE VIEW new_summaries AS
    SELECT orochi.time_weight('linear', at, g) AS weight, orochi.counter_agg(at, g % 7) AS counter, orochi.stats_agg(g) AS stats
    FROM generate_series(1, 100) g, to_timestamp(g) at;
CREATE TABLE stored_summaries AS TABLE new_summaries;

SELECT lo_from_bytea(77, 'large object');
