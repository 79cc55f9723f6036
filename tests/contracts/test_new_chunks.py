"""Chunks come into being whatever the transaction has done before, whoever inserts, and give nobody rights that the hypertable does not."""

import contextlib
import io
import itertools
import threading

import psycopg2
import psycopg2.errors
import pytest

from harness import process
from harness.session import ok, perform

_numbers = itertools.count()
#: Everything that an error says besides where in PostgreSQL's source it was raised.
FIELDS = ("sqlstate", "message_primary", "message_detail", "message_hint", "schema_name", "table_name", "column_name", "datatype_name", "constraint_name")


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    session = server.connect(database)
    yield session
    session.close()


@pytest.fixture(name="roles")
def new_roles(db):
    """Makes roles: roles(3) returns the names of three. They go after their database."""
    made = []

    def make(count):
        names = [f"role_{next(_numbers)}" for _ in range(count)]
        for name in names:
            ok(db, f"CREATE ROLE {name} LOGIN")
        made.extend(names)
        return names

    yield make
    for name in made:
        ok(db, f"DROP OWNED BY {name} CASCADE; DROP ROLE {name}")


def hypertable(session, name="m", columns="time int NOT NULL, value int", length=10):
    """Makes a hypertable with numbers as time."""
    ok(session, f"CREATE TABLE {name} ({columns})")
    ok(session, f"SELECT orochi.create_hypertable('{name}', 'time', {length})")


def copy(session, text, table="m"):
    """Copies lines into a table."""
    with session.cursor() as cursor:
        cursor.copy_expert(f"COPY {table} FROM STDIN (FORMAT csv)", io.StringIO(text))


def in_time(session, statement):
    """The outcome of a statement that must not wait for ever."""
    ok(session, "SET statement_timeout = '60s'")
    return perform(session, statement)


def what_is_said(session, action):
    """All fields of the error that an action ends with."""
    try:
        action(session)
    except psycopg2.Error as error:
        return {field: getattr(error.diag, field) for field in FIELDS}
    return None


# Partitions that are no ordinary tables


def test_foreign_and_partitioned_chunks(server, db, database):
    """COPY, INSERT and UPDATE reach partitions on other servers and such as have partitions themselves, as below a plain partitioned table."""
    ok(db, f"""CREATE EXTENSION postgres_fdw;
        CREATE SERVER same FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{server.port}', dbname '{database}');
        CREATE USER MAPPING FOR CURRENT_USER SERVER same; CREATE TABLE log (event text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (TG_OP || new.value); RETURN new; END'""")
    for name in ("plain", "hyper"):
        ok(db, f"CREATE SCHEMA {name}; CREATE TABLE {name}.far (time int, value int, twice int); CREATE TABLE {name}.batched (time int, value int, twice int)")
        columns = "time int NOT NULL, value int, twice int GENERATED ALWAYS AS (value * 2) STORED"
        if name == "plain":
            ok(db, f"CREATE TABLE plain.m ({columns}) PARTITION BY RANGE (time); CREATE TABLE plain.rest PARTITION OF plain.m DEFAULT")
        else:
            hypertable(db, "hyper.m", columns)
        for table, options, start in (("far", "", 100), ("batched", ", batch_size '7'", 200)):
            ok(db, f"""CREATE FOREIGN TABLE {name}.{table}_chunk PARTITION OF {name}.m FOR VALUES FROM ({start}) TO ({start + 100})
                SERVER same OPTIONS (schema_name '{name}', table_name '{table}'{options})""")
        ok(db, f"""CREATE TABLE {name}.parted PARTITION OF {name}.m FOR VALUES FROM (300) TO (400) PARTITION BY LIST (value);
            CREATE TABLE {name}.odd PARTITION OF {name}.parted FOR VALUES IN (1, 3, 5, 7, 9); CREATE TABLE {name}.others PARTITION OF {name}.parted DEFAULT;
            CREATE TRIGGER late AFTER INSERT ON {name}.batched_chunk FOR EACH ROW EXECUTE FUNCTION note();
            CREATE TRIGGER early BEFORE INSERT ON {name}.odd FOR EACH ROW EXECUTE FUNCTION note()""")
    lines = "".join(f"{time},{time % 10}\n" for time in (*range(95, 405, 3), *range(96, 405, 5)))
    logs = []
    for name in ("plain", "hyper"):
        with db.cursor() as cursor:
            cursor.copy_expert(f"COPY {name}.m (time, value) FROM STDIN (FORMAT csv)", io.StringIO(lines))
            assert cursor.rowcount == lines.count("\n")
        ok(db, f"INSERT INTO {name}.m SELECT i, i % 10 FROM generate_series(50, 450, 7) i")
        ok(db, f"UPDATE {name}.m SET time = time + 1000 WHERE time BETWEEN 300 AND 320")
        logs.append(ok(db, "WITH gone AS (DELETE FROM log RETURNING event) SELECT event, count(*) FROM gone GROUP BY 1 ORDER BY 1"))
    assert logs[0] == logs[1] != []
    for table in ("m", "far", "batched", "odd"):
        assert ok(db, f"(TABLE plain.{table} EXCEPT ALL TABLE hyper.{table}) UNION ALL (TABLE hyper.{table} EXCEPT ALL TABLE plain.{table})") == []
    # A constraint that the table there has is an error that says so, whichever way the rows come.
    ok(db, "ALTER TABLE hyper.far ADD CHECK (value < 50); ALTER TABLE hyper.batched ADD CHECK (value < 50)")
    for time in (101, 201):
        with pytest.raises(psycopg2.errors.CheckViolation, match="COPY m"), db.cursor() as cursor:
            cursor.copy_expert("COPY hyper.m (time, value) FROM STDIN (FORMAT csv)", io.StringIO(f"5,5\n{time},99\n"))


