"""Migrations under eight clients on three nodes, 5 ms apart, cause no error in the application that one server does not."""

import itertools
import random
import statistics
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import distance, process, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
CLIENTS, CUSTOMERS, PRODUCTS = 8, 200, 40
TIMEOUT = 120

SCHEMA = f"""
CREATE TYPE state AS ENUM ('new', 'paid');
CREATE TABLE products (id int PRIMARY KEY, sold int NOT NULL DEFAULT 0);
CREATE TABLE customers (id int PRIMARY KEY, balance bigint NOT NULL DEFAULT 0);
CREATE TABLE orders (customer int REFERENCES customers, id bigserial, product int, state state DEFAULT 'new', PRIMARY KEY (customer, id));
CREATE TABLE counters (client int PRIMARY KEY, n int NOT NULL DEFAULT 0);
CREATE TABLE events (customer int, at timestamptz NOT NULL DEFAULT now());
SELECT orochi.create_hypertable('events', 'at');
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';
INSERT INTO products SELECT generate_series(1, {PRODUCTS}); INSERT INTO customers SELECT generate_series(1, {CUSTOMERS});
INSERT INTO counters SELECT generate_series(0, {CLIENTS - 1});
CREATE VIEW balances AS SELECT id, balance FROM customers;
"""
DISTRIBUTION = """SELECT orochi.create_reference_table('products'), orochi.create_distributed_table('customers', 'id', 6),
    orochi.create_distributed_table('orders', 'customer', 6), orochi.create_distributed_table('events', 'customer', 6),
    orochi.create_distributed_table('counters', NULL)"""
TABLES = ("products", "customers", "orders", "counters", "events")

#: Transactions use the tables in the order of `TABLES`, and rows in the order of their keys, so that they cannot deadlock on their own.
STATEMENTS = {
    "sell": "UPDATE products SET sold = sold + 1 WHERE id = $1",
    "pay": "UPDATE customers SET balance = balance + $2 WHERE id = $1",
    "buy": "INSERT INTO orders (customer, product) VALUES ($1, $2) RETURNING id, state",
    "tick": "UPDATE counters SET n = n + 1 WHERE client = $1",
    "note": "INSERT INTO events (customer) VALUES ($1)",
    "total": "SELECT sum(balance) FROM balances",
    "history": "SELECT c.balance, count(o.id) FROM customers c LEFT JOIN orders o ON o.customer = c.id WHERE c.id = $1 GROUP BY 1",
    "report": "SELECT p.id, count(*) FROM products p JOIN orders o ON o.product = p.id GROUP BY 1",
}

#: Each is a list of statements that form a transaction, or one statement. `{n}` is the number of the round.
TABLE_MIGRATIONS = [
    "ALTER TABLE {table} ADD COLUMN c{n} numeric(6) DEFAULT 1",
    "CREATE INDEX {table}_c{n} ON {table} (c{n})",
    ["ALTER TABLE {table} ADD CONSTRAINT positive{n} CHECK (c{n} > 0) NOT VALID", "ALTER TABLE {table} ALTER c{n} SET DEFAULT 2"],
    "ALTER TABLE {table} VALIDATE CONSTRAINT positive{n}",
    "ALTER TABLE {table} ALTER c{n} SET NOT NULL",
    "DROP INDEX {table}_c{n}",
    "ALTER TABLE {table} ALTER c{n} TYPE {new_type}",
    "CREATE INDEX CONCURRENTLY {table}_d{n} ON {table} (c{n})",
    "ALTER TABLE {table} RENAME c{n} TO d{n}",
    "CREATE TRIGGER keep{n} BEFORE INSERT OR UPDATE ON {table} FOR EACH ROW EXECUTE FUNCTION keep()",
    "CREATE POLICY everyone{n} ON {table} USING (true)",
    "DROP INDEX CONCURRENTLY {table}_d{n}",
    ["LOCK TABLE {table}", "DROP TRIGGER keep{n} ON {table}", "DROP POLICY everyone{n} ON {table}"],
    "DO 'BEGIN ALTER TABLE {table} DROP COLUMN d{n}; END'",
]
SCHEMA_MIGRATIONS = [
    "ALTER TYPE state ADD VALUE 'state{n}'",
    ["ALTER TABLE customers ADD COLUMN note{n} text", "ALTER TABLE orders ADD COLUMN note{n} text", "COMMENT ON TABLE orders IS '{n}'"],
    "ALTER TABLE orders ADD CONSTRAINT sold{n} FOREIGN KEY (product) REFERENCES products",
    "CREATE OR REPLACE VIEW balances WITH (security_barrier = {is_odd}) AS SELECT id, balance FROM customers",
    ["CREATE TABLE reviews{n} (customer int REFERENCES customers, body text)",
     "SELECT orochi.create_distributed_table('reviews{n}', 'customer', colocate_with => 'customers')"],
    "ALTER TABLE orders DROP CONSTRAINT sold{n}",
    "TRUNCATE reviews{n}",
    "ALTER TABLE reviews{n} RENAME TO old_reviews{n}",
    "DROP TABLE old_reviews{n} CASCADE",
]

