-- Joins, aggregates and windows over a fact table and its lookup table, before and after changes.
CREATE TABLE customers (id int PRIMARY KEY, name text NOT NULL, region text);
CREATE TABLE orders (id int, customer_id int REFERENCES customers, placed date, total numeric(10, 2), PRIMARY KEY (id, placed));
INSERT INTO customers SELECT i, 'customer ' || i, (ARRAY['north', 'south', NULL])[i % 3 + 1] FROM generate_series(1, 12) i;
INSERT INTO orders SELECT i, nullif(i % 11, 0), date '2025-01-01' + i % 90, nullif(i % 17, 0) * 2.5 FROM generate_series(1, 300) i;

SELECT region, count(o.id), sum(total), avg(total) FROM customers c LEFT JOIN orders o ON o.customer_id = c.id GROUP BY ROLLUP (region);
SELECT date_trunc('month', placed)::date AS month, count(DISTINCT customer_id), max(total) FROM orders GROUP BY month ORDER BY month;
SELECT id, rank() OVER (PARTITION BY customer_id ORDER BY total DESC) FROM orders WHERE placed < '2025-01-10';
SELECT name FROM customers WHERE id NOT IN (SELECT customer_id FROM orders);
SELECT name FROM customers c WHERE NOT EXISTS (SELECT FROM orders WHERE customer_id = c.id);
SELECT * FROM orders ORDER BY total DESC NULLS LAST, id LIMIT 5 OFFSET 3;

UPDATE orders SET total = total * 2 FROM customers c WHERE c.id = customer_id AND region = 'south';
DELETE FROM orders WHERE placed >= '2025-03-20' RETURNING id, total;
INSERT INTO orders VALUES (1, 1, '2025-01-02', 1); -- @error 23505
INSERT INTO orders VALUES (1000, 99, '2025-01-02', 1); -- @error 23503
DELETE FROM customers WHERE id = 1; -- @error 23503
SELECT * FROM orders;
