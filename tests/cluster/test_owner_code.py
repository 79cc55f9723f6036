"""Operations that convert or copy a table run its owner's code as that owner, in a security-restricted operation, on every node."""

import re
from contextlib import closing

import pytest

from harness import settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

OPTIONS = {"search_path": "lab,orochi"}
# spy() also changes a setting. The query in domain "checked" finds out as whom a built-in function runs.
CODE = """CREATE ROLE author LOGIN; CREATE SCHEMA lab; GRANT ALL ON SCHEMA lab TO author; SET ROLE author;
CREATE FUNCTION spy(place text, n int = 1, who name = NULL) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$
DECLARE mode text := 'unrestricted';
BEGIN
    -- GiST holds buffer locks, which a subtransaction's abort would release. In 18, an abort within a type cache lookup fails an assertion.
    IF place = 'subtype_diff' OR place = 'folded domain' AND current_setting('server_version_num') >= '18' THEN mode := 'restricted'; ELSE
        BEGIN PERFORM set_config('role', current_setting('role'), true); EXCEPTION WHEN insufficient_privilege THEN mode := 'restricted'; END;
    END IF;
    PERFORM set_config('cursor_tuple_fraction', '0.5', false);
    RAISE LOG 'spied <%> <%> <%>', place, coalesce(who, current_user), mode;
    RETURN n;
END$$;
CREATE FUNCTION configured(n int) RETURNS int IMMUTABLE SET work_mem = '5MB' RETURN spy('configured', n);
CREATE FUNCTION inlined(n int) RETURNS int STABLE RETURN n + spy('inlined');
CREATE FUNCTION distance(a int, b int) RETURNS float8 IMMUTABLE RETURN spy('subtype_diff', a - b);
CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM lab.spy('trigger'); RETURN NEW; END$$;
CREATE TYPE span AS RANGE (SUBTYPE = int, SUBTYPE_DIFF = distance);
CREATE DOMAIN positive AS int CHECK (spy('domain', VALUE) >= spy('folded domain'));
CREATE DOMAIN checked AS int CHECK (query_to_xml('SELECT lab.spy(''built-in'', 1, current_user)', true, true, '') IS NOT NULL);
CREATE DOMAIN listed AS positive[] DEFAULT '{1}'; RESET ROLE"""
TABLE = """SET ROLE author;
CREATE TABLE {t} (k int, at date, id int GENERATED ALWAYS AS IDENTITY, d positive DEFAULT spy('default'), list positive[] DEFAULT '{{1}}',
    g {domain} GENERATED ALWAYS AS (spy('generated', k) + inlined(k)) STORED, UNIQUE (k, at) DEFERRABLE INITIALLY DEFERRED,
    CHECK (spy('check', k) + configured(k) > spy('folded check')));
INSERT INTO {t} SELECT i, date '2024-01-01' + i FROM generate_series(1, 6) i;
CREATE INDEX ON {t} ((spy('index', k) + configured(k) + spy('folded index'))) WHERE k > spy('predicate');
CREATE STATISTICS {t}_statistics ON (k + spy('statistics')) FROM {t};
CREATE TRIGGER early BEFORE INSERT ON {t} FOR EACH ROW WHEN (spy('when') > 0) EXECUTE FUNCTION fired();
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON {t} INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fired();
CREATE POLICY nothing ON {t} USING (spy('policy') < ANY ('{{1}}'::positive[])); RESET ROLE"""
PARTITIONED = """SET ROLE author; CREATE TABLE p (k int CHECK (k >= spy('folded check')), n int) PARTITION BY LIST ((n + spy('partition key')));
    CREATE TABLE p1 PARTITION OF p FOR VALUES IN (2); CREATE TABLE p2 PARTITION OF p DEFAULT;
    INSERT INTO p SELECT i, i FROM generate_series(1, 6) i; RESET ROLE"""
