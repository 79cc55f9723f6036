"""Batches give the rows and errors that one INSERT per message gives, on every kind of target."""

import random

import pytest

from harness import settings
from harness.pipelines import json_lines, load, start, wait_for, wait_for_failure, write
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers")

COLUMNS = """(id int, gone int, day date DEFAULT '2024-01-01', n smallint NOT NULL DEFAULT 7 CHECK (n <> 13), f float8, code varchar(3), words tsvector,
    twice int GENERATED ALWAYS AS (n * 2) STORED, PRIMARY KEY (id, day))"""
#: Good and bad values of each optional field.
VALUES = {"day": (["2024-01-01", "2024-03-05"], ["never", None]), "n": (["-5", " 4", "+1"], ["13", "40000", "x", None]),
          "f": (["0.1", "-0", "NaN", "1e-310", ".5", None], ["1e999", "1e-999"]), "code": (["", "äöü", "ab    ", None], ["abcd"]),
          "words": (["a b"], ["'open"])}


def compare_with_inserts(session, folder, setup):
    chance, count = random.Random(settings.SEED), settings.size(400, 20_000)
    messages = [{"id": str(i if chance.random() > 0.05 else i // 2),
                 **{name: chance.choice(values[chance.random() < 0.03]) for name, values in VALUES.items() if chance.random() < 0.6}} for i in range(count)]
    for table in ("loaded", "inserted"):
        ok(session, f"CREATE TABLE {table} {COLUMNS}; ALTER TABLE {table} DROP gone")
    try:
        ok(session, setup)
        errors = [perform(session, f"INSERT INTO inserted ({', '.join(row)}) VALUES %s", (tuple(row.values()),)).error for row in messages]
        letters = load(session, folder, "loaded", messages)
        assert len(letters) == sum(map(bool, errors)) and {code for code, _ in letters} == {error[0] for error in errors if error}
        assert all('"loaded_pkey"' in error for code, error in letters if code == "23505")
        assert ok(session, "TABLE loaded ORDER BY id, day") == ok(session, "TABLE inserted ORDER BY id, day")
    finally:
        perform(session, "DROP TABLE loaded, inserted")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("setup", [
    "SELECT", "ALTER TABLE loaded SET ACCESS METHOD columnar", "SELECT orochi.create_hypertable('loaded', 'day')",
    "SELECT orochi.create_distributed_table('loaded', 'id', 3)", "ALTER TABLE loaded ENABLE ROW LEVEL SECURITY",
], ids=["heap", "columnar", "hypertable", "sharded", "policies"])
def test_local_targets(db, folder, setup):
    compare_with_inserts(db, folder, setup)


@pytest.mark.slow(keep=1)
@pytest.mark.once
@pytest.mark.parametrize("setup", ["create_distributed_table('loaded', 'id', 3)", "create_reference_table('loaded')"], ids=["distributed", "reference"])
def test_cluster_targets(cluster, folder, setup):
    session = cluster.connect()
    compare_with_inserts(session, folder, f"SELECT orochi.{setup}")
    session.close()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["date", "timestamp", "timestamptz"])
def test_iso_times(db, folder, kind):
    """The shortcut for ISO 8601 agrees with the input function, on valid and invalid values."""
    chance = random.Random(settings.SEED)
    parts = [["0000", "0001", "1900", "1999", "2000", "2024", "2100", "9999"], [f"-{month:02}" for month in range(1, 14)], ["-01", "-28", "-29", "-31"],
             "T ", ["00:00:00", "23:59:59", "12:34:56", "24:00:00", "23:59:60", "10:60:00"], ["", ".5", ".000001", ".999999", ".1234567"],
             ["", "Z", "+00", "-05:30", "+15:59", "+16", "-0100", " BC"]]
    texts = ["".join(map(chance.choice, parts[:3] if kind == "date" else parts)) for _ in range(settings.size(500, 20_000))]
    ok(db, f"CREATE TABLE t (written text, v {kind})")
    letters = load(db, folder, "t", [{"written": text, "v": text} for text in texts])
    assert ok(db, f"SELECT * FROM t WHERE v <> written::{kind}") == []
    assert len(letters) == sum(bool(perform(db, f"SELECT %s::{kind}", (text,)).error) for text in texts)


def test_bad_values_do_not_split_the_batch(db, folder):
    """One statement writes all good rows, whichever fields they have."""
    ok(db, "CREATE TABLE t (id int, a text, n serial)")
    messages = [{"id": "x" if i % 3 == 0 else i, **({"a": "a"} if i % 2 else {})} for i in range(3000)]
    assert len(load(db, folder, "t", messages)) == 1000
    assert ok(db, "SELECT count(*), max(n), count(DISTINCT xmin::text || ' ' || cmin::text) FROM t") == [("2000", "2000", "1")]


