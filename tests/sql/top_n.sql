-- ORDER BY with LIMIT: each type, directions, NULLs, ties, joins and groups, cursors, parameters.
-- @skip hypertable, cluster: written for columnar tables
-- @slow
SET max_parallel_workers_per_gather = 0;
CREATE TABLE r (id int, i2 int2, i8 int8, f4 float4, f8 float8, n numeric(12,2), m numeric, t text, v varchar(20), c char(6), b bool, d date, ts timestamptz, u uuid, y bytea, o oid, i interval, a int[]);
INSERT INTO r SELECT g, g % 113 - 50, (g * 7919 % 10007) * 1000000007::int8 - 5000000000000, g % 37 / 4.0 - 3, (g * 31 % 1009) * 1.25, (g * 17 % 3001) / 100.0 - 10,
  CASE g % 7 WHEN 0 THEN 1.5 WHEN 1 THEN 1.50 WHEN 2 THEN -2 WHEN 3 THEN 1e20 + g WHEN 4 THEN 0.001 ELSE g / 7.0 END, 'text ' || g * 13 % 997, 'V' || g % 301, 'c' || g % 40, g % 2 = 0,
  date '2020-01-01' + g * 11 % 800, timestamptz '2020-01-01 00:00:00+00' + (g * 7 % 5003) * interval '1 hour', md5((g % 1500)::text)::uuid, decode(md5((g % 1700)::text), 'hex'),
  (g * 1000003::int8 % 4294967295)::oid, g % 900 * interval '31 minutes', ARRAY[g % 10, g]
  FROM generate_series(1, 6000) g;