# Rights


def as_role(session, role, statement):
    """The outcome of a statement of another role."""
    ok(session, f"SET ROLE {role}")
    try:
        return perform(session, statement)
    finally:
        ok(session, "RESET ROLE")


def test_rights_on_chunks(db, roles):
    """Whoever may read the hypertable may read its chunks, and nobody else, however they came into being, and whatever the owner gives by default."""
    owner, friend, reader, late = roles(4)
    ok(db, f"""GRANT CREATE, USAGE ON SCHEMA public TO {owner}; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {reader};
        ALTER DEFAULT PRIVILEGES FOR ROLE {owner} GRANT ALL ON TABLES TO {reader}; SET ROLE {owner}; CREATE TABLE m (time int NOT NULL, value int);
        REVOKE ALL ON m FROM {reader}; GRANT SELECT ON m TO {friend}; INSERT INTO m VALUES (5, 5);
        SELECT orochi.create_hypertable('m', 'time', 10, migrate_data => true);
        INSERT INTO m VALUES (15, 15); RESET ROLE""")
    ok(db, f"""BEGIN; LOCK TABLE m IN SHARE MODE; INSERT INTO m VALUES (25, 25); COMMIT; CREATE TABLE m_30 PARTITION OF m FOR VALUES FROM (30) TO (40);
        CREATE TABLE m_40 (LIKE m); GRANT SELECT ON m_40 TO {reader}; ALTER TABLE m ATTACH PARTITION m_40 FOR VALUES FROM (40) TO (50)""")
    chunks = [name for name, in ok(db, "SELECT chunk::text FROM orochi.chunks ORDER BY 1")]
    assert len(chunks) == 5

    def readers(*names):
        return {name: [as_role(db, name, f"SELECT count(*) FROM {chunk}").error is None for chunk in ("m", *chunks)] for name in names}

    everything, nothing = [True] * 6, [False] * 6
    assert readers(friend, reader, late) == {friend: everything, reader: nothing, late: nothing}
    assert ok(db, f"SELECT count(*) FROM pg_class WHERE relname ~ '^m(_|$)' AND relowner <> '{owner}'::regrole") == [("0",)]
    as_role(db, owner, f"GRANT SELECT ON m TO {late}")
    ok(db, f"REVOKE SELECT ON m FROM {friend}")
    assert readers(friend, reader, late) == {friend: nothing, reader: nothing, late: everything}
    ok(db, f"BEGIN; GRANT SELECT ON ALL TABLES IN SCHEMA public TO {reader}; INSERT INTO m VALUES (105, 1); COMMIT")
    chunks.append("m_100")
    assert readers(reader)[reader] == [True] * 7
    # Rights on roles that are gone hold nobody up: the catalog knows who is named on chunks.
    assert perform(db, f"DROP ROLE {late}").error[0] == "2BP01"


