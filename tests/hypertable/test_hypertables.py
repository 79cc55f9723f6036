"""Hypertables: chunks that come into being when rows for them do, beside a plain table and beside many other sessions."""

import io
import itertools
import re
import threading
import time
from collections import Counter

import psycopg2
import psycopg2.errors
import pytest

from harness import process, settings
from harness.actors import Actor, Cast
from harness.session import ok, perform

SECONDS = settings.size(8, 60)
WRITERS = 32
CHUNKS = 200
#: Length of a chunk in the tests with numbers as time.
LENGTH = 10


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    session = server.connect(database)
    yield session
    session.close()


def chunks(session, table="m"):
    """Ranges of a hypertable's chunks, in order."""
    return ok(session, f"""SELECT range_start, range_end FROM orochi.chunks WHERE hypertable = '{table}'::regclass
        ORDER BY length(range_start), range_start""")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("kind, interval, value, expected", [
    ("timestamptz", "INTERVAL '1 day'", "'2024-02-29 13:00+00'", ("2024-02-29 00:00:00+00", "2024-03-01 00:00:00+00")),
    ("timestamptz", "INTERVAL '1 month'", "'2024-02-29 13:00+00'", ("2024-02-01 00:00:00+00", "2024-03-01 00:00:00+00")),
    ("timestamptz", "INTERVAL '7 days'", "'2024-01-03 00:00+00'", ("2024-01-01 00:00:00+00", "2024-01-08 00:00:00+00")),
    ("timestamp", "INTERVAL '6 hours'", "'1969-12-31 13:00'", ("1969-12-31 12:00:00", "1969-12-31 18:00:00")),
    ("date", "INTERVAL '1 year'", "'2024-02-29'", ("2024-01-01", "2025-01-01")),
    ("int", "1000", "-1", ("-1000", "0")),
    ("bigint", "1000", "9223372036854775807", ("9223372036854775000", "MAXVALUE")),
    ("smallint", "10000", "32767", ("30000", "MAXVALUE")),
    ("uuid", "INTERVAL '1 day'", "'018d6d3e-5c00-7abc-8000-000000000000'",
     ("018d6c43-d000-0000-0000-000000000000", "018d716a-2c00-0000-0000-000000000000")),
])
def test_ranges(db, kind, interval, value, expected):
    """The first row of a time makes a chunk of the length asked for."""
    ok(db, "SET timezone = 'UTC'")
    ok(db, f"CREATE TABLE m (time {kind})")
    assert ok(db, f"SELECT orochi.create_hypertable('m', 'time', {interval})") == [("t",)]
    ok(db, f"INSERT INTO m VALUES ({value})")
    assert chunks(db) == [expected]
    assert ok(db, "SELECT count(*) FROM m") == [("1",)]


def test_default_interval(db):
    """Without an interval chunks are as long as the setting says."""
    ok(db, "SET timezone = 'UTC'; SET orochi.chunk_time_interval_hours = 6; CREATE TABLE m (time timestamptz)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time')")
    ok(db, "INSERT INTO m VALUES ('2024-02-29 13:00+00')")
    assert chunks(db) == [("2024-02-29 12:00:00+00", "2024-02-29 18:00:00+00")]
    assert ok(db, "SELECT chunk_time_interval, chunks FROM orochi.hypertables") == [("06:00:00", "1")]


