-- name: star_year
SELECT sum(price * discount) FROM sales JOIN days d ON d.id = day WHERE year = 2019 AND discount BETWEEN 1 AND 3 AND quantity < 25
-- name: star_month
SELECT sum(price * discount) FROM sales JOIN days d ON d.id = day WHERE month = 202001 AND discount BETWEEN 4 AND 6 AND quantity BETWEEN 26 AND 35
-- name: star_week
SELECT sum(price * discount) FROM sales JOIN days d ON d.id = day WHERE week = 6 AND year = 2020 AND discount BETWEEN 5 AND 7
-- name: star_category
SELECT sum(revenue), year, brand FROM sales, days d, parts p, vendors v
WHERE d.id = day AND p.id = part AND v.id = vendor AND category = 'category 7' AND region = 'region 1' GROUP BY 2, 3 ORDER BY 2, 3
-- name: star_brand
SELECT sum(revenue), year FROM sales, days d, parts p, vendors v
WHERE d.id = day AND p.id = part AND v.id = vendor AND brand = 'brand 1239' AND region = 'region 3' GROUP BY 2 ORDER BY 2
-- name: star_regions
SELECT b.nation, v.nation, year, sum(revenue) FROM sales, days d, buyers b, vendors v
WHERE d.id = day AND b.id = buyer AND v.id = vendor AND b.region = 'region 2' AND v.region = 'region 2' AND year <= 2023 GROUP BY 1, 2, 3 ORDER BY 3, 4 DESC
-- name: star_cities
SELECT b.city, v.city, sum(revenue) FROM sales, days d, buyers b, vendors v
WHERE d.id = day AND b.id = buyer AND v.id = vendor AND b.city IN ('city 1', 'city 5') AND v.nation = 'nation 0' AND month = 202312 GROUP BY 1, 2 ORDER BY 3 DESC
-- name: star_profit
SELECT year, b.nation, sum(revenue - cost) FROM sales, days d, buyers b, vendors v, parts p
WHERE d.id = day AND b.id = buyer AND v.id = vendor AND p.id = part AND b.region = 'region 1' AND v.region = 'region 1'
    AND (maker = 'maker 0' OR maker = 'maker 1') GROUP BY 1, 2 ORDER BY 1, 2
-- name: star_drill_down
SELECT year, v.city, brand, sum(revenue - cost) FROM sales, days d, buyers b, vendors v, parts p
WHERE d.id = day AND b.id = buyer AND v.id = vendor AND p.id = part AND b.region = 'region 1' AND v.nation = 'nation 6'
    AND (year = 2023 OR year = 2024) AND category = 'category 3' GROUP BY 1, 2, 3 ORDER BY 1, 2, 3
-- name: joins_common_tag
SELECT count(*), min(f.year) FROM films f, taggings g, tags t, releases r, studios s
WHERE f.id = g.film AND t.id = g.tag AND f.id = r.film AND s.id = r.studio AND t.name = 'tag 0' AND s.country = 'country 0' AND s.currency = 'currency 0'
-- name: joins_rare_tag
SELECT count(*), max(length(p.name)) FROM films f, taggings g, tags t, credits c, people p
WHERE f.id = g.film AND t.id = g.tag AND f.id = c.film AND p.id = c.person AND t.name = 'tag 250' AND f.year > 2000
-- name: joins_cast
SELECT count(*), max(length(f.title)) FROM films f, taggings g, tags t, credits c, people p
WHERE f.id = g.film AND t.id = g.tag AND f.id = c.film AND p.id = c.person AND t.name IN ('tag 0', 'tag 1', 'tag 2') AND p.name LIKE '%kitchen%a%' AND f.year > 2010
-- name: joins_local_cast
SELECT count(*), count(DISTINCT p.id) FROM films f, credits c, people p, roles o, releases r, studios s
WHERE f.id = c.film AND p.id = c.person AND o.id = c.role AND f.id = r.film AND s.id = r.studio AND o.name = 'role 0' AND c.note = '(voice)'
    AND f.country = 'country 1' AND f.language = 'language 1' AND p.country = 'country 1' AND p.born_in = 'town 41' AND s.country = 'country 1'
-- name: joins_genre_rating
SELECT count(*), min(f.year) FROM films f, facts a, topics ta, facts b, topics tb, releases r, studios s
WHERE f.id = a.film AND f.id = b.film AND f.id = r.film AND ta.id = a.topic AND tb.id = b.topic AND s.id = r.studio
    AND ta.name = 'topic 1' AND a.value IN ('Garden', 'music') AND tb.name = 'topic 2' AND b.value IN ('8', '7') AND s.country = 'country 0' AND f.year BETWEEN 2000 AND 2015
