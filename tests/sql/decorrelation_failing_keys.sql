-- An expression of outer columns that fails is not evaluated for a key without rows.
-- @skip hypertable: a subplan evaluates it first, to prune chunks and stripes
-- @slow
SET max_parallel_workers_per_gather = 0;
SET jit = off;
SET cpu_tuple_cost = 1;
CREATE TABLE o (id int, k int, e int, v varchar(10), n numeric, f float8);
INSERT INTO o SELECT g, nullif(g % 40, 3), nullif(g % 4, 3), 'v' || nullif(g % 7, 2), round(g % 3, g % 4), (g % 3 - 1) * 0::float8 FROM generate_series(1, 120) g;
CREATE TABLE l (id int, k int, z int, v varchar(10), n numeric(10,2), b bool, j json);
INSERT INTO l SELECT g, nullif(g % 35, 5), nullif(g % 6, 4), 'v' || g % 5, g % 100 / 4.0, g % 3 > 0, to_json(g) FROM generate_series(1, 400) g;
ANALYZE o, l;
SELECT id, (SELECT count(*) FROM l WHERE l.k = o.k AND l.z = 100 / (o.k - 5)) FROM o;
SELECT id, (SELECT count(*) FROM l WHERE l.id = 100 / (o.k - 5) AND l.z + 0 > 9), (SELECT count(*) FROM l WHERE l.id = 100 / (o.k - 5) AND l.z > 9) FROM o WHERE k <> 5;
SELECT id, (SELECT count(*) FROM l WHERE l.id = 100 / (o.k - 5) AND l.z > 9) FROM o;
SELECT id, EXISTS (SELECT FROM l WHERE l.k = o.k AND l.id > 100 / (o.k - 5)), e > ALL (SELECT z FROM l WHERE l.id = o.k + 1) FROM o;
