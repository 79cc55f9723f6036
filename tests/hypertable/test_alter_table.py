"""Every subcommand of ALTER TABLE applies to present and future parts, is irrelevant to them, or is refused."""

import re
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

RULES = Path(__file__).resolve().parents[2] / "src/partitioning/parts/subcommands.rs"
#: PostgreSQL derives these from other statements. The grammar has none of them.
INTERNAL = re.compile(r"AT_(ReAdd\w+|\w+Recurse|AddColumnToView|CookedColumnDefault|CheckNotNull|AddIndex|AddIndexConstraint|ReplaceRelOptions)")
HYPERTABLE = "SELECT create_hypertable('m', 'at', 10, migrate_data => true)"
DISTRIBUTED = "SELECT create_distributed_table('m', 'k', 2)"
AGGREGATE = "CREATE MATERIALIZED VIEW tens WITH (timescaledb.continuous, timescaledb.materialized_only = {}) AS SELECT time_bucket(10, at) FROM m GROUP BY 1"
#: Some builds of PostgreSQL keep options of their own in `attoptions`.
N_DISTINCT = "ARRAY(SELECT o FROM unnest(attoptions) o WHERE starts_with(o, 'n_distinct'))"
#: A subcommand, an expression over the catalog rows of a part and its column `note`, and the value.
CHANGES = [
    ("SET (fillfactor = 50, vacuum_truncate)", "reloptions", "{fillfactor=50,vacuum_truncate=true}"),
    ("RESET (vacuum_truncate), ADD w int", "reloptions", "{fillfactor=50}"),
    ("SET (toast.vacuum_truncate = off)", "(SELECT reloptions FROM pg_class WHERE oid = c.reltoastrelid)", "{vacuum_truncate=off}"),
    ("ALTER note SET STATISTICS 7", "attstattarget", "7"),
    ("ALTER note SET (n_distinct = -0.5)", N_DISTINCT, "{n_distinct=-0.5}"),
    ("ALTER note RESET (n_distinct)", N_DISTINCT, "{}"),
    ("ALTER note SET COMPRESSION pglz", "attcompression", "p"),
    ("ALTER note SET STORAGE MAIN", "attstorage", "m"),
    ("REPLICA IDENTITY USING INDEX m_pkey", "relreplident", "i"),
    ("DISABLE TRIGGER ALL", "ARRAY(SELECT tgenabled FROM pg_trigger WHERE tgrelid = c.oid)", "{D,D}"),
    ("SET ACCESS METHOD columnar", "(SELECT amname FROM pg_am WHERE oid = relam)", "columnar"),
]


@pytest.fixture
def db(server, database):
    with closing(server.connect(database, options={"search_path": "public,orochi"})) as session:
        ok(session, """CREATE TABLE r (id int PRIMARY KEY); CREATE TABLE m (gone int, k int, at int, note text, id int, PRIMARY KEY (k, at));
            ALTER TABLE m DROP gone; INSERT INTO m VALUES (1, 1), (3, 1)""")
        yield session


def of_parts(db, expression):
    return [value for value, in ok(db, f"""SELECT {expression} FROM pg_partition_tree('m') JOIN pg_class c ON c.oid = relid
        JOIN pg_attribute ON attrelid = c.oid AND attname = 'note' WHERE relkind = 'r' ORDER BY c.oid""")]


def test_every_subcommand_is_classified(installation):
    headers = subprocess.check_output([installation.pg_config, "--includedir-server"], text=True).strip()
    members = re.findall(r"(?m)^\t(AT_\w+)", Path(headers, "nodes/parsenodes.h").read_text())
    classified = re.findall(r"AT_\w+", re.search(r"(?s)pub fn rule\(.*?\n}", RULES.read_text())[0])
    assert len(members) > 60
    assert [member for member in members if member not in classified and not INTERNAL.fullmatch(member)] == []


@pytest.mark.slow(unless="both")
@pytest.mark.parametrize("conversion", [HYPERTABLE, DISTRIBUTED, f"{DISTRIBUTED}; {HYPERTABLE}"], ids=["chunks", "shards", "both"])
def test_present_and_future_parts(db, conversion):
    ok(db, f"{conversion}; SELECT create_reference_table('r'); ALTER TABLE m ADD FOREIGN KEY (id) REFERENCES r")
    for number, (action, expression, value) in enumerate(CHANGES, 1):
        ok(db, f"ALTER TABLE m {action}")
        ok(db, f"INSERT INTO m VALUES (1, {number}0)")
        assert set(of_parts(db, expression)) == {value}, action
    for action in ("SET UNLOGGED", "CLUSTER ON m_pkey", "SET WITHOUT CLUSTER"):
        assert perform(db, f"ALTER TABLE m {action}").error[0] == "0A000"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("conversion", [f"{HYPERTABLE}; {DISTRIBUTED}", f"{DISTRIBUTED}; {HYPERTABLE}"], ids=["chunks first", "shards first"])
def test_conversions_keep_settings(db, conversion):
    ok(db, f"ALTER TABLE m SET (fillfactor = 50), ALTER note SET STATISTICS 7; {conversion}; INSERT INTO m VALUES (1, 10)")
    assert of_parts(db, "(reloptions, attstattarget)") == ["({fillfactor=50},7)"] * 4


