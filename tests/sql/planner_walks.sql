-- Expressions whose nodes belong to no relation, or at which PostgreSQL's walkers cannot start.
-- @slow
CREATE TABLE posts (id int, day date, title text, is_private bool);
CREATE TABLE comments (id bigint, day date, title varchar(40));
INSERT INTO posts SELECT g, date '2020-01-01' + g, 'post ' || g, g % 2 = 0 FROM generate_series(1, 5000) g;
INSERT INTO comments SELECT 2 * g, date '2020-01-01' + 2 * g, 'comment ' || g FROM generate_series(1, 2500) g;
ANALYZE posts, comments;

-- A UNION ALL of different types is planned as a set operation.
SELECT day, title FROM posts UNION ALL SELECT day, title FROM comments ORDER BY day DESC, title LIMIT 3;
SELECT id, title FROM posts UNION ALL SELECT id, title FROM comments ORDER BY id, title LIMIT 3 OFFSET 2;
SELECT id, title FROM posts UNION ALL SELECT id, title FROM comments ORDER BY id, title OFFSET 7490;
SELECT id FROM posts UNION SELECT id FROM comments ORDER BY id DESC LIMIT 3;
(SELECT id FROM posts EXCEPT SELECT id FROM comments) UNION ALL SELECT 0.5 ORDER BY 1 LIMIT 3;
SELECT id % 3, count(*) FROM (SELECT id FROM posts UNION ALL SELECT id FROM comments ORDER BY id LIMIT 100) u GROUP BY 1;

SELECT count(*) FROM posts p WHERE CASE WHEN is_private THEN EXISTS (SELECT FROM comments c WHERE c.day = p.day AND c.id < 99) ELSE true END;
SELECT count(*) FROM posts p WHERE CASE id % 3 WHEN 0 THEN false WHEN 1 THEN CASE WHEN EXISTS (SELECT FROM comments c WHERE c.day = p.day) THEN true END END;

DO $$ BEGIN EXECUTE 'EXPLAIN (VERBOSE) SELECT id FROM posts UNION ALL SELECT id FROM comments ORDER BY 1 LIMIT 1'; END $$;
