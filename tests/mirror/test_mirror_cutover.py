"""The cutover against `pg_dump --create`, its rehearsal, and repair scripts that lead to it."""

import pytest

from harness.cluster import Cluster
from harness.mirrors import Pair, source_server

pytestmark = pytest.mark.slow

CUTOVER = "CALL orochi.cutover_mirror('m')"
REHEARSAL = "CALL orochi.rehearse_cutover('m')"
OBJECTS = """CREATE SCHEMA app AUTHORIZATION {owner}; ALTER SCHEMA public OWNER TO postgres; CREATE EXTENSION citext; CREATE EXTENSION postgres_fdw;
    CREATE COLLATION app.natural (provider = icu, locale = 'und-u-kn'); CREATE TYPE app.couple AS (a int, b text);
    CREATE DOMAIN app.positive AS int CONSTRAINT is_positive CHECK (VALUE > 0); CREATE SEQUENCE app.tickets; CREATE TYPE app.mood AS ENUM ('sad');
    CREATE TABLE app.users (id serial PRIMARY KEY, name text COLLATE app.natural NOT NULL UNIQUE, mail citext, n app.positive, c app.couple);
    CREATE VIEW app.names AS SELECT name FROM app.users; CREATE MATERIALIZED VIEW app.counts AS SELECT count(*) FROM app.users;
    CREATE FUNCTION app.twice(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 2 * $1'; CREATE PROCEDURE app.nothing() LANGUAGE sql AS '';
    CREATE INDEX ON app.users (app.twice(id)); CREATE STATISTICS app.both_columns ON id, n FROM app.users; ALTER STATISTICS app.both_columns SET STATISTICS 7;
    ALTER TABLE app.users ALTER n SET (n_distinct = 5), OWNER TO {owner}; CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw;
    CREATE TEXT SEARCH CONFIGURATION app.words (COPY = simple); INSERT INTO app.users (name) VALUES ('a')"""
PRIVILEGES = """REVOKE ALL ON DATABASE {database} FROM PUBLIC; GRANT CONNECT ON DATABASE {database} TO {reader} WITH GRANT OPTION;
    ALTER DATABASE {database} OWNER TO {owner}; REVOKE USAGE ON SCHEMA public FROM PUBLIC; GRANT USAGE ON SCHEMA app TO {reader};
    REVOKE ALL ON pg_stat_activity FROM PUBLIC; GRANT SELECT (rolname) ON pg_authid TO {reader}; REVOKE ALL ON FUNCTION pg_sleep FROM PUBLIC;
    GRANT EXECUTE ON FUNCTION pg_reload_conf TO {reader}; REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC; REVOKE USAGE ON TYPE citext, app.mood FROM PUBLIC;
    REVOKE ALL ON FUNCTION citext_hash, app.twice FROM PUBLIC; GRANT USAGE ON FOREIGN DATA WRAPPER postgres_fdw TO {reader};
    GRANT USAGE ON FOREIGN SERVER far TO {reader}; GRANT USAGE ON app.tickets TO {reader}; GRANT EXECUTE ON PROCEDURE app.nothing TO {reader};
    REVOKE TRUNCATE ON app.users FROM {owner}; GRANT SELECT, UPDATE (name) ON app.users TO {reader} WITH GRANT OPTION;
    SET ROLE {reader}; GRANT SELECT, UPDATE (name) ON app.users TO PUBLIC; RESET ROLE;
    ALTER DEFAULT PRIVILEGES FOR ROLE {owner} REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
    ALTER DEFAULT PRIVILEGES IN SCHEMA app GRANT SELECT ON TABLES TO {reader}"""
SETTINGS = """ALTER DATABASE {database} SET timezone = 'Asia/Tokyo'; ALTER DATABASE {database} SET search_path = "$user", "a, ""b", app, public;
    ALTER DATABASE {database} SET app.tenant = 'it''s, 1=1'; ALTER DATABASE {database} CONNECTION LIMIT 50;
    ALTER ROLE {reader} IN DATABASE {database} SET default_transaction_read_only = on; ALTER ROLE {reader} IN DATABASE {database} SET search_path = ''"""
