-- Placeholders are defined in statements.py. Every ORDER BY must determine the order of the result.

-- name: lookup/order
SELECT * FROM orders WHERE id = :order;

-- name: lookup/order-of-tenant
SELECT id, status, total FROM orders WHERE id = :order AND tenant_id <> :tenant_small LIMIT 1;

-- name: lookup/customer
SELECT * FROM customers WHERE id = :customer_small AND deleted_at IS NULL;

-- name: lookup/uuid
SELECT id, name, email FROM customers WHERE public_id = :public_id;

-- name: lookup/email
SELECT * FROM customers WHERE email = :email ORDER BY id LIMIT 1;

-- name: lookup/email-any-case
SELECT id, is_active FROM customers WHERE lower(email) = lower(:email);

-- name: lookup/email-or-uuid
SELECT id FROM customers WHERE email = :email OR public_id = :public_id;

-- name: lookup/session
SELECT customer_id, address FROM sessions WHERE token = :token AND expires_at > :day;

-- name: lookup/product
SELECT * FROM products WHERE sku = :sku_small;

-- name: lookup/slug
SELECT * FROM tenants WHERE slug = :slug;

-- name: lookup/ticket-with-body
SELECT * FROM tickets WHERE id = :ticket;

-- name: lookup/ticket-by-number
SELECT id, subject, attributes->>'channel' FROM tickets WHERE number = :number;

-- name: lookup/lines
SELECT * FROM order_lines WHERE order_id = :order ORDER BY id;

-- name: lookup/children
SELECT id, name FROM categories WHERE parent_id = :category ORDER BY position, id;

-- name: lookup/coupon
SELECT id, customer_id, total FROM orders WHERE coupon = :coupon;

-- name: lookup/autocomplete
SELECT sku, name FROM products WHERE name LIKE :prefix ORDER BY name LIMIT 10;

-- name: lookup/event-in-all-partitions
SELECT * FROM events WHERE id = :number;

-- name: lookup/next-job
SELECT id, queue FROM jobs WHERE state = 'ready' ORDER BY run_at, id LIMIT 1;

-- name: lookup/next-job-locked
SELECT id FROM jobs WHERE state = 'ready' AND queue = 'mail' ORDER BY run_at, id LIMIT 1 FOR UPDATE SKIP LOCKED;

-- name: lookup/all-tenants
SELECT id, slug, plan FROM tenants ORDER BY slug;

-- name: page/newest-orders
SELECT * FROM orders ORDER BY id DESC LIMIT :limit;

-- name: page/orders-offset
SELECT id, status, total FROM orders ORDER BY id LIMIT :limit OFFSET :offset;

-- name: page/orders-deep-offset
SELECT id, total FROM orders ORDER BY id LIMIT 50 OFFSET 5000;

-- name: page/orders-by-date
SELECT id, placed_at, total FROM orders ORDER BY placed_at DESC, id DESC LIMIT 25 OFFSET :offset;

-- name: page/tenant-orders
SELECT * FROM orders WHERE tenant_id = :tenant ORDER BY placed_at DESC, id DESC LIMIT :limit;

-- name: page/tenant-orders-offset
SELECT id, total FROM orders WHERE tenant_id = :tenant_medium ORDER BY placed_at, id LIMIT :limit OFFSET :offset;

-- name: page/tenant-orders-by-id
SELECT id, status FROM orders WHERE tenant_id = :tenant ORDER BY id DESC LIMIT 20;

-- name: page/tenant-largest-orders
SELECT id, total FROM orders WHERE tenant_id = :tenant_small ORDER BY total DESC, id LIMIT 10;

-- name: page/orders-in-status
SELECT id, customer_id, total FROM orders WHERE status = :status ORDER BY id LIMIT :limit;

-- name: page/unshipped
SELECT id, placed_at FROM orders WHERE shipped_at IS NULL ORDER BY placed_at DESC, id DESC LIMIT 30;

-- name: page/expensive
SELECT id, total FROM orders WHERE total > 1500 ORDER BY id DESC LIMIT :limit;

-- name: page/without-order
SELECT count(*) FROM (SELECT id FROM orders WHERE total > 100 LIMIT :limit) page;

-- name: page/customers
SELECT * FROM customers WHERE tenant_id = :tenant_large AND deleted_at IS NULL ORDER BY created_at DESC, id LIMIT :limit;

-- name: page/customers-by-email
SELECT id, email FROM customers WHERE is_active ORDER BY email LIMIT :limit OFFSET :offset;

-- name: page/customers-by-name
SELECT id, name FROM customers WHERE tenant_id = :tenant_medium ORDER BY name, id LIMIT 20;

-- name: page/customer-search
SELECT id, name FROM customers WHERE tenant_id = :tenant_medium AND name ILIKE '%cedar%' ORDER BY id LIMIT 20;

-- name: page/category-products
SELECT sku, name, price FROM products WHERE category_id = :category AND is_listed ORDER BY price, sku LIMIT :limit;

-- name: page/tenant-products
SELECT * FROM products WHERE tenant_id = :tenant_large ORDER BY sku LIMIT 24 OFFSET 48;

