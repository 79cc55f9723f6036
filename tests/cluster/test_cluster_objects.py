"""What tables use, and who may use it, on all nodes of a cluster: made, changed and dropped through any of them, and known to a node that joins."""

import pytest

from harness.cluster import Cluster
from harness.server import Server
from harness.session import ok, perform

#: What all nodes are to have, and what each then says of it.
DEFINITIONS = [
    ("CREATE SCHEMA app", "SELECT nspacl::text FROM pg_namespace WHERE nspname = 'app'"),
    ("CREATE ROLE \"app writer\" LOGIN CREATEDB CONNECTION LIMIT 7 PASSWORD 'it''s secret'",
     "SELECT rolcanlogin, rolcreatedb, rolconnlimit, rolpassword IS NULL FROM pg_authid WHERE rolname = 'app writer'"),
    ("CREATE ROLE reader; GRANT reader TO \"app writer\" WITH ADMIN OPTION",
     "SELECT admin_option FROM pg_auth_members WHERE member = '\"app writer\"'::regrole"),
    ("ALTER ROLE \"app writer\" SET search_path = app, public; ALTER ROLE \"app writer\" SET work_mem = '3MB'",
     "SELECT setconfig::text FROM pg_db_role_setting WHERE setrole = '\"app writer\"'::regrole"),
    ("GRANT USAGE, CREATE ON SCHEMA app TO \"app writer\" WITH GRANT OPTION", "SELECT nspacl::text FROM pg_namespace WHERE nspname = 'app'"),
    ("CREATE TYPE app.mood AS ENUM ('sad', 'it''s fine'); ALTER TYPE app.mood ADD VALUE 'glad' BEFORE 'sad'", "SELECT enum_range(NULL::app.mood)"),
    ("CREATE DOMAIN app.share AS numeric(4, 3) DEFAULT 0.5 NOT NULL CONSTRAINT \"in range\" CHECK (VALUE BETWEEN 0 AND 1)",
     "SELECT 0.25::app.share, pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'in range'"),
    ("CREATE TYPE app.place AS (name text COLLATE \"C\", mood app.mood[]); ALTER TYPE app.place ADD ATTRIBUTE far int",
     "SELECT ('(x,{glad},3)'::app.place).far"),
    ("CREATE TYPE app.span AS RANGE (SUBTYPE = float8, SUBTYPE_DIFF = float8mi)", "SELECT '[1, 2.5)'::app.span @> 2::float8"),
    ("CREATE COLLATION app.german (PROVIDER = icu, LOCALE = 'de-u-kn')", "SELECT 'x9' < 'x10' COLLATE app.german"),
    ("""CREATE FUNCTION app.double(v int, OUT twice int) LANGUAGE sql IMMUTABLE STRICT AS 'SELECT v * 2';
        REVOKE EXECUTE ON FUNCTION app.double FROM PUBLIC; GRANT EXECUTE ON FUNCTION app.double TO reader""",
     "SELECT app.double(21), has_function_privilege('reader', 'app.double(int)', 'EXECUTE'), proacl::text FROM pg_proc WHERE proname = 'double'"),
    ("CREATE PROCEDURE app.nothing(INOUT a text DEFAULT 'b;c') LANGUAGE plpgsql AS $$ BEGIN NULL; END $$", "SELECT pg_get_functiondef('app.nothing'::regproc)"),
    ("CREATE AGGREGATE app.product(float8) (SFUNC = float8mul, STYPE = float8, INITCOND = '1', COMBINEFUNC = float8mul, PARALLEL = SAFE)",
     "SELECT app.product(i), (SELECT aggcombinefn::text FROM pg_aggregate WHERE aggfnoid = 'app.product'::regproc) FROM generate_series(1, 5) i"),
    ("""CREATE FUNCTION app.near(int, int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT abs($1 - $2) < 3';
        CREATE OPERATOR app.~~~ (FUNCTION = app.near, LEFTARG = int, RIGHTARG = int, COMMUTATOR = OPERATOR(app.~~~))""",
     "SELECT 1 OPERATOR(app.~~~) 3, oprcom = oid FROM pg_operator WHERE oprname = '~~~'"),
    ("COMMENT ON TYPE app.mood IS 'how it is'; ALTER FUNCTION app.double(int) OWNER TO \"app writer\"",
     "SELECT proowner::regrole::text FROM pg_proc WHERE proname = 'double'"),
    ("""CREATE FUNCTION app.rank(app.mood) RETURNS int LANGUAGE sql IMMUTABLE RETURN 7; CREATE CAST (app.mood AS int) WITH FUNCTION app.rank AS ASSIGNMENT;
        CREATE CAST (app.mood AS bool) WITH INOUT; COMMENT ON CAST (app.mood AS int) IS 'rank'""",
     "SELECT 'sad'::app.mood::int, castcontext, castmethod, obj_description(oid, 'pg_cast') FROM pg_cast WHERE castsource = 'app.mood'::regtype ORDER BY 2"),
    ("""CREATE TEXT SEARCH PARSER app.plain (START = prsd_start, GETTOKEN = prsd_nexttoken, END = prsd_end, LEXTYPES = prsd_lextype);
        CREATE TEXT SEARCH TEMPLATE app.lower (INIT = dsimple_init, LEXIZE = dsimple_lexize);
        CREATE TEXT SEARCH DICTIONARY app."it's" (TEMPLATE = app.lower); ALTER TEXT SEARCH DICTIONARY app."it's" (STOPWORDS = english, ACCEPT = false);
        CREATE TEXT SEARCH CONFIGURATION app.words (PARSER = app.plain); ALTER TEXT SEARCH CONFIGURATION app.words OWNER TO "app writer";
        ALTER TEXT SEARCH CONFIGURATION app.words ADD MAPPING FOR asciiword WITH app."it's", german_stem""",
     "SELECT to_tsvector('app.words', 'the Katzen 12'), cfgowner::regrole FROM pg_ts_config WHERE cfgname = 'words'"),
    ("""CREATE OPERATOR CLASS app.backward FOR TYPE int USING btree AS OPERATOR 1 >, OPERATOR 3 =, OPERATOR 5 <, FUNCTION 1 btint4cmp;
        ALTER OPERATOR FAMILY app.backward USING btree ADD OPERATOR 3 = (int, bigint), FUNCTION 1 btint48cmp;
        CREATE ACCESS METHOD other_gist TYPE INDEX HANDLER gisthandler;
        CREATE OPERATOR CLASS app.nearest FOR TYPE point USING other_gist AS OPERATOR 15 <-> (point, point) FOR ORDER BY float_ops, STORAGE box""",
     """SELECT opcname, opckeytype, amopstrategy, amopopr::regoperator, amopsortfamily, (SELECT count(*) FROM pg_amproc WHERE amprocfamily = opcfamily)
        FROM pg_opclass JOIN pg_amop ON amopfamily = opcfamily WHERE opcnamespace = 'app'::regnamespace ORDER BY 1, 3, 4"""),
    ("""CREATE DEFAULT CONVERSION app.latin FOR 'LATIN1' TO 'UTF8' FROM iso8859_1_to_utf8;
        CREATE FOREIGN DATA WRAPPER files OPTIONS (a 'it''s'); GRANT USAGE ON FOREIGN DATA WRAPPER files TO PUBLIC;
        CREATE TRUSTED LANGUAGE other_plpgsql HANDLER plpgsql_call_handler; REVOKE USAGE ON LANGUAGE other_plpgsql FROM PUBLIC;
        CREATE TRANSFORM FOR int LANGUAGE other_plpgsql (TO SQL WITH FUNCTION int4recv(internal))""",
     """SELECT condefault, fdwoptions, fdwacl, lanacl, trftosql
        FROM pg_conversion, pg_foreign_data_wrapper, pg_language JOIN pg_transform ON trflang = pg_language.oid
        WHERE conname = 'latin'"""),
    ("SET work_mem = '5MB'; ALTER DATABASE postgres SET work_mem FROM CURRENT; ALTER DATABASE postgres CONNECTION LIMIT 90",
     "SELECT setconfig, datconnlimit FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE setrole = 0"),
]


