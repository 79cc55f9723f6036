"""Writes that need both the coordinator and the row's node behave as on one server."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import moves, process, settings
from harness.mirror import KINDS, ROLE, attempt, mirror
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]
FILL = "INSERT INTO t SELECT g, g FROM generate_series(1, 12) g"
UPSERT = f"{FILL} ON CONFLICT (id) DO UPDATE SET "


@pytest.fixture(name="kind", params=["distributed", "single-shard"])
def kind_of_table(request):
    return KINDS[request.param]


@pytest.fixture(name="db")
def mirrored_schema(cluster, server, database):
    with mirror(cluster, server.connect(database)) as db:
        yield db


def add_table(db, name, definition, kind):
    db.define(f"CREATE TABLE {name} {definition}")
    ok(db.nodes[0], "SELECT " + kind.replace("'t'", f"'{name}'"))


def check(db, *script, error=None):
    expected = attempt(db.plain, *script, "TABLE t")
    assert expected.sqlstate == error, expected.report
    for node in db.nodes:
        found = attempt(node, *script, "TABLE t")
        assert found == expected, f"{script}\n{found.report}"


@pytest.mark.gate
@pytest.mark.slow(keep=1)
def test_on_conflict_calls_back(db, kind):
    db.create('id int PRIMARY KEY, n int, note varchar(99) COLLATE "C", list int[]', kind)
    add_table(db, "types", "(id int, kind regtype)", KINDS["distributed"])
    db.define(f"""{FILL}; INSERT INTO types VALUES (1, 'int'), (2, 'text'); CREATE VIEW v AS TABLE t; GRANT ALL ON t TO {ROLE};
        CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN sum(n) FROM t; END'""")
    local = "CREATE FUNCTION pg_temp.f(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 100 / $1; END'"
    for temporary in ("", "TEMPORARY"):
        check(db, f"CREATE {temporary} SEQUENCE s", UPSERT + "n = nextval('s') WHERE t.id > 3 RETURNING n", "SELECT currval('s')", "DELETE FROM t")
    for assignment in (
            "note = concat(t.note, excluded, pg_temp.f(t.n)), list[2] = pg_temp.f(excluded.n), n = 0 WHERE pg_temp.f(t.id) > 10",
            "(note, n) = (SELECT 'x', pg_temp.f(t.n) WHERE t.id > 2), (list[1]) = (SELECT t.n)",
            "n = pg_temp.f(t.n) + total() + (SELECT sum(n) FROM t o WHERE o.id <> t.id)",
            "note = (SELECT kind::text FROM types WHERE id = t.n - 1)", "note = (SELECT o::text FROM types o WHERE id = t.n - 1)"):
        check(db, local, UPSERT + assignment)
    check(db, local, f"SET ROLE {ROLE}", UPSERT + "n = pg_temp.f(t.n)")
    check(db, local, UPSERT + "n = pg_temp.f(t.n - 7)", error="22012")
    check(db, local, f"DO $$ BEGIN {UPSERT} n = pg_temp.f(t.n - 7); EXCEPTION WHEN division_by_zero THEN {UPSERT} n = pg_temp.f(t.n); END $$")
    check(db, UPSERT.replace("INTO t", "INTO v") + "note = excluded::text")
    check(db, "SET DateStyle = German; SET IntervalStyle = iso_8601; SET extra_float_digits = -9",
          UPSERT + "note = concat(date '2020-01-02' + t.n, t.n * interval '1 day', t.n / 7::float8)")
    for node in db.nodes:
        assert attempt(node, UPSERT + "n = orochi_internal.evaluate_on(1, 0, 0, 0, t.n)").sqlstate == "42501"