-- name: page/tickets-with-bodies
SELECT * FROM tickets WHERE tenant_id = :tenant_medium ORDER BY updated_at DESC, number LIMIT :limit;

-- name: page/open-tickets
SELECT number, subject FROM tickets WHERE state = :state_shrunk ORDER BY updated_at DESC, number LIMIT 20;

-- name: page/escalated-tickets
SELECT number, subject FROM tickets WHERE tenant_id = :tenant_grown AND state = :state_grown ORDER BY priority DESC, number LIMIT 20;

-- name: page/comments
SELECT id, body FROM comments WHERE ticket_id = :busy_ticket AND NOT is_internal ORDER BY posted_at, id LIMIT :limit OFFSET 20;

-- name: page/tenant-events
SELECT * FROM events WHERE tenant_id = :tenant ORDER BY happened_at DESC, id DESC LIMIT :limit;

-- name: page/ties
SELECT id FROM orders WHERE customer_id = :customer_medium ORDER BY total DESC, id FETCH FIRST 5 ROWS WITH TIES;

-- name: keyset/orders
SELECT * FROM orders WHERE id > :order ORDER BY id LIMIT :limit;

-- name: keyset/backwards
SELECT id, total FROM orders WHERE id < :order AND status <> 'cancelled' ORDER BY id DESC LIMIT 50;

-- name: keyset/batch
SELECT id, sku, quantity FROM order_lines WHERE id > :order ORDER BY id LIMIT 1000;

-- name: keyset/row-comparison
SELECT id, placed_at FROM orders WHERE (placed_at, id) < (:day, :order) ORDER BY placed_at DESC, id DESC LIMIT :limit;

-- name: keyset/expanded-comparison
SELECT id FROM orders WHERE placed_at >= :day AND (placed_at > :day OR id > :order) ORDER BY placed_at, id LIMIT :limit;

-- name: keyset/tenant
SELECT id, total FROM orders WHERE tenant_id = :tenant AND placed_at < :day ORDER BY placed_at DESC, id DESC LIMIT 20;

-- name: keyset/uuid
SELECT id, subject FROM tickets WHERE id > :ticket ORDER BY id LIMIT :limit;

-- name: keyset/sku
SELECT sku, name FROM products WHERE sku > :sku_small AND is_listed ORDER BY sku LIMIT :limit;

-- name: keyset/token
SELECT token, customer_id FROM sessions WHERE token > :token ORDER BY token LIMIT 100;

-- name: keyset/changed-tickets
SELECT id, state, attributes FROM tickets WHERE updated_at > :recently ORDER BY updated_at, number LIMIT 100;

-- name: keyset/events
SELECT id, kind FROM events WHERE customer_id = :customer_large AND happened_at < :day ORDER BY happened_at DESC, id DESC LIMIT :limit;

-- name: keyset/lines-of-product
SELECT id, order_id FROM order_lines WHERE sku = :sku_large AND id > :order ORDER BY id LIMIT :limit;

-- name: exists/any-order
SELECT EXISTS (SELECT 1 FROM orders);

-- name: exists/customer-order
SELECT EXISTS (SELECT 1 FROM orders WHERE customer_id = :customer);

-- name: exists/status
SELECT 1 AS one FROM orders WHERE status = :status LIMIT 1;

-- name: exists/tenant-refund
SELECT 1 AS one FROM orders WHERE tenant_id = :tenant_medium AND status = 'refunded' LIMIT 1;

-- name: exists/unindexed-condition
SELECT EXISTS (SELECT 1 FROM order_lines WHERE quantity > 7);

-- name: exists/email-taken
SELECT 1 AS one FROM customers WHERE email = :email AND id <> :customer_large LIMIT 1;

-- name: exists/coupon-used
SELECT EXISTS (SELECT 1 FROM orders WHERE coupon = :coupon AND customer_id = :customer_medium);

-- name: exists/product-sold
SELECT EXISTS (SELECT 1 FROM order_lines WHERE sku = :sku_large);

-- name: exists/has-bought
SELECT EXISTS (SELECT 1 FROM orders o JOIN order_lines l ON l.order_id = o.id WHERE o.customer_id = :customer_medium AND l.sku = :sku_large);

-- name: exists/join-stops-early
SELECT 1 AS one FROM orders o JOIN customers c ON c.id = o.customer_id WHERE c.country = 'DE' AND o.total > 100 LIMIT 1;

-- name: exists/recent-event
SELECT EXISTS (SELECT 1 FROM events WHERE tenant_id = :tenant_shrunk AND happened_at > :day);

-- name: exists/in-case
SELECT CASE WHEN EXISTS (SELECT 1 FROM tickets WHERE customer_id = :customer_medium AND state = 'open') THEN 'waiting' ELSE 'idle' END;

-- name: exists/buyers
SELECT id FROM customers c WHERE tenant_id = :tenant_small AND EXISTS (SELECT 1 FROM orders WHERE customer_id = c.id);

-- name: exists/first-buyers
SELECT id, name FROM customers c WHERE EXISTS (SELECT 1 FROM orders WHERE customer_id = c.id AND total > 500) ORDER BY id LIMIT :limit;

