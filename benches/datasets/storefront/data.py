"""A multi-tenant shop with a help desk, with the B-trees that its application would have. Every value is a function of the row number."""

from dataclasses import dataclass

from psycopg2.extensions import connection

from harness.session import ok

#: `buyer` gives customers 1 to 4 each 1.2 % of the rows, 11 to 40 each 0.1 %, and 101 to 400 each 0.016 %.
#: `tenant` gives tenant 1 a sixth of the rows, and tenant 150 one in 500.
FUNCTIONS = """
    CREATE FUNCTION uniform(i bigint, salt int, n bigint) RETURNS bigint IMMUTABLE RETURN (hashint8extended(i, salt) & 2147483647) % n;
    CREATE FUNCTION skewed(i bigint, salt int, n bigint) RETURNS bigint IMMUTABLE RETURN floor(n * (uniform(i, salt, 1000000) / 1e6::float8) ^ 3)::bigint;
    CREATE FUNCTION pick(i bigint, salt int, words text[]) RETURNS text IMMUTABLE RETURN words[1 + skewed(i, salt, cardinality(words))];
    CREATE FUNCTION word(i bigint, salt int) RETURNS text IMMUTABLE
        RETURN ('{amber,birch,cedar,delta,ember,fjord,grove,heron,iris,jade,kelp,lotus,maple,north,opal,pine}'::text[])[1 + uniform(i, salt, 16)];
    CREATE FUNCTION moment(days float8) RETURNS timestamptz IMMUTABLE RETURN to_timestamp(1735689600 + round(days * 86400));
    CREATE FUNCTION tenant(i bigint) RETURNS int IMMUTABLE RETURN 1 + skewed(i, 1, 200);
    CREATE FUNCTION buyer(i bigint, salt int, n bigint) RETURNS bigint IMMUTABLE
        RETURN CASE WHEN uniform(i, salt, 1000) < 48 THEN 1 + uniform(i, -salt, 4) WHEN uniform(i, salt, 1000) < 78 THEN 11 + uniform(i, -salt, 30)
                    WHEN uniform(i, salt, 1000) < 126 THEN 101 + uniform(i, -salt, 300) ELSE 1 + uniform(i, -salt, n) END;
    CREATE FUNCTION sku(i bigint) RETURNS text IMMUTABLE RETURN 'SKU-' || lpad(i::text, 6, '0');
"""
#: Most of the rows that are added after ANALYZE belong to few customers and tenants, which had few rows before.
BUYER = "CASE WHEN i > {rows} AND i % 6 = 0 THEN 5 + i / 6 % 2 ELSE buyer(i, 2, {customers}) END"
TENANT = "CASE WHEN i > {rows} AND i % 2 = 1 THEN 160 + i / 2 % 2 ELSE tenant(customer) END"
EVENT_MONTHS = ["2025-07-01", "2025-08-01", "2025-09-01", "2025-10-01", "2025-11-01", "2025-12-01", "2026-01-01", "2027-01-01"]


@dataclass(frozen=True)
class Table:
    name: str
    #: At scale 1.
    rows: int
    #: The rows that are added after ANALYZE, as a multiple of `rows`.
    growth: float
    columns: str
    #: A select list over the row number `i` and a skewed `customer`. `{rows}` and `{TABLE}` are row counts at the time of ANALYZE.
    values: str
    #: The primary key, followed by the other B-trees.
    indexes: list[str]
    #: An assignment to a column without a B-tree.
    change: str
    is_scaled: bool = True


