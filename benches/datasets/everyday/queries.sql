-- Each query follows a line with its name. A line "-- duckdb" introduces its form in that dialect.
-- The queries were written for this schema, in the manner of the workloads that their prefixes name.
-- Large results are aggregated once more, so that the client's time does not count.

-- name: h2o_sum_by_two
SELECT id1, id2, sum(v1) FROM samples GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT 20;
-- name: h2o_many_strings
SELECT count(*), max(s), max(m) FROM (SELECT id3, sum(v1) s, avg(v3) m FROM samples GROUP BY 1) g;
-- name: h2o_means
SELECT id4, avg(v1), avg(v2), avg(v3) FROM samples GROUP BY 1;
-- name: h2o_median
SELECT sum(m), sum(s) FROM (SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY v3) m, stddev(v3) s FROM samples GROUP BY id4, id5) g;
-- name: h2o_range
SELECT sum(r) FROM (SELECT max(v1) - min(v2) r FROM samples GROUP BY id3) g;
-- name: h2o_top_two
SELECT count(*), sum(v3) FROM (SELECT id6, v3, row_number() OVER (PARTITION BY id6 ORDER BY v3 DESC) n FROM samples) r WHERE n <= 2;
-- name: h2o_correlation
SELECT sum(r) FROM (SELECT power(corr(v3, v2), 2) r FROM samples GROUP BY id2, id4 HAVING count(*) > 8) g;
-- name: h2o_six_keys
SELECT count(*), sum(s), max(n) FROM (SELECT sum(v3) s, count(*) n FROM samples GROUP BY id1, id2, id3, id4, id5, id6) g;
-- name: h2o_large_join
SELECT count(*), sum(e.score), sum(o.total) FROM events e LEFT JOIN orders o ON o.id = e.id * 7 % 600011;

