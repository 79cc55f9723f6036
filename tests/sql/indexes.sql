-- Every index method, unique and exclusion constraints, partial and expression indexes, bitmap scans.
-- @skip hypertable, cluster: written for columnar tables
CREATE TABLE t (id int, k int, s text, arr int[], j jsonb, p point, r int4range, ip inet, ts tsvector, d date);
INSERT INTO t SELECT i, i % 100, 'str ' || i % 1000, ARRAY[i % 10, i % 20], jsonb_build_object('a', i % 50), point(i % 60, i % 70), int4range(i, i + 10),
  ('10.0.' || i % 250 || '.1')::inet, to_tsvector('simple', 'word' || i % 30 || ' all'), date '2020-01-01' + i FROM generate_series(1, 4000) i;
CREATE UNIQUE INDEX t_id ON t (id);
CREATE INDEX t_k ON t (k) INCLUDE (id);
CREATE INDEX t_hash ON t USING hash (s);
CREATE INDEX t_arr ON t USING gin (arr);
CREATE INDEX t_json ON t USING gin (j jsonb_path_ops);
CREATE INDEX t_ts ON t USING gin (ts);
CREATE INDEX t_point ON t USING gist (p);
CREATE INDEX t_range ON t USING gist (r);
CREATE INDEX t_quad ON t USING spgist (p);
CREATE INDEX t_ip ON t USING spgist (ip inet_ops);
CREATE INDEX t_brin ON t USING brin (d) WITH (pages_per_range = 2);
CREATE INDEX t_brin_multi ON t USING brin (id int4_minmax_multi_ops);
CREATE INDEX t_bloom ON t USING brin (s text_bloom_ops);
CREATE INDEX t_partial ON t (k) WHERE id > 3000;
CREATE INDEX t_expression ON t (lower(s), (id % 7));
CREATE INDEX t_descending ON t (k DESC NULLS FIRST, id);
INSERT INTO t SELECT i, i % 100, 'str ' || i % 1000, ARRAY[i % 10, i % 20], jsonb_build_object('a', i % 50), point(i % 60, i % 70), int4range(i, i + 10),
  ('10.0.' || i % 250 || '.1')::inet, to_tsvector('simple', 'word' || i % 30 || ' all'), date '2020-01-01' + i FROM generate_series(4001, 6500) i;
