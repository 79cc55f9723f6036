-- CREATE TABLE AS, SELECT INTO, INSERT ... SELECT, and COPY by way of files of the server.
-- @skip hypertable, cluster: written for columnar tables
CREATE TABLE src AS SELECT i AS id, i % 5 AS g, md5(i::text) AS h, CASE WHEN i % 11 = 0 THEN NULL ELSE i * 1.5 END AS n FROM generate_series(1, 3000) i;
SELECT count(*), sum(id), count(n), sum(n) FROM src;
SELECT * INTO other FROM src WHERE g = 3;
SELECT count(*), sum(id), count(n) FROM other;
CREATE TABLE empty_copy AS SELECT * FROM src WITH NO DATA;
SELECT * FROM empty_copy;
INSERT INTO empty_copy SELECT * FROM src UNION ALL SELECT * FROM other;
SELECT g, count(*), sum(id) FROM empty_copy GROUP BY g ORDER BY g;
INSERT INTO empty_copy SELECT * FROM empty_copy;
SELECT count(*) FROM empty_copy;
COPY (SELECT * FROM src ORDER BY id) TO PROGRAM 'cat > src.copy';
CREATE TABLE loaded (LIKE src);
COPY loaded FROM PROGRAM 'cat src.copy';
SELECT * FROM loaded EXCEPT ALL SELECT * FROM src;
SELECT count(*), sum(n) FROM loaded;
COPY loaded (id, h) FROM PROGRAM 'printf "1\tx\n2\t\\N\n"';
SELECT * FROM loaded WHERE g IS NULL;
COPY loaded FROM PROGRAM 'printf "1\t2\n"'; -- @error 22P04
COPY loaded FROM PROGRAM 'printf "1\tnot a number\tx\t1\n"'; -- @error 22P02
SELECT count(*) FROM loaded;
COPY loaded FROM PROGRAM 'cat src.copy' WHERE id > 2990;
SELECT count(*), sum(id) FROM loaded;
COPY (SELECT * FROM loaded ORDER BY id, g, h, n) TO PROGRAM 'cat > src.bin' (FORMAT binary);
TRUNCATE loaded;
COPY loaded FROM PROGRAM 'cat src.bin' (FORMAT binary);
SELECT count(*), sum(id), sum(n), count(h) FROM loaded;
BEGIN;
CREATE TABLE frozen (LIKE src);
COPY frozen FROM PROGRAM 'cat src.copy' (FREEZE);
SELECT count(*), sum(n) FROM frozen;
COMMIT;
SELECT count(*), sum(n) FROM frozen;
TRUNCATE loaded;
ALTER TABLE loaded ADD CHECK (id > 0), ADD UNIQUE NULLS NOT DISTINCT (id, g, h, n);
COPY loaded FROM PROGRAM 'printf "%s\n" "-1	1	x	1"'; -- @error 23514
COPY loaded FROM PROGRAM 'head -700 src.copy';
COPY loaded FROM PROGRAM 'head -1 src.copy'; -- @error 23505
COPY loaded FROM PROGRAM 'tail -1500 src.copy';
SELECT count(*) FROM loaded;
BEGIN;
COPY src FROM PROGRAM 'cat src.copy';
SELECT count(*) FROM src;
UPDATE src SET g = 9 WHERE id < 100;
ROLLBACK;
SELECT count(*), max(g) FROM src;
COPY loaded TO PROGRAM 'cat > /dev/null';
COPY (DELETE FROM loaded WHERE id > 2500 RETURNING id) TO PROGRAM 'cat > /dev/null';
SELECT count(*) FROM loaded;
