"""Reports of fields that match no column, and of columns that receive no value."""

import datetime
import decimal
from contextlib import closing

import pytest

from harness import settings
from harness.pipeline_sources import stop
from harness.pipelines import alter, create, json_lines, start, wait_for, wait_for_messages, write
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

NAMES = "SELECT kind, name FROM orochi.pipeline_unmatched(1)"
DETAIL = "SELECT detail FROM orochi.pipeline_status(1)"
BEAK = 'column "beak_length_mm" has received no value; field "Beak Length (mm)" matches no column'


def preview_notices(session, pipeline=1):
    notices = perform(session, f"SELECT * FROM orochi.preview_pipeline({pipeline})").notices
    return "; ".join(sorted(notice.splitlines()[0].removeprefix("NOTICE:  ") for notice in notices))


def test_reports_follow_the_data(db, folder):
    """A column that has had a value is not reported after a restart, and one with a default never."""
    ok(db, "CREATE TABLE t (id serial, sparse int, beak_length_mm float)")
    write(folder / "a", json_lines({"sparse": 1, "Beak Length (mm)": 39.1}))
    create(db, "file", "t", path=str(folder))
    assert preview_notices(db) == BEAK
    ok(db, "SELECT orochi.start_pipeline(1)")
    wait_for(db, DETAIL, [(BEAK,)])
    assert not ok(db, "SELECT FROM orochi.health() WHERE \"check\" = 'pipeline'")
    alter(db, 1, mapping={"beak_length_mm": '$."Beak Length (mm)"'})
    wait_for(db, NAMES, [("column", "beak_length_mm")])
    write(folder / "b", json_lines({"Beak Length (mm)": 40, 'new"; --': "x"}))
    wait_for(db, NAMES, [("field", 'new"; --')])
    ok(db, ok(db, "SELECT statement FROM orochi.pipeline_unmatched(1)")[0][0])
    write(folder / "c", json_lines({'new"; --': "y"}))
    wait_for(db, DETAIL, [(None,)])
    assert ok(db, "TABLE t ORDER BY id") == [("1", "1", None, None), ("2", None, "40", None), ("3", None, None, "y")]


@pytest.mark.slow
def test_ignored_shadowed_and_partition_fields(db, folder):
    ok(db, "CREATE TABLE t (id int, note text, empty int)")
    (folder / "year=2024").mkdir()
    write(folder / "year=2024" / "a", "id,_id,note,extra\n1,2,x,y\n")
    start(db, "file", "t", "csv", path=str(folder), extra_fields="ignore", mapping={"note": "DEFAULT"})
    wait_for(db, "SELECT name, statement IS NULL FROM orochi.pipeline_unmatched(1)", [("empty", "t"), ("_id", "t"), ("extra", "f"), ("year", "f")])
    assert ok(db, DETAIL) == [('column "empty" has received no value',)]
    ok(db, "CREATE ROLE unmatched_stranger; SET ROLE unmatched_stranger")
    assert not ok(db, NAMES)
    ok(db, "RESET ROLE; DROP ROLE unmatched_stranger")


@pytest.mark.slow
def test_names_that_are_data(db, folder):
    ok(db, "CREATE TABLE t (id int)")
    write(folder / "a", json_lines({"_id": 0, "id": 0, "\0" + "ä" * 5000: 1}, *({"id": n, f"key {n}": n} for n in range(1, 6000))))
    wait_for_messages(db, start(db, "file", "t", path=str(folder)), 6000)
    write(folder / "b", json_lines({"id": 0, "other": 1}))
    wait_for_messages(db, 1, 6001)
    assert ok(db, "SELECT count(*), max(length(name)) FROM orochi.pipeline_unmatched(1)") == [("100", "200")]
    (detail,), = ok(db, DETAIL)
    assert "further fields" in detail and 'field "_id" is not loaded' in detail


@pytest.mark.slow
@pytest.mark.parametrize("form", ["parquet", "avro"])
def test_offered_columns_have_the_declared_types(db, folder, tools, form):
    rows = [{"id": 1, "at": None, "price": None, "tags": []}, {"id": 2, "at": datetime.datetime(2024, 3, 1), "price": decimal.Decimal("1.50"), "tags": ["a"]}]
    if form == "parquet":
        tools.parquet.write_table(tools.arrow.Table.from_pylist(rows), folder / "a")
    else:
        types = {"id": "int", "at": ["null", {"type": "long", "logicalType": "local-timestamp-micros"}], "tags": {"type": "array", "items": "string"},
                 "price": ["null", {"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2}]}
        with open(folder / "a", "wb") as file:
            tools.avro.writer(file, {"type": "record", "name": "r", "fields": [{"name": name, "type": kind} for name, kind in types.items()]}, rows)
    ok(db, "CREATE TABLE t (id int)")
    wait_for_messages(db, start(db, "file", "t", form, path=str(folder)), 2)
    statements = [statement for statement, in ok(db, "SELECT statement FROM orochi.pipeline_unmatched(1)")]
    assert [statement.removeprefix("ALTER TABLE public.t ADD COLUMN ") for statement in statements] == [
        "at timestamp without time zone", "price numeric", "tags jsonb"]
    ok(db, ";".join([*statements, "TRUNCATE t", "SELECT orochi.seek_pipeline(1, NULL, 'earliest')"]))
    wait_for(db, "TABLE t ORDER BY id", [("1", None, None, "[]"), ("2", "2024-03-01 00:00:00", "1.50", '["a"]')])
    assert not ok(db, NAMES)


@pytest.mark.slow
def test_reports_are_dumped(server, database, db, folder):
    ok(db, "CREATE TABLE t (id int, beak_length_mm float)")
    write(folder / "a", json_lines({"id": 1, "Beak Length (mm)": 39.1}))
    wait_for_messages(db, start(db, "file", "t", path=str(folder)), 1)
    stop(db, 1)
    server.query("CREATE DATABASE unmatched TEMPLATE template0")
    try:
        server.psql(server.run("pg_dump", "-d", server.dsn(database)).stdout, "unmatched")
        with closing(server.connect("unmatched")) as copy:
            assert ok(copy, NAMES) == [("column", "beak_length_mm"), ("field", "Beak Length (mm)")]
    finally:
        server.query("DROP DATABASE unmatched WITH (FORCE)")


@pytest.mark.slow
def test_reports_on_a_cluster(cluster, folder):
    write(folder / "a", json_lines({"id": 1, "Beak Length (mm)": 39.1}))
    with closing(cluster.connect(1)) as first, closing(cluster.connect(2)) as second:
        ok(first, "CREATE TABLE penguins (id int, beak_length_mm float); SELECT orochi.create_distributed_table('penguins', 'id', 2)")
        pipeline = create(first, "file", "penguins", name="penguins", path=str(folder))
        assert preview_notices(second, pipeline) == BEAK
        ok(first, f"SELECT orochi.start_pipeline({pipeline})")
        wait_for(second, f"SELECT detail FROM orochi.pipeline_status({pipeline})", [(BEAK,)])
        ok(first, f"SELECT orochi.move_pipeline({pipeline}, 2)")
        assert ok(first, f"SELECT name FROM orochi.pipeline_unmatched({pipeline})") == [("beak_length_mm",), ("Beak Length (mm)",)]
        ok(first, f"SELECT orochi.drop_pipeline({pipeline}); DROP TABLE penguins")