@pytest.mark.gate
def test_merge_and_returning(db, kind):
    db.create("id int PRIMARY KEY, n int, note text", kind)
    db.define(f"{FILL}; CREATE VIEW v AS SELECT * FROM t WHERE n < 10 WITH CHECK OPTION")
    source = "(SELECT g AS i, (g, 'a b') AS pair FROM generate_series(5, 8) g) s"
    check(db, f"UPDATE t SET n = 0 FROM {source} WHERE i = id RETURNING s, to_json(s), pair, id")
    check(db, f"DELETE FROM t USING generate_series(1, 6) g LEFT JOIN {source} ON g = i WHERE g = id RETURNING s, s IS NULL")
    check(db, """MERGE INTO t USING t a JOIN t b ON a.id = b.id + 1 ON t.id = a.id WHEN MATCHED AND t.n = 4 THEN DELETE
        WHEN MATCHED THEN UPDATE SET (note, n) = (SELECT b.n::text, 100 / (t.n - 4))""")
    if db.plain.server_version >= 170000:
        merge = """MERGE INTO v USING (VALUES (1), (2), (3), (20)) s (i) ON i = id WHEN MATCHED AND i = 1 THEN DELETE
            WHEN MATCHED THEN UPDATE SET n = n + {} WHEN NOT MATCHED THEN INSERT VALUES (i, {})"""
        check(db, merge.format(1, 1))
        check(db, merge.format(1, 1) + " WHEN NOT MATCHED BY SOURCE THEN DELETE RETURNING merge_action(), s, v")
        check(db, merge.format(7, 1), error="44000")
        check(db, merge.format(1, 10), error="44000")
    if db.plain.server_version >= 180000:
        check(db, merge.format(1, 1) + " RETURNING old, new")


@pytest.mark.gate
@pytest.mark.slow(keep=1)
def test_generated_columns(db, kind):
    db.define("CREATE DOMAIN required AS int NOT NULL")
    db.create("id int, n required, twice required GENERATED ALWAYS AS (n * 2) STORED, j jsonb, a json[], c char(3), b bit(2)", kind)
    check(db, FILL, r"""INSERT INTO t VALUES (1, 1, DEFAULT, '"é\\"', '[2:3]={1,NULL}', 'ab', '10'), (2, 2, DEFAULT, 'null', NULL, '', NULL) RETURNING *""",
          "UPDATE t SET id = id + 1 RETURNING *", "COPY t (id, n) FROM STDIN\n1\t2\n2\t3\n", "COPY t (id, n) FROM STDIN WHERE n > 0\n1\t2\n2\t3\n")
    add_table(db, "u", "(id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED)", kind)
    check(db, *["INSERT INTO u OVERRIDING SYSTEM VALUE VALUES (1), (2), (3) ON CONFLICT (id) DO UPDATE SET twice = DEFAULT RETURNING *"] * 2)


def log_statements(db, table):
    """Each firing records its position, its name and its transition table."""
    db.define("""CREATE OR REPLACE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE seen text; BEGIN
        IF TG_NARGS > 0 THEN seen := md5(string_agg(c::text, '' ORDER BY id, n)) || count(*) FROM changed c; END IF;
        INSERT INTO log SELECT count(*), concat_ws(' ', TG_TABLE_NAME, TG_NAME, TG_OP, seen) FROM log; RETURN NULL; END $$""")
    for number, event in enumerate(("BEFORE INSERT OR UPDATE OR DELETE", "AFTER UPDATE OF n", "BEFORE UPDATE OF id")):
        db.define(f"CREATE TRIGGER plain_{number} {event} ON {table} EXECUTE FUNCTION record()")
    for event, side in (("INSERT", "NEW"), ("UPDATE", "NEW"), ("UPDATE", "OLD"), ("DELETE", "OLD")):
        db.define(f"CREATE TRIGGER {event}_{side} AFTER {event} ON {table} REFERENCING {side} TABLE changed EXECUTE FUNCTION record('rows')")