COMMENTED = ["DATABASE {database}", "SCHEMA public", "EXTENSION citext", "COLUMN app.couple.b", "CONSTRAINT is_positive ON DOMAIN app.positive",
             "INDEX app.users_pkey", "CONSTRAINT users_name_key ON app.users", "COLUMN app.names.name", "COLLATION app.natural", "SERVER far",
             "STATISTICS app.both_columns", "PROCEDURE app.nothing", "TEXT SEARCH CONFIGURATION app.words", "MATERIALIZED VIEW app.counts"]
SALES = """CREATE TABLE shops (id int PRIMARY KEY); INSERT INTO shops VALUES (1);
    CREATE TABLE sales (id int PRIMARY KEY, shop int NOT NULL, note text DEFAULT 'a') PARTITION BY RANGE (id); CREATE INDEX ON sales (shop);
    CREATE TABLE early (id int CONSTRAINT own_key PRIMARY KEY, shop int NOT NULL, note text);
    ALTER TABLE sales ATTACH PARTITION early FOR VALUES FROM (0) TO (10);
    CREATE TABLE late PARTITION OF sales FOR VALUES FROM (10) TO (99) PARTITION BY HASH (id);
    CREATE TABLE late0 PARTITION OF late FOR VALUES WITH (MODULUS 1, REMAINDER 0);
    INSERT INTO sales VALUES (1, 1, 'x'), (11, 1, 'y')"""
OWN_DEFINITIONS = """ALTER TABLE early ADD FOREIGN KEY (shop) REFERENCES shops; CREATE UNIQUE INDEX ON late0 (note); CREATE VIEW recent AS TABLE late;
    ALTER TABLE late0 ALTER note SET NOT NULL, ALTER note SET DEFAULT 'b'; GRANT SELECT ON early TO PUBLIC"""


def run_script(pair, script):
    pair.server.psql(script, pair.database)


@pytest.mark.gate
def test_one_rehearsed_script_gives_an_equal_dump(pair):
    names = {"database": pair.database, "owner": f"{pair.database}_owner", "reader": f"{pair.database}_reader"}
    comments = "; ".join(f"COMMENT ON {subject} IS 'it''s'" for subject in COMMENTED)
    for statements in ("CREATE ROLE {owner}; CREATE ROLE {reader}", OBJECTS, PRIVILEGES, SETTINGS, comments):
        pair.there(statements.format(**names))
    pair.create()
    _, before = pair.dumps()
    script = pair.refusal("rehearse_cutover")
    assert list(pair.dumps())[1] == before and not pair.here("SELECT FROM pg_roles WHERE rolname = %(owner)s", names)
    run_script(pair, script)
    pair.cut_over()
    assert pair.here("SELECT ignored_definitions, (TABLE app.counts) FROM orochi_internal.mirror") == [(None, "1")]


def test_running_mirror_leaves_the_database_alone(pair):
    for side in (pair.there, pair.here):
        side(f"ALTER DATABASE {pair.database} SET work_mem = '5MB'")
    pair.there("CREATE TABLE t (id int PRIMARY KEY)")
    pair.create()
    pair.there(f"ALTER DATABASE {pair.database} SET work_mem = '6MB'; ALTER TABLE t ADD v int")
    pair.check("t")
    assert pair.here("SHOW work_mem") == [("5MB",)]
    pair.there(f"ALTER DATABASE {pair.database} CONNECTION LIMIT 0; ALTER DATABASE {pair.database} SET default_transaction_read_only = on")
    pair.here(CUTOVER)
    pair.here("INSERT INTO t VALUES (1)")
    assert pair.here("SELECT current_setting('work_mem'), datconnlimit FROM pg_database WHERE datname = current_database()") == [("6MB", "-1")]


