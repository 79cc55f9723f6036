"""A change to an object that all nodes have reaches all of them, or fails."""

import re
from pathlib import Path

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.server import Server
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
ROOT = Path(__file__).resolve().parents[2]
LOCALLY = "SET orochi.enable_ddl_propagation = off; {}; RESET orochi.enable_ddl_propagation"


@pytest.fixture(scope="module")
def pair(installation):
    cluster = Cluster(installation, size=2, config={"shared_preload_libraries": "orochi, pg_stat_statements"})
    try:
        yield cluster.start()
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture
def session(pair):
    """On node 1, with a distributed table, a local one and a role."""
    opened = pair.connect()
    ok(opened, """CREATE SCHEMA s; CREATE ROLE guest; GRANT USAGE ON SCHEMA s TO guest; CREATE TABLE s.mine AS SELECT 1 AS id;
        CREATE TABLE s.ours AS SELECT generate_series(1, 9) AS id; SELECT orochi.create_distributed_table('s.ours', 'id', 2)""")
    yield opened
    ok(opened, "RESET ALL; DROP SCHEMA s CASCADE; DROP OWNED BY guest; DROP ROLE guest")
    opened.close()


def on_both(pair, query):
    return [pair.scalar(query, node=node) for node in (1, 2)]


def test_every_statement_is_classified(installation):
    headers = installation.includedir / "nodes/parsenodes.h"
    statements = set(re.findall(r"^} (\w+Stmt);", headers.read_text(), re.M))
    not_utility = {"Raw", "Insert", "Delete", "Update", "Merge", "Select", "SetOperation", "Return", "PLAssign", "ReplicaIdentity"}
    classified = set(re.findall(r"\bT_(\w+Stmt)", (ROOT / "src/cluster/ddl/utility/classification.rs").read_text()))
    assert statements - classified == {f"{name}Stmt" for name in not_utility}


@pytest.mark.slow
def test_replaced_views(pair, session):
    ok(session, "CREATE VIEW s.v AS TABLE s.ours; GRANT SELECT ON s.v TO guest")
    assert perform(session, "CREATE OR REPLACE VIEW s.v AS SELECT id FROM s.ours JOIN s.mine USING (id)").error[0] == "0A000"
    ok(session, "CREATE FUNCTION s.local_ids() RETURNS SETOF int BEGIN ATOMIC TABLE s.mine; END")
    assert perform(session, "CREATE OR REPLACE VIEW s.v AS SELECT id FROM s.local_ids() id").error[0] == "55000"
    assert on_both(pair, "SET ROLE guest; SELECT count(*) FROM s.v") == ["9", "9"]

    # A dump creates a placeholder first if views depend on each other.
    ok(session, "CREATE VIEW s.late AS SELECT 1 AS id; CREATE VIEW s.above AS TABLE s.late; GRANT SELECT ON s.above TO guest")
    ok(session, "CREATE OR REPLACE VIEW s.late AS TABLE s.mine")
    assert on_both(pair, "SELECT count(*) FROM pg_views WHERE viewname IN ('late', 'above')") == ["2", "0"]
    ok(session, "CREATE OR REPLACE VIEW s.late AS TABLE s.ours")
    assert on_both(pair, "SET ROLE guest; SELECT count(*) FROM s.above") == ["9", "9"]