def test_row_security_of_chunks(server, db, database, roles):
    """Who is subject to the policies of a hypertable reads nothing past them, and who is not can dump it."""
    reader, dumper = roles(2)
    hypertable(db, columns="time int NOT NULL, who text")
    ok(db, f"""INSERT INTO m VALUES (5, '{reader}'), (6, 'other'); GRANT SELECT, INSERT ON m TO {reader}, {dumper}; ALTER ROLE {dumper} BYPASSRLS;
        ALTER TABLE m ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON m USING (who = CURRENT_USER); INSERT INTO m VALUES (15, '{reader}'), (16, 'other')""")
    assert as_role(db, reader, "SELECT time FROM m ORDER BY 1").rows == [("5",), ("15",)]
    for chunk, time in (("m_0", "5"), ("m_10", "15")):
        assert as_role(db, reader, f"SELECT time FROM {chunk}").rows == [(time,)]
        assert as_role(db, reader, f"INSERT INTO {chunk} VALUES (7, 'other')").error[0] == "42501"
        assert len(as_role(db, dumper, f"SELECT * FROM {chunk}").rows) == 2
    assert as_role(db, reader, f"INSERT INTO m VALUES (25, '{reader}')").error is None
    dump = server.run("pg_dump", "-d", server.dsn(database, dumper), "-t", "m*", "--data-only")
    assert dump.stdout.count("other") == 2
    dump = server.run("pg_dump", "-d", server.dsn(database, reader), "-t", "m", "--data-only", "--enable-row-security")
    assert dump.stdout.count(f"\t{reader}\n") == 3 and "other" not in dump.stdout
    ok(db, "ALTER TABLE m DISABLE ROW LEVEL SECURITY")
    assert len(as_role(db, reader, "SELECT * FROM m_0").rows) == 2


def test_a_new_owner(db, roles):
    """Chunks follow their hypertable to another owner, by each statement that can give it one, with all that belongs to them."""
    first, second, third = roles(3)
    hypertable(db, columns="time int PRIMARY KEY, value text")
    ok(db, "SELECT orochi.set_chunk_access_method('m', 'columnar'); INSERT INTO m VALUES (5, 'x'), (15, 'y')")
    ok(db, f"""CREATE TABLE m_100 PARTITION OF m FOR VALUES FROM (100) TO (200) PARTITION BY RANGE (time);
        CREATE TABLE m_150 PARTITION OF m_100 DEFAULT; GRANT CREATE ON SCHEMA public TO {first}""")

    def owners():
        return ok(db, """WITH mine AS (SELECT oid, reltoastrelid FROM pg_class WHERE relname ~ '^m(_|$)')
            SELECT DISTINCT relowner::regrole::text FROM pg_class WHERE oid IN (SELECT oid FROM mine UNION SELECT reltoastrelid FROM mine)""")

    changes = {first: "ALTER TABLE m OWNER TO {}", second: f"REASSIGN OWNED BY {first} TO {{}}", third: "ALTER TABLE m OWNER TO {}"}
    for owner, change in changes.items():
        ok(db, change.format(owner))
        assert owners() == [(owner,)]
        ok(db, "INSERT INTO m SELECT max(time) + 200, 'z' FROM m")
        assert owners() == [(owner,)]
    ok(db, f"GRANT USAGE ON SCHEMA orochi TO {third}")
    assert len(as_role(db, third, "SELECT orochi.drop_chunks('m', older_than => 20)").rows) == 2


