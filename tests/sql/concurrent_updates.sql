-- A writer waits for a row lock, and then rechecks its condition on the new version of the row.
-- @slow
CREATE TABLE accounts (id int PRIMARY KEY, balance int);
INSERT INTO accounts SELECT i, 100 FROM generate_series(1, 8) i;
BEGIN;
UPDATE accounts SET balance = 0 WHERE id = 3;
\on b
SELECT sum(balance) FROM accounts;
\bg
UPDATE accounts SET balance = balance - 50 WHERE balance >= 50 RETURNING id;
\on a
COMMIT;
\wait b
SELECT * FROM accounts ORDER BY id;
