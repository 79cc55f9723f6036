"""Large objects through every node, compared with one server."""

from contextlib import closing

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]

SCRIPT = """
SELECT lo_from_bytea(77, 'some text')
SELECT lo_create(77)
SELECT lo_put(77, 5, 'more text'); SELECT lo_get(77, 2, 6)
BEGIN; SELECT lo_put(77, 0, 'lost'); SELECT lo_unlink(77); ROLLBACK
BEGIN; SELECT lo_put(77, 0, 'a'); SAVEPOINT s; SELECT lo_put(77, 1, 'b'); ROLLBACK TO s; COMMIT
SELECT lo_lseek(d, -2, 2), lowrite(d, 'xyz'), lo_tell64(d), lo_truncate(d, 12), lo_lseek64(d, 1, 0), loread(d, 50), lo_close(d) FROM lo_open(77, 393216) d
SELECT lowrite(lo_open(77, 262144), 'x')
SELECT lo_close(d), lo_tell(d) FROM lo_open(77, 262144) d
SET LOCAL ROLE app; SELECT lo_get(77)
SELECT; GRANT SELECT ON LARGE OBJECT 77 TO app; SELECT
SET LOCAL ROLE app; SELECT lo_get(77)
SET LOCAL ROLE app; SELECT lo_unlink(77)
SET LOCAL ROLE app; SELECT lo_import('PG_VERSION')
SET TRANSACTION READ ONLY; SELECT lo_put(77, 0, 'x')
ALTER LARGE OBJECT 77 OWNER TO app
SET LOCAL ROLE app; SELECT lo_unlink(77)
SELECT lo_get(o), lo_unlink(o) FROM lo_import('PG_VERSION') o
SELECT lo_close(-1)
"""
OBJECTS = "SELECT oid, lomowner::regrole, lomacl, md5(lo_get(oid)), obj_description(oid, 'pg_largeobject') FROM pg_largeobject_metadata"


@pytest.fixture(name="cluster", scope="module")
def shared_cluster(installation):
    cluster = Cluster(installation, config={"statement_timeout": "120s"})
    try:
        cluster.start().servers[0].psql("CREATE DATABASE plain TEMPLATE template0; CREATE ROLE app; CREATE ROLE reader")
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


def run(server, statement, database="postgres"):
    with closing(server.connect(database)) as session:
        outcome = perform(session, statement)
    return outcome.error[0] if outcome.error else outcome.rows


def test_like_one_server(cluster):
    first, second, third = cluster.servers
    for number, statement in enumerate(SCRIPT.strip().splitlines()):
        assert run(second if number else first, statement) == run(first, statement, "plain"), statement
        assert run(third, "SELECT lo_get(77)") == run(first, "SELECT lo_get(77)", "plain"), statement


def test_client_library(cluster):
    data = bytes(range(256)) * 5000
    with closing(cluster.connect(2, autocommit=False)) as one, closing(cluster.connect(3, autocommit=False)) as other:
        oid = one.lobject(mode="n").oid
        one.commit()
        other.lobject(oid, "wb").write(data)
        assert one.lobject(oid, "rb").read() == b""
        other.commit()
        ok(other, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT")
        one.lobject(oid, "n").unlink()
        one.commit()
        assert other.lobject(oid, "rb").read() == data


def test_objects_that_share_an_oid(cluster):
    first, second, third = cluster.servers
    for server, text in ((first, "a"), (second, "bb")):
        server.query(f"SET orochi.large_object_scope = node; SELECT lo_from_bytea(5, '{text}')")
    assert [run(server, "SELECT length(lo_get(5))") for server in cluster.servers] == [[("1",)], [("2",)], "42710"]
    assert "several nodes" in third.run("pg_dump", "-d", third.dsn(), check=False).stderr
    assert run(first, "SELECT orochi.drain_node(2)") == "55006"
    first.query("SELECT lo_unlink(5), lo_unlink(5)")


def test_dump_and_drain(cluster):
    first, second, third = cluster.servers
    second.query("""SELECT lo_from_bytea(0, int4send(i)) FROM generate_series(1, 110) i; SELECT lo_creat(-1);
        SELECT lo_put(lo_create(8), 1000000, 'sparse'), lo_truncate(lo_open(8, 131072), 2048000)""")
    third.query("""SELECT lo_from_bytea(9, 'x'); COMMENT ON LARGE OBJECT 8 IS 'it''s'; ALTER LARGE OBJECT 8 OWNER TO app;
        GRANT SELECT ON LARGE OBJECT 8 TO reader WITH GRANT OPTION; SET ROLE reader; GRANT SELECT ON LARGE OBJECT 8 TO PUBLIC""")
    before = {row for server in cluster.servers for row in server.query(OBJECTS)}
    first.create_database("restored", extension=False)
    first.psql(first.run("pg_dump", "-d", first.dsn()).stdout, "restored")
    assert set(first.query(OBJECTS, database="restored")) == before
    third.query("SELECT orochi.drain_node(2)")
    first.query("SELECT orochi.remove_node(3)")
    assert set(first.query(OBJECTS)) == before and not second.query(OBJECTS)