def test_rehearsal_changes_nothing_and_admits_writers(pair):
    pair.there("CREATE TABLE t (id serial PRIMARY KEY); CREATE VIEW v AS TABLE t; INSERT INTO t DEFAULT VALUES")
    pair.restore_schema()
    pair.here("DROP VIEW v")
    pair.create()
    writer = pair.source.connect(pair.source_database, autocommit=False)
    try:
        writer.cursor().execute("LOCK TABLE t IN ROW EXCLUSIVE MODE")
        assert "would succeed" in str(pair.attempt(REHEARSAL))
    finally:
        writer.close()
    assert pair.here("SELECT is_called, to_regclass('v') FROM t_id_seq") == [("f", None)]
    pair.fails("55000", "INSERT INTO t VALUES (9)")
    pair.cut_over()


def test_rehearsal_lists_everything(pair):
    pair.there("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE gone (id int PRIMARY KEY); INSERT INTO t VALUES (1); INSERT INTO gone VALUES (1)")
    pair.create()
    pair.there(f"""DROP TABLE gone; CREATE TABLE keyless (v int); CREATE EXTENSION pageinspect; CREATE ROLE {pair.database};
        SELECT lo_create(7); GRANT SELECT ON LARGE OBJECT 7 TO {pair.database}""")
    pair.here("SET orochi.protect_mirrors = off; DELETE FROM t")
    script = pair.refusal("rehearse_cutover")
    for expected in ("DROP TABLE public.gone", "public.keyless is not mirrored", "CREATE EXTENSION pageinspect", "CREATE ROLE", "resync_mirror"):
        assert expected in script
    run_script(pair, script)
    pair.there("DROP TABLE keyless")
    pair.cut_over()


@pytest.mark.parametrize("options", ["LOCALE_PROVIDER icu ICU_LOCALE 'en-US'", "LC_CTYPE 'C'", "ENCODING LATIN1 LOCALE 'C'"])
def test_other_locale(pair, options):
    pair.source.query(f"DROP DATABASE {pair.database}")
    pair.source.query(f"CREATE DATABASE {pair.database} TEMPLATE template0 {options}")
    pair.there("CREATE TABLE t (name text PRIMARY KEY)")
    assert "another default collation" in str(pair.attempt("SELECT orochi.create_mirror('m', %s, '{t}')", (pair.dsn,)))
    pair.call("ignore_mirror_definitions", ["comment on %"])
    script = pair.refusal()
    assert "locale of the database differs" in script
    run_script(pair, script)
    said = str(pair.attempt(CUTOVER))
    assert "ignored: locale of the database" in said and ("encoding LATIN1" in said) == ("LATIN1" in options)
    assert pair.here("SELECT cardinality(ignored_definitions) FROM orochi_internal.mirror") == [("2",)]


@pytest.mark.parametrize("is_restored", [pytest.param(True, marks=pytest.mark.gate), False])
def test_expressions_have_the_settings_of_the_source(installation, pair, is_restored):
    if installation.has_assertions and not is_restored:
        pytest.xfail("decoding the target aborts the shared server: see test_catalog_row_replaces_a_rolled_back_one")
    for setting in ("timezone = 'America/New_York'", "datestyle = 'SQL, DMY'", "search_path = app, public", "app.maximum = 100"):
        pair.there(f"ALTER DATABASE {pair.database} SET {setting}")
    # The driver sets its own style.
    style = "SET datestyle = 'SQL, DMY';"
    pair.there(style + """CREATE SCHEMA app; CREATE FUNCTION app.maximum() RETURNS int STABLE LANGUAGE sql AS $$SELECT current_setting('app.maximum')::int$$;
        CREATE FUNCTION app.fits(int) RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 < maximum(); END';
        CREATE DOMAIN app.evening AS timestamptz CHECK (extract(hour FROM VALUE) > 18);
        CREATE TABLE public.orders (placed evening PRIMARY KEY CHECK (placed::date::text = '01/04/2025'), total int CHECK (fits(total)));
        CREATE MATERIALIZED VIEW public.revenue AS SELECT placed::date::text AS day, sum(total) FROM orders GROUP BY 1;
        INSERT INTO orders VALUES ('2025-04-01 21:00', 5), ('2025-04-01 22:00', 6)""")
    if is_restored:
        pair.restore_schema()
    pair.create()
    pair.there(style + "UPDATE orders SET total = 70, placed = placed + '1 min' WHERE total = 6; REFRESH MATERIALIZED VIEW revenue")
    pair.check("orders")
    pair.cut_over()
    assert pair.here("TABLE revenue") == [("01/04/2025", "75")]


