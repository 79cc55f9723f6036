"""The tables and queries in ClickHouse's dialect."""

import re
from pathlib import Path

from benches.datasets.everyday.data import Table

TYPES = {"float8": "Float64", "timestamptz": "DateTime64(6, 'UTC')"}
#: Patterns and their replacements.
DIALECT = {
    r"message ~ ('.*')": r"match(message, \1)",
    r"\(regexp_match(\(.*\))\)\[1\]": r"nullIf(extract\1, '')",
    r", 'g'\)": ")",
    r"md5\('\w+'\)": r"lower(hex(\g<0>))",
    r"md5": "MD5",
    r"length": "lengthUTF8",
    r"\\": r"\\\\",
    r"CREATE TABLE copied( \(.*\))?": r"\g<0> ENGINE MergeTree ORDER BY ()",
}


def load(tables: list[Table], directory: Path) -> list[str]:
    """Statements that load the exported files. Like the other sides, the tables have no sort order."""
    statements = ["SET session_timezone = 'UTC', date_time_input_format = 'best_effort', joined_subquery_requires_alias = 0"]
    for table in tables:
        columns = ", ".join(f"{name} {TYPES.get(kind, kind)}" for name, kind, _ in table.fields())
        statements += [f"CREATE TABLE {table.name} ({columns}) ENGINE MergeTree ORDER BY ()",
                       f"INSERT INTO {table.name} FROM INFILE '{directory / table.name}.csv' FORMAT CSV", f"OPTIMIZE TABLE {table.name} FINAL"]
    return statements


def translate(sql: str) -> str:
    """A query of queries.sql. Aggregates of no rows are NULL, as in PostgreSQL."""
    for pattern, replacement in DIALECT.items():
        sql = re.sub(pattern, replacement, sql)
    return re.sub(r"\b(min|max|sum)\(", r"\1OrNull(", sql)