-- name: exists/active-tenants
SELECT id FROM tenants t WHERE EXISTS (SELECT 1 FROM orders WHERE tenant_id = t.id);

-- name: exists/tenants-without-events
SELECT id FROM tenants t WHERE NOT EXISTS (SELECT 1 FROM events WHERE tenant_id = t.id);

-- name: exists/never-sold
SELECT sku FROM products p WHERE tenant_id = :tenant_medium AND NOT EXISTS (SELECT 1 FROM order_lines WHERE sku = p.sku);

-- name: exists/unanswered
SELECT number FROM tickets t WHERE NOT EXISTS (SELECT 1 FROM comments WHERE ticket_id = t.id) ORDER BY number DESC LIMIT :limit;

-- name: exists/either
SELECT id FROM customers c WHERE tenant_id = :tenant_small
AND (EXISTS (SELECT 1 FROM tickets WHERE customer_id = c.id) OR EXISTS (SELECT 1 FROM comments WHERE author_id = c.id));

-- name: exists/nested
SELECT id FROM customers c WHERE id IN (:customer_ids) AND EXISTS (
SELECT 1 FROM orders o WHERE customer_id = c.id AND EXISTS (SELECT 1 FROM order_lines WHERE order_id = o.id AND quantity > 2));

-- name: count/tenants
SELECT count(*) FROM tenants;

-- name: count/customers
SELECT count(*) FROM customers;

-- name: count/orders
SELECT count(*) FROM orders;

-- name: count/listed-products
SELECT count(*) FROM products WHERE is_listed;

-- name: count/tenant-orders
SELECT count(*) FROM orders WHERE tenant_id = :tenant;

-- name: count/status
SELECT count(*) FROM orders WHERE status = :status;

-- name: count/tenant-status
SELECT count(*) FROM orders WHERE tenant_id = :tenant_small AND status = :status_shrunk;

-- name: count/tenant-customers
SELECT count(*) FROM customers WHERE tenant_id = :tenant_medium AND deleted_at IS NULL;

-- name: count/one-day
SELECT count(*), sum(total) FROM orders WHERE placed_at >= :day AND placed_at < :day + interval '1 day';

-- name: count/since-yesterday
SELECT count(*) FROM orders WHERE placed_at >= :recently;

-- name: count/id-range
SELECT count(*), sum(quantity) FROM order_lines WHERE id BETWEEN :order AND :order + 2000;

-- name: count/capped
SELECT count(*) FROM (SELECT 1 FROM orders WHERE status = 'delivered' LIMIT 1001) capped;

-- name: count/of-subquery
SELECT count(*) FROM (SELECT DISTINCT customer_id FROM orders WHERE tenant_id = :tenant_small) buyers;

-- name: count/product-sales
SELECT count(*), sum(quantity * price) FROM order_lines WHERE sku = :sku;

-- name: count/coupon
SELECT count(DISTINCT customer_id) FROM orders WHERE coupon = :coupon;

-- name: count/comments
SELECT count(*) FROM comments WHERE ticket_id = :busy_ticket;

-- name: count/ticket-states
SELECT state, count(*) FROM tickets WHERE tenant_id = :tenant GROUP BY state;

-- name: count/ticket-channels
SELECT attributes->>'channel', count(*) FROM tickets WHERE tenant_id = :tenant_medium GROUP BY 1;

-- name: count/live-sessions
SELECT count(*) FROM sessions WHERE expires_at > :recently;

-- name: count/expired-sessions
SELECT count(*), max(requests) FROM sessions WHERE expires_at < '2025-12-05';

-- name: count/queues
SELECT queue, count(*) FROM jobs WHERE state = 'ready' GROUP BY queue;

-- name: count/finished-jobs
SELECT count(*), max(attempts) FROM jobs WHERE state = 'done';

-- name: count/events-of-day
SELECT kind, count(*) FROM events WHERE tenant_id = :tenant_medium AND happened_at >= :day AND happened_at < :day + interval '1 day' GROUP BY kind;

-- name: count/tenant-events
SELECT count(*) FROM events WHERE tenant_id = :tenant_shrunk;

-- name: history/orders
SELECT * FROM orders WHERE customer_id = :customer ORDER BY placed_at DESC, id DESC LIMIT :limit;

-- name: history/all-orders
SELECT id, status, total FROM orders WHERE customer_id = :customer_medium ORDER BY id;

-- name: history/export
SELECT id, placed_at, total FROM orders WHERE customer_id = :customer_large;

-- name: history/totals
SELECT count(*), sum(total), avg(total) FROM orders WHERE customer_id = :customer;

-- name: history/by-status
SELECT status, count(*), sum(total) FROM orders WHERE customer_id = :customer GROUP BY status;

-- name: history/by-month
SELECT date_trunc('month', placed_at), sum(total) FROM orders WHERE customer_id = :customer_medium GROUP BY 1 ORDER BY 1;

-- name: history/filtered-totals
SELECT sum(total) FILTER (WHERE status = 'delivered'), count(*) FILTER (WHERE coupon IS NOT NULL) FROM orders WHERE customer_id = :customer_regular;

