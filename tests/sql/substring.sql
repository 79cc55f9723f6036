-- Parts of texts by the numbers of their characters, beside PostgreSQL's own.
-- @slow
SET max_parallel_workers_per_gather = 0;
CREATE TABLE s (id int, t text, few text, p int, n int);
INSERT INTO s SELECT g, repeat(CASE g % 4 WHEN 0 THEN 'plain ' WHEN 1 THEN 'größe €' WHEN 2 THEN '漢字' ELSE '😀x' END, g % 60) || g, 'ähnlich ' || g % 5, g % 9 - 3, g % 200 FROM generate_series(1, 4000) g;
INSERT INTO s VALUES (4001, '', '', 1, 1), (4002, NULL, NULL, 1, 1), (4003, 'x', 'x', NULL, 1), (4004, 'x', 'x', 1, NULL), (4005, 'abc', 'abc', 2147483647, 2147483647), (4006, 'abc', 'abc', -2147483648, 2147483647);
SELECT substring(t FROM 1 FOR 2) AS k, count(*), max(substr(t, 2)) FROM s GROUP BY 1 ORDER BY 1;
SELECT count(*), md5(string_agg(substring(t FROM p FOR n), ',' ORDER BY id)) FROM s;
SELECT count(*), md5(string_agg(substr(t, n), ',' ORDER BY id)), sum(length(substr(t, n, 130))) FROM s;
SELECT substr(few, 2, 3) AS k, count(*) FROM s GROUP BY 1 ORDER BY 1;
SELECT count(*) FROM s WHERE substring(t FROM 1 FOR 2) IN ('pl', 'gr', '漢字');
SELECT count(*) FROM s WHERE substring('größe' FROM p FOR 2) = 'gr';
SELECT id, substring(t FROM p FOR n), substr(t, p) FROM s WHERE id > 3995 ORDER BY id;
ALTER TABLE s ADD c char(9), ADD z char(9);
UPDATE s SET c = left(t, 7), z = few::char(9);
SELECT substring(c FROM 1 FOR 3) AS k, count(*), md5(string_agg('<' || c::text || '>', '' ORDER BY id)) FROM s GROUP BY 1 ORDER BY 1;
SELECT z::text || '.' AS k, count(*) FROM s GROUP BY 1 ORDER BY 1;
-- Only rows that are asked for have errors.
SELECT count(substring(t FROM 1 FOR p)) FROM s WHERE p >= 0;
SELECT count(substring(t FROM 1 FOR p)) FROM s; -- @error 22011
SELECT count(substring(t FROM 5 FOR p)) FROM s WHERE id = 1; -- @error 22011
