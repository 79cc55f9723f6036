"""A failure or a wait stays with its table, and maintenance on the source needs no repair."""

from contextlib import closing

import pytest

from harness import process
from harness.session import ok

pytestmark = pytest.mark.slow

TABLES = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1); CREATE TABLE other (id serial PRIMARY KEY)"


def other_streams(pair):
    ((new,),) = pair.there("INSERT INTO other DEFAULT VALUES RETURNING id")
    process.wait_until(lambda: pair.here(f"SELECT FROM other WHERE id = {new}"), 60, "the other table has the new row")


@pytest.mark.parametrize(("obstacle", "change", "repair", "sqlstate"), [
    pytest.param("CREATE VIEW own AS TABLE t", "ALTER TABLE t DROP v", "DROP VIEW own", "2BP01", id="view"),
    pytest.param("CREATE UNIQUE INDEX own ON t (v)", "INSERT INTO t VALUES (2, 1)", "DROP INDEX own", "23505", id="row"),
    pytest.param("SELECT", "CREATE EXTENSION citext; ALTER TABLE t ADD c citext", "CREATE EXTENSION citext", "55000", id="type"),
])
def test_failure(pair, obstacle, change, repair, sqlstate):
    pair.there(TABLES)
    pair.create()
    pair.here(obstacle)
    pair.there(change)
    other_streams(pair)
    assert "table public.t is suspended" in pair.fails(sqlstate, "CALL orochi.wait_for_mirror('m', '1 min')")
    pair.await_table("t", "failing")
    pair.fails("55000", "TABLE t")
    other_streams(pair)
    assert (pair.status(), pair.health()[0][0]) == ("failing", "fail")
    pair.here(repair)
    pair.check("t", "other")
    assert (pair.status(), pair.health()) == ("streaming", [])


def test_long_transaction_on_the_source(pair):
    pair.there(TABLES)
    pair.create()
    with closing(pair.source.connect()) as job:
        ok(job, "BEGIN; SELECT txid_current()")
        pair.there("GRANT SELECT ON t TO PUBLIC; ALTER TABLE t ADD w int DEFAULT 1")
        pair.check("t")
        for table, change in (("new", "CREATE TABLE new (id int PRIMARY KEY)"), ("t", "ALTER TABLE t ALTER v TYPE bigint")):
            pair.there(f"{change}; INSERT INTO {table} VALUES (2)")
            other_streams(pair)
            assert pair.tables()[table] == "waiting"
            other_streams(pair)
    pair.check("t", "new", "other")


def test_locks(pair):
    pair.there(TABLES)
    pair.create()
    with closing(pair.source.connect(pair.source_database)) as job:
        ok(job, "BEGIN; LOCK TABLE t")
        pair.there("ALTER TABLE other ADD w int")
        other_streams(pair)
    with closing(pair.server.connect(pair.database)) as job:
        ok(job, "BEGIN; LOCK TABLE t")
        pair.there("UPDATE t SET v = 2")
        other_streams(pair)
        assert (pair.status(), pair.tables()["t"]) == ("waiting", "waiting")
    pair.check("t", "other")


def test_work_tables(pair):
    pair.there(TABLES)
    pair.create()
    pair.there("CREATE SCHEMA repack; CREATE TABLE repack.log_1 (id int PRIMARY KEY, r t); CREATE TABLE work (id int PRIMARY KEY, r t)")
    pair.wait()
    pair.there("DROP SCHEMA repack CASCADE; DROP TABLE work; ALTER TABLE t ADD w int DEFAULT 1")
    pair.check("t")
    assert pair.tables() == {"t": "ready", "other": "ready", "work": "dropped"}
    pair.cut_over()


def test_partitions_of_an_excluded_table_stay_out(pair):
    partition = "CREATE TABLE s{0} PARTITION OF s FOR VALUES IN ({0}); INSERT INTO s VALUES ({0});".format
    pair.there(f"{TABLES}; CREATE TABLE s (year int PRIMARY KEY) PARTITION BY LIST (year); {partition(1)}")
    pair.create(", exclude => '{s}'")
    pair.there(f"{partition(2)} ALTER TABLE s DETACH PARTITION s1; ALTER TABLE s DETACH PARTITION s2")
    pair.wait()
    assert pair.tables() == {"t": "ready", "other": "ready", "s": "excluded", "s1": "excluded", "s2": "skipped"}