-- name: history/last-order
SELECT id, total FROM orders WHERE customer_id = :customer ORDER BY id DESC LIMIT 1;

-- name: history/this-quarter
SELECT coalesce(sum(total), 0) FROM orders WHERE customer_id = :customer_large AND placed_at > :day;

-- name: history/spending
SELECT sum(l.quantity * l.price) FROM orders o JOIN order_lines l ON l.order_id = o.id WHERE o.customer_id = :customer;

-- name: history/favorite-products
SELECT l.sku, sum(l.quantity) FROM orders o JOIN order_lines l ON l.order_id = o.id WHERE o.customer_id = :customer_medium
GROUP BY l.sku ORDER BY 2 DESC, 1 LIMIT 5;

-- name: history/favorite-categories
SELECT c.name, count(*) FROM orders o JOIN order_lines l ON l.order_id = o.id JOIN products p ON p.sku = l.sku
JOIN categories c ON c.id = p.category_id WHERE o.customer_id = :customer_regular GROUP BY c.name ORDER BY 2 DESC, 1 LIMIT 5;

-- name: history/events
SELECT kind, count(*), max(happened_at) FROM events WHERE customer_id = :customer GROUP BY kind;

-- name: history/visited-pages
SELECT DISTINCT path FROM events WHERE customer_id = :customer_medium AND kind = 'view' ORDER BY path LIMIT 50;

-- name: history/addresses
SELECT address, sum(requests) FROM sessions WHERE customer_id = :customer_medium GROUP BY address;

-- name: history/order-numbers
SELECT array_agg(id ORDER BY id), string_agg(DISTINCT status, ',' ORDER BY status) FROM orders WHERE customer_id = :customer_regular;

-- name: history/median
SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY total) FROM orders WHERE customer_id = :customer_medium;

-- name: history/tenant-week
SELECT placed_at::date, count(*), sum(total) FROM orders
WHERE tenant_id = :tenant_medium AND placed_at >= :day AND placed_at < :day + interval '7 days' GROUP BY 1 ORDER BY 1;

-- name: toast/has-body
SELECT number, body IS NOT NULL FROM tickets WHERE tenant_id = :tenant_medium;

-- name: toast/count-bodies
SELECT count(body) FROM tickets WHERE tenant_id = :tenant_large;

-- name: toast/missing-bodies
SELECT count(*) FROM tickets WHERE body IS NULL;

-- name: toast/sizes
SELECT sum(octet_length(body)) FROM tickets WHERE customer_id = :customer_large;

-- name: toast/previews
SELECT number, substr(body, 1, 80) FROM tickets WHERE customer_id = :customer_large ORDER BY number DESC LIMIT :limit;

-- name: toast/sorted-with-bodies
SELECT number, body FROM tickets WHERE tenant_id = :tenant_large ORDER BY priority DESC, number LIMIT 5;

-- name: toast/search
SELECT number FROM tickets WHERE tenant_id = :tenant_small AND body LIKE '%maple%';

-- name: toast/joined-with-bodies
SELECT t.number, t.body, c.name FROM tickets t JOIN customers c ON c.id = t.customer_id WHERE c.tenant_id = :tenant_medium
ORDER BY c.name, t.number LIMIT 10;

-- name: list/orders
SELECT * FROM orders WHERE id IN (:order_ids);

-- name: list/many-orders
SELECT id, total FROM orders WHERE id IN (:many_order_ids);

-- name: list/orders-array
SELECT id, status FROM orders WHERE id = ANY (:many_order_ids_array) ORDER BY id;

-- name: list/preload-lines
SELECT * FROM order_lines WHERE order_id IN (:order_ids);

-- name: list/preload-many-lines
SELECT order_id, sku, quantity FROM order_lines WHERE order_id = ANY (:many_order_ids_array);

-- name: list/preload-orders
SELECT * FROM orders WHERE customer_id = ANY (:customer_ids_array) ORDER BY customer_id, id;

-- name: list/order-counts
SELECT customer_id, count(*), sum(total) FROM orders WHERE customer_id IN (:customer_ids) GROUP BY customer_id;

-- name: list/many-order-counts
SELECT customer_id, max(placed_at) FROM orders WHERE customer_id = ANY (:many_customer_ids_array) GROUP BY customer_id;

-- name: list/customers
SELECT id, name, email FROM customers WHERE id IN (:many_customer_ids);

-- name: list/tickets
SELECT id, subject, state FROM tickets WHERE id IN (:ticket_ids);

-- name: list/comment-counts
SELECT ticket_id, count(*) FROM comments WHERE ticket_id = ANY (:ticket_ids_array) GROUP BY ticket_id;

-- name: list/cart
SELECT sku, price, stock FROM products WHERE sku IN (:skus);

-- name: list/units-sold
SELECT sku, sum(quantity) FROM order_lines WHERE sku = ANY (:skus_array) GROUP BY sku;

-- name: list/in-given-order
SELECT o.id, o.total FROM unnest(:order_ids_array) WITH ORDINALITY wanted (id, place) JOIN orders o USING (id) ORDER BY place;