def test_an_owner_without_rights(db, roles):
    """An INSERT needs the right to insert, whatever the owner may do with the schema, the tablespace, the type and the table."""
    owner, writer = roles(2)
    ok(db, """CREATE SCHEMA closed; CREATE TYPE closed.mood AS ENUM ('good', 'bad'); REVOKE ALL ON TYPE closed.mood FROM PUBLIC;
        CREATE FUNCTION closed.small(int) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT $1 < 1000';
        CREATE TABLE closed.device (id int PRIMARY KEY); INSERT INTO closed.device VALUES (1)""")
    hypertable(db, "closed.m", """time int PRIMARY KEY, mood closed.mood DEFAULT 'good', value int CHECK (closed.small(value)),
        device int REFERENCES closed.device DEFAULT 1""")
    ok(db, f"""CREATE INDEX ON closed.m (value) WHERE closed.small(5); ALTER TABLE closed.m OWNER TO {owner}; REVOKE ALL ON closed.m FROM {owner};
        GRANT INSERT ON closed.m TO {writer}; GRANT USAGE ON SCHEMA closed TO {writer}""")
    assert as_role(db, writer, "INSERT INTO closed.m (time, value) VALUES (5, 5), (15, 15)").error is None
    assert as_role(db, writer, "INSERT INTO closed.m (time, value) VALUES (25, 5000)").error[0] == "23514"
    assert as_role(db, owner, "CREATE TABLE closed.x ()").error[0] == "42501"
    assert ok(db, f"SELECT count(*) FROM orochi.chunks JOIN pg_class ON oid = chunk WHERE relowner = '{owner}'::regrole") == [("3",)]


def test_functions_of_the_owner_have_no_more_rights(db, roles):
    """What PostgreSQL evaluates while it attaches a chunk runs with the rights of the owner, and event triggers do not fire for an INSERT."""
    owner, writer = roles(2)
    ok(db, f"""GRANT CREATE ON SCHEMA public TO {owner}; CREATE TABLE seen (who text); GRANT INSERT ON seen TO PUBLIC; SET ROLE {owner};
        CREATE FUNCTION note() RETURNS void LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.seen VALUES (CURRENT_USER); END $$;
        CREATE FUNCTION limit_of(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN PERFORM public.note(); RETURN 1000; END $$""")
    hypertable(db, columns="time int NOT NULL, value int CHECK (value < limit_of(1))")
    ok(db, f"CREATE INDEX ON m (value) WHERE value < limit_of(2); GRANT INSERT ON m TO {writer}; RESET ROLE; DELETE FROM seen")
    ok(db, """CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE EXCEPTION 'no DDL'; END $$;
        CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse()""")
    try:
        assert as_role(db, writer, "INSERT INTO m VALUES (5, 5)").error is None
        ok(db, "BEGIN; LOCK TABLE m IN SHARE MODE")
        assert as_role(db, writer, "INSERT INTO m VALUES (15, 5)").error is None
        ok(db, "COMMIT")
    finally:
        ok(db, "DROP EVENT TRIGGER refuse")
    assert owner in (seen := {who for who, in ok(db, "SELECT who FROM seen")}) and seen <= {owner, writer}


# What the transaction has done before

BEFORE = {
    "grant": "GRANT SELECT ON m TO PUBLIC",
    "revoke": "REVOKE SELECT ON m FROM PUBLIC",
    "grant on chunks": "GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC",
    "comment": "COMMENT ON TABLE m IS 'measured'",
    "column": "ALTER TABLE m ADD COLUMN more int",
    "index": "CREATE INDEX ON m (value)",
    "name of an index": "ALTER INDEX m_time_idx RENAME TO other",
    "statistics": "ANALYZE m",
    "lock": "LOCK TABLE m IN ACCESS EXCLUSIVE MODE",
    "trigger": "CREATE TRIGGER t BEFORE INSERT ON m FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger(); DROP TRIGGER t ON m",
    "foreign key": "ALTER TABLE m ADD FOREIGN KEY (value) REFERENCES device",
    "reference": "INSERT INTO device VALUES (77); UPDATE device SET id = 78 WHERE id = 77",
    "policy": "CREATE POLICY p ON m",
    "publication": "CREATE PUBLICATION changes FOR TABLE device",
    "interval": "SELECT orochi.set_chunk_time_interval('m', 20)",
    "name": "CREATE TABLE m_1000 (a int)",
    "name of an index of a chunk": "CREATE TABLE m_1000_time_idx (a int)",
    "schema": "ALTER SCHEMA public RENAME TO other; ALTER SCHEMA other RENAME TO public",
    "owner": "ALTER TABLE m OWNER TO CURRENT_USER",
    "truncate": "TRUNCATE m",
    "type": "DROP TYPE kind",
}