def test_intervals_may_change(db):
    """A new chunk fits between those that are there."""
    ok(db, "CREATE TABLE m (time int NOT NULL)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(db, "INSERT INTO m VALUES (5), (25)")
    ok(db, "SELECT orochi.set_chunk_time_interval('m', 100)")
    ok(db, "INSERT INTO m VALUES (15), (95), (-1)")
    assert chunks(db) == [("0", "10"), ("10", "20"), ("20", "30"), ("30", "100"), ("-100", "0")]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("statement, code", [
    ("SELECT orochi.create_hypertable('plain', 'nothing')", "42703"),
    ("SELECT orochi.create_hypertable('plain', 'name')", "0A000"),
    ("SELECT orochi.create_hypertable('plain', 'number')", "22023"),
    ("SELECT orochi.create_hypertable('plain', 'number', INTERVAL '1 day')", "22023"),
    ("SELECT orochi.create_hypertable('plain', 'day', INTERVAL '1 hour')", "22023"),
    ("SELECT orochi.create_hypertable('plain', 'day', INTERVAL '1 month 1 day')", "22023"),
    ("SELECT orochi.create_hypertable('keyed', 'day')", "0A000"),
    ("SELECT orochi.create_hypertable('filled', 'day')", "0A000"),
    ("SELECT orochi.create_hypertable('hyper', 'day')", "42710"),
    ("SELECT orochi.set_chunk_time_interval('plain', 5)", "42809"),
    ("SECURITY LABEL FOR orochi_hypertable ON TABLE plain IS 'chunk_time_interval=5'", "42809"),
    ("SECURITY LABEL FOR orochi_hypertable ON TABLE hyper IS 'x'", "22023"),
])
def test_refusals(db, statement, code):
    """What cannot be a hypertable stays what it is."""
    ok(db, """CREATE TABLE plain (day date, number int, name text); CREATE TABLE keyed (day date, id int PRIMARY KEY);
        CREATE TABLE filled AS SELECT current_date AS day; CREATE TABLE hyper (day date)""")
    ok(db, "SELECT orochi.create_hypertable('hyper', 'day')")
    assert perform(db, statement).error[0] == code
    assert ok(db, "SELECT string_agg(relkind, '' ORDER BY relname) FROM pg_class WHERE relname IN ('plain', 'keyed', 'filled', 'hyper')") == [("rprr",)]


def test_a_filled_table(db):
    """Rows go into chunks, and everything that refers to the table still does."""
    ok(db, """CREATE TABLE device (id int PRIMARY KEY); INSERT INTO device SELECT generate_series(1, 10);
        CREATE TABLE m (time timestamptz, device int REFERENCES device, value float8, text text, twice float8 GENERATED ALWAYS AS (value * 2) STORED,
            id int GENERATED ALWAYS AS IDENTITY, PRIMARY KEY (time, id), CHECK (value >= 0));
        CREATE VIEW v AS SELECT device, count(*) FROM m GROUP BY device;
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''fired''; END';
        INSERT INTO m SELECT timestamptz '2024-01-01 00:00+00' + i * interval '1 hour', 1 + i % 10, i, repeat('x', i * 50) FROM generate_series(0, 99) i;
        CREATE TRIGGER refuse BEFORE INSERT ON m FOR EACH ROW EXECUTE FUNCTION refuse();
        CREATE TABLE note (time timestamptz, id int, FOREIGN KEY (time, id) REFERENCES m); INSERT INTO note SELECT time, id FROM m LIMIT 5;
        CREATE TABLE before AS SELECT * FROM m""")
    assert ok(db, "SELECT orochi.create_hypertable('m', 'time', migrate_data => true)") == [("t",)]
    assert len(chunks(db)) == 5
    assert ok(db, "(TABLE m EXCEPT ALL TABLE before) UNION ALL (TABLE before EXCEPT ALL TABLE m)") == []
    assert ok(db, "SELECT sum(count) FROM v") == [("100",)]
    assert perform(db, "INSERT INTO m (time, device, value) VALUES (now(), 1, 1)").error[2] == "fired"
    ok(db, "DROP TRIGGER refuse ON m")
    assert perform(db, "INSERT INTO m (time, device, value) VALUES ('2030-01-01', 77, 1)").error[0] == "23503"
    assert perform(db, "INSERT INTO m (time, device, value) VALUES ('2030-01-01', 1, -1)").error[0] == "23514"
    assert perform(db, "DELETE FROM m").error[0] == "23503"
    ok(db, "INSERT INTO m (time, device, value) VALUES ('2030-01-01', 1, 1)")


#: The same for MERGE, which has a chunk made for each row that it inserts or moves.
MERGES = [
    """MERGE INTO m USING (SELECT i AS time, i % 3 AS device FROM generate_series(0, 20600, 50) i) AS s ON m.time = s.time AND m.device = s.device
        WHEN MATCHED AND m.value > 100 THEN DELETE
        WHEN MATCHED THEN UPDATE SET value = m.value + 1
        WHEN NOT MATCHED AND s.time % 100 = 0 THEN INSERT VALUES (s.time + 30000, s.device, 5)
        WHEN NOT MATCHED AND s.time > 20000 THEN INSERT (device, time) VALUES (s.device, s.time)""",
    """MERGE INTO m USING (VALUES (5), (20050)) AS s (t) ON m.time = s.t WHEN MATCHED THEN UPDATE SET time = m.time + 40000, value = s.t
        WHEN NOT MATCHED THEN INSERT (time, device) VALUES ((SELECT max(id) FROM device) + 50000, 0)""",
    "MERGE INTO m USING (VALUES (1, 1), (2, 7)) AS s (t, d) ON m.time = s.t WHEN NOT MATCHED THEN INSERT (time, device) VALUES (s.t + 51000, s.d)",
    "MERGE INTO m USING (VALUES (1)) AS s (t) ON m.time = s.t WHEN NOT MATCHED THEN INSERT (device) VALUES (0)",
    """MERGE INTO m USING (SELECT i AS t FROM generate_series(0, 90, 10) i) AS s ON m.time = s.t AND m.device = 0 WHEN MATCHED AND random() < 2 THEN
        UPDATE SET time = m.time + 70000 + (random() / 10)::int WHEN NOT MATCHED THEN INSERT (time, device) VALUES (s.t + 80000 + (random() / 10)::int, 1)""",
]

#: Statements whose outcomes and whose table afterwards have to be those of a plain table.
STATEMENTS = [
    "INSERT INTO m SELECT i, i % 3, i FROM generate_series(0, 299, 7) i",
    "INSERT INTO m VALUES (1000, 1, 1), (5, 1, 1), (2000, 2, 2) RETURNING *",
    "INSERT INTO m SELECT time + 3000, device, value FROM m ORDER BY time RETURNING time",
    "INSERT INTO m VALUES (1000, 1, 5), (4000, 1, 5) ON CONFLICT (time, device) DO UPDATE SET value = m.value + excluded.value RETURNING *",
    "INSERT INTO m VALUES (5000, 1, 1), (5001, 7, 1)",
    "INSERT INTO m VALUES (5000, 1, 1), (5001, 1, -1)",
    "INSERT INTO m VALUES (NULL, 1, 1)",
    "INSERT INTO m VALUES (5400, 1, 1), (0, 0, 1)",
    "DELETE FROM m WHERE time % 7 = 3 RETURNING *",
    "INSERT INTO m SELECT * FROM m WHERE time < 100 ON CONFLICT DO NOTHING RETURNING *",
    "UPDATE m SET device = 2, value = NULL WHERE time BETWEEN 90 AND 120 RETURNING m.*",
    "UPDATE m SET time = time + 6000 WHERE time < 50 RETURNING *",
    "UPDATE m SET value = value + 1 WHERE time > 6000",
    "WITH new AS (INSERT INTO m VALUES (7000, 1, 1), (7100, 2, 2) RETURNING *) SELECT sum(time) FROM new",
    "WITH gone AS (DELETE FROM m WHERE time = 1000 RETURNING *) INSERT INTO m SELECT time + 7200, device, value FROM gone",
    """DO 'DECLARE r record; BEGIN FOR r IN SELECT * FROM m WHERE time > 6000 ORDER BY time LOOP
        INSERT INTO m VALUES (r.time + 10000, r.device, r.value); END LOOP; END'""",
    "SELECT count(*) FROM log",
    *MERGES,
]


@pytest.mark.slow
@pytest.mark.parametrize("method", ["heap", "columnar", "mixed"])
def test_statements(db, method):
    """Every form of INSERT, UPDATE, DELETE and MERGE does what it does on a plain table, though its chunks are missing, and however they are stored."""
    for schema in ("plain", "hyper"):
        ok(db, f"""CREATE SCHEMA {schema}; SET search_path = {schema}, public; CREATE TABLE device (id int PRIMARY KEY);
            INSERT INTO device VALUES (0), (1), (2); CREATE TABLE log (n int);
            CREATE TABLE m (time int NOT NULL, device int REFERENCES device, value int CHECK (value >= 0), PRIMARY KEY (time, device));
            CREATE FUNCTION {schema}.note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log SELECT count(*) FROM new; RETURN NULL; END';
            CREATE TRIGGER note AFTER INSERT ON m REFERENCING NEW TABLE AS new FOR EACH STATEMENT EXECUTE FUNCTION {schema}.note()""")
    ok(db, "SELECT orochi.create_hypertable('hyper.m', 'time', 10)")
    if method == "columnar":
        ok(db, "SELECT orochi.set_chunk_access_method('hyper.m', 'columnar')")
    for number, statement in enumerate(STATEMENTS):
        if method == "mixed":
            ok(db, f"SELECT orochi.compress_chunk(c) FROM (SELECT c FROM orochi.show_chunks('hyper.m') c OFFSET {number} LIMIT 8) few")
        outcomes = []
        for schema in ("plain", "hyper"):
            ok(db, f"SET search_path = {schema}, public")
            outcome = perform(db, statement, messages=False)
            outcome.rows = outcome.rows and sorted(outcome.rows)
            outcomes.append(outcome)
        assert outcomes[0] == outcomes[1], f"{statement}\n{outcomes[0]}\n{outcomes[1]}"
        assert ok(db, "(TABLE plain.m EXCEPT ALL TABLE hyper.m) UNION ALL (TABLE hyper.m EXCEPT ALL TABLE plain.m)") == [], statement
    assert len(chunks(db, "hyper.m")) > 50


def test_merge_into_nothing(db):
    """The first rows may come by MERGE."""
    ok(db, "CREATE TABLE m (time int NOT NULL, value int)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    merge = "MERGE INTO m USING generate_series(1, 30, 5) AS s (t) ON m.time = s.t WHEN NOT MATCHED THEN INSERT VALUES ({}, s.t)"
    ok(db, merge.format("s.t"))
    assert len(chunks(db)) == 3
    assert ok(db, "SELECT time, value FROM m ORDER BY time") == [(str(time), str(time)) for time in range(1, 30, 5)]
    ok(db, merge.format("(s.t + 100 + random() / 10)::int").replace("30, 5", "31, 6"))
    assert len(chunks(db)) == 7


def test_merge_with_others(db, server, database):
    """A row that somebody else changes before a MERGE gets to it has its new time made of the new row."""
    ok(db, "CREATE TABLE m (time int NOT NULL, value int)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(db, "INSERT INTO m VALUES (1, 1), (2, 2)")
    other, lines = server.connect(database), []
    ok(other, "BEGIN")
    ok(other, "UPDATE m SET value = value + 500 WHERE time = 1")
    merge = "MERGE INTO m USING (VALUES (1), (2)) AS s (t) ON m.time = s.t WHEN MATCHED THEN UPDATE SET time = m.time + m.value * 100"
    merging = threading.Thread(target=lambda: lines.append(perform(db, merge)))
    merging.start()
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'MERGE%'"
    try:
        process.wait_until(lambda: server.scalar(waiting) == "1", 30, "the MERGE waits")
        ok(other, "COMMIT")
    finally:
        other.close()
        merging.join()
    assert lines[0].error is None, lines
    assert ok(db, "SELECT * FROM m ORDER BY time") == [("202", "2"), ("50101", "501")]


def test_names_of_constraints(db):
    """Who violates a unique constraint is told the name that was declared, whichever way the row came."""
    ok(db, """CREATE TABLE m (time int NOT NULL, device int, value int, CONSTRAINT one_each UNIQUE (time, device), CONSTRAINT later UNIQUE (time, value) DEFERRABLE INITIALLY DEFERRED);
        CREATE TABLE other (time int UNIQUE) PARTITION BY RANGE (time); CREATE TABLE other_1 PARTITION OF other FOR VALUES FROM (0) TO (10); INSERT INTO other VALUES (1)""")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(db, "CREATE UNIQUE INDEX \"an index\" ON m (time, (device * value))")
    ok(db, "INSERT INTO m VALUES (1, 1, 1), (1, 2, 2)")

    def diagnosis(action, *arguments):
        with pytest.raises(psycopg2.errors.UniqueViolation) as raised:
            action(db, *arguments)
        diag = raised.value.diag
        assert diag.message_primary == f'duplicate key value violates unique constraint "{diag.constraint_name}"'
        assert diag.message_detail.endswith("already exists.") and diag.source_function == "_bt_check_unique"
        return diag.schema_name, diag.table_name, diag.constraint_name

    def execute(session, statement):
        with session.cursor() as cursor:
            cursor.execute(statement)

    named = ("public", "m", "one_each")
    assert diagnosis(execute, "INSERT INTO m VALUES (1, 1, 5)") == named
    assert diagnosis(execute, "INSERT INTO m VALUES (1, 1, 5) ON CONFLICT (time, (device * value)) DO NOTHING") == named
    assert diagnosis(execute, "WITH new AS (INSERT INTO m VALUES (1, 1, 5) RETURNING *) SELECT * FROM new") == named
    assert diagnosis(execute, "UPDATE m SET device = 1") == named
    assert diagnosis(execute, "MERGE INTO m USING (VALUES (1)) AS s (t) ON false WHEN NOT MATCHED THEN INSERT VALUES (t, t, 5)") == named
    assert diagnosis(execute, "DO 'BEGIN INSERT INTO m VALUES (1, 1, 5); END'") == named
    assert diagnosis(copy, "1,1,5\n") == named
    assert diagnosis(execute, "INSERT INTO m VALUES (1, 4, 1), (1, 1, 4)") == ("public", "m", "an index")
    for statements in ("INSERT INTO m VALUES (1, 9, 1); SET CONSTRAINTS ALL IMMEDIATE", "SET CONSTRAINTS ALL IMMEDIATE; INSERT INTO m VALUES (1, 9, 1)"):
        assert diagnosis(execute, statements) == ("public", "m", "later")
    assert diagnosis(execute, "INSERT INTO other VALUES (1)") == ("public", "other_1", "other_1_time_key")
    ok(db, """CREATE FUNCTION name() RETURNS text LANGUAGE plpgsql AS $$ DECLARE name text; BEGIN INSERT INTO m VALUES (1, 1, 5); RETURN NULL;
        EXCEPTION WHEN unique_violation THEN GET STACKED DIAGNOSTICS name = CONSTRAINT_NAME; RETURN name; END $$""")
    assert ok(db, "SELECT name()") == [("one_each",)]


def test_plans(db):
    """The guard is there where rows may need a chunk, and says how many did."""
    ok(db, "CREATE TABLE m (time int NOT NULL, value int)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    plan = "\n".join(line for line, in ok(db, "EXPLAIN (ANALYZE, VERBOSE, COSTS OFF, TIMING OFF, SUMMARY OFF) INSERT INTO m SELECT i, i FROM generate_series(0, 25) i"))
    assert "Custom Scan (ChunkGuard)" in plan and "Missing Chunks: 3" in plan, plan
    assert "ChunkGuard" in str(ok(db, "EXPLAIN UPDATE m SET time = 5"))
    assert "ChunkGuard" not in str(ok(db, "EXPLAIN UPDATE m SET value = 5"))
    ok(db, "PREPARE one AS INSERT INTO m VALUES ($1, $1)")
    for time in range(100, 200, 10):
        ok(db, f"EXECUTE one ({time})")
    assert len(chunks(db)) == 13


def copy(session, text, columns=""):
    """Copies lines into the hypertable m."""
    with session.cursor() as cursor:
        cursor.copy_expert(f"COPY m {columns} FROM STDIN (FORMAT csv)", io.StringIO(text))


def test_copy(db):
    """COPY fills chunks that are not there, evaluates defaults once, and says where in the input an error is."""
    ok(db, """CREATE TABLE m (gone int, time int NOT NULL, value int CHECK (value < 5000), id int GENERATED ALWAYS AS IDENTITY, twice int GENERATED ALWAYS AS (value * 2) STORED NOT NULL);
        ALTER TABLE m DROP COLUMN gone""")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    copy(db, "".join(f"{i},{i}\n" for i in range(100)), "(time, value)")
    assert ok(db, "SELECT count(*), sum(value), sum(twice), max(id) FROM m") == [("100", "4950", "9900", "100")]
    assert len(chunks(db)) == 10
    with pytest.raises(psycopg2.errors.CheckViolation):
        copy(db, "500,1\n600,5000\n", "(time, value)")
    with pytest.raises(psycopg2.errors.InvalidTextRepresentation, match="COPY m, line 2, column time"):
        copy(db, "500,1\nx,5\n", "(time, value)")
    if db.server_version >= 170000:
        # PostgreSQL's own COPY, for which chunks have to be there.
        with db.cursor() as cursor:
            cursor.copy_expert("COPY m (time, value) FROM STDIN (FORMAT csv, ON_ERROR ignore)", io.StringIO("5,5\nx,5\n"))
        ok(db, "DELETE FROM m WHERE id > 100")
    assert ok(db, "SELECT count(*) FROM m") == [("100",)]
    ok(db, "BEGIN READ ONLY")
    with pytest.raises(psycopg2.errors.ReadOnlySqlTransaction):
        copy(db, "5,5\n", "(time, value)")
    ok(db, "ROLLBACK")


TRIGGERS = {
    "none": "",
    "after": "CREATE TRIGGER t AFTER INSERT ON m FOR EACH ROW EXECUTE FUNCTION note()",
    "statement": "CREATE TRIGGER t AFTER INSERT ON m REFERENCING NEW TABLE AS new FOR EACH STATEMENT EXECUTE FUNCTION sum_up()",
    "before": "CREATE TRIGGER t BEFORE INSERT ON m FOR EACH ROW EXECUTE FUNCTION change()",
}


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("trigger", TRIGGERS)
def test_copy_like_a_plain_table(db, trigger):
    """Rows in any order, triggers, constraints and what they say: COPY into a hypertable, some of whose chunks are columnar, beside a plain table."""
    for schema in ("plain", "hyper"):
        ok(db, f"""CREATE SCHEMA {schema}; SET search_path = {schema}, public; CREATE TABLE device (id int PRIMARY KEY);
            INSERT INTO device SELECT generate_series(0, 9); CREATE TABLE log (n bigint);
            CREATE FUNCTION {schema}.note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (new.time); RETURN NULL; END';
            CREATE FUNCTION {schema}.sum_up() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log SELECT sum(time) FROM new; RETURN NULL; END';
            CREATE FUNCTION {schema}.change() RETURNS trigger LANGUAGE plpgsql AS
                'BEGIN IF new.time % 7 = 0 THEN RETURN NULL; END IF; IF new.value < 5000 THEN new.value = (SELECT count(*) FROM m); END IF; RETURN new; END';
            CREATE TABLE m (gone text, time int NOT NULL, device int REFERENCES device, value int CHECK (value < 5000), text text DEFAULT 'none',
                twice int GENERATED ALWAYS AS (device * 2) STORED, UNIQUE (time, device));
            ALTER TABLE m DROP COLUMN gone""")
    ok(db, "SELECT orochi.create_hypertable('hyper.m', 'time', 100)")
    ok(db, "INSERT INTO hyper.m VALUES (250, 0, 0); DELETE FROM hyper.m; ALTER TABLE _hyper_parts.m_200 SET ACCESS METHOD columnar")
    rows = [f"{i * 7919 % 1000},{(i + i // 1000) % 10},{i},{'x' * (i % 90)}\n" for i in range(3000)]
    for lines in (rows, ["5000,1,1,a\n", "5001,77,1,a\n"], ["6000,1,1,a\n", "6001,1,9999,a\n"], ["7001,1,1,a\n", "7002,2,1,a\n", "7001,1,1,a\n"], [",1,1,a\n"]):
        outcomes = []
        for schema in ("plain", "hyper"):
            ok(db, f"SET search_path = {schema}, public")
            if lines is rows:
                ok(db, TRIGGERS[trigger] or "SELECT")
            try:
                copy(db, "".join(lines), "(time, device, value, text)")
                outcomes.append("fine")
            except psycopg2.Error as error:
                place = error.diag.context or ""
                outcomes.append((error.pgcode, place.split(":")[0] if "COPY" in place else ""))
        assert outcomes[0] == outcomes[1] and (outcomes[0] == "fine") == (lines is rows), outcomes
        for table in ("m", "log"):
            assert ok(db, f"(TABLE plain.{table} EXCEPT ALL TABLE hyper.{table}) UNION ALL (TABLE hyper.{table} EXCEPT ALL TABLE plain.{table})") == []
    assert len(chunks(db, "hyper.m")) >= 10


def test_changes_of_the_same_transaction(db):
    """A transaction that has changed the hypertable, which nobody else sees, makes its chunks itself."""
    ok(db, "BEGIN")
    ok(db, "CREATE TABLE m (time int NOT NULL, device int)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(db, "INSERT INTO m VALUES (5, 1), (15, 1)")
    ok(db, "INSERT INTO m SELECT i, (SELECT max(device) FROM m) FROM generate_series(20, 59) i")
    assert ok(db, "INSERT INTO m SELECT time + 100, device FROM m WHERE time < 20 RETURNING time") == [("105",), ("115",)]
    copy(db, "205,1\n")
    ok(db, "COMMIT")
    assert ok(db, "SELECT count(*) FROM m") == [("45",)]
    assert len(chunks(db)) == 9
    ok(db, "BEGIN")
    ok(db, "ALTER TABLE m ADD COLUMN value int")
    ok(db, "INSERT INTO m VALUES (300, 1, 1)")
    ok(db, "ROLLBACK")
    ok(db, "INSERT INTO m VALUES (300, 1)")
    ok(db, "BEGIN")
    ok(db, "ALTER TABLE m ADD COLUMN value int")
    ok(db, "UPDATE m SET time = time + 1000")
    assert ok(db, "SELECT min(time) FROM m") == [("1005",)]
    ok(db, "ROLLBACK")


def test_columnar_chunks(db):
    """New chunks have the access method and the columnar options of the hypertable, and those that are there stay as they are."""
    ok(db, "CREATE TABLE m (gone int, time int NOT NULL, device int, value float8); ALTER TABLE m DROP COLUMN gone")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(db, "INSERT INTO m VALUES (5, 1, 1)")
    assert perform(db, "SELECT orochi.set_chunk_access_method('m', 'nothing')").error[0] == "42704"
    ok(db, "SELECT orochi.set_chunk_access_method('m', 'columnar')")
    ok(db, "SELECT orochi.columnar_set_options('m', compression => 'lz4', segment_by => 'device', order_by => 'time DESC')")
    ok(db, "SELECT orochi.set_chunk_time_interval('m', 20)")
    copy(db, "".join(f"{i},{i % 3},{i}\n" for i in range(100)))
    assert ok(db, "SELECT access_method, count(*) FROM orochi.chunks GROUP BY 1 ORDER BY 1") == [("columnar", "5"), ("heap", "1")]
    assert ok(db, "SELECT orochi.columnar_options('m_20')") == [("compression=lz4, segment_by=(device), order_by=(time DESC)",)]
    assert ok(db, "SELECT chunk_time_interval, chunk_access_method FROM orochi.hypertables") == [("20", "columnar")]
    assert ok(db, "UPDATE m SET value = -1 WHERE time = 50 RETURNING *") == [("50", "2", "-1")]
    assert ok(db, "SELECT count(*), sum(time) FROM m") == [("101", "4955")]
    ok(db, "SELECT orochi.set_chunk_access_method('m', NULL)")
    ok(db, "INSERT INTO m VALUES (1000, 1, 1)")
    assert ok(db, "SELECT access_method FROM orochi.chunks WHERE range_start = '1000'") == [("heap",)]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("kind, interval, values, limit, older, newer", [
    ("timestamptz", "INTERVAL '1 day'", ("2024-01-01 12:00+00", "2024-01-02 12:00+00", "2024-01-03 12:00+00"), "TIMESTAMPTZ '2024-01-02 23:00+00'", 1, 1),
    ("timestamp", "INTERVAL '1 day'", ("2024-01-01 12:00", "2024-01-02 12:00", "2024-01-03 12:00"), "DATE '2024-01-03'", 2, 1),
    ("date", "INTERVAL '1 day'", ("2024-01-01", "2024-01-02", "2024-01-03"), "DATE '2024-01-02'", 1, 2),
    ("bigint", "10", ("5", "15", "25"), "20", 2, 1),
    ("uuid", "INTERVAL '1 day'", ("018cc251-f400-7000-8000-000000000000", "018cc778-5000-7000-8000-000000000000", "018ccc9e-ac00-7000-8000-000000000000"),
     "TIMESTAMPTZ '2024-01-02 00:00+00'", 1, 2),
])
def test_chunks_by_age(db, kind, interval, values, limit, older, newer):
    """Chunks are listed and dropped that lie wholly on one side of a moment."""
    ok(db, f"SET timezone = 'UTC'; CREATE TABLE m (time {kind})")
    ok(db, f"SELECT orochi.create_hypertable('m', 'time', {interval})")
    ok(db, f"INSERT INTO m VALUES ('{values[2]}'), ('{values[0]}'), ('{values[1]}')")
    shown = ok(db, "SELECT orochi.show_chunks('m')")
    assert shown == ok(db, "SELECT chunk FROM orochi.chunks ORDER BY range_start") and len(shown) == 3
    assert ok(db, f"SELECT orochi.show_chunks('m', older_than => {limit})") == shown[:older]
    assert ok(db, f"SELECT orochi.show_chunks('m', newer_than => {limit})") == shown[3 - newer:]
    assert ok(db, "SELECT orochi.show_chunks('m', created_before => INTERVAL '1 hour')") == []
    assert ok(db, "SELECT orochi.show_chunks('m', created_after => now() - INTERVAL '1 hour')") == shown
    assert ok(db, "SELECT count(*) FROM orochi.chunks WHERE created_at BETWEEN now() - INTERVAL '1 hour' AND now()") == [("3",)]
    assert ok(db, f"SELECT orochi.drop_chunks('m', older_than => {limit})") == [(f"_public_parts.{name}",) for name, in shown[:older]]
    assert ok(db, "SELECT orochi.show_chunks('m')") == shown[older:]
    assert ok(db, "SELECT count(*) FROM m") == [(str(3 - older),)]


def test_drop_chunks(server, db, database):
    """Rows that a foreign key refers to keep their chunk, and nobody waits for a call that drops nothing."""
    ok(db, "CREATE TABLE m (time int PRIMARY KEY); CREATE TABLE plain (time int); SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(db, "CREATE TABLE note (time int REFERENCES m); INSERT INTO m VALUES (5), (15), (25); INSERT INTO note VALUES (15)")
    for call, code in [("'m'", "22023"), ("'m', older_than => INTERVAL '1 day'", "22023"), ("'m', older_than => '10 days'", "22P02"), ("'plain', 10", "42809"),
                       ("'m', 20", "23503")]:
        assert perform(db, f"SELECT orochi.drop_chunks({call})").error[0] == code, call
    reader = server.connect(database)
    ok(reader, "BEGIN; SELECT count(*) FROM m")
    ok(db, "SET lock_timeout = '300ms'")
    assert ok(db, "SELECT orochi.drop_chunks('m', older_than => 0)") == []
    assert perform(db, "SELECT orochi.drop_chunks('m', older_than => 10)").error[0] == "55P03"
    ok(reader, "COMMIT")
    reader.close()
    assert ok(db, "SELECT orochi.drop_chunks('m', older_than => 10)") == [("_public_parts.m_0",)]
    ok(db, "CREATE ROLE stranger; SET ROLE stranger")
    try:
        assert perform(db, "SELECT orochi.drop_chunks('m', newer_than => 20)").error[0] == "42501"
    finally:
        ok(db, "RESET ROLE; DROP ROLE stranger")
    assert ok(db, "SELECT time FROM m ORDER BY 1") == [("15",), ("25",)]


@pytest.mark.slow
@pytest.mark.skipif(not settings.COLUMNAR, reason="compressed chunks are columnar")
def test_compression(server, db, database):
    """A chunk on the heap becomes columnar, a columnar one gets full stripes, and either stays writable."""
    ok(db, "CREATE TABLE m (time int NOT NULL, device int, value float8, PRIMARY KEY (time, device))")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10000)")
    ok(db, "SELECT orochi.columnar_set_options('m', segment_by => 'device', order_by => 'time')")
    ok(db, "INSERT INTO m SELECT i, i % 7, i / 8.0 FROM generate_series(0, 19999) i")
    ok(db, "CREATE TABLE copy AS TABLE m")
    methods = "SELECT access_method FROM orochi.chunks ORDER BY range_start::int"
    assert ok(db, "SELECT orochi.compress_chunk(c) FROM orochi.show_chunks('m', older_than => 10000) c") == [("m_0",)]
    assert ok(db, methods) == [("columnar",), ("heap",)]
    assert ok(db, "SELECT orochi.columnar_options('m_0')") == ok(db, "SELECT orochi.columnar_options('m')")
    # Sorted while they were written.
    ok(db, "SET max_parallel_workers_per_gather = 0")
    assert ok(db, "SELECT device FROM m_0") == ok(db, "SELECT device FROM m_0 ORDER BY device")
    for table in ("m", "copy"):
        ok(db, f"UPDATE {table} SET value = 1 WHERE time % 10 = 3; DELETE FROM {table} WHERE time % 10 = 4;"
               f" INSERT INTO {table} SELECT i, 9, i FROM generate_series(0, 19999, 10) i")
    ok(db, "INSERT INTO m VALUES (3, 3, 5), (3, 9, 5) ON CONFLICT (time, device) DO UPDATE SET value = m.value + excluded.value")
    ok(db, "UPDATE copy SET value = 6 WHERE time = 3; INSERT INTO copy VALUES (3, 9, 5)")
    other = server.connect(database)
    ok(db, "BEGIN; INSERT INTO m VALUES (7, 100, 1); INSERT INTO copy VALUES (7, 100, 1)")
    assert ok(db, "SELECT orochi.compress_chunk('m_0')") == [("m_0",)]
    assert ok(other, "SELECT count(*) FROM m_0 WHERE device = 100") == [("0",)]
    ok(db, "COMMIT")
    other.close()
    same = "(TABLE m EXCEPT ALL TABLE copy) UNION ALL (TABLE copy EXCEPT ALL TABLE m)"
    assert ok(db, same) == []
    ok(db, "SELECT orochi.compress_chunk(c), orochi.decompress_chunk(c) FROM orochi.show_chunks('m') c")
    assert ok(db, methods) == [("heap",), ("heap",)]
    assert ok(db, same) == []
    for call, code in (("compress_chunk('m')", "42809"), ("compress_chunk('copy')", "42809"), ("decompress_chunk('m_0', false)", "42710")):
        assert perform(db, f"SELECT orochi.{call}").error[0] == code, call


def test_conditions_that_depend_on_now(db):
    """Chunks that are too old are not planned, whoever asks; and no row of a prepared statement is left out later."""
    ok(db, "CREATE TABLE m (time timestamptz NOT NULL, value int)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', INTERVAL '1 day', create_default_indexes => false)")
    ok(db, "INSERT INTO m SELECT date_trunc('day', now()) - i * INTERVAL '1 day', i FROM generate_series(0, 99) i")
    ok(db, "CREATE TABLE plain AS TABLE m; CREATE VIEW v AS SELECT value, time AS at FROM m")

    def planned(condition, table="m"):
        plan = "\n".join(line for line, in ok(db, f"EXPLAIN SELECT * FROM {table} WHERE {condition}"))
        removed = re.search(r"Subplans Removed: (\d+)", plan)
        return len(re.findall(r"Scan on m_", plan)) + int(removed[1] if removed else 0)

    for condition, most in [
        ("time > now() - INTERVAL '3 hours'", 2), ("now() - INTERVAL '3 days' <= time AND value >= 0", 7), ("time >= current_date - 3", 8),
        ("time > now() - INTERVAL '1 month'", 40), ("time > date_trunc('day', now() - INTERVAL '2 days')", 7), ("time > current_timestamp", 2),
        ("time > now()::timestamp - INTERVAL '1 day'", 5),
    ]:
        assert planned(condition) <= most, condition
        assert planned(condition.replace("time", "at").replace("current_atstamp", "current_timestamp").replace("::atstamp", "::timestamp"), "v") <= most
        # Chunks without a row are left out for good reason only.
        rows = [ok(db, f"SELECT count(*), sum(value) FROM {table} WHERE {condition}") for table in ("m", "plain")]
        assert rows[0] == rows[1], condition
    # Of these a later moment may have more rows.
    for condition in ("time < now()", "time > now() - value * INTERVAL '1 day'", "time <> now()", "NOT time > now() - INTERVAL '1 day'"):
        assert planned(condition) == 100, condition
    joined = "SELECT count(*) FROM {} a LEFT JOIN {} b ON a.value = b.value AND b.time > now() - INTERVAL '4 days' WHERE a.time > now() - INTERVAL '10 days'"
    assert ok(db, joined.format("m", "m")) == ok(db, joined.format("plain", "plain"))


@pytest.mark.slow
def test_the_next_chunk_comes_by_itself(db):
    """Before the present chunk ends, of a table that has one."""
    ok(db, "CREATE TABLE m (time timestamptz NOT NULL); CREATE TABLE idle (time timestamptz NOT NULL)")
    ok(db, "SELECT orochi.create_hypertable(name, 'time', INTERVAL '30 seconds') FROM (VALUES ('m'), ('idle')) t (name)")

    def is_ahead():
        # Whoever looks for the next chunk may come when the first one has passed: only who goes on writing has a present one.
        ok(db, "INSERT INTO m VALUES (now())")
        return ok(db, "SELECT max(range_start::timestamptz) > clock_timestamp() FROM orochi.chunks") == [("t",)]
    process.wait_until(is_ahead, 60, "the next chunk is there", 0.2)
    assert chunks(db, "idle") == []


@pytest.mark.slow
def test_chunks_are_partitions(make_server):
    """A table becomes a chunk and stops being one, and chunks lie in the tablespace that the hypertable names."""
    server = make_server(config={"allow_in_place_tablespaces": "on"}, name="partitions")
    server.create_database("partitions")
    session = server.connect("partitions")
    ok(session, "CREATE TABLESPACE elsewhere LOCATION ''")
    ok(session, "CREATE TABLE m (time int NOT NULL, value int)")
    ok(session, "SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(session, "CREATE TABLE old (time int NOT NULL, value int); INSERT INTO old VALUES (-5, 1), (15, 2)")
    ok(session, "ALTER TABLE m ATTACH PARTITION old FOR VALUES FROM (-100) TO (20)")
    ok(session, "ALTER TABLE ONLY m SET TABLESPACE elsewhere")
    ok(session, "INSERT INTO m VALUES (7, 3), (21, 4)")
    assert sorted(chunks(session)) == [("-100", "20"), ("20", "30")]
    spaces = "SELECT tablename, tablespace FROM pg_tables WHERE tablename IN ('old', 'm_20') ORDER BY 1"
    assert ok(session, spaces) == [("m_20", "elsewhere"), ("old", None)]
    ok(session, "ALTER TABLE old SET TABLESPACE elsewhere; ALTER TABLE m DETACH PARTITION old")
    ok(session, "INSERT INTO m VALUES (7, 3)")
    assert chunks(session) == [("0", "10"), ("20", "30")] and ok(session, "SELECT count(*) FROM old") == [("3",)]
    session.close()


def test_errors_of_the_maker(server, db, database):
    """What keeps a chunk from being made is the statement's error, and nothing stays behind."""
    ok(db, """CREATE FUNCTION most() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1000; END';
        CREATE TABLE device (id int PRIMARY KEY); INSERT INTO device VALUES (1);
        CREATE TABLE m (time int NOT NULL, device int REFERENCES device CHECK (device < most()))""")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(db, "CREATE OR REPLACE FUNCTION most() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''not today''; END'")
    outcome = perform(db, "INSERT INTO m VALUES (1, 1)")
    assert outcome.error == ("P0001", None, "not today"), outcome
    ok(db, "CREATE OR REPLACE FUNCTION most() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1000; END'")
    other = server.connect(database)
    ok(other, "BEGIN; LOCK TABLE m IN SHARE UPDATE EXCLUSIVE MODE")
    ok(db, "SET lock_timeout = '300ms'")
    assert perform(db, "INSERT INTO m VALUES (1, 1)").error[0] == "55P03"
    ok(db, "RESET lock_timeout; SET statement_timeout = '1s'")
    assert perform(db, "INSERT INTO m VALUES (1, 1)").error[0] == "57014"
    ok(db, "RESET statement_timeout")
    assert ok(db, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'orochi chunk maker'") == [("0",)]
    ok(other, "COMMIT")
    other.close()
    ok(db, "INSERT INTO m VALUES (1, 1)")
    assert chunks(db) == [("0", "10")]


def test_rights(db):
    """Who may insert gets chunks, which belong to the hypertable's owner; who does not own a table cannot make it a hypertable."""
    ok(db, "CREATE ROLE keeper; CREATE ROLE writer; CREATE SCHEMA kept AUTHORIZATION keeper; GRANT USAGE ON SCHEMA kept TO writer")
    try:
        ok(db, "SET ROLE keeper; CREATE TABLE kept.m (time int NOT NULL); GRANT INSERT ON kept.m TO writer")
        ok(db, "SET ROLE writer")
        assert perform(db, "SELECT orochi.create_hypertable('kept.m', 'time', 10)").error[0] == "42501"
        ok(db, "SET ROLE keeper")
        ok(db, "SELECT orochi.create_hypertable('kept.m', 'time', 10)")
        ok(db, "SET ROLE writer")
        ok(db, "INSERT INTO kept.m VALUES (1)")
        ok(db, "RESET ROLE")
        assert ok(db, "SELECT relowner::regrole FROM pg_class WHERE relname = 'm_0'") == [("keeper",)]
    finally:
        perform(db, "RESET ROLE; DROP OWNED BY keeper, writer CASCADE; DROP ROLE keeper; DROP ROLE writer")


def test_dump_and_restore(server, db, database):
    """A restored hypertable makes chunks as the dumped one did."""
    ok(db, "CREATE TABLE m (time timestamptz NOT NULL, value int)")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', INTERVAL '1 month')")
    ok(db, "INSERT INTO m SELECT timestamptz '2024-01-01' + i * interval '1 day', i FROM generate_series(0, 99) i")
    dump = server.run("pg_dump", server.dsn(database)).stdout
    server.query("CREATE DATABASE restored")
    try:
        server.run("psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", "-d", server.dsn("restored"), "-f", "-", stdin=dump)
        restored = server.connect("restored")
        ok(restored, "INSERT INTO m VALUES ('2025-01-15', 1)")
        made = "SELECT chunk, created_at FROM orochi.chunks ORDER BY 1 LIMIT 4"
        assert ok(restored, made) == ok(db, made)
        assert ok(restored, "SELECT count(*), count(DISTINCT tableoid) FROM m") == [("101", "5")]
        restored.close()
    finally:
        server.query("DROP DATABASE restored WITH (FORCE)")


def test_foreign_keys_are_those_of_attach_partition(db):
    """The catalog says of a chunk's foreign keys what it says of those of a partition that was attached by hand."""
    ok(db, """CREATE TABLE device (id int PRIMARY KEY, n int UNIQUE); INSERT INTO device VALUES (1, 1);
        CREATE TABLE m (gone int, time int NOT NULL, d int REFERENCES device ON DELETE CASCADE,
            n int CONSTRAINT own_name REFERENCES device (n) ON UPDATE SET NULL DEFERRABLE INITIALLY DEFERRED);
        ALTER TABLE m DROP COLUMN gone""")
    ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
    ok(db, "INSERT INTO m VALUES (5, 1, 1)")
    ok(db, "CREATE TABLE _public_parts.byhand (LIKE m); ALTER TABLE m ATTACH PARTITION byhand FOR VALUES FROM (10) TO (20)")
    made, attached = (ok(db, f"""SELECT to_jsonb(c) - '{{oid,conrelid}}'::text[], pg_get_constraintdef(c.oid),
            (SELECT jsonb_agg(to_jsonb(t) - '{{oid,tgrelid,tgname,tgconstraint}}'::text[] ORDER BY tgfoid) FROM pg_trigger t WHERE t.tgconstraint = c.oid),
            (SELECT string_agg(refclassid::regclass::text || d.deptype::text, ' ' ORDER BY refclassid, d.deptype, refobjsubid) FROM pg_depend d
                WHERE d.objid = c.oid AND classid = 'pg_constraint'::regclass)
        FROM pg_constraint c WHERE conrelid = (SELECT chunk FROM orochi.chunks WHERE range_start = '{start}') AND contype = 'f' ORDER BY conname""")
                      for start in (0, 10))
    assert len(made) == 2
    assert made == attached


class Writer(Actor):
    """Inserts a row at a time into chunks in random order; with devices, the row's device first."""

    def __init__(self, server, database, number, devices):
        super().__init__(server, database, f"writer{number}", settings.SEED)
        self.devices, self.number = devices, number
        self.ids = itertools.count(number * 1_000_000)
        self.waits, self.errors = [], Counter()
        self.rows = 0

    def turn(self):
        time_of_row, device = self.random.randrange(CHUNKS * LENGTH), next(self.ids)
        start = time.monotonic()
        statements = [f"INSERT INTO m VALUES ({time_of_row}, {device if self.devices else 'NULL'})"]
        if self.devices:
            statements = ["BEGIN", f"INSERT INTO device VALUES ({device}, {device})", *statements, "COMMIT"]
        for statement in statements:
            ok(self.connection, statement)
        self.waits.append(time.monotonic() - start)
        self.rows += 1

    def _handle(self, error):
        # No conflict is excused here.
        self.failures.append(f"{self.name}: {error}")
        self._roll_back()


class Changer(Actor):
    """Waits for a lock on the hypertable that writers have to queue behind."""

    def turn(self):
        ok(self.connection, "ALTER TABLE m ALTER COLUMN device SET DEFAULT NULL")
        self.pause(0.5)


@pytest.mark.slow
@pytest.mark.parametrize("devices", ["none", "table", "hypertable"])
def test_many_sessions(make_server, devices):
    """Sessions that all need new chunks, and DDL that waits for them, meet no deadlock and no other error."""
    server = make_server(config={"max_worker_processes": "16", "deadlock_timeout": "500ms", "max_connections": "60", "log_lock_waits": "on"}, name="chunks")
    server.create_database("chunks")
    session = server.connect("chunks")
    ok(session, "CREATE TABLE device (id bigint PRIMARY KEY, time bigint NOT NULL UNIQUE)" if devices != "hypertable" else
       "CREATE TABLE device (id bigint, time bigint NOT NULL, PRIMARY KEY (id, time))")
    if devices == "hypertable":
        ok(session, "SELECT orochi.create_hypertable('device', 'time', 1000000)")
    key = {"none": "", "table": ", FOREIGN KEY (device) REFERENCES device",
           "hypertable": ", twin bigint GENERATED ALWAYS AS (device) STORED, FOREIGN KEY (device, twin) REFERENCES device"}[devices]
    ok(session, f"CREATE TABLE m (time int NOT NULL, device bigint{key})")
    ok(session, f"SELECT orochi.create_hypertable('m', 'time', {LENGTH})")
    writers = [Writer(server, "chunks", number, devices != "none") for number in range(WRITERS)]
    with Cast([*writers, Changer(server, "chunks", "changer", settings.SEED)]) as cast:
        cast.play(SECONDS)
    assert int(ok(session, "SELECT count(*) FROM m")[0][0]) == sum(writer.rows for writer in writers)
    assert len(chunks(session)) == min(CHUNKS, len(ok(session, f"SELECT DISTINCT time / {LENGTH} FROM m")))
    waits = sorted(wait for writer in writers for wait in writer.waits)
    print(f"{devices}: {len(waits)} transactions, p99 {waits[len(waits) * 99 // 100] * 1000:.0f} ms, longest {waits[-1] * 1000:.0f} ms")
    session.close()
