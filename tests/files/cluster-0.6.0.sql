-- What cluster-0.6.0.tar.xz has in addition to cluster-0.5.0.sql, which runs first, as commit 0ce155dc writes it.
CREATE TABLE indexed (LIKE expected, PRIMARY KEY (id));
INSERT INTO indexed TABLE expected;
CREATE INDEX ON indexed USING columnstore (id, at, word);

-- The strings and numerics get the seekable encodings, in a columnar table and in an index.
CREATE VIEW new_codes AS SELECT g AS id, 'code ' || md5(g::text) AS code, g::numeric / 8 + g % 7 * 0.001 AS amount FROM generate_series(1, 3000) g;
SET orochi.compression = none;
CREATE TABLE stored_codes USING columnar AS TABLE new_codes;
RESET orochi.compression;
CREATE TABLE indexed_codes AS TABLE new_codes;
CREATE INDEX ON indexed_codes USING columnstore (id, code, amount);

-- Chunks in a schema of their own.
CREATE TABLE tucked (id int, at timestamptz NOT NULL, word text);
SELECT orochi.set_part_schema('tucked', 'parts');
SELECT orochi.create_hypertable('tucked', 'at', interval '2 days');
INSERT INTO tucked TABLE expected;