TABLES = [
    Table("tenants", 200, 0, "id int, slug text NOT NULL, name text, plan text, created_at timestamptz",
          "i, 'shop-' || i, word(i, 3) || ' store', pick(i, 4, '{{free,team,enterprise}}'), moment(-i)",
          ["id", "UNIQUE (slug)"], "name = name || '.'", is_scaled=False),
    Table("categories", 20_000, 0.1, "id int, parent_id int, name text, position int",
          "i, nullif(i / 3, 0), word(i, 5) || ' ' || i, uniform(i, 6, 100)",
          ["id", "(parent_id)"], "position = position + 1"),
    Table("customers", 40_000, 0.1,
          "id bigint, public_id uuid NOT NULL, tenant_id int NOT NULL, email varchar(254) NOT NULL, name text, country char(2), is_active bool, "
          "created_at timestamptz, deleted_at timestamptz",
          """i, md5('customer' || i)::uuid, CASE WHEN i > {rows} THEN 160 + i % 2 ELSE tenant(i) END, 'user' || i || '@mail.example',
             word(i, 7) || ' ' || word(i, 8), pick(i, 9, '{{US,DE,GB,FR,JP,BR,IN,CA,SE,NZ}}'), uniform(i, 10, 10) > 0, moment(365.0 * i / {rows}),
             CASE WHEN uniform(i, 11, 50) = 0 THEN moment(365) END""",
          ["id", "UNIQUE (public_id)", "UNIQUE (email)", "(lower(email))", "(tenant_id, created_at)"], "name = name || '.'"),
    Table("products", 20_000, 0.1, "sku text, tenant_id int NOT NULL, category_id int, name text, price numeric(10,2), stock int, is_listed bool",
          """sku(i), tenant(i), 1 + skewed(i, 12, {categories}), word(i, 13) || ' ' || word(i, 14) || ' ' || i, 1 + skewed(i, 15, 50000) / 100.0,
             uniform(i, 16, 200), uniform(i, 17, 5) > 0""",
          ["sku", "(tenant_id)", "(category_id)", "(name text_pattern_ops)"], "stock = stock + 1"),
    Table("orders", 250_000, 0.15,
          "id bigint, tenant_id int NOT NULL, customer_id bigint NOT NULL, status text NOT NULL, total numeric(12,2), coupon text, "
          "placed_at timestamptz NOT NULL, shipped_at timestamptz",
          f"""i, {TENANT}, customer,
              CASE WHEN i > {{rows}} AND i % 5 < 3 OR i % 5000 = 0 THEN 'on_hold' WHEN uniform(i, 18, 100) < 8 THEN 'processing'
                   WHEN uniform(i, 18, 100) < 9 THEN 'refunded' WHEN uniform(i, 18, 100) < 14 THEN 'cancelled' ELSE 'delivered' END,
              5 + skewed(i, 19, 200000) / 100.0, CASE WHEN uniform(i, 20, 20) = 0 THEN 'SAVE' || skewed(i, 21, 300) END, moment(365.0 * i / {{rows}}),
              CASE WHEN uniform(i, 18, 100) >= 14 THEN moment(365.0 * i / {{rows}} + 2) END""",
          ["id", "(customer_id)", "(tenant_id, placed_at)", "(placed_at)", "(status)", "(coupon) WHERE coupon IS NOT NULL"], "total = total + 1"),
    Table("order_lines", 400_000, 0.15, "id bigint, order_id bigint NOT NULL, sku text NOT NULL, quantity int, price numeric(10,2)",
          """i, 1 + (i - 1) * {orders} / {rows}, sku(CASE WHEN i > {rows} AND i % 10 = 0 THEN 900 + i / 10 % 2 ELSE 1 + skewed(i, 22, {products}) END),
             1 + skewed(i, 23, 9), 1 + skewed(i, 24, 50000) / 100.0""",
          ["id", "(order_id)", "(sku)"], "quantity = quantity + 1"),
    # One body in ten has 6 kB, and is stored out of line.
    Table("tickets", 20_000, 0.2,
          "id uuid, number bigint NOT NULL, tenant_id int NOT NULL, customer_id bigint NOT NULL, state text, priority smallint, subject text, body text, "
          "attributes jsonb, updated_at timestamptz",
          f"""md5('ticket' || i)::uuid, i, {TENANT}, customer,
              CASE WHEN i > {{rows}} OR i % 1000 = 0 THEN 'escalated' WHEN uniform(i, 25, 10) < 3 THEN 'open' ELSE 'closed' END, skewed(i, 26, 5),
              word(i, 27) || ' ' || word(i, 28) || ' is broken',
              CASE WHEN i % 10 = 0 THEN repeat(md5(i::text) || ' ', 180) WHEN i % 10 > 1 THEN repeat(word(i, 29) || ' ', 20) END,
              jsonb_build_object('channel', pick(i, 30, '{{{{mail,chat,phone}}}}'), 'rating', uniform(i, 31, 5)), moment(365.0 * i / {{rows}})""",
          ["id", "UNIQUE (number)", "(customer_id)", "(tenant_id, state)", "(updated_at)"], "priority = priority + 1"),
    # Ten consecutive comments form a thread.
    Table("comments", 80_000, 0.15,
          "id bigint, ticket_id uuid NOT NULL, parent_id bigint, author_id bigint NOT NULL, is_internal bool, body text, posted_at timestamptz",
          """i, md5('ticket' || 1 + uniform(i / 10, 32, CASE WHEN i / 10 % 20 = 0 THEN 10 ELSE {tickets} END))::uuid, CASE WHEN i % 10 > 0 THEN i - 1 END,
             customer, uniform(i, 33, 8) = 0, repeat(word(i, 34) || ' ', 8) || i, moment(365.0 * i / {rows})""",
          ["id", "(ticket_id)", "(parent_id)", "(author_id)"], "is_internal = NOT is_internal"),
    Table("sessions", 50_000, 0.2, "token text, customer_id bigint NOT NULL, address inet, requests int, expires_at timestamptz",
          "md5('session' || i), customer, inet '10.0.0.0' + uniform(i, 35, 60000), skewed(i, 36, 500), moment(335 + 30.0 * i / {rows})",
          ["token", "(customer_id)", "(expires_at)"], "requests = requests + 1"),
    # A queue that is almost empty at the time of ANALYZE.
    Table("jobs", 2_000, 15, "id bigint, queue text, state text, order_id bigint, attempts int, run_at timestamptz",
          """i, pick(i, 37, '{{mail,export,billing}}'), CASE WHEN i > {rows} OR i % 100 = 0 THEN 'ready' ELSE 'done' END, 1 + uniform(i, 38, {orders}),
             skewed(i, 39, 5), moment(364 + 1.0 * i / {rows})""",
          ["id", "(state, run_at)", "(order_id)"], "attempts = attempts + 1"),
    # The last partition is empty at the time of ANALYZE.
    Table("events", 180_000, 0.15, "id bigint, tenant_id int NOT NULL, customer_id bigint NOT NULL, kind text, path text, happened_at timestamptz",
          f"""i, {TENANT}, customer, CASE WHEN i > {{rows}} AND i % 3 = 0 THEN 'error' ELSE pick(i, 40, '{{{{view,search,cart,login,checkout}}}}') END,
              '/' || word(i, 41) || '/' || skewed(i, 42, 5000), moment(181 + 184.0 * (i - 1) / {{rows}})""",
          ["id, happened_at", "(customer_id, happened_at)", "(tenant_id, happened_at)"], "path = path || '/'"),
]
FOREIGN_KEYS = [
    ("customers", "tenant_id", "tenants"), ("products", "category_id", "categories"), ("orders", "tenant_id", "tenants"),
    ("orders", "customer_id", "customers"), ("order_lines", "order_id", "orders"), ("order_lines", "sku", "products"),
    ("tickets", "customer_id", "customers"), ("comments", "ticket_id", "tickets"), ("comments", "author_id", "customers"),
    ("sessions", "customer_id", "customers"),
]
#: These make values rare that the statistics know as common.
SHRINKING = [
    "UPDATE orders SET status = 'delivered' WHERE status = 'processing' AND id % 1000 > 0",
    "UPDATE orders SET customer_id = 1000 + id % 500 WHERE customer_id IN (3, 4) AND id % 500 > 0",
    "UPDATE tickets SET state = 'closed' WHERE state = 'open' AND number % 500 > 1",
    "DELETE FROM events WHERE (customer_id IN (3, 4) OR tenant_id IN (2, 3)) AND id % 500 > 0",
    "DELETE FROM sessions WHERE expires_at < '2025-12-12'",
    "DELETE FROM jobs WHERE state = 'done' AND id % 100 > 1",
]


