"""An order entry workload in the shape of TPC-C, as pgbench scripts and as procedures. Each transaction stays in warehouse `w`."""

import re
from dataclasses import dataclass

DISTRICTS, CUSTOMERS, ITEMS, LINES = 10, 300, 10_000, 10

SCHEMA = """
    CREATE TABLE item (i int PRIMARY KEY, name text, price numeric(5, 2));
    CREATE TABLE warehouse (w int PRIMARY KEY, name text, tax numeric(4, 4), ytd numeric(14, 2));
    CREATE TABLE district (w int, d int, name text, tax numeric(4, 4), ytd numeric(14, 2), next_o int, PRIMARY KEY (w, d));
    CREATE TABLE customer (w int, d int, c int, last text, discount numeric(4, 4), balance numeric(12, 2), payments int, data text, PRIMARY KEY (w, d, c));
    CREATE TABLE history (w int, d int, c int, paid timestamptz, amount numeric(6, 2));
    CREATE TABLE orders (w int, d int, o int, c int, entered timestamptz, carrier int, lines int, PRIMARY KEY (w, d, o));
    CREATE TABLE new_order (w int, d int, o int, PRIMARY KEY (w, d, o));
    CREATE TABLE order_line (w int, d int, o int, n int, i int, delivered timestamptz, quantity int, amount numeric(6, 2), info text, PRIMARY KEY (w, d, o, n));
    CREATE TABLE stock (w int, i int, quantity int, ytd int, info text, PRIMARY KEY (w, i));
    CREATE INDEX ON orders (w, d, c, o);
    CREATE TABLE notes (w int, id int, views int, PRIMARY KEY (w, id));
    CREATE TABLE visits (w int, number bigserial, note int, seconds int, PRIMARY KEY (w, number));
    CREATE ROLE tenant LOGIN; GRANT ALL ON notes TO tenant;
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON notes USING (w = current_setting('app.tenant')::int)"""
SHARDED = ("warehouse", "district", "customer", "history", "orders", "new_order", "order_line", "stock", "notes", "visits")
ROWS = f"""
    INSERT INTO item SELECT i, md5(i::text), 1 + mod(i, 99) FROM generate_series(1, {ITEMS}) i;
    INSERT INTO warehouse SELECT w, 'warehouse', 0.1, 0 FROM unnest(%s) w;
    INSERT INTO district SELECT w, d, 'district', 0.1, 0, {CUSTOMERS + 1} FROM warehouse, generate_series(1, {DISTRICTS}) d;
    INSERT INTO customer SELECT w, d, c, 'name' || c, 0.1, 0, 0, repeat(md5(c::text), 10) FROM district, generate_series(1, {CUSTOMERS}) c;
    INSERT INTO orders SELECT w, d, c, c, now(), NULL, {LINES} FROM customer;
    INSERT INTO new_order SELECT w, d, o FROM orders;
    INSERT INTO order_line SELECT w, d, o, n, 1 + mod(o * n * d, {ITEMS}), NULL, 5, 10, 'info' FROM orders, generate_series(1, {LINES}) n;
    INSERT INTO stock SELECT w, i, 10 + mod(i, 90), 0, md5(i::text) FROM warehouse, item;
    INSERT INTO notes SELECT w, id, 0 FROM warehouse, generate_series(1, 1000) id"""
FOREIGN_KEYS = """
    ALTER TABLE district ADD FOREIGN KEY (w) REFERENCES warehouse;
    ALTER TABLE customer ADD FOREIGN KEY (w, d) REFERENCES district;
    ALTER TABLE history ADD FOREIGN KEY (w, d, c) REFERENCES customer;
    ALTER TABLE orders ADD FOREIGN KEY (w, d, c) REFERENCES customer;
    ALTER TABLE new_order ADD FOREIGN KEY (w, d, o) REFERENCES orders;
    ALTER TABLE order_line ADD FOREIGN KEY (w, d, o) REFERENCES orders, ADD FOREIGN KEY (w, i) REFERENCES stock;
    ALTER TABLE stock ADD FOREIGN KEY (w) REFERENCES warehouse, ADD FOREIGN KEY (i) REFERENCES item"""
#: The two queries of each pair must have the same rows.
CONSISTENCY = (
    ("SELECT w, ytd FROM warehouse", "SELECT w, sum(ytd) FROM district GROUP BY w"),
    ("SELECT w, d, next_o - 1 FROM district", "SELECT w, d, max(o) FROM orders GROUP BY w, d"),
    ("SELECT w, d, max(o) - min(o) + 1 FROM new_order GROUP BY w, d", "SELECT w, d, count(*) FROM new_order GROUP BY w, d"),
    ("SELECT w, d, sum(lines) FROM orders GROUP BY w, d", "SELECT w, d, count(*) FROM order_line GROUP BY w, d"),
    ("SELECT w, d, o FROM orders WHERE carrier IS NULL", "SELECT w, d, o FROM new_order"),
    ("SELECT w, d, ytd FROM district WHERE ytd > 0", "SELECT w, d, sum(amount) FROM history GROUP BY w, d"),
    ("SELECT sum(balance) + (SELECT sum(ytd) FROM warehouse) FROM customer", "SELECT sum(amount * (delivered IS NOT NULL)::int) FROM order_line"),
)

_VARIABLE = re.compile(r"(?<!:):(\w+)")
_RESULT = re.compile(r" AS (got_\w+)")


