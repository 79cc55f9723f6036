"""Parquet and Avro files written by other programs, and SQL that computes the same rows.

`python3 -m harness.typed_files` in tests/ rewrites files/formats. Only that needs duckdb, pandas, pyarrow and fastavro.
"""

import datetime
import decimal
import uuid
from pathlib import Path

FOLDER = Path(__file__).parents[1] / "files" / "formats"
ROWS = 40
LONG_ROWS = 60_000

#: For row i, each column's expression in PostgreSQL, and in DuckDB where that differs.
DUCKDB = {
    "flag": ["i % 2 = 0"],
    "small": ["(i - 20)::smallint"],
    "wide": ["(2147483647 - i * i) * (i % 3 - 1)"],
    "big": ["9223372036854775807 - i"],
    "u32": ["4294967295 - i", "(4294967295 - i)::uinteger"],
    "u64": ["18446744073709551615 - i", "(18446744073709551615 - i)::ubigint"],
    "f4": ["(i::float8 / 7)::real"],
    "f8": ["CASE i WHEN 1 THEN 'NaN'::float8 WHEN 2 THEN '-Infinity'::float8 ELSE i::float8 / 3 END"],
    "d4": ["((i - 20) * 0.01)::numeric(4, 2)"],
    "d18": ["(i * -1234567.001)::numeric(18, 3)"],
    "d38": ["((i - 20) || '12345678901234567890123456.0123456789')::numeric(38, 10)"],
    "note": ["repeat('ä\"\\𝄞' || chr(10), i % 3)"],
    "bin": ["'\\x00ff'::bytea", "'\\x00\\xff'::blob"],
    "day": ["CASE i WHEN 1 THEN 'infinity'::date ELSE '2000-02-29'::date + (i - 30) * 36524 END"],
    "clock": ["'23:59:59.000001'::time"],
    "naive": ["CASE i WHEN 1 THEN '-infinity'::timestamp ELSE '1969-12-31 23:59:59.999999'::timestamp + (i - 30) * interval '30000 days' END"],
    "aware": ["'2024-03-10 02:30:00.123456+05'::timestamptz"],
    "nanos": ["'1960-01-02 03:04:05.678901'::timestamp", "'1960-01-02 03:04:05.678901'::timestamp_ns"],
    "span": ["i * interval '1 month 2 days 3.004 seconds'"],
    "guid": ["'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'::uuid"],
    "list": ["CASE WHEN i % 3 = 0 THEN ARRAY[]::int[] ELSE ARRAY[i, NULL, 3] END"],
    "matrix": ["ARRAY[ARRAY['a', NULL], ARRAY['NULL', '{,']]"],
    "doc": ["""'{"a": [1.50]}'::jsonb""", """'{"a": [1.50]}'::json"""],
    "nested": ["""'{"a": [{"x": 1, "y": []}, null, {"x": null, "y": [2, 3]}], "m": {"1": "b", "2": null}}'::jsonb""",
               "{a: [{x: 1, y: []}, NULL, {x: NULL, y: [2, 3]}], m: MAP {1: 'b', 2: NULL}}"],
}

