"""Pipelines: files and topics of Kafka become rows, each message once, whatever is killed."""

import json
import os
import random
import signal
import subprocess
import time

import pytest

from harness import process, settings
from harness.broker import Broker
from harness.objects import BUCKET, ObjectServer
from harness.pipelines import start, wait_for, write
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]

PROCESSES = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'orochi pipeline' AND datname = current_database()"


def test_life(db):
    """A pipeline may lack options, which is told, and goes through its states."""
    ok(db, "CREATE TABLE t (id int)")
    assert ok(db, "SELECT pipeline_id FROM orochi.create_pipeline('test', 'kafka', 't'::regclass, 'json', '{\"group\": \"g\"}'::jsonb)") == [("1",)]
    started = perform(db, "SELECT orochi.start_pipeline(1)")
    assert started.error is None and "is missing required options: brokers, topic" in started.notices[0]
    status = "SELECT status, missing FROM orochi.pipeline_status(1)"
    assert ok(db, status) == [("incomplete", "{brokers,topic}")]
    assert ok(db, "SELECT status, object FROM orochi.health() WHERE \"check\" = 'pipeline'") == [("fail", "pipeline 1 (test)")]
    for call, state in [("pause", "paused"), ("resume", "incomplete"), ("stop", "stopped")]:
        ok(db, f"SELECT orochi.{call}_pipeline(1)")
        assert ok(db, status)[0][0] == state
    assert perform(db, "SELECT orochi.resume_pipeline(1)").error[0] == "55000"
    ok(db, "SELECT orochi.drop_pipeline(1)")
    assert perform(db, "SELECT orochi.start_pipeline(1)").error[0] == "42704"


def test_mistakes(db):
    """Mistakes leave no pipeline behind."""
    ok(db, "CREATE TABLE t (id int)")
    for arguments, code in [
        ("'p', 'pigeon', 't', 'json', '{}'", "22023"), ("'p', 'file', 't', 'xml', '{}'", "22023"), ("'p', 'kafka', 't', 'parquet', '{}'", "0A000"),
        ("'p', 'file', 't', 'json', '{\"pth\": \"/x\"}'", "22023"), ("'p', 'file', 't', 'json', '{\"path\": \"x\"}'", "22023"),
        ("'p', 'kafka', 't', 'json', '{\"sasl_password\": \"x\"}'", "22023"), ("'p', 'file', 't', 'json', '{\"encoding\": \"x\"}'", "22023"),
        ("NULL, 'file', 't', 'json', '{}'", "22004"), ("'p', 'file', 0, 'json', '{}'", "42P01"), ("'p', 'file', 't', 'json', '[]'", "22023"),
    ]:
        assert perform(db, f"SELECT orochi.create_pipeline({arguments})").error[0] == code, arguments
    assert ok(db, "SELECT count(*) FROM orochi.pipelines") == [("0",)]


