-- Subqueries of every kind and in every clause, which may be computed for all their keys at once.
-- @slow row_store, compacted, heap, hypertable, cluster
SET max_parallel_workers_per_gather = 0;
SET jit = off;
SET cpu_tuple_cost = 1;
CREATE TABLE o (id int, k int, e int, v varchar(10), n numeric, f float8);
INSERT INTO o SELECT g, nullif(g % 40, 3), nullif(g % 4, 3), 'v' || nullif(g % 7, 2), round(g % 3, g % 4), (g % 3 - 1) * 0::float8 FROM generate_series(1, 120) g;
CREATE TABLE l (id int, k int, z int, v varchar(10), n numeric(10,2), b bool, j json);
INSERT INTO l SELECT g, nullif(g % 35, 5), nullif(g % 6, 4), 'v' || g % 5, g % 100 / 4.0, g % 3 > 0, to_json(g) FROM generate_series(1, 400) g;
CREATE TABLE d (id int, k int, name text, tags int[]);
INSERT INTO d SELECT g, least(g, 30), 'name ' || g, ARRAY[g, 1] FROM generate_series(1, 33) g;
ANALYZE o, l, d;
-- After grouping.
SELECT k, sum(id), (SELECT sum(z) FROM l WHERE l.k = o.k) FROM o GROUP BY k;
SELECT k, e + 1, count(*) FROM o GROUP BY k, e + 1 HAVING count(*) < (SELECT count(*) FROM l WHERE l.k < o.k) AND sum(id) > 100;
SELECT k FROM o GROUP BY k ORDER BY (SELECT max(id) FROM l WHERE l.k = o.k), k LIMIT 30;
SELECT k, (SELECT count(*) FROM l WHERE l.id < sum(o.id)), rank() OVER (ORDER BY sum(id)) FROM o GROUP BY k;
SELECT k, e, grouping(k, e), (SELECT count(*) + grouping(o.k) FROM l WHERE l.k = o.k) FROM o GROUP BY ROLLUP (k, e);
SELECT k, (SELECT count(*) FROM l WHERE l.k IS NOT DISTINCT FROM o.k) FROM o WHERE k > 4 GROUP BY CUBE (k);
SELECT k % 5, (SELECT max(z) FROM l WHERE l.id = min(o.id)) FROM o FULL JOIN d USING (k) GROUP BY k % 5;
WITH c AS (SELECT * FROM l) SELECT k, (SELECT count(*) FROM c WHERE c.k > x.k) FROM c x GROUP BY k;
SELECT k FROM o GROUP BY k HAVING EXISTS (SELECT FROM l WHERE l.k = o.k AND l.id < max(o.id) - 90) AND NOT EXISTS (SELECT FROM d WHERE d.k = o.k + 9);
SELECT k FROM o GROUP BY k HAVING NOT EXISTS (SELECT FROM l WHERE l.k = o.k AND l.id < min(o.id)) AND max(e) IN (SELECT z FROM l);
-- Beside grouping sets and recursion.
SELECT x, y, count(*) FROM (SELECT m AS x, m AS y FROM (SELECT (SELECT max(z) FROM l WHERE l.k = o.k) m FROM o) s) t GROUP BY GROUPING SETS (x, y);
SELECT x, y, count(*) FROM o, LATERAL (SELECT max(z) x, max(z) y FROM l WHERE l.k = o.k) s GROUP BY GROUPING SETS (x, y);
SELECT e, sum((SELECT count(*) FROM l WHERE l.k <= o.k)) FROM o GROUP BY ROLLUP (e);
WITH RECURSIVE r (k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM r WHERE k < 50) SELECT sum((SELECT count(*) FROM l WHERE l.k < r.k)) FROM r;
WITH RECURSIVE r (k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM r WHERE k < 500) SELECT id, (SELECT count(*) FROM r WHERE r.k % 40 = o.k) FROM o;
-- ANY and ALL, with NULLs and empty sets on both sides.
SELECT id, e >= ALL (SELECT z FROM l WHERE l.k = o.k AND id < 90), e < ANY (SELECT z FROM l WHERE l.k = o.k AND id < 90) FROM o;
SELECT id, e = ALL (SELECT z FROM l WHERE l.k = o.k AND id < 50), e <> ANY (SELECT z FROM l WHERE l.k = o.k AND id < 50) FROM o;
SELECT id, e IN (SELECT z FROM l WHERE l.k = o.k AND id < 90), e <> ALL (SELECT z FROM l WHERE l.id < o.k) FROM o;
SELECT id, k > ALL (SELECT z FROM l), k > ALL (SELECT z FROM l WHERE z < 3), k > ALL (SELECT z FROM l WHERE z > 9), v < ANY (SELECT v FROM l) FROM o;
SELECT id FROM o WHERE k > ALL (SELECT count(*) FROM l WHERE l.k = o.k GROUP BY z) AND NOT e > ANY (SELECT z FROM l WHERE l.id = o.id);
SELECT id, (k, e) IN (SELECT k, z FROM l WHERE l.id < o.id), (k, e) NOT IN (SELECT k, z FROM l WHERE l.v = o.v AND id < 99) FROM o;
SELECT id FROM o WHERE (k, e) NOT IN (SELECT k, z FROM l WHERE l.v = o.v AND id < 99);
SELECT id, (e > 1) > ALL (SELECT b FROM l WHERE l.id = o.k) FROM o;
-- Lookups fail only if they are evaluated for a key with several rows.
SELECT id, (SELECT name FROM d WHERE d.id = o.k), (SELECT tags FROM d WHERE d.id = o.k), (SELECT j FROM l WHERE l.id = o.id)::text FROM o;
SELECT id, (SELECT name FROM d WHERE d.k = o.k) FROM o; -- @error 21000
SELECT id, (SELECT name FROM d WHERE d.k = o.k) FROM o WHERE k <> 30;
SELECT id, CASE WHEN k < 30 THEN (SELECT name FROM d WHERE d.k = o.k) END FROM o;
SELECT id FROM o WHERE k < 30 AND (SELECT name FROM d WHERE d.k = o.k) LIKE '%1';
SELECT id FROM o WHERE (SELECT name FROM d WHERE d.k = o.k) LIKE '%1' AND k NOT IN (SELECT k FROM d WHERE id > 30);
SELECT id, (SELECT 100 / (d.id - 9) + o.e FROM d WHERE d.id = o.k) FROM o WHERE k + 0 <> 9;
SELECT id, (SELECT DISTINCT v FROM l WHERE l.k = o.k), (SELECT sum(z) FROM l WHERE l.k = o.k GROUP BY l.k) FROM o;
SELECT id, (SELECT (SELECT name FROM d WHERE d.k = l.k) FROM l WHERE l.id = o.id) FROM o WHERE id < 30;
SELECT id, (SELECT max(z) FROM l WHERE l.k = o.k HAVING count(*) > 11) FROM o;
SELECT id, (SELECT avg(n) FROM l WHERE l.k = o.k LIMIT 0) FROM o;
-- Arrays.
SELECT id, ARRAY(SELECT v FROM l WHERE l.k = o.k AND z < 2 ORDER BY n DESC, id) FROM o;
SELECT id, ARRAY(SELECT DISTINCT z FROM l WHERE l.k = o.k ORDER BY z), ARRAY(SELECT z FROM l WHERE l.k < o.k ORDER BY id DESC LIMIT 3) FROM o;
-- Several levels and several outer tables.
SELECT id, (SELECT count(*) FROM d WHERE d.k > o.k AND EXISTS (SELECT FROM l WHERE l.k = d.k AND l.z = o.e AND l.id < 99)) FROM o;
SELECT id FROM o WHERE EXISTS (SELECT FROM d WHERE d.k = o.k AND d.id > (SELECT count(*) FROM l WHERE l.k = d.k AND l.id > ALL (SELECT id FROM d x WHERE x.k < o.k)));
SELECT o.id, d.id, (SELECT count(*) FROM l WHERE l.k = o.k AND l.id > d.id OR d.id IS NULL) FROM o LEFT JOIN d ON d.k = o.id;
SELECT o.id, (SELECT count(l.id) FROM d LEFT JOIN l ON l.k = d.k AND l.z = o.e WHERE d.id < 9) FROM o;
SELECT id, (SELECT sum(s) FROM (SELECT z, sum(id) s FROM l WHERE l.k = o.k GROUP BY z ORDER BY 2 DESC, 1 LIMIT 2) x) FROM o;
SELECT o.id, d.id FROM o JOIN d ON d.k = o.k AND d.id > (SELECT count(*) FROM l WHERE l.k = d.k AND l.id > o.id);
SELECT o.id, x.* FROM o, LATERAL (SELECT DISTINCT z FROM l WHERE l.k = o.k) x;
SELECT o.id, x.* FROM o, LATERAL (SELECT id, rank() OVER (ORDER BY z) FROM l WHERE l.k = o.k) x WHERE o.id < 40;
-- Equal values that can be told apart.
SELECT id, (SELECT max(o.n::text || l.id) FROM l WHERE l.n < o.n), (SELECT min(o.f::text || l.v) FROM l WHERE l.id < 3) FROM o;
-- What fails for other keys or other rows.
SELECT id, (SELECT sum(100 / (k - 9)) FROM l WHERE l.k = o.k) FROM o WHERE k <> 9;
SELECT id, (SELECT sum(100 / (k - 9)) FROM l WHERE l.k = o.k) FROM o; -- @error 22012
SELECT id, (SELECT count(*) FROM l WHERE l.k = o.k + 1 AND 100 / (l.k - 9) > 5) FROM o WHERE k <> 8;
SELECT id FROM o WHERE k <> 9 AND (SELECT 100 / (max(k) - 9) FROM l WHERE l.k = o.k) > 5;
SELECT id FROM (SELECT id, k, (SELECT max(k) FROM l WHERE l.k = o.k) m FROM o) s WHERE k <> 9 AND 100 / (m - 9) > 5;
SELECT o.id FROM o, LATERAL (SELECT k FROM l WHERE l.k = o.k ORDER BY id LIMIT 1) x WHERE o.k <> 9 AND 100 / (x.k - 9) > 5;
SELECT id, (SELECT count(*) FROM l WHERE 100 / l.z = o.k) FROM o WHERE k > 99;
SELECT id, (SELECT count(*) FROM l WHERE 100 / l.z = o.k) FROM o WHERE k > 20 AND id < 20;
SELECT o.id FROM o JOIN l ON l.id = o.id WHERE (o.k + l.k + l.k + l.k + l.k + l.k) / 6 < 25 AND (SELECT name FROM d WHERE d.k = least(o.k, l.k)) > 'name 2';
SELECT id, CASE WHEN k = 9 THEN 0 WHEN e > 0 THEN (SELECT sum(100 / (k - 9)) FROM l WHERE l.k = o.k) END FROM o;
SELECT id FROM o WHERE k = 9 OR id > (SELECT sum(100 / (k - 9)) FROM l WHERE l.k = o.k);
SELECT id FROM o WHERE NOT (nullif(k, 9) < 0 OR id > (SELECT sum(100 / (k - 9)) FROM l WHERE l.k = o.k));
SELECT sum((SELECT sum(100 / (k - 9)) FROM l WHERE l.k = o.k)) FILTER (WHERE k <> 9) FROM o;
SELECT id FROM o WHERE nullif(k, 30) NOT IN (SELECT id FROM d WHERE id > 30) AND (SELECT name FROM d WHERE d.k = o.k) LIKE '%1';
SELECT id FROM (SELECT id, k, (SELECT name FROM d WHERE d.k = o.k) m FROM o) s WHERE k NOT IN (SELECT k FROM d WHERE id > 30) AND m LIKE '%1';
SELECT id, (SELECT count(*) FROM l WHERE l.k = o.k AND 9 / (l.k - 7 + 0) > 0 AND nullif(l.k, 7) + 0 > 0) FROM o;
SELECT s.id FROM (SELECT o.* FROM o JOIN d ON d.id = o.id) s WHERE 100 / (SELECT count(*) FROM l WHERE l.id > s.id) = 0;
-- Set operations.
SELECT id, (SELECT count(*) FROM (SELECT z FROM l WHERE l.k = o.k UNION ALL SELECT id FROM d WHERE d.k < o.e) u) FROM o;
SELECT id, e IN (SELECT z FROM l WHERE l.k = o.k AND l.id < 99 EXCEPT (SELECT 1 UNION SELECT count(*) FROM d WHERE d.k < o.k)) FROM o;
SELECT id, EXISTS (SELECT FROM l WHERE l.k = o.k HAVING count(*) > 11) FROM o;
-- Outer rows that depend on the plan, or whose order shows.
SELECT id, (SELECT count(*) FROM l WHERE l.k < s.k) FROM (SELECT * FROM o ORDER BY v, id LIMIT 90) s ORDER BY id;
WITH s AS (SELECT id, row_number() OVER (ORDER BY v, id) r FROM o) SELECT id, (SELECT count(*) FROM l WHERE l.k < s.r) FROM s;
SELECT array_agg(m) FROM (SELECT (SELECT count(*) FROM l WHERE l.k < s.k) m FROM (SELECT * FROM o ORDER BY id DESC) s) x;
SELECT array_agg(m) FROM (SELECT (SELECT sum(id) FROM l WHERE l.k = g) m FROM generate_series(90, 1, -1) g WHERE g <> 7) x;