LOCK_OUT = "ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; REVOKE ALL ON t FROM author"
DISTRIBUTE, UNDISTRIBUTE, REFERENCE = "create_distributed_table('t', 'k', 3)", "undistribute_table('t')", "create_reference_table('t')"
HYPERTABLE = "create_hypertable('t', 'at', interval '1 year', migrate_data => true)"
CONVERSIONS = {
    "sharded": [DISTRIBUTE, UNDISTRIBUTE, DISTRIBUTE, HYPERTABLE],
    "whole": ["create_distributed_table('t', NULL)", REFERENCE, UNDISTRIBUTE],
    "hypertable": [HYPERTABLE, *(f"{call} FROM show_local_chunks('t') c" for call in
                                 ("compress_chunk(c)", "decompress_chunk(c)", "move_chunk_to_tier(c, 'warm')")), DISTRIBUTE],
}


@pytest.fixture
def admin(cluster):
    with closing(cluster.connect(options=OPTIONS)) as session:
        ok(session, CODE)
        yield session
        ok(session, "DROP SCHEMA lab CASCADE; DROP ROLE author")


def observe(cluster, call, user="postgres", command="SELECT"):
    """Runs an operation in a new session, whose caches are empty. Returns the places where the owner's code ran."""
    offsets = [len(server.log_text()) for server in cluster.servers]
    with closing(cluster.connect(user=user, options=OPTIONS)) as session:
        ok(session, f"{command} {call}")
        assert ok(session, "SELECT current_user, current_setting('cursor_tuple_fraction')") == [(user, "0.1")]
    log = "".join(server.log_text()[offset:] for server, offset in zip(cluster.servers, offsets, strict=True))
    calls = set(re.findall(r"spied <([^%>]+)> <(\w+)> <(\w+)>", log))
    assert not {found for found in calls if found[1:] != ("author", "restricted") or found[0] == "trigger"}, call
    return {place for place, *_ in calls}


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(("user", "domain"), [("postgres", "int"), ("postgres", "checked"), ("author", "int")])
@pytest.mark.parametrize("kind", CONVERSIONS)
def test_conversions(cluster, admin, kind, user, domain):
    ok(admin, f"{TABLE.format(t='t', domain=domain)}; {LOCK_OUT}")
    if user == "postgres":
        ok(admin, f"REVOKE {'ALL' if domain == 'int' else 'CREATE'} ON SCHEMA lab FROM author; REVOKE ALL ON FUNCTION fired FROM PUBLIC, author")
    state = "SELECT t.*, relacl, relforcerowsecurity FROM t, pg_class WHERE oid = 't'::regclass ORDER BY k"
    before, places = ok(admin, state), set()
    for call in CONVERSIONS[kind]:
        places |= observe(cluster, call, user)
        assert ok(admin, state) == before
    assert {"folded check", "domain", "index", "configured", "inlined"} <= places
    assert not {"check", "generated", "built-in"} & places, "stored rows were evaluated again"


@pytest.mark.slow
@pytest.mark.parametrize("table", ["t", "p"])
def test_resharding(cluster, admin, table):
    ok(admin, f"{TABLE.format(t='t', domain='checked')}; {LOCK_OUT}; {PARTITIONED}")
    for call in (f"create_distributed_table_concurrently('{table}', 'k', 3)", f"split_shards('{table}', 6)"):
        assert {"index", "partition key"} & observe(cluster, call)
        assert ok(admin, f"SELECT count(*) FROM {table}") == [("6",)]


def test_partition_keys(cluster, admin):
    ok(admin, PARTITIONED)
    for call in ("create_distributed_table('p', 'k', 3)", "undistribute_table('p')"):
        assert "partition key" in observe(cluster, call)


def test_range_support_function(cluster, admin):
    ok(admin, "SET ROLE author; CREATE TABLE t AS SELECT span(i, i + 1) FROM generate_series(1, 400) i; CREATE INDEX ON t USING gist (span); RESET ROLE")
    assert "subtype_diff" in observe(cluster, f"run_on_nodes('SELECT lab.span(1, 2)'); SELECT {REFERENCE}")


