"""A removed node acknowledges no change to the tables of its former cluster."""

import io

import pytest
from psycopg2 import errors

from harness import monitoring, process, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TIMEOUT = 120
MESSAGE = "this server was removed from its cluster"
INSERT = "INSERT INTO kinds VALUES (2)"
FORGET = "SELECT orochi.forget_cluster()"
CHANGES = (INSERT, "UPDATE kinds SET id = 3", "DELETE FROM every_kind", "WITH gone AS (DELETE FROM kinds) SELECT", "TRUNCATE kinds",
           "MERGE INTO kinds USING (SELECT) s ON true WHEN MATCHED THEN DELETE", "INSERT INTO facts VALUES (1)", "INSERT INTO readings VALUES (1, now())",
           f"SET LOCAL session_replication_role = replica; {INSERT}", "ALTER TABLE kinds ADD name text", "SELECT orochi.create_reference_table('notes')",
           "SELECT orochi.create_restore_point('alone')")


@pytest.fixture(name="make_cluster")
def cluster_factory(installation, copies):
    def make(size):
        """Returns the first node and the last, which has no shard."""
        cluster = Cluster(installation, size)
        copies.extend(cluster.servers)
        first, *_, last = cluster.servers
        monitoring.enable(last)
        cluster.start().query(f"SELECT orochi.drain_node({size})")
        first.psql("""CREATE TABLE kinds (id int PRIMARY KEY); INSERT INTO kinds VALUES (1); CREATE TABLE facts (id int) USING columnar;
            CREATE TABLE readings (id int, at timestamptz); SELECT orochi.create_reference_table('kinds'), orochi.create_reference_table('facts');
            SELECT orochi.create_distributed_table('readings', 'id', 2); CREATE VIEW every_kind AS TABLE kinds""")
        last.query("CREATE TABLE notes (id int)")
        return first, last

    return make


def assert_removed(server):
    server.http.wait_for("/primary", 503, "removed")
    session = server.connect()
    for statement in CHANGES:
        assert perform(session, statement).error == ("55000", None, MESSAGE), statement
    for table in ("kinds", "facts"):
        with pytest.raises(errors.ObjectNotInPrerequisiteState, match=MESSAGE):
            session.cursor().copy_expert(f"COPY {table} FROM STDIN", io.StringIO("2\n"))
    assert ok(session, "INSERT INTO notes TABLE kinds UNION ALL TABLE facts RETURNING id") == [("1",)]
    ok(session, "VACUUM ANALYZE kinds, facts")
    (status, hint), = ok(session, "SELECT status, hint FROM orochi.health() WHERE \"check\" = 'cluster'")
    assert status == "fail" and "add_node" in hint and "forget_cluster" in hint


@pytest.mark.slow
def test_removed_and_added_again(make_cluster):
    first, last = make_cluster(2)
    session = last.connect()
    ok(session, "PREPARE change AS UPDATE kinds SET id = 1; EXECUTE change")
    first.query("SELECT orochi.remove_node(2)")
    assert_removed(last)
    assert perform(session, "EXECUTE change").error[0] == "55000"
    assert_removed(last.restart())
    last.query("DROP TABLE kinds, facts, readings CASCADE")
    assert last.http.get("/primary").status == 503
    first.query("SELECT orochi.add_node('127.0.0.1', %s)", (last.port,))
    last.http.wait_for("/primary")
    last.query(INSERT)
    assert first.scalar("SELECT count(*) FROM kinds") == "2"


@pytest.mark.slow
def test_removed_while_down(make_cluster):
    first, last = make_cluster(3)
    assert perform(last.connect(), FORGET).error[0] == "55000"
    last.stop()
    first.query("SELECT orochi.remove_node(3)")
    assert perform(last.start().connect(), INSERT).error
    assert_removed(last)
    last.create_database("other")
    last.query(f"CREATE TABLE kinds (id int); SELECT orochi.create_reference_table('kinds'); {INSERT}", database="other")
    last.query(FORGET)
    last.query(INSERT)
    last.restart().http.wait_for("/primary")


@pytest.mark.slow
def test_pipelines_and_jobs(make_cluster):
    first, last = make_cluster(2)
    first.psql("SELECT orochi.create_hypertable('readings', 'at'); SELECT orochi.add_compression_policy('readings', interval '1 day')")
    for table in ("kinds", "notes"):
        last.query(f"""SELECT orochi.start_pipeline(pipeline_id)
            FROM orochi.create_pipeline('{table}', 'file', '{table}', 'json', '{{"path": "{last.root}/*.json"}}')""")
    first.query("SELECT orochi.remove_node(2)")
    last.http.wait_for("/primary", 503, "removed")
    (last.root / "new.json").write_text('{"id": 7}\n')
    last.psql(f"""CREATE PROCEDURE fill(job int, config jsonb) LANGUAGE plpgsql AS 'BEGIN {INSERT}; END';
        SELECT orochi.add_job('fill', '1 day'); SELECT orochi.alter_job(job_id, next_start => now()) FROM orochi.jobs""")
    failed = "SELECT count(DISTINCT job_id) FROM orochi.job_runs WHERE message = %s"
    process.wait_until(lambda: last.scalar(failed, (MESSAGE,)) == "2", TIMEOUT, "both jobs fail")
    process.wait_until(lambda: MESSAGE in str(last.query("SELECT detail FROM orochi.pipelines")), TIMEOUT, "the pipeline stops")
    process.wait_until(lambda: last.query("TABLE notes"), TIMEOUT, "the local pipeline continues")
    assert last.query("TABLE kinds") == [("1",)]
    last.query(FORGET)
    process.wait_until(lambda: last.query("SELECT FROM kinds WHERE id = 7"), TIMEOUT, "the pipeline has skipped nothing")


@pytest.mark.slow
def test_health_before_the_worker_has_left(make_cluster, copies):
    """The map is retired a moment before the rest of the cluster's directory. Here the first node has a finding to report meanwhile."""
    first, last = make_cluster(3)
    copies[1].stop()
    findings = """SELECT status FROM orochi.health() WHERE "check" = 'cluster' AND status <> 'ok'"""
    process.wait_until(lambda: first.query(findings), TIMEOUT, "the stopped node is reported")
    (last.data / "orochi_cluster/map.json").rename(last.data / "orochi_cluster.former")
    assert last.query(findings) == [("fail",)]