def test_json_files(db, folder):
    """Files that match are read once, with what is appended and what comes later; values are what their types make of the text."""
    ok(db, "CREATE TABLE t (id bigint PRIMARY KEY, customer_name text, price numeric, tags text[], extra jsonb, at timestamptz DEFAULT '2020-01-01')")
    write(folder / "a.json", '{"id": 1, "customerName": "Ä", "price": 12345678901234567890.12, "tags": ["x", null], "extra": {"a": [1]}, "x": 0}\n{"ID": 2}')
    write(folder / "b.json", '[\n  {"id": 3},\n  {"id": 4}\n]\n')
    pipeline = start(db, "file", "t", path=f"{folder}/*.json")
    wait_for(db, "SELECT id, customer_name, price, tags, extra, at IS NOT NULL FROM t ORDER BY id", [
        ("1", "Ä", "12345678901234567890.12", "{x,NULL}", '{"a": [1]}', "t"), *((str(i), None, None, None, None, "t") for i in (2, 3, 4))])
    with open(folder / "b.json", "a", encoding="utf-8") as file:
        file.write('{"id": 5}\n{"id": ')
    write(folder / "c.json", '{"id": 6}\n{"id": 6}\n{"id": "x"}\nnonsense\n{"id": 7}\n')
    wait_for(db, "SELECT id FROM t WHERE id > 4 ORDER BY id", [("5",), ("6",), ("7",)])
    assert ok(db, "SELECT position, message, sqlstate FROM orochi.pipeline_dead_letters ORDER BY position") == [
        ("10", '{"id": 6}', "23505"), ("20", '{"id": "x"}', "22P02"), ("32", "nonsense", "22P02")]
    assert ok(db, f"SELECT messages, rows, rejected FROM orochi.pipeline_stats({pipeline})") == [("10", "7", "3")]
    assert ok(db, f"SELECT source, position FROM orochi.pipeline_checkpoints({pipeline}) WHERE source LIKE '%c.json'") == [(f"{folder}/c.json", "51")]
    ok(db, "DELETE FROM orochi.pipeline_dead_letters")
    assert ok(db, "SELECT status FROM orochi.health() WHERE \"check\" = 'pipeline'") == []


def test_csv_files(db, folder):
    """CSV is read as people save it."""
    ok(db, "CREATE TABLE t (id int, customer_name text)")
    for number, (content, options) in enumerate([
        ("id,Customer Name\n1,\"a, \"\"b\"\"\nc\"\n2,\n", {}),
        ("\ufeffcustomer_name;ID\r\n\"a, \"\"b\"\"\nc\";1\r\n;2", {}),
        ("Customers of 2024\n\nid\tcustomer_name\n1\t\"a, \"\"b\"\"\nc\"\n\n2\t\n".encode("utf-16"), {}),
        ("1|'a, \"b\"\nc'\n2|-\n", {"columns": ["id", "customer_name"], "delimiter": "|", "quote": "'", "null": "-"}),
    ]):
        write(folder / f"{number}.csv", content)
        pipeline = start(db, "file", "t", "csv", path=f"{folder}/{number}.csv", **options)
        wait_for(db, "SELECT * FROM t ORDER BY id", [("1", 'a, "b"\nc'), ("2", None)])
        ok(db, f"SELECT orochi.drop_pipeline({pipeline}); TRUNCATE t")


def test_local_spellings(db, folder):
    """Numbers and dates are read as the spreadsheet meant them; what may be two values is asked for."""
    ok(db, "CREATE TABLE t (id int, at date, price numeric)")
    write(folder / "a.csv", "id;at;price\n1;31.01.2025;1.234,50\n2;03.02.2025;7,25\n3;2025-02-04;1.000\n")
    pipeline = start(db, "file", "t", "csv", path=f"{folder}/a.csv")
    for option, value, column in (("dates", "dmy", "at"), ("decimal", ",", "price")):
        wait_for(db, f"SELECT status, detail LIKE '%column \"{column}\"%\"{option}\"%' FROM orochi.pipeline_status({pipeline})", [("failing", "t")])
        ok(db, "SELECT orochi.alter_pipeline(%s, %s)", (pipeline, json.dumps({option: value})))
    wait_for(db, "SELECT * FROM t ORDER BY id", [("1", "2025-01-31", "1234.50"), ("2", "2025-02-03", "7.25"), ("3", "2025-02-04", "1000")])


def test_encodings(db, folder):
    """Text that is not in UTF-8 is not guessed at; the pipeline says what it needs, and goes on with it."""
    ok(db, "CREATE TABLE t (id int, name text)")
    write(folder / "a.csv", "id,name\n1,x\n2,Müller €\n".encode("cp1252"))
    pipeline = start(db, "file", "t", "csv", path=f"{folder}/a.csv")
    wait_for(db, f"SELECT status, detail LIKE '%\"encoding\"%' FROM orochi.pipeline_status({pipeline})", [("failing", "t")])
    ok(db, f"SELECT orochi.alter_pipeline({pipeline}, '{{\"encoding\": \"WIN1252\"}}')")
    wait_for(db, "SELECT * FROM t ORDER BY id", [("1", "x"), ("2", "Müller €")])
    wait_for(db, f"SELECT status FROM orochi.pipeline_status({pipeline})", [("running",)])


