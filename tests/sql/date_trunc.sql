-- date_trunc in batches: every unit, in order and not, where clocks are changed, and where there is nothing beyond.
-- @slow
SET max_parallel_workers_per_gather = 0;
CREATE TABLE m (id int, z timestamptz, t timestamp, unit text);
INSERT INTO m SELECT g, timestamptz '2006-10-27 00:00:00+00' + g * interval '97 seconds', timestamp '2006-10-27' + g * interval '97 seconds', (ARRAY['hour', 'day', 'week'])[1 + g / 700 % 3]
  FROM generate_series(1, 9000) g;
INSERT INTO m SELECT 10000 + g, timestamptz '1900-01-01 00:00:00+00' + g * 7919 % 6007 * interval '19 days 5 hours 7 seconds', timestamp '1900-01-01' + g * 7919 % 6007 * interval '19 days 5 hours', 'month'
  FROM generate_series(1, 6000) g;
INSERT INTO m VALUES (20001, 'infinity', 'infinity', 'day'), (20002, '-infinity', '-infinity', 'day'), (20003, NULL, NULL, 'day'), (20004, '294276-12-31 23:59:59+00', '294276-12-31 23:59:59', 'hour'),
  (20005, '4713-01-01 00:00:00+00 BC', '4713-01-01 00:00:00 BC', 'hour'), (20006, '0001-01-01 00:00:00+00 BC', '0001-01-01 BC', 'century'), (20007, '2026-03-04 10:59:58+00', '2026-03-04 10:59:58', NULL);
-- Clocks in St. John's were set back at a minute past midnight, those of Lord Howe go by half an hour, those of Apia left a day out.
SET timezone = 'America/St_Johns';
SELECT unit, date_trunc(unit, z), count(*), min(id), max(id) FROM m WHERE id < 20000 GROUP BY 1, 2;
SELECT date_trunc('minute', z), count(*), min(id) FROM m WHERE id < 9000 GROUP BY 1;
SELECT date_trunc('hour', z), count(*), min(id) FROM m WHERE id < 9000 GROUP BY 1;
SELECT date_trunc('day', z), count(*), min(id) FROM m WHERE id <> 20004 GROUP BY 1;
SELECT date_trunc('week', z), count(*), min(id) FROM m WHERE id <> 20004 GROUP BY 1;
SELECT date_trunc('month', z), count(*), min(id) FROM m WHERE id <> 20004 GROUP BY 1;
SELECT date_trunc('year', z), count(*), min(id) FROM m GROUP BY 1; -- @error 22008
SELECT sum(extract(epoch FROM date_trunc('day', z)) * id) FROM (SELECT * FROM m WHERE id < 20000 ORDER BY md5(id::text) LIMIT 5000) x;
SET timezone = 'Australia/Lord_Howe';
SELECT date_trunc('hour', z), count(*), min(id) FROM m WHERE id < 9000 GROUP BY 1;
SELECT date_trunc('hour', z), count(*), min(id) FROM m WHERE id > 9000 AND id < 20000 GROUP BY 1;
SELECT date_trunc('quarter', z), count(*), min(id) FROM m WHERE id < 20000 GROUP BY 1;
SET timezone = 'Pacific/Apia';
SELECT date_trunc('day', z), count(*), min(id) FROM m WHERE id < 20000 GROUP BY 1;
SET timezone = 'Europe/Berlin';
SELECT date_trunc('day', z), count(*), min(id) FROM m WHERE id < 20000 GROUP BY 1;
SELECT date_trunc('decade', z), count(*), min(id) FROM m GROUP BY 1; -- @error 22008
SELECT date_trunc('millennium', z), count(*), min(id) FROM m GROUP BY 1; -- @error 22008
SELECT date_trunc('day', z, 'Asia/Tokyo'), count(*), min(id) FROM m WHERE id < 20000 GROUP BY 1;
SET timezone = 'UTC';
SELECT date_trunc('microsecond', t), count(*) FROM m WHERE id < 500 GROUP BY 1;
SELECT date_trunc('second', t), count(*) FROM m WHERE id < 500 GROUP BY 1;
SELECT date_trunc('hour', t), count(*), min(id) FROM m GROUP BY 1;
SELECT date_trunc('day', t), count(*), min(id) FROM m GROUP BY 1;
SELECT date_trunc('month', t), count(*), min(id) FROM m GROUP BY 1;
SELECT date_trunc('century', t), count(*), min(id) FROM m GROUP BY 1; -- @error 22008
SELECT date_trunc(unit, t), count(*), min(id) FROM m GROUP BY 1;
SELECT date_trunc('fortnight', t), count(*) FROM m GROUP BY 1; -- @error 22023
SELECT date_trunc(NULL, t), count(*) FROM m GROUP BY 1;
