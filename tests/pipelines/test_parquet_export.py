"""How an export chooses its codec, the type of a numeric, and the dimensions of an array."""

from decimal import Decimal

import pytest

from harness import settings
from harness.parquet import assert_same, fails
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension")


def export_late_arrays(db, path):
    """The first elements come after several row groups, and those of the inner array later still."""
    ok(db, f"""CREATE TYPE board AS (n int, cells int[]); CREATE TABLE source (id int, more int[], fewer int[][][], nested board[], never int[][]);
        INSERT INTO source SELECT i, CASE WHEN i > 150 THEN ARRAY[[[i, NULL]], [[3, 4]]] WHEN i % 3 = 0 THEN '{{}}' END, CASE WHEN i > 250 THEN ARRAY[i, 2] END,
            CASE WHEN i > 120 THEN array_fill((i, CASE WHEN i > 320 THEN ARRAY[[1, 2], [i, 4]] END)::board, '{{2,2}}') END FROM generate_series(1, 400) i;
        COPY source TO '{path}' (row_group_size 100)""")


def test_dimensions_come_from_values(db, folder):
    export_late_arrays(db, path := folder / "a.parquet")
    ok(db, f"CREATE TABLE t (LIKE source); COPY t FROM '{path}'")
    assert_same(db, "t")
    fails(db, f"COPY (VALUES (ARRAY[1]), (ARRAY[[1]])) TO '{path}'", "2202E", "row 2")


@pytest.mark.slow
def test_tools_read_late_dimensions(db, folder, tools):
    export_late_arrays(db, path := folder / "a.parquet")
    rows = tools.parquet.read_table(path).to_pylist()
    assert rows == tools.polars.read_parquet(path).to_dicts() == tools.duckdb.sql(f"FROM '{path}'").pl().to_dicts()
    assert [row["more"] for row in rows[148:151]] == [None, [], [[[151, None]], [[3, 4]]]]
    assert rows[-1]["nested"] == [[{"n": 400, "cells": [[1, 2], [400, 4]]}] * 2] * 2


@pytest.mark.slow
def test_numerics_without_a_precision(db, folder, tools):
    path = folder / "a.parquet"
    ok(db, "CREATE TABLE t AS SELECT generate_series(1, 10::bigint) AS i; CREATE VIEW v AS SELECT coalesce(sum(i), 0) AS n FROM t GROUP BY i")
    for query, options, largest, notices in [
        ("SELECT sum(i) n FROM t GROUP BY i", "", Decimal(10), 0), ("WITH c AS (TABLE v) SELECT sum(n) OVER () n FROM (TABLE c) s", "", Decimal(55), 0),
        ("TABLE v UNION ALL SELECT 0.5", "", "9", 1), ("TABLE v", "(numeric_as string)", "9", 0), ("SELECT interval '1 day' n", "", "1 day", 1),
        ("SELECT avg(i) n FROM t", "(numeric_as decimal)", Decimal("5.5"), 0), ("SELECT 1 / 3.0 n", "(numeric_as double)", 1 / 3, 0),
        ("SELECT 1 - 1e38 n", "(numeric_scale 0)", Decimal(1 - 10**38), 0),
    ]:
        outcome = perform(db, f"COPY ({query}) TO '{path}' {options}")
        assert not outcome.error and str(outcome.notices).count('"n" is exported as a string') == notices, (query, outcome)
        assert tools.duckdb.sql(f"SELECT max(n) FROM '{path}'").fetchall() == [(largest,)]
    for value in ("0.125", "1e36", "'NaN'::numeric", "1e-100"):
        fails(db, f"COPY (SELECT {value}) TO '{path}' (numeric_scale 2)", "22003")
    fails(db, f"COPY v TO '{path}' (numeric_as double, numeric_scale 2)", "22023")


@pytest.mark.slow
def test_codec_in_the_name(db, folder, tools):
    ok(db, "CREATE TABLE t AS SELECT 1 AS id")
    for suffix, options, codec in [("zst", "(compression_level 3)", "ZSTD"), ("GZ", "", "GZIP"), ("snappy", "", "SNAPPY"),
                                   ("br", "(compression lz4raw)", "LZ4")]:
        path = folder / f"a.parquet.{suffix}"
        assert ok(db, f"COPY t TO '{path}' {options}; TRUNCATE t; COPY t FROM '{path}'; TABLE t") == [("1",)]
        assert tools.parquet.read_metadata(path).row_group(0).column(0).compression.startswith(codec)
    fails(db, f"COPY t TO '{folder}/a.parquet.br'", "22023", "brotli")