DEFINITIONS = """SELECT c.relname, pg_get_viewdef(c.oid), obj_description(c.oid, 'pg_class'), enum_range(NULL::state),
    ARRAY(SELECT (attname, atttypid::regtype, attnotnull) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
    ARRAY(SELECT (conname, convalidated) FROM pg_constraint WHERE conrelid = c.oid AND conparentid = 0 ORDER BY conname),
    ARRAY(SELECT (indexrelid::regclass, indisvalid)::text FROM pg_index WHERE indrelid = c.oid ORDER BY 1),
    ARRAY(SELECT tgname FROM pg_trigger WHERE tgrelid = c.oid AND tgname LIKE 'keep%' ORDER BY 1),
    ARRAY(SELECT polname FROM pg_policy WHERE polrelid = c.oid ORDER BY 1)
    FROM pg_class c WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p', 'v') AND NOT relispartition ORDER BY 1"""
TOTALS = """SELECT (SELECT sum(sold) FROM products), (SELECT count(*) FROM orders), (SELECT sum(n) FROM counters),
    (SELECT count(*) FROM events), (SELECT sum(balance) FROM customers)"""


def plan_migrations(count):
    """Transactions with at least `count` statements in all, which take turns among the tables."""
    def rounds():
        for n in itertools.count():
            of_tables = [(migration, TABLES[(n * 2 + offset) % len(TABLES)]) for migration in TABLE_MIGRATIONS for offset in (1, 2)]
            of_schema = [(migration, None) for migration in SCHEMA_MIGRATIONS]
            for migration, table in filter(None, itertools.chain(*itertools.zip_longest(of_tables, of_schema))):
                statements = [migration] if isinstance(migration, str) else migration
                # EXECUTE takes its snapshot before it waits, so on one server too it finds no rows after a rewrite. These tables only get inserts.
                new_type = "bigint" if table in ("orders", "events") else "numeric(9)"
                yield [statement.format(table=table, n=n, new_type=new_type, is_odd=n % 2 == 1) for statement in statements]
    planned = []
    for migration in rounds():
        if sum(map(len, planned)) >= count:
            return planned
        planned.append(migration)


class Client:
    """Half of the clients use prepared statements."""

    def __init__(self, number, session):
        self.number, self.session, self.random = number, session, random.Random(f"{settings.SEED} {number}")
        self.errors, self.committed, self.longest = Counter(), Counter(), 0
        for name, text in STATEMENTS.items():
            ok(session, f"PREPARE {name} AS {text}")

    def statement(self, name, *arguments):
        if self.number % 2:
            return f"EXECUTE {name}" + (f"({', '.join(map(str, arguments))})" if arguments else "")
        text = STATEMENTS[name]
        for position, argument in enumerate(arguments, 1):
            text = text.replace(f"${position}", str(argument))
        return text

    def next_transaction(self):
        first, second = sorted(self.random.sample(range(1, CUSTOMERS + 1), 2))
        product, statement = self.random.randint(1, PRODUCTS), self.statement
        transfer = [statement("pay", first, -5), statement("pay", second, 5)]
        transactions = {
            "purchase": ["BEGIN", statement("sell", product), *transfer, statement("buy", first, product), statement("tick", self.number),
                         statement("note", second), "COMMIT"],
            "transfer": ["BEGIN", *transfer, "COMMIT"],
            "long transfer": ["BEGIN", statement("history", first), "SELECT pg_sleep(0.3)", *transfer, "COMMIT"],
            "total": [statement("total")],
            "history": [statement("history", first)],
            "report": [statement("report")],
        }
        return self.random.choices(list(transactions.items()), weights=(8, 4, 1, 2, 4, 1))[0]

    def run(self, stop):
        while not stop.is_set():
            (kind, statements), start = self.next_transaction(), time.monotonic()
            for statement in statements:
                outcome = perform(self.session, statement)
                if outcome.error:
                    self.errors[outcome.error[::2]] += 1
                    ok(self.session, "ROLLBACK")
                    break
                assert kind != "total" or outcome.rows == [("0",)]
            else:
                self.committed[kind] += 1
            self.longest = max(self.longest, time.monotonic() - start)