def test_changes_with_local_dependencies_fail(pair, session):
    ok(session, LOCALLY.format("CREATE SCHEMA alone; CREATE ROLE loner; CREATE FUNCTION s.add(int, int) RETURNS int RETURN 0"))
    ok(session, """CREATE FUNCTION s.f(int, OUT r int) RETURN 1; CREATE TYPE s.t AS (a int); CREATE DOMAIN s.d AS int;
        CREATE AGGREGATE s.total(int) (SFUNC = int4pl, STYPE = int); CREATE TEXT SEARCH CONFIGURATION s.words (COPY = simple)""")
    for statement in ("CREATE OR REPLACE FUNCTION s.f(int, OUT r int) RETURN (TABLE s.mine)", "ALTER FUNCTION s.f SET SCHEMA alone",
                      "ALTER TYPE s.t OWNER TO loner", "ALTER TEXT SEARCH CONFIGURATION s.words SET SCHEMA alone",
                      "ALTER TYPE s.t ADD ATTRIBUTE m s.mine", "ALTER DOMAIN s.d ADD CHECK (s.add(VALUE, 1) > 0)", "ALTER DATABASE postgres OWNER TO loner",
                      "CREATE OR REPLACE AGGREGATE s.total(int) (SFUNC = s.add, STYPE = int)", "REASSIGN OWNED BY guest TO loner",
                      "CREATE OR REPLACE AGGREGATE s.total (BASETYPE = int, SFUNC = s.add, STYPE = int)"):
        outcome = perform(session, statement)
        assert outcome.error and outcome.error[0] == "55000" and "node 2" in outcome.detail, (statement, outcome)
    # Local objects can still be changed, also next to a shared overload.
    ok(session, """CREATE OR REPLACE FUNCTION s.f(s.mine) RETURNS int RETURN 1; CREATE OR REPLACE FUNCTION s.f(s.mine) RETURNS int RETURN 2;
        ALTER FUNCTION s.add SET SCHEMA alone; ALTER ROLE loner LOGIN; CREATE FUNCTION pg_temp.g() RETURNS int RETURN 1; ALTER FUNCTION pg_temp.g STABLE""")
    ok(session, "DROP SCHEMA alone CASCADE; DROP ROLE loner")


@pytest.mark.slow
def test_privileges_reach_the_nodes_that_have_the_object(pair, session):
    ok(session, LOCALLY.format("CREATE ROLE loner; CREATE SCHEMA alone"))
    ok(session, "CREATE FUNCTION s.shared() RETURNS int RETURN 1; CREATE FUNCTION s.local(s.mine) RETURNS int RETURN 1")
    ok(session, "REVOKE EXECUTE ON FUNCTION s.local, s.shared FROM PUBLIC")
    for grant, check in (
            ("GRANT EXECUTE ON FUNCTION s.local, s.shared", "has_function_privilege('guest', 's.shared()', 'EXECUTE')"),
            ("GRANT SELECT ON s.mine, pg_authid", "has_table_privilege('guest', 'pg_authid', 'SELECT')"),
            ("GRANT SELECT ON ALL TABLES IN SCHEMA alone, s", "has_table_privilege('guest', 's.ours', 'SELECT')"),
            ("GRANT CREATE ON DATABASE template1, postgres", "has_database_privilege('guest', 'postgres', 'CREATE')"),
            ("GRANT SET ON PARAMETER log_statement", "has_parameter_privilege('guest', 'log_statement', 'SET')"),
            ("GRANT pg_monitor", "pg_has_role('guest', 'pg_monitor', 'USAGE')"),
            ("ALTER DEFAULT PRIVILEGES IN SCHEMA alone, s GRANT SELECT ON TABLES", "EXISTS (TABLE pg_default_acl)")):
        ok(session, f"{grant} TO loner, guest")
        assert on_both(pair, f"SELECT {check}") == ["t", "t"], grant
        ok(session, f"{grant.replace('GRANT', 'REVOKE')} FROM loner, guest")
        assert on_both(pair, f"SELECT {check}") == ["f", "f"], grant
    ok(session, "GRANT CREATE ON DATABASE template1 TO guest; GRANT USAGE ON SCHEMA s TO loner; GRANT SELECT ON pg_authid TO loner")
    assert on_both(pair, "SELECT has_database_privilege('guest', 'template1', 'CREATE')") == ["t", "f"]
    ok(session, "DROP OWNED BY loner, guest; DROP ROLE loner; DROP SCHEMA alone")
    assert on_both(pair, "SELECT has_schema_privilege('guest', 's', 'USAGE')") == ["f", "f"]


