"""Conversions, add_node and shard moves copy stored rows as they are, and keep what is attached to the table."""

import io
from contextlib import closing

import psycopg2
import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.moves import placement, settle
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

OPTIONS = {"search_path": "aged,orochi", "statement_timeout": "120s"}
TYPES = """CREATE ROLE curator; CREATE ROLE visitor; CREATE SCHEMA aged AUTHORIZATION curator; SET ROLE curator;
CREATE DOMAIN word AS text; CREATE DOMAIN area AS box; CREATE TYPE span AS RANGE (SUBTYPE = word, MULTIRANGE_TYPE_NAME = spans);
CREATE TYPE nest AS (words word[], spans span[]); CREATE TYPE mood AS ENUM ('calm'); CREATE DOMAIN temper AS mood;
CREATE FUNCTION factor() RETURNS int IMMUTABLE RETURN 2;
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'fired'; END$$"""
TABLE = r"""CREATE TABLE {t} (gone int, k int, at int, v int, missing int, id int GENERATED ALWAYS AS IDENTITY, "w'\" word, areas area[], s span, m spans,
    n nest, e temper, g int GENERATED ALWAYS AS (k * factor()) STORED, f float8, d date, i interval, x xml, big text,
    CHECK (factor() = 2 OR v > 0)) USING {method};
INSERT INTO {t} (k, at, v, "w'\", areas, s, m, n, e, f, d, i, x, big) SELECT i, i, 0, 'old', '{{(1,1),(0,0);NULL}}', span('', 'z"\,)', '(]'),
    spans(span(NULL, 'a b'), span('empty', NULL)), ('[0:1]={{old,NULL}}', '{{empty,"[a,b)"}}')::nest, 'calm', i / 3::float8, '2024-02-01', '-1 day -2 hours',
    'text <b/>', (SELECT string_agg(md5(j::text), E'\t') FROM generate_series(1, 150) j) FROM generate_series(1, 40) i;
ALTER TABLE {t} DROP gone, ADD added int DEFAULT 7; CREATE INDEX ON {t} (missing, k, e); CREATE INDEX {t}_sum ON {t} ((k + g))"""
ATTACH = """CREATE TRIGGER always BEFORE INSERT ON {t} FOR EACH ROW EXECUTE FUNCTION refuse(); ALTER TABLE {t} ENABLE ALWAYS TRIGGER always;
CREATE TRIGGER replica AFTER INSERT ON {t} FOR EACH ROW EXECUTE FUNCTION refuse(); ALTER TABLE {t} ENABLE REPLICA TRIGGER replica;
CREATE POLICY nothing ON {t} USING (false); ALTER TABLE {t} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE STATISTICS {t}_pair ON k, v FROM {t}; ALTER STATISTICS {t}_pair SET STATISTICS 7; ALTER INDEX {t}_sum ALTER 1 SET STATISTICS 8;
GRANT SELECT ON {t}, {t}_id_seq TO visitor WITH GRANT OPTION; COMMENT ON TABLE {t} IS 'kept'; COMMENT ON TRIGGER always ON {t} IS 'kept';
COMMENT ON POLICY nothing ON {t} IS 'kept'; COMMENT ON STATISTICS {t}_pair IS 'kept'; COMMENT ON SEQUENCE {t}_id_seq IS 'kept'"""
ATTACHMENTS = """SELECT orochi_internal.table_statements('{t}')
    UNION ALL SELECT pg_describe_object(classoid, objoid, 0) FROM pg_description WHERE description = 'kept'
    UNION ALL SELECT (stxowner::regrole, stxstattarget, attstattarget, relacl)::text FROM pg_statistic_ext, pg_attribute, pg_class s
    WHERE stxrelid = '{t}'::regclass AND attrelid = '{t}_sum'::regclass AND s.relname = '{t}_id_seq' ORDER BY 1"""
# No stored row would be accepted, or get the same values, as new input.
OUTDATE = """ALTER DOMAIN word ADD CHECK (VALUE = 'new') NOT VALID; ALTER DOMAIN area ADD CHECK (VALUE IS NULL) NOT VALID;
    CREATE OR REPLACE FUNCTION factor() RETURNS int IMMUTABLE RETURN 3; RESET ROLE"""
ODD_SETTINGS = """SET LOCAL datestyle = 'SQL, DMY'; SET LOCAL intervalstyle = sql_standard; SET LOCAL extra_float_digits = -9; SET LOCAL array_nulls = off;
    SET LOCAL xmloption = document; SET LOCAL session_replication_role = replica"""
DISTRIBUTE, UNDISTRIBUTE, REFERENCE = "create_distributed_table('t', 'k', 3)", "undistribute_table('t')", "create_reference_table('t')"
HYPERTABLE = "create_hypertable('t', 'at', 30, migrate_data => true)"


@pytest.fixture
def db(cluster):
    with closing(cluster.connect(options=OPTIONS)) as session:
        ok(session, TYPES)
        yield session
        ok(session, "RESET ROLE; DROP SCHEMA aged CASCADE; DROP ROLE curator, visitor")


