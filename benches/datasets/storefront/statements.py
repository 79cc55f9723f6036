"""Reads queries.sql, and binds its `:name` placeholders as literals or as parameters."""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from benches.datasets.storefront import data
from benches.queries.bench_everyday import queries

PLACEHOLDER = re.compile(r"(?<![:\w]):([a-z_]+)")
#: Each parameter has this many values, and a statement runs with all of them.
BINDINGS = 2
#: A statement with one of these placeholders is measured separately for each class of its values, such as `customer_small`.
CLASSES = {
    "customer": ["small", "medium", "large", "grown", "shrunk"],
    "tenant": ["small", "large", "grown"],
    "status": ["common", "grown", "shrunk"],
    "sku": ["small", "large", "grown"],
}


@dataclass(frozen=True)
class Parameter:
    type: str
    #: For each binding, one value or the members of an IN list.
    values: Sequence[Sequence[object]]

    def literals(self, binding: int) -> list[str]:
        return [f"'{value}'::{self.type}" for value in self.values[binding]]


@dataclass(frozen=True)
class Statement:
    name: str
    sql: str
    parameters: dict[str, Parameter]

    @property
    def is_write(self) -> bool:
        return self.name.startswith("write/")

    @property
    def is_ordered(self) -> bool:
        """Whether the outermost query has an ORDER BY. In queries.sql, that always determines the order of all rows."""
        outermost = self.sql
        while "(" in outermost:
            outermost = re.sub(r"\([^()]*\)", "", outermost)
        return "ORDER BY" in outermost

    def bindings(self) -> range:
        return range(BINDINGS if self.parameters else 1)

    def with_literals(self, binding: int) -> str:
        return PLACEHOLDER.sub(lambda match: ", ".join(self.parameters[match[1]].literals(binding)), self.sql)

    def prepare(self) -> str:
        types: list[str] = []
        symbols = {}
        for name, parameter in self.parameters.items():
            count = len(parameter.values[0])
            symbols[name] = ", ".join(f"${len(types) + 1 + number}" for number in range(count))
            types += [parameter.type] * count
        return f"PREPARE measured{parenthesized(types)} AS {PLACEHOLDER.sub(lambda match: symbols[match[1]], self.sql)}"

    def execute(self, binding: int) -> str:
        return "EXECUTE measured" + parenthesized([literal for parameter in self.parameters.values() for literal in parameter.literals(binding)])


def parenthesized(items: list[str]) -> str:
    return f" ({', '.join(items)})" if items else ""


def scalar(type_name: str, *values: object) -> Parameter:
    return Parameter(type_name, [[value] for value in values])


def array(members: Parameter) -> Parameter:
    return scalar(f"{members.type}[]", *("{" + ",".join(map(str, values)) + "}" for values in members.values))


def md5(prefix: str, number: int) -> str:
    return hashlib.md5(f"{prefix}{number}".encode()).hexdigest()