@dataclass
class Transaction:
    name: str
    weight: int
    #: The largest value of each random input.
    inputs: dict[str, int]
    #: A column `AS got_x` becomes the variable `:got_x`.
    statements: list[str]

    def draw(self) -> str:
        return "".join(f"\\set {name} random(1, {largest})\n" for name, largest in self.inputs.items())

    def script(self) -> str:
        statements = ["BEGIN", *self.statements, "COMMIT"] if len(self.statements) > 1 else self.statements
        lines = [sql + (" \\gset" if _RESULT.search(sql) else ";") for sql in statements]
        return self.draw() + "\n".join(lines)

    def call(self) -> str:
        return f"{self.draw()}CALL do_{self.name}(:w, :{', :'.join(self.inputs)})"

    def procedure(self) -> str:
        def step(sql: str) -> str:
            results = ", ".join(f":{name}" for name in _RESULT.findall(sql))
            return _VARIABLE.sub(r"v_\1", f"{sql} INTO {results};" if results else re.sub("^SELECT", "PERFORM", sql) + ";")

        arguments = ", ".join(f"v_{name} int" for name in ("w", *self.inputs))
        return f"""CREATE PROCEDURE do_{self.name}({arguments}) LANGUAGE plpgsql AS $$
            DECLARE v_got_o int; v_got_c int; v_got_amount numeric; BEGIN {" ".join(map(step, self.statements))} END $$"""


_CUSTOMER = {"d": DISTRICTS, "c": CUSTOMERS}
MIX = (
    Transaction("new_order", 45, _CUSTOMER | {f"i{n}": ITEMS for n in range(LINES)}, [
        "SELECT discount, last, tax FROM customer JOIN warehouse USING (w) WHERE w = :w AND d = :d AND c = :c",
        "UPDATE district SET next_o = next_o + 1 WHERE w = :w AND d = :d RETURNING next_o - 1 AS got_o",
        f"INSERT INTO orders VALUES (:w, :d, :got_o, :c, now(), NULL, {LINES})",
        "INSERT INTO new_order VALUES (:w, :d, :got_o)",
        *(sql for n in range(LINES) for sql in (
            f"SELECT price * 5 AS got_amount FROM item WHERE i = :i{n}",
            f"UPDATE stock SET quantity = quantity + CASE WHEN quantity >= 15 THEN -5 ELSE 86 END, ytd = ytd + 5 WHERE w = :w AND i = :i{n}",
            f"INSERT INTO order_line VALUES (:w, :d, :got_o, {n + 1}, :i{n}, NULL, 5, :got_amount, 'info')"))]),
    Transaction("payment", 43, _CUSTOMER | {"amount": 5000}, [
        "UPDATE warehouse SET ytd = ytd + :amount WHERE w = :w",
        "UPDATE district SET ytd = ytd + :amount WHERE w = :w AND d = :d",
        "SELECT last, balance FROM customer WHERE w = :w AND d = :d AND c = :c FOR UPDATE",
        "UPDATE customer SET balance = balance - :amount, payments = payments + 1 WHERE w = :w AND d = :d AND c = :c",
        "INSERT INTO history VALUES (:w, :d, :c, now(), :amount)"]),
    Transaction("order_status", 4, _CUSTOMER, [
        "SELECT last, balance FROM customer WHERE w = :w AND d = :d AND c = :c",
        "SELECT o AS got_o FROM orders WHERE w = :w AND d = :d AND c = :c ORDER BY o DESC LIMIT 1",
        "SELECT i, quantity, amount, delivered FROM order_line WHERE w = :w AND d = :d AND o = :got_o"]),
    Transaction("delivery", 4, {"carrier": 10}, [sql for d in range(1, DISTRICTS + 1) for sql in (
        f"SELECT o AS got_o FROM new_order WHERE w = :w AND d = {d} ORDER BY o LIMIT 1",
        f"DELETE FROM new_order WHERE w = :w AND d = {d} AND o = :got_o",
        f"UPDATE orders SET carrier = :carrier WHERE w = :w AND d = {d} AND o = :got_o RETURNING c AS got_c",
        f"UPDATE order_line SET delivered = now() WHERE w = :w AND d = {d} AND o = :got_o",
        f"SELECT sum(amount) AS got_amount FROM order_line WHERE w = :w AND d = {d} AND o = :got_o",
        f"UPDATE customer SET balance = balance + :got_amount WHERE w = :w AND d = {d} AND c = :got_c")]),
    Transaction("stock_level", 4, {"d": DISTRICTS}, [
        "SELECT next_o AS got_o FROM district WHERE w = :w AND d = :d",
        "SELECT count(DISTINCT i) FROM order_line JOIN stock s USING (w, i) WHERE w = :w AND d = :d AND o < :got_o AND o >= :got_o - 20 AND s.quantity < 15"]),
)
BY_POLICY = Transaction("policy", 1, {"id": 1000}, [
    "SELECT set_config('app.tenant', :w::text, true)",
    "SELECT views FROM notes WHERE id = :id",
    "UPDATE notes SET views = views + 1 WHERE id = :id"])
_VIEW = "UPDATE notes SET views = views + 1 WHERE w = :w AND id = :id"
_VISIT = {"id": 1000, "seconds": 100_000}
#: The same writes as one statement, and as a transaction.
WRITABLE_CTE = Transaction("cte", 1, _VISIT, [f"WITH n AS ({_VIEW} RETURNING w, id) INSERT INTO visits (w, note, seconds) SELECT w, id, :seconds FROM n"])
CTE_PARTS = Transaction("parts", 1, _VISIT, [_VIEW, "INSERT INTO visits (w, note, seconds) VALUES (:w, :id, :seconds)"])