def test_only_and_manual_chunks(db):
    ok(db, f"""{HYPERTABLE}; ALTER TABLE ONLY m SET (fillfactor = 50), REPLICA IDENTITY FULL; INSERT INTO m VALUES (1, 10);
        CREATE TABLE created PARTITION OF m FOR VALUES FROM (20) TO (30);
        CREATE UNLOGGED TABLE attached (LIKE m); ALTER TABLE m ATTACH PARTITION attached FOR VALUES FROM (30) TO (40); ALTER TABLE m SET LOGGED""")
    assert of_parts(db, "reloptions") == [None, "{fillfactor=50}", "{fillfactor=50}", None]
    assert of_parts(db, "(relreplident, relpersistence)") == ["(f,p)"] * 4


@pytest.mark.slow
def test_tablespace(make_server):
    with closing(make_server(config={"allow_in_place_tablespaces": "on"}).connect(options={"search_path": "public,orochi"})) as db:
        ok(db, "CREATE TABLESPACE spare LOCATION ''")
        ok(db, f"""CREATE EXTENSION orochi; CREATE ROLE ann; CREATE ROLE bob; CREATE TABLE m AS SELECT 1 AS at, 'a' AS note; {HYPERTABLE};
            ALTER TABLE m OWNER TO ann; GRANT SELECT, UPDATE (note) ON m TO bob""")
        roles = "SELECT objsubid, refobjid::regrole FROM pg_shdepend WHERE objid = 'm'::regclass AND deptype <> 't' ORDER BY 1, 2"
        for number, tablespace in enumerate(("spare", "pg_default"), 1):
            ok(db, f"ALTER TABLE m SET TABLESPACE {tablespace}; INSERT INTO m VALUES ({number}0)")
            assert of_parts(db, "coalesce((SELECT spcname FROM pg_tablespace WHERE oid = reltablespace), 'pg_default')") == [tablespace] * (number + 1)
            assert ok(db, roles) == [("0", "ann"), ("0", "bob"), ("2", "bob")]


def test_columnar_options_survive(db):
    ok(db, f"{HYPERTABLE}; SELECT columnar_set_options('m', segment_by => 'k'); ALTER TABLE m SET ACCESS METHOD heap")
    ok(db, "ALTER TABLE m SET ACCESS METHOD columnar; INSERT INTO m VALUES (1, 10)")
    assert of_parts(db, "columnar_options(c.oid)") == ["segment_by=(k)"] * 2


def test_errors_without_any_chunk(db):
    ok(db, f"TRUNCATE m; {HYPERTABLE}")
    for statement, sqlstate in {
        "ALTER TABLE m SET (fillfactor = 1)": "22023",
        "ALTER TABLE m SET (toast.fillfactor = 50)": "22023",
        "ALTER TABLE m SET (other.fillfactor = 50)": "22023",
        "ALTER TABLE m SET ACCESS METHOD missing": "42704",
        """SECURITY LABEL FOR orochi_storage ON TABLE m IS '{"v1": {"unknown": "1"}}'""": "22023",
        """SECURITY LABEL FOR orochi_storage ON TABLE m IS '{"v2": {}}'""": "22023",
        "SET LOCAL ROLE pg_monitor; ALTER TABLE m SET (fillfactor = 50)": "42501",
        "SET TRANSACTION READ ONLY; ALTER TABLE m SET (fillfactor = 50)": "25006",
    }.items():
        assert perform(db, statement).error[0] == sqlstate, statement


def test_event_triggers_see_one_statement(db):
    ok(db, f"""{HYPERTABLE}; CREATE FUNCTION tell() RETURNS event_trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_event_trigger_ddl_commands(); RAISE NOTICE USING MESSAGE = tg_tag; END';
        CREATE EVENT TRIGGER tell ON ddl_command_end EXECUTE FUNCTION tell()""")
    for action in ("SET (fillfactor = 50)", "SET ACCESS METHOD columnar"):
        outcome = perform(db, f"ALTER TABLE m {action}")
        assert (outcome.error, outcome.notices) == (None, ["NOTICE:  ALTER TABLE"])


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("materialized_only", [False, True])
def test_security_invoker_is_refused(db, materialized_only):
    ok(db, f"{HYPERTABLE}; {AGGREGATE.format(materialized_only)}; ALTER VIEW tens SET (security_invoker = off, security_barrier)")
    (query,), = ok(db, "SELECT pg_get_viewdef('tens')")
    for statement in ("ALTER VIEW tens SET (security_invoker)", "ALTER TABLE _tens_query SET (security_invoker = on)",
                      f"CREATE OR REPLACE VIEW tens WITH (security_invoker) AS {query}"):
        assert perform(db, statement).error[0] == "0A000", statement
    # As version 0.3.0 left it.
    ok(db, "UPDATE pg_class SET reloptions = '{security_invoker=on}' WHERE relname = 'tens'")
    rows = ok(db, "TABLE tens")
    ok(db, "ALTER TABLE m ENABLE ROW LEVEL SECURITY")
    assert perform(db, "TABLE tens LIMIT 1").error[0] == "0A000"
    assert ok(db, "ALTER VIEW tens RESET (security_invoker); TABLE tens") == rows
