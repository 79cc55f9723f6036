"""A tour of Orochi that shows each statement: a heap with a columnstore index, a columnar table, and then the other features.

Results are compared with those of the plain heap: the demo fails when they differ.
"""

import argparse
import os
import sys
from pathlib import Path

import data
from sides import HERE, METHOD, TABLES, Sides, connect, copy_statement, echo, note, statements, title

CHECKSUM = "SELECT count(*), sum(dep_delay) AS dep_delay, sum(arr_delay) AS arr_delay, sum(hashtext(f::text)::bigint) AS hash FROM flights f"
PRIMARY_KEY = "ALTER TABLE flights ADD PRIMARY KEY (time_hour, flight, carrier)"
REPORT = """SELECT origin, count(*) AS flights, round(avg(dep_delay), 1) AS delay, sum(distance) AS miles
FROM flights GROUP BY origin ORDER BY origin"""
SIZES = """SELECT oid::regclass AS relation, pg_size_pretty(pg_table_size(oid)) AS size, pg_size_pretty(pg_indexes_size(oid)) AS indexes
FROM pg_class WHERE relname = 'flights' ORDER BY relnamespace::regnamespace::text"""


def load_heaps(sides, directory):
    sides.step("SET search_path = heap")
    sides.step((HERE / "tables.sql").read_text())
    for table in TABLES:
        echo(copy_statement(table))
        sides.copy(table, directory)
    sides.step(PRIMARY_KEY)
    sides.step("VACUUM ANALYZE flights, weather")


def timed_report(sides):
    """Shows the report; returns its rows, and its best time of three in milliseconds."""
    sides.step(REPORT)
    runs = [sides.run(REPORT) for _ in range(3)]
    return runs[0][0], min(seconds for _, seconds in runs) * 1000


def require_same(expected, found):
    if expected != found:
        sys.exit(f"the heap and its columnstore index disagree about\n{REPORT}\n{expected}\n{found}")


def columnstore(sides):
    note("a report on the plain heap")
    expected, before = timed_report(sides)
    print(f"  best of three: {before:.1f} ms")
    note("one index, which does not block writes, and the same report")
    sides.step("CREATE INDEX CONCURRENTLY flights_columns ON flights USING columnstore (origin, dep_delay, distance)")
    found, after = timed_report(sides)
    require_same(expected, found)
    print(f"  best of three: {after:.1f} ms, {before / after:.1f} times as fast")
    note("its plan, and the size of the index")
    sides.step("EXPLAIN (COSTS OFF) " + REPORT)
    sides.step("SELECT pg_size_pretty(pg_table_size('flights')) AS heap, pg_size_pretty(pg_relation_size('flights_columns')) AS columnstore")
    note("a change counts at once, without a refresh")
    sides.step("DELETE FROM flights WHERE month = 12 AND day = 31")
    sides.step(REPORT)
    found, _ = sides.run(REPORT)
    note("the heap has all data, so dropping the index undoes everything")
    sides.step("DROP INDEX flights_columns")
    require_same(sides.run(REPORT)[0], found)


def load_columnar(sides):
    sides.step("SET search_path = public")
    for table in TABLES:
        sides.step(f"CREATE TABLE {table} USING {METHOD} AS TABLE heap.{table}")
    if METHOD == "columnar":
        sides.step("CALL orochi.columnar_compact('flights')")
        note("a packed index is compressed too")
        sides.step("SELECT orochi.columnar_set_index_format('flights', 'packed')")
    sides.step(PRIMARY_KEY)
    sides.step("VACUUM ANALYZE flights, weather, heap.flights")
    sides.step(SIZES)


def queries(sides):
    for name, sql in statements(HERE / "queries.sql"):
        note(name)
        heap, ours = sides.best_of(3, sql)
        sides.step(sql)
        print(f"  best of three: heap {heap:.1f} ms, {METHOD} {ours:.1f} ms, {heap / ours:.1f} times as fast")


def explain(sides):
    sides.use("columnar")
    query = next(sql for name, sql in statements(HERE / "queries.sql") if name.startswith("range"))
    sides.step("EXPLAIN (ANALYZE, COSTS OFF, SUMMARY OFF) " + query)


def changes(sides):
    for name, sql in statements(HERE / "changes.sql"):
        note(name)
        echo(sql)
        count, heap, ours = sides.on_both(sql)
        print(f"  {count} rows: heap {heap * 1000:.0f} ms, {METHOD} {ours * 1000:.0f} ms")
    note("a checksum of all rows")
    (checksum,), _, _ = sides.on_both(CHECKSUM)
    sides.step(CHECKSUM)
    print(f"  both tables hold the same {checksum[0]} rows")


def parts(sides):
    sides.use("columnar")
    note("from here on, new tables and chunks use this access method")
    sides.step(f"SET default_table_access_method = {METHOD}")
    for name, sql in statements(HERE / "parts.sql"):
        note(name)
        sides.step(sql)


def mirror(sides, source):
    """Mirrors the database of the connection `source`, which is on the same server and has no extension."""
    def run(side, sql):
        echo(sql, side)
        (source.cursor().execute if side == "source" else sides.run)(sql)

    run("source", "CREATE TABLE bookings (id serial PRIMARY KEY, origin text, fare numeric)")
    run("source", "INSERT INTO bookings (origin, fare) SELECT (ARRAY['EWR', 'JFK', 'LGA'])[i % 3 + 1], 80 + i % 400 FROM generate_series(1, 50000) i")
    run("demo", f"SELECT orochi.create_mirror('bookings', 'dbname={source.info.dbname}')")
    run("demo", "CALL orochi.wait_for_mirror('bookings')")
    run("source", "ALTER TABLE bookings ADD cabin text DEFAULT 'economy'")
    run("source", "UPDATE bookings SET cabin = 'business' WHERE fare > 450")
    sides.connection.notices.clear()
    run("demo", "CALL orochi.verify_mirror('bookings')")
    print("  " + sides.connection.notices[0])
    sides.step("SELECT cabin, count(*) AS bookings, round(avg(fare)) AS fare FROM bookings GROUP BY cabin ORDER BY cabin")
    sides.step("SELECT name, status, rows_copied, changes, lag FROM orochi.mirrors")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--socket", required=True, help="directory of the server's socket")
    parser.add_argument("--data", required=True, type=Path, help="directory for the CSV files")
    arguments = parser.parse_args()
    title("Data")
    print("  " + data.prepare(arguments.data, os.environ.get("OROCHI_DEMO_DATA") == "generated"))
    sides = Sides(arguments.socket, "demo")
    title("An ordinary PostgreSQL table")
    load_heaps(sides, arguments.data)
    title("Faster analytics with one CREATE INDEX")
    columnstore(sides)
    title("A columnar table: the same rows, compressed")
    load_columnar(sides)
    title("Queries on the heap and on the columnar table (the results are compared)")
    queries(sides)
    title("How one of them ran")
    explain(sides)
    title("Changes to both tables (the tables are compared)")
    changes(sides)
    title("Time series, sharding, vector search and pipelines")
    parts(sides)
    title("A live columnar mirror of another database")
    sides.run("DROP DATABASE IF EXISTS demo_source WITH (FORCE)")
    sides.run("CREATE DATABASE demo_source")
    mirror(sides, connect(arguments.socket, "demo_source"))
    title("Health checks")
    sides.step("SELECT * FROM orochi.health()")
    print("\nmake psql connects (columnar tables in schema public, heaps in schema heap); make stop ends the server.")


if __name__ == "__main__":
    main()
