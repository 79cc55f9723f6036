-- Temporary and unlogged tables, partitions, inheritance, materialized views, rules, views.
-- @skip hypertable, cluster: written for columnar tables
-- @slow
CREATE TEMP TABLE tmp (id int PRIMARY KEY, v text);
INSERT INTO tmp SELECT i, 'v' || i FROM generate_series(1, 2500) i;
UPDATE tmp SET v = 'u' WHERE id % 10 = 0;
DELETE FROM tmp WHERE id > 2000;
SELECT count(*), count(*) FILTER (WHERE v = 'u') FROM tmp;
CREATE TEMP TABLE per_transaction (a int) ON COMMIT DELETE ROWS;
BEGIN;
INSERT INTO per_transaction SELECT generate_series(1, 1500);
SELECT count(*) FROM per_transaction;
COMMIT;
SELECT count(*) FROM per_transaction;
BEGIN;
CREATE TEMP TABLE dropped_soon ON COMMIT DROP AS SELECT generate_series(1, 1500) AS a;
SELECT count(*) FROM dropped_soon;
COMMIT;
SELECT count(*) FROM dropped_soon; -- @error 42P01
CREATE UNLOGGED TABLE unlogged (id int PRIMARY KEY);
INSERT INTO unlogged SELECT generate_series(1, 2500);
DELETE FROM unlogged WHERE id < 10;
SELECT count(*), sum(id) FROM unlogged;
CREATE TABLE part (id int, region text, v int, PRIMARY KEY (id, region)) PARTITION BY LIST (region);
CREATE TABLE part_a PARTITION OF part FOR VALUES IN ('a');
CREATE TABLE part_b PARTITION OF part FOR VALUES IN ('b') PARTITION BY RANGE (id);
CREATE TABLE part_b1 PARTITION OF part_b FOR VALUES FROM (0) TO (1000);
CREATE TABLE part_b2 PARTITION OF part_b FOR VALUES FROM (1000) TO (10000);
CREATE TABLE part_rest PARTITION OF part DEFAULT;
INSERT INTO part SELECT i, (ARRAY['a', 'b', 'c', 'd'])[i % 4 + 1], i FROM generate_series(1, 6000) i;
SELECT tableoid::regclass, count(*), sum(v) FROM part GROUP BY 1;
UPDATE part SET region = 'b' WHERE region = 'a' AND id < 100;
UPDATE part SET id = id + 6000 WHERE region = 'b' AND id < 1000;
DELETE FROM part WHERE region = 'c' AND id % 3 = 0;
SELECT tableoid::regclass, count(*), sum(v), sum(id) FROM part GROUP BY 1;
INSERT INTO part VALUES (50000, 'b', 1); -- @error 23514
INSERT INTO part VALUES (4, 'a', 1) ON CONFLICT (id, region) DO UPDATE SET v = 0 RETURNING tableoid::regclass, *;
ALTER TABLE part DETACH PARTITION part_a;
INSERT INTO part VALUES (4, 'a', 1);
ALTER TABLE part ATTACH PARTITION part_a FOR VALUES IN ('a'); -- @error 23514
DELETE FROM part WHERE region = 'a';
ALTER TABLE part ATTACH PARTITION part_a FOR VALUES IN ('a');
CREATE INDEX ON part (v);
SELECT count(*), sum(id) FROM part WHERE v < 500;
TRUNCATE part_b;
SELECT count(*) FROM part;
CREATE TABLE base (id int, v int);
CREATE TABLE child (extra text) INHERITS (base);
INSERT INTO base SELECT i, i FROM generate_series(1, 1500) i;
INSERT INTO child SELECT i, i, 'x' FROM generate_series(2001, 3500) i;
SELECT count(*), sum(id) FROM base;
SELECT count(*), sum(id) FROM ONLY base;
UPDATE base SET v = -1 WHERE id % 100 = 0;
ALTER TABLE base ADD added int DEFAULT 4;
SELECT tableoid::regclass, count(*), sum(v), sum(added) FROM base GROUP BY 1;
DELETE FROM base WHERE v = -1;
ALTER TABLE child NO INHERIT base;
SELECT count(*) FROM base;
SELECT count(*), count(extra) FROM child;
CREATE MATERIALIZED VIEW mv AS SELECT id % 100 AS g, count(*) AS n, sum(v) AS s FROM base GROUP BY 1;
SELECT count(*), sum(n), sum(s) FROM mv;
CREATE UNIQUE INDEX ON mv (g);
DELETE FROM base WHERE id % 2 = 0;
REFRESH MATERIALIZED VIEW mv;
SELECT count(*), sum(n), sum(s) FROM mv;
INSERT INTO base SELECT i, i FROM generate_series(1, 1500) i;
REFRESH MATERIALIZED VIEW CONCURRENTLY mv;
SELECT count(*), sum(n), sum(s) FROM mv;
REFRESH MATERIALIZED VIEW mv WITH NO DATA;
SELECT * FROM mv; -- @error 55000
REFRESH MATERIALIZED VIEW mv;
CREATE MATERIALIZED VIEW mv2 AS SELECT i FROM generate_series(1, 3000) i WITH NO DATA;
REFRESH MATERIALIZED VIEW mv2;
SELECT count(*), sum(i) FROM mv2;
CREATE VIEW small AS SELECT * FROM base WHERE id < 100 WITH CHECK OPTION;
INSERT INTO small VALUES (5, 5), (50, 5);
INSERT INTO small VALUES (500, 5); -- @error 44000
UPDATE small SET v = 1234 WHERE id = 5;
SELECT count(*) FROM small WHERE v = 1234;
CREATE RULE also AS ON DELETE TO base DO ALSO INSERT INTO child VALUES (old.id, old.v, 'deleted', 0);
DELETE FROM base WHERE id > 1490;
SELECT count(*) FROM child WHERE extra = 'deleted';