def test_replaced_files(db, folder):
    """A file that is not what it was is noticed, and read anew only if that is wanted."""
    ok(db, "CREATE TABLE t (id int)")
    path = folder / "a.json"
    write(path, '{"id": 1}\n{"id": 2}\n')
    pipeline = start(db, "file", "t", path=str(path))
    wait_for(db, "SELECT id FROM t ORDER BY id", [("1",), ("2",)])
    # An editor writes the same lines, and one more, to another file.
    write(folder / "new", '{"id": 1}\n{"id": 2}\n{"id": 3}\n')
    (folder / "new").rename(path)
    wait_for(db, "SELECT count(*) FROM t", [("3",)])
    for content in ('{"id": 9}\n', '{"id": 1}\n{"id": 5}\n{"id": 3}\n{"id": 4}\n'):
        write(path, content)
        wait_for(db, f"SELECT status, detail LIKE '%replaced%' FROM orochi.pipeline_status({pipeline})", [("failing", "t")])
    ok(db, f"SELECT orochi.alter_pipeline({pipeline}, '{{\"on_replace\": \"restart\"}}')")
    wait_for(db, "SELECT count(*) FROM t", [("7",)])


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["json", "csv"])
def test_rotated_files(db, folder, form):
    """A file that gets another name goes on where it was, also while the pipeline rests. A new one with the same content is new."""
    def lines(*numbers):
        return "".join(f'{{"id": {n}}}\n' if form == "json" else f"{n}\n" for n in numbers)

    def rotate(*numbers):
        for old, new in (("log.1", "log.2"), ("log", "log.1")):
            if (folder / old).exists():
                (folder / old).rename(folder / new)
        write(folder / "log", ("id\n" if form == "csv" else "") + lines(*numbers))

    found = "SELECT string_agg(id::text, '' ORDER BY id) FROM t"
    ok(db, "CREATE TABLE t (id int)")
    rotate(1, 2)
    if subprocess.check_output(["stat", "--format=%W", folder / "log"]).strip() == b"0":
        pytest.skip("the file system does not tell when files were created")
    pipeline = start(db, "file", "t", form, path=f"{folder}/log*")
    wait_for(db, found, [("12",)])
    rotate(3)
    wait_for(db, found, [("123",)])
    ok(db, f"SELECT orochi.pause_pipeline({pipeline})")
    with open(folder / "log", "a", encoding="utf-8") as file:
        file.write(lines(4))
    rotate(5, 6)
    ok(db, f"SELECT orochi.resume_pipeline({pipeline})")
    wait_for(db, found, [("123456",)])
    content = (folder / "log.2").read_bytes()
    (folder / "log.2").unlink()
    write(folder / "log.new", content)
    wait_for(db, found, [("11223456",)])