def parameters(scale: float) -> dict[str, Parameter]:
    """`grown` values become common after ANALYZE, and `shrunk` ones rare."""
    counts = data.row_counts(scale)

    def middle(table: str) -> list[int]:
        return [counts[table] // 2 + 7, counts[table] // 3 + 9]

    def scattered(table: str, count: int) -> list[list[int]]:
        return [[1 + (start + number * 7919) % counts[table] for number in range(count)] for start in middle(table)]

    lists = {
        "order_ids": Parameter("bigint", scattered("orders", 20)),
        "many_order_ids": Parameter("bigint", scattered("orders", 500)),
        "customer_ids": Parameter("bigint", scattered("customers", 25)),
        "many_customer_ids": Parameter("bigint", scattered("customers", 200)),
        "ticket_ids": Parameter("uuid", [[md5("ticket", number) for number in numbers] for numbers in scattered("tickets", 30)]),
        "skus": Parameter("text", [[f"SKU-{number:06}" for number in numbers] for numbers in scattered("products", 30)]),
    }
    return lists | {f"{name}_array": array(members) for name, members in lists.items()} | {
        "customer_small": scalar("bigint", *middle("customers")),
        "customer_regular": scalar("bigint", 150, 250),
        "customer_medium": scalar("bigint", 15, 25),
        "customer_large": scalar("bigint", 1, 2),
        "customer_shrunk": scalar("bigint", 3, 4),
        "customer_grown": scalar("bigint", 5, 6),
        "tenant_small": scalar("int", 150, 151),
        "tenant_medium": scalar("int", 10, 11),
        "tenant_large": scalar("int", 1, 2),
        "tenant_shrunk": scalar("int", 2, 3),
        "tenant_grown": scalar("int", 160, 161),
        "status_common": scalar("text", "cancelled", "refunded"),
        "status_grown": scalar("text", "on_hold", "on_hold"),
        "status_shrunk": scalar("text", "processing", "processing"),
        "state_grown": scalar("text", "escalated", "escalated"),
        "state_shrunk": scalar("text", "open", "open"),
        "sku_small": scalar("text", *(f"SKU-{number:06}" for number in middle("products"))),
        "sku_large": scalar("text", "SKU-000003", "SKU-000004"),
        "sku_grown": scalar("text", "SKU-000900", "SKU-000901"),
        "order": scalar("bigint", *middle("orders")),
        "public_id": scalar("uuid", *(md5("customer", number) for number in middle("customers"))),
        "email": scalar("text", *(f"user{number}@mail.example" for number in middle("customers"))),
        "token": scalar("text", *(md5("session", number) for number in middle("sessions"))),
        "ticket": scalar("uuid", *(md5("ticket", number // 10 * 10) for number in middle("tickets"))),
        "busy_ticket": scalar("uuid", md5("ticket", 1), md5("ticket", 2)),
        "number": scalar("bigint", *middle("tickets")),
        "comment": scalar("bigint", *(number // 10 * 10 + 9 for number in middle("comments"))),
        "leaf": scalar("int", *middle("categories")),
        "category": scalar("int", 20, 21),
        "slug": scalar("text", "shop-150", "shop-151"),
        "coupon": scalar("text", "SAVE20", "SAVE21"),
        "prefix": scalar("text", "amber birch%", "pine opal%"),
        "day": scalar("timestamptz", "2025-09-10", "2025-11-20"),
        "recently": scalar("timestamptz", "2025-12-30", "2025-12-31"),
        "limit": scalar("bigint", 20, 25),
        "offset": scalar("bigint", 200, 400),
    }


def generated() -> dict[str, str]:
    """Statements with 80 subqueries, as a dashboard's counters or a list of permissions produce."""
    counters = [f"(SELECT count(*) FROM orders WHERE customer_id = c.id AND total > {5 * number})" for number in range(80)]
    flags = [f"EXISTS (SELECT FROM order_lines WHERE order_id = o.id AND quantity > {number % 8} AND price > {number})" for number in range(80)]
    return {
        "subquery/80-counters": f"SELECT c.id, {', '.join(counters)} FROM customers c WHERE c.id = :customer_small",
        "subquery/80-flags": f"SELECT o.id, {', '.join(flags)} FROM orders o WHERE o.customer_id = :customer_small",
    }


def texts() -> dict[str, str]:
    return {query.name: query.sql.removesuffix(";") for query in queries(Path(__file__).parent)} | generated()


def statements(scale: float) -> list[Statement]:
    """All statements, once for each class of values. Writes come last, because they reduce the coverage."""
    known = parameters(scale)
    found = []
    for name, sql in texts().items():
        variants = {name: sql}
        for placeholder in CLASSES.keys() & PLACEHOLDER.findall(sql):
            variants = {f"{name}:{size}": re.sub(rf":{placeholder}\b", f":{placeholder}_{size}", sql) for size in CLASSES[placeholder]}
        found += [Statement(title, text, {used: known[used] for used in PLACEHOLDER.findall(text)}) for title, text in variants.items()]
    return sorted(found, key=lambda statement: statement.is_write)
