-- What cluster-0.5.0.tar.xz has in addition to cluster-0.4.0.sql, which runs first, as commit a777e613 writes it.
CREATE TABLE packed (LIKE expected) USING columnar;
INSERT INTO packed TABLE expected;

-- Its documents have subcolumns.
CREATE TABLE packed_keys USING columnar AS
    SELECT g AS id, jsonb_build_object('n', g, 'kind', 'k' || g % 3) AS doc FROM generate_series(1, 3000) g;

SELECT orochi.columnar_set_index_format(name, 'packed') FROM unnest('{packed,packed_keys}'::regclass[]) name;
ALTER TABLE packed ADD PRIMARY KEY (id);
ALTER TABLE packed_keys ADD PRIMARY KEY (id);