def test_rights(db, folder):
    """A pipeline has its owner's rights, nobody else changes it or sees what it says, and it follows its owner and its target."""
    ok(db, "CREATE ROLE loader LOGIN; CREATE ROLE stranger LOGIN; CREATE TABLE t (id int, who name DEFAULT current_user); GRANT SELECT ON t TO loader")
    write(folder / "a.json", '{"id": 1}\n{"id": -1}\n')
    try:
        ok(db, "SET ROLE loader")
        create = f"SELECT orochi.create_pipeline('p', 'file', 't', 'json', '{{\"path\": \"{folder}/a.json\"}}')"
        assert perform(db, create).error[0] == "42501"
        ok(db, "RESET ROLE; GRANT INSERT ON t TO loader; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (true) WITH CHECK (id > 0)")
        ok(db, "SET ROLE loader")
        ok(db, create)
        ok(db, "SELECT orochi.start_pipeline(1)")
        wait_for(db, "SELECT status, detail LIKE '%pg_read_server_files%' FROM orochi.pipelines", [("failing", "t")])
        ok(db, "RESET ROLE; GRANT pg_read_server_files TO loader")
        wait_for(db, "SELECT * FROM t", [("1", "loader")])
        wait_for(db, "SELECT message, sqlstate FROM orochi.pipeline_dead_letters", [('{"id": -1}', "42501")])
        ok(db, "REVOKE pg_read_server_files FROM loader")
        wait_for(db, "SELECT status, detail LIKE '%pg_read_server_files%' FROM orochi.pipelines", [("failing", "t")])
        ok(db, "SET ROLE stranger")
        assert ok(db, "SELECT owner, options, detail FROM orochi.pipelines") == [("loader", None, None)]
        assert ok(db, "SELECT count(*) FROM orochi.pipeline_dead_letters") == ok(db, "SELECT messages FROM orochi.pipeline_stats(1)") == [("0",)]
        for statement in ("SELECT orochi.stop_pipeline(1)", "SELECT orochi.drop_pipeline(1)", "SELECT orochi.alter_pipeline(1, '{}')",
                          "TABLE orochi_internal.pipeline",
                          "SELECT orochi_internal.begin_pipeline(1, 10)", "SELECT orochi_internal.advance_pipeline(1, '[]')"):
            assert perform(db, statement).error[0] == "42501", statement
        assert perform(db, "SELECT * FROM orochi_internal.pipeline_rows() AS r (a int)").error[0] == "42809"
        ok(db, "RESET ROLE")
        assert perform(db, "DROP ROLE loader").error[0] == "2BP01"
        ok(db, "REASSIGN OWNED BY loader TO postgres")
        assert ok(db, "SELECT owner FROM orochi.pipelines") == [("postgres",)]
        ok(db, "DROP TABLE t")
        assert ok(db, "SELECT count(*) FROM orochi.pipelines") == [("0",)]
    finally:
        perform(db, "RESET ROLE")
        for role in ("loader", "stranger"):
            perform(db, f"DROP OWNED BY {role}")
            perform(db, f"DROP ROLE {role}")


def test_targets(db, folder):
    """Rows go into hypertables, columnar tables and through triggers."""
    ok(db, "CREATE TABLE t (at timestamptz NOT NULL, id int, doubled int GENERATED ALWAYS AS (id * 2) STORED)")
    ok(db, "SELECT orochi.create_hypertable('t', 'at', INTERVAL '1 day')")
    ok(db, "CREATE TABLE c (id int) USING columnar")
    ok(db, "CREATE FUNCTION copy_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.c VALUES (NEW.id); RETURN NEW; END'")
    ok(db, "CREATE TRIGGER copy AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION copy_row()")
    write(folder / "a.csv", "at,id\n" + "".join(f"2024-01-{1 + i % 20:02} 12:00+00,{i}\n" for i in range(3000)))
    start(db, "file", "t", "csv", path=f"{folder}/a.csv")
    wait_for(db, "SELECT count(*), sum(doubled), (SELECT sum(id) FROM c), (SELECT count(*) FROM orochi.chunks) FROM t",
             [("3000", "8997000", "4498500", "20")])