-- name: list/values
SELECT p.sku, p.price * wanted.quantity FROM (VALUES (:sku_small, 2), (:sku_large, 1)) wanted (sku, quantity) JOIN products p USING (sku);

-- name: list/events
SELECT customer_id, count(*) FROM events WHERE customer_id = ANY (:customer_ids_array) AND happened_at > :day GROUP BY customer_id;

-- name: list/excluded
SELECT id FROM orders WHERE customer_id = :customer_medium AND id NOT IN (:order_ids) AND status IN ('delivered', 'refunded');

-- name: join/order-page
SELECT o.id, o.total, c.name, t.slug FROM orders o JOIN customers c ON c.id = o.customer_id JOIN tenants t ON t.id = o.tenant_id WHERE o.id = :order;

-- name: join/invoice
SELECT l.id, p.name, l.quantity * l.price FROM order_lines l JOIN products p ON p.sku = l.sku WHERE l.order_id = :order ORDER BY l.id;

-- name: join/six-tables
SELECT o.id, c.email, t.name, p.name, g.name FROM orders o JOIN customers c ON c.id = o.customer_id JOIN tenants t ON t.id = c.tenant_id
LEFT JOIN order_lines l ON l.order_id = o.id LEFT JOIN products p ON p.sku = l.sku LEFT JOIN categories g ON g.id = p.category_id
WHERE o.id IN (:order_ids);

-- name: join/current-user
SELECT c.*, t.plan FROM sessions s JOIN customers c ON c.id = s.customer_id JOIN tenants t ON t.id = c.tenant_id WHERE s.token = :token;

-- name: join/by-email
SELECT o.id, o.total FROM orders o JOIN customers c ON c.id = o.customer_id WHERE c.email = :email ORDER BY o.id;

-- name: join/by-uuid
SELECT count(*), sum(o.total) FROM orders o JOIN customers c ON c.id = o.customer_id WHERE c.public_id = :public_id;

-- name: join/by-slug
SELECT count(*), sum(o.total) FROM orders o JOIN tenants t ON t.id = o.tenant_id WHERE t.slug = :slug;

-- name: join/newest-orders
SELECT o.id, o.total, c.name FROM orders o JOIN customers c ON c.id = o.customer_id ORDER BY o.id DESC LIMIT :limit;

-- name: join/newest-in-country
SELECT o.id, c.name FROM orders o JOIN customers c ON c.id = o.customer_id WHERE c.country = 'JP' ORDER BY o.id DESC LIMIT 20;

-- name: join/tenant-orders
SELECT o.id, c.email FROM orders o LEFT JOIN customers c ON c.id = o.customer_id WHERE o.tenant_id = :tenant
ORDER BY o.placed_at DESC, o.id DESC LIMIT :limit;

-- name: join/status-orders
SELECT o.id, c.email FROM orders o JOIN customers c ON c.id = o.customer_id WHERE o.status = :status ORDER BY o.id DESC LIMIT 20;

-- name: join/page-then-lines
SELECT o.id, l.sku FROM (SELECT id FROM orders WHERE tenant_id = :tenant_medium ORDER BY placed_at DESC, id LIMIT :limit) o
LEFT JOIN order_lines l ON l.order_id = o.id;

-- name: join/distinct-page
SELECT DISTINCT o.id FROM orders o JOIN order_lines l ON l.order_id = o.id WHERE l.quantity > 3 ORDER BY o.id LIMIT :limit;

-- name: join/grouped-page
SELECT c.id, count(o.id) FROM customers c LEFT JOIN orders o ON o.customer_id = c.id AND o.customer_id > :customer_small
WHERE c.id > :customer_small GROUP BY c.id ORDER BY c.id LIMIT :limit;

-- name: join/best-customers
SELECT c.id, c.name, sum(o.total) FROM customers c JOIN orders o ON o.customer_id = c.id WHERE c.tenant_id = :tenant_small
GROUP BY c.id ORDER BY 3 DESC, 1 LIMIT 10;

-- name: join/buyers-of-product
SELECT DISTINCT o.customer_id FROM order_lines l JOIN orders o ON o.id = l.order_id WHERE l.sku = :sku_small;

-- name: join/bought-together
SELECT b.sku, count(*) FROM order_lines a JOIN order_lines b ON b.order_id = a.order_id AND b.sku <> a.sku WHERE a.sku = :sku_grown
GROUP BY b.sku ORDER BY 2 DESC, 1 LIMIT 5;

-- name: join/category-sales
SELECT p.sku, sum(l.quantity) FROM products p JOIN order_lines l ON l.sku = p.sku WHERE p.category_id = :category GROUP BY p.sku;

-- name: join/thread
SELECT m.id, m.body, c.name FROM comments m JOIN customers c ON c.id = m.author_id WHERE m.ticket_id = :busy_ticket ORDER BY m.id;

-- name: join/replies
SELECT r.id, r.body FROM comments m JOIN comments r ON r.parent_id = m.id WHERE m.author_id = :customer_medium ORDER BY r.id DESC LIMIT 20;