@pytest.fixture(name="nodes", scope="module")
def cluster_of_its_own(installation):
    """Three nodes, the last of which joins when the first two have everything."""
    cluster = Cluster(installation, size=2)
    late = Server(installation, name="late", config=cluster.servers[0].config)
    try:
        cluster.start()
        yield cluster, late
        assert not cluster.disasters()
        assert not late.disasters()
    finally:
        cluster.destroy()
        late.destroy()


@pytest.mark.slow
def test_all_kinds(nodes):
    """Whatever node takes the statement, the next one has the same; a node that joins has it all, with tables that use it."""
    cluster, late = nodes
    sessions = [cluster.connect(number) for number in (1, 2)]
    for number, (statement, question) in enumerate(DEFINITIONS):
        taker = sessions[number % 2]
        if "ADD VALUE" not in statement:
            ok(taker, "BEGIN")
            ok(taker, statement)
            ok(taker, "ROLLBACK")
        ok(taker, statement)
        assert ok(sessions[0], question) == ok(sessions[1], question), statement
    ok(sessions[0], """CREATE TABLE app.visits (id int PRIMARY KEY, mood app.mood DEFAULT 'glad', share app.share, at app.place,
            twice int GENERATED ALWAYS AS (app.double(id)) STORED);
        SELECT orochi.create_distributed_table('app.visits', 'id', 4); INSERT INTO app.visits SELECT generate_series(1, 50)""")
    ok(sessions[1], "CREATE VIEW app.glad WITH (security_barrier) AS SELECT id, twice FROM app.visits WHERE mood = 'glad'; GRANT SELECT ON app.glad TO reader")
    ok(sessions[1], "CREATE VIEW app.gladder AS SELECT count(*) FROM app.glad")
    late.init().start()
    late.query("CREATE EXTENSION orochi")
    sessions[0].notices.clear()
    ok(sessions[0], f"SELECT orochi.add_node('127.0.0.1', {late.port})")
    assert not [notice for notice in sessions[0].notices if "skipping objects" in notice]
    joined = late.connect()
    for _, question in [*DEFINITIONS, ("", "TABLE app.gladder"), ("", "SELECT relacl::text, reloptions::text FROM pg_class WHERE relname = 'glad'")]:
        assert ok(sessions[0], question) == ok(joined, question), question
    ok(joined, "DROP SCHEMA app CASCADE; DROP ROLE reader; DROP OWNED BY \"app writer\"; DROP ROLE \"app writer\"")
    left = "SELECT (SELECT count(*) FROM pg_namespace WHERE nspname = 'app'), (SELECT count(*) FROM pg_roles WHERE rolname IN ('reader', 'app writer'))"
    for session in (*sessions, joined):
        assert ok(session, left) == [("0", "0")]
        session.close()