def migrate(session, statements):
    """Returns the error, if any."""
    for statement in statements if len(statements) == 1 else ["BEGIN", *statements, "COMMIT"]:
        if error := perform(session, statement).error:
            ok(session, "ROLLBACK")
            return statement, error
    return None


def run_workload(name, connect, migrations, may_deadlock):
    """Returns the application's errors, and the resulting definitions. Sessions and migrations take turns among the nodes."""
    sessions = [connect(1 + number % 3) for number in range(CLIENTS + 3)]
    clients = [Client(number, session) for number, session in enumerate(sessions[:CLIENTS])]
    stop, durations = threading.Event(), []
    def transactions():
        return sum(client.committed.total() + client.errors.total() for client in clients)
    with ThreadPoolExecutor(CLIENTS) as pool:
        running = [pool.submit(client.run, stop) for client in clients]
        try:
            for session, statements in zip(itertools.cycle(sessions[CLIENTS:]), migrations):
                goal = transactions() + 2 * CLIENTS
                process.wait_until(lambda goal=goal: transactions() >= goal or any(run.done() for run in running), TIMEOUT, "the clients go on")
                start = time.monotonic()
                failure = migrate(session, statements)
                if failure and failure[1][0] == "40P01" and may_deadlock:
                    failure = migrate(session, [f"LOCK TABLE {', '.join(TABLES)}", *statements])
                assert failure is None
                durations.append((time.monotonic() - start, statements[0]))
        finally:
            stop.set()
    for run in running:
        run.result()
    errors, committed = (sum((getattr(client, field) for client in clients), Counter()) for field in ("errors", "committed"))
    seconds = [duration for duration, _ in durations]
    print(f"{name}: {sum(map(len, migrations))} statements in {len(migrations)} migrations took {statistics.median(seconds):.2f} s (median), "
          f"{statistics.quantiles(seconds, n=20)[-1]:.2f} s (p95), {max(seconds):.2f} s ({max(durations)[1]}). {committed.total()} transactions, "
          f"the longest {max(client.longest for client in clients):.2f} s. Errors: {dict(errors)}")
    definitions = ok(sessions[0], DEFINITIONS)
    for session in sessions[CLIENTS:]:
        assert ok(session, TOTALS) == [(*[str(committed["purchase"])] * 4, "0")]
        assert ok(session, DEFINITIONS) == definitions
    for session in sessions:
        session.close()
    return errors, definitions


def test_migrations_under_load(installation, make_server):
    migrations = plan_migrations(settings.size(40, 200))
    options = {"statement_timeout": f"{TIMEOUT}s"}
    server = make_server()
    server.query(f"CREATE EXTENSION IF NOT EXISTS orochi; {SCHEMA}")
    local = [[statement for statement in statements if "create_distributed_table" not in statement] for statements in migrations]
    # There, a foreign key locks its two tables one after the other, and can deadlock with the clients.
    expected_errors, expected_definitions = run_workload("one server", lambda _: server.connect(options=options), local, may_deadlock=True)

    network = distance.Network()
    with Cluster(installation, network=network) as cluster:
        with closing(cluster.start().connect()) as session:
            ok(session, SCHEMA)
            ok(session, DISTRIBUTION)
        network.set_delays(dict.fromkeys(distance.LINKS, (2.5, 2.5)))
        errors, definitions = run_workload("three nodes", lambda node: cluster.connect(node, options=options), migrations, may_deadlock=False)
    assert set(errors) <= {error for error in expected_errors if error[0] != "40P01"}
    assert definitions == expected_definitions