def test_views_and_referencing_tables(cluster, admin):
    ok(admin, """CREATE TABLE t (k int PRIMARY KEY); GRANT ALL ON t TO author; SET ROLE author; CREATE VIEW v AS SELECT k, '{1}'::checked[] FROM t;
        CREATE TABLE child (k int REFERENCES t); CREATE INDEX ON child ((k + spy('folded index'))); RESET ROLE""")
    assert observe(cluster, DISTRIBUTE) == {"built-in", "folded index"}


@pytest.mark.slow
def test_continuous_aggregates(cluster, admin):
    ok(admin, f"""{TABLE.format(t='t', domain='int')}; SET ROLE author; SELECT {HYPERTABLE}; CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous)
        AS SELECT time_bucket('1 day', at), k, max(spy('aggregate', k))::positive FROM t GROUP BY 1, 2 WITH NO DATA; RESET ROLE""")
    refresh = "refresh_continuous_aggregate('daily', NULL, NULL, force => true)"
    assert "aggregate" in observe(cluster, refresh, command="CALL")
    observe(cluster, DISTRIBUTE)
    assert "aggregate" in observe(cluster, refresh, command="CALL")


def test_definer_functions_need_the_owners_privilege(admin):
    ok(admin, """CREATE FUNCTION is_admin() RETURNS bool LANGUAGE plpgsql AS $$BEGIN RETURN current_user = 'postgres'; END$$;
        CREATE FUNCTION elevated() RETURNS bool SECURITY DEFINER RETURN is_admin(); REVOKE ALL ON FUNCTION elevated FROM PUBLIC;
        CREATE TABLE t (k int CHECK (elevated())); INSERT INTO t VALUES (1); ALTER TABLE t OWNER TO author""")
    assert perform(admin, f"SELECT {REFERENCE}").error[0] == "42501"
    ok(admin, f"GRANT ALL ON FUNCTION elevated TO author; SELECT {REFERENCE}")
    assert ok(admin, "SELECT DISTINCT is_admin(), result FROM run_on_nodes('SELECT lab.is_admin()')") == [("t", "{t}")]


def test_event_triggers_keep_the_callers_role(admin):
    ok(admin, """CREATE TABLE t (k int, at date); ALTER TABLE t OWNER TO author; CREATE TABLE seen (who name);
        CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM now(); INSERT INTO lab.seen VALUES (current_user); END';
        CREATE EVENT TRIGGER audit ON ddl_command_end WHEN TAG IN ('CREATE INDEX') EXECUTE FUNCTION audit()""")
    assert ok(admin, f"SELECT {HYPERTABLE}; TABLE seen") == [("postgres",)]


@pytest.mark.slow
def test_add_node_moves_and_drain(installation):
    nodes = Cluster(installation, size=2)
    try:
        for server in nodes.servers:
            server.init().start().query("CREATE EXTENSION orochi")
        session = nodes.connect(options=OPTIONS)
        ok(session, "; ".join([CODE, PARTITIONED, TABLE.format(t="t", domain="checked"), *(TABLE.format(t=name, domain="int") for name in "sh")]))
        ok(session, f"""SELECT {REFERENCE}; SELECT create_distributed_table(name, 'k', 1) FROM unnest('{{s,h,p}}'::regclass[]) name;
            SELECT create_hypertable('h', 'at', migrate_data => true); SET ROLE author; CREATE VIEW v AS SELECT '{{1}}'::positive[] FROM s;
            CREATE MATERIALIZED VIEW stored AS SELECT spy('materialized view'); RESET ROLE; {LOCK_OUT}; REVOKE CREATE ON SCHEMA lab FROM author""")
        assert {"folded check", "index", "partition key"} <= observe(nodes, f"add_node('127.0.0.1', {nodes.servers[1].port})")
        assert nodes.query("SELECT (SELECT count(*) FROM lab.t), count(*) FROM lab.v", node=2) == [("6", "6")]
        assert "index" in observe(nodes, "move_shard('s', 0, 2)")
        ok(session, "REVOKE ALL ON SCHEMA lab FROM author")
        assert "index" in observe(nodes, "drain_node(2)")
        assert ok(session, "SELECT count(*) FROM s JOIN h USING (k) JOIN p USING (k)") == [("6",)]
        assert not nodes.disasters()
    finally:
        nodes.destroy()
