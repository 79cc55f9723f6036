"""A table becomes a hypertable: nothing about its rows has changed, for anybody, and it has nothing that PostgreSQL would refuse to a partitioned table."""

import re

import pytest

from harness import process, session
from harness.session import ok, perform

MIGRATE = "SELECT orochi.create_hypertable('m', 'at', migrate_data => true)"
DIFFERENCE = "(TABLE {0} EXCEPT ALL TABLE {1}) UNION ALL (TABLE {1} EXCEPT ALL TABLE {0})"


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    opened = server.connect(database)
    yield opened
    opened.close()


def role(db, name):
    """Makes a role that may be there from another test."""
    ok(db, f"DO 'BEGIN CREATE ROLE {name}; EXCEPTION WHEN duplicate_object THEN NULL; END'")


def test_policies_hide_no_rows(db):
    """Whatever policies the owner is subject to, a table with rows has rows, and all of them are moved."""
    role(db, "subject")
    ok(db, """GRANT CREATE ON SCHEMA public TO subject; GRANT USAGE ON SCHEMA orochi TO subject; SET ROLE subject;
        CREATE TABLE m (at timestamptz NOT NULL, v int);
        INSERT INTO m SELECT timestamptz '2024-01-01' + i * interval '1 hour', i FROM generate_series(1, 50) i;
        ALTER TABLE m ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY few ON m USING (v < 5)""")
    assert perform(db, "SELECT orochi.create_hypertable('m', 'at')").error[0] == "0A000"
    assert ok(db, MIGRATE) == [("t",)]
    assert ok(db, "SELECT count(*) FROM m") == [("4",)]
    ok(db, "RESET ROLE")
    assert ok(db, "SELECT count(*), sum(v) FROM m") == [("50", "1275")]


def test_nothing_of_users_runs_or_refuses(db):
    """Triggers in all their states, rules, checks, domains and generated columns have no say: the rows are what they were."""
    ok(db, """CREATE TABLE log (what text, setting text DEFAULT current_setting('session_replication_role'), who text DEFAULT current_user);
        CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (TG_NAME); RETURN NULL; END';
        CREATE FUNCTION note(text) RETURNS void LANGUAGE sql AS 'INSERT INTO public.log VALUES ($1)';
        CREATE FUNCTION looked(int, text) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM public.note($2); RETURN $1; END';
        CREATE TABLE m (at timestamptz NOT NULL, v int CHECK (looked(v, 'check') > 0), twice int GENERATED ALWAYS AS (looked(v, 'generated') * 2) STORED);
        INSERT INTO m SELECT timestamptz '2024-01-01' + i * interval '1 hour', i FROM generate_series(1, 50) i;
        CREATE TABLE before AS TABLE m;
        CREATE INDEX ON m (looked(v, 'index'));
        CREATE RULE r AS ON INSERT TO m DO INSTEAD INSERT INTO log VALUES ('rule')""")
    for number, state in enumerate(("ENABLE", "ENABLE ALWAYS", "ENABLE REPLICA", "DISABLE")):
        ok(db, f"""CREATE TRIGGER row{number} BEFORE INSERT ON m FOR EACH ROW EXECUTE FUNCTION fired(); ALTER TABLE m {state} TRIGGER row{number};
            CREATE TRIGGER whole{number} AFTER INSERT ON m FOR EACH STATEMENT EXECUTE FUNCTION fired(); ALTER TABLE m {state} TRIGGER whole{number}""")
    ok(db, "TRUNCATE log")
    ok(db, MIGRATE)
    assert ok(db, DIFFERENCE.format("m", "before")) == []
    assert ok(db, "SELECT DISTINCT what, setting FROM log") == [("index", "origin")]


