"""DDL on distributed and reference tables, and the errors of their constraints, compared with a plain server."""

import itertools

import psycopg2
import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
DISTRIBUTED, REFERENCE = "create_distributed_table('{}', 'k', 4)", "create_reference_table('{}')"
each_kind = pytest.mark.parametrize("kind", [DISTRIBUTED, REFERENCE], ids=["distributed", "reference"])
CONSTRAINTS = "SELECT conname, pg_get_constraintdef(oid), obj_description(oid) FROM pg_constraint WHERE conrelid = 't'::regclass AND contype <> 'n' ORDER BY 1"


def result(session, statement):
    """The rows, or the SQLSTATE, message and object names of the error."""
    with session.cursor() as cursor:
        try:
            cursor.execute(statement)
            return cursor.fetchall() if cursor.description else []
        except psycopg2.Error as error:
            return error.pgcode, error.diag.message_primary, error.diag.schema_name, error.diag.table_name, error.diag.constraint_name


class Pair:
    """A database without the extension, and the nodes of a cluster, which take turns as the coordinator."""

    def __init__(self, cluster):
        options = {"search_path": "app"}
        self.plain = cluster.servers[0].connect("plain", options=options)
        self.nodes = [cluster.connect(node, options=options) for node in (1, 2, 3)]
        self.turns = itertools.cycle(self.nodes)

    def create(self, script, **kinds):
        for session in (self.plain, self.nodes[0]):
            ok(session, script)
        for table, kind in kinds.items():
            ok(self.nodes[0], f"SELECT orochi.{kind.format(table)}")

    def run(self, *statements):
        for statement in statements:
            assert ok(next(self.turns), statement) == ok(self.plain, statement), statement

    def same(self, statement):
        expected = result(self.plain, statement)
        assert [result(node, statement) for node in self.nodes] == [expected] * 3, statement
        return expected

    def draw(self, sequence="s"):
        """Values from every node, which must be distinct."""
        values = [int(value) for node in self.nodes for value, in ok(node, f"SELECT nextval('{sequence}') FROM generate_series(1, 70)")]
        assert len(set(values)) == len(values)
        return sorted(values)


@pytest.fixture(scope="module")
def sessions(installation):
    cluster = Cluster(installation)
    try:
        cluster.start().servers[0].create_database("plain", extension=False)
        cluster.query("CREATE ROLE clerk LOGIN")
        yield Pair(cluster)
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture
def pair(sessions):
    sessions.create("DROP SCHEMA IF EXISTS app CASCADE; CREATE SCHEMA app")
    return sessions


@pytest.mark.slow
def test_shared_sequence(pair):
    pair.create("""CREATE SEQUENCE s START 100; GRANT USAGE ON s TO clerk; CREATE TABLE t (k int, id bigint DEFAULT nextval('s'));
        CREATE TABLE r (LIKE t INCLUDING ALL); INSERT INTO t SELECT generate_series(1, 20)""", t=DISTRIBUTED, r=REFERENCE)
    pair.run(*[f"INSERT INTO {table} SELECT generate_series(1, 20)" for table in "tttrrr"])
    pair.same("SELECT count(DISTINCT id), min(id) FROM (TABLE t UNION ALL TABLE r) u")
    for change in ("AS int", "INCREMENT 50", "CACHE 5 MAXVALUE 2000000000", "OWNED BY t.id", "OWNED BY NONE", "AS bigint CACHE 1"):
        last = pair.draw()[-1]
        pair.run(f"ALTER SEQUENCE s {change}", "COMMENT ON TABLE t IS 'still equal'")
        assert pair.draw()[0] > last, change
        pair.same("SELECT seqtypid, seqmax, seqcache, pg_get_serial_sequence('t', 'id') FROM pg_sequence WHERE seqrelid = 's'::regclass")
    pair.run("ALTER SEQUENCE s RESTART")
    assert pair.draw()[:3] == [100, 150, 200]
    pair.run("SELECT setval('s', 150)")
    assert pair.draw()[0] == 200
    pair.run("ALTER SEQUENCE s INCREMENT -1 MINVALUE -100000000 START -1 RESTART", "SELECT setval('s', -1)")
    assert pair.draw()[-2:] == [-3, -2]
    for statement, code in (("ALTER SEQUENCE s MINVALUE -2 RESTART", "54000"),
                            ("SECURITY LABEL FOR orochi_sequence ON SEQUENCE s IS NULL", "0A000")):
        assert perform(pair.nodes[0], statement).error[0] == code
    pair.run("GRANT UPDATE ON SEQUENCE s TO PUBLIC", "COMMENT ON SEQUENCE s IS 'ids'", "ALTER SEQUENCE s RENAME TO ids")
    pair.same("SELECT relacl, obj_description(oid) FROM pg_class WHERE oid = 'ids'::regclass")
    pair.run("DROP SEQUENCE ids CASCADE")
    pair.same("SELECT to_regclass('ids'), count(*) FROM pg_attrdef WHERE adrelid IN ('t'::regclass, 'r'::regclass)")