def test_other_server_setting_is_named(installation, pair, copies):
    copies.append(source_server(installation, {"timezone": "America/New_York"}))
    other = Pair(copies[0], "postgres", pair.server, pair.database)
    other.there("""CREATE TABLE t (at timestamptz PRIMARY KEY); INSERT INTO t VALUES ('2025-03-31 21:00');
        CREATE MATERIALIZED VIEW days AS SELECT at::date FROM t; CREATE PUBLICATION own""")
    other.create()
    said = str(other.attempt(CUTOVER))
    assert 'timezone is "America/New_York" on the source' in said and "not copied: publication own" in said
    assert other.here("TABLE days") == [("2025-03-31",)]


@pytest.mark.parametrize("is_restored", [True, False])
def test_traded_names(pair, is_restored):
    for name in ("a", "b"):
        pair.there(f"CREATE TABLE {name} (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, x int NOT NULL UNIQUE, y int NOT NULL); CREATE INDEX ON {name} (y)")
    if is_restored:
        pair.restore_schema()
        pair.create()
    pair.there("""ALTER TABLE a RENAME TO c; ALTER TABLE b RENAME TO a; ALTER TABLE c RENAME TO b;
        ALTER TABLE a RENAME x TO z; ALTER TABLE a RENAME y TO x; ALTER TABLE a RENAME z TO y""")
    if not is_restored:
        pair.create()
    pair.cut_over()


def test_partitions_with_definitions_are_kept(pair):
    pair.there(f"{SALES}; {OWN_DEFINITIONS}")
    pair.create()
    pair.there("CREATE TABLE rest PARTITION OF sales DEFAULT; UPDATE sales SET id = 100 WHERE id = 1; INSERT INTO sales VALUES (2, 1)")
    pair.check("sales", "early", "late0", "rest")
    pair.cut_over()
    assert pair.here("SELECT DISTINCT amname FROM pg_partition_tree('sales') JOIN pg_class c ON c.oid = relid JOIN pg_am a ON a.oid = relam") == [("columnar",)]
    pair.fails("23503", "INSERT INTO sales VALUES (3, 9)")


def test_script_restores_partitions(pair):
    pair.there(SALES.replace("note text)", "note text DEFAULT 'a')"))
    pair.create()
    assert pair.here("SELECT to_regclass('early')") == [(None,)]
    pair.there(OWN_DEFINITIONS)
    run_script(pair, pair.refusal())
    pair.cut_over()
    assert pair.here("SELECT id FROM recent") == [("11",)]


def test_hypertable_gets_identity_and_accepts_what_it_cannot_have(pair):
    pair.there(f"""{SALES}; ALTER TABLE early ADD FOREIGN KEY (shop) REFERENCES shops;
        CREATE TABLE events (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, at int NOT NULL, code int UNIQUE); INSERT INTO events (at) VALUES (1)""")
    pair.here("""CREATE TABLE events (id int, at int, code int, PRIMARY KEY (id, at)); SELECT orochi.create_hypertable('events', 'at', 10);
        CREATE TABLE sales (id int PRIMARY KEY, shop int, note text); SELECT orochi.create_hypertable('sales', 'id', 10)""")
    pair.create()
    run_script(pair, pair.refusal())
    assert "ignored: constraint early_shop_fkey on public.early, constraint events_code_key on public.events" in str(pair.attempt(CUTOVER))
    assert pair.here("INSERT INTO events (at) VALUES (50) RETURNING id") == [("2",)]