def test_functions_of_indexes_run_as_their_owner(db):
    """A superuser who makes a role's table a hypertable lends it no rights."""
    role(db, "modest")
    ok(db, """CREATE TABLE log (who text); GRANT ALL ON log TO PUBLIC; GRANT CREATE ON SCHEMA public TO modest; SET ROLE modest;
        CREATE FUNCTION note() RETURNS void LANGUAGE sql AS 'INSERT INTO public.log VALUES (current_user)';
        CREATE FUNCTION who(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM public.note(); RETURN $1; END';
        CREATE TABLE m (at timestamptz NOT NULL, v int); INSERT INTO m VALUES ('2024-01-01', 1); CREATE INDEX ON m (who(v)); RESET ROLE; TRUNCATE log""")
    ok(db, MIGRATE)
    assert ok(db, "SELECT DISTINCT who FROM log") == [("modest",)]


@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_older_snapshots(server, database, db, method):
    """A transaction that began before, as that of a dump, finds every row that it would have found, deleted and changed ones included, or 40001."""
    ok(db, f"""CREATE TABLE other (v int); CREATE TABLE m (at timestamptz NOT NULL, v int, text text, PRIMARY KEY (v, at)) USING {method};
        INSERT INTO m SELECT timestamptz '2024-01-01 00:00+00' + i * interval '1 hour', i % 10, repeat('x', i * 20) FROM generate_series(0, 499) i;
        CREATE TABLE before AS TABLE m""")
    old = server.connect(database)
    try:
        ok(old, "BEGIN ISOLATION LEVEL REPEATABLE READ")
        ok(old, "TABLE other")
        ok(db, """UPDATE m SET text = 'changed' WHERE v = 1; DELETE FROM m WHERE v = 2;
            UPDATE m SET at = at + interval '30 days' WHERE v = 3; INSERT INTO m VALUES (now(), 5, 'new')""")
        ok(db, "CREATE TABLE after AS TABLE m")
        ok(db, MIGRATE)
        for setting in ("enable_seqscan", "enable_indexscan"):
            ok(old, f"SET LOCAL {setting} = off")
            if method == "heap":
                assert ok(old, DIFFERENCE.format("m", "before")) == []
                assert ok(old, "SELECT count(*), max(length(text)) FROM m WHERE v = 2") == [("50", "9840")]
            else:
                ok(old, "SAVEPOINT s")
                assert perform(old, "SELECT count(*) FROM m WHERE v = 2").error[0] == "40001"
                ok(old, "ROLLBACK TO s")
        ok(old, "COMMIT")
        assert ok(old, DIFFERENCE.format("m", "after")) == []
    finally:
        old.close()


def test_rows_that_came_while_it_waited(server, database, db):
    """A transaction whose snapshot is older than the last rows moves these, too."""
    ok(db, "CREATE TABLE m (at timestamptz NOT NULL, v int); INSERT INTO m VALUES ('2024-01-01', 1)")
    other = server.connect(database)
    try:
        ok(other, "BEGIN ISOLATION LEVEL REPEATABLE READ")
        ok(other, "SELECT 1 FROM pg_class LIMIT 1")
        ok(db, "INSERT INTO m VALUES ('2024-02-01', 2)")
        ok(other, MIGRATE)
        ok(other, "COMMIT")
    finally:
        other.close()
    assert ok(db, "SELECT sum(v) FROM m") == [("3",)]


def test_the_same_transaction(db):
    """What the transaction itself has made, changed and undone is moved as it is, and comes back if the transaction fails."""
    ok(db, """CREATE TABLE m (at timestamptz NOT NULL, v int);
        INSERT INTO m SELECT timestamptz '2024-01-01' + i * interval '1 day', i FROM generate_series(1, 20) i""")
    for end in ("ROLLBACK", "COMMIT"):
        ok(db, """BEGIN; DELETE FROM m WHERE v > 10; SAVEPOINT s; DELETE FROM m; ROLLBACK TO s; UPDATE m SET v = v + 100 WHERE v < 3;
            INSERT INTO m VALUES ('2025-01-01', 7)""")
        ok(db, MIGRATE)
        assert ok(db, "SELECT count(*), sum(v) FROM m") == [("11", "262")]
        ok(db, end)
    assert ok(db, "SELECT count(*), sum(v) FROM m") == [("11", "262")]
    ok(db, "BEGIN; CREATE TABLE n (at timestamptz NOT NULL, text text); INSERT INTO n VALUES ('2025-01-01', repeat('x', 100000))")
    ok(db, MIGRATE.replace("'m'", "'n'"))
    ok(db, "COMMIT")
    assert ok(db, "SELECT sum(length(text)) FROM n") == [("100000",)]