@pytest.mark.slow
def test_sequences_added_later(pair):
    pair.create("CREATE TABLE t (k int, id serial, i int NOT NULL DEFAULT 0); INSERT INTO t SELECT generate_series(1, 30)", t=DISTRIBUTED)
    pair.run("ALTER TABLE t ALTER id TYPE bigint; ALTER SEQUENCE t_id_seq AS bigint", "ALTER TABLE t ADD a serial",
             "CREATE SEQUENCE s; ALTER TABLE t ADD b int DEFAULT nextval('s')", "CREATE SEQUENCE owned OWNED BY t.k",
             "ALTER TABLE t ALTER i DROP DEFAULT", "ALTER TABLE t ALTER i ADD GENERATED ALWAYS AS IDENTITY (START 7)",
             *["INSERT INTO t SELECT generate_series(1, 30)"] * 3)
    pair.same("SELECT count(DISTINCT id), count(DISTINCT a), count(DISTINCT b), count(DISTINCT i), min(nullif(i, 0)) FROM t")
    pair.run("ALTER TABLE t ALTER i SET GENERATED BY DEFAULT RESTART WITH 100000")
    assert pair.draw("t_i_seq")[0] >= 100000
    pair.run("TRUNCATE t RESTART IDENTITY")
    assert pair.draw("t_id_seq")[:3] == pair.draw("owned")[:3] == [1, 2, 3]


def test_sequence_of_a_local_table(pair):
    pair.create("CREATE TABLE mine (k serial); CREATE TABLE t (LIKE mine INCLUDING ALL)", t=DISTRIBUTED)
    pair.draw("mine_k_seq")
    for statement in ("ALTER TABLE mine OWNER TO clerk", "DROP TABLE mine CASCADE"):
        pair.create(statement)
        pair.same("SELECT relowner::regrole FROM pg_class WHERE relname = 'mine_k_seq'")
    pair.run("ALTER TABLE t ADD v int")


@pytest.mark.slow
def test_sequences_when_nodes_join(installation):
    cluster = Cluster(installation)
    try:
        for count, server in enumerate(cluster.servers, 1):
            server.init().start().query("CREATE EXTENSION orochi")
            if count == 1:
                server.query(f"""CREATE SEQUENCE s; CREATE TABLE t (k serial, a int DEFAULT nextval('s'), b int GENERATED ALWAYS AS IDENTITY);
                    SELECT orochi.{DISTRIBUTED.format('t')}""")
            else:
                cluster.query("SELECT orochi.add_node('127.0.0.1', %s)", (server.port,))
            for member in cluster.servers[:count]:
                member.query("INSERT INTO t SELECT FROM generate_series(1, 100); COMMENT ON TABLE t IS 'equal'")
        assert cluster.query("SELECT count(DISTINCT k), count(DISTINCT a), count(DISTINCT b) FROM t") == [("600",) * 3]
    finally:
        cluster.destroy()


@each_kind
def test_storage_parameters(pair, kind):
    stored = """SELECT DISTINCT c.reloptions, t.reloptions FROM pg_class c JOIN pg_class t ON t.oid = c.reltoastrelid
        WHERE c.relnamespace::regnamespace::text IN ('app', '_app_parts')"""
    pair.create("CREATE TABLE t (k int, v text) WITH (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.01, toast.autovacuum_enabled = off)", t=kind)
    pair.same(stored)
    pair.run("ALTER TABLE ONLY t ADD w int, SET (toast.vacuum_truncate = off), RESET (fillfactor)")
    expected = pair.same(stored)
    ok(pair.nodes[1], "SELECT orochi.undistribute_table('t')")
    assert ok(pair.nodes[1], stored) == expected
    ok(pair.nodes[1], "DROP TABLE t")


