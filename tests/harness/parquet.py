"""Helpers for tests of Parquet COPY."""

import psycopg2
import pytest

from .session import ok

#: Types with values at their limits, as text.
VALUES = {
    "bool": ["t", "f"], "int2": ["-32768", "32767"], "int4": ["-2147483648", "2147483647"], "int8": [str(-2**63), str(2**63 - 1)], "oid": ["4294967295"],
    "float4": ["NaN", "-0", "1e-45", "-Infinity", "0.1"], "float8": ["NaN", "-0", "5e-324", "Infinity", "0.1"],
    "numeric(9, 2)": ["-9999999.99", "0", "0.01"], "numeric(18, 1)": ["9" * 17 + ".9", "-1"],
    "numeric(38, 10)": ["-" + "9" * 28 + "." + "9" * 10, "1e-10", "7"],
    "numeric(3, 5)": ["0.00999"], "numeric(3, -2)": ["12300"], "numeric": ["1.50", "NaN", "1e100"],
    "date": ["4713-01-01 BC", "1969-12-31", "2025-03-04", "20000-01-01"], "time": ["00:00", "23:59:59.999999"], "timetz": ["01:02:03+05:30"],
    "timestamp": ["0001-01-01 BC", "1969-12-31 23:59:59.999999", "9999-12-31 23:59:59"], "timestamptz(3)": ["2025-03-30 01:30:00.123+00"],
    "interval": ["-1 mon +2 days -00:00:00.000001", "5 min"], "uuid": ["ffeebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
    "text": ["", "é\t\\N\n\"😀", "x" * 126, "y" * 127, "long" * 2000], "varchar(3)": ["äöü", "a "], "char(12)": ["", "é", " a", "twelve bytes"],
    "bytea": [r"\x", r"\x00ff"],
    "json": ['{"a":  1}', "null", '"7"'], "jsonb": ['{"a": [1.50]}', "null", '"null"'], "inet": ["::1/64"], "varbit": ["0101"], "int4range": ["[1,5)", "empty"],
    "int[]": ["{}", "{1,NULL,3}"], "int[][]": ["{{1,2,3},{NULL,5,6}}", "{}"], "text[]": [r'{"",NULL,"NULL","a,\"b"}'],
    "jsonb[]": [r'{"null",NULL,"[1]","\"1\""}'],
    "bytea[]": [r'{"\\x00"}'], "box[]": ["{(1,1),(0,0);(2,2),(1,1)}"], "mood": ["sad"], "positive": ["5"],
    "item": ['(1,"{a,b}",2025-01-01)', "(,,)"], "item[]": ['{"(1,{},)",NULL,"(2,\\"{x,NULL}\\",)"}', "{}"], "vector(2)": ["[0.1,-2]"],
}


def create_all_types(session, rows):
    """Creates the table source, in which each column cycles through its values and NULL."""
    ok(session, "CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
    ok(session, "CREATE TYPE item AS (n int, gone int, tags text[], day date)")
    ok(session, "ALTER TYPE item DROP ATTRIBUTE gone")
    ok(session, f"CREATE TABLE source (id int, {', '.join(f'c{number} {kind}' for number, kind in enumerate(VALUES))})")
    columns = ", ".join(f"(%s::text[])[i %% {len(values) + 1}]::{kind}" for kind, values in VALUES.items())
    ok(session, f"INSERT INTO source SELECT i, {columns} FROM generate_series(1, {rows}) i", list(VALUES.values()))


def assert_same(session, table, expected="source"):
    found, wanted = (ok(session, f"SELECT * FROM {name} ORDER BY 1") for name in (table, expected))
    assert len(found) == len(wanted)
    assert not {(a, b) for rows in zip(found, wanted, strict=True) for a, b in zip(*rows, strict=True) if a != b}


def fails(session, statement, sqlstate, pattern=None):
    with pytest.raises(psycopg2.Error, match=pattern) as raised:
        session.cursor().execute(statement)
    assert raised.value.pgcode == sqlstate, raised.value