def test_what_stays(nodes):
    """What needs a table of one node is on that one, which says so; tables stay anyway, and so does everything where that is asked for."""
    cluster, _ = nodes
    session = cluster.connect(1)
    ok(session, "CREATE TABLE mine (id int); CREATE TABLE ours (id int); SELECT orochi.create_distributed_table('ours', 'id', 2)")
    for statement, name in (("CREATE VIEW together AS SELECT id FROM mine JOIN ours USING (id)", "together"),
                            ("CREATE FUNCTION rows_of_mine() RETURNS SETOF mine LANGUAGE sql AS 'TABLE mine'", "rows_of_mine"),
                            ("CREATE TYPE held AS (m mine)", "held")):
        session.notices.clear()
        ok(session, statement)
        assert any("is not propagated" in notice for notice in session.notices), (statement, session.notices)
        found = f"SELECT EXISTS (SELECT FROM pg_class WHERE relname = '{name}') OR EXISTS (SELECT FROM pg_proc WHERE proname = '{name}')"
        assert [cluster.scalar(found, node=node) for node in (1, 2)] == ["t", "f"]
    session.notices.clear()
    ok(session, "CREATE VIEW only_mine AS TABLE mine; CREATE TEMP VIEW passing AS TABLE ours; DROP VIEW passing, only_mine, together")
    ok(session, "DROP FUNCTION rows_of_mine; DROP TYPE held")
    assert not session.notices
    ok(session, "SET orochi.enable_ddl_propagation = off; CREATE SCHEMA alone; RESET orochi.enable_ddl_propagation")
    assert [cluster.scalar("SELECT count(*) FROM pg_namespace WHERE nspname = 'alone'", node=node) for node in (1, 2)] == ["1", "0"]
    assert perform(cluster.connect(2), "CREATE SCHEMA alone").error is None
    ok(session, "DROP SCHEMA alone; DROP TABLE mine, ours")
    ok(session, "CREATE SCHEMA shared; CREATE TYPE shared.kind AS ENUM ('a')")
    other = cluster.connect(2)
    ok(other, "CREATE TABLE theirs (k shared.kind, n int); INSERT INTO theirs VALUES ('a', 1)")
    for statement in ("DROP TYPE shared.kind CASCADE", "DROP SCHEMA shared CASCADE"):
        outcome = perform(session, statement)
        assert outcome.error[0] == "2BP01", outcome
        assert ok(other, "TABLE theirs") == [("a", "1")]
    ok(other, "DROP SCHEMA shared CASCADE; DROP TABLE theirs")
    other.close()
    session.close()