@pytest.mark.slow(keep=1)
@each_kind
def test_foreign_keys(pair, kind):
    pair.create("""CREATE TABLE p (k int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, 20);
        CREATE TABLE t AS SELECT generate_series(1, 21) AS k""", p=kind, t=DISTRIBUTED)
    add = "ADD FOREIGN KEY (k) REFERENCES p"
    assert pair.same(f"ALTER TABLE t {add}")[0] == "23503"
    pair.run(f"ALTER TABLE t {add} NOT VALID")
    pair.same(CONSTRAINTS)
    for statement in ("ALTER TABLE t VALIDATE CONSTRAINT t_k_fkey", "INSERT INTO t VALUES (22)", "DELETE FROM p WHERE k = 1"):
        assert pair.same(statement)[0] == "23503"
    pair.run("DELETE FROM t WHERE k = 21", "ALTER TABLE t VALIDATE CONSTRAINT t_k_fkey", f"ALTER TABLE t {add}, ADD v int, {add} NOT VALID",
             f"ALTER TABLE t DROP CONSTRAINT t_k_fkey1, {add} ON DELETE CASCADE")
    pair.same(CONSTRAINTS)
    pair.same("SELECT constraint_name FROM information_schema.table_constraints WHERE table_name = 't' ORDER BY 1")


def test_distributing_with_not_valid_constraints(pair):
    pair.create("""CREATE TABLE p (k int PRIMARY KEY); CREATE TABLE t AS SELECT generate_series(1, 20) AS k;
        ALTER TABLE t ADD FOREIGN KEY (k) REFERENCES p NOT VALID, ADD CHECK (k > 5) NOT VALID; COMMENT ON CONSTRAINT t_k_fkey ON t IS 'later'""",
                p=REFERENCE, t=DISTRIBUTED)
    for statement in (CONSTRAINTS, "TABLE t ORDER BY 1", "ALTER TABLE t VALIDATE CONSTRAINT t_k_check", "ALTER TABLE t VALIDATE CONSTRAINT t_k_fkey"):
        pair.same(statement)


def test_only(pair):
    """The forms that pg_dump writes, and others."""
    pair.create("CREATE TABLE t AS SELECT generate_series(1, 20) AS k, 1 AS v; CREATE TABLE p AS TABLE t", t=DISTRIBUTED, p=DISTRIBUTED)
    pair.run("ALTER TABLE ONLY p ADD CONSTRAINT p_pkey PRIMARY KEY (k)", "ALTER TABLE ONLY t ADD CONSTRAINT to_p FOREIGN KEY (k) REFERENCES p (k)",
             "CREATE SEQUENCE s; ALTER SEQUENCE s OWNED BY t.v", "ALTER TABLE ONLY t ALTER COLUMN v SET DEFAULT nextval('s'::regclass)",
             "CREATE UNIQUE INDEX one ON ONLY t (k)", "ALTER TABLE ONLY t ADD w int, ADD CHECK (v > 0), ALTER v SET NOT NULL",
             "ALTER TABLE ONLY t RENAME w TO x", "ALTER TABLE ONLY t DROP x")
    for statement in (CONSTRAINTS, "INSERT INTO t VALUES (1)", "INSERT INTO p VALUES (1)", "SELECT count(*) FROM pg_index WHERE NOT indisvalid"):
        pair.same(statement)
    pair.run("DO 'BEGIN FOR i IN 1..2 LOOP TRUNCATE ONLY t; END LOOP; END'")
    assert pair.same("TABLE t") == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", [DISTRIBUTED, REFERENCE, "create_distributed_table('{}', NULL)"], ids=["distributed", "reference", "single-shard"])
def test_truncate_triggers(pair, kind):
    """They fire once and in order, and see the rows of all nodes before and none after."""
    pair.create("""CREATE TABLE t (k int PRIMARY KEY); CREATE TABLE child (k int REFERENCES t); CREATE TABLE log (n bigint, event text, remaining bigint);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            INSERT INTO log SELECT (SELECT count(*) FROM log), concat_ws(' ', TG_NAME, TG_TABLE_NAME), count(*) FROM t; RETURN NULL; END$$;
        CREATE TRIGGER early BEFORE TRUNCATE ON t EXECUTE FUNCTION note(); CREATE TRIGGER late AFTER TRUNCATE ON t EXECUTE FUNCTION note()""",
                log=REFERENCE, t=kind, child=kind)
    pair.run("CREATE TRIGGER late AFTER TRUNCATE ON child EXECUTE FUNCTION note()", "CREATE TRIGGER off AFTER TRUNCATE ON t EXECUTE FUNCTION note()",
             "ALTER TABLE t DISABLE TRIGGER off, ENABLE ALWAYS TRIGGER late")
    for statement in ("TRUNCATE t CASCADE", "TRUNCATE child, t, child", "TRUNCATE ONLY t, ONLY child"):
        pair.run("INSERT INTO t SELECT generate_series(1, 20)", statement)
    assert pair.same("TRUNCATE t")[0] == "0A000"
    assert len(pair.same("TABLE log ORDER BY n")) == 9
    pair.same("SELECT tgname, tgenabled FROM pg_trigger WHERE tgrelid = 't'::regclass AND NOT tgisinternal ORDER BY 1")