#: Each writes a row of the time 1000.
WRITES = [
    "INSERT INTO m (time, value) VALUES (1000, 1)",
    "WITH new AS (INSERT INTO m (time, value) VALUES (1000, 1) RETURNING *) SELECT count(*) FROM new",
    "INSERT INTO m (time, value) VALUES (5, 1); UPDATE m SET time = 1000 WHERE time = 5",
    "MERGE INTO m USING (VALUES (1000)) AS s (t) ON m.time = s.t WHEN NOT MATCHED THEN INSERT (time, value) VALUES (s.t, 1)",
    """DO 'DECLARE r record; BEGIN INSERT INTO m (time, value) VALUES (5, 1);
        FOR r IN SELECT * FROM m LOOP INSERT INTO m (time, value) VALUES (r.time + 995, 1); END LOOP; END'""",
]


@pytest.mark.slow(keep=6)
@pytest.mark.parametrize("filled", [False, True], ids=["first chunk", "later chunk"])
@pytest.mark.parametrize("before", BEFORE)
def test_after_other_statements(db, before, filled):
    """A transaction gets its chunk whatever it has done before; it neither waits for itself nor fails, and can undo everything."""
    hypertable(db)
    ok(db, "CREATE TYPE kind AS ENUM ('x'); CREATE TABLE device (id int PRIMARY KEY); INSERT INTO device VALUES (1)")
    if filled:
        ok(db, "INSERT INTO m VALUES (-5, 1); DELETE FROM m")
    writes = WRITES if before in ("grant", "column", "lock") else WRITES[:1]
    for end in ("ROLLBACK", "COMMIT"):
        for write in writes:
            ok(db, "BEGIN")
            ok(db, BEFORE[before])
            outcome = in_time(db, write)
            assert outcome.error is None, outcome
            assert ok(db, "SELECT count(*) FROM m WHERE time = 1000") == [("1",)]
            ok(db, "ROLLBACK" if write != writes[-1] else end)
    assert ok(db, "SELECT count(*) FROM m WHERE time = 1000") == [("1",)]
    ok(db, "INSERT INTO m (time, value) VALUES (2000, 1)")


def test_triggers_that_write(db):
    """Event triggers and triggers behind a statement may write the row that needs a chunk, also in a transaction that makes it itself."""
    hypertable(db)
    ok(db, """CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO m SELECT coalesce(max(time), 0) + 100, 1 FROM m; END';
        CREATE FUNCTION follow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN IF (SELECT count(*) FROM m) < 5 THEN
            INSERT INTO m SELECT max(time) + 100, 2 FROM m; END IF; RETURN NULL; END';
        CREATE EVENT TRIGGER note ON ddl_command_end EXECUTE FUNCTION note()""")
    for lock in ("ACCESS SHARE", "SHARE"):
        ok(db, f"BEGIN; LOCK TABLE m IN {lock} MODE; CREATE TABLE x (a int); ALTER TABLE x ADD b int; DROP TABLE x; COMMIT")
    assert ok(db, "SELECT count(*), count(DISTINCT tableoid) FROM m") == [("6", "6")]
    ok(db, "DROP EVENT TRIGGER note; TRUNCATE m; CREATE TRIGGER follow AFTER INSERT ON m EXECUTE FUNCTION follow()")
    ok(db, "INSERT INTO m VALUES (10000, 1)")
    assert ok(db, "SELECT count(*) FROM m") == [("5",)]
    # The one case in which PostgreSQL does not let the session make the chunk.
    ok(db, "TRUNCATE m; BEGIN; LOCK TABLE m IN SHARE MODE")
    assert perform(db, "INSERT INTO m VALUES (20000, 1)").error[0] == "55006"
    ok(db, "ROLLBACK")


def test_copy_in_the_transaction_that_makes_the_table(db):
    """COPY is a COPY there as well: rules do not see its rows, triggers see each once, and a foreign key that is checked at the end is."""
    ok(db, "BEGIN; CREATE TABLE device (id int PRIMARY KEY); CREATE TABLE log (time int)")
    hypertable(db, columns="time int NOT NULL, device int REFERENCES device DEFERRABLE INITIALLY DEFERRED")
    ok(db, """CREATE RULE r AS ON INSERT TO m DO ALSO INSERT INTO log VALUES (-1);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (new.time); RETURN new; END';
        CREATE TRIGGER t BEFORE INSERT ON m FOR EACH ROW EXECUTE FUNCTION note()""")
    copy(db, "".join(f"{time},1\n" for time in range(0, 100, 5)))
    ok(db, "SAVEPOINT s")
    copy(db, "1000,1\n")
    ok(db, "ROLLBACK TO s; INSERT INTO device VALUES (1); COMMIT")
    assert ok(db, "SELECT count(*), min(time), max(time) FROM log") == [("20", "0", "95")]
    assert ok(db, "SELECT count(*) FROM orochi.chunks") == [("10",)]