def add_not_valid(session, table="t"):
    """Returns the SQLSTATE with which each constraint fails validation."""
    ok(session, f"ALTER TABLE {table} ADD CONSTRAINT positive CHECK (v > 0) NOT VALID")
    if session.server_version < 180000:
        return {"positive": "23514"}
    ok(session, f"ALTER TABLE {table} ADD CONSTRAINT present NOT NULL missing NOT VALID, ADD virtual int GENERATED ALWAYS AS (k + 1)")
    return {"positive": "23514", "present": "23502"}


def rows(session, table="t"):
    return ok(session, f"SELECT * FROM {table} ORDER BY k")


def state(nodes, node, table="t"):
    with closing(nodes.connect(node, options={**OPTIONS, "enable_seqscan": "off"})) as session:
        return rows(session, table), ok(session, f"SELECT k FROM {table} WHERE k + g = 9"), ok(session, ATTACHMENTS.format(t=table))


@pytest.mark.slow
@pytest.mark.parametrize(("method", "role"), [("heap", "curator"), ("columnar", "postgres")])
def test_conversions(cluster, db, method, role):
    ok(db, f"{TABLE}; {ATTACH}".format(t="t", method=method))
    add_not_valid(db)
    ok(db, OUTDATE)
    before = state(cluster, 1)
    for call in (DISTRIBUTE, UNDISTRIBUTE, "create_distributed_table('t', NULL)", REFERENCE):
        ok(db, f"{ODD_SETTINGS}; SET LOCAL ROLE {role}; SELECT {call}")
        assert state(cluster, 1 if call == UNDISTRIBUTE else 2) == before, call
    assert perform(db, "UPDATE t SET v = -1, missing = 1").error[0] == "23514"


@pytest.mark.slow
@pytest.mark.parametrize(("method", "calls"), [("columnar", [HYPERTABLE, DISTRIBUTE]), ("heap", [DISTRIBUTE, HYPERTABLE])])
def test_hypertables(db, method, calls):
    ok(db, f"{TABLE}; {ATTACH}; {OUTDATE}".format(t="t", method=method))
    before = rows(db)
    for call in calls:
        ok(db, f"{ODD_SETTINGS}; SELECT {call}")
        assert rows(db) == before


@pytest.mark.slow(unless="^heap$")
@pytest.mark.parametrize("kind", ["heap", "keyless", "columnar", "chunks"])
def test_move_and_replay(cluster, db, kind):
    ok(db, TABLE.format(t="t", method="columnar" if kind == "columnar" else "heap"))
    ok(db, "CREATE TABLE parent (v int PRIMARY KEY); INSERT INTO parent VALUES (1); SELECT create_reference_table('parent')")
    ok(db, "SELECT create_distributed_table('t', 'k', 1, 'none')")
    if kind in ("keyless", "chunks"):
        ok(db, f"SELECT {HYPERTABLE}" if kind == "chunks" else "DROP INDEX t_missing_k_e_idx")
    failures = {**add_not_valid(db), "known": "23503"}
    ok(db, f"ALTER TABLE t ADD CONSTRAINT known FOREIGN KEY (v) REFERENCES parent NOT VALID; {ATTACH}; {OUTDATE}".format(t="t"))
    target = placement(cluster.servers[0], "aged.t", 0) % 3 + 1

    def progress():
        return ok(db, "SELECT state, error FROM shard_moves()")[-1]

    with closing(cluster.connect()) as reader:
        ok(reader, "BEGIN; PREPARE delays_the_cutover AS TABLE aged.t")
        ok(db, f"SELECT move_shard('t', 0, {target}, false)")
        process.wait_until(lambda: progress()[0] in ("catching up", "failed"), 60, "the shard is copied")
        ok(db, "DELETE FROM t WHERE k % 5 = 0; UPDATE t SET v = 1, missing = 1 WHERE k % 3 = 0")
        before = rows(db)
    settle(cluster.servers)
    assert progress() == ("done", None) and placement(cluster.servers[0], "aged.t", 0) == target
    assert rows(db) == before
    assert {name: perform(db, f"ALTER TABLE t VALIDATE CONSTRAINT {name}").error[0] for name in failures} == failures


