-- An order-entry database in the manner of CH-benCHmark. The variable "orders" sets its size.
CREATE TABLE district (id int PRIMARY KEY, region text, next_order bigint, paid numeric(14, 2));
CREATE TABLE customer (id int PRIMARY KEY, district int, name text, segment text, paid numeric(14, 2), payments int, last_order bigint);
CREATE TABLE item (id int PRIMARY KEY, name text, category text, price numeric(8, 2));
CREATE TABLE stock (item int PRIMARY KEY, quantity int, sold bigint);
CREATE TABLE orders (id bigint PRIMARY KEY, customer int, entered timestamp, carrier int, total numeric(12, 2));
CREATE TABLE order_line (order_id bigint, number int, item int, quantity int, amount numeric(10, 2), delivered timestamp, PRIMARY KEY (order_id, number));
CREATE TABLE payment (customer int, received timestamp, amount numeric(10, 2));

INSERT INTO district SELECT g, 'region ' || g % 7, :orders + g, 0 FROM generate_series(0, 99) g;
INSERT INTO customer SELECT g, g % 100, md5(g::text), 'segment ' || g % 5, 0, 0, g FROM generate_series(0, :orders / 5 - 1) g;
INSERT INTO item SELECT g, md5(g::text), 'category ' || g % 40, 1 + g % 9973 / 100.0 FROM generate_series(0, :orders / 5 - 1) g;
INSERT INTO order_line
SELECT o, n, item, quantity, quantity * (1 + item % 9973 / 100.0), timestamp '2024-01-02' + o * interval '1 year' / :orders
FROM generate_series(0, :orders - 1) o, generate_series(1, 5 + o % 11) n,
     LATERAL (SELECT (hashint4(o * 16 + n) & 2147483647) % (:orders / 5) AS item, 1 + (o + n) % 10 AS quantity) line;
INSERT INTO orders
SELECT order_id, order_id % (:orders / 5), min(delivered) - interval '1 day', order_id % 10, sum(amount) FROM order_line GROUP BY 1 ORDER BY 1;
INSERT INTO stock SELECT id, 100, coalesce(sum(quantity), 0) FROM item LEFT JOIN order_line ON order_line.item = id GROUP BY 1 ORDER BY 1;

CREATE FUNCTION new_order(buyer int, items int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    new_id bigint;
    line record;
    cost numeric;
    all_lines numeric := 0;
BEGIN
    UPDATE district SET next_order = next_order + 100 WHERE id = buyer % 100 RETURNING next_order INTO STRICT new_id;
    UPDATE customer SET last_order = new_id WHERE id = buyer;
    -- Sorted by item, to avoid deadlocks.
    FOR line IN SELECT n, floor(random() * items)::int AS item, 1 + n % 10 AS quantity FROM generate_series(1, 5 + buyer % 11) n ORDER BY 2 LOOP
        SELECT price * line.quantity INTO STRICT cost FROM item WHERE id = line.item;
        UPDATE stock SET quantity = (quantity - line.quantity + 100) % 100, sold = sold + line.quantity WHERE item = line.item;
        INSERT INTO order_line VALUES (new_id, line.n, line.item, line.quantity, cost, NULL);
        all_lines := all_lines + cost;
    END LOOP;
    INSERT INTO orders VALUES (new_id, buyer, now(), NULL, all_lines);
END $$;

CREATE FUNCTION pay(buyer int, amount numeric) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE district SET paid = paid + amount WHERE id = buyer % 100;
    UPDATE customer SET paid = paid + amount, payments = payments + 1 WHERE id = buyer;
    INSERT INTO payment VALUES (buyer, now(), amount);
END $$;

CREATE FUNCTION deliver(buyer int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    latest bigint := (SELECT last_order FROM customer WHERE id = buyer);
BEGIN
    UPDATE orders SET carrier = buyer % 10 WHERE id = latest;
    UPDATE order_line SET delivered = now() WHERE order_id = latest;
END $$;