def test_what_others_hold(server, db, database):
    """Who waits for a chunk because of others, of a prepared transaction for example, waits for a lock: lock_timeout and the deadlock detector know of it."""
    hypertable(db)
    ok(db, "BEGIN; GRANT SELECT ON m TO PUBLIC; PREPARE TRANSACTION 'granted'")
    ok(db, "SET lock_timeout = '500ms'")
    assert in_time(db, "INSERT INTO m VALUES (5, 5)").error[0] == "55P03"
    ok(db, "ROLLBACK PREPARED 'granted'")
    ok(db, "SET lock_timeout = 0; INSERT INTO m VALUES (5, 5)")
    other, outcomes = server.connect(database), []
    ok(db, "BEGIN; COMMENT ON TABLE m IS 'x'")
    ok(other, "BEGIN; UPDATE m SET value = 6 WHERE time = 5")
    thread = threading.Thread(target=lambda: outcomes.append(in_time(other, "INSERT INTO m VALUES (15, 5)")))
    thread.start()
    outcomes.append(in_time(db, "UPDATE m SET value = 7 WHERE time = 5"))
    ok(db, "ROLLBACK")
    thread.join()
    other.close()
    assert sorted(str(outcome.error and outcome.error[0]) for outcome in outcomes) == ["40P01", "None"]


def test_without_a_free_process(make_server):
    """Rows for new chunks are stored though all of max_worker_processes are in use."""
    server = make_server(config={"max_worker_processes": "2"})
    server.create_database("full")
    db, other = server.connect("full"), server.connect("full")
    ok(db, "CREATE TABLE device (id int PRIMARY KEY); INSERT INTO device VALUES (1)")
    hypertable(db, columns="time int NOT NULL, value int REFERENCES device")
    assert in_time(db, "INSERT INTO m SELECT i, 1 FROM generate_series(1, 50) i").error is None
    assert in_time(other, "INSERT INTO m VALUES (1000, 1)").error is None
    copy(db, "2000,1\n2100,1\n")
    assert ok(db, "SELECT count(*), count(DISTINCT tableoid) FROM m") == [("53", "9")]
    db.close()
    other.close()


# Times that are settled late


def test_updates_that_wait(server, db, database):
    """A row whose new time depends on what another transaction has changed meanwhile gets the chunk of that time."""
    hypertable(db)
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~ 'time . value'"
    ok(db, "INSERT INTO m VALUES (1, 0), (2, 0)")
    ok(db, "BEGIN; UPDATE m SET value = 1000")
    for write in ("UPDATE m SET time = time + value WHERE time = 1",
                  "WITH moved AS (UPDATE m SET time = time + value WHERE time = 2 RETURNING *) SELECT time FROM moved"):
        other, outcomes = server.connect(database), []
        thread = threading.Thread(target=lambda session=other, write=write, outcomes=outcomes: outcomes.append(perform(session, write)))
        thread.start()
        process.wait_until(lambda: server.scalar(waiting) == "1", 30, "the UPDATE waits")
        ok(db, "COMMIT")
        thread.join()
        other.close()
        assert outcomes[0].error is None, outcomes
        ok(db, "BEGIN; UPDATE m SET value = 2000")
    ok(db, "ROLLBACK")
    assert ok(db, "SELECT time FROM m ORDER BY 1") == [("1001",), ("2002",)]