-- name: json_collections
SELECT doc -> 'commit' ->> 'collection', count(*) FROM posts GROUP BY 1;
-- name: json_actors
SELECT doc -> 'commit' ->> 'collection', count(*), count(DISTINCT doc ->> 'actor') FROM posts
WHERE (doc ->> 'kind') = 'commit' AND (doc -> 'commit' ->> 'operation') = 'create' GROUP BY 1;
-- name: json_hours
SELECT extract(hour FROM to_timestamp((doc ->> 'time_us')::bigint / 1000000)), count(*) FROM posts
WHERE (doc -> 'commit' ->> 'collection') IN ('post', 'like') GROUP BY 1;
-- name: json_activity_span
SELECT doc ->> 'actor', max((doc ->> 'time_us')::bigint) - min((doc ->> 'time_us')::bigint) FROM posts GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 3;
-- name: json_containment
SELECT count(*) FROM posts WHERE doc @> '{"commit": {"collection": "block"}}';
-- duckdb
SELECT count(*) FROM posts WHERE (doc ->> '$.commit.collection') = 'block';
-- name: json_array_elements
SELECT lang, count(*) FROM posts, jsonb_array_elements_text(doc #> '{commit,record,langs}') lang GROUP BY 1;
-- duckdb
SELECT lang, count(*) FROM (SELECT unnest(doc ->> '$.commit.record.langs[*]') lang FROM posts) GROUP BY 1;

-- name: rta_status_per_day
SELECT placed_at::date, status, count(*) FROM orders WHERE placed_at >= '2025-10-01' GROUP BY 1, 2;
-- name: rta_category_revenue
SELECT p.category, sum(i.quantity * i.price * (1 - i.discount)) FROM order_items i JOIN products p ON p.id = i.product_id GROUP BY 1;
-- name: rta_top_customers
SELECT c.id, c.name, sum(i.quantity * i.price) FROM customers c JOIN orders o ON o.customer_id = c.id JOIN order_items i ON i.order_id = o.id
WHERE o.status = 'delivered' GROUP BY 1, 2 ORDER BY 3 DESC, 1 LIMIT 10;
-- name: rta_country_category_sets
SELECT c.country, p.category, sum(i.price - p.cost) FROM customers c JOIN orders o ON o.customer_id = c.id
JOIN order_items i ON i.order_id = o.id JOIN products p ON p.id = i.product_id GROUP BY GROUPING SETS ((1, 2), (1), ());
-- name: rta_shipping_time
SELECT status, avg(extract(epoch FROM shipped_at - placed_at) / 3600), count(*) FILTER (WHERE shipped_at > placed_at + interval '3 days')
FROM orders GROUP BY 1;
-- name: rta_latest_status
SELECT status, count(*) FROM (SELECT DISTINCT ON (customer_id) status FROM orders ORDER BY customer_id, placed_at DESC) l GROUP BY 1;
-- name: rta_lateral_latest
SELECT c.country, sum(l.total) FROM customers c,
LATERAL (SELECT total FROM orders o WHERE o.customer_id = c.id ORDER BY placed_at DESC LIMIT 1) l WHERE c.plan = 'enterprise' GROUP BY 1;
-- name: rta_never_returned
SELECT count(*) FROM customers c WHERE NOT EXISTS (SELECT 1 FROM orders o WHERE o.customer_id = c.id AND status = 'returned');
-- name: rta_not_in
SELECT kind, count(*) FROM events WHERE user_id NOT IN (SELECT id FROM customers WHERE plan = 'free') GROUP BY 1;
-- name: rta_price_bands
SELECT b.id, count(*), sum(total) FROM orders JOIN price_bands b ON total >= b.low AND total < b.high GROUP BY 1;
-- name: rta_promotions
SELECT p.id, count(*) FROM orders JOIN promotions p ON placed_at BETWEEN p.starts AND p.ends GROUP BY 1;
-- name: rta_tag_filter
SELECT device, count(*) FROM events WHERE tags @> ARRAY['audio'] GROUP BY 1;

-- name: product_daily_users
SELECT date_trunc('day', ts)::date, count(DISTINCT user_id), count(*) FROM events GROUP BY 1;
-- name: product_enum_and_domain
SELECT kind, country, count(*), avg(duration_ms) FROM events GROUP BY 1, 2;
-- name: product_addresses
SELECT max(n), count(*) FROM (SELECT ip, count(*) n FROM events GROUP BY 1) g;
-- name: product_percentiles
SELECT device, count(*), percentile_cont(0.5) WITHIN GROUP (ORDER BY duration_ms), percentile_cont(0.99) WITHIN GROUP (ORDER BY duration_ms)
FROM events GROUP BY 1;
-- name: product_mode
SELECT country, mode() WITHIN GROUP (ORDER BY kind) FROM events GROUP BY 1;
-- name: product_epoch_buckets
SELECT floor(extract(epoch FROM ts) / 21600) * 21600, avg(score) FROM events GROUP BY 1;
-- name: product_local_heatmap
SELECT extract(isodow FROM ts AT TIME ZONE 'Europe/Berlin'), extract(hour FROM ts AT TIME ZONE 'Europe/Berlin'), count(*) FROM events GROUP BY 1, 2;
-- duckdb
SELECT isodow(t), hour(t), count(*) FROM (SELECT make_timestamptz(epoch_us(ts)) AT TIME ZONE 'Europe/Berlin' t FROM events) GROUP BY 1, 2;
-- name: product_sessions
WITH gaps AS (SELECT user_id, ts, CASE WHEN ts - lag(ts) OVER (PARTITION BY user_id ORDER BY ts) < interval '30 minutes' THEN 0 ELSE 1 END is_new FROM events),
numbered AS (SELECT user_id, sum(is_new) OVER (PARTITION BY user_id ORDER BY ts) visit FROM gaps)
SELECT count(*), avg(n) FROM (SELECT count(*) n FROM numbered GROUP BY user_id, visit) s;
-- name: product_transitions
SELECT kind, successor, count(*) FROM (SELECT kind, lead(kind) OVER (PARTITION BY user_id ORDER BY ts) successor FROM events) t GROUP BY 1, 2;
-- name: product_funnel
SELECT count(viewed), count(*) FILTER (WHERE carted > viewed), count(*) FILTER (WHERE bought > carted AND carted > viewed) FROM (
SELECT min(ts) FILTER (WHERE kind = 'view') viewed, min(ts) FILTER (WHERE kind = 'cart') carted, min(ts) FILTER (WHERE kind = 'purchase') bought
FROM events GROUP BY user_id) u;
-- name: product_conversion_window
SELECT count(DISTINCT a.user_id) FROM events a JOIN events b ON a.user_id = b.user_id AND b.ts > a.ts AND b.ts < a.ts + interval '1 hour'
WHERE a.kind = 'cart' AND b.kind = 'purchase';
-- name: product_retention
WITH cohorts AS (SELECT user_id, date_trunc('week', min(ts))::date AS week FROM events GROUP BY 1)
SELECT week, (ts::date - week) / 7, count(DISTINCT user_id) FROM events JOIN cohorts USING (user_id) GROUP BY 1, 2;
-- name: product_tags
SELECT tag, count(*), avg(score) FROM events, unnest(tags) t(tag) GROUP BY 1;
-- duckdb
SELECT tag, count(*), avg(score) FROM (SELECT unnest(tags) tag, score FROM events) GROUP BY 1;
-- name: product_sections
SELECT lower(split_part(url, '/', 4)), count(*) FROM events GROUP BY 1;
-- name: product_search
SELECT count(*) FROM events WHERE url ILIKE '%phone/1%';
-- name: product_referrers
SELECT substring(url FROM 'ref=(\w+)'), count(*) FROM events GROUP BY 1;
-- duckdb
SELECT regexp_extract(url, 'ref=(\w+)', 1), count(*) FROM events GROUP BY 1;
-- name: product_paths
SELECT count(DISTINCT path) FROM (SELECT string_agg(kind::text, '>' ORDER BY ts) path FROM events WHERE ts < '2025-02-01' GROUP BY user_id) p;
-- name: product_first_touch
SELECT touch, count(*) FROM (SELECT (array_agg(kind ORDER BY ts))[1] touch FROM events GROUP BY user_id) f GROUP BY 1;
-- name: product_churned
SELECT count(*) FROM (SELECT user_id FROM events WHERE ts < '2025-03-01' EXCEPT SELECT user_id FROM events WHERE ts >= '2025-03-01') c;
-- name: product_overlap
SELECT count(*) FROM (SELECT user_id, ts::date FROM events INTERSECT SELECT customer_id, placed_at::date FROM orders) b;
-- name: product_reach
SELECT count(*) FROM (SELECT user_id FROM events UNION SELECT customer_id FROM orders) a;

-- name: dbt_customer_mart
WITH source AS (SELECT * FROM orders), renamed AS (SELECT id order_id, customer_id, placed_at::date order_date, status FROM source),
items AS (SELECT * FROM order_items), payments AS (SELECT order_id, price * quantity amount FROM items),
history AS (SELECT customer_id, min(order_date) first_order, count(order_id) order_count FROM renamed GROUP BY 1),
spending AS (SELECT customer_id, sum(amount) amount FROM payments LEFT JOIN renamed USING (order_id) GROUP BY 1),
mart AS (SELECT c.country, first_order, order_count, amount FROM customers c
LEFT JOIN history h ON h.customer_id = c.id LEFT JOIN spending s ON s.customer_id = c.id)
SELECT country, min(first_order), sum(order_count), sum(amount) FROM mart GROUP BY 1;
-- name: dbt_staged_twice
WITH source AS (SELECT * FROM events), staged AS (SELECT user_id, kind, lower(device) device, coalesce(duration_ms, 0) duration FROM source),
views AS (SELECT device, sum(duration) duration FROM staged WHERE kind = 'view' GROUP BY 1),
purchases AS (SELECT device, count(*) n FROM staged WHERE kind = 'purchase' GROUP BY 1)
SELECT * FROM views JOIN purchases USING (device);
-- name: dbt_deduplicate
WITH ranked AS (SELECT *, row_number() OVER (PARTITION BY user_id, kind ORDER BY ts DESC) n FROM events)
SELECT device, count(*), sum(duration_ms) FROM ranked WHERE n = 1 GROUP BY 1;
-- name: dbt_surrogate_key
SELECT count(DISTINCT md5(coalesce(customer_id::text, '') || '-' || coalesce(coupon, ''))) FROM orders;
-- name: dbt_unique_test
SELECT count(*) FROM (SELECT id FROM events WHERE id IS NOT NULL GROUP BY 1 HAVING count(*) > 1) d;
-- name: dbt_relationship_test
SELECT count(*) FROM order_items i LEFT JOIN orders o ON o.id = i.order_id WHERE o.id IS NULL;
-- name: dbt_date_spine
SELECT d::date, count(o.id), coalesce(sum(total), 0) FROM generate_series(timestamp '2024-12-01', timestamp '2025-12-31', interval '1 day') s(d)
LEFT JOIN orders o ON placed_at::date = d::date GROUP BY 1;
-- name: dbt_union_relations
SELECT origin, date_trunc('month', ts)::date, count(*) FROM (
SELECT 'web' origin, ts FROM events WHERE kind <> 'view' UNION ALL SELECT 'shop', placed_at FROM orders) u GROUP BY 1, 2;
-- name: dbt_insert
DROP TABLE IF EXISTS daily; CREATE TABLE daily (sold date, category text, revenue numeric(14,2));
INSERT INTO daily SELECT placed_at::date, category, sum(price * quantity) FROM orders o JOIN order_items i ON i.order_id = o.id
JOIN products p ON p.id = i.product_id GROUP BY 1, 2;
SELECT count(*), sum(revenue) FROM daily;

-- name: bi_rollup_distinct
SELECT country, device, count(DISTINCT user_id), count(*) FROM events GROUP BY ROLLUP (1, 2);
-- name: bi_pivot
SELECT CASE device WHEN 'iPhone' THEN 'mobile' WHEN 'Android' THEN 'mobile' ELSE 'other' END,
sum(CASE kind WHEN 'view' THEN 1 ELSE 0 END), sum(CASE kind WHEN 'purchase' THEN score END) FROM events GROUP BY 1;
-- name: bi_clamped_ratio
SELECT device, avg(score / nullif(duration_ms, 0)), sum(least(greatest(duration_ms, 100), 10000)) FROM events GROUP BY 1;
-- name: bi_rounded_revenue
SELECT quantity, sum(round(price * (1 - discount) * 1.19, 2)), avg(price / quantity) FROM order_items GROUP BY 1;
-- name: bi_histogram
SELECT floor(total / 50) * 50, count(*), avg(total) FROM orders GROUP BY 1;
-- name: bi_formatted_months
SELECT to_char(placed_at, 'YYYY-MM'), sum(total) FROM orders GROUP BY 1;
-- duckdb
SELECT strftime(placed_at, '%Y-%m'), sum(total) FROM orders GROUP BY 1;
-- name: bi_labels
SELECT concat(country, ' / ', upper(left(device, 3))), count(*) FROM events GROUP BY 1;
-- name: bi_null_safe_join
SELECT c.owner, count(*), sum(total) FROM orders o JOIN coupons c ON o.coupon IS NOT DISTINCT FROM c.code GROUP BY 1;
-- name: bi_above_average
SELECT device, count(*) FROM events CROSS JOIN (SELECT avg(score) mean, stddev(score) deviation FROM events) s WHERE score > mean + deviation GROUP BY 1;
-- name: bi_share_of_total
SELECT country, kind, count(*) * 100.0 / sum(count(*)) OVER (PARTITION BY country) FROM events GROUP BY 1, 2;
-- name: bi_running_total
SELECT max(r), avg(r) FROM (SELECT sum(total) OVER (PARTITION BY customer_id ORDER BY placed_at) r FROM orders) w;
-- name: bi_moving_average
SELECT max(m) FROM (SELECT avg(score) OVER (PARTITION BY country ORDER BY ts ROWS 6 PRECEDING) m FROM events) w;
-- name: bi_deciles
SELECT decile, min(total), max(total) FROM (SELECT total, ntile(10) OVER (ORDER BY total) decile FROM orders) d GROUP BY 1;
-- name: bi_best_sellers
SELECT * FROM (SELECT category, name, rank() OVER (PARTITION BY category ORDER BY sum(quantity) DESC) place
FROM order_items JOIN products p ON p.id = product_id GROUP BY 1, 2) r WHERE place <= 3;
-- name: bi_deep_page
SELECT id, total FROM orders ORDER BY total DESC, id OFFSET 300000 LIMIT 50;
-- name: bi_collated_page
SELECT id, url FROM events ORDER BY url, id LIMIT 50;
-- duckdb
SELECT id, url FROM events ORDER BY url COLLATE en_us, id LIMIT 50;
-- name: bi_filter_values
SELECT DISTINCT device, country FROM events;
-- name: bi_regression
SELECT kind, regr_slope(score, duration_ms), covar_pop(score, duration_ms), bool_or(duration_ms IS NULL), bit_or(user_id) FROM events GROUP BY 1;
-- name: bi_column_profile
SELECT count(DISTINCT user_id), count(DISTINCT url), count(DISTINCT device), max(length(url)), min(ts) FROM events;