@pytest.mark.slow
def test_many_chunks_in_any_order(db):
    """More chunks than can be filled at the same time, with rows in no order and in that of time."""
    ok(db, "SET maintenance_work_mem = '1MB'")
    for order in ("at", "md5(at::text)"):
        ok(db, f"""DROP TABLE IF EXISTS m, before; CREATE TABLE m (gone text, at int NOT NULL, v int); ALTER TABLE m DROP COLUMN gone;
            INSERT INTO m SELECT at, at FROM generate_series(1, 4000) at ORDER BY {order}; ALTER TABLE m ADD COLUMN text text DEFAULT 'as before';
            CREATE TABLE before AS TABLE m""")
        ok(db, "SELECT orochi.create_hypertable('m', 'at', 50, migrate_data => true)")
        assert ok(db, DIFFERENCE.format("m", "before")) == []
        assert ok(db, "SELECT count(*) FROM orochi.chunks") == [("81",)]


#: What PostgreSQL refuses to partitioned tables, or does not keep for them.
REFUSED = [
    "CREATE TABLE m (at timestamptz NOT NULL, v int, PRIMARY KEY (v) INCLUDE (at))",
    "CREATE TABLE m (at timestamptz NOT NULL, v int); CREATE UNIQUE INDEX ON m (v)",
    """CREATE TABLE m (at timestamptz NOT NULL, v int); CREATE FUNCTION by_day(timestamptz, timestamptz) RETURNS int IMMUTABLE LANGUAGE sql AS
        'SELECT timestamptz_cmp(date_trunc(''day'', $1, ''UTC''), date_trunc(''day'', $2, ''UTC''))';
        CREATE OPERATOR CLASS by_day FOR TYPE timestamptz USING btree AS OPERATOR 1 <, OPERATOR 2 <=, OPERATOR 3 =, OPERATOR 4 >=, OPERATOR 5 >,
        FUNCTION 1 by_day(timestamptz, timestamptz);
        CREATE UNIQUE INDEX ON m (at by_day)""",
    "CREATE TABLE m (at timestamptz NOT NULL, v int, EXCLUDE USING btree (v WITH =))",
    "CREATE TABLE m (at timestamptz NOT NULL, v int, CHECK (v > 0) NO INHERIT)",
    "CREATE TABLE m (at timestamptz NOT NULL, v int); ALTER TABLE m ADD CHECK (v > 0) NOT VALID",
    "CREATE TABLE m (at timestamptz NOT NULL, v int); CREATE TABLE n (v int PRIMARY KEY); ALTER TABLE m ADD FOREIGN KEY (v) REFERENCES n NOT VALID",
    "CREATE UNLOGGED TABLE m (at timestamptz NOT NULL, v int)",
    "CREATE TABLE m (at timestamptz NOT NULL, v int); CREATE TABLE n () INHERITS (m)",
    "CREATE TABLE m (v timestamptz, at timestamptz GENERATED ALWAYS AS (v) STORED)",
    """CREATE TABLE m (at timestamptz NOT NULL, v int); CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER t AFTER INSERT ON m REFERENCING NEW TABLE AS new FOR EACH ROW EXECUTE FUNCTION f()""",
    "CREATE TABLE m (at timestamptz NOT NULL, v int); CREATE PUBLICATION p FOR TABLE m",
    "CREATE TABLE m (at timestamptz NOT NULL, v int); CREATE PUBLICATION p FOR TABLE m (at)",
]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("definition", REFUSED, ids=range(len(REFUSED)))
def test_refused(db, definition):
    """0A000 with a hint, and the table stays as it is."""
    ok(db, definition)
    outcome = perform(db, "SELECT orochi.create_hypertable('m', 'at')")
    assert outcome.error[0] == "0A000", outcome
    assert ok(db, "SELECT relkind FROM pg_class WHERE relname = 'm'") == [("r",)]


