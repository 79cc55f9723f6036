"""Skip, seek, replay of dead letters, and lag."""

import json

import pytest

from harness import settings
from harness.pipelines import alter, json_lines, start, wait_for, wait_for_failure, wait_for_messages, write
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

IDS = "SELECT array_agg(id ORDER BY id) FROM t"
#: Fails for ID 3 with an error that does not look like the fault of a row.
POISONED = """CREATE TABLE t (id int);
    CREATE FUNCTION poison() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN IF NEW.id = 3 THEN PERFORM missing(); END IF; RETURN NEW; END$$;
    CREATE TRIGGER poison BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION poison()"""


@pytest.mark.slow
def test_kafka_skip_and_seek(db, broker):
    ok(db, POISONED)
    broker.create_topic("seek", 2)
    broker.produce("seek", [(f"k{i}", json.dumps({"id": i})) for i in range(6)], partition=1)
    start(db, "kafka", "t", brokers=broker.address, topic="seek")
    wait_for_failure(db, 1, "seek/1 at position 3")
    wait_for(db, "SELECT * FROM orochi.pipeline_lag(1)", [("seek/0", "0", "0", "0"), ("seek/1", "3", "6", "3")])
    ok(db, "SELECT orochi.skip_pipeline_message(1, 'seek/1')")
    wait_for(db, IDS, [("{0,1,2,4,5}",)])
    assert ok(db, "SELECT sum(lag), orochi.replay_dead_letters(1) FROM orochi.pipeline_lag(1)") == [("0", "1")]
    wait_for(db, "SELECT position, encode(key, 'escape'), sqlstate, replay FROM orochi.pipeline_dead_letters", [("3", "k3", "42883", None)])
    ok(db, "DROP TRIGGER poison ON t")
    for arguments, expected in (("'seek/1', 4", "{4,5}"), ("NULL, now() - interval '1 day'", "{0,1,2,3,4,5}")):
        ok(db, f"SELECT orochi.seek_pipeline(1, {arguments}); TRUNCATE t")
        wait_for(db, IDS, [(expected,)])


def test_file_seek(db, folder):
    """A file that cannot be read can be passed over, and a finished one read again."""
    ok(db, "CREATE TABLE t (id int)")
    write(folder / "a.csv", "id\n1\n")
    write(folder / "b.csv", "other\n2\n")
    start(db, "file", "t", "csv", path=f"{folder}/*.csv")
    wait_for_failure(db, 1, "b.csv")
    wait_for(db, "SELECT lag FROM orochi.pipeline_lag(1)", [("0",), ("8",)])
    for arguments, code in (("'nope', 0", "42704"), ("NULL, -1", "22023"), ("NULL, 'middle'", "22023"), ("NULL, now()", "0A000")):
        assert perform(db, f"SELECT orochi.seek_pipeline(1, {arguments})").error[0] == code
    ok(db, f"SELECT orochi.seek_pipeline(1, '{folder}/b.csv', 'latest'), orochi.seek_pipeline(1, '{folder}/a.csv', 'earliest')")
    wait_for(db, f"SELECT ({IDS}), status, (SELECT sum(lag) FROM orochi.pipeline_lag(1)) FROM orochi.pipelines", [("{1,1}", "running", "0")])


@pytest.mark.slow
def test_replay_after_restore(server, database, db, folder):
    """A dead letter keeps its file's header and encoding, so it can be replayed without the file."""
    ok(db, "CREATE TABLE t (id smallint, name text, file text)")
    write(folder / "a.csv", "name;id\nä;70000\nb;x\nc;80000\n".encode("utf-16"))
    start(db, "file", "t", "csv", path=f"{folder}/*.csv", mapping={"file": "_source"})
    wait_for_messages(db, 1, 3)
    (folder / "a.csv").unlink()
    server.query("CREATE DATABASE replayed TEMPLATE template0")
    try:
        server.psql(server.run("pg_dump", "-d", server.dsn(database)).stdout, "replayed")
        copy = server.connect("replayed")
        assert ok(copy, "ALTER TABLE t ALTER id TYPE int; SELECT orochi.resume_pipeline(1); SELECT orochi.replay_dead_letters(1, '{1, 2}')") == [("2",)]
        wait_for(copy, "TABLE t", [("70000", "ä", f"{folder}/a.csv")])
        assert ok(copy, "SELECT sqlstate, replay FROM orochi.pipeline_dead_letters ORDER BY position") == [("22P02", None), ("22003", None)]
        assert ok(copy, "SELECT messages, rows, rejected FROM orochi.pipeline_stats(1)") == [("3", "1", "3")]
        copy.close()
    finally:
        server.query("DROP DATABASE replayed WITH (FORCE)")


def test_replay_with_new_mapping(db, folder):
    """This also works for letters of 0.2.0-dev, which have no layout."""
    ok(db, "CREATE TABLE t (id int)")
    write(folder / "a.json", json_lines({"id": "#1"}, {"id": "#2"}))
    start(db, "file", "t", path=f"{folder}/a.json")
    wait_for_messages(db, 1, 2)
    ok(db, "BEGIN; UPDATE orochi_internal.pipeline_dead_letter SET layout = NULL WHERE position = 0")
    alter(db, 1, fields={"id": "text"}, mapping={"id": "ltrim(id, '#')::int"})
    ok(db, "SELECT orochi.replay_dead_letters(1); COMMIT")
    wait_for(db, f"SELECT ({IDS}), count(*) FROM orochi.pipeline_dead_letters", [("{1,2}", "0")])


@pytest.mark.slow
def test_restore_needs_the_privilege_to_create(db):
    ok(db, """CREATE TABLE t (id int); SELECT orochi.create_pipeline('p', 'file', 't', 'json', '{}');
        REVOKE EXECUTE ON FUNCTION orochi.create_pipeline FROM PUBLIC""")
    dumped, = ok(db, "SELECT orochi_internal.pipelines_to_dump()")
    ok(db, "SELECT orochi.drop_pipeline(1); SET ROLE pg_monitor")
    assert perform(db, "SELECT orochi_internal.restore_pipeline(%s)", dumped).error[0] == "42501"
