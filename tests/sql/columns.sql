-- Generated and identity columns, defaults, checks, domains, wide values, dropped columns.
-- @skip hypertable, cluster: written for columnar tables
-- @slow
CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY, a int, twice int GENERATED ALWAYS AS (a * 2) STORED, s serial, CHECK (a <> 13));
INSERT INTO t (a) SELECT i FROM generate_series(100, 1600) i;
INSERT INTO t (a) VALUES (13); -- @error 23514
INSERT INTO t (id, a) VALUES (1, 1); -- @error 428C9
INSERT INTO t (id, a) OVERRIDING SYSTEM VALUE VALUES (-1, 1);
INSERT INTO t (a, twice) VALUES (1, 1); -- @error 428C9
UPDATE t SET a = a + 1 WHERE id < 50 RETURNING twice;
SELECT count(*), sum(a), sum(twice), sum(s), sum(id) FROM t WHERE a < 1600;
TRUNCATE t RESTART IDENTITY;
INSERT INTO t (a) VALUES (7) RETURNING *;
CREATE DOMAIN positive AS int CHECK (value > 0);
CREATE TYPE pair AS (x int, y text);
CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy');
CREATE TABLE u (id int, p positive, c pair, m mood, arr int[], j jsonb, by bytea, n numeric, big text);
INSERT INTO u SELECT i, i, (i, 'y' || i)::pair, (enum_range(NULL::mood))[i % 3 + 1], ARRAY[i, NULL, i + 1], jsonb_build_object('k', i, 'l', ARRAY[i]),
  decode(md5(i::text), 'hex'), i * 1e10 / 7, repeat(md5(i::text), i % 200) FROM generate_series(1, 1500) i;
INSERT INTO u (p) VALUES (-1); -- @error 23514
SELECT m, count(*), sum((c).x), sum(arr[3]), sum((j ->> 'k')::int), sum(length(big)), sum(n) FROM u GROUP BY m ORDER BY m;
SELECT id, c, m, arr, j, by, n FROM u WHERE id IN (1, 700, 1500) ORDER BY id;
UPDATE u SET c.x = 0, arr[1] = -1, j = j || '{"z": null}' WHERE id % 100 = 0;
SELECT c, arr, j FROM u WHERE id % 100 = 0 ORDER BY id;
ALTER TYPE mood ADD VALUE 'great';
INSERT INTO u (m) VALUES ('great');
SELECT count(*) FROM u WHERE m > 'ok';
CREATE TABLE wide (id int PRIMARY KEY, a text, b text, c bytea);
ALTER TABLE wide ALTER a SET STORAGE EXTERNAL, ALTER b SET STORAGE PLAIN;
INSERT INTO wide SELECT i, (SELECT string_agg(md5((i * 1000 + k)::text), '') FROM generate_series(1, 3000) k), repeat('b', 5000), decode(repeat('00ff', 60000), 'hex') FROM generate_series(1, 12) i;
SELECT id, length(a), md5(a), length(b), length(c), md5(c) FROM wide ORDER BY id;
UPDATE wide SET b = 'short' WHERE id % 2 = 0;
UPDATE wide SET id = id + 100 WHERE id < 4;
SELECT id, length(a), md5(a), b = 'short', md5(c) FROM wide ORDER BY id;
DELETE FROM wide WHERE id % 3 = 0 RETURNING id, length(a), substr(a, 90000, 20);
INSERT INTO wide SELECT i, a, b, c FROM wide, generate_series(1000, 1400) i WHERE wide.id = 5;
SELECT count(*), count(DISTINCT md5(a)), sum(length(c)) FROM wide;
CREATE TABLE none ();
INSERT INTO none DEFAULT VALUES;
INSERT INTO none SELECT FROM generate_series(1, 2000);
SELECT count(*) FROM none;
DELETE FROM none;
SELECT count(*) FROM none;
CREATE TABLE drops (a int, b text, c int);
INSERT INTO drops SELECT i, 'b' || i, i FROM generate_series(1, 1500) i;
ALTER TABLE drops DROP b;
INSERT INTO drops VALUES (0, 0);
ALTER TABLE drops ADD d text DEFAULT 'filled', ADD e int, ADD f timestamptz DEFAULT '2020-01-01', ADD g float8 DEFAULT 1.5 NOT NULL;
INSERT INTO drops VALUES (-1, -1);
SELECT * FROM drops WHERE a < 5 ORDER BY a;
UPDATE drops SET e = a WHERE a BETWEEN 100 AND 1200;
SELECT count(*), sum(e), count(d), min(f), sum(g) FROM drops;
ALTER TABLE drops DROP a, DROP c, DROP d, DROP e, DROP f, DROP g;
SELECT count(*) FROM drops;
SELECT * FROM drops LIMIT 2;