-- name: join/ticket-activity
SELECT t.number, count(m.id), max(m.posted_at) FROM tickets t LEFT JOIN comments m ON m.ticket_id = t.id WHERE t.tenant_id = :tenant_small
GROUP BY t.number;

-- name: join/without-tickets
SELECT c.id FROM customers c LEFT JOIN tickets t ON t.customer_id = c.id WHERE c.tenant_id = :tenant_small AND t.id IS NULL;

-- name: join/due-jobs
SELECT j.id, o.status FROM jobs j JOIN orders o ON o.id = j.order_id WHERE j.state = 'ready' ORDER BY j.run_at, j.id LIMIT :limit;

-- name: join/events-before-orders
SELECT o.id, count(e.id) FROM orders o
LEFT JOIN events e ON e.customer_id = o.customer_id AND e.happened_at BETWEEN o.placed_at - interval '1 day' AND o.placed_at
WHERE o.customer_id = :customer_regular GROUP BY o.id;

-- name: join/calendar
SELECT day, count(o.id) FROM generate_series(:day, :day + interval '6 days', interval '1 day') day
LEFT JOIN orders o ON o.tenant_id = :tenant_medium AND o.placed_at >= day AND o.placed_at < day + interval '1 day' GROUP BY day ORDER BY day;

-- name: subquery/profile
SELECT name, (SELECT count(*) FROM orders WHERE customer_id = c.id), (SELECT count(*) FROM tickets WHERE customer_id = c.id),
(SELECT max(happened_at) FROM events WHERE customer_id = c.id) FROM customers c WHERE id = :customer;

-- name: subquery/page-with-totals
SELECT id, (SELECT sum(total) FROM orders WHERE customer_id = c.id) FROM customers c WHERE id > :customer_small ORDER BY id LIMIT :limit;

-- name: subquery/tenant-with-totals
SELECT id, (SELECT sum(total) FROM orders WHERE customer_id = c.id) FROM customers c WHERE tenant_id = :tenant_small;

-- name: subquery/sorted-by-count
SELECT id, (SELECT count(*) FROM orders WHERE customer_id = c.id) AS placed FROM customers c WHERE tenant_id = :tenant_medium
ORDER BY placed DESC, id LIMIT 10;

-- name: subquery/line-counts
SELECT id, (SELECT count(*) FROM order_lines WHERE order_id = o.id) FROM orders o ORDER BY id DESC LIMIT :limit;

-- name: subquery/customer-names
SELECT id, (SELECT name FROM customers WHERE id = o.customer_id) FROM orders o WHERE tenant_id = :tenant_small;

-- name: subquery/last-comment
SELECT number, (SELECT body FROM comments WHERE ticket_id = t.id ORDER BY id DESC LIMIT 1) FROM tickets t WHERE customer_id = :customer_medium;

-- name: subquery/flag
SELECT sku, EXISTS (SELECT 1 FROM order_lines WHERE sku = p.sku) FROM products p WHERE tenant_id = :tenant_medium;

-- name: subquery/flag-in-case
SELECT id, CASE WHEN status = 'refunded' THEN EXISTS (SELECT 1 FROM tickets WHERE customer_id = o.customer_id) END FROM orders o
WHERE tenant_id = :tenant_small;

-- name: subquery/nested-json
SELECT id, (SELECT jsonb_agg(jsonb_build_object('sku', sku, 'quantity', quantity) ORDER BY id) FROM order_lines WHERE order_id = o.id)
FROM orders o WHERE customer_id = :customer_regular;

-- name: subquery/array
SELECT id, ARRAY(SELECT id FROM orders WHERE customer_id = c.id ORDER BY id) FROM customers c WHERE id IN (:customer_ids);

-- name: subquery/in
SELECT sku, quantity FROM order_lines WHERE order_id IN (SELECT id FROM orders WHERE customer_id = :customer_medium);

-- name: subquery/in-page
SELECT * FROM customers WHERE id IN (SELECT customer_id FROM orders ORDER BY id DESC LIMIT :limit);

-- name: subquery/not-in
SELECT id FROM orders WHERE customer_id = :customer_regular AND id NOT IN (SELECT order_id FROM order_lines WHERE sku = :sku_small);

-- name: subquery/above-average
SELECT id FROM orders o WHERE customer_id = :customer_regular AND total > (SELECT avg(total) FROM orders WHERE customer_id = o.customer_id);

-- name: subquery/count-as-filter
SELECT id FROM customers c WHERE (SELECT count(*) FROM orders WHERE customer_id = c.id) > 8 AND id > :customer_small ORDER BY id LIMIT 10;

-- name: subquery/key-from-lookup
SELECT count(*), sum(total) FROM orders WHERE customer_id = (SELECT customer_id FROM sessions WHERE token = :token);

-- name: subquery/badges
SELECT (SELECT count(*) FROM tickets WHERE tenant_id = :tenant_medium AND state = 'open'),
(SELECT count(*) FROM orders WHERE tenant_id = :tenant_medium AND placed_at > :recently), (SELECT count(*) FROM products
WHERE tenant_id = :tenant_medium AND stock = 0);

