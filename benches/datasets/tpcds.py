"""Tables and queries of TPC-DS: definitions, data and texts come from DuckDB's extension tpcds, a package of PyPI, when they are needed.

    python3 -m benches.datasets.tpcds SCALE DIRECTORY    # writes them into a directory, as `files` does
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

from benches.datasets.place import DATA

#: The extension belongs to one version of DuckDB, which need not be the one that takes part in races.
PACKAGES = ["duckdb==2.0.0", "duckdb-extension-tpcds==2.0.0"]
#: Where the packages are kept between runs.
CACHE = Path(__file__).parents[2] / ".build" / "tpcds"
#: Names of the files beside the tables' own.
DEFINITIONS, QUERIES = "definitions.json", "queries.json"
#: DuckDB's quotients of decimals are floats. Q78 has 23.00 / 40, whose float is just below 0.575, and would be rounded to 0.57.
DECIMAL_ROUNDING = "CREATE MACRO round(value, digits := 0) AS system.main.round(value::DECIMAL(18, 9), digits)"

#: Foreign keys that the queries join by, and that a heap is usually given indexes for.
INDEXES = [
    ("store_sales", "ss_sold_date_sk"), ("store_sales", "ss_customer_sk"), ("store_sales", "ss_ticket_number"),
    ("store_returns", "sr_returned_date_sk"), ("store_returns", "sr_customer_sk"),
    ("catalog_sales", "cs_sold_date_sk"), ("catalog_sales", "cs_bill_customer_sk"), ("catalog_sales", "cs_order_number"),
    ("catalog_returns", "cr_returned_date_sk"), ("catalog_returns", "cr_order_number"),
    ("web_sales", "ws_sold_date_sk"), ("web_sales", "ws_bill_customer_sk"), ("web_sales", "ws_order_number"),
    ("web_returns", "wr_returned_date_sk"), ("web_returns", "wr_order_number"),
    ("inventory", "inv_item_sk"), ("customer", "c_current_addr_sk"),
]


def files(scale):
    """The directory with everything at a scale factor, written if need be; ends the program if the packages cannot be had."""
    found = DATA / f"tpcds-{scale:g}"
    if found.exists():
        return found
    if not (CACHE / "duckdb_extension_tpcds").exists():
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--retries", "1", "--no-deps", "--only-binary", ":all:"]
        done = subprocess.run([*pip, "--target", str(CACHE), *PACKAGES], capture_output=True, text=True, check=False)
        if done.returncode != 0:
            sys.exit(f"{' and '.join(PACKAGES)} cannot be downloaded: {(done.stderr or done.stdout).strip()[-300:]}")
    partial = found.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    # A process of its own, for two versions of DuckDB do not fit into one.
    subprocess.run([sys.executable, "-m", __name__, str(scale), str(partial.resolve())], cwd=Path(__file__).parents[2], check=True)
    partial.rename(found)
    return found


def write(scale, directory):
    """Writes tables as CSV with a header line, their definitions and the queries."""
    sys.path.insert(0, str(CACHE))
    import duckdb
    connection = duckdb.connect(str(directory / "tables.duckdb"), config={"allow_unsigned_extensions": "true"})
    connection.execute(f"LOAD '{next(CACHE.glob('duckdb_extension_tpcds/**/*.duckdb_extension'))}'")
    connection.execute(f"CALL dsdgen(sf = {scale}, keys = true)")
    definitions = dict(connection.execute("SELECT table_name, sql FROM duckdb_tables() ORDER BY table_name").fetchall())
    for table in definitions:
        connection.execute(f"COPY {table} TO '{directory / table}.csv' (FORMAT csv, HEADER)")
    queries = connection.execute("SELECT query_nr, query FROM tpcds_queries() ORDER BY query_nr").fetchall()
    connection.close()
    (directory / "tables.duckdb").unlink()
    (directory / DEFINITIONS).write_text(json.dumps(definitions), encoding="utf-8")
    (directory / QUERIES).write_text(json.dumps(queries), encoding="utf-8")


def definitions(scale):
    """For each table its columns, as CREATE TABLE has them, the columns of its primary key, and the path of its rows."""
    directory = files(scale)
    found = json.loads((directory / DEFINITIONS).read_text(encoding="utf-8"))
    parts = {table: re.fullmatch(r"CREATE TABLE \w+\((.*), PRIMARY KEY\((.*)\)\);", sql).groups() for table, sql in found.items()}
    return {table: (columns, key, directory / f"{table}.csv") for table, (columns, key) in parts.items()}


def queries(scale):
    """Numbers and texts of the 99 queries."""
    return json.loads((files(scale) / QUERIES).read_text(encoding="utf-8"))


def load(connection, schema, method, scale, indexes="all"):
    """Makes a schema with all tables, moved into stripes if they are columnar, with indexes (`none`, `keys` or `all`), and analyzed."""
    tables = definitions(scale)
    with connection.cursor() as cursor:
        cursor.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}")
        for table, (columns, key, path) in tables.items():
            cursor.execute(f"CREATE TABLE {table} ({columns}) USING {method}")
            cursor.execute(f"COPY {table} FROM '{path}' (FORMAT csv, HEADER)")
            if method == "columnar":
                cursor.execute(f"CALL orochi.columnar_compact('{table}')")
            if indexes != "none":
                cursor.execute(f"ALTER TABLE {table} ADD PRIMARY KEY ({key})")
        if indexes == "all":
            for table, column in INDEXES:
                cursor.execute(f"CREATE INDEX ON {table} ({column})")
        for table in tables:
            cursor.execute(f"VACUUM ANALYZE {table}")


def for_duckdb(scale):
    """Statements that create and fill the tables in DuckDB, and make it divide integers and round as PostgreSQL does."""
    made = [statement for table, (columns, _, path) in definitions(scale).items()
            for statement in (f"CREATE TABLE {table} ({columns})", f"COPY {table} FROM '{path}' (FORMAT csv, HEADER, ALLOW_QUOTED_NULLS false)")]
    return ["SET integer_division = true", DECIMAL_ROUNDING, *made]


if __name__ == "__main__":
    write(float(sys.argv[1]), Path(sys.argv[2]))
