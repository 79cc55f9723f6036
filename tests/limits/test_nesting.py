"""Deeply nested input gives a result or an error, never a stack overflow."""

import json

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
TABLES = ("columnar", "hyper", "sharded")
#: Statements as a function of the table and the depth.
SHAPES = {
    "sum": lambda t, n: f"SELECT sum(id{' + id' * n}) FROM {t}",
    "filter": lambda t, n: f"SELECT count(*) FROM {t} WHERE id{' + id' * n} > 0",
    "conditions": lambda t, n: f"SELECT count(*) FROM {t} WHERE {'id = 3 OR (id > 1 AND (' * n}id = 2{'))' * n}",
    "case": lambda t, n: f"SELECT sum({'CASE WHEN id > 1 THEN ' * n}id{' END' * n}) FROM {t}",
    "now": lambda t, n: f"SELECT count(*) FROM {t} WHERE at > now()" + " - interval '1 s'" * n,
    "subqueries": lambda t, n: f"SELECT count(*) FROM {'(SELECT * FROM ' * n}{t}{' OFFSET 0) s' * n} WHERE at < now()",
    "update": lambda t, n: f"UPDATE {t} SET at = at WHERE {'id > 0 AND (' * n}id = 2{')' * n} RETURNING id{' + id' * n}",
}


@pytest.fixture(scope="module")
def small_stack(installation):
    """A session on a cluster whose stack has only the margin over max_stack_depth that PostgreSQL demands."""
    cluster = Cluster(installation, size=2, config={"max_stack_depth": "256kB", "jit": "off"})
    try:
        for server in cluster.start().servers:
            process.run(["prlimit", "--pid", server.postmaster.pid, f"--stack={768 << 10}"], server.root)
        session = cluster.connect()
        for table in ("plain", *TABLES):
            ok(session, f"CREATE TABLE {table} (id int, at timestamptz NOT NULL) USING {'heap' if table == 'plain' else 'columnar'}")
        ok(session, "SELECT orochi.create_hypertable('hyper', 'at'), orochi.create_distributed_table('sharded', 'id', 2)")
        for table in ("plain", *TABLES):
            ok(session, f"INSERT INTO {table} SELECT generate_series(1, 3000), '2025-01-01'")
        yield session
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("shape", SHAPES)
def test_nested_statements(small_stack, shape):
    for depth in (10, 100, 200, 400, 800, 1600, 100_000):
        expected = perform(small_stack, SHAPES[shape]("plain", depth))
        for table in TABLES:
            found = perform(small_stack, SHAPES[shape](table, depth))
            # The parser reports its own limit as a syntax error.
            is_too_deep = depth > 10 and any(outcome.error and outcome.error[0] in ("54001", "42601") for outcome in (found, expected))
            assert is_too_deep or (found.error, found.rows) == (None, expected.rows), (table, depth)


def test_nested_messages(server, database):
    """A message that is too deep for its column is a dead letter, and the pipeline continues."""
    arrays, objects = "[" * 100_000 + "]" * 100_000, '{"a":' * 100_000 + "1" + "}" * 100_000
    good = ['{"id": 1, "tags": [[[[[[1]]]]]]}', f'{{"id": 2, "ignored": {arrays}}}', f'{{"id": 3, "word": {objects}}}']
    bad = ['{"tags": [[[[[[[1]]]]]]]}', arrays, *(f'{{"{column}": {value}}}' for column in ("tags", "body", "bodies") for value in (arrays, f"[{objects}]"))]
    path = server.root / f"{database}.json"
    path.write_text("".join(f"{message}\n" for message in (good[0], *bad, *good[1:])))
    session = server.connect(database)
    ok(session, "CREATE TABLE t (id int, tags int[], body jsonb, bodies jsonb[], word text)")
    ok(session, "SELECT orochi.start_pipeline(pipeline_id) FROM orochi.create_pipeline('p', 'file', 't', 'json', %s)", (json.dumps({"path": str(path)}),))
    process.wait_until(lambda: ok(session, "SELECT FROM t WHERE id = 3"), 60, "the last message is loaded", 0.1)
    assert ok(session, "SELECT id, array_ndims(tags) FROM t ORDER BY id") == [("1", "6"), ("2", None), ("3", None)]
    assert ok(session, "SELECT count(*) FROM orochi.pipeline_dead_letters") == [(str(len(bad)),)]
    session.close()


def test_nested_arguments(server, database):
    """Options of pipelines have a limit; the configuration of a job is stored as it is."""
    session, nested = server.connect(database), '{"a": ' * 2000 + "1.00000000000000000000001" + "}" * 2000
    ok(session, "CREATE TABLE t (id int); CREATE PROCEDURE job(int, jsonb) LANGUAGE sql AS ''")
    for call in ("create_pipeline('p', 'file', 't', 'json', %s)", "alter_pipeline(1, %s)"):
        assert perform(session, f"SELECT orochi.{call}", (nested,)).error[0] == "54000"
    ok(session, "SELECT orochi.add_job('job', '1 day', config => %s)", (nested,))
    assert ok(session, "SELECT config FROM orochi.jobs") == [(nested,)]
    session.close()
