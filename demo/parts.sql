-- One example of each of Orochi's other parts, which the demo runs and shows; the flights are those in schema public.

-- a hypertable: monthly chunks, in New York time, are created as rows arrive
CREATE TABLE departures (at timestamp NOT NULL, origin text, delay int);
SELECT orochi.create_hypertable('departures', 'at', INTERVAL '1 month');
INSERT INTO departures SELECT make_timestamp(year, month, day, hour, minute, 0), origin, dep_delay FROM flights;
SELECT count(*) AS chunks, (SELECT count(*) FROM departures WHERE at < '2013-03-01') AS flights_before_march
FROM orochi.show_chunks('departures');

-- a distributed table: hash sharding across the nodes of a cluster
CREATE TABLE aircraft AS SELECT tailnum, count(*) AS flights, sum(distance) AS miles
FROM flights WHERE tailnum IS NOT NULL GROUP BY tailnum;
SELECT orochi.create_distributed_table('aircraft', 'tailnum', 8);
SELECT a.tailnum, a.flights, a.miles FROM aircraft a ORDER BY miles DESC, tailnum LIMIT 3;

-- vector search: the airports whose flights are most similar to those to Boston
CREATE TABLE airports AS SELECT dest, ARRAY[avg(distance) / 1000, avg(air_time) / 100, avg(arr_delay) / 10]::vector(3) AS profile
FROM flights GROUP BY dest HAVING count(arr_delay) > 0;
SELECT orochi.create_vector_index('airports', 'profile', 3);
SELECT dest, round((profile <-> (SELECT profile FROM airports WHERE dest = 'BOS'))::numeric, 3) AS difference
FROM airports ORDER BY 2, 1 LIMIT 3;

-- approximate aggregates, in one pass and little memory
SELECT orochi.approx_count_distinct(tailnum) AS aircraft, round(orochi.approx_percentile(distance, 0.9)::numeric) AS p90_miles
FROM flights;

-- a pipeline: exactly-once ingestion from files, Kafka or S3. First a preview of how nested JSON maps to columns
CREATE TABLE delays (carrier text PRIMARY KEY, minutes numeric, last_flight timestamptz);
DO $$ BEGIN EXECUTE format($copy$COPY (SELECT json_build_object('airline', json_build_object('code', carrier), 'minutes', avg(dep_delay),
        'lastFlight', extract(epoch FROM max(time_hour))::bigint) FROM flights GROUP BY carrier ORDER BY carrier) TO %L$copy$,
    current_setting('data_directory') || '/delays.json'); END $$;
SELECT orochi.create_pipeline('delays', 'file', 'delays', 'json', jsonb_build_object('path', current_setting('data_directory') || '/delays.json')
    || '{"mapping": {"carrier": "$.airline.code", "minutes": "round(minutes, 1)"}, "epoch": "s", "mode": "upsert"}');
SELECT action, data::text FROM orochi.pipelines, orochi.preview_pipeline(pipeline_id, 3);

-- the pipeline starts, with an empty table
SELECT name, (SELECT count(*) FROM delays) AS rows_before FROM orochi.pipelines, orochi.start_pipeline(pipeline_id);

-- its worker has loaded the file
DO $$ BEGIN
    FOR attempt IN 1..600 LOOP
        IF EXISTS (SELECT FROM delays) THEN RETURN; END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
    RAISE 'the pipeline has loaded nothing: %', (SELECT concat_ws(', ', status, detail) FROM orochi.pipelines);
END $$;
SELECT d.*, s.rows AS rows_loaded
FROM delays d, orochi.pipelines p, orochi.pipeline_stats(p.pipeline_id) s ORDER BY minutes DESC, carrier LIMIT 3;

-- tiers: where each chunk is stored. With an S3 bucket, move_chunk_to_tier(chunk, 'cold') moves it there
SELECT tier, count(*) AS chunks FROM orochi.tier_status('departures') GROUP BY tier;