#: A table with everything that partitioned tables can have.
FULL = """CREATE TABLE device (id int PRIMARY KEY); INSERT INTO device SELECT generate_series(1, 10);
    CREATE TABLE m (gone int, at timestamptz NOT NULL, device int REFERENCES device ON DELETE CASCADE, text text COMPRESSION pglz,
        twice int GENERATED ALWAYS AS (device * 2) STORED, id int GENERATED ALWAYS AS IDENTITY, v float8 CHECK (v >= 0) DEFAULT 1, above timestamptz,
        PRIMARY KEY (device, at), CONSTRAINT later UNIQUE (at, id) DEFERRABLE INITIALLY DEFERRED, FOREIGN KEY (device, above) REFERENCES m DEFERRABLE);
    ALTER TABLE m DROP COLUMN gone; ALTER TABLE m ALTER text SET STORAGE EXTERNAL; ALTER TABLE m ALTER v SET STATISTICS 50;
    ALTER TABLE m ALTER device SET (n_distinct = 10);
    INSERT INTO m (at, device, text) SELECT timestamptz '2024-01-01 00:00+00' + i * interval '1 hour', 1 + i % 10, repeat('x',
    i * 50) FROM generate_series(0, 99) i;
    ALTER TABLE m ADD COLUMN more text DEFAULT 'missing';
    CREATE TABLE note (device int, at timestamptz, FOREIGN KEY (device, at) REFERENCES m ON UPDATE CASCADE); INSERT INTO note SELECT device, at FROM m LIMIT 3;
    CREATE STATISTICS s ON device, at FROM m;
    CREATE INDEX upper ON m ((upper(text))) WHERE device > 3; CREATE INDEX brin ON m USING brin (at) WITH (pages_per_range = 4);
    CREATE INDEX hash ON m USING hash (device);
    COMMENT ON INDEX hash IS 'for devices'; ALTER INDEX upper ALTER COLUMN 1 SET STATISTICS 500; ALTER TABLE m CLUSTER ON m_pkey;
    ALTER TABLE m REPLICA IDENTITY USING INDEX m_pkey; ANALYZE m;
    CREATE FUNCTION t() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER a BEFORE INSERT ON m FOR EACH ROW EXECUTE FUNCTION t();
    CREATE TRIGGER b AFTER UPDATE OF v ON m FOR EACH ROW WHEN (NEW.v > 5) EXECUTE FUNCTION t();
    CREATE CONSTRAINT TRIGGER c AFTER INSERT ON m DEFERRABLE FOR EACH ROW EXECUTE FUNCTION t(); ALTER TABLE m DISABLE TRIGGER a;
    ALTER TABLE m ENABLE ALWAYS TRIGGER b;
    CREATE TRIGGER s AFTER INSERT ON m REFERENCING NEW TABLE AS n FOR EACH STATEMENT EXECUTE FUNCTION t();
    CREATE RULE r AS ON DELETE TO m WHERE OLD.v = 77 DO INSTEAD NOTHING; CREATE VIEW v AS SELECT device, count(*) FROM m GROUP BY device;
    ALTER TABLE m ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON m USING (device > 0);
    CREATE PUBLICATION {0} FOR TABLE m (at, device) WHERE (device > 3) WITH (publish_via_partition_root);
    GRANT SELECT ON m TO PUBLIC; COMMENT ON TABLE m IS 'measurements'; COMMENT ON COLUMN m.v IS 'value'"""

#: What version 18 adds.
FULL_18 = """ALTER TABLE m ADD COLUMN virtual float8 GENERATED ALWAYS AS (v * 2) VIRTUAL, ADD CONSTRAINT loose CHECK (v > 5) NOT ENFORCED,
    ADD CONSTRAINT hint FOREIGN KEY (id) REFERENCES device NOT ENFORCED"""

