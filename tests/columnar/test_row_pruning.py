"""Scans skip row store tuples by cached keys, and still return what a heap returns."""

import random
from contextlib import closing

import pytest

from harness import settings, twins
from harness.session import blocks, ok
from harness.vectorized import PARALLEL, configure

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the row store")

ROWS = 4000
#: All rows stay in the row store.
OPTIONS = {"orochi.row_store_rows": 1_000_000, "max_parallel_workers_per_gather": 0}
#: Each column, and its value for a number from 0 to 99.
COLUMNS = {
    "small int2": "{} - 50",
    "big int8": "({} - 50) * 10000000000",
    "day date": "date '2025-01-01' + {}",
    "at timestamptz": "timestamptz '2025-01-01 UTC' + {} * interval '1 hour'",
    "single float4": "CASE {0} WHEN 99 THEN 'NaN'::float4 WHEN 50 THEN '-0' ELSE ({0} - 50) / 4.0::float4 END",
    "double float8": "CASE {0} WHEN 99 THEN 'NaN'::float8 WHEN 0 THEN '-Infinity' ELSE ({0} - 50) / 3.0::float8 END",
    "flag bool": "{} > 95",
    "amount numeric": "{} / 7.0",
    "name text": "'n' || {}",
}
CONDITIONS = ["{column} = {low}", "{column} < {low}", "{column} >= {high}", "{column} BETWEEN {low} AND {high}", "{column} IN ({low}, {high})",
              "({column} = {low} OR {column} IS NULL)", "{column} IS NULL", "{column} <= {high} AND small > 30"]


@pytest.fixture
def quiet(make_server):
    server = make_server(config={"orochi.mover_enabled": "off", "autovacuum": "off", "wal_level": "replica"})
    server.query("CREATE EXTENSION orochi")
    return server


def both(session, statement):
    ok(session, f"{statement.replace('{}', 'h_t')}; {statement.replace('{}', 'c_t')}")


def create_numbers(session):
    twins.create(session.cursor(), "t", "id int, k int", [f"INSERT INTO {{}} SELECT i, i * 37 % 100 FROM generate_series(1, {ROWS}) i"])


def check(session, condition):
    """Runs twice, so that the second scan uses the keys that the first has cached."""
    totals = ", ".join(f"(SELECT ARRAY[count(*), sum(id)] FROM {table} WHERE {condition})" for table in ("h_t", "c_t"))
    for _ in range(2):
        (heap, columnar), = ok(session, f"SELECT {totals}")
        assert columnar == heap, condition


@pytest.mark.slow
def test_repeated_scans_visit_only_matching_rows(quiet):
    session = quiet.connect(options=OPTIONS)
    twins.create(session.cursor(), "t", "id int, padding text")
    both(session, f"INSERT INTO {{}} SELECT i, repeat('x', 200) FROM generate_series(1, {ROWS}) i")
    everything = blocks(session, "SELECT sum(id) FROM c_t")
    check(session, "id BETWEEN 3000 AND 3010")
    assert blocks(session, "SELECT sum(id) FROM c_t WHERE id BETWEEN 2000 AND 2010") < everything / 3


