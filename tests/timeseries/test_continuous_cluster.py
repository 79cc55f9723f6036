"""Continuous aggregates of distributed hypertables."""

import io
from contextlib import closing

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.machines import Machines
from harness.rollups import DISTRIBUTE, FILL, PATH, START, TABLE, WRITES, check, check_write, computed_rows, contents, create, create_all, difference, refresh
from harness.session import ok, perform, perform_within

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.fixture(scope="module")
def nodes(installation):
    made = Cluster(installation, config={"max_worker_processes": 16})
    try:
        made.start().query("CREATE ROLE keeper; GRANT CREATE ON SCHEMA public TO keeper")
        yield made
        assert not made.disasters()
    finally:
        made.destroy()


@pytest.fixture
def sessions(nodes):
    found = [nodes.connect(node, options=PATH) for node in (1, 2, 3)]
    ok(found[0], f"SET ROLE keeper; {TABLE}; {FILL}")
    yield found
    for session in found:
        session.close()
    nodes.query("DROP TABLE m CASCADE")
    for node in (1, 2, 3):
        assert not nodes.query("SELECT relname FROM pg_class WHERE relname ~ '^_(hourly|daily|spread)'", node=node)


@pytest.mark.slow
def test_writes_through_every_node(sessions):
    first, second, third = sessions
    ok(first, DISTRIBUTE)
    create_all(first)
    ok(first, "RESET ROLE")
    assert computed_rows(third, "TABLE hourly") == 0
    for number, statement in enumerate(WRITES):
        check_write(sessions[number % 3], statement)
    second.cursor().copy_expert("COPY m FROM STDIN", io.StringIO("".join(f"2024-10-26 {i % 24}:00+00\t{i % 7}\t1\n" for i in range(9000))))
    check(third)
    assert not ok(third, difference("hourly", where=f"device = 2 AND b > {START} + '1 day'"))

    (device,), = ok(first, "SELECT min(d) FROM generate_series(0, 20) d, shard_status('m') WHERE get_shard_for_value('m', d) = shard AND node = 3")
    ok(first, f"INSERT INTO m VALUES ({START} + '20 days 5 hours', {device}, 1)")
    ok(second, f"BEGIN; INSERT INTO m VALUES ({START} + '20 days', {device}, 1)")
    assert perform_within(first, 1000, "CALL refresh_continuous_aggregate('hourly', NULL, NULL)").error[0] == "57014"
    check_write(second, "SELECT 1")


def test_insert_after_distributing_an_empty_hypertable(sessions):
    """As the storage of a new aggregate is."""
    ok(sessions[0], f"DROP TABLE m; {TABLE}; {DISTRIBUTE}; {FILL}")
    assert ok(sessions[1], "SELECT count(*) FROM m") == [("500",)]


@pytest.mark.slow
def test_joins_and_ddl(sessions):
    first, second, third = sessions
    query = "SELECT time_bucket('1 day', at) AS b, site, sum(v) FROM m JOIN d USING (device) GROUP BY 1, 2"
    ok(first, f"{DISTRIBUTE}; CREATE TABLE d AS SELECT i AS device, i % 2 AS site FROM generate_series(1, 4) i; SELECT create_reference_table('d')")
    ok(first, "BEGIN")
    create(first, "a", query)
    ok(first, "COMMIT")
    for session in sessions:
        session.cursor().copy_expert("COPY d FROM STDIN", io.StringIO("6\t6\n"))
        for statement in ("SELECT 1", "UPDATE d SET site = site + device", "INSERT INTO d VALUES (5, 5)"):
            ok(session, statement)
            assert not ok(third, difference("a", query)), statement
            refresh(second, "a")
    ok(second, """CREATE INDEX ON a (sum); ALTER MATERIALIZED VIEW a RENAME sum TO s; ALTER MATERIALIZED VIEW a OWNER TO postgres;
        COMMENT ON MATERIALIZED VIEW a IS 'x'; ALTER MATERIALIZED VIEW a SET (tsdb.compress, tsdb.materialized_only);
        ALTER MATERIALIZED VIEW a RENAME TO b; CREATE SCHEMA s; ALTER MATERIALIZED VIEW b SET SCHEMA s""")
    query = query.replace("sum(v)", "sum(v) AS s, min(v)")
    ok(second, "SELECT redefine_continuous_aggregate('s.b', %s)", (query,))
    refresh(third, "s.b")
    assert not ok(third, difference("s.b", query))
    ok(third, "DROP MATERIALIZED VIEW s.b; DROP TABLE d; DROP SCHEMA s")


@pytest.mark.slow
def test_distributing_moving_dumping_and_growing(nodes, sessions, make_server):
    first, second, third = sessions
    create_all(first)
    ok(first, "SELECT add_continuous_aggregate_policy('daily', NULL, NULL, '1 day', initial_start => now() + '1 day'); DELETE FROM m WHERE v % 90 = 0")
    ok(first, DISTRIBUTE)
    ok(second, WRITES[3])
    ok(second, "SELECT drain_node(1)")
    ok(second, "SELECT undrain_node(1)")
    check_write(first, WRITES[5])
    ok(third, "UPDATE m SET v = v + 1")
    before = contents(third)
    assert ok(first, f"SELECT drop_chunks('m', {START} + '3 days')")
    assert contents(second) == before

    restored, added = make_server(name="restored"), make_server(name="added")
    dump = nodes.servers[1].run("pg_dump", "-d", nodes.servers[1].dsn()).stdout
    restored.psql("CREATE ROLE keeper;\n" + dump)
    added.query("CREATE EXTENSION orochi")
    restored.query(f"SELECT orochi.add_node('127.0.0.1', {added.port})")
    restored.query("SELECT orochi.move_shard('m', 0, 2)")
    with closing(added.connect(options=PATH)) as grown:
        assert contents(grown) == before
        (job,), = ok(grown, "SELECT job_id FROM jobs")
        ok(grown, f"CALL run_job({job})")
        for session in (grown, first):
            ok(session, "DELETE FROM m WHERE v > 450")
        assert contents(grown) == contents(first) != before
        ok(grown, "DROP TABLE m CASCADE")
        restored.psql(dump)
        assert contents(grown) == before


@pytest.mark.skipif(settings.SIZE != "full", reason="starts six servers")
def test_failover(installation):
    with Machines(installation, {"orochi.failback_delay": "-1"}, relayed=False) as machines:
        survivor = machines.primaries[1]
        with closing(survivor.connect(options=PATH)) as session:
            ok(session, f"{TABLE}; {DISTRIBUTE}; {FILL}")
            create_all(session)
        machines.add_standbys()
        machines.query(WRITES[3])
        machines.primaries[0].crash()
        with closing(survivor.connect(options=PATH)) as session:
            process.wait_until(lambda: not perform(session, "SELECT count(*) FROM m").error, 120, "the standby has taken over", 0.2)
        machines.settle()
        with closing(machines.primaries[0].connect(options=PATH)) as session:
            check_write(session, WRITES[7])