@pytest.mark.slow
def test_errors_name_the_table(pair):
    """For the client and for exception handlers, on the node of the row and on the others."""
    pair.create("""CREATE TABLE p (k int PRIMARY KEY); CREATE TABLE t (k int REFERENCES p DEFERRABLE, v int NOT NULL CHECK (v > 0), w int,
            CONSTRAINT late UNIQUE (k, w) DEFERRABLE); CREATE UNIQUE INDEX "One each" ON t (k, v);
        CREATE FUNCTION caught(statement text, OUT message text, OUT relation text, OUT name text) LANGUAGE plpgsql AS $$
        BEGIN EXECUTE statement;
        EXCEPTION WHEN OTHERS THEN GET STACKED DIAGNOSTICS message = MESSAGE_TEXT, relation = TABLE_NAME, name = CONSTRAINT_NAME;
        END $$""", p=DISTRIBUTED, t=DISTRIBUTED)
    pair.run("INSERT INTO p VALUES (1); INSERT INTO t VALUES (1, 1, 1), (1, 2, NULL)", "ALTER TABLE t RENAME CONSTRAINT t_k_fkey TO renamed")
    for statement in ("INSERT INTO p VALUES (1)", "INSERT INTO p SELECT generate_series(1, 9)", "INSERT INTO t VALUES (1, 1)", "INSERT INTO t VALUES (1, 0)",
                      "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2, 1)", "UPDATE t SET v = 1 WHERE k = 1", "UPDATE t SET w = 1", "DELETE FROM p",
                      "DELETE FROM p WHERE k = 1", "COPY p FROM PROGRAM 'echo 1'", "ALTER TABLE t ALTER w SET NOT NULL", "ALTER TABLE t ADD UNIQUE (k)",
                      "CREATE UNIQUE INDEX ON t (k)"):
        assert pair.same(statement)[0].startswith("23")
        pair.same(f"SET CONSTRAINTS ALL DEFERRED; {statement}")
        pair.same(f"SELECT * FROM caught($${statement}$$)")


@pytest.mark.slow(keep=1)
@each_kind
def test_no_change_on_one_node_alone(pair, kind):
    pair.create("CREATE TABLE t (k int, v int); CREATE TABLE parent (LIKE t) PARTITION BY LIST (v); CREATE TABLE child (LIKE t)", t=kind)
    for statement in ("ALTER TABLE parent ATTACH PARTITION t DEFAULT", "ALTER TABLE child INHERIT t", "ALTER TABLE t INHERIT child",
                      "CREATE TABLE other () INHERITS (t)"):
        assert perform(pair.nodes[0], statement).error[0] == "0A000", statement
    for statement in ("CREATE STATISTICS a ON k, v FROM t", "ALTER STATISTICS a RENAME TO b", "ALTER STATISTICS b SET STATISTICS 5", "DROP STATISTICS b"):
        pair.run(statement)
        pair.same("SELECT stxname, stxstattarget FROM pg_statistic_ext")


def test_altering_indexes(pair):
    pair.create("CREATE TABLE t AS SELECT generate_series(1, 20) AS k, 1 AS v", t=DISTRIBUTED)
    pair.run("CREATE UNIQUE INDEX CONCURRENTLY a ON t (k)", "CREATE UNIQUE INDEX b ON t (k, v); CREATE INDEX c ON t (k)",
             "ALTER TABLE t ADD CONSTRAINT t_pkey PRIMARY KEY USING INDEX a")
    for statement in ("ALTER TABLE t ADD PRIMARY KEY USING INDEX b", "ALTER TABLE t ADD UNIQUE USING INDEX c", "DROP INDEX t_pkey",
                      "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (NULL)", "ALTER INDEX c SET (fillfactor = 1)"):
        assert pair.same(statement)
    pair.run("INSERT INTO t VALUES (1) ON CONFLICT ON CONSTRAINT t_pkey DO NOTHING", "ALTER TABLE t ADD UNIQUE USING INDEX b INITIALLY DEFERRED")
    pair.same(CONSTRAINTS)
    pair.run("ALTER TABLE t DROP CONSTRAINT t_pkey; DROP INDEX c", "INSERT INTO t VALUES (1, 1); DELETE FROM t WHERE k = 1")
    assert pair.same("INSERT INTO t VALUES (2, 1)")[0] == "23505"
    for change in ("SET (fillfactor = 40, deduplicate_items = off)", "RESET (fillfactor)", "RESET (deduplicate_items)"):
        pair.run(f"ALTER INDEX b {change}")
        pair.same("SELECT DISTINCT reloptions FROM pg_class WHERE relnamespace::regnamespace::text IN ('app', '_app_parts') AND relkind IN ('i', 'I')")