-- name: joins_producers
SELECT count(*), max(length(p.name)) FROM films f, facts a, topics ta, credits c, roles o, people p, releases r, studios s, taggings g, tags t
WHERE f.id = a.film AND f.id = c.film AND f.id = r.film AND f.id = g.film AND ta.id = a.topic AND o.id = c.role AND p.id = c.person AND s.id = r.studio AND t.id = g.tag
    AND ta.name = 'topic 0' AND a.value = 'country 2' AND o.name = 'role 8' AND c.note = '(producer)' AND p.gender = 'm'
    AND r.note LIKE '%(country 2)%' AND s.country = 'country 2' AND t.name LIKE 'tag _'
-- name: joins_fourteen
SELECT count(*), min(f.year) FROM films f, facts a, topics ta, facts b, topics tb, credits c, roles o, people p, credits d, people q, releases r, studios s, taggings g, tags t
WHERE f.id = a.film AND f.id = b.film AND f.id = c.film AND f.id = d.film AND f.id = r.film AND f.id = g.film AND ta.id = a.topic AND tb.id = b.topic
    AND o.id = c.role AND p.id = c.person AND q.id = d.person AND s.id = r.studio AND t.id = g.tag
    AND ta.name = 'topic 0' AND a.value = 'country 0' AND tb.name = 'topic 1' AND b.value = 'Garden' AND o.name = 'role 8' AND d.note = '(voice)'
    AND p.country = 'country 0' AND q.gender = 'f' AND s.currency = 'currency 0' AND t.name = 'tag 0' AND f.language = 'language 0' AND f.year < 2020
-- name: joins_written_order
SELECT s.country, count(*) FROM credits c JOIN people p ON p.id = c.person JOIN roles o ON o.id = c.role JOIN films f ON f.id = c.film
    JOIN releases r ON r.film = f.id JOIN studios s ON s.id = r.studio JOIN facts a ON a.film = f.id JOIN topics ta ON ta.id = a.topic
    JOIN taggings g ON g.film = f.id JOIN tags t ON t.id = g.tag
WHERE t.name = 'tag 3' AND ta.name = 'topic 2' AND a.value = '8' AND p.gender = 'f' GROUP BY 1
-- name: logs_word
SELECT service, count(*) FROM logs WHERE message ILIKE '%refused%' GROUP BY 1
-- name: logs_pattern
SELECT count(*) FROM logs WHERE message ~ 'failed:\s+\S+\s+(timeout|reset)'
-- duckdb
SELECT count(*) FROM logs WHERE regexp_matches(message, 'failed:\s+\S+\s+(timeout|reset)')
-- name: logs_field
SELECT (regexp_match(message, 'status=(\d+)'))[1], count(*) FROM logs GROUP BY 1
-- duckdb
SELECT nullif(regexp_extract(message, 'status=(\d+)', 1), ''), count(*) FROM logs GROUP BY 1
-- name: logs_templates
SELECT regexp_replace(message, '\d+', 'N', 'g'), count(*) FROM logs WHERE level = 'error' GROUP BY 1
-- name: logs_trace
SELECT latency, message FROM logs WHERE trace = md5('4711')
-- name: logs_error_rate
SELECT extract(hour FROM ts)::int, count(*) FILTER (WHERE level = 'error'), max(latency) FROM logs WHERE ts >= '2025-01-20' AND service = 'Phone' GROUP BY 1
-- name: logs_newest_matches
SELECT trace, message FROM logs WHERE message LIKE '%timeout%' ORDER BY ts DESC LIMIT 100
-- name: tools_ranges
SELECT min(day), max(day), min(tax), max(tax), min(price), max(price) FROM sales
-- name: tools_float_range
SELECT min(latency), max(latency), count(*) FROM logs
-- name: tools_page
SELECT s.id, s.revenue, b.city, p.brand FROM sales s LEFT JOIN buyers b ON b.id = buyer LEFT JOIN parts p ON p.id = part ORDER BY s.id DESC LIMIT 50 OFFSET 100
-- name: tools_newest
SELECT service, level, latency, trace, message FROM (SELECT * FROM logs) source ORDER BY ts DESC LIMIT 1000
-- name: tools_filter_values
SELECT DISTINCT service FROM logs WHERE level = 'error'
-- name: copies_filtered
CREATE TABLE copied AS SELECT * FROM sales WHERE discount < 2; DROP TABLE copied; SELECT 1
-- name: copies_joined
CREATE TABLE copied (id bigint, city text, revenue int);
INSERT INTO copied SELECT s.id, city, revenue FROM sales s JOIN buyers b ON b.id = buyer WHERE region = 'region 1'; DROP TABLE copied; SELECT 1