-- name: subquery/shared-cte
WITH mine AS (SELECT id, total FROM orders WHERE customer_id = :customer_medium)
SELECT id, total, (SELECT count(*) FROM mine) FROM mine ORDER BY id DESC LIMIT :limit;

-- name: subquery/grouped-view
SELECT c.name, s.spent FROM customers c JOIN (SELECT customer_id, sum(total) AS spent FROM orders GROUP BY customer_id) s ON s.customer_id = c.id
WHERE c.id = :customer_regular;

-- name: lateral/latest-orders
SELECT c.id, o.id FROM customers c, LATERAL (SELECT id FROM orders WHERE customer_id = c.id ORDER BY placed_at DESC, id LIMIT 3) o
WHERE c.tenant_id = :tenant_small;

-- name: lateral/latest-of-tenants
SELECT t.id, o.placed_at FROM tenants t LEFT JOIN LATERAL (SELECT placed_at FROM orders WHERE tenant_id = t.id ORDER BY placed_at DESC LIMIT 1) o ON true;

-- name: lateral/latest-events
SELECT c.id, e.happened_at FROM customers c
CROSS JOIN LATERAL (SELECT happened_at FROM events WHERE customer_id = c.id ORDER BY happened_at DESC LIMIT :limit) e WHERE c.id IN (:customer_ids);

-- name: lateral/totals
SELECT o.id, l.units FROM orders o, LATERAL (SELECT sum(quantity) AS units FROM order_lines WHERE order_id = o.id) l
WHERE o.customer_id = :customer_medium;

-- name: lateral/page
SELECT t.number, m.replies FROM tickets t LEFT JOIN LATERAL (SELECT count(*) AS replies FROM comments WHERE ticket_id = t.id) m ON true
ORDER BY t.number DESC LIMIT :limit;

-- name: lateral/cheapest-products
SELECT g.id, p.sku FROM categories g, LATERAL (SELECT sku FROM products WHERE category_id = g.id ORDER BY price, sku LIMIT 4) p
WHERE g.parent_id = :category;

-- name: distinct-on/latest-order
SELECT DISTINCT ON (customer_id) customer_id, id, total FROM orders WHERE customer_id IN (:customer_ids) ORDER BY customer_id, id DESC;

-- name: distinct-on/tenant
SELECT DISTINCT ON (customer_id) customer_id, status FROM orders WHERE tenant_id = :tenant_small ORDER BY customer_id, placed_at DESC, id;

-- name: distinct-on/first-page
SELECT DISTINCT ON (order_id) order_id, sku FROM order_lines WHERE order_id BETWEEN :order AND :order + 500 ORDER BY order_id, price DESC, id LIMIT :limit;

-- name: distinct-on/latest-comment
SELECT DISTINCT ON (ticket_id) ticket_id, body FROM comments WHERE ticket_id = ANY (:ticket_ids_array) ORDER BY ticket_id, id DESC;

-- name: distinct-on/event-kinds
SELECT DISTINCT ON (kind) kind, path FROM events WHERE customer_id = :customer_medium ORDER BY kind, id DESC;

-- name: distinct-on/plain-distinct
SELECT DISTINCT sku FROM order_lines WHERE sku > :sku_small ORDER BY sku LIMIT 10;

-- name: window/running-total
SELECT id, sum(total) OVER (ORDER BY id) FROM orders WHERE customer_id = :customer_regular;

-- name: window/gaps
SELECT id, placed_at - lag(placed_at) OVER (ORDER BY id) FROM orders WHERE customer_id = :customer_small;

-- name: window/page-with-count
SELECT id, total, count(*) OVER () FROM orders WHERE tenant_id = :tenant_small ORDER BY id DESC LIMIT :limit;

-- name: window/numbered-page
SELECT id, row_number() OVER (ORDER BY id) FROM orders ORDER BY id LIMIT :limit;

-- name: window/row-number-range
SELECT id FROM (SELECT id, row_number() OVER (ORDER BY id) AS place FROM customers) numbered WHERE place BETWEEN 41 AND 60;

-- name: window/top-per-customer
SELECT id FROM (SELECT id, rank() OVER (PARTITION BY customer_id ORDER BY total DESC) AS place FROM orders
WHERE customer_id IN (:customer_ids)) ranked WHERE place <= 2;

-- name: window/share-of-order
SELECT id, round(price / sum(price) OVER (PARTITION BY order_id), 4) FROM order_lines WHERE order_id IN (:order_ids);

-- name: extreme/last-id
SELECT max(id) FROM orders;

-- name: extreme/date-range
SELECT min(placed_at), max(placed_at) FROM orders;

-- name: extreme/tenant-range
SELECT min(placed_at), max(placed_at) FROM orders WHERE tenant_id = :tenant;

-- name: extreme/first-order
SELECT min(id) FROM orders WHERE customer_id = :customer_large;

-- name: extreme/oldest-in-status
SELECT min(placed_at) FROM orders WHERE status = :status;

-- name: extreme/next-number
SELECT coalesce(max(number), 0) + 1 FROM tickets WHERE tenant_id = :tenant_medium;