def test_exclusion_constraint(pair, installation):
    pair.create("CREATE TABLE t (k int, EXCLUDE USING btree (k WITH =)); INSERT INTO t SELECT generate_series(1, 20)")
    error = perform(pair.nodes[0], f"SELECT orochi.{DISTRIBUTED.format('t')}").error
    if installation.major < 17:
        assert error[0] == "0A000"
    else:
        assert pair.same("INSERT INTO t VALUES (1)")[0] == "23P01"


def test_temporary_objects(pair):
    pair.create("CREATE TABLE t AS SELECT generate_series(1, 20) AS k", t=DISTRIBUTED)
    pair.same("CREATE TYPE pg_temp.e AS ENUM ('a'); CREATE FUNCTION pg_temp.f(k int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN -k; END'")
    assert pair.same("SELECT k, 'a'::e FROM t WHERE pg_temp.f(k) = -3") == [("3", "a")]
    pair.same("DROP FUNCTION pg_temp.f; DROP TYPE e")


def test_sequence_without_a_label(pair):
    """As version 0.2.0-dev left it."""
    pair.create("CREATE TABLE t (k int, id serial)", t=DISTRIBUTED)
    pair.same("DELETE FROM pg_seclabel WHERE provider = 'orochi_sequence'")
    pair.run("SELECT setval('t_id_seq', 1000)")
    before = pair.draw("t_id_seq")
    pair.run("ALTER SEQUENCE t_id_seq AS bigint")
    assert before[0] > 1000 and pair.draw("t_id_seq")[0] > before[-1]
    assert ok(pair.nodes[2], "SELECT seqincrement FROM pg_sequence WHERE seqrelid = 't_id_seq'::regclass") == [("1024",)]


@pytest.mark.slow
def test_dump_of_a_single_server(server, database):
    session = server.connect(database, options={"search_path": "app"})
    ok(session, f"""CREATE SCHEMA app; CREATE TABLE p (k serial); CREATE TABLE t WITH (fillfactor = 60) AS SELECT generate_series(1, 20) AS k;
        SELECT orochi.{DISTRIBUTED.format('p')}, orochi.{DISTRIBUTED.format('t')};
        CREATE UNIQUE INDEX i ON p (k); ALTER INDEX i SET (fillfactor = 50); ALTER TABLE p ADD PRIMARY KEY USING INDEX i;
        ALTER TABLE ONLY t ADD FOREIGN KEY (k) REFERENCES p NOT VALID, ADD CHECK (k > 5) NOT VALID""")
    queries = (CONSTRAINTS, "TABLE t ORDER BY k",
               "SELECT relname, reloptions FROM pg_class WHERE relnamespace::regnamespace::text IN ('app', '_app_parts') ORDER BY 1")
    before = [ok(session, query) for query in queries]
    dump = server.run("pg_dump", "-n", "app", server.dsn(database)).stdout
    ok(session, "DROP SCHEMA app CASCADE")
    server.run("psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", "-d", server.dsn(database), "-f", "-", stdin=dump)
    assert [ok(session, query) for query in queries] == before and len(before[0]) == 2
    session.close()


@pytest.mark.slow
@pytest.mark.parametrize("is_hypertable", [False, True])
def test_statement_trigger_replaces_row_trigger(pair, is_hypertable):
    pair.create("""CREATE TABLE t (k int, at date NOT NULL); INSERT INTO t SELECT generate_series(1, 9), '2020-01-01';
        CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'""", t=DISTRIBUTED)
    if is_hypertable:
        ok(pair.nodes[0], "SELECT orochi.create_hypertable('t', 'at', migrate_data => true)")
    for level in ("ROW", "STATEMENT", "ROW"):
        pair.run(f"CREATE OR REPLACE TRIGGER skip BEFORE INSERT ON t FOR EACH {level} EXECUTE FUNCTION skip()", "INSERT INTO t TABLE t")
        pair.same("SELECT count(*) FROM t")