#: How the catalog describes a table, whatever the OIDs are.
CATALOG = {
    "classes": """SELECT relname, relkind, relam = 0, relfilenode = 0, reltoastrelid = 0, relfrozenxid::text = '0', relminmxid::text = '0', relhassubclass,
        relreplident, reloptions
        FROM pg_class WHERE relkind IN ('p', 'I')""",
    "columns": """SELECT c.relname, a.attname, atthasmissing, attnotnull, attidentity, attgenerated, attislocal, attinhcount
        FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid WHERE c.relname ~ '^m' AND attnum > 0 AND NOT attisdropped""",
    "constraints": """SELECT conrelid::regclass, pg_get_constraintdef(k.oid), conislocal, coninhcount, connoinherit, convalidated
        FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid WHERE NOT relispartition AND connamespace = 'public'::regnamespace""",
    "indexes": """SELECT indexrelid::regclass, indisclustered, indisreplident, indisvalid, indisready, indcheckxmin
        FROM pg_index WHERE indrelid::regclass::text ~ '^m'""",
    "triggers": """SELECT tgrelid::regclass, regexp_replace(tgname, '[0-9]+', ''), tgenabled, tgisinternal, tgparentid = 0, count(*)
        FROM pg_trigger GROUP BY 1, 2, 3, 4, 5""",
    "dependencies": """SELECT regexp_replace(pg_describe_object(classid, objid, objsubid), '[0-9]{5,}', '', 'g'),
        regexp_replace(pg_describe_object(refclassid, refobjid, refobjsubid), '[0-9]{5,}', '', 'g'),
        deptype, count(*) FROM pg_depend d WHERE classid = 'pg_class'::regclass AND EXISTS (SELECT FROM pg_class WHERE oid = objid AND relnamespace =
        'public'::regnamespace) GROUP BY 1, 2, 3""",
}


def catalog(opened, what):
    """The rows of one of these queries, in an order that two databases share."""
    return sorted(ok(opened, CATALOG[what]), key=str)


@pytest.mark.slow
def test_dump_and_restore(server, database, db):
    """A dump restores without an error, the restored database gives the same dump,
        and the catalog says the same of a table that was made a hypertable as of one that was partitioned from
    the beginning."""
    ok(db, FULL.format(database))
    if db.server_version >= 180000:
        ok(db, FULL_18)
    ok(db, MIGRATE)
    restored = f"{database}_restored"
    server.query(f'CREATE DATABASE "{restored}" TEMPLATE template0')
    path = server.root / f"{database}.sql"
    dumps = []
    again = None
    try:
        for source in (database, restored):
            text = server.run("pg_dump", server.dsn(source)).stdout
            dumps.append(re.sub(r"(?m)^\\(un)?restrict .*$", "", text))
            if source == database:
                path.write_text(text)
                server.run("psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", "-d", server.dsn(restored), "-f", path)
        assert dumps[0] == dumps[1]
        again = server.connect(restored)
        for what in CATALOG:
            assert catalog(db, what) == catalog(again, what), what
    finally:
        if again:
            again.close()
        server.query(f'DROP DATABASE "{restored}" WITH (FORCE)')


def test_tablespace(server, db):
    """New chunks are to go to the table's tablespace, so it cannot be dropped."""
    path = server.root / "kept"
    path.mkdir()
    process.give_away(path)
    ok(db, f"CREATE TABLESPACE kept LOCATION '{path}'")
    ok(db, """CREATE TABLE m (at timestamptz NOT NULL, v int) TABLESPACE kept; CREATE TABLE n (at timestamptz NOT NULL, v int);
        CREATE INDEX ON n (at) TABLESPACE kept""")
    try:
        for table in ("m", "n"):
            ok(db, f"SELECT orochi.create_hypertable('{table}', 'at', create_default_indexes => false)")
            assert perform(db, "DROP TABLESPACE kept").error[0] == "2BP01"
            ok(db, f"DROP TABLE {table}")
    finally:
        ok(db, "DROP TABLE IF EXISTS m, n")
        ok(db, "DROP TABLESPACE kept")


def changes(db):
    """Rows that pgoutput sends to a subscriber, each as the kind of change, the table by whose name it comes, and the message."""
    sent = ok(db, "SELECT data FROM pg_logical_slot_get_binary_changes('slot', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')")
    messages = [bytes.fromhex(data[2:]) for data, in sent]
    names = {message[1:5]: message[5:].split(b"\0")[1].decode() for message in messages if message[:1] == b"R"}
    return [(message[:1].decode(), names[message[1:5]], message) for message in messages if message[:1] in b"IUD"]