-- name: extreme/last-sku
SELECT max(sku) FROM order_lines;

-- name: extreme/price-range
SELECT min(price), max(price) FROM products WHERE category_id = :category;

-- name: extreme/last-event
SELECT max(happened_at) FROM events WHERE tenant_id = :tenant_shrunk;

-- name: extreme/neighbors
SELECT (SELECT max(id) FROM orders WHERE id < :order AND status = 'refunded'), (SELECT min(id) FROM orders WHERE id > :order AND status = 'refunded');

-- name: union/feed
SELECT 'order' AS kind, id, placed_at AS at FROM orders WHERE customer_id = :customer
UNION ALL SELECT 'ticket', number, updated_at FROM tickets WHERE customer_id = :customer
UNION ALL SELECT 'comment', id, posted_at FROM comments WHERE author_id = :customer ORDER BY at DESC, kind, id LIMIT :limit;

-- name: union/global-feed
SELECT id, placed_at AS at FROM orders UNION ALL SELECT number, updated_at FROM tickets ORDER BY at DESC, id LIMIT 20;

-- name: union/limited-branches
(SELECT id, placed_at AS at FROM orders WHERE tenant_id = :tenant_large ORDER BY placed_at DESC, id LIMIT 10)
UNION ALL (SELECT id, happened_at FROM events WHERE tenant_id = :tenant_large ORDER BY happened_at DESC, id LIMIT 10) ORDER BY at DESC, id LIMIT 10;

-- name: union/mixed-types
SELECT id, total FROM orders WHERE customer_id = :customer_regular UNION ALL SELECT id, position FROM categories WHERE parent_id = :category
ORDER BY 2, 1 LIMIT 10;

-- name: union/participants
SELECT customer_id FROM tickets WHERE id = :busy_ticket UNION SELECT author_id FROM comments WHERE ticket_id = :busy_ticket;

-- name: union/except
SELECT id FROM customers WHERE tenant_id = :tenant_small EXCEPT SELECT customer_id FROM orders WHERE tenant_id = :tenant_small AND placed_at > :day;

-- name: union/intersect
SELECT order_id FROM order_lines WHERE sku = :sku_small INTERSECT SELECT id FROM orders WHERE customer_id = :customer_medium;

-- name: recursive/breadcrumbs
WITH RECURSIVE path AS (SELECT id, parent_id, name FROM categories WHERE id = :leaf
UNION ALL SELECT c.id, c.parent_id, c.name FROM categories c JOIN path ON c.id = path.parent_id) SELECT id, name FROM path ORDER BY id;

-- name: recursive/thread-ancestors
WITH RECURSIVE thread AS (SELECT id, parent_id, 0 AS depth FROM comments WHERE id = :comment
UNION SELECT c.id, c.parent_id, depth + 1 FROM comments c JOIN thread ON c.id = thread.parent_id) SELECT id, depth FROM thread;

-- name: recursive/subtree-products
WITH RECURSIVE tree AS (SELECT id FROM categories WHERE id = :leaf / 20
UNION ALL SELECT c.id FROM categories c JOIN tree ON c.parent_id = tree.id) SELECT count(*) FROM products WHERE category_id IN (SELECT id FROM tree);

-- name: recursive/skip-scan
WITH RECURSIVE found AS (SELECT min(status) AS status FROM orders
UNION ALL SELECT (SELECT min(status) FROM orders WHERE status > found.status) FROM found WHERE status IS NOT NULL) SELECT status FROM found;

-- name: write/insert-order
INSERT INTO orders (id, tenant_id, customer_id, status, total, placed_at)
VALUES (-:order, :tenant_small, :customer_small, 'processing', 10, :recently) RETURNING id;

-- name: write/insert-event
INSERT INTO events VALUES (-:order, :tenant_small, :customer_small, 'view', '/', :recently) RETURNING id;

-- name: write/copy-lines
INSERT INTO order_lines SELECT -id, order_id, sku, quantity, price FROM order_lines WHERE order_id = :order RETURNING id;

-- name: write/upsert-session
INSERT INTO sessions VALUES (:token, :customer_small, '10.0.0.1', 1, :recently)
ON CONFLICT (token) DO UPDATE SET requests = sessions.requests + 1 RETURNING requests;

-- name: write/update-stock
UPDATE products SET stock = stock - 1 WHERE sku = :sku_small RETURNING stock;

-- name: write/update-total
UPDATE orders o SET total = (SELECT sum(quantity * price) FROM order_lines WHERE order_id = o.id) WHERE id = :order RETURNING total;

-- name: write/update-joined
UPDATE orders o SET coupon = 'GIFT' FROM customers c WHERE c.id = o.customer_id AND c.email = :email RETURNING o.id;

-- name: write/claim-jobs
UPDATE jobs SET state = 'running' WHERE id IN (SELECT id FROM jobs WHERE state = 'ready' ORDER BY run_at, id LIMIT 5 FOR UPDATE SKIP LOCKED) RETURNING id;

-- name: write/delete-sessions
DELETE FROM sessions WHERE customer_id = :customer_regular RETURNING token;
