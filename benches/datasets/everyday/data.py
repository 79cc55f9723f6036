"""A synthetic shop with its clickstream. DuckDB generates the rows, and PostgreSQL loads them from CSV files."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.server import Server

DATABASE = "everyday"
ENUMS = ["CREATE TYPE event_kind AS ENUM ('view', 'click', 'search', 'cart', 'checkout', 'purchase')",
         "CREATE TYPE order_status AS ENUM ('delivered', 'shipped', 'placed', 'returned', 'cancelled')"]
DOMAINS = ["CREATE DOMAIN country_code AS text CHECK (length(VALUE) = 2)", "CREATE DOMAIN quantity AS int CHECK (VALUE > 0)"]
MACROS = [
    "CREATE MACRO fraction(i, salt) AS hash(hash(i)::hugeint + salt) % 1000000007 / 1000000007",
    "CREATE MACRO uniform(i, salt, n) AS floor(fraction(i, salt) * n)::int",
    "CREATE MACRO skewed(i, salt, n) AS floor(fraction(i, salt) ** 2 * n)::int",
    "CREATE MACRO pick(i, salt, words) AS string_split(words, ' ')[1 + skewed(i, salt, len(string_split(words, ' ')))]",
    "CREATE MACRO word(i, salt) AS pick(i, salt, 'Garden kitchen Phone audio Shoes books toys Office sports Camera tools beauty Café travel Games music')",
    "CREATE MACRO country(i) AS pick(i, 1, 'US DE GB FR JP BR IN CA ES IT NL PL SE MX AU KR')",
    "CREATE MACRO moment(share, days) AS timestamp '2025-01-01' + to_milliseconds((share * days * 86400000)::bigint)",
]
#: How a column of a PostgreSQL type is exported. Unconstrained numerics get mixed scales.
EXPORTS = {"text[]": "'{{' || array_to_string({}, ',') || '}}'", "numeric": "rtrim(rtrim({}::text, '0'), '.')"}


@dataclass(frozen=True)
class Table:
    """`columns` has a line of name, PostgreSQL type and DuckDB expression over the row number `i` for each column."""

    name: str
    rows: int
    columns: str
    is_dimension: bool = False

    def fields(self) -> list[list[str]]:
        """Name, type and expression of each column."""
        return [line.split(maxsplit=2) for line in self.columns.strip().splitlines()]


def tables(events: int) -> list[Table]:
    """All tables, sized in proportion to the number of events."""
    users, orders, products = events // 40, events // 4, 2000
    return [
        Table("customers", users, """
            id int i::int
            name text word(i, 2) || ' ' || substr(md5(i::text), 1, 8)
            email text 'User' || i || '@' || word(i, 3) || '.example'
            country country_code country(i)
            plan text nullif(pick(i, 4, 'free none pro team enterprise'), 'none')
            signed_up date date '2024-01-01' + uniform(i, 5, 365)""", True),
        Table("products", products, """
            id int i::int
            name text word(i, 6) || ' model ' || i
            category text word(i, 7)
            cost numeric(10,2) (skewed(i, 8, 20000) / 100)::decimal(10,2)""", True),
        Table("price_bands", 50, "id int i::int \n low numeric(10,2) (i * 20)::decimal(10,2) \n high numeric(10,2) (i * 20 + 20)::decimal(10,2)", True),
        Table("promotions", 60, "id int i::int \n starts timestamptz moment(i / 60, 365) \n ends timestamptz moment((i + 1.5) / 60, 365)", True),
        Table("coupons", 101, "id int i::int \n code text CASE WHEN i < 100 THEN 'SAVE' || i END \n owner text word(i, 9)", True),
        Table("events", events, f"""
            id bigint i
            ts timestamptz moment((i + fraction(i, 10) / 2) / {events}, 90)
            user_id int skewed(i // 64 * 8 + i % 8, 11, {users})
            kind event_kind pick(i, 12, 'view view click search cart checkout purchase')::event_kind
            country country_code country(user_id::bigint)
            ip inet '10.' || user_id % 7 || '.' || user_id % 31 || '.' || user_id % 101
            device text pick(user_id, 13, 'iPhone Android desktop iPad TV')
            url text 'https://shop.example/' || word(i, 14) || '/' || skewed(i, 15, {products}) || '?ref=' || pick(i, 16, 'home mail ads')
            duration_ms int CASE WHEN uniform(i, 17, 20) > 0 THEN skewed(i, 18, 30000) END
            score float8 round(fraction(i, 19) * 100, 3)
            tags text[] [word(i, 20), word(i, 21), word(i, 22)][1:uniform(i, 23, 4)]"""),
        Table("orders", orders, f"""
            id bigint i
            customer_id int skewed(i, 24, {users})
            placed_at timestamptz moment((i + fraction(i, 25) / 2) / {orders}, 365)
            shipped_at timestamptz CASE WHEN uniform(i, 26, 10) > 0 THEN placed_at + to_seconds(skewed(i, 27, 600000)) END
            status order_status pick(i, 28, 'delivered shipped placed returned cancelled')::order_status
            coupon text CASE WHEN uniform(i, 29, 3) = 0 THEN 'SAVE' || skewed(i, 30, 100) END
            total numeric (skewed(i, 31, 100000) / 100)::decimal(12,2)"""),
        Table("order_items", orders * 3, f"""
            order_id bigint i // 3
            product_id int skewed(i, 32, {products})
            quantity quantity 1 + skewed(i, 33, 9)
            price numeric(10,2) (1 + skewed(i, 34, 30000) / 100)::decimal(10,2)
            discount numeric (skewed(i, 35, 13) * 0.025)::decimal(4,3)"""),
        Table("samples", events, f"""
            id1 text 'id' || uniform(i, 36, 100)
            id2 text 'id' || uniform(i, 37, 100)
            id3 text 'id' || lpad(uniform(i, 38, {events // 100})::text, 10, '0')
            id4 int uniform(i, 39, 100)
            id5 int uniform(i, 40, 100)
            id6 int uniform(i, 41, {events // 100})
            v1 int 1 + uniform(i, 42, 5)
            v2 int 1 + uniform(i, 43, 15)
            v3 float8 round(fraction(i, 44) * 100, 6)"""),
        Table("posts", orders, f"""doc jsonb to_json({{'actor': 'did:' || md5(skewed(i, 45, {users})::text), 'time_us': 1735689600000000 + i * 170003, \
            'kind': pick(i, 46, 'commit commit commit identity'), 'commit': {{'operation': pick(i, 47, 'create create delete'), \
            'collection': pick(i, 48, 'like post follow repost block'), 'record': {{'text': word(i, 49) || ' and ' || word(i, 50), \
            'langs': [pick(i, 51, 'en ja pt de')]}}}}}})"""),
    ]


def for_duckdb(chosen: list[Table], directory: Path, macros: Sequence[str] = ()) -> list[str]:
    """Statements that create the tables in DuckDB and export them. Its timestamps have no time zone, which makes them faster."""
    statements = [*ENUMS, *MACROS, *macros]
    for table in chosen:
        values = ", ".join(f"{expression} AS {name}" for name, _, expression in table.fields())
        exported = ", ".join(EXPORTS.get(kind, "{}").format(name) for name, kind, _ in table.fields())
        statements += [f"CREATE TABLE {table.name} AS SELECT {values} FROM range({table.rows}) rows(i)",
                       f"COPY (SELECT {exported} FROM {table.name}) TO '{directory / table.name}.csv' (HEADER false)"]
    return [*statements, "SET integer_division = true"]


def load(server: Server, methods: list[str], chosen: list[Table], directory: Path) -> None:
    """Creates an ICU database with a schema for each access method. Dimensions are heaps with a primary key; there are no other indexes."""
    server.query(f"CREATE DATABASE {DATABASE} TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US'")
    server.query("CREATE EXTENSION orochi", database=DATABASE)
    for method in methods:
        statements = [f"CREATE SCHEMA {method}", f"SET search_path = {method}", *ENUMS, *DOMAINS]
        for table in chosen:
            columns = ", ".join(f"{name} {kind}" for name, kind, _ in table.fields())
            statements += [f"CREATE TABLE {table.name} ({columns}" + (", PRIMARY KEY (id))" if table.is_dimension else f") USING {method}"),
                           f"COPY {table.name} FROM '{directory / table.name}.csv' (FORMAT csv)", f"VACUUM ANALYZE {table.name}"]
        server.psql(";\n".join(statements), DATABASE)