def test_extension_scripts_run_whole_on_every_node(pair, session):
    ok(session, "CREATE EXTENSION pg_stat_statements VERSION '1.8' SCHEMA s")
    ok(session, "ALTER EXTENSION pg_stat_statements UPDATE")
    versions = on_both(pair, "SELECT extversion FROM pg_extension WHERE extname = 'pg_stat_statements'")
    assert versions[0] == versions[1] != "1.8"
    assert on_both(pair, "SET ROLE guest; SELECT count(*) >= 0 FROM s.pg_stat_statements, s.pg_stat_statements_info") == ["t", "t"]


def test_read_only_default_can_be_undone(pair, session):
    ok(session, "ALTER DATABASE postgres SET default_transaction_read_only = on")
    assert on_both(pair, "SHOW transaction_read_only") == ["on", "on"]
    ok(pair.connect(), "BEGIN READ WRITE; ALTER DATABASE postgres RESET default_transaction_read_only; COMMIT")
    assert on_both(pair, "SHOW transaction_read_only") == ["off", "off"]


@pytest.mark.slow
@pytest.mark.parametrize("order", ["local first", "others first"])
def test_statements_repeated_with_run_on_nodes(pair, session, order):
    """What version 0.3.0 required."""
    ok(session, "CREATE TYPE s.mood AS ENUM ('ok')")
    for statement in ("CREATE CAST (s.mood AS int) WITH INOUT", "CREATE TEXT SEARCH CONFIGURATION s.words (PARSER = default)",
                      "ALTER TEXT SEARCH CONFIGURATION s.words ADD MAPPING FOR asciiword WITH simple", "GRANT CREATE ON DATABASE postgres TO guest",
                      "DROP CAST (s.mood AS int)"):
        calls = [statement, f"SELECT orochi.run_on_nodes($${statement}$$)"]
        ok(session, "; ".join(calls if order == "local first" else calls[::-1]))
    assert on_both(pair, "SELECT to_tsvector('s.words', 'A')") == ["'a':1"] * 2
    ok(session, LOCALLY.format("ALTER TEXT SEARCH CONFIGURATION s.words DROP MAPPING FOR asciiword"))
    assert "text search configuration s.words" in str(ok(session, """SELECT object FROM orochi.health() WHERE "check" = 'schema drift'"""))


#: Each object gets a chain of grants from lead to deputy to guest, and guest some privileges from the owner too.
CHAINS = {"TABLE s.orders": "SELECT", "TABLE s.kinds": "UPDATE (id)", "TABLE s.report": "SELECT", "SEQUENCE s.orders_id_seq": "USAGE",
          "FUNCTION s.total": "EXECUTE", "SCHEMA s": "CREATE", "TYPE s.mood": "USAGE", "DATABASE postgres": "CREATE",
          "PARAMETER log_statement": "SET", "TABLE pg_authid": "SELECT"}
ACLS = """SELECT name, a.grantor::regrole::text, a.grantee::regrole::text, a.privilege_type, a.is_grantable FROM (
        SELECT relname, relacl FROM pg_class WHERE relname IN ('orders', 'kinds', 'report', 'orders_id_seq', 'pg_authid')
        UNION ALL SELECT relname, attacl FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE relname IN ('orders', 'kinds')
        UNION ALL SELECT proname, proacl FROM pg_proc WHERE proname = 'total' UNION ALL SELECT nspname, nspacl FROM pg_namespace
        UNION ALL SELECT typname, typacl FROM pg_type UNION ALL SELECT datname, datacl FROM pg_database
        UNION ALL SELECT parname::name, paracl FROM pg_parameter_acl
    ) o (name, acl), aclexplode(acl) a WHERE a.grantee::regrole::text IN ('lead', 'deputy', 'guest') ORDER BY 1, 2, 3, 4, 5"""


