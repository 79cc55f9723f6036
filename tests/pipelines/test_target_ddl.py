"""Pipelines whose table is converted, or has a column renamed."""

import pytest

from harness import settings
from harness.mirror import KINDS, mirror
from harness.pipelines import alter, create, json_lines, start, wait_for, write
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

FAILURES = "SELECT detail FROM orochi.health() WHERE \"check\" = 'pipeline'"


def test_conversions_keep_the_checkpoints(db, folder):
    ok(db, "CREATE TABLE t (id int)")
    start(db, "file", "t", path=str(folder))
    for number, conversion in enumerate([KINDS["single-shard"], KINDS["distributed"], "orochi.undistribute_table('t')"]):
        ok(db, f"SELECT {conversion}")
        write(folder / f"{number}.json", json_lines({"id": number}))
        wait_for(db, "TABLE t ORDER BY id", [(str(key),) for key in range(number + 1)], 120)


def test_renamed_column(db, folder):
    ok(db, "CREATE TABLE t (id int, amount int); CREATE TABLE other (LIKE t)")
    write(folder / "a.json", json_lines({"id": 1, "amount": 5}))
    start(db, "file", "t", path=str(folder))
    wait_for(db, "TABLE t", [("1", "5")], 120)
    ok(db, "BEGIN; ALTER TABLE t RENAME amount TO total; ROLLBACK; ALTER TABLE other RENAME amount TO total")
    assert perform(db, "ALTER TABLE t RENAME amount TO total").notices == ['WARNING:  pipeline "p" was paused because column "amount" was renamed to "total"']
    write(folder / "b.json", json_lines({"id": 2, "amount": 7}))
    wait_for(db, "SELECT FROM pg_stat_activity WHERE backend_type = 'orochi pipeline' AND datname = current_database()", [])
    assert ok(db, FAILURES) == [('The pipeline is paused because column "amount" was renamed to "total".',)]
    alter(db, 1, mapping={"total": "$.amount"})
    ok(db, "SELECT orochi.resume_pipeline(1)")
    wait_for(db, "TABLE t ORDER BY id", [("1", "5"), ("2", "7")], 120)


@pytest.mark.slow
def test_pipeline_on_another_node(cluster, server, database, folder):
    with mirror(cluster, server.connect(database)) as both:
        first, second = both.nodes
        both.create("id int, amount int", KINDS["single-shard"])
        pipeline = create(second, "file", "t", path=str(folder))
        assert perform(first, f"SELECT {KINDS['distributed']}").error[0] == "2BP01"
        ok(second, f"SELECT {KINDS['distributed']}; SELECT orochi.start_pipeline({pipeline})")
        ok(first, "ALTER TABLE t RENAME amount TO total")
        assert ok(second, "SELECT target, status FROM orochi.pipelines") == [("t", "paused")]
        ok(second, f"SELECT orochi.drop_pipeline({pipeline})")


def test_name_is_free_once_the_table_is_dropped(db):
    create = "CREATE TABLE again (id int); SELECT orochi.create_pipeline('again', 'file', 'again', 'json', '{}')"
    assert ok(db, f"{create}; DROP TABLE again; {create}; SELECT name FROM orochi.pipelines") == [("again",)]