def test_triggers_and_cascades(db):
    """Times that triggers, foreign keys and upserts give rows have their chunks made, as those of the statement itself."""
    ok(db, "CREATE TABLE period (time int PRIMARY KEY); INSERT INTO period VALUES (5), (6), (7), (8)")
    hypertable(db, columns="gone int, time int NOT NULL REFERENCES period ON UPDATE CASCADE, value int")
    ok(db, "INSERT INTO m (time, value) VALUES (5, 0), (6, 0), (7, 0), (8, 0); ALTER TABLE m DROP COLUMN gone")
    ok(db, "UPDATE period SET time = time + 1000 WHERE time = 5")
    assert ok(db, "SELECT max(time) FROM m") == [("1005",)]
    ok(db, "ALTER TABLE m DROP CONSTRAINT m_time_fkey")
    ok(db, """CREATE FUNCTION move() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.time = coalesce(new.time, 9) + new.value; RETURN new; END';
        CREATE TRIGGER a BEFORE UPDATE ON m FOR EACH ROW WHEN (new.value > 0) EXECUTE FUNCTION move();
        CREATE TRIGGER b BEFORE UPDATE OF value ON m FOR EACH ROW EXECUTE FUNCTION move()""")
    ok(db, "UPDATE m SET value = 2000 WHERE time = 6")
    ok(db, "UPDATE m SET time = NULL, value = 3000 WHERE time = 7")
    ok(db, "UPDATE m SET time = 5008 WHERE time = 8")
    ok(db, "MERGE INTO m USING (VALUES (1005)) AS s (t) ON m.time = s.t WHEN MATCHED THEN UPDATE SET value = 10000")
    assert ok(db, "SELECT time FROM m ORDER BY 1") == [("4006",), ("5008",), ("6009",), ("21005",)]


# Errors

ERRORS = {
    "INSERT": "INSERT INTO m (time, value) VALUES (NULL, 1)",
    "INSERT of a selection": "INSERT INTO m (value, text) SELECT 1, repeat('x', 100)",
    "UPDATE": "UPDATE m SET time = NULL WHERE value = 1",
    "UPDATE of more": "UPDATE m SET text = 'new', time = NULL, value = 3",
    "MERGE that inserts": "MERGE INTO m USING (VALUES (1000)) AS s (t) ON m.time = s.t WHEN NOT MATCHED THEN INSERT (value) VALUES (s.t)",
    "MERGE that updates": "MERGE INTO m USING (VALUES (5)) AS s (t) ON m.time = s.t WHEN MATCHED THEN UPDATE SET time = NULL, value = 4",
    "another column, too": "INSERT INTO m (time, needed) VALUES (NULL, NULL)",
    "COPY": None,
}


@pytest.mark.parametrize("within", [False, True], ids=["later", "in the transaction that made it"])
def test_rows_without_a_time(db, within):
    """What is said of a row without a time is what is said of it in a plain table, in every field."""
    said = {}
    for schema in ("plain", "hyper"):
        ok(db, f"CREATE SCHEMA {schema}; SET search_path = {schema}, public; BEGIN")
        ok(db, """CREATE TABLE m (gone int, needed int NOT NULL DEFAULT 7, twice int GENERATED ALWAYS AS (value * 2) STORED,
            time int NOT NULL, value int, text text);
            ALTER TABLE m DROP COLUMN gone""")
        if schema == "hyper":
            ok(db, "SELECT orochi.create_hypertable('m', 'time', 10)")
        ok(db, "INSERT INTO m (time, value) VALUES (5, 1), (15, 2)")
        if not within:
            ok(db, "COMMIT; BEGIN")
        for name, statement in ERRORS.items():
            ok(db, "SAVEPOINT s")
            said[schema, name] = what_is_said(db, lambda session, sql=statement: session.cursor().execute(sql) if sql else copy(session, "7,,1,x\n"))
            ok(db, "ROLLBACK TO s")
        ok(db, "COMMIT")
    for name in ERRORS:
        plain, hyper = said["plain", name], said["hyper", name]
        assert plain["sqlstate"] == "23502" and hyper == {**plain, "schema_name": "hyper"}, name