def test_triggers_and_deferred_constraints(db, folder):
    """The rows of one message are rejected together."""
    ok(db, """CREATE DOMAIN required AS int NOT NULL; CREATE TABLE audit (twice int);
        CREATE TABLE t (id int PRIMARY KEY, parent required REFERENCES t INITIALLY DEFERRED, earlier int, twice int GENERATED ALWAYS AS (id * 2) STORED);
        CREATE FUNCTION before() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            IF NEW.id = 4 THEN RAISE 'no'; END IF; NEW.earlier = count(*) FROM t; RETURN NEW; END$$;
        CREATE FUNCTION after() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO audit SELECT twice FROM added; RETURN NULL; END$$;
        CREATE TRIGGER b BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION before();
        CREATE TRIGGER a AFTER INSERT ON t REFERENCING NEW TABLE AS added EXECUTE FUNCTION after()""")
    rows = [{"id": i, "parent": 99 if i == 2 else 1} for i in range(7)]
    assert [code for code, _ in load(db, folder, "t", [rows[1], rows[2], rows[3:5], {"id": 5}, rows[6]])] == ["23503", "P0001", "23502"]
    assert ok(db, "SELECT id, earlier FROM t FULL JOIN audit USING (twice) ORDER BY id") == [("1", "0"), ("6", "1")]


def test_continuous_aggregate(db, folder):
    """Late rows invalidate their buckets, also when the first attempt to write them is rolled back."""
    ok(db, """CREATE TABLE t (at timestamptz PRIMARY KEY, v int); SELECT orochi.create_hypertable('t', 'at');
        INSERT INTO t VALUES ('2024-01-01', 1), ('2024-03-01', 1)""")
    query = "SELECT orochi.time_bucket('1 day', at), sum(v) FROM t GROUP BY 1"
    ok(db, f"CREATE MATERIALIZED VIEW daily WITH (orochi.continuous) AS {query}")
    late = [{"at": at, "v": 5} for at in ("2024-01-02", "2024-01-01", "2024-01-01 10:00", "2023-06-01")]
    for mode, rejected in (("insert", 1), ("upsert", 0)):
        assert len(load(db, folder, "t", late, mode=mode)) == rejected
        ok(db, "CALL orochi.refresh_continuous_aggregate('daily', NULL, NULL)")
        assert ok(db, "TABLE daily ORDER BY 1") == ok(db, f"{query} ORDER BY 1")


def test_view(db, folder):
    ok(db, "CREATE TABLE t (id int, n int DEFAULT 5); CREATE VIEW v AS SELECT * FROM t WHERE id > 0 WITH CHECK OPTION")
    assert [code for code, _ in load(db, folder, "v", [{"id": 1}, {"id": 0}, {"id": 2, "n": None}])] == ["44000"]
    assert ok(db, "TABLE t ORDER BY id") == [("1", "5"), ("2", None)]


def test_failing_default_stops_the_pipeline(db, folder):
    """An exhausted sequence, or one that outgrows its column, is not the fault of a message."""
    ok(db, "CREATE SEQUENCE s MAXVALUE 32767; SELECT setval('s', 32767); CREATE TABLE t (id int, n smallint DEFAULT nextval('s'))")
    write(folder / "a.json", json_lines({"id": 1}, {"id": 2}))
    start(db, "file", "t", path=f"{folder}/a.json")
    wait_for_failure(db, 1, "maximum value")
    ok(db, "ALTER SEQUENCE s NO MAXVALUE")
    wait_for_failure(db, 1, "out of range")
    ok(db, "ALTER TABLE t ALTER n TYPE int")
    wait_for(db, "SELECT rows, rejected FROM orochi.pipeline_stats(1)", [("2", "0")])


def test_altered_columns(db, folder):
    """Finished files do not mind a dropped column, and a refused file is loaded once its column exists."""
    ok(db, "CREATE TABLE t (old text, id int)")
    write(folder / "a.csv", "old,id\nx,1\n")
    start(db, "file", "t", "csv", path=f"{folder}/*.csv")
    wait_for(db, "TABLE t", [("x", "1")])
    ok(db, "ALTER TABLE t DROP old")
    write(folder / "b.csv", "id\n2\n")
    write(folder / "c.csv", "id,new\n3,y\n")
    wait_for_failure(db, 1, "c.csv")
    ok(db, "ALTER TABLE t ADD new text")
    wait_for(db, "TABLE t ORDER BY id", [("1", None), ("2", None), ("3", "y")])
    wait_for(db, "SELECT status FROM orochi.pipelines", [("running",)])


def test_server_encoding(server, folder):
    server.query("CREATE DATABASE latin_pipeline ENCODING LATIN1 LOCALE 'C' TEMPLATE template0")
    try:
        session = server.connect("latin_pipeline")
        ok(session, "CREATE EXTENSION orochi; CREATE TABLE t (name text, n int)")
        assert [code for code, _ in load(session, folder, "t", [{"name": "ä"}, {"name": "€"}, {"n": "ä"}])] == ["22P05", "22P02"]
        assert ok(session, "SELECT ascii(name), length(name) FROM t") == [("228", "1")]
        session.close()
    finally:
        server.query("DROP DATABASE latin_pipeline WITH (FORCE)")
