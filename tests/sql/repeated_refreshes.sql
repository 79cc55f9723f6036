-- From its third refresh on, a columnstore index reuses the pages of its earlier stripes.
-- @skip columnar, hypertable, cluster: written for columnstore indexes
CREATE TABLE t (id int, n int);
INSERT INTO t SELECT generate_series(1, 1000), 0;
UPDATE t SET n = n + 1 WHERE id < 20;
UPDATE t SET n = n + 1 WHERE id < 20;
UPDATE t SET n = n + 1 WHERE id < 20;
UPDATE t SET n = n + 1 WHERE id < 20;
SELECT n, count(*), sum(id) FROM t GROUP BY n;