INSERT INTO t (id) SELECT i FROM generate_series(7000, 7100) i;
UPDATE t SET k = k + 1000, p = point(0, 0), arr = arr || 77 WHERE id % 50 = 0;
DELETE FROM t WHERE id % 13 = 0;
ANALYZE t;
SET enable_seqscan = off;
SELECT id, k, s FROM t WHERE id = 4321;
SELECT id FROM t WHERE id = 13;
SELECT count(*), sum(id) FROM t WHERE id BETWEEN 3900 AND 4200;
SELECT id, k FROM t WHERE k = 50;
SELECT k, id FROM t WHERE k > 990 ORDER BY k DESC, id LIMIT 20;
SELECT count(*), sum(id) FROM t WHERE s = 'str 77';
SELECT count(*), sum(id) FROM t WHERE arr @> ARRAY[77];
SELECT count(*), sum(id) FROM t WHERE j @> '{"a": 7}';
SELECT count(*), sum(id) FROM t WHERE ts @@ 'word3 & all';
SELECT count(*), sum(id) FROM t WHERE p <@ box '(0,0),(5,5)';
SELECT id FROM t ORDER BY p <-> point '(30,30.1)', id LIMIT 5;
SELECT count(*), sum(id) FROM t WHERE r && int4range(100, 200);
SELECT count(*), sum(id) FROM t WHERE ip <<= '10.0.7.0/24';
SELECT count(*), sum(id) FROM t WHERE d BETWEEN '2025-01-01' AND '2025-02-01';
SELECT count(*), sum(id) FROM t WHERE k = 5 AND id > 3000;
SELECT count(*), sum(id) FROM t WHERE lower(s) = 'str 5' AND id % 7 = 3;
SELECT count(*), sum(id) FROM t WHERE k IN (1, 2, 3) OR s = 'str 9' OR id < 20;
SELECT count(*) FROM t WHERE k IS NULL;
SELECT max(id), min(id) FROM t;
SET enable_indexscan = off;
SET enable_indexonlyscan = off;
SELECT count(*), sum(id) FROM t WHERE id BETWEEN 3900 AND 4200;
SELECT id, k FROM t WHERE k = 50;
SELECT count(*), sum(id) FROM t WHERE k BETWEEN 10 AND 60 AND s < 'str 5';
SELECT count(*), sum(id) FROM t WHERE d BETWEEN '2025-01-01' AND '2025-02-01';
SET work_mem = '64kB';
SELECT count(*), sum(id) FROM t WHERE k BETWEEN 0 AND 99 AND length(s) > 4;
RESET ALL;
INSERT INTO t (id) VALUES (4321); -- @error 23505
INSERT INTO t (id) SELECT i FROM generate_series(10000, 12000) i UNION ALL SELECT 11500; -- @error 23505
SELECT count(*) FROM t WHERE id >= 10000;
CREATE UNIQUE INDEX t_fails ON t (k); -- @error 23505
CREATE INDEX CONCURRENTLY t_later ON t (s, k);
CREATE UNIQUE INDEX CONCURRENTLY t_never ON t (s); -- @error 23505
SELECT indisvalid FROM pg_index WHERE indexrelid = 't_never'::regclass;
DROP INDEX CONCURRENTLY t_never;
REINDEX INDEX t_id;
REINDEX TABLE t;
REINDEX TABLE CONCURRENTLY t;
REINDEX INDEX CONCURRENTLY t_arr;
VACUUM t;
SET enable_seqscan = off;
SELECT count(*), sum(id) FROM t WHERE arr @> ARRAY[77];
SELECT count(*), sum(id) FROM t WHERE id BETWEEN 3900 AND 4200;
RESET ALL;
CREATE EXTENSION IF NOT EXISTS btree_gist;
CREATE TABLE booking (room int, during int4range, EXCLUDE USING gist (during WITH &&));
INSERT INTO booking SELECT 1, int4range(i * 10, i * 10 + 10) FROM generate_series(1, 1500) i;
INSERT INTO booking VALUES (1, '[105,107)'); -- @error 23P01
INSERT INTO booking VALUES (1, '[1,5)');
UPDATE booking SET during = '[200,300)' WHERE during = '[1,5)'; -- @error 23P01
DELETE FROM booking WHERE during && '[200,300)';
UPDATE booking SET during = '[200,300)' WHERE during = '[1,5)';
SELECT count(*), sum(upper(during)) FROM booking;
BEGIN;
INSERT INTO booking VALUES (2, '[50000,50010)');
\on b
\bg
INSERT INTO booking VALUES (3, '[50005,50015)'); -- @error 23P01
\on a
COMMIT;
\wait b
\on a
CREATE TABLE deferred (id int UNIQUE DEFERRABLE INITIALLY DEFERRED, v int UNIQUE DEFERRABLE);
INSERT INTO deferred SELECT i, i FROM generate_series(1, 1500) i;
UPDATE deferred SET id = id + 1;
UPDATE deferred SET v = v + 1;
BEGIN;
INSERT INTO deferred VALUES (2, -2);
UPDATE deferred SET id = 1 WHERE v = -2;
COMMIT;
BEGIN;
INSERT INTO deferred VALUES (5, -5);
SELECT count(*) FROM deferred WHERE id = 5;
COMMIT; -- @error 23505
INSERT INTO deferred VALUES (9000, 77); -- @error 23505
SELECT count(*), sum(id), sum(v) FROM deferred;
CREATE TABLE nulls (a int, UNIQUE NULLS NOT DISTINCT (a));
INSERT INTO nulls VALUES (NULL), (1);
INSERT INTO nulls VALUES (NULL); -- @error 23505
ALTER TABLE t ADD CONSTRAINT t_uses UNIQUE USING INDEX t_id;
INSERT INTO t (id) VALUES (4322); -- @error 23505