def test_subscribers(make_server):
    """Nothing is decoded while a published table becomes a hypertable; then its changes come by its own name, without what the publication hides."""
    server = make_server(config={"wal_level": "logical", "max_worker_processes": "16"})
    server.create_database("published")
    db = session.connect(server.dsn("published"))
    ok(db, """CREATE TABLE m (at timestamptz NOT NULL, v int, secret text); ALTER TABLE m REPLICA IDENTITY FULL;
        INSERT INTO m SELECT timestamptz '2024-01-01' + i * interval '1 hour', i, repeat('secret', i * 100) FROM generate_series(1, 50) i""")
    ok(db, "CREATE PUBLICATION p FOR TABLE m WITH (publish_via_partition_root)")
    ok(db, "SELECT FROM pg_create_logical_replication_slot('slot', 'pgoutput')")
    ok(db, MIGRATE)
    assert changes(db) == []
    ok(db, "UPDATE m SET v = 0 WHERE v = 5; INSERT INTO m VALUES ('2025-01-01', 1000, 'secret'); DELETE FROM m WHERE v = 1000")
    assert [row[:2] for row in changes(db)] == [("U", "m"), ("I", "m"), ("D", "m")]
    ok(db, "ALTER TABLE m REPLICA IDENTITY DEFAULT")
    assert perform(db, "UPDATE m SET v = 1 WHERE v = 6").error[0] == "55000"
    ok(db, "ALTER PUBLICATION p SET TABLE m (at, v) WHERE (v > 5); ALTER PUBLICATION p SET (publish = 'insert')")
    ok(db, "INSERT INTO m VALUES ('2026-01-01', 5, 'secret'), ('2026-01-01', 1000, 'secret')")
    (kind, table, message), = changes(db)
    assert (kind, table) == ("I", "m") and b"secret" not in message
    db.close()


def test_columnar_tables(db):
    """A columnar table becomes a hypertable with columnar chunks, which have its options, now and later."""
    ok(db, "SET default_table_access_method = columnar; CREATE TABLE m (at timestamptz NOT NULL, device int, v float8); RESET default_table_access_method")
    ok(db, "SELECT orochi.columnar_set_options('m', compression => 'lz4', segment_by => 'device', order_by => 'at DESC')")
    ok(db, """INSERT INTO m SELECT timestamptz '2024-01-01 00:00+00' + i * interval '1 minute', i % 20, i FROM generate_series(0, 9999) i;
        ALTER TABLE m ADD COLUMN more text DEFAULT 'missing'; DELETE FROM m WHERE device = 3; UPDATE m SET v = 5 WHERE device = 4;
        CREATE INDEX ON m (device); CREATE TABLE before AS TABLE m""")
    ok(db, MIGRATE)
    assert ok(db, DIFFERENCE.format("m", "before")) == []
    ok(db, "INSERT INTO m VALUES ('2025-01-01 00:00+00', 1, 1)")
    assert ok(db, "SELECT access_method, count(*) FROM orochi.chunks GROUP BY 1") == [("columnar", "8")]
    assert ok(db, "SELECT DISTINCT orochi.columnar_options(chunk) FROM orochi.chunks") == [("compression=lz4, segment_by=(device), order_by=(at DESC)",)]
    assert ok(db, "SELECT count(*) FROM m WHERE device = 5") == [("500",)]