def test_statement_triggers_of_foreign_key_actions(db, kind):
    add_table(db, "log", "(id int, note text)", KINDS["distributed"])
    add_table(db, "parent", "(id int PRIMARY KEY, n int)", KINDS["reference"])
    db.create("id int PRIMARY KEY, n int", kind)
    add_table(db, "child", "(id int, n int)", kind)
    db.define(f"""ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE;
        ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES t ON DELETE CASCADE; GRANT ALL ON parent, log TO {ROLE}""")
    db.define(f"INSERT INTO parent SELECT generate_series(1, 12); {FILL}; INSERT INTO child TABLE t")
    for table in ("parent", "t", "child"):
        log_statements(db, table)
    for statement in ("DELETE FROM t WHERE n > 2", "DELETE FROM t WHERE id = 1", "UPDATE parent SET id = -id", f"SET ROLE {ROLE}; DELETE FROM parent",
                      "DELETE FROM parent WHERE id = 1", "DELETE FROM parent WHERE id = 2", "DELETE FROM parent WHERE id = 3",
                      "DO $$ BEGIN DELETE FROM parent; RAISE 'undo'; EXCEPTION WHEN raise_exception THEN DELETE FROM t; END $$"):
        # The second step of a cascade may begin before the AFTER triggers of the statement's table.
        check(db, statement, "RESET ROLE", "SELECT note FROM log" if "FROM parent" in statement else "TABLE log")


def test_transition_tables_with_foreign_keys(db, kind):
    add_table(db, "log", "(id int, note text)", KINDS["distributed"])
    db.create("id int, n int, up int, pad text, PRIMARY KEY (id, n), FOREIGN KEY (id, up) REFERENCES t ON DELETE CASCADE", kind)
    log_statements(db, "t")
    # Several batches, whose rows reference later ones.
    fill = "INSERT INTO t SELECT i, n, nullif(n + 1, 5), repeat('x', 200000) FROM generate_series(1, 4) n, generate_series(1, 6) i"
    check(db, fill, "DELETE FROM t WHERE id = 1 AND n = 4", "DELETE FROM t WHERE n = 4", "TABLE log")
    check(db, "WITH later AS (INSERT INTO t SELECT generate_series(1, 6), 2) INSERT INTO t SELECT generate_series(1, 6), 1, 2", "TABLE log")
    check(db, "COPY t (id, n, up) FROM STDIN\n1\t1\t2\n2\t1\t1\n3\t1\t1\n1\t2\t2\n", "TABLE log")


@pytest.mark.gate
@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_current_of(db, kind, method):
    add_table(db, "t", f"(id int, n int) USING {method}", kind)
    db.define(f"{FILL}; {FILL}; INSERT INTO t VALUES (NULL, 5); GRANT ALL ON t TO {ROLE}")
    for clause in ("", "WHERE n > 2", "WHERE id = 4", "FOR UPDATE", "ORDER BY n FOR SHARE"):
        check(db, f"SET ROLE {ROLE}", f"""DO $$ DECLARE c CURSOR FOR SELECT n FROM t {clause}; BEGIN FOR r IN c LOOP
            UPDATE t SET n = n + r.n WHERE CURRENT OF c; IF r.n % 3 = 0 THEN DELETE FROM t WHERE CURRENT OF c; END IF;
            UPDATE t SET n = n + 100 WHERE CURRENT OF c; END LOOP; END $$""")
    check(db, "DECLARE c SCROLL CURSOR FOR SELECT * FROM t WHERE n = 2", "FETCH LAST c", "FETCH PRIOR c", "DELETE FROM t WHERE CURRENT OF c RETURNING *")


def race(cluster, change, *script):
    """A function that runs a script which has to wait for another transaction."""
    def run(writer, session):
        def is_waiting():
            query = "SELECT count(*) FROM pg_locks WHERE NOT granted"
            return ok(writer, query) != [("0",)] or any(int(cluster.scalar(query, node=node)) for node in (1, 2, 3))

        ok(writer, f"SET search_path = mirror; DELETE FROM t; {FILL}")
        ok(writer, f"BEGIN; {change}")
        with ThreadPoolExecutor(1) as pool:
            found = pool.submit(attempt, session, *script, "TABLE t")
            try:
                process.wait_until(is_waiting, 60, "the script waits")
            finally:
                ok(writer, "COMMIT")
            return found.result()

    return run