def test_random_conditions_during_changes(quiet):
    chosen = random.Random(settings.SEED)
    writer, serial, by_row, parallel, old = (quiet.connect(options=OPTIONS) for _ in range(5))
    configure(by_row, {"orochi.enable_vectorized_execution": "off"})
    configure(parallel, PARALLEL)
    twins.create(writer.cursor(), "t", f"id int, note text, {', '.join(COLUMNS)}")
    values = ", ".join(f"CASE WHEN (i + {number}) % 23 <> 0 THEN {value.format('(i * 37 % 100)')} END" for number, value in enumerate(COLUMNS.values()))
    # A note of 32 kB makes a row of several parts.
    note = "CASE WHEN i % 500 = 0 THEN (SELECT string_agg(md5((i + n)::text), '') FROM generate_series(1, 1000) n) END"
    both(writer, f"INSERT INTO {{}} SELECT i, {note}, {values} FROM generate_series(1, {ROWS}) i")
    ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    for step in range(settings.size(30, 1000)):
        definition, value = chosen.choice(list(COLUMNS.items()))
        column, kind = definition.split()
        ok(writer, "BEGIN")
        both(writer, f"UPDATE {{}} SET {column} = {value.format(chosen.randrange(100))} WHERE id % 29 = {chosen.randrange(29)}")
        both(writer, f"DELETE FROM {{}} WHERE id % 1999 = {chosen.randrange(1999)}")
        for reader in (writer, serial, by_row, parallel, old):
            number = chosen.randrange(100)
            low, high = (f"({value.format(min(bound, 99))})::{kind}" for bound in (number, number + 5))
            check(reader, chosen.choice(CONDITIONS).format(column=column, low=low, high=high))
        ok(writer, chosen.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
        if step % 20 == 19:
            ok(writer, "CALL orochi.columnar_compact('c_t')")
            both(writer, "UPDATE {} SET id = id WHERE id % 2 = 0")
            check(old, "small < -40")
            ok(old, "COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ")


def test_parameters_and_backward_scans(quiet):
    session = quiet.connect(options=OPTIONS)
    create_numbers(session)
    per_key = "SELECT (SELECT sum(id) FROM {} WHERE k = n OFFSET 0) FROM generate_series(0, 100) n ORDER BY n"
    assert ok(session, per_key.format("c_t")) == ok(session, per_key.format("h_t"))
    ok(session, "BEGIN; DECLARE c SCROLL CURSOR FOR SELECT id FROM c_t WHERE k = 3")
    forward = ok(session, "FETCH ALL c")
    assert forward == ok(session, "SELECT id FROM h_t WHERE k = 3 ORDER BY id")
    assert ok(session, "FETCH BACKWARD ALL c") == forward[::-1]


def test_ddl_does_not_leave_wrong_keys(quiet, copies):
    writer = quiet.connect(options=OPTIONS)
    create_numbers(writer)
    standby = quiet.replica()
    copies.append(standby)
    readers = [writer, quiet.connect(options=OPTIONS), standby.connect(options=OPTIONS)]
    refill = f"INSERT INTO {{}} (id, k) SELECT i, i * 41 % 100 - 3 FROM generate_series(1, {ROWS}) i"
    steps = [
        ("SELECT FROM {} LIMIT 0", "k < 5"),
        (f"TRUNCATE {{}}; {refill}", "k < 5"),
        ("ALTER TABLE {} ADD COLUMN late int DEFAULT 7", "late = 7"),
        ("UPDATE {} SET late = id % 50 WHERE id % 3 = 0", "late = 7"),
        # This changes the order of negative numbers, and rewrites nothing.
        ("ALTER TABLE {} ALTER k TYPE oid", "k < 5::oid"),
        ("ALTER TABLE {} ALTER k TYPE int USING id % 71", "k < 5"),
        ("ALTER TABLE {} DROP COLUMN k; ALTER TABLE {} ADD COLUMN k int DEFAULT 3", "k < 5"),
    ]
    for statement, condition in steps:
        both(writer, statement)
        quiet.wait_for_replay(standby)
        for reader in readers:
            check(reader, condition)


@pytest.mark.parametrize("table", ["TABLE c_t (id int, k int) USING columnar", "TEMP TABLE c_t (id int, k int) USING columnar ON COMMIT DELETE ROWS"])
def test_truncation_in_place(server, database, table):
    """The file stays, and its row numbers start again."""
    is_temporary = table.startswith("TEMP")
    with closing(server.connect(database, options=OPTIONS)) as session:
        ok(session, f"BEGIN; CREATE {table}")
        for factor in (37, 41, 43):
            ok(session, "COMMIT; BEGIN" if is_temporary else "TRUNCATE c_t")
            ok(session, f"INSERT INTO c_t SELECT i, i * {factor} % 100 FROM generate_series(1, {ROWS}) i")
            expected = sum(i for i in range(1, ROWS + 1) if i * factor % 100 < 5)
            assert ok(session, "SELECT sum(id) FROM c_t WHERE k < 5") == [(str(expected),)]