INSERT INTO r (id) SELECT g FROM generate_series(6001, 6030) g;
INSERT INTO r (id, f4, f8, m) VALUES (7001, 'NaN', 'NaN', 'NaN'), (7002, 'Infinity', '-Infinity', 'Infinity'), (7003, '-0', '0', '-Infinity'), (7004, '0', '-0', 0);
UPDATE r SET t = 'changed', i8 = i8 + 1, ts = ts + interval '3 years' WHERE id % 397 = 0;
DELETE FROM r WHERE id % 89 = 0 OR id BETWEEN 5900 AND 5990;
CREATE TABLE s (k int, name text);
INSERT INTO s SELECT g, 'name ' || g FROM generate_series(-60, 60, 3) g;
ANALYZE r; ANALYZE s;
-- Each type, both ways.
SELECT id, i2 FROM r ORDER BY i2, id LIMIT 7;
SELECT id, i2 FROM r ORDER BY i2 DESC, id LIMIT 45;
SELECT id, i2 FROM r ORDER BY i2 DESC NULLS LAST, id DESC LIMIT 7;
SELECT id, i2 FROM r ORDER BY i2 NULLS FIRST, id LIMIT 45;
SELECT id, i8 FROM r ORDER BY i8, id LIMIT 5;
SELECT id, i8 FROM r ORDER BY i8 DESC NULLS LAST, id LIMIT 5;
SELECT id, f4 FROM r ORDER BY f4, id LIMIT 9;
SELECT id, f4 FROM r ORDER BY f4 DESC NULLS LAST, id LIMIT 9;
SELECT id, f4 FROM r WHERE f4 BETWEEN -0.1 AND 0.1 ORDER BY f4, id LIMIT 200;
SELECT id, f8 FROM r ORDER BY f8, id LIMIT 9;
SELECT id, f8 FROM r ORDER BY f8 DESC NULLS LAST, id LIMIT 9;
SELECT id, n FROM r ORDER BY n, id LIMIT 9;
SELECT id, n FROM r ORDER BY n DESC NULLS LAST, id LIMIT 9;
SELECT id, m FROM r ORDER BY m, id LIMIT 9;
SELECT id, m FROM r ORDER BY m DESC NULLS LAST, id LIMIT 9;
SELECT id, m FROM r WHERE m BETWEEN 1 AND 2 ORDER BY m, id LIMIT 1000 OFFSET 100;
SELECT id, t FROM r ORDER BY t, id LIMIT 9;
SELECT id, t FROM r ORDER BY t DESC NULLS LAST, id LIMIT 9;
SELECT id, t FROM r ORDER BY t COLLATE "C" DESC NULLS LAST, id LIMIT 9;
SELECT id, v FROM r ORDER BY v, id LIMIT 9;
SELECT id, v FROM r ORDER BY v COLLATE "POSIX" DESC NULLS LAST, id LIMIT 9;
SELECT id, c FROM r ORDER BY c, id LIMIT 9;
SELECT id, c FROM r ORDER BY c DESC NULLS LAST, id LIMIT 9;
SELECT id, b FROM r ORDER BY b, id LIMIT 5;
SELECT id, b FROM r ORDER BY b DESC NULLS LAST, id LIMIT 5;
SELECT id, d FROM r ORDER BY d, id LIMIT 5;
SELECT id, d FROM r ORDER BY d DESC NULLS LAST, id LIMIT 5;
SELECT id, ts FROM r ORDER BY ts, id LIMIT 5;
SELECT id, ts FROM r ORDER BY ts DESC NULLS LAST, id LIMIT 5;
SELECT id, u FROM r ORDER BY u, id LIMIT 5;
SELECT id, u FROM r ORDER BY u DESC NULLS LAST, id LIMIT 5;
SELECT id, y FROM r ORDER BY y, id LIMIT 5;
SELECT id, y FROM r ORDER BY y DESC NULLS LAST, id LIMIT 5;
SELECT id, o FROM r ORDER BY o, id LIMIT 5;
SELECT id, o FROM r ORDER BY o DESC NULLS LAST, id LIMIT 5;
SELECT id, i FROM r ORDER BY i, id LIMIT 5;
SELECT id, i FROM r ORDER BY i DESC NULLS LAST, id LIMIT 5;
SELECT id, a FROM r ORDER BY a, id LIMIT 5;
SELECT id, a FROM r ORDER BY a DESC NULLS LAST, id LIMIT 5;
SELECT id, t FROM r ORDER BY t USING ~>~, id LIMIT 5;
-- Rows that are the same by all keys: which of them come is not determined, the keys are.
SELECT b FROM r ORDER BY b LIMIT 4000;
SELECT i2 FROM r ORDER BY i2 DESC LIMIT 300;
SELECT f4 + 0 FROM r ORDER BY f4 + 0 LIMIT 500;
-- All columns, conditions, expressions, fewer rows than are asked for.
SELECT * FROM r ORDER BY ts DESC NULLS LAST, id LIMIT 3;
SELECT * FROM r WHERE i2 = 7 AND d > '2020-06-01' ORDER BY id DESC LIMIT 4;
SELECT id, i2 * 2 + 1, upper(t) FROM r WHERE b ORDER BY i2 * 2 + 1 DESC NULLS LAST, upper(t), id LIMIT 12;
SELECT id FROM r ORDER BY abs(i2), -id LIMIT 8;
SELECT id, random() < 2 FROM r ORDER BY id LIMIT 3;
SELECT id, (SELECT count(*) FROM s WHERE s.k < r.id) FROM r ORDER BY id LIMIT 3;
SELECT id FROM r WHERE id < 10 ORDER BY id DESC LIMIT 100;
SELECT id FROM r WHERE id < 0 ORDER BY id DESC LIMIT 100;
SELECT id, 1 / (id - 6029) FROM r WHERE id <> 6029 ORDER BY id DESC LIMIT 7;
SELECT id, 1 / (id - 6029) FROM r ORDER BY 1 / (id - 6029), id LIMIT 7; -- @error 22012
-- What is asked for.
SELECT id FROM r ORDER BY id LIMIT 5 OFFSET 3;
SELECT id FROM r ORDER BY id LIMIT 0;
SELECT id FROM r ORDER BY id LIMIT NULL OFFSET 5960;
SELECT id FROM r ORDER BY id DESC LIMIT 10 OFFSET 100000;
SELECT id FROM r ORDER BY id DESC OFFSET 5965;
SELECT i2 FROM r ORDER BY i2 DESC NULLS LAST FETCH FIRST 3 ROWS WITH TIES;
SELECT id FROM r ORDER BY id LIMIT (SELECT 3);
SELECT id FROM r ORDER BY id DESC LIMIT -1; -- @error 2201W
-- Joins, groups, subqueries.
SELECT r.id, s.name FROM r JOIN s ON s.k = r.i2 ORDER BY r.ts DESC, r.id LIMIT 6;
SELECT r.id, s.name FROM r LEFT JOIN s ON s.k = r.i2 ORDER BY s.name DESC, r.id LIMIT 6;
SELECT r.id, s.name FROM r RIGHT JOIN s ON s.k = r.i2 + 1 ORDER BY r.id DESC, s.name LIMIT 6;
SELECT r.id, s.name FROM r FULL JOIN s ON s.k = r.i2 AND r.id < 50 ORDER BY r.id DESC, s.name LIMIT 60;
SELECT r.id FROM r WHERE EXISTS (SELECT 1 FROM s WHERE s.k = r.i2) ORDER BY r.id DESC LIMIT 6;
SELECT r.id FROM r WHERE NOT EXISTS (SELECT 1 FROM s WHERE s.k = r.i2) ORDER BY r.id LIMIT 6;
SELECT i2, count(*), sum(n), min(t) FROM r GROUP BY i2 ORDER BY count(*) DESC, i2 LIMIT 8;
SELECT t, max(ts) FROM r GROUP BY t HAVING count(*) > 5 ORDER BY max(ts) DESC, t LIMIT 8;
SELECT d, avg(f8) FROM r GROUP BY d ORDER BY 2 DESC NULLS LAST, 1 LIMIT 8 OFFSET 4;
SELECT DISTINCT i2, b FROM r ORDER BY i2 DESC, b LIMIT 9;
SELECT DISTINCT ON (i2) i2, ts, id FROM r ORDER BY i2, ts DESC, id LIMIT 9;
SELECT sum(id) FROM (SELECT id FROM r ORDER BY ts DESC, id LIMIT 100) x;
SELECT s.k, l.id, l.ts FROM s, LATERAL (SELECT id, ts FROM r WHERE r.i2 = s.k ORDER BY ts DESC, id LIMIT 2) l ORDER BY s.k, l.id;
SELECT s.k, (SELECT t FROM r WHERE r.i2 = s.k ORDER BY n DESC, id LIMIT 1) FROM s ORDER BY s.k;
SELECT id FROM (SELECT id, row_number() OVER (ORDER BY n, id) AS place FROM r) x ORDER BY place DESC LIMIT 3;
(SELECT id FROM r ORDER BY n, id LIMIT 3) UNION ALL (SELECT id FROM r ORDER BY n DESC, id LIMIT 3) ORDER BY id LIMIT 4;
SELECT id FROM r ORDER BY ts DESC, id LIMIT 3 FOR UPDATE;
-- Parameters.
PREPARE p (int, int) AS SELECT id, i2 FROM r WHERE i2 > $1 ORDER BY i2, id LIMIT $2;
EXECUTE p (3, 4);
EXECUTE p (-100, 6);
SET plan_cache_mode = force_generic_plan;
EXECUTE p (3, 4);
EXECUTE p (50, 2);
PREPARE q (int) AS SELECT id, i2 FROM r WHERE i2 > $1 ORDER BY i2, id LIMIT 5;
EXECUTE q (3);
EXECUTE q (51);
EXECUTE q (1000);
RESET plan_cache_mode;
-- Cursors, there and back.
BEGIN;
DECLARE f SCROLL CURSOR FOR SELECT id, ts FROM r ORDER BY ts DESC, id LIMIT 10;
FETCH 3 FROM f;
FETCH BACKWARD 2 FROM f;
FETCH 20 FROM f;
FETCH BACKWARD 4 FROM f;
FETCH LAST FROM f;
FETCH FIRST FROM f;
FETCH ABSOLUTE 7 FROM f;
FETCH BACKWARD ALL FROM f;
DECLARE g SCROLL CURSOR FOR SELECT id FROM r ORDER BY n DESC NULLS LAST, id LIMIT 5 OFFSET 2;
FETCH LAST FROM g;
FETCH PRIOR FROM g;
FETCH BACKWARD ALL FROM g;
FETCH ALL FROM g;
COMMIT;
-- Rows that are changed after they were found.
BEGIN;
UPDATE r SET ts = '2116-03-04 10:59:58' WHERE id = (SELECT id FROM r ORDER BY i8 DESC NULLS LAST, id LIMIT 1);
SELECT id FROM r ORDER BY ts DESC NULLS LAST, id LIMIT 2;
DELETE FROM r WHERE id IN (SELECT id FROM r ORDER BY ts DESC NULLS LAST, id LIMIT 20);
SELECT id FROM r ORDER BY ts DESC NULLS LAST, id LIMIT 2;
INSERT INTO r (id, ts) SELECT 8000 + g, timestamptz '2200-01-01 00:00:00+00' + g * interval '1 day' FROM generate_series(1, 5) g;
SELECT id FROM r ORDER BY ts DESC NULLS LAST, id LIMIT 3;
ROLLBACK;
SELECT id FROM r ORDER BY ts DESC NULLS LAST, id LIMIT 3;
-- Only constants to sort by: PostgreSQL's own plan needs no sort either.
SET work_mem = '64kB';
SELECT 5 FROM (SELECT * FROM r ORDER BY id LIMIT 500 OFFSET 0) a JOIN r b ON a.id = b.id ORDER BY 'x'::text LIMIT 2;
SELECT 6 FROM (SELECT * FROM r ORDER BY t, id LIMIT 500) a JOIN r b USING (id) ORDER BY 'x'::text LIMIT 2;
RESET work_mem;
SELECT i2, count(*), min(id) FROM r WHERE i2 = 5 GROUP BY i2 ORDER BY i2 LIMIT 2;