def test_concurrent_updates(cluster, server, database, db, kind):
    db.create("id int, n int", kind)
    db.define("CREATE FUNCTION same(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN $1; END'")
    cursor = ("DECLARE c CURSOR FOR SELECT * FROM t WHERE n = 1", "FETCH c", "UPDATE t SET n = n * 2 WHERE CURRENT OF c")
    chained = "WITH u AS (UPDATE t SET n = 0 WHERE id = 1 AND n < 77 RETURNING id) DELETE FROM t USING u WHERE t.id = 1 AND n = 77"
    for script in (cursor, ("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", *cursor), (chained,), ("UPDATE t SET n = -n WHERE same(n) % 24 < 6",)):
        run = race(cluster, "UPDATE t SET n = n + 20; INSERT INTO t VALUES (1, 77)", *script)
        with closing(server.connect(database)) as writer:
            expected = run(writer, db.plain)
        assert run(*db.nodes) == expected and run(*reversed(db.nodes)) == expected, script


def test_locked_partition_blocks_no_other(db):
    add_table(db, "t", "(id int, n int) PARTITION BY LIST (id)", KINDS["single-shard"])
    db.define("CREATE TABLE one PARTITION OF t FOR VALUES IN (1); CREATE TABLE two PARTITION OF t FOR VALUES IN (2)")
    for holder, writer in (db.nodes, db.nodes[::-1]):
        ok(holder, "BEGIN; TRUNCATE two")
        outcome = perform(writer, "INSERT INTO t VALUES (1)")
        ok(holder, "ROLLBACK")
        assert not outcome.error


def test_rules_with_lateral_references(db):
    db.create("id int, n int", KINDS["single-shard"])
    db.define(f"""{FILL}; CREATE VIEW v AS TABLE t; CREATE RULE shown AS ON DELETE TO t DO INSTEAD VALUES (old.id), (old.n);
        CREATE RULE next AS ON UPDATE TO v DO INSTEAD UPDATE t SET n = 0 FROM (SELECT id FROM t WHERE id = old.id + 1) s WHERE t.id = s.id""")
    check(db, "UPDATE v SET n = 1 WHERE id < 4", "DELETE FROM t")


def test_move_with_only_generated_columns(cluster, db):
    db.create("n int GENERATED ALWAYS AS (7) STORED", KINDS["single-shard"])
    add_table(db, "nothing", "()", KINDS["single-shard"])
    db.define("INSERT INTO t DEFAULT VALUES; INSERT INTO nothing SELECT FROM generate_series(1, 3)")
    ok(db.nodes[0], "SELECT orochi.move_shard('t', 0, %s)", (moves.placement(cluster.servers[0], "mirror.t", 0) % 3 + 1,))
    check(db, "SELECT count(*) FROM nothing")


def test_sorted_cursor_during_moves(cluster, db):
    """A move of its table waits for the cursor. A move of another table only changes the cluster map."""
    def move(table):
        cluster.query("SELECT orochi.move_shard(%s, 0, %s)", (table, moves.placement(cluster.servers[0], table, 0) % 3 + 1), node=3)

    db.create("id int PRIMARY KEY", "orochi.create_distributed_table('t', 'id', 5)")
    add_table(db, "other", "(id int)", "orochi.create_distributed_table('t', 'id', 2)")
    db.define("INSERT INTO t SELECT generate_series(1, 90000); ANALYZE t")
    reader, declare = db.nodes[0], "DECLARE c CURSOR FOR SELECT id FROM t ORDER BY id"
    assert "First Batch" in str(ok(reader, f"SET cursor_tuple_fraction = 0.0001; EXPLAIN {declare}"))
    with ThreadPoolExecutor(1) as pool:
        try:
            rows = ok(reader, f"BEGIN; {declare}; FETCH 5 c")
            move("mirror.other")
            rows += ok(reader, "FETCH 4000 c")
            moving = pool.submit(move, "mirror.t")
            process.wait_until(lambda: any(node.query("SELECT 1 FROM pg_locks WHERE NOT granted") for node in cluster.servers), 60, "the move waits")
            rows += ok(reader, "TABLE t LIMIT 1; FETCH ALL c")
        finally:
            ok(reader, "ROLLBACK")
        moving.result()
    assert rows == [(str(number),) for number in range(1, 90001)]