def test_other_errors(db):
    """Errors about rows that have a chunk, or cannot have one, are those of a plain partitioned table."""
    statements = ["INSERT INTO m VALUES (5, -1)", "INSERT INTO m VALUES (6, NULL)", "UPDATE m SET value = -1", "INSERT INTO m VALUES (5, 5)",
                  "INSERT INTO m VALUES ('infinity', 1)"]
    said = {}
    for schema in ("plain", "hyper"):
        ok(db, f"CREATE SCHEMA {schema}; SET search_path = {schema}; SET timezone = 'UTC'")
        columns = "time timestamptz NOT NULL, value int NOT NULL CHECK (value > 0)"
        if schema == "plain":
            ok(db, f"CREATE TABLE m ({columns}) PARTITION BY RANGE (time)")
            ok(db, "CREATE TABLE m_20240101 PARTITION OF m FOR VALUES FROM ('2024-01-01') TO ('2024-01-08')")
        else:
            ok(db, f"CREATE TABLE m ({columns}); SELECT orochi.create_hypertable('m', 'time', interval '7 days')")
        ok(db, "INSERT INTO m VALUES ('2024-01-01', 1)")
        for statement in statements:
            sql = statement.replace("(5,", "('2024-01-02',").replace("(6,", "('2024-01-03',")
            said[schema, statement] = what_is_said(db, lambda session, sql=sql: session.cursor().execute(sql))
    for statement in statements:
        plain, hyper = said["plain", statement], said["hyper", statement]
        assert hyper == (plain and {**plain, "schema_name": "hyper" if plain["table_name"] == "m" else "_hyper_parts"}), statement


def test_end_in_the_midst(server, database, db):
    """Whoever is ended while he makes a chunk, a process or a session, takes nobody else with him."""
    hypertable(db)
    lock = server.connect(database)
    ok(lock, "BEGIN; LOCK TABLE pg_catalog.pg_inherits IN SHARE MODE")
    for statement in ("INSERT INTO m VALUES (1, 1)", "BEGIN; LOCK TABLE ONLY m; INSERT INTO m VALUES (1, 1)"):
        other = server.connect(database)

        def insert(other=other, statement=statement):
            with contextlib.suppress(psycopg2.OperationalError):
                in_time(other, statement)

        thread = threading.Thread(target=insert)
        thread.start()
        end = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE relation = 'pg_inherits'::regclass AND NOT granted"
        process.wait_until(lambda end=end: ok(lock, end), 60, "a chunk is being made")
        thread.join()
        other.close()
    ok(lock, "COMMIT")
    lock.close()
    ok(db, "INSERT INTO m VALUES (1, 1)")
    assert ok(db, "SELECT count(*) FROM m") == [("1",)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("way", ["INSERT", "COPY"])
def test_a_history_gets_its_chunks_together(db, way):
    """Rows wait for that, also in a file; they are stored in their order, and an error names its own line."""
    ok(db, "CREATE TABLE h (n serial, at int NOT NULL, s text CHECK (s <> 'wrong')); SELECT orochi.create_hypertable('h', 'at', 10); SET work_mem = '64kB'")
    rows = [(number * 37 % 900, f"{number:0200}") for number in range(2000)]

    def load(rows):
        with db.cursor() as cursor:
            if way == "COPY":
                cursor.copy_expert("COPY h (at, s) FROM STDIN", io.StringIO("".join(f"{at}\t{s}\n" for at, s in rows)))
            else:
                cursor.execute("INSERT INTO h (at, s) SELECT * FROM unnest(%s, %s)", tuple(map(list, zip(*rows, strict=True))))
            return cursor.rowcount

    assert load(rows) == len(rows)
    assert ok(db, "SELECT at, s FROM h ORDER BY n") == [(str(at), s) for at, s in rows]
    assert ok(db, "SELECT count(*) FROM (SELECT n < lag(n) OVER (PARTITION BY tableoid ORDER BY ctid) AS early FROM h) o WHERE early") == [("0",)]
    (chunks, transactions), = ok(db, "SELECT count(*), count(DISTINCT xmin::text) FROM pg_inherits WHERE inhparent = 'h'::regclass")
    assert int(chunks) == 90 and int(transactions) < 15
    with pytest.raises(psycopg2.errors.CheckViolation) as caught:
        load([(1000 + 10 * number, "wrong" if number == 6 else "right") for number in range(12)])
    assert way != "COPY" or "line 7" in caught.value.diag.context
    assert ok(db, "SELECT count(*) FROM h") == [(str(len(rows)),)]


def test_functions_see_the_rows_before(db):
    """So rows are not computed ahead of their turn."""
    ok(db, """CREATE TABLE h (at int NOT NULL, seen bigint); SELECT orochi.create_hypertable('h', 'at', 10);
        CREATE FUNCTION seen() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM h); END'""")
    ok(db, "INSERT INTO h SELECT i * 10, seen() FROM generate_series(0, 7) i")
    assert ok(db, "SELECT count(*) FROM h WHERE seen * 10 = at") == [("8",)]