def test_script_accepts_what_is_impossible(pair):
    pair.there("""CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1); CREATE MATERIALIZED VIEW quotient AS SELECT id / v FROM t;
        UPDATE t SET v = 0""")
    pair.create()
    script = pair.refusal()
    assert "division by zero" in script
    run_script(pair, script)
    assert "ignored: rows of public.quotient" in str(pair.attempt(CUTOVER))


def test_view_is_refreshed_with_policies_and_large_objects(pair):
    role = pair.database
    for side in (pair.there, pair.here):
        side(f"CREATE ROLE {role}")
    pair.there(f"""CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2);
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (id = 2);
        SELECT lo_from_bytea(7, 'abc'); GRANT SELECT ON t TO {role}; GRANT SELECT ON LARGE OBJECT 7 TO {role};
        CREATE MATERIALIZED VIEW m AS SELECT id, length(lo_get(7)) FROM t; ALTER MATERIALIZED VIEW m OWNER TO {role}""")
    pair.create()
    pair.cut_over()
    assert pair.here("TABLE m") == [("2", "3")]


def test_script_leaves_hidden_dependencies_to_the_cutover(pair):
    pair.there("""CREATE FUNCTION raw(int) RETURNS int IMMUTABLE STRICT LANGUAGE internal AS 'int4abs';
        CREATE FUNCTION middle(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT public.raw($1)';
        CREATE FUNCTION top(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT public.middle($1)';
        CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); CREATE INDEX i ON t (top(id)); COMMENT ON INDEX i IS 'x'""")
    pair.create()
    run_script(pair, pair.refusal())
    pair.cut_over()


def test_view_whose_function_needs_the_search_path(pair):
    """From version 17 on, a refresh ignores search_path."""
    version = "SELECT current_setting('server_version_num')::int >= 170000"
    if pair.there(version) == [("t",)]:
        pytest.skip("the source cannot have such a view")
    pair.there("""CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);
        CREATE FUNCTION counted() RETURNS bigint LANGUAGE sql STABLE AS 'SELECT count(*) FROM t'; CREATE MATERIALIZED VIEW m AS SELECT counted()""")
    pair.create()
    if pair.here(version) == [("t",)]:
        run_script(pair, pair.refusal())
        assert "ignored: rows of public.m" in str(pair.attempt(CUTOVER))
    else:
        pair.cut_over()
        assert pair.here("TABLE m") == [("1",)]


@pytest.mark.parametrize("table_type", ["local", "single_shard"])
def test_cluster(installation, pair, table_type):
    role = pair.database
    pair.there(f"""CREATE ROLE {role}; {SALES}; {OWN_DEFINITIONS}; REVOKE ALL ON pg_stat_activity FROM PUBLIC;
        REVOKE CONNECT ON DATABASE {pair.database} FROM PUBLIC;
        ALTER DATABASE {pair.database} SET timezone = 'Asia/Tokyo'; ALTER ROLE {role} IN DATABASE {pair.database} SET work_mem = '5MB';
        COMMENT ON DATABASE {pair.database} IS 'shop'""")
    with Cluster(installation, size=2, config={"orochi.default_table_type": table_type}) as cluster:
        target = Pair(pair.source, pair.source_database, cluster.start().servers[1], "postgres")
        target.create()
        run_script(target, target.refusal("rehearse_cutover"))
        target.cut_over()
        query = f"""SELECT current_setting('timezone'), has_table_privilege('{role}', 'pg_stat_activity', 'SELECT'),
            has_database_privilege('{role}', 'postgres', 'CONNECT')"""
        assert cluster.servers[0].query(query) == [("Asia/Tokyo", "f", "f")]