@pytest.mark.slow
def test_add_node_and_drain(installation, copies):
    nodes = Cluster(installation, size=2)
    copies.extend(nodes.servers)
    for server in nodes.servers:
        server.init().start().query("CREATE EXTENSION orochi")
    with closing(nodes.connect(options=OPTIONS)) as session:
        ok(session, f"{TYPES}; CREATE TABLE parent (v int PRIMARY KEY); SELECT create_reference_table('parent')")
        for table in "ts":
            ok(session, f"{TABLE}; {ATTACH}; ALTER TABLE {table} ADD FOREIGN KEY (v) REFERENCES parent NOT VALID".format(t=table, method="heap"))
            add_not_valid(session, table)
        ok(session, f"{OUTDATE}; SELECT {REFERENCE}, create_distributed_table('s', 'k', 1)")
        ok(session, "COMMENT ON TABLE s_shard_0 IS 'travels'")
        before = [state(nodes, 1, table) for table in "ts"]
        ok(session, ODD_SETTINGS.replace("LOCAL", ""))
        for call in (f"add_node('127.0.0.1', {nodes.servers[1].port})", "move_shard('s', 0, 2)", "drain_node(2)"):
            ok(session, f"SELECT {call}")
            assert [state(nodes, 2, table) for table in "ts"] == before, call
        assert ok(session, "SELECT obj_description('s_shard_0'::regclass)") == [("travels",)]
        ok(session, "SELECT undrain_node(2)")
        ok(session, "SELECT orochi_internal.run_here('ALTER TABLE s_shard_0 DISABLE TRIGGER always', '_aged_parts')")
        assert "enabled state differs" in str(perform(session, "SELECT move_shard('s', 0, 2)"))


@pytest.mark.slow
@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_many_batches(cluster, db, method):
    ok(db, f"CREATE TABLE t (k int PRIMARY KEY, v text) USING {method}; INSERT INTO t SELECT i, md5(i::text) FROM generate_series(1, 9000) i")
    before = rows(db)
    ok(db, "; ".join(f"SELECT {call}" for call in (DISTRIBUTE, UNDISTRIBUTE, REFERENCE)))
    assert cluster.query("SET enable_sort = off; SELECT * FROM aged.t ORDER BY k", node=3) == before


@pytest.mark.slow
def test_partitions_keep_their_trigger_state(db):
    ok(db, """CREATE TABLE t (k int) PARTITION BY LIST (k); CREATE TABLE open PARTITION OF t DEFAULT; CREATE TABLE closed PARTITION OF t FOR VALUES IN (0);
        CREATE TRIGGER refuse BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION refuse(); ALTER TABLE open DISABLE TRIGGER refuse""")
    for call in (DISTRIBUTE, UNDISTRIBUTE):
        ok(db, f"SELECT {call}")
        ok(db, "INSERT INTO t SELECT generate_series(1, 12)")
        assert perform(db, "INSERT INTO t VALUES (0)").error[0] == "P0001"
    assert ok(db, "SELECT count(*) FROM t") == [("24",)]


def test_undistribute_refuses_what_it_would_lose(server, database):
    with closing(server.connect(database)) as session:
        ok(session, f"CREATE TABLE t (k int); SELECT orochi.{DISTRIBUTE}")
        for change in ("CREATE INDEX ON t_shard_1 (k)",
                       """CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
                           ALTER TABLE t_shard_1 DISABLE TRIGGER g"""):
            ok(session, f"BEGIN; {change}")
            assert perform(session, f"SELECT orochi.{UNDISTRIBUTE}").error[0] == "0A000"
            ok(session, "ROLLBACK")


@pytest.mark.slow
def test_undistribute_keeps_the_table(db):
    ok(db, f"""CREATE TABLE t (k int PRIMARY KEY REFERENCES t, v text); INSERT INTO t SELECT i, repeat(md5(i::text), 99999) FROM generate_series(1, 9) i;
        SELECT {DISTRIBUTE}; CREATE VIEW keys AS SELECT k FROM t; CREATE TABLE child (k int REFERENCES t); GRANT USAGE ON SCHEMA aged TO pg_monitor;
        GRANT SELECT ON t TO pg_monitor WITH GRANT OPTION; SET ROLE pg_monitor; GRANT SELECT ON t TO PUBLIC; RESET ROLE""")
    state = "SELECT oid, relacl, (SELECT sum(k + length(v)) FROM keys JOIN t USING (k)) FROM pg_class WHERE oid = 't'::regclass"
    before = ok(db, state)
    ok(db, f"SELECT {UNDISTRIBUTE}; INSERT INTO child VALUES (3)")
    assert ok(db, state) == before
    statements = ("INSERT INTO t VALUES (4)", "INSERT INTO child VALUES (10)", "DELETE FROM t WHERE k = 3")
    assert [perform(db, statement).error[0] for statement in statements] == ["23505", "23503", "23503"]


def test_clients_cannot_skip_constraints(db):
    with pytest.raises(psycopg2.errors.SyntaxError, match="not recognized"):
        db.cursor().copy_expert("""CREATE TABLE t (k int CHECK (k > 0)); COPY t FROM STDIN (orochi_stored_columns '["k"]')""", io.StringIO("0\n"))


@pytest.mark.slow
def test_rewrite_that_reads_its_own_table_ends(db):
    """The check reads the table through further connections, which wait for the statement's own lock."""
    ok(db, f"""CREATE TABLE t AS SELECT i AS k, i AS m FROM generate_series(1, 20) i; SELECT {DISTRIBUTE};
        CREATE FUNCTION total() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM aged.t); END';
        CREATE DOMAIN limited AS int CHECK (total() < 100)""")
    for change in ("ALTER m TYPE limited", "ADD CHECK (total() < 100)"):
        assert perform(db, f"ALTER TABLE t {change}").error[0] == "40P01"
    assert len(rows(db)) == 20