#: Calls as the documents of TimescaleDB have them, and as those of version 0.1.0 had them.
CALLS = [
    "create_hypertable('m', 'at')",
    "create_hypertable('m', 'at', if_not_exists => true)",
    "create_hypertable('m', 'at', '1 day')",
    "create_hypertable('m', 'at', INTERVAL '1 day', true, false, true)",
    "create_hypertable('m', 'at', 86400000000)",
    "create_hypertable('m', 'at', chunk_time_interval => '1 day'::text, create_default_indexes => false)",
    "create_hypertable('m'::regclass, 'at'::name, chunk_time_interval => INTERVAL '1 day')",
    "create_hypertable(relation => 'm', time_column_name => 'at', migrate_data => true)",
    "create_hypertable(relation => 'm', time_column_name => 'at', chunk_time_interval => 86400000000)",
    "create_hypertable(table_name => 'm', time_column => 'at', chunk_time_interval => INTERVAL '1 day')",
    "create_hypertable('m', time_column => 'at')",
    "create_hypertable('m', by_range('at'))",
    "create_hypertable('m', by_range('at', INTERVAL '1 day'), if_not_exists => true)",
    "create_hypertable('m', by_range('at', 86400000000), create_default_indexes => false)",
]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("call", CALLS)
def test_calls(db, call):
    """Every one of them gives chunks of a day."""
    ok(db, "CREATE TABLE m (at timestamptz); SET search_path = public, orochi")
    assert ok(db, f"SELECT {call}") == [("t",)]
    assert ok(db, "SELECT chunk_time_interval FROM hypertables") == [("1 day",)]
    for length in ("'7 days'", "INTERVAL '7 days'", "604800000000", "chunk_time_interval => '7 days'"):
        ok(db, "SELECT set_chunk_time_interval('m', '1 hour')")
        ok(db, f"SELECT set_chunk_time_interval('m', {length})")
        assert ok(db, "SELECT chunk_time_interval FROM hypertables") == [("7 days",)]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("kind, length, code", [
    ("timestamptz", "86400", "22023"), ("timestamptz", "604800000", "22023"), ("timestamp", "31536000", "22023"),
    ("uuid", "86400000", "22023"), ("date", "86400", "22023"),
    ("timestamptz", "INTERVAL '1 ms'", "22023"), ("timestamptz", "0", "22023"), ("timestamptz", "INTERVAL '-1 day'", "22023"),
    ("timestamptz", "'one day'", "22007"),
    ("timestamptz", "1.5", "22023"), ("bigint", "'1 day'", "22023"), ("bigint", "'86400'", None), ("bigint", "1", None), ("timestamptz", "'86400'", None),
])
def test_lengths(db, kind, length, code):
    """A length that is surely a mistake of units is refused wherever it is set, and says what a number means."""
    ok(db, f"CREATE TABLE m (at {kind}); CREATE TABLE n (at {kind})")
    ok(db, f"SELECT orochi.create_hypertable('n', 'at', {'1000' if kind == 'bigint' else 'NULL'})")
    for call in (f"create_hypertable('m', 'at', {length})", f"set_chunk_time_interval('n', {length})"):
        outcome = perform(db, f"SELECT orochi.{call}")
        assert (outcome.error and outcome.error[0]) == code, outcome


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("level", ["minimal", "replica"])
def test_after_a_crash(make_server, level):
    """Rows are where they were moved, with and without WAL of files that a transaction makes."""
    server = make_server(config={"wal_level": level, "max_wal_senders": "0"})
    server.create_database("crashed")
    db = session.connect(server.dsn("crashed"))
    ok(db, """CREATE TABLE m (at timestamptz PRIMARY KEY, text text); CREATE TABLE n (LIKE m INCLUDING ALL);
        CREATE TABLE c (LIKE m INCLUDING ALL) USING columnar;
        INSERT INTO m SELECT timestamptz '2024-01-01' + i * interval '1 hour', repeat('x', i * 100) FROM generate_series(1, 100) i;
        INSERT INTO c TABLE m""")
    ok(db, "BEGIN; TRUNCATE n; INSERT INTO n TABLE m")
    for table in ("m", "n", "c"):
        ok(db, MIGRATE.replace("'m'", f"'{table}'"))
    ok(db, "COMMIT")
    db.close()
    server.crash()
    server.start()
    db = session.connect(server.dsn("crashed"))
    for table in ("m", "n", "c"):
        assert ok(db, f"SELECT count(*), sum(length(text)) FROM {table}") == [("100", "505000")]
        assert ok(db, f"SET enable_seqscan = off; SELECT length(text) FROM {table} WHERE at = '2024-01-03'") == [("4800",)]
    db.close()
