-- Rows that are fetched by their TIDs, of which only some columns are looked at.
-- @skip hypertable, cluster: written for columnar tables
CREATE TABLE f (id int PRIMARY KEY, k int, t text, n numeric(10,2), j jsonb, b bool, gone int, g int GENERATED ALWAYS AS (k * 2) STORED);
INSERT INTO f SELECT i, i % 500, 'text ' || i, i / 4.0, jsonb_build_object('a', i % 7), i % 3 = 0, i FROM generate_series(1, 5000) i;
CREATE INDEX ON f (k);
CREATE INDEX ON f USING hash (t);
CREATE INDEX ON f (n) WHERE b;
CREATE INDEX ON f ((k + id));
ALTER TABLE f DROP COLUMN gone;
ALTER TABLE f ADD COLUMN added text DEFAULT 'new';
UPDATE f SET t = 'changed ' || id WHERE id % 50 = 0;
DELETE FROM f WHERE id % 41 = 0;
CREATE TABLE w (id int, k int);
INSERT INTO w SELECT i * 3, i FROM generate_series(1, 300) i;
ANALYZE f; ANALYZE w;
SET enable_seqscan = off;
-- Index scans: no column, the key, another, one that was added, all, the whole row, those of the system.
SELECT count(*) FROM f WHERE id BETWEEN 10 AND 90;
SELECT id FROM f WHERE id BETWEEN 10 AND 20 ORDER BY id;
SELECT t FROM f WHERE id = 50;
SELECT added, g FROM f WHERE id = 51;
SELECT * FROM f WHERE id = 51;
SELECT f FROM f WHERE id = 51;
SELECT f.t, tableoid::regclass = 'f'::regclass, xmin <> 0, cmin IS NOT NULL FROM f WHERE id = 51;
SELECT row_to_json(f) FROM f WHERE id = 52;
SELECT j -> 'a', n FROM f WHERE t = 'text 77';
SELECT sum(n) FROM f WHERE b AND n > 1000;
SELECT id, t FROM f WHERE k + id = 300 ORDER BY id;
SELECT t FROM f WHERE id < 30 AND length(t) > 6 AND j @> '{"a": 3}' ORDER BY id DESC;
SELECT k, max(t) FROM f WHERE k IN (3, 7, 499) GROUP BY k ORDER BY k;
SELECT t FROM f WHERE k = 5 ORDER BY id LIMIT 3;
-- As the inner side of joins, under Memoize, in subqueries, again and again.
SELECT count(*), sum(f.n) FROM w JOIN f ON f.id = w.id;
SELECT w.id, f.t FROM w LEFT JOIN f ON f.id = w.id AND f.b WHERE w.k < 8 ORDER BY 1;
SELECT count(*) FROM w WHERE EXISTS (SELECT 1 FROM f WHERE f.id = w.id AND f.n > 30);
SELECT count(*), sum(length((SELECT t FROM f WHERE f.id = w.id))) FROM w;
SELECT w.id, (SELECT f FROM f WHERE f.id = w.id) FROM w WHERE w.k < 5 ORDER BY 1;
SELECT w.id, s.* FROM w, LATERAL (SELECT * FROM f WHERE f.k = w.k ORDER BY f.id LIMIT 1) s WHERE w.k BETWEEN 40 AND 43 ORDER BY 1;
SELECT count(*), sum(a.n + b.n) FROM f a JOIN f b ON a.id = b.k WHERE a.id < 100;
SET enable_hashjoin = off;
SELECT count(*), sum(f.n) FROM w JOIN f ON f.k = w.k;
SET enable_nestloop = off;
SELECT count(*), min(f.t), max(b.t) FROM f JOIN f b ON f.id = b.id;
RESET enable_nestloop;
RESET enable_hashjoin;
-- Bitmap scans, exact and lossy, with conditions that are checked again.
SET enable_indexscan = off;
SELECT sum(n), count(added) FROM f WHERE k BETWEEN 10 AND 60;
SELECT max(t) FROM f WHERE k = 3 OR id = 77;
SELECT t FROM f WHERE t = 'text 79';
SET work_mem = '64kB';
SELECT count(*), sum(id::int8), max(t) FROM f WHERE id > 3 OR k = 2;
SELECT count(*) FROM f WHERE id > 3;
RESET work_mem;
RESET enable_indexscan;
-- Rows that are changed or locked.
BEGIN;
UPDATE f SET n = n + 1 WHERE id = 60 RETURNING id, t, n, j, added;
UPDATE f SET t = 'by join' FROM w WHERE f.id = w.id AND w.k < 6;
DELETE FROM f USING w WHERE f.id = w.id AND w.k BETWEEN 6 AND 9 RETURNING f.*;
INSERT INTO f (id, k, t) VALUES (61, 0, 'conflict') ON CONFLICT (id) DO UPDATE SET t = f.t || ' ' || excluded.t RETURNING *;
SELECT t FROM f WHERE id = 62 FOR UPDATE;
SELECT f.t, w.k FROM f JOIN w ON f.id = w.id WHERE w.k IN (30, 31) ORDER BY 1 FOR UPDATE OF f;
MERGE INTO f USING (VALUES (63, 'merged'), (100063, 'made')) m (id, t) ON f.id = m.id WHEN MATCHED THEN UPDATE SET t = m.t WHEN NOT MATCHED THEN INSERT (id, k, t) VALUES (m.id, 1, m.t);
SELECT * FROM f WHERE id IN (3, 6, 15, 60, 61, 63, 100063) ORDER BY id;
DECLARE c CURSOR FOR SELECT k FROM f WHERE id > 200 ORDER BY id FOR UPDATE;
FETCH 2 FROM c;
UPDATE f SET t = 'current' WHERE CURRENT OF c;
DELETE FROM f WHERE id = 201 RETURNING t;
SELECT id, t FROM f WHERE id BETWEEN 199 AND 204 ORDER BY id;
ROLLBACK;
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '% %', OLD, NEW; RETURN NEW; END $$;
CREATE TRIGGER note BEFORE UPDATE ON f FOR EACH ROW EXECUTE FUNCTION note();
UPDATE f SET n = 0 WHERE id = 70;
SELECT * FROM f WHERE id = 70;
-- The same plan with a table that has changed between executions.
PREPARE p AS SELECT t FROM f WHERE id = $1;
EXECUTE p(71);
ALTER TABLE f ADD COLUMN later int DEFAULT 5;
EXECUTE p(71);
ALTER TABLE f ALTER t TYPE varchar(40);
EXECUTE p(71); -- @error 0A000
SELECT * FROM f WHERE id = 72;
-- A cursor that goes both ways, and one that stays.
BEGIN;
DECLARE b SCROLL CURSOR FOR SELECT t FROM f WHERE id > 300 ORDER BY id;
FETCH 3 FROM b;
FETCH BACKWARD 2 FROM b;
DECLARE h CURSOR WITH HOLD FOR SELECT n, t FROM f WHERE id BETWEEN 400 AND 404 ORDER BY id;
COMMIT;
FETCH ALL FROM h;
