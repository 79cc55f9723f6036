-- COPY, upserts and changes of the key, which move rows between chunks and shards, also in transactions that roll back.
CREATE TYPE quality AS ENUM ('good', 'bad');
-- @distribution_column device
CREATE TABLE readings (at timestamptz, device int, value float8 CHECK (value >= 0), quality quality, note varchar(10), PRIMARY KEY (device, at));
COPY readings FROM STDIN (FORMAT csv);
2025-01-01 00:00+00,1,1.5,good,a; b
2025-01-05 00:00+00,2,2.5,bad,it's
2025-01-09 00:00+00,3,,good,
2025-01-13 00:00+00,4,4.5,,-- note
\.
INSERT INTO readings VALUES ('2025-01-01 00:00+00', 1, 10), ('2025-01-02 00:00+00', 5, 20)
    ON CONFLICT (device, at) DO UPDATE SET value = readings.value + excluded.value RETURNING *;
UPDATE readings SET at = at + interval '8 days', device = device + 10 WHERE device IN (1, 2) RETURNING device, at;

BEGIN;
DELETE FROM readings WHERE device = 3;
SAVEPOINT before_update;
UPDATE readings SET value = -value; -- @error 23514
ROLLBACK TO before_update;
SELECT * FROM readings ORDER BY at, device;
ROLLBACK;

CREATE FUNCTION grade(wanted int) RETURNS text BEGIN ATOMIC
    SELECT CASE WHEN max(value) > 5 THEN 'high' ELSE 'low' END FROM readings WHERE device = wanted;
END;
SELECT grade(11), grade(4);
COPY (SELECT * FROM readings ORDER BY device) TO STDOUT;
