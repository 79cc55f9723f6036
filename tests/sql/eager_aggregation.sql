-- Aggregates above many-to-many joins, whose inputs may be grouped first.
-- @skip cluster: clusters do not aggregate below joins
-- @slow hypertable
SET max_parallel_workers_per_gather = 0;
SET jit = off;
-- Makes the small tables expensive enough for a second plan.
SET cpu_operator_cost = 10;
CREATE DOMAIN amount AS numeric(8, 2) CHECK (VALUE >= 0);
CREATE TYPE mood AS ENUM ('low', 'high');
CREATE TABLE visits (at date NOT NULL, page int, kind varchar(5), code char(3), price amount, big int8, weight float8, span interval, how mood);
INSERT INTO visits SELECT date '2020-01-01' + g % 20, nullif(g % 9, 8), 'k' || g % 2, 'c' || g % 3, g % 13 / 4.0, 9000000000000000000 - g,
  (ARRAY['0', '-0', '1']::float8[])[g % 3 + 1], (ARRAY['1 day', '24 hours']::interval[])[g % 2 + 1], (enum_range(NULL::mood))[g % 2 + 1]
  FROM generate_series(1, 500) g;
CREATE TABLE tags (page int, kind text, code char(5), score int2, weight float8, span interval);
INSERT INTO tags SELECT g % 7 + 3, 'k' || g % 3, 'c' || g % 2, nullif(g % 5, 0), g % 2, '1 day' FROM generate_series(1, 300) g;
CREATE TABLE pages (page int PRIMARY KEY, title text);
INSERT INTO pages SELECT g, 'page ' || g FROM generate_series(1, 12) g;
CREATE VIEW good_tags AS SELECT page, score FROM tags WHERE score > 2;
CREATE VIEW hidden_tags WITH (security_barrier) AS SELECT page, score FROM tags WHERE score <> 2;
ANALYZE visits, tags, pages;

-- Result types, scales, and sums beyond 64 bits.
SELECT count(*), sum(score), avg(score), sum(big), avg(big), sum(price), avg(price), min(v.kind), max(how), bit_or(score) FROM visits v JOIN tags USING (page);
SELECT how, v.code, sum(price * score), sum(price * price), sum(1.50), count(NULL), count('a') FROM visits v JOIN tags USING (page) GROUP BY 1, 2;
SELECT price, count(*) FROM visits JOIN tags USING (page, code) GROUP BY 1;

-- No joined rows, or no rows on one side.
SELECT count(*), sum(score), avg(price) FROM visits v JOIN tags t ON v.page = t.page AND v.page > t.page;
SELECT count(*), count(score), sum(score) FROM visits v LEFT JOIN tags t ON v.page = t.page AND t.kind = 'none';
SELECT count(*), sum(score) FROM visits, tags WHERE at < '2000-01-01';
SELECT count(*), sum(score), sum(price) FROM visits, tags;

-- Equal keys that differ.
SELECT count(*), sum(score) FROM visits v JOIN tags t ON v.weight = t.weight AND v.span = t.span;
SELECT v.weight::text, v.span::text, count(*) FROM visits v JOIN tags t ON v.weight = t.weight AND v.span = t.span GROUP BY 1, 2;
SELECT extract(day FROM v.span), count(*) FROM visits v JOIN tags USING (page) GROUP BY 1;

-- Other parts of a query.
SELECT p.page, title, count(*), sum(score) FROM pages p JOIN visits USING (page) JOIN tags USING (page) GROUP BY p.page;
SELECT title, count(v.at), count(t.score) FROM pages p LEFT JOIN visits v USING (page) LEFT JOIN tags t ON t.page = p.page GROUP BY 1;
SELECT t.kind, rank() OVER (ORDER BY sum(price)), sum(count(*)) OVER () FROM visits JOIN tags t USING (page) GROUP BY 1 ORDER BY sum(price), 1 LIMIT 2;
SELECT v.page, (SELECT title FROM pages WHERE page = v.page), count(*) FROM visits v JOIN tags USING (page) GROUP BY 1;
SELECT sum(n), count(*) FROM visits v JOIN tags t USING (page), LATERAL generate_series(1, t.score) n;
SELECT count(*), sum(price) FROM visits v JOIN tags t USING (page), LATERAL (SELECT 1 FROM pages WHERE page < v.page LIMIT 3) l;
SELECT title, (SELECT count(*) FROM visits v JOIN tags t USING (page) WHERE v.page = p.page AND score < p.page) FROM pages p;
SELECT count(*) FROM visits v JOIN tags t USING (page) WHERE score IN (SELECT page FROM pages WHERE page % 2 = 0) OR price > 2;
SELECT CASE v.page WHEN 3 THEN 'three' ELSE t.kind END, count(*) FROM visits v JOIN tags t USING (page) GROUP BY 1;
SELECT upper(lower(v.kind)), v.kind, count(*) FROM visits v JOIN tags t ON lower(v.kind) = t.kind GROUP BY CUBE (lower(v.kind), v.kind);
SELECT count(j.*), count(*) FROM (visits JOIN good_tags USING (page)) j;
SELECT count(*), sum(score) FROM visits JOIN good_tags USING (page);
SELECT count(*), sum(10 / (score - 2)) FROM visits JOIN hidden_tags USING (page);
WITH t AS (SELECT * FROM tags) SELECT count(*), sum(a.score) FROM t a JOIN t b USING (page) JOIN visits USING (page) WHERE at = '2020-01-05';
SELECT string_agg(DISTINCT t.kind, ','), avg(DISTINCT score), count(*) FROM visits JOIN tags t USING (page);
PREPARE by_score (int) AS SELECT count(*), sum(price) FILTER (WHERE score > $1) FROM visits JOIN tags USING (page) WHERE score <> $1;
SET plan_cache_mode = force_generic_plan;
EXECUTE by_score (1);
EXECUTE by_score (3);

-- Page 0 has no tags.
SELECT sum(100 / v.page), count(*) FROM visits v JOIN tags USING (page);
SELECT sum(100 / v.page) FROM visits v LEFT JOIN tags USING (page); -- @error 22012