@pytest.mark.slow
def test_dump(server, db, folder):
    """A dump has pipelines, how far they are, and their dead letters; what ran is paused."""
    ok(db, "CREATE TABLE t (id int)")
    path = folder / "a.json"
    write(path, '{"id": 1}\nx\n')
    start(db, "file", "t", path=str(path))
    wait_for(db, "SELECT rows, rejected FROM orochi.pipeline_stats(1)", [("1", "1")])
    (name,), = ok(db, "SELECT current_database()")
    dump = server.run("pg_dump", "-d", server.dsn(name)).stdout
    server.query('CREATE DATABASE restored TEMPLATE template0')
    try:
        server.psql(dump, "restored")
        copy = server.connect("restored")
        write(path, '{"id": 1}\nx\n{"id": 2}\n')
        assert ok(copy, "SELECT name, status, target FROM orochi.pipelines") == [("p", "paused", "t")]
        ok(copy, "SELECT orochi.resume_pipeline(1)")
        wait_for(copy, "SELECT id FROM t ORDER BY id", [("1",), ("2",)])
        assert ok(copy, "SELECT message FROM orochi.pipeline_dead_letters") == [("x",)]
        copy.close()
    finally:
        server.query("DROP DATABASE restored WITH (FORCE)")


def test_kafka(db, broker):
    """Messages of all partitions come once each; bad ones are found among many, and the pipeline stops and goes on at once."""
    ok(db, "CREATE TABLE t (id int PRIMARY KEY, note text) USING columnar")
    broker.create_topic("orders", 3)
    count = settings.size(3000, 300_000)
    broker.produce("orders", (json.dumps({"id": i, "note": "x" * 50}) for i in range(count)))
    processed = "SELECT value::bigint FROM orochi.metrics() WHERE name = 'pipeline_messages_processed_total'"
    before = int(ok(db, processed)[0][0])
    pipeline = start(db, "kafka", "t", **{"bootstrap.servers": broker.address, "topic": "orders"})
    wait_for(db, "SELECT count(*), sum(id::bigint) FROM t", [(str(count), str(count * (count - 1) // 2))], settings.size(30, 300))
    ok(db, f"SELECT orochi.pause_pipeline({pipeline})")
    wait_for(db, PROCESSES, [("0",)], 10)
    bad = {7: '{"id": 1}', 500: "{", 501: '{"id": 3000000000}', 999: None}
    broker.produce("orders", [bad.get(i, json.dumps({"id": count + i})) for i in range(1000)], partition=1)
    time.sleep(0.5)
    assert ok(db, "SELECT count(*) FROM t") == [(str(count),)]
    ok(db, f"SELECT orochi.resume_pipeline({pipeline})")
    wait_for(db, "SELECT count(*) FROM t", [(str(count + 996),)])
    wait_for(db, "SELECT message, sqlstate FROM orochi.pipeline_dead_letters ORDER BY position",
             [('{"id": 1}', "23505"), ("{", "22P02"), ('{"id": 3000000000}', "22003"), (None, "22P02")])
    assert int(ok(db, processed)[0][0]) - before == count + 1000


@pytest.mark.slow
def test_lost_messages(db, broker):
    """A pipeline may begin with what is new, and messages that the broker has deleted unread are not passed over in silence."""
    ok(db, "CREATE TABLE t (id int)")
    broker.create_topic("short")
    broker.produce("short", [json.dumps({"id": i}) for i in range(10)])
    pipeline = start(db, "kafka", "t", brokers=[broker.address], topic="short", start_from="latest")
    position = f"SELECT position FROM orochi.pipeline_checkpoints({pipeline})"
    wait_for(db, position, [("10",)])
    broker.produce("short", ['{"id": 10}'])
    wait_for(db, "SELECT id FROM t", [("10",)])
    ok(db, f"SELECT orochi.pause_pipeline({pipeline})")
    broker.produce("short", [json.dumps({"id": i}) for i in range(11, 20)])
    broker.delete_before("short", 0, 15)
    ok(db, f"SELECT orochi.resume_pipeline({pipeline})")
    wait_for(db, f"SELECT status, detail LIKE '%deleted before they were read%' FROM orochi.pipeline_status({pipeline})", [("failing", "t")])
    ok(db, f"SELECT orochi.alter_pipeline({pipeline}, '{{\"on_loss\": \"skip\"}}')")
    wait_for(db, "SELECT array_agg(id ORDER BY id) FROM t", [("{10,15,16,17,18,19}",)])


@pytest.mark.slow
def test_recreated_topic(db, broker):
    """Its offsets mean other messages, also when it has come as far as the old one."""
    ok(db, "CREATE TABLE t (id int)")
    broker.create_topic("anew")
    broker.produce("anew", [json.dumps({"id": i}) for i in range(3)])
    pipeline = start(db, "kafka", "t", brokers=[broker.address], topic="anew")
    wait_for(db, "SELECT count(*) FROM t", [("3",)])
    ok(db, f"SELECT orochi.pause_pipeline({pipeline})")
    broker.delete_topic("anew")
    broker.create_topic("anew")
    broker.produce("anew", [json.dumps({"id": i}) for i in range(3, 8)])
    ok(db, f"SELECT orochi.resume_pipeline({pipeline})")
    wait_for(db, f"SELECT status, detail LIKE '%recreated%' FROM orochi.pipeline_status({pipeline})", [("failing", "t")])
    ok(db, f"SELECT orochi.alter_pipeline({pipeline}, '{{\"on_loss\": \"skip\"}}')")
    wait_for(db, "SELECT array_agg(id ORDER BY id) FROM t", [("{0,1,2,3,4,5,6,7}",)])


@pytest.mark.slow
def test_standby(make_server, copies, folder):
    """It does not miss the process, and has one that goes on where the other was when it is promoted."""
    primary = make_server()
    primary.query("CREATE EXTENSION orochi; CREATE TABLE t (id int)")
    write(folder / "a.json", '{"id": 1}\n')
    session = primary.connect()
    start(session, "file", "t", path=f"{folder}/*.json")
    wait_for(session, "SELECT id FROM t", [("1",)])
    ok(session, "UPDATE orochi_internal.pipeline SET wanted_at = wanted_at - interval '1 minute'")
    copies.append(primary.replica())
    session = copies[0].connect()
    assert ok(session, "SELECT status, pid FROM orochi.pipelines") == [("running", None)]
    assert ok(session, "SELECT detail FROM orochi.health() WHERE \"check\" = 'pipeline'") == []
    ok(session, "SELECT pg_promote()")
    write(folder / "b.json", '{"id": 2}\n')
    wait_for(session, "SELECT id FROM t ORDER BY id", [("1",), ("2",)])


@pytest.mark.slow
def test_broker_away(db):
    """A broker that is away is waited for, and the pipeline can be stopped meanwhile."""
    ok(db, "CREATE TABLE t (id int)")
    broker = Broker()
    try:
        pipeline = start(db, "kafka", "t", brokers=broker.address, topic="late")
        status = f"SELECT status, detail LIKE '%{broker.address}%' FROM orochi.pipeline_status({pipeline})"
        wait_for(db, status, [("waiting", "t")])
        ok(db, f"SELECT orochi.stop_pipeline({pipeline})")
        wait_for(db, PROCESSES, [("0",)], 10)
        ok(db, f"SELECT orochi.start_pipeline({pipeline})")
        broker.start()
        broker.create_topic("late")
        broker.produce("late", ['{"id": 1}'])
        wait_for(db, "SELECT id FROM t", [("1",)])
        wait_for(db, status, [("running", None)])
    finally:
        broker.destroy()


@pytest.mark.slow
def test_s3(make_server):
    """Objects under a prefix are read once each, those that come later included, in a server that is killed in between."""
    store = ObjectServer()
    try:
        server = make_server(name="s3", config=store.start().settings())
        server.create_database("p")
        session = server.connect("p")
        ok(session, "CREATE TABLE t (id int)")
        rows = [json.dumps({"id": i}) for i in range(30_000)]
        store.put("in/a.json", "\n".join(rows[:20_000]) + "\n\n")
        store.put("in/empty.json", "")
        store.put("out/a.json", '{"id": -1}')
        start(session, "s3", "t", prefix="in/")
        wait_for(session, "SELECT count(*) > 0 FROM t", [("t",)])
        session.close()
        server.crash()
        server.start()
        session = server.connect("p")
        store.put("in/b.json", "[" + ",\n".join(rows[20_000:]) + "]")
        wait_for(session, "SELECT count(*), sum(id) FROM t", [("30000", "449985000")])
        assert ok(session, "SELECT source FROM orochi.pipeline_checkpoints(1)") == [(f"s3://{BUCKET}/in/{name}.json",) for name in ("a", "b", "empty")]
        store.put("in/b.json", '{"id": 5}')
        wait_for(session, "SELECT status, detail LIKE '%in/b.json was replaced%' FROM orochi.pipelines", [("failing", "t")])
        session.close()
    finally:
        store.destroy()


def test_cluster(cluster, folder):
    """Rows go to the nodes that have their shards."""
    session = cluster.connect()
    ok(session, "CREATE TABLE piped (id int PRIMARY KEY, note text)")
    try:
        ok(session, "SELECT orochi.create_distributed_table('piped', 'id', 6)")
        write(folder / "a.json", "".join(json.dumps({"id": i % 2990, "note": "x"}) + "\n" for i in range(3000)))
        pipeline = start(session, "file", "piped", path=f"{folder}/a.json")
        wait_for(session, f"SELECT messages, rejected FROM orochi.pipeline_stats({pipeline})", [("3000", "10")])
        for node in (1, 2, 3):
            assert cluster.scalar("SELECT count(*) FROM piped", node=node) == "2990"
        ok(session, f"SELECT orochi.drop_pipeline({pipeline})")
    finally:
        perform(session, "DROP TABLE piped")
        session.close()


def test_kills(make_server, broker):
    """Whatever is killed while messages come, each is there once."""
    server = make_server(name="pipelines")
    server.create_database("p")
    session = server.connect("p")
    ok(session, "CREATE TABLE t (id int); CREATE TABLE f (id int) USING columnar")
    topic = f"killed-{random.randrange(1 << 30)}"
    broker.create_topic(topic, 2)
    path = server.root / "f.json"
    write(path, "", old=False)
    start(session, "kafka", "t", name="k", brokers=broker.address, topic=topic)
    start(session, "file", "f", name="f", path=str(path))
    running = "SELECT status FROM orochi.pipelines"
    sent, rounds, chance = 0, settings.size(2, 20), random.Random(settings.SEED)
    for round_ in range(rounds):
        for part in range(4):
            lines = [json.dumps({"id": i}) for i in range(sent, sent + 1000)]
            broker.produce(topic, lines)
            with open(path, "a", encoding="utf-8") as file:
                file.write("\n".join(lines) + "\n")
            sent += 1000
            time.sleep(chance.random() * 0.3)
            if part == 2:
                wait_for(session, running, [("running",)] * 2)
                session.close()
                workers = [pid for pid, title in server.processes().items() if "orochi pipeline" in title]
                if round_ % 2 == 0:
                    assert workers
                    # The server restarts all its processes.
                    process.send(chance.choice(workers), signal.SIGKILL)
                    process.wait_until(lambda gone=workers: not any(process.alive(pid) for pid in gone), 30, "the processes end")
                    server.wait_ready()
                else:
                    server.crash()
                    server.start()
                session = server.connect("p")
    for table in ("t", "f"):
        wait_for(session, f"SELECT count(*), count(DISTINCT id), min(id), max(id) FROM {table}", [(str(sent), str(sent), "0", str(sent - 1))], 60)
    session.close()
    server.disasters()


@pytest.mark.slow
def test_ended_processes(server, database, db, folder):
    """A process that somebody ends is missed by the health check, and started again."""
    ok(db, "CREATE TABLE t (id int)")
    write(folder / "a.json", '{"id": 1}\n')
    start(db, "file", "t", path=f"{folder}/*.json")
    wait_for(db, "SELECT id FROM t", [("1",)])
    wait_for(db, "SELECT clock_timestamp() > wanted_at + INTERVAL '5 seconds' FROM orochi_internal.pipeline", [("t",)])
    pid, = ok(db, "SELECT pid FROM orochi.pipelines")[0]
    # Nobody starts a pipeline that somebody else is changing.
    other = server.connect(database, autocommit=False)
    ok(other, "SELECT FROM orochi_internal.pipeline FOR UPDATE")
    ok(db, f"SELECT pg_terminate_backend({pid}, 5000)")
    assert ok(db, "SELECT status, detail FROM orochi.health() WHERE \"check\" = 'pipeline'") == [("fail", "The pipeline has no worker.")]
    other.close()
    write(folder / "b.json", '{"id": 2}\n')
    wait_for(db, "SELECT id FROM t ORDER BY id", [("1",), ("2",)])
    assert ok(db, "SELECT status, pid IS NULL FROM orochi.pipelines") == [("running", "f")]
    assert ok(db, "SELECT count(*) FROM orochi.health() WHERE \"check\" = 'pipeline'") == [("0",)]


@pytest.mark.slow
def test_stuck(server, database, db, folder, broker):
    """Whatever keeps a pipeline from going on, the health check says within 10 seconds what it is and what to do."""
    ok(db, "CREATE TABLE hung (id int); CREATE TABLE silent (id int); CREATE TABLE locked (id int)")
    broker.create_topic("silent")
    start(db, "file", "hung", name="hung", path=f"{folder}/*.json")
    start(db, "kafka", "silent", name="silent", brokers=broker.address, topic="silent")
    start(db, "file", "locked", name="locked", path=f"{folder}/*.json")
    os.mkfifo(folder / "fifo")
    start(db, "file", "locked", name="fifo", path=f"{folder}/fifo")
    write(folder / "a.json", '{"id": 1}\n')
    broker.produce("silent", ['{"id": 1}'])
    wait_for(db, "SELECT count(*) FROM hung, silent, locked", [("1",)])
    wait_for(db, "SELECT status FROM orochi.pipelines WHERE name = 'fifo'", [("failing",)])
    pid = int(ok(db, "SELECT pid FROM orochi.pipelines WHERE name = 'hung'")[0][0])
    other = server.connect(database, autocommit=False)
    stopped = (pid, broker.program.pid)
    look = "SELECT object, detail, hint FROM orochi.health() WHERE \"check\" = 'pipeline' ORDER BY object"
    try:
        ok(other, "LOCK TABLE locked")
        for number in stopped:
            process.send(number, signal.SIGSTOP)
        write(folder / "b.json", '{"id": 2}\n')
        wait_for(db, f"SELECT count(DISTINCT object) FROM ({look}) h", [("4",)], 10)
        found = {name.split()[2]: (detail, hint) for name, detail, hint in ok(db, look)}
        assert "no heartbeat" in found["(hung)"][0] and f"kill -CONT {pid}" in found["(hung)"][1], found
        assert "is waiting for its source" in found["(silent)"][0] and "for a lock" in found["(locked)"][0], found
        assert ok(db, "SELECT status, detail LIKE '%not a regular file%' FROM orochi.pipelines WHERE name = 'fifo'") == [("failing", "t")]
    finally:
        other.close()
        for number in stopped:
            process.send(number, signal.SIGCONT)
    ok(db, "SELECT orochi.drop_pipeline(pipeline_id) FROM orochi.pipelines WHERE name = 'fifo'")
    wait_for(db, look, [])
    wait_for(db, "SELECT (SELECT count(*) FROM hung), (SELECT count(*) FROM locked)", [("2", "2")])
