-- Unusual types, sources and clauses in and around subqueries that may be decorrelated.
-- @slow
SET max_parallel_workers_per_gather = 0;
SET jit = off;
SET cpu_tuple_cost = 1;
CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE TYPE mood AS ENUM ('b','a');
CREATE DOMAIN pos AS int NOT NULL CHECK (VALUE > 0);
CREATE TYPE pair AS (a int, b text);
CREATE TABLE o (id int primary key, k int, t text COLLATE ci, m mood, p pos, a int[], iv interval, c char(4), r pair, u uuid, pt point, d date);
INSERT INTO o SELECT g, nullif(g % 30, 3), CASE g % 3 WHEN 0 THEN 'Ab' WHEN 1 THEN 'aB' END || g % 5, (ARRAY['a','b'])[g % 3]::mood, g % 7 + 1, ARRAY[g % 4], CASE g % 2 WHEN 0 THEN interval '1 day' ELSE '24 hours' END, 'c' || g % 3, ROW(g % 2, NULL)::pair, md5((g % 9)::text)::uuid, point(g, 1), date '2024-01-01' + g % 20 FROM generate_series(1, 200) g;
CREATE TABLE l AS SELECT * FROM o;
ANALYZE o, l;
-- Types and collations.
SELECT id, (SELECT max((o.t || l.id) COLLATE "C") FROM l WHERE l.t = o.t) FROM o;
SELECT id, (SELECT count(*) FROM l WHERE l.t COLLATE "C" = o.t) FROM o;
SELECT id, t IN (SELECT t FROM l WHERE l.k = o.k AND l.id <> o.id), t >= ALL (SELECT t FROM l WHERE l.k = o.k), t COLLATE "C" > ANY (SELECT t FROM l WHERE l.k = o.k) FROM o;
SELECT id, (SELECT count(*) FROM l WHERE l.m < o.m AND l.p > o.p AND l.a < o.a AND l.c >= o.c AND l.u < o.u) FROM o;
SELECT id, (SELECT max(o.iv::text || l.id) FROM l WHERE l.iv <= o.iv) FROM o;
SELECT id, (SELECT p FROM l WHERE l.id = o.k - 5), (SELECT m FROM l WHERE l.id = o.k), (SELECT r FROM l WHERE l.id = o.k), (SELECT pt FROM l WHERE l.id = o.k), (SELECT c FROM l WHERE l.id = o.k), (SELECT t FROM l WHERE l.id = o.k) FROM o;
SELECT id, (SELECT l FROM l WHERE l.id = o.k), (SELECT ROW(l.id, o.id) FROM l WHERE l.id = o.k), (SELECT 1 FROM l WHERE l.id = o.k), (SELECT 'x' FROM l WHERE l.id = o.k), (SELECT NULL FROM l WHERE l.id = o.k), (SELECT l.id::pos FROM l WHERE l.id = o.k)  FROM o;
SELECT id, ARRAY(SELECT p FROM l WHERE l.k = o.k ORDER BY id), ARRAY(SELECT m FROM l WHERE l.k = o.k ORDER BY 1), ARRAY(SELECT c FROM l WHERE l.k = o.k ORDER BY id DESC), ARRAY(SELECT a FROM l WHERE l.k = o.k ORDER BY id) FROM o;
SELECT id, ARRAY(SELECT o.id FROM l WHERE l.k = o.k ORDER BY l.id), ARRAY(SELECT 1 FROM l WHERE l.k = o.k ORDER BY 1) FROM o;
SELECT id, r IN (SELECT r FROM l WHERE l.k = o.k), a < ALL (SELECT a FROM l WHERE l.k = o.k), m > ANY (SELECT m FROM l WHERE l.id = o.k), u <> ALL (SELECT u FROM l WHERE l.id < o.k) FROM o;
-- Grouping.
SELECT id, t, k, (SELECT count(*) FROM l WHERE l.id < o.k) FROM o GROUP BY id;
SELECT DISTINCT ON (k) k, m, (SELECT count(*) FROM l WHERE l.id < o.k) FROM o GROUP BY k, m ORDER BY k, m;
SELECT k, (SELECT count(*) FROM l WHERE l.id < o.k) c, 1 FROM o GROUP BY k, 3 ORDER BY c, k FETCH FIRST 20 ROWS WITH TIES;
SELECT k, (SELECT count(*) FROM l WHERE l.id < grouping(o.k) * 9) FROM o GROUP BY ROLLUP (k);
SELECT k, (SELECT max(id) FROM l WHERE l.k = o.k), count(*) FROM o GROUP BY ROLLUP (1, 2);
-- @known_failure single_shard: the other node does not recognize the subquery in GROUPING as a key
SELECT k, (SELECT max(id) FROM l WHERE l.k = o.k), grouping((SELECT max(id) FROM l WHERE l.k = o.k)) FROM o GROUP BY CUBE (1, 2);
SELECT k, (SELECT count(*) FROM l WHERE l.k = o.k) FROM o GROUP BY GROUPING SETS ((k), ()) HAVING k IS NULL OR count(*) > ALL (SELECT count(*) - 1 FROM l GROUP BY k);
SELECT k, (SELECT count(*) FROM l WHERE l.k IS NOT DISTINCT FROM o.k) FROM o WHERE k < 0 GROUP BY GROUPING SETS ((k), ());
-- Sources on either side.
SELECT g, (SELECT count(*) FROM l WHERE l.d = g) FROM generate_series('2024-01-01'::date, '2024-06-01', '1 day') g;
SELECT g, (SELECT count(*) FROM l WHERE l.d <= g::date) FROM generate_series('2024-01-01'::date, '2024-06-01', '1 day') g ORDER BY 1;
SELECT x, (SELECT count(*) FROM l WHERE l.k < x) FROM (VALUES (5), (1), (NULL), (9), (4), (12), (15), (16), (17)) v (x);
SELECT o.id, x, (SELECT count(*) FROM l WHERE l.k < x) FROM o, unnest(a) x;
SELECT o.id, (SELECT count(*) FROM l, unnest(o.a) x WHERE l.k = x) FROM o;
SELECT o.id, (SELECT count(*) FROM l, (VALUES (o.k), (1)) v (x) WHERE l.k = x) FROM o;
SELECT o.id, (WITH c AS (SELECT * FROM l) SELECT count(*) FROM c, c e WHERE c.id = e.id AND c.k < o.k) FROM o;
SELECT o.id, (WITH c AS (SELECT * FROM l WHERE l.k = o.k) SELECT count(*) FROM c) FROM o;
SELECT o.id, (SELECT count(*) FROM l FULL JOIN l e ON l.id = e.k WHERE e.k IS NOT DISTINCT FROM o.k) FROM o;
SELECT o.id, (SELECT count(*) FROM l RIGHT JOIN l e ON l.id = e.id AND l.k = o.k WHERE l.id IS NULL) FROM o;
SELECT o.id, (SELECT count(*) FROM l RIGHT JOIN (SELECT * FROM l WHERE k = o.k) e ON l.id = e.id + 9) FROM o;
SELECT k, (SELECT count(*) FROM l WHERE l.id < k2) FROM (SELECT k, k k2 FROM o) a FULL JOIN (SELECT id k FROM o) b USING (k);
SELECT a.id, (SELECT count(*) FROM l WHERE l.id < b.k) FROM o a LEFT JOIN (SELECT id, 5 k FROM o WHERE id < 50) b USING (id);
SELECT a.id, (SELECT count(*) FROM l WHERE l.id < coalesce(b.k, 7)) FROM o a LEFT JOIN o b ON a.id = b.id + 100;
SELECT a.id, s.* FROM o a LEFT JOIN (SELECT id, (SELECT count(*) FROM l WHERE l.k < o.k) c FROM o) s ON s.id = a.id + 100;
SELECT a.id, s.* FROM o a, LATERAL (SELECT (SELECT count(*) FROM l WHERE l.k < b.k AND l.id > a.k) c FROM o b WHERE b.id < 30 OFFSET 0) s WHERE a.id < 5;
-- Expressions and clauses.
SELECT id, CASE (SELECT k FROM l WHERE l.id = o.k) WHEN 1 THEN 'a' WHEN (SELECT max(k) FROM l WHERE l.id < o.k) THEN 'b' END FROM o;
SELECT id, (SELECT CASE l.k WHEN o.k THEN l.id / 2 ELSE -l.id END FROM l WHERE l.id = o.k) FROM o;
SELECT id, (SELECT max(k) FROM l WHERE l.id < o.k) IN (SELECT k FROM l WHERE l.id > o.id) FROM o;
SELECT id, row_number() OVER (ORDER BY id) > ALL (SELECT k FROM l WHERE l.id < o.k) FROM o;
SELECT id, 5 > ALL (SELECT k FROM l WHERE l.id < o.k), NULL::int IN (SELECT k FROM l WHERE l.id < o.k), k IN (SELECT o.k FROM l WHERE l.id < o.k), k > ALL (SELECT 3 FROM l), k > ALL (SELECT o.p FROM l WHERE l.id < o.k) FROM o;
SELECT id, (k, id) < ANY (SELECT k, id FROM l WHERE l.id < o.k), c LIKE ANY (SELECT c FROM l WHERE l.id = o.k), (k, p) = (SELECT k, p FROM l WHERE l.id = o.k) FROM o;
SELECT id, EXISTS (SELECT FROM l WHERE l.k = o.k OFFSET 6), EXISTS (SELECT FROM l WHERE l.k = o.k LIMIT 1 OFFSET 6), EXISTS (SELECT DISTINCT m FROM l WHERE l.k = o.k LIMIT 0) FROM o;
SELECT id, (SELECT id FROM l WHERE l.k = o.k ORDER BY id OFFSET 6 LIMIT 1), (SELECT DISTINCT ON (k) id FROM l WHERE l.k = o.k ORDER BY k, id DESC) FROM o;
SELECT id FROM o WHERE k NOT IN (SELECT k FROM l WHERE l.id > o.id) AND NOT EXISTS (SELECT FROM l WHERE l.k = o.k GROUP BY m HAVING count(*) > 6);
SELECT id, (SELECT sum(count(*)) OVER () FROM l WHERE l.k = o.k), (SELECT count(*) FROM l WHERE l.k = o.k GROUP BY ()) FROM o;
SELECT id, (SELECT count(*) FROM l WHERE o.k > 5), (SELECT count(*) + o.k FROM l), (SELECT o.k FROM l WHERE l.id = 3) FROM o;
SELECT id, (SELECT percentile_disc(o.p / 10.0) WITHIN GROUP (ORDER BY id) FROM l WHERE l.k = o.k) FROM o;
-- @known_failure distributed: system columns of distributed tables cannot be read
SELECT id, (SELECT count(*) FROM l WHERE l.ctid IS NOT NULL AND l.k = o.k AND l.tableoid <> o.tableoid) FROM o;
SELECT (SELECT sum(o.k) FROM l WHERE l.id = 1) FROM o;
SELECT m, (SELECT sum(o.k) + count(*) FROM l WHERE l.m = o.m) FROM o GROUP BY m;
SELECT (SELECT count(*) FROM l WHERE l.k < s.k), n FROM (SELECT k, generate_series(1, 2) n FROM o) s ORDER BY 1, 2;
-- Writes.
INSERT INTO l (id, k, p) SELECT id + 1000, (SELECT count(*) FROM l WHERE l.k < o.k), 1 FROM o RETURNING id, k;
WITH w AS (DELETE FROM l WHERE id > 1100 RETURNING id, k) SELECT id, (SELECT count(*) FROM l WHERE l.id > w.id), (SELECT count(*) FROM w x WHERE x.k < w.k) FROM w;