def row_counts(scale: float) -> dict[str, int]:
    return {table.name: int(table.rows * scale) if table.is_scaled else table.rows for table in TABLES}


def insert(table: Table, counts: dict[str, int], first: int, last: int) -> str:
    # OFFSET keeps `customer` from being computed for each of its uses.
    select = f"SELECT {table.values} FROM (SELECT i, {BUYER} AS customer FROM generate_series({first}::bigint, {last}) i OFFSET 0) numbers"
    return f"INSERT INTO {table.name} " + select.format(rows=counts[table.name], **counts)


def create(session: connection, table: Table) -> None:
    if table.name != "events":
        ok(session, f"CREATE TABLE {table.name} ({table.columns})")
        return
    ok(session, f"CREATE TABLE events ({table.columns}) PARTITION BY RANGE (happened_at)")
    for number, (start, end) in enumerate(zip(EVENT_MONTHS, EVENT_MONTHS[1:], strict=False)):
        ok(session, f"CREATE TABLE events_{number} PARTITION OF events FOR VALUES FROM ('{start}') TO ('{end}')")


def load(session: connection, scale: float) -> None:
    """Creates, fills and analyzes all tables."""
    counts = row_counts(scale)
    ok(session, FUNCTIONS)
    for table in TABLES:
        create(session, table)
        if table.name == "tickets":
            ok(session, "ALTER TABLE tickets ALTER body SET STORAGE external")
        ok(session, insert(table, counts, 1, counts[table.name]))
        ok(session, f"ALTER TABLE {table.name} ADD PRIMARY KEY ({table.indexes[0]})")
        for index in table.indexes[1:]:
            ok(session, f"ALTER TABLE {table.name} ADD {index}" if index.startswith("UNIQUE") else f"CREATE INDEX ON {table.name} {index}")
        ok(session, f"VACUUM (FREEZE, ANALYZE) {table.name}")
    # The planner uses foreign keys without their validation.
    for name, column, referenced in FOREIGN_KEYS:
        ok(session, f"ALTER TABLE {name} ADD FOREIGN KEY ({column}) REFERENCES {referenced} NOT VALID")


def index(session: connection) -> None:
    """Creates the proposed columnstore indexes. That of the tickets has all columns, so that one includes documents and TOASTed values."""
    for table in TABLES:
        if table.name == "tickets":
            columns = ", ".join(column.split()[0] for column in table.columns.split(", "))
            ok(session, f"CREATE INDEX ON tickets USING columnstore ({columns})")
        else:
            ok(session, "SELECT orochi.create_columnstore_index(%s)", (table.name,))


def change_rows(session: connection, percent: int) -> None:
    """Updates the same scattered rows in every database."""
    for table in TABLES:
        key = table.indexes[0].split(",")[0]
        ok(session, f"UPDATE {table.name} SET {table.change} WHERE uniform(hashtext({key}::text), 43, 100) < {percent}")


def shift_distributions(session: connection, scale: float) -> None:
    """Makes common values rare, and adds rows with values that were rare or absent."""
    counts = row_counts(scale)
    # Skips the checks of foreign keys.
    ok(session, "SET session_replication_role = replica")
    for statement in SHRINKING:
        ok(session, statement)
    for table in TABLES:
        rows = counts[table.name]
        ok(session, insert(table, counts, rows + 1, rows + int(rows * table.growth)))
    ok(session, "RESET session_replication_role")