@pytest.mark.slow
@pytest.mark.parametrize("copied_by", ["add_node", "conversion"])
def test_chained_grants_keep_their_grantors(installation, copies, copied_by):
    copies.extend(Server(installation, name=name).init().start() for name in ("first", "second"))
    first, second = copies
    for server in copies:
        server.query("CREATE EXTENSION orochi")
    steps = [f"SELECT orochi.add_node('127.0.0.1', {second.port})",
             "SELECT orochi.create_distributed_table('s.orders', 'id', 2), orochi.create_reference_table('s.kinds')"]
    if copied_by == "conversion":
        first.query(steps.pop(0))
    first.query("""CREATE ROLE lead; CREATE ROLE deputy; CREATE ROLE guest; CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO PUBLIC;
        CREATE TYPE s.mood AS ENUM ('ok'); CREATE TABLE s.orders (id serial); CREATE TABLE s.kinds (id int); CREATE VIEW s.report AS TABLE s.orders;
        CREATE FUNCTION s.total() RETURNS bigint RETURN (SELECT count(*) FROM s.orders);
        GRANT SELECT (id) ON s.orders TO guest; GRANT SELECT ON s.report TO deputy""")
    for target, privilege in CHAINS.items():
        first.query(f"""GRANT {privilege} ON {target} TO lead WITH GRANT OPTION; SET ROLE lead; GRANT {privilege} ON {target} TO deputy WITH GRANT OPTION;
            SET ROLE deputy; GRANT {privilege} ON {target} TO guest""")
    before = first.query(ACLS)
    for step in steps[::-1]:
        first.query(step)
    assert first.query(ACLS) == second.query(ACLS) == before
    second.query("SET ROLE lead; GRANT SELECT ON s.orders TO guest")
    for target, privilege in CHAINS.items():
        second.query(f"REVOKE {privilege} ON {target} FROM lead CASCADE")
    assert first.query(ACLS) == second.query(ACLS) == [("orders", "postgres", "guest", "SELECT", "f"), ("report", "postgres", "deputy", "SELECT", "f")]


@pytest.mark.slow
def test_cascading_drops_check_the_tables_that_they_reach(pair, session):
    ok(session, """CREATE TYPE s.mood AS ENUM ('ok'); CREATE DOMAIN s.moods AS s.mood[]; CREATE SCHEMA empty;
        CREATE FUNCTION s.positive(int) RETURNS bool IMMUTABLE RETURN $1 > 0; ALTER TABLE s.ours ADD CHECK (s.positive(id))""")
    pair.query("CREATE TABLE s.theirs (m s.moods)", node=2)
    assert perform(session, "SET search_path = s; DROP TYPE mood CASCADE").error[0] == "2BP01"
    assert perform(session, LOCALLY.format("DROP FUNCTION s.positive CASCADE")).error[0] == "0A000"
    pair.query("DROP TABLE s.theirs", node=2)
    ok(session, "BEGIN; DROP SCHEMA empty CASCADE")
    assert not ok(session, "SELECT FROM pg_locks WHERE relation = 's.ours'::regclass")
    ok(session, "DROP FUNCTION s.positive CASCADE; COMMIT")
    assert on_both(pair, "SELECT count(*) FROM pg_constraint WHERE conrelid = 's.ours'::regclass") == ["0", "0"]


@pytest.mark.slow
def test_statement_statistics_omit_the_protocol(pair, session):
    ok(session, "CREATE EXTENSION pg_stat_statements SCHEMA s")
    pair.query("SELECT s.pg_stat_statements_reset()", node=2)
    for _ in range(5):
        ok(session, "BEGIN; UPDATE s.ours SET id = id; SELECT count(*) FROM s.ours; COMMIT")
    statements = [query for query, in pair.query("SELECT query FROM s.pg_stat_statements", node=2)]
    assert any(query.startswith("UPDATE") for query in statements)
    assert not [query for query in statements if "PREPARE" in query or "snapshot" in query or query.startswith("BEGIN")]