_START = datetime.datetime(1969, 12, 31, 23, 59, 59, 999999)
#: Each column's expression in PostgreSQL, its value in Python, and its Avro type.
PYTHON = {
    "flag": ("i % 2 = 0", lambda i: i % 2 == 0, "boolean"),
    "whole": ("i * 1000", lambda i: i * 1000, "long"),
    "ratio": ("i::float8 / 3", lambda i: i / 3, "double"),
    "note": ("'ä\"' || i % 3", lambda i: f'ä"{i % 3}', "string"),
    "bin": ("'\\x00ff'::bytea", lambda _: b"\0\xff", "bytes"),
    "price": ("(i - 20) * 0.25", lambda i: (i - 20) * decimal.Decimal("0.25"), {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}),
    "day": ("'1969-12-31'::date + i", lambda i: _START.date() + datetime.timedelta(i), {"type": "int", "logicalType": "date"}),
    "clock": (f"'{_START.time()}'::time", lambda _: _START.time(), {"type": "long", "logicalType": "time-micros"}),
    "naive": (f"'{_START}'::timestamp", lambda _: _START, {"type": "long", "logicalType": "local-timestamp-micros"}),
    "aware": (f"'{_START}Z'::timestamptz", lambda _: _START.replace(tzinfo=datetime.UTC), {"type": "long", "logicalType": "timestamp-micros"}),
    "guid": ("lpad(to_hex(i), 32, '0')::uuid", lambda i: str(uuid.UUID(int=i)), {"type": "string", "logicalType": "uuid"}),
    "list": ("ARRAY[i, 2]", lambda i: [i, 2], {"type": "array", "items": "int"}),
    "doc": ("jsonb_build_object('a', i)", lambda i: {"a": i}, {"type": "map", "values": "int"}),
}
PANDAS = {**PYTHON, "span": ("(i - 20) * interval '100:00:00.000001'", lambda i: (i - 20) * datetime.timedelta(hours=100, microseconds=1))}


def query(columns, dialect=0):
    """Every fifth row is NULL in all columns."""
    values = ", ".join(f'CASE WHEN i % 5 > 0 THEN {forms[dialect]} END AS "{name}"' for name, forms in columns.items())
    return f"SELECT i AS id, {values} FROM (SELECT n::int AS i FROM generate_series(1, {ROWS}) s (n)) s"


def _records(columns):
    return [{"id": i, **{name: forms[1](i) if i % 5 else None for name, forms in columns.items()}} for i in range(1, ROWS + 1)]


def generate():
    import duckdb
    import fastavro
    import pandas

    for name, options in (("snappy", ""), ("v2", "(COMPRESSION zstd, PARQUET_VERSION v2)"), ("plain", "(COMPRESSION uncompressed, PARQUET_VERSION v2)")):
        duckdb.sql(f"COPY ({query(DUCKDB, -1)}) TO '{FOLDER}/duckdb-{name}.parquet' {options}")
    duckdb.sql(f"""COPY (SELECT i::int AS id, [i * 2, i * 2 + 1] AS list FROM range({LONG_ROWS}) s (i)) TO '{FOLDER}/long.parquet'
                   (COMPRESSION zstd, PARQUET_VERSION v2, ROW_GROUP_SIZE 20000)""")
    duckdb.sql(f"COPY (SELECT i AS id FROM range(100) s (i)) TO '{FOLDER}/ids.csv.zst'")
    duckdb.sql(f"COPY (SELECT 1 AS id, {'{a: ' * 70}1{'}' * 70} AS deep) TO '{FOLDER}/deep.parquet'")
    frame = pandas.DataFrame(_records(PANDAS)).astype({"note": "category", "naive": "datetime64[ns]", "span": "timedelta64[ns]"})
    frame.to_parquet(FOLDER / "pandas-snappy.parquet", data_page_size=1, write_batch_size=16)
    frame.to_parquet(FOLDER / "pandas-int96.parquet", compression="gzip", use_deprecated_int96_timestamps=True, row_group_size=25)
    frame.to_parquet(FOLDER / "pandas-v2.parquet", compression="lz4", data_page_version="2.0", use_dictionary=False,
                     column_encoding={"guid": "DELTA_BYTE_ARRAY", "bin": "DELTA_LENGTH_BYTE_ARRAY"})
    fields = [{"name": "id", "type": "int"}, *({"name": name, "type": ["null", forms[2]]} for name, forms in PYTHON.items())]
    for codec in ("null", "deflate"):
        with open(FOLDER / f"fastavro-{codec}.avro", "wb") as file:
            fastavro.writer(file, {"type": "record", "name": "row", "fields": fields}, _records(PYTHON), codec, 1000, sync_marker=b"0123456789abcdef")


if __name__ == "__main__":
    generate()