def test_rights_for_all_tables(nodes):
    """GRANT for all tables of a schema, and default privileges, hold on every node."""
    cluster, _ = nodes
    with cluster.connect(2) as session:
        ok(session, "CREATE ROLE looker LOGIN; CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO looker")
        ok(session, "CREATE TABLE s.t (k int); SELECT orochi.create_distributed_table('s.t', 'k', 4)")
        ok(session, "INSERT INTO s.t SELECT generate_series(1, 30); GRANT SELECT ON ALL TABLES IN SCHEMA s TO looker")
        ok(session, "ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO looker")
    for node in (1, 2):
        assert cluster.query("SET ROLE looker; SELECT count(*) FROM s.t", node=node) == [("30",)]
        cluster.query("CREATE TABLE s.later (k int); SET ROLE looker; TABLE s.later; RESET ROLE; DROP TABLE s.later", node=node)
    with cluster.connect(1) as session:
        ok(session, "DROP SCHEMA s CASCADE; DROP ROLE looker")


def test_on_one_server(db_alone):
    """A server alone does nothing of this, and says nothing."""
    ok(db_alone, "CREATE SCHEMA s; CREATE TYPE s.m AS ENUM ('a'); CREATE VIEW s.v AS SELECT 'a'::s.m; DROP SCHEMA s CASCADE")
    assert not [notice for notice in db_alone.notices if "node" in notice]


@pytest.fixture(name="db_alone")
def connection_to_one(server, database):
    """A session on a server that is in no cluster."""
    opened = server.connect(database)
    yield opened
    opened.close()


@pytest.mark.slow
def test_other_databases(cluster):
    """They are their server's own, with the extension or without, whatever the distributed database has under the same names."""
    first = cluster.servers[0]
    cluster.query("CREATE SCHEMA both_have; CREATE TABLE both_have.t (k int); INSERT INTO both_have.t SELECT generate_series(1, 30)")
    cluster.query("SELECT orochi.create_distributed_table('both_have.t', 'k', 3)")
    first.create_database("own", extension=False)
    session = first.connect("own")
    try:
        ok(session, "CREATE SCHEMA both_have; CREATE FUNCTION only_here() RETURNS int RETURN 1; CREATE EXTENSION orochi")
        ok(session, "CREATE TABLE both_have.t (k int); SELECT orochi.create_distributed_table('both_have.t', 'k', 3)")
        ok(session, "INSERT INTO both_have.t SELECT generate_series(1, 50)")
        assert ok(session, "SELECT count(*) FROM both_have.t") == [("50",)]
        assert ok(session, "SELECT state FROM orochi.shard_status('both_have.t')") == [("active",)] * 3
        ok(session, "DROP SCHEMA both_have CASCADE")
        assert perform(session, "SELECT orochi.remove_node(3)").error[0] == "55000"
        for statement in (f"ALTER DATABASE {cluster.database} RENAME TO other", f"CREATE DATABASE other TEMPLATE {cluster.database}"):
            assert perform(session, statement).error[0] == "0A000"
        assert cluster.query("SELECT count(*), to_regproc('only_here') FROM both_have.t", node=2) == [("30", None)]
    finally:
        session.close()
        first.query("DROP DATABASE own WITH (FORCE)")
        cluster.query("DROP TABLE both_have.t; DROP SCHEMA both_have")
