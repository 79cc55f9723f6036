"""setval, advisory locks and notifications span the nodes of a cluster, as they span the sessions of one server."""

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

#: A row of `probe` runs `code` in a trigger on its node, and `at_commit` in a deferred trigger.
SCHEMA = """
CREATE TABLE probe (k int, code text, at_commit text, result text);
CREATE TABLE orders (k int, id serial, n bigint);
SELECT distribute(t) FROM unnest('{probe,orders}'::regclass[]) t;
CREATE FUNCTION evaluate() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
    EXECUTE CASE tg_when WHEN 'BEFORE' THEN new.code ELSE new.at_commit END INTO new.result; RETURN new; END$$;
CREATE TRIGGER early BEFORE INSERT ON probe FOR EACH ROW WHEN (new.code <> '') EXECUTE FUNCTION evaluate();
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON probe INITIALLY DEFERRED FOR EACH ROW WHEN (new.at_commit <> '') EXECUTE FUNCTION evaluate();
CREATE FUNCTION inlined(n bigint) RETURNS bigint LANGUAGE sql AS $$SELECT SETVAL('orders_id_seq', n)$$;
CREATE FUNCTION standard(n bigint) RETURNS bigint RETURN setval('orders_id_seq', n);
CREATE FUNCTION nested(n bigint) RETURNS bigint RETURN inlined(n);
CREATE FUNCTION in_from(n bigint) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$SELECT setval('orders_id_seq', n)$$;
CREATE PROCEDURE ignore(n bigint) LANGUAGE sql AS '';
INSERT INTO orders (k) SELECT generate_series(1, 12);
"""


def start(installation):
    """Three nodes. The first server also has the database `plain`, with the same tables undistributed."""
    cluster = Cluster(installation, config={"statement_timeout": "120s", "deadlock_timeout": "100ms"})
    try:
        first = cluster.start().servers[0]
        first.query("CREATE DATABASE plain TEMPLATE template0")
        for database, body in (("postgres", "PERFORM orochi.create_distributed_table($1, ''k'', 3);"), ("plain", "")):
            first.psql(f"CREATE FUNCTION distribute(regclass) RETURNS void LANGUAGE plpgsql AS 'BEGIN {body} END'; {SCHEMA}", database)
        cluster.keys = {int(node): key for node, key in cluster.query("""SELECT node, min(k) FROM generate_series(1, 12) k, orochi.shards s
            WHERE s.table_name = 'probe'::regclass AND s.shard = orochi.get_shard_for_value('probe', k) GROUP BY node""")}
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture(name="cluster", scope="module")
def shared_cluster(installation):
    yield from start(installation)


@pytest.fixture(name="connect")
def sessions(cluster):
    """Opens a session on a node, or on the plain database for node 0."""
    opened = []

    def connect(node):
        opened.append(cluster.connect(node) if node else cluster.servers[0].connect("plain"))
        return opened[-1]

    yield connect
    for session in opened:
        session.close()


def probe(cluster, code, *nodes, column="code"):
    keys = ", ".join(str(cluster.keys[node]) for node in nodes)
    return f"INSERT INTO probe (k, {column}) SELECT unnest(ARRAY[{keys}]), $code${code}$code$ RETURNING result"


def sqlstate(session, statement):
    error = perform(session, statement).error
    return error and error[0]


def test_setval_anywhere_in_a_statement(cluster, connect):
    nodes = [connect(node) for node in (1, 2, 3)]
    call = "setval('orders_id_seq', {n})"
    statements = [
        f"SELECT * FROM {call}", f"SELECT (SELECT {call})", f"WITH s AS (SELECT {call}) TABLE s", f"SELECT 1 UNION SELECT {call}", f"VALUES (1), ({call})",
        "SELECT WHERE setval('orders_id_seq', {n} + 1, false) > 0", f"SELECT {call} FROM orders WHERE k = 3",
        f"INSERT INTO orders VALUES (1, 0, {call})", f"UPDATE orders SET n = {call} WHERE k = 2", f"DELETE FROM orders WHERE id = 0 RETURNING {call}",
        "SELECT inlined({n})", "SELECT standard({n})", "SELECT nested({n})", "SELECT * FROM in_from({n})", f"CALL ignore({call})",
        f"DO $$DECLARE n bigint := {call}; BEGIN END$$", f"CREATE TEMP VIEW v AS SELECT {call}; TABLE v",
        *(probe(cluster, f"SELECT * FROM {call}", node) for node in (1, 2, 3)),
    ]
    for number, statement in enumerate(statements, 1):
        value = 1000 * number + 1
        ok(nodes[1], statement.format(n=value))
        drawn = {int(ok(node, "SELECT nextval('orders_id_seq')")[0][0]) for node in nodes}
        assert len(drawn) == 3 and value < min(drawn) and max(drawn) <= value + 64, statement


def test_setval_on_a_local_sequence(connect):
    script = "CREATE TEMP SEQUENCE s; SELECT *, currval('s'), nextval('s'), setval('s', 3, false), nextval('s'), setval('s', NULL) FROM setval('s', 7)"
    assert ok(connect(2), script) == ok(connect(0), script)


def test_calls_outside_queries_are_refused(connect):
    session, plain = connect(2), connect(0)
    for statement in ("PREPARE p(bigint) AS SELECT $1; EXECUTE p(setval('orders_id_seq', 5))",
                      "CREATE TEMP TABLE t (n int CHECK (setval('orders_id_seq', n) > 0)); INSERT INTO t VALUES (5)"):
        assert (sqlstate(session, statement), sqlstate(plain, statement)) == ("0A000", None)


def test_revoked_functions_stay_revoked(connect):
    session = connect(2)
    for signature, call in (("setval(regclass, bigint, boolean)", "setval('orders_id_seq', 1, true)"),
                            ("setval(regclass, bigint)", "setval('orders_id_seq', 1)"), ("pg_notify(text, text)", "pg_notify('c', '')")):
        ok(session, f"""BEGIN; SET LOCAL orochi.enable_ddl_propagation = off; REVOKE EXECUTE ON FUNCTION {signature} FROM PUBLIC;
            SET LOCAL ROLE pg_write_all_data""")
        assert perform(session, f"SELECT {call}").error == ("42501", None, f"permission denied for function {call.split('(', maxsplit=1)[0]}")
        ok(session, "ROLLBACK")
