"""Parquet round trips with DuckDB, pyarrow and Polars."""

import datetime
import decimal

import pytest

from harness import settings
from harness.parquet import assert_same, create_all_types, fails
from harness.pipelines import start, wait_for_messages
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension"), pytest.mark.slow, pytest.mark.once]


@pytest.mark.parametrize("tool", ["duckdb", "pyarrow", "polars"])
def test_every_type_returns_unchanged(db, folder, tools, tool):
    ours, theirs = folder / "ours.parquet", folder / "theirs.parquet"
    create_all_types(db, settings.size(150, 20_000))
    ok(db, "CREATE TABLE t (LIKE source)")
    for written, read in (("snappy", "brotli"), ("zstd", "lz4"), ("gzip", "zstd"), ("lz4", "snappy")):
        ok(db, f"COPY source TO '{ours}' (compression {written})")
        if tool == "duckdb":
            tools.duckdb.execute(f"COPY (FROM '{ours}') TO '{theirs}' (COMPRESSION {read}, PARQUET_VERSION {'V2' if read == 'zstd' else 'V1'})")
        elif tool == "pyarrow":
            tools.parquet.write_table(tools.parquet.read_table(ours), theirs, compression=read, data_page_version="1.0" if read == "zstd" else "2.0")
        else:
            tools.polars.read_parquet(ours).write_parquet(theirs, compression=read)
        ok(db, f"TRUNCATE t; COPY t FROM '{theirs}'")
        assert_same(db, "t")


def test_tools_see_the_same_values_and_bounds(db, folder, tools):
    """The pages of a chunk start as all NULL, use a dictionary, and then outgrow it."""
    def row(i):
        return {"id": i, "price": decimal.Decimal(i - 20_000) / 100, "note": None if i < 9000 else "é" * 20 + str(max(i, 17_000)), "odd": i % 2 == 1,
                "day": datetime.date(1969, 12, 1) + datetime.timedelta(i // 300), "at": datetime.datetime(2025, 1, 1) + datetime.timedelta(microseconds=i),
                "list": [i % 5] * (i % 3)}

    path, expected = folder / "a.parquet", list(map(row, range(45_000)))
    ok(db, f"""COPY (SELECT i AS id, ((i - 20000) / 100.0)::numeric(20, 2) AS price, CASE WHEN i >= 9000 THEN repeat('é', 20) || greatest(i, 17000) END AS note,
        i % 2 = 1 AS odd, date '1969-12-01' + i / 300 AS day, timestamp '2025-01-01' + i * interval '1 us' AS at, array_fill(i % 5, ARRAY[i % 3]) AS list
        FROM generate_series(0, 44999) i) TO '{path}'""")
    for rows in (tools.parquet.read_table(path).to_pylist(), tools.polars.read_parquet(path).to_dicts(), tools.duckdb.sql(f"FROM '{path}'").pl().to_dicts()):
        assert all(found == wanted for found, wanted in zip(rows, expected, strict=True))
    for number, name in enumerate(list(row(0))[:-1]):
        bounds, values = tools.parquet.read_metadata(path).row_group(0).column(number).statistics, [it[name] for it in expected if it[name] is not None]
        assert (bounds.min, bounds.max, bounds.null_count) == (min(values), max(values), len(expected) - len(values))


def test_declared_types_in_copy_and_pipelines(db, folder, tools):
    arrow, took = tools.arrow, datetime.timedelta(minutes=5)
    table = arrow.table({"s": arrow.array([took], arrow.duration("s")), "ns": arrow.array([-took], arrow.duration("ns")), "laps": [[took]], "city": [b"Leeds"],
                         "big": arrow.array([2**64 - 1], arrow.uint64()), "u": arrow.array([2**32 - 1], arrow.uint32()),
                         "at": [datetime.datetime(1960, 1, 2, 3)],
                         "kind": arrow.array(["a"]).dictionary_encode(), "nested": [{"n": 1, "d": took}], "nothing": [None]})
    tools.parquet.write_table(table, folder / "pyarrow.parquet", use_deprecated_int96_timestamps=True, compression="brotli")
    tools.polars.from_arrow(table).write_parquet(folder / "polars.parquet")
    ok(db, "CREATE TABLE t (s interval, ns interval, laps interval[], city text, big numeric, u bigint, at timestamp, kind text, nested jsonb, nothing date)")
    ok(db, f"COPY t FROM '{folder}' (FORMAT parquet)")
    wait_for_messages(db, start(db, "file", "t", "parquet", path=str(folder)), 2)
    expected = ("00:05:00", "-00:05:00", "{00:05:00}", "Leeds", str(2**64 - 1), str(2**32 - 1), "1960-01-02 03:00:00", "a", '{"d": "00:05:00", "n": 1}', None)
    assert ok(db, "TABLE t") == [expected] * 4
    fails(db, f"CREATE TABLE u (u interval); COPY u (u) FROM '{folder}/*.parquet'", "22P04", "no unit of time")
    for bad in ("a\0b", "some text\0", b"some text\xff"):
        tools.parquet.write_table(arrow.table({"city": [bad]}), folder / "_bad.parquet")
        fails(db, f"COPY t (city) FROM '{folder}/_bad.parquet'", "22P04", "row 1, column city")


def test_partitioned_datasets(db, folder, tools):
    path = folder / "a.parquet"
    ok(db, f"""CREATE TABLE source (id, day, place) AS VALUES (1, date '2025-01-01', 'a/b=c é+%'), (2, NULL, NULL), (3, '2025-01-01', 'NULL');
        CREATE TABLE t (LIKE source); COPY source TO '{path}'""")
    tools.duckdb.execute(f"COPY (FROM '{path}') TO '{folder}/duckdb' (FORMAT parquet, PARTITION_BY (day, place))")
    tools.parquet.write_to_dataset(tools.parquet.read_table(path), folder / "pyarrow", ["day", "place"])
    tools.polars.read_parquet(path).write_parquet(folder / "polars", partition_by=["day", "place"])
    for name in ("duckdb", "pyarrow", "polars"):
        ok(db, f"TRUNCATE t; COPY t FROM '{folder / name}' (FORMAT parquet)")
        assert_same(db, "t")
