"""Writing to distributed and reference tables from any node does what one server does."""

import io
import re
from concurrent.futures import ThreadPoolExecutor
from random import Random

import psycopg2
import pytest

from harness import settings, shards
from harness.randomwrites import KEYS, TABLES, VIEWS, Writes
from harness.server import Server
from harness.session import ok, perform
from harness.shards import Nodes

NODES = 3
SHARDS = 8
GROUPS = {"integer_ops:8": [1, 2, 3, 1, 2, 3, 1, 2]}
CONFIG = {**shards.CONFIG, "max_prepared_transactions": "60", "shared_buffers": "32MB"}
STATEMENTS = settings.size(200, 20_000)


class Tables:
    """Distributed tables on three servers, and the same in a database "plain" on the first of them, where they are not distributed."""

    def __init__(self, servers):
        nodes = Nodes(servers)
        nodes.publish(**GROUPS)
        self.sessions = [nodes.connect(node) for node in range(1, NODES + 1)]
        self.plain = servers[0].connect("plain")

    def everywhere(self, sql):
        """Executes DDL on all nodes and on the plain database."""
        for session in (*self.sessions, self.plain):
            ok(session, sql)

    def distribute(self, table, group="integer_ops:8"):
        """Gives a table that is partitioned by hash its partitions, each on its node."""
        for remainder, holder in enumerate(GROUPS[group]):
            partition = f"CREATE TABLE {table}_{remainder} PARTITION OF {table} FOR VALUES WITH (MODULUS {SHARDS}, REMAINDER {remainder})"
            ok(self.sessions[holder - 1], partition)
            ok(self.plain, partition)
        for session in self.sessions:
            ok(session, f"SECURITY LABEL FOR orochi_cluster ON TABLE {table} IS 'shards={SHARDS}, group={group}'")

    def reference(self, table):
        """Makes a table one that is whole on every node."""
        for session in self.sessions:
            ok(session, f"SECURITY LABEL FOR orochi_cluster ON TABLE {table} IS 'reference'")

    def rows(self, table, columns="*"):
        """All rows of a distributed table, read from its partitions where they are."""
        found = []
        for session in self.sessions:
            for name, in ok(session, f"SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = '{table}'::regclass"):
                found += ok(session, f"SELECT {columns} FROM {name}")
        return sorted(found, key=str)

    def same(self, table, columns="*"):
        """The rows of a table, which are those of the plain one."""
        found = self.rows(table, columns)
        assert found == sorted(ok(self.plain, f"SELECT {columns} FROM {table}"), key=str)
        return found

    def both(self, sql, node=0, parameters=None, is_ordered=True):
        """Executes a statement on a node and on the plain database; both have to do the same."""
        outcome, expected = perform(self.sessions[node], sql, parameters), perform(self.plain, sql, parameters)
        if expected.error:
            # The plain database has partitions, whose names a cluster does not show.
            expected.error = tuple(part and re.sub(r"(?<=[a-z])_[0-7](?=_|\b)", "", part) for part in expected.error)
        if not is_ordered:
            outcome.rows, expected.rows = (sorted(found.rows or [], key=str) for found in (outcome, expected))
        assert outcome == expected, f"{sql}\n{outcome}\nexpected:\n{expected}"
        return outcome


@pytest.fixture(name="cluster", scope="module")
def three_servers(installation):
    """Three servers with a map, in a schema of the module's own."""
    servers = [Server(installation, config=CONFIG, name=f"node{number}") for number in range(1, NODES + 1)]
    try:
        for server in servers:
            server.init().start()
            server.query("CREATE EXTENSION orochi")
        servers[0].create_database("plain")
        made = Tables(servers)
        made.everywhere("CREATE SCHEMA writes")
        made.everywhere("SET search_path = writes")
        yield made
        assert not [problem for server in servers for problem in server.disasters()]
    finally:
        for server in servers:
            server.destroy()


def test_insert_goes_to_the_node_that_has_the_shard(cluster):
    """VALUES and SELECT, defaults, generated columns and values of many types, from every node."""
    cluster.everywhere("""CREATE TABLE orders (id int, what text DEFAULT 'thing', price numeric(8, 2), tags text[],
        at timestamptz DEFAULT '2024-05-06 07:08:09+02',
        data jsonb, twice int GENERATED ALWAYS AS (id * 2) STORED, gone int, number bigint GENERATED ALWAYS AS IDENTITY) PARTITION BY HASH (id)""")
    cluster.everywhere("ALTER TABLE orders DROP COLUMN gone")
    cluster.distribute("orders")
    for node in range(NODES):
        start = node * 1000
        cluster.both(f"INSERT INTO orders (id, price) VALUES ({start + 1}, 1.005), ({start + 2}, NULL), (NULL, 2)", node)
        cluster.both(fr"""INSERT INTO orders (id, what, tags, data)
            SELECT {start} + i, 'a"b\c,{{}}() ' || i, ARRAY['x"', NULL, '', E'\\'], '{{"a": [1, "\\"]}}' FROM generate_series(10, 300) i""", node)
        cluster.both("INSERT INTO orders (id, what) VALUES (%s, %s)", node, (start + 5, "it's \u00e9 \\ \n"))
        cluster.both("INSERT INTO orders (id) SELECT 1 WHERE false", node)
    columns = "id, what, price, tags, at, data, twice"
    assert len(cluster.same("orders", columns)) == NODES * 295


#: Statements for one value of the distribution column, with the parameters that they take.
PREPARED = {
    "found(int)": "SELECT id, v, note, at FROM singles WHERE id = $1",
    "wide(bigint)": "SELECT v FROM singles WHERE id = $1 AND v > 100 / ($1 - 3)",
    "added(int, numeric)": "UPDATE singles SET v = v + $2, at = at + interval '1 day' WHERE id = $1 RETURNING id, v, at",
    "noted(int, text, timestamptz)": "UPDATE singles SET note = $2 || ' at ' || current_setting('app.place', true), at = $3 WHERE id = $1",
    "gone(int, int)": "DELETE FROM singles WHERE id = $1 AND v > $2",
    "made(int, float8)": "INSERT INTO singles (id, v) VALUES ($1, $2)",
}


def test_prepared_statements_for_one_key(cluster):
    """They are planned once on each node, and give what they give on one server: for each key, from each node, with other settings, after errors."""
    cluster.everywhere("CREATE TABLE singles (id int PRIMARY KEY, v numeric, note text, at timestamptz DEFAULT '2026-03-28 12:00+01') PARTITION BY HASH (id)")
    cluster.distribute("singles")
    cluster.both("INSERT INTO singles (id, v, note) SELECT i, i * 10, 'row ' || i FROM generate_series(1, 40) i")
    cluster.everywhere("SET TimeZone = 'Europe/Berlin'; SET DateStyle = 'ISO, DMY'; SET app.place = 'x'")
    for name, statement in PREPARED.items():
        cluster.everywhere(f"PREPARE {name} AS {statement}")
    for node in range(NODES):
        for key in range(node * 12 + 1, node * 12 + 13):
            if key % 5 == 0:
                cluster.everywhere(f"SET app.place = 'it''s {key}'")
            cluster.both(f"EXECUTE found({key})", node)
            cluster.both(f"EXECUTE wide({key})", node)
            cluster.both(f"EXECUTE added({key}, 0.{key})", node)
            cluster.both(f"EXECUTE noted({key}, E'a\\\\ ''\\n', '05/04/2026 10:30')", node)
            cluster.both(f"EXECUTE gone({key}, {key * 10 + 1})", node)
            cluster.both(f"EXECUTE made({key + 100}, 1e-7)", node)
        for call in ("wide(3)", "wide(30000000000)", "found(NULL)", "added(NULL, 1)", "gone(999, 0)", "made(1, 1)"):
            cluster.both(f"EXECUTE {call}", node)
    cluster.everywhere("DEALLOCATE ALL; RESET TimeZone; RESET DateStyle; RESET app.place")
    assert len(cluster.same("singles")) > 36


@pytest.mark.slow(unless="^unlike-True$")
@pytest.mark.parametrize("name, dropped", [("alike", False), ("unlike", True)])
def test_statements_for_one_shard(cluster, name, dropped):
    """They lock that shard alone if it has the columns of its table; rights, checks, generated columns and foreign keys are the table's in any case."""
    cluster.everywhere(f"""CREATE TABLE {name} (gone int, id int PRIMARY KEY, v int CHECK (v < 100), w int, twice int GENERATED ALWAYS AS (v * 2) STORED)
        PARTITION BY HASH (id); CREATE TABLE {name}_lines (id int REFERENCES {name} ON DELETE CASCADE) PARTITION BY HASH (id)""")
    if dropped:
        cluster.everywhere(f"ALTER TABLE {name} DROP COLUMN gone")
    for table in (name, f"{name}_lines"):
        cluster.distribute(table)
        cluster.both(f"INSERT INTO {table} (id) SELECT generate_series(1, 40)")
    for session in (*cluster.sessions, cluster.plain):
        perform(session, "CREATE ROLE teller LOGIN")
    cluster.everywhere(f"GRANT USAGE ON SCHEMA writes TO teller; GRANT SELECT (id, v), UPDATE (v) ON {name} TO teller")
    cluster.everywhere(f"PREPARE {name}(int, int) AS UPDATE {name} SET v = $2 WHERE id = $1")
    for key in list(range(1, 13)) * 7:
        cluster.both(f"EXECUTE {name}({key}, {key})")
    locked = f"SELECT count(DISTINCT relation) FROM pg_locks JOIN pg_inherits ON inhrelid = relation WHERE inhparent = '{name}'::regclass"
    for key in range(1, 13):
        node = key % NODES
        ok(cluster.sessions[0], f"BEGIN; EXECUTE {name}({key}, 1)")
        shards_locked = sum(int(ok(session, locked)[0][0]) for session in cluster.sessions[1:])
        ok(cluster.sessions[0], "ROLLBACK")
        assert dropped or shards_locked <= 1
        assert cluster.both(f"EXECUTE {name}({key}, 100)", node).error
        cluster.both(f"UPDATE {name} t SET w = length(t::text) WHERE id = {key} RETURNING t, twice", node)
        cluster.both(f"DELETE FROM {name} WHERE id = {key + 20} RETURNING *", node)
        cluster.everywhere("SET ROLE teller")
        try:
            assert not cluster.both(f"UPDATE {name} SET v = v + 1 WHERE id = {key} RETURNING v", node).error
            assert cluster.both(f"UPDATE {name} SET w = 1 WHERE id = {key}", node).error
            # Whoever names a shard needs the rights on its table.
            assert perform(cluster.sessions[0], f"DELETE FROM {name} AS orochi_part_2_0_0_8").error[0] == "42501"
        finally:
            cluster.everywhere("RESET ROLE")
    assert len(cluster.same(name)) == len(cluster.same(f"{name}_lines")) == 28


@pytest.mark.slow
def test_tables_that_change_beneath_planned_statements(cluster):
    """Nodes keep the plans of statements, whose table may be another one by the next time, or have other types."""
    for _ in range(2):
        cluster.everywhere("CREATE TABLE changing (id int PRIMARY KEY, v int) PARTITION BY HASH (id)")
        cluster.distribute("changing")
        for kind in ("int", "numeric(9, 2)", "text"):
            cluster.everywhere(f"ALTER TABLE changing ALTER v TYPE {kind}")
            for key in range(12):
                for statement in (f"INSERT INTO changing VALUES ({key}) RETURNING v", f"UPDATE changing SET v = id WHERE id = {key} RETURNING v",
                                  f"SELECT v FROM changing WHERE id = {key}", f"DELETE FROM changing WHERE id = {key} RETURNING v"):
                    assert not cluster.both(statement).error
        cluster.both("DROP TABLE changing")


def test_large_insert_is_sent_in_batches(cluster):
    """More than one batch for each node."""
    cluster.everywhere("CREATE TABLE large (id int, filler text) PARTITION BY HASH (id)")
    cluster.distribute("large")
    assert cluster.both("INSERT INTO large SELECT i, repeat('x', 100) FROM generate_series(1, 30000) i", 1).status == "INSERT 0 30000"
    assert len(cluster.same("large")) == 30000


def test_errors_are_those_of_one_server(cluster):
    """Constraints, and nothing is left of the statement."""
    cluster.everywhere("""CREATE TABLE strict (id int PRIMARY KEY, v int NOT NULL CHECK (v > 0)) PARTITION BY HASH (id)""")
    cluster.distribute("strict")
    cluster.both("INSERT INTO strict SELECT i, i FROM generate_series(1, 20) i", 2)
    for node in range(NODES):
        for row in ("(5, 1)", "(100, -1)", "(101, NULL)", "(102, 1 / 0)"):
            assert cluster.both(f"INSERT INTO strict VALUES (99, 1), {row}", node).error
    assert len(cluster.same("strict")) == 20


def test_update_and_delete(cluster):
    """Conditions and values of the row itself, constants, parameters, stable functions, and reference tables."""
    cluster.everywhere("CREATE TABLE stock (id int PRIMARY KEY, v int, t text, at timestamptz) PARTITION BY HASH (id)")
    cluster.distribute("stock")
    cluster.everywhere("CREATE TABLE names (id int PRIMARY KEY, name text)")
    cluster.reference("names")
    cluster.both("INSERT INTO names SELECT i, 'name ' || i FROM generate_series(1, 50) i", 1)
    cluster.both("INSERT INTO stock SELECT i, i % 10 FROM generate_series(1, 300) i")
    for node in range(NODES):
        cluster.both("UPDATE stock SET v = v + 1 WHERE v < 5", node)
        cluster.both("UPDATE stock SET t = 'it''s' || id, at = date_trunc('day', now()) WHERE id = 7", node)
        cluster.both("UPDATE stock s SET t = %s WHERE s.id = %s", node, ("\\ ' $1", 11 + node))
        cluster.both("UPDATE stock SET t = n.name FROM names n WHERE n.id = stock.id AND n.id > 20", node)
        cluster.both("DELETE FROM stock USING names n WHERE n.id = v + 40 AND stock.id % 7 = 3", node)
        cluster.both("UPDATE stock SET v = NULL WHERE id IN (SELECT n.id FROM names n WHERE n.id < 5)", node)
        cluster.both(f"DELETE FROM stock WHERE id = {node + 100}", node)
        cluster.both("UPDATE stock SET id = %s, v = 77 WHERE id = %s", node, (node + 110, node + 110))
        cluster.both("UPDATE stock SET id = id, v = 78 WHERE v = 77", node)
        cluster.both(f"UPDATE stock SET v = 1 / (id - {node + 200})", node)
        cluster.both("DELETE FROM stock WHERE false", node)
        cluster.both("SET datestyle = 'ISO, DMY'", node)
        cluster.both("UPDATE stock SET at = ('02.03.20' || id % 10 + 10)::date, t = at::text WHERE id < 60", node)
        cluster.both("SET datestyle = 'German'", node)
        cluster.both("UPDATE stock SET t = at::text", node)
        cluster.both("RESET datestyle", node)
    cluster.same("stock")


def test_returning_and_on_conflict(cluster):
    """What object mappers use."""
    cluster.everywhere("CREATE TABLE kept (id int PRIMARY KEY, v int, t text, UNIQUE (id, v)) PARTITION BY HASH (id)")
    cluster.distribute("kept")
    for node in range(NODES):
        base = node * 100
        cluster.both(f"INSERT INTO kept SELECT i, i * 2, 'a' FROM generate_series({base + 30}, {base + 1}, -1) i RETURNING id, v + 1 AS w, t", node)
        cluster.both(f"INSERT INTO kept VALUES ({base + 5}, 0), ({base + 50}, 1), ({base + 7}, 2) ON CONFLICT DO NOTHING", node)
        cluster.both(f"INSERT INTO kept AS k VALUES ({base + 5}, 0), ({base + 51}, 1) ON CONFLICT (id) DO UPDATE SET v = k.v + excluded.v + 1, t = upper(k.t) "
                     "WHERE k.v > 0 RETURNING *", node)
        cluster.both(f"INSERT INTO kept VALUES ({base + 5}, 9) ON CONFLICT ON CONSTRAINT kept_pkey DO UPDATE SET t = 'c' || excluded.v RETURNING kept.*", node)
        cluster.both(f"DELETE FROM kept WHERE id = {base + 6} RETURNING id, v", node)
        cluster.both(f"UPDATE kept SET v = 5 WHERE id = {base + 8} RETURNING kept.id, v, 'x' AS x", node)
    cluster.same("kept")


def test_copy(cluster):
    """COPY FROM in its formats fills a table as INSERT does."""
    cluster.everywhere("CREATE TABLE copied (id int PRIMARY KEY, t text DEFAULT 'none', n numeric) PARTITION BY HASH (id)")
    cluster.distribute("copied")
    lines = "".join(f"{i}\ttext \\\\ \" {i}\t{i}.5\n" for i in range(1, 200))
    for session in (cluster.sessions[1], cluster.plain):
        with session.cursor() as cursor:
            cursor.copy_expert("COPY copied FROM STDIN", io.StringIO(lines))
            assert cursor.rowcount == 199
            cursor.copy_expert("COPY copied (n, id) FROM STDIN (FORMAT csv, HEADER)", io.StringIO("n,id\n1.5,1000\n,1001\n"))
            with pytest.raises(psycopg2.errors.UniqueViolation):
                cursor.copy_expert("COPY copied (id) FROM STDIN", io.StringIO("5000\n7\n"))
    assert len(cluster.same("copied")) == 201
    written = []
    for session in (*cluster.sessions, cluster.plain):
        with session.cursor() as cursor:
            text = io.StringIO()
            cursor.copy_expert("COPY copied TO STDOUT" if session is not cluster.plain else "COPY (SELECT * FROM copied) TO STDOUT", text)
            written.append(sorted(text.getvalue().splitlines()))
    assert len(written[0]) == 201 and all(lines == written[0] for lines in written)


def test_errors_of_copy_name_the_line(cluster):
    """Whichever node refuses a row, the error is that of one server, and nothing stays."""
    cluster.everywhere("""CREATE TABLE lines (id int PRIMARY KEY, v int CHECK (v < 9), at date DEFAULT '2026-01-02',
        twice int GENERATED ALWAYS AS (v * 2) STORED, gone int)
        PARTITION BY HASH (id); ALTER TABLE lines DROP COLUMN gone""")
    cluster.distribute("lines")
    for wrong in range(1, 12):
        errors = []
        for bad in (f"{wrong}\t9", f"{wrong + 20}\t1\n{wrong + 20}\t1", f"{wrong}\tx"):
            text = "".join(f"{i}\t1\n" for i in range(1, wrong)) + bad + "\n"
            for session in (cluster.sessions[wrong % NODES], cluster.plain):
                with session.cursor() as cursor, pytest.raises(psycopg2.Error) as found:
                    cursor.copy_expert("COPY lines (id, v) FROM STDIN", io.StringIO(text))
                place = found.value.diag.context.splitlines()[-1].replace(f": \"{bad.splitlines()[-1]}\"", "")
                errors.append((found.value.pgcode, found.value.diag.message_detail if "x" in bad else None, place))
            assert errors[-1] == errors[-2], bad
    assert cluster.same("lines") == []
    text = "".join(f"{i}\t{i % 9}\n" for i in range(1, 200_000 if settings.SIZE == "full" else 5_000))
    for session in (cluster.sessions[2], cluster.plain):
        with session.cursor() as cursor:
            cursor.copy_expert("COPY lines (id, v) FROM STDIN", io.StringIO(text))
    cluster.same("lines")


def test_reference_tables_are_equal_everywhere(cluster):
    """Each node has the same rows, whoever writes."""
    cluster.everywhere("CREATE TABLE ref (id int PRIMARY KEY, v float8, u uuid DEFAULT gen_random_uuid(), t text)")
    cluster.reference("ref")
    for node in range(NODES):
        session = cluster.sessions[node]
        assert perform(session, f"INSERT INTO ref SELECT i, random() FROM generate_series({node * 100}, {node * 100 + 50}) i").status == "INSERT 0 51"
        third = ok(cluster.sessions[node - 1], "SELECT count(*) FROM ref WHERE id % 3 = 0")[0][0]
        assert perform(session, "UPDATE ref SET v = v + 1, t = now()::text WHERE id % 3 = 0").status == f"UPDATE {third}"
        assert len(perform(session, f"DELETE FROM ref WHERE id = {node * 100 + 7} RETURNING *").rows) == 1
        with session.cursor() as cursor:
            cursor.copy_expert("COPY ref (id) FROM STDIN", io.StringIO(f"{node * 100 + 60}\n"))
    tables = [ok(session, "SELECT * FROM ref ORDER BY id") for session in cluster.sessions]
    assert len(tables[0]) == NODES * 51
    assert tables[0] == tables[1] == tables[2]
    ok(cluster.sessions[0], "UPDATE ref SET v = random() * 1000")
    assert len({str(ok(session, "SELECT * FROM ref ORDER BY 1")) for session in cluster.sessions}) == 1


def test_refused(cluster):
    """What is not done on all nodes is refused, and changes nothing."""
    cluster.everywhere("CREATE TABLE whole (id int, v int) PARTITION BY HASH (id)")
    cluster.distribute("whole")
    cluster.everywhere("CREATE TABLE here AS SELECT 1 AS id, 1 AS v")
    cluster.everywhere("CREATE SEQUENCE numbers")
    cluster.both("INSERT INTO whole SELECT i, i FROM generate_series(1, 30) i")
    for statement in (
            "UPDATE whole SET id = whole.id + 1 FROM here WHERE here.id = whole.id RETURNING here.v",
            "DELETE FROM whole WHERE ctid = '(0,1)'",
            "INSERT INTO whole VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET id = 2",
    ):
        outcome = perform(cluster.sessions[0], statement)
        assert outcome.error and outcome.error[0] in ("0A000", "42P10"), f"{statement}: {outcome}"
    assert len(cluster.same("whole")) == 30
    assert cluster.both("UPDATE whole SET v = 1 RETURNING nextval('numbers')").rows
    assert cluster.both("WITH gone AS (DELETE FROM whole RETURNING *) SELECT count(*) FROM gone, whole").rows == [("900",)]


def test_transactions(cluster):
    """What a transaction or a part of it undoes is undone on all nodes."""
    cluster.everywhere("CREATE TABLE undone (id int PRIMARY KEY, v int) PARTITION BY HASH (id)")
    cluster.distribute("undone")
    for node in range(NODES):
        for statement in ("BEGIN", f"INSERT INTO undone SELECT i, 1 FROM generate_series({node * 100}, {node * 100 + 50}) i", "ROLLBACK",
                          "BEGIN", f"INSERT INTO undone SELECT i, 2 FROM generate_series({node * 100}, {node * 100 + 50}) i", "SAVEPOINT s",
                          "UPDATE undone SET v = 3", "ROLLBACK TO s", "UPDATE undone SET v = v + 10 WHERE id % 2 = 0", "COMMIT",
                          f"""DO $$ BEGIN
                              INSERT INTO undone SELECT i, 1 FROM generate_series({node * 100 + 60}, {node * 100 + 80}) i;
                              BEGIN UPDATE undone SET v = 0; RAISE 'no'; EXCEPTION WHEN OTHERS THEN NULL; END;
                          END $$"""):
            cluster.both(statement, node)
    cluster.same("undone")


def test_random_statements_do_what_one_server_does(cluster):
    """The same statements, each on another node, and on one server: rows, counts and errors are equal."""
    random = Random(settings.SEED)
    for name, definition in TABLES.items():
        key = KEYS.get(name)
        cluster.everywhere(definition + (f" PARTITION BY HASH ({key})" if key else ""))
        cluster.distribute(name) if key else cluster.reference(name)
    cluster.everywhere(VIEWS)
    source = Writes(random)
    for number in range(STATEMENTS):
        statement = source.statement()
        found = perform(cluster.sessions[random.randrange(NODES)], statement)
        expected = perform(cluster.plain, statement)
        shown = f"statement {number}: {statement}\n{found}\nexpected:\n{expected}"
        # Of several rows that violate constraints, each node reports the first that it gets.
        kinds = [outcome.error and ("constraint" if outcome.error[0].startswith(("23", "44", "55000")) else outcome.error[0]) for outcome in (found, expected)]
        assert (found.status, kinds[0]) == (expected.status, kinds[1]), shown
        assert sorted(found.rows or [], key=str) == sorted(expected.rows or [], key=str), shown
        if number % 50 == 0 or number == STATEMENTS - 1:
            for name in TABLES:
                for session in cluster.sessions:
                    assert ok(session, f"SELECT * FROM {name} ORDER BY 1, 2") == ok(cluster.plain, f"SELECT * FROM {name} ORDER BY 1, 2"), name


def test_insert_from_distributed_tables(cluster):
    """Rows that come from all nodes go to all nodes."""
    cluster.everywhere("CREATE TABLE source (id int, v int) PARTITION BY HASH (id)")
    cluster.everywhere("CREATE TABLE sums (v int, n bigint, filler text) PARTITION BY HASH (v)")
    cluster.distribute("source")
    cluster.distribute("sums")
    cluster.both("INSERT INTO source SELECT i, i % 5000 FROM generate_series(1, 10000) i")
    cluster.both("INSERT INTO sums SELECT v, id, repeat('x', 100) FROM source", 1)
    cluster.both("INSERT INTO sums SELECT s.v, count(*) FROM source s JOIN sums USING (v) GROUP BY s.v", 2)
    cluster.both("INSERT INTO source SELECT id + 1, v FROM source WHERE id < 100", 2)
    cluster.same("source")
    assert len(cluster.same("sums")) == 15000


def test_functions_and_prepared_statements(cluster):
    """Parameters of every kind, and plans that are used again."""
    cluster.everywhere("CREATE TABLE called (id int PRIMARY KEY, v int, at date) PARTITION BY HASH (id)")
    cluster.distribute("called")
    cluster.everywhere("""CREATE FUNCTION put(a int, b int) RETURNS int LANGUAGE plpgsql AS $$
        DECLARE r record; total int := 0;
        BEGIN
            INSERT INTO called VALUES (a, b, '2024-01-01') ON CONFLICT (id) DO UPDATE SET v = called.v + b RETURNING v INTO b;
            FOR r IN UPDATE called SET v = v + 1 WHERE id <= a RETURNING id LOOP total := total + r.id; END LOOP;
            GET DIAGNOSTICS total = ROW_COUNT;
            DELETE FROM called WHERE id = a - 7;
            RETURN total * 1000 + b;
        END $$""")
    for node in range(NODES):
        for number in range(1, 20):
            cluster.both(f"SELECT put({number}, {node})", node)
        cluster.both("PREPARE p (int, text) AS UPDATE called SET v = $1, at = $2::date WHERE id = $1", node)
        for number in range(1, 10):
            cluster.both(f"EXECUTE p ({number}, '2024-05-0{number}')", node)
        cluster.both("DEALLOCATE p", node)
    cluster.same("called")


def test_rights_hold_on_all_nodes(cluster):
    """Privileges of tables and columns, and policies, are those of the user who asks."""
    cluster.everywhere("CREATE TABLE guarded (id int PRIMARY KEY, owner text, v int) PARTITION BY HASH (id)")
    for session in (*cluster.sessions, cluster.plain):
        perform(session, "CREATE ROLE clerk LOGIN")
        for statement in ("GRANT USAGE ON SCHEMA writes TO clerk", "GRANT SELECT, INSERT, DELETE, UPDATE (v) ON guarded TO clerk",
                          "ALTER TABLE guarded ENABLE ROW LEVEL SECURITY", "CREATE POLICY own ON guarded USING (owner = current_user)"):
            ok(session, statement)
    cluster.distribute("guarded")
    cluster.both("INSERT INTO guarded SELECT i, CASE WHEN i % 2 = 0 THEN 'clerk' ELSE 'boss' END, 0 FROM generate_series(1, 40) i")
    for session in (*cluster.sessions, cluster.plain):
        ok(session, "SET ROLE clerk")
    try:
        for node in range(NODES):
            cluster.both("UPDATE guarded SET v = v + 1", node)
            cluster.both("UPDATE guarded SET owner = 'x'", node)
            cluster.both("UPDATE guarded SET v = (SELECT count(*) FROM guarded g WHERE g.id > guarded.id)", node)
            cluster.both("DELETE FROM guarded WHERE EXISTS (SELECT FROM guarded g WHERE g.id = guarded.v * 7)", node)
            cluster.both(f"DELETE FROM guarded WHERE id < {node * 10}", node)
            cluster.both(f"INSERT INTO guarded VALUES ({node + 100}, 'clerk', 1)", node)
            assert cluster.both(f"INSERT INTO guarded VALUES ({node + 200}, 'boss', 1)", node).error
            assert cluster.both("TRUNCATE guarded", node).error
    finally:
        for session in (*cluster.sessions, cluster.plain):
            ok(session, "RESET ROLE")
    cluster.same("guarded")


def test_foreign_keys(cluster):
    """To reference tables, and what they do when a row there goes."""
    cluster.everywhere("CREATE TABLE kinds (id int PRIMARY KEY, name text)")
    cluster.everywhere("CREATE TABLE things (id int PRIMARY KEY, kind int REFERENCES kinds ON DELETE CASCADE ON UPDATE CASCADE) PARTITION BY HASH (id)")
    cluster.distribute("things")
    cluster.reference("kinds")
    cluster.both("INSERT INTO kinds SELECT i, 'kind' FROM generate_series(1, 9) i")
    cluster.both("INSERT INTO things SELECT i, i % 9 + 1 FROM generate_series(1, 90) i", 1)
    assert cluster.both("INSERT INTO things VALUES (91, 10)", 1).error
    cluster.both("DELETE FROM kinds WHERE id = 3", 2)
    cluster.both("UPDATE kinds SET id = 33 WHERE id = 4", 1)
    assert len(cluster.same("things")) == 80


def test_subqueries_and_joins(cluster):
    """With other tables: those of which the rows lie together, and subqueries that do not depend on the row."""
    for name in ("accounts", "bookings"):
        cluster.everywhere(f"CREATE TABLE {name} (tenant int, id int, v int, PRIMARY KEY (tenant, id)) PARTITION BY HASH (tenant)")
        cluster.distribute(name)
        cluster.both(f"INSERT INTO {name} SELECT i % 20, i, i * 7 % 40 FROM generate_series(1, 300) i")
    cluster.everywhere("CREATE TABLE local (id int, v int)")
    cluster.both("INSERT INTO local SELECT i, i FROM generate_series(1, 30, 3) i", 1)
    for node, statement in enumerate((
            "UPDATE accounts a SET v = b.v + 1 FROM bookings b WHERE b.tenant = a.tenant AND b.id = a.id AND b.v < 20",
            "DELETE FROM accounts USING bookings b JOIN bookings c USING (tenant, id) "
            "WHERE b.tenant = accounts.tenant AND b.id = accounts.id + 20 AND c.tenant = b.tenant AND c.v = 7",
            "UPDATE accounts SET v = (SELECT max(b.v) FROM bookings b WHERE accounts.tenant = b.tenant) WHERE v < 10",
            "DELETE FROM accounts a WHERE NOT EXISTS (SELECT FROM bookings b WHERE b.tenant = a.tenant AND b.v = a.v)",
            "UPDATE bookings SET v = (SELECT count(*) FROM accounts) WHERE tenant IN (SELECT id FROM accounts WHERE v > 30)",
            "DELETE FROM bookings WHERE v = ANY (SELECT v FROM accounts ORDER BY v LIMIT 2) RETURNING *",
            "DELETE FROM bookings WHERE id NOT IN (SELECT b.id FROM bookings b WHERE b.v % 5 <> 0) AND EXISTS (SELECT FROM accounts)",
            "UPDATE bookings SET v = 1000 + id WHERE v > ALL (SELECT v FROM accounts WHERE v < 12)",
            "UPDATE bookings SET v = (SELECT v FROM accounts) WHERE id < 5",
            "UPDATE bookings b SET v = a.n FROM (SELECT id, count(*) AS n, max(v) AS m FROM accounts GROUP BY id ORDER BY id LIMIT 50) a "
            "WHERE a.id = b.id AND a.m > 3",
            "WITH big AS (SELECT * FROM accounts WHERE v > 25), ids AS (SELECT id FROM big) "
            "UPDATE bookings SET v = -1 FROM ids i JOIN big USING (id) WHERE i.id = bookings.id + 3",
            "DELETE FROM accounts USING bookings x WHERE x.id = accounts.v AND x.v <> -1 AND x.tenant < 15 RETURNING accounts.tenant % 1, x.v % 1",
            "WITH some AS (SELECT v FROM accounts WHERE id < 40) DELETE FROM bookings WHERE v IN (SELECT v FROM some)",
            "DELETE FROM accounts USING bookings x WHERE x.id = accounts.v AND x.v = -12345",
            "UPDATE bookings SET v = (SELECT v FROM accounts WHERE false) WHERE id < 5",
    )):
        cluster.both(statement, node % NODES)
    cluster.both("DELETE FROM accounts WHERE id IN (SELECT id FROM local)", 1)
    cluster.both("UPDATE accounts SET v = 10 - l.v FROM local l WHERE l.id = accounts.id - 1", 1)
    cluster.same("accounts")
    cluster.same("bookings")


@pytest.mark.slow
def test_rows_that_are_found_here(cluster):
    """UPDATE and DELETE by rows of other nodes, and by functions of users."""
    cluster.everywhere("CREATE TABLE found (gone int, id int PRIMARY KEY, v int, s text, a int[], g int GENERATED ALWAYS AS (v * 2) STORED)"
                       " PARTITION BY HASH (id)")
    cluster.everywhere("CREATE TABLE other (id int, v int) PARTITION BY HASH (v)")
    cluster.everywhere("CREATE TABLE same (k text, n int, v int, PRIMARY KEY (k, n))")
    cluster.everywhere("ALTER TABLE found DROP gone")
    cluster.everywhere("CREATE FUNCTION most(int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT max(v) FROM other WHERE id % 50 = $1); END'")
    cluster.distribute("found")
    cluster.distribute("other")
    cluster.reference("same")
    cluster.both("INSERT INTO found SELECT i, i % 700, 's' || i, ARRAY[i, 1] FROM generate_series(1, 5000) i")
    cluster.both("INSERT INTO other SELECT i * 3, i % 90 FROM generate_series(1, 300) i")
    cluster.both("INSERT INTO same SELECT 'k' || i % 5, i, 0 FROM generate_series(1, 60) i")
    for node, statement in enumerate((
            "DELETE FROM found WHERE EXISTS (SELECT FROM other o WHERE o.id = found.v AND o.v < 9) RETURNING *",
            "UPDATE found SET v = v + 1 WHERE NOT EXISTS (SELECT FROM found f WHERE f.id = found.v)",
            "UPDATE found SET (v, s) = (SELECT o.v, 'v' || o.id FROM other o WHERE o.id > found.id ORDER BY o.id LIMIT 1), a[2] = id WHERE id < 40 RETURNING *",
            "UPDATE found SET v = most(id) WHERE id BETWEEN 30 AND 60",
            "UPDATE found f SET s = f::text || o::text FROM other o WHERE o.id = f.id RETURNING f.s, o.v + f.g, (SELECT max(n) FROM same WHERE n < o.v)",
            "DELETE FROM found USING other o LEFT JOIN found w ON w.id = o.id WHERE o.v = found.id AND w.id IS NULL",
            "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n * 2 FROM r WHERE n < 999) DELETE FROM found WHERE id IN (TABLE r)",
            "UPDATE found SET id = -id WHERE EXISTS (SELECT FROM other o WHERE o.v = found.v % 100)",
            "UPDATE found SET v = n % 700 FROM (SELECT generate_series(1, 100500)) many (n) WHERE n = id * 20",
            "UPDATE found SET v = (SELECT o.id FROM other o WHERE o.v = found.id) WHERE id BETWEEN -80 AND 80",
            "UPDATE same SET v = (SELECT count(*) FROM found WHERE found.v = same.n) RETURNING *",
            "UPDATE same SET n = n + 100 FROM other o WHERE o.v = n AND most(n) > 60",
            "DELETE FROM same WHERE EXISTS (SELECT FROM other o WHERE o.id = same.v)",
    )):
        cluster.both(statement, node % NODES, is_ordered=False)
        cluster.same("found")
    for node in range(NODES):
        cluster.both("SELECT * FROM same ORDER BY k, n", node)
    session = cluster.sessions[1]
    ok(session, "CREATE TEMPORARY SEQUENCE counted; UPDATE found SET v = nextval('counted')")
    assert ok(session, "SELECT count(DISTINCT v), max(v) FROM found") == ok(session, "SELECT count(*), count(*) FROM found")


@pytest.mark.slow
def test_no_update_is_lost_where_rows_are_found_here(cluster):
    cluster.everywhere("CREATE TABLE counts (id int PRIMARY KEY, v int) PARTITION BY HASH (id)")
    cluster.everywhere("CREATE FUNCTION one_more(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN $1 + 1; END'")
    cluster.distribute("counts")
    ok(cluster.sessions[0], "INSERT INTO counts SELECT i, 0 FROM generate_series(1, 12) i")

    def count(session):
        for _ in range(15):
            ok(session, "UPDATE counts SET v = one_more(v)")

    with ThreadPoolExecutor(NODES) as pool:
        list(pool.map(count, cluster.sessions))
    assert ok(cluster.sessions[0], "SELECT DISTINCT v FROM counts") == [("45",)]


def test_triggers_write_to_other_nodes(cluster):
    """A trigger runs where the row is, and what it does concerns whole tables."""
    cluster.everywhere("CREATE TABLE parts (id int PRIMARY KEY, owner int, v int) PARTITION BY HASH (id)")
    cluster.everywhere("CREATE TABLE totals (owner int PRIMARY KEY, v bigint) PARTITION BY HASH (owner)")
    cluster.distribute("totals")
    cluster.everywhere("""CREATE FUNCTION count_part() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO totals VALUES (NEW.owner, NEW.v) ON CONFLICT (owner) DO UPDATE SET v = totals.v + excluded.v;
        RETURN NEW;
    END $$""")
    cluster.everywhere("CREATE TRIGGER count_part AFTER INSERT ON parts FOR EACH ROW EXECUTE FUNCTION count_part()")
    cluster.distribute("parts")
    for node in range(NODES):
        # Not in parallel: rows of one statement on several nodes would wait for each other.
        for number in range(8):
            cluster.both(f"INSERT INTO parts VALUES ({node * 100 + number}, {number % 3}, {number})", node)
    cluster.same("parts")
    assert len(cluster.same("totals")) == 3


def test_reference_tables_stay_equal_when_all_nodes_write(cluster):
    """Sessions on all nodes change the same rows at the same time."""
    cluster.everywhere("CREATE TABLE shared (id int PRIMARY KEY, v int)")
    cluster.reference("shared")
    ok(cluster.sessions[0], "INSERT INTO shared SELECT i, 0 FROM generate_series(1, 20) i")

    def work(node):
        random = Random(settings.SEED + node)
        for number in range(settings.size(25, 1000)):
            key = random.randrange(1, 25)
            statement = random.choice([f"UPDATE shared SET v = v * 2 + {node} WHERE id > {key}", f"DELETE FROM shared WHERE id = {key}",
                                       f"INSERT INTO shared VALUES ({key}, {number}) ON CONFLICT (id) DO UPDATE SET v = shared.v + 1"])
            outcome = perform(cluster.sessions[node], statement)
            assert outcome.error is None or outcome.error[0] == "22003", f"{statement}: {outcome}"

    with ThreadPoolExecutor(NODES) as pool:
        list(pool.map(work, range(NODES)))
    tables = [ok(session, "SELECT * FROM shared ORDER BY id") for session in cluster.sessions]
    assert tables[0] and tables[0] == tables[1] == tables[2]


def test_merge(cluster):
    """With values, queries, tables that lie together and others; each action, also for rows that the source lacks."""
    for name in ("goods", "news"):
        cluster.everywhere(f"CREATE TABLE {name} (id int PRIMARY KEY, v int, t text DEFAULT 'new') PARTITION BY HASH (id)")
        cluster.distribute(name)
    cluster.everywhere("CREATE TABLE single (id int PRIMARY KEY, v int)")
    cluster.reference("single")
    cluster.everywhere("CREATE TABLE near (id bigint, v int)")
    cluster.both("INSERT INTO goods SELECT i, i FROM generate_series(1, 100) i")
    cluster.both("INSERT INTO news SELECT i, i * 10 FROM generate_series(90, 120) i", 1)
    for session in (*cluster.sessions, cluster.plain):
        ok(session, "INSERT INTO near SELECT i, -i FROM generate_series(50, 130, 7) i")
    for node, statement in enumerate((
            "MERGE INTO goods USING (VALUES (1, 5), (2, 0), (200, 7), (NULL, 8)) AS s(id, v) ON goods.id = s.id WHEN MATCHED AND s.v = 0 THEN DELETE "
            "WHEN MATCHED THEN UPDATE SET v = goods.v + s.v, t = 'seen' WHEN NOT MATCHED AND s.id > 0 THEN INSERT (id, v) VALUES (s.id, s.v)",
            "MERGE INTO goods g USING news n ON n.id = g.id WHEN MATCHED THEN UPDATE SET v = n.v WHEN NOT MATCHED THEN INSERT VALUES (n.id, n.v, 'from news')",
            "MERGE INTO goods g USING near n ON n.id = g.id AND n.v > -100 WHEN MATCHED THEN DELETE WHEN NOT MATCHED AND n.id > 110 THEN DO NOTHING",
            "MERGE INTO goods g USING near n ON n.id = g.id WHEN NOT MATCHED THEN INSERT (v, id) VALUES (n.v, n.id)",
            "MERGE INTO goods g USING (SELECT v, count(*) AS n FROM news GROUP BY v) n ON n.v = g.v WHEN MATCHED THEN UPDATE SET t = 'times ' || n.n",
            "MERGE INTO goods g USING generate_series(95, 99) n ON n = g.id WHEN MATCHED THEN UPDATE SET v = 1 "
            "WHEN NOT MATCHED BY SOURCE AND g.id > 105 THEN DELETE",
            "MERGE INTO goods g USING (SELECT 1000 AS id WHERE false) n ON n.id = g.id "
            "WHEN NOT MATCHED BY SOURCE AND g.id % 10 = 0 THEN UPDATE SET t = 'lonely'",
            "WITH w AS (SELECT id, v FROM news WHERE id = 93) MERGE INTO goods g USING w ON w.id = g.id WHEN MATCHED THEN UPDATE SET t = 'with' "
            "RETURNING merge_action(), g.id, w.v",
            "MERGE INTO single s USING news n ON n.id = s.id WHEN NOT MATCHED THEN INSERT VALUES (n.id, n.v)",
            "MERGE INTO single s USING (VALUES (90), (300)) n(id) ON n.id = s.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (n.id, 1)",
            "MERGE INTO goods g USING (VALUES (7), (7)) n(id) ON n.id = g.id WHEN MATCHED THEN UPDATE SET v = 1")):
        cluster.both(statement, node % NODES)
    cluster.same("goods")
    for statement in ("MERGE INTO goods g USING near n ON n.v = g.v WHEN NOT MATCHED THEN INSERT VALUES (n.id + 2000)",
                      "MERGE INTO goods g USING near n ON n.id = g.id WHEN NOT MATCHED THEN INSERT VALUES (n.id + 1000)"):
        assert cluster.both(statement).status.startswith("MERGE")
    cluster.same("goods")
    assert perform(cluster.sessions[0], "MERGE INTO goods g USING near n ON n.id = g.id WHEN MATCHED THEN UPDATE SET id = g.id + 1").error[0] == "0A000"


def test_writing_within_with(cluster):
    """Rows are moved, archived and counted by one statement; no part sees the changes of another."""
    for name in ("queue", "done", "log"):
        cluster.everywhere(f"CREATE TABLE {name} (id int PRIMARY KEY, v int) PARTITION BY HASH (id)")
        cluster.distribute(name)
    cluster.everywhere("CREATE TABLE notes (id int, v int)")
    cluster.both("INSERT INTO queue SELECT i, i % 7 FROM generate_series(1, 200) i")
    for node, statement in enumerate((
            "WITH d AS (DELETE FROM queue WHERE id <= 20 RETURNING *) INSERT INTO done SELECT * FROM d",
            "WITH d AS (DELETE FROM queue WHERE id <= 40 RETURNING *) SELECT count(*), sum(v) FROM d",
            "WITH u AS (UPDATE queue SET v = v + 1 WHERE id % 5 = 0 RETURNING id, v), i AS (INSERT INTO log SELECT id, v FROM u) SELECT max(v) FROM u",
            "WITH first AS (SELECT id FROM queue WHERE v > 2 ORDER BY id LIMIT 5), d AS (DELETE FROM queue WHERE id IN (SELECT id FROM first) RETURNING id, v) "
            "INSERT INTO done SELECT id, -v FROM d",
            "WITH i AS (INSERT INTO done SELECT i, 0 FROM generate_series(300, 310) i) SELECT 1",
            "WITH u AS (UPDATE queue SET v = 100 WHERE id IN (50, 500) RETURNING id) INSERT INTO queue SELECT i, 5 FROM (VALUES (50), (500)) s(i) "
            "WHERE NOT EXISTS (SELECT FROM u WHERE id = i)",
            "WITH d AS (DELETE FROM done WHERE id > 305 RETURNING id) UPDATE queue SET v = -1 FROM d WHERE queue.id = d.id - 200",
            "WITH d AS (DELETE FROM done WHERE id > 303 RETURNING id), n AS (SELECT count(*) AS n FROM d) DELETE FROM queue USING n WHERE id = 100 + n.n",
            "WITH d AS (DELETE FROM queue WHERE id = 150 RETURNING *) INSERT INTO notes SELECT * FROM d",
            "WITH d AS (DELETE FROM queue WHERE id = 151 RETURNING id) MERGE INTO done USING d ON d.id = done.id WHEN NOT MATCHED THEN INSERT VALUES (d.id, 0)",
            "WITH i AS (INSERT INTO log VALUES (1000, 1), (1001, 1 / 0)) DELETE FROM queue")):
        cluster.both(statement, node % NODES)
    ok(cluster.plain, "PREPARE p (int) AS WITH d AS (DELETE FROM queue WHERE id = $1 RETURNING *) INSERT INTO done SELECT * FROM d RETURNING id")
    ok(cluster.sessions[1], "PREPARE p (int) AS WITH d AS (DELETE FROM queue WHERE id = $1 RETURNING *) INSERT INTO done SELECT * FROM d RETURNING id")
    for number in range(160, 168):
        cluster.both(f"EXECUTE p ({number})", 1)
    for name in ("queue", "done", "log"):
        cluster.same(name)
    for statement in ("WITH d AS (DELETE FROM queue RETURNING id) SELECT count(*) FROM queue",
                      "WITH d AS (DELETE FROM queue WHERE id = 1) UPDATE queue SET v = 0",
                      "WITH i AS (INSERT INTO done VALUES (5000, 1)), d AS (DELETE FROM done WHERE id = 5000) SELECT 1"):
        assert not cluster.both(statement).error
    for name in ("queue", "done"):
        cluster.same(name)


@pytest.mark.slow
def test_triggers_for_statements(cluster):
    """They run once, where the statement came in, and not for a part of it."""
    cluster.everywhere("CREATE TABLE watched (id int PRIMARY KEY, v int) PARTITION BY HASH (id)")
    cluster.everywhere("CREATE TABLE seen (n int GENERATED ALWAYS AS IDENTITY, what text)")
    cluster.everywhere("""CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO seen (what) VALUES (concat_ws(' ', TG_WHEN, TG_OP, (SELECT count(*) FROM watched))); RETURN NULL; END $$""")
    cluster.everywhere("CREATE TRIGGER early BEFORE INSERT OR UPDATE OR DELETE ON watched FOR EACH STATEMENT EXECUTE FUNCTION note()")
    cluster.everywhere("CREATE TRIGGER late AFTER INSERT OR UPDATE OF v OR DELETE ON watched FOR EACH STATEMENT EXECUTE FUNCTION note()")
    cluster.distribute("watched")
    for node in range(NODES):
        for statement in (f"INSERT INTO watched SELECT i, 0 FROM generate_series({node * 100}, {node * 100 + 20}) i",
                          "UPDATE watched SET v = 1", "DELETE FROM watched",
                          "INSERT INTO watched VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET v = 2", "UPDATE watched SET id = id WHERE false",
                          "WITH d AS (DELETE FROM watched) SELECT 1"):
            cluster.both(statement, node)
        with cluster.sessions[node].cursor() as cursor:
            cursor.copy_expert("COPY watched FROM STDIN", io.StringIO("5\t1\n6\t1\n"))
        with cluster.plain.cursor() as cursor:
            cursor.copy_expert("COPY watched FROM STDIN", io.StringIO("5\t1\n6\t1\n"))
        found = ok(cluster.sessions[node], "SELECT what FROM seen ORDER BY n")
        assert found == ok(cluster.plain, "SELECT what FROM seen ORDER BY n") and len(found) > 10
        cluster.everywhere("TRUNCATE seen")
        cluster.both("DELETE FROM watched", node)
        cluster.everywhere("TRUNCATE seen")


def test_rows_change_their_node(cluster):
    """An UPDATE of the distribution column moves rows; the rest of them is what it would be."""
    cluster.everywhere("""CREATE TABLE moved (gone int, id int PRIMARY KEY, v int, t text DEFAULT 'x', twice int GENERATED ALWAYS AS (id * 2) STORED,
        n bigint GENERATED ALWAYS AS IDENTITY) PARTITION BY HASH (id)""")
    cluster.everywhere("ALTER TABLE moved DROP COLUMN gone")
    cluster.distribute("moved")
    cluster.both("INSERT INTO moved (id, v, t) SELECT i, i % 5, 'it''s ' || i FROM generate_series(1, 100) i")
    for node in range(NODES):
        base = 1000 * (node + 1)
        cluster.both(f"UPDATE moved SET id = id + {base} WHERE id % 10 = {node}", node)
        cluster.both(f"UPDATE moved SET id = {base + 500}, v = v + 1 WHERE id = {base + node + 10} RETURNING id, v, twice, t", node)
        cluster.both(f"UPDATE moved m SET id = s.id, t = NULL FROM (VALUES ({50 + node + 3}, {base + 700})) s(old, id) WHERE m.id = s.old", node)
        cluster.both("UPDATE moved SET id = 4 WHERE id = 5", node)
        cluster.both("UPDATE moved SET id = NULL WHERE id = 5", node)
    assert len(cluster.same("moved", "id, v, t, twice")) == 100
    cluster.everywhere("CREATE VIEW some_moved AS SELECT id AS key, v FROM moved WHERE v > 2")
    for node in range(NODES):
        cluster.both(f"UPDATE some_moved SET v = v + 1 WHERE key % 3 = {node}", node)
        cluster.both(f"DELETE FROM some_moved WHERE key < {node * 20} RETURNING v - v", node)
    cluster.same("moved", "id, v, t, twice")


def test_copy_with_a_condition(cluster):
    """Rows that do not meet it are left out."""
    cluster.everywhere("CREATE TABLE picked (id int, v text, twice int GENERATED ALWAYS AS (id * 2) STORED) PARTITION BY HASH (id)")
    cluster.distribute("picked")
    for session in (cluster.sessions[1], cluster.plain):
        with session.cursor() as cursor:
            cursor.copy_expert("COPY picked (id, v) FROM STDIN WHERE id % 3 = 1 AND v <> 'row 4'", io.StringIO("".join(f"{i}\trow {i}\n" for i in range(100))))
            assert cursor.rowcount == 32
    assert len(cluster.same("picked")) == 32


def test_explain_shows_what_nodes_are_asked(cluster):
    """And executes nothing."""
    cluster.everywhere("CREATE TABLE planned (id int, v int) PARTITION BY HASH (id)")
    cluster.distribute("planned")
    plan = "\n".join(line for line, in ok(cluster.sessions[0], "EXPLAIN (COSTS OFF) UPDATE planned SET v = 1 WHERE id = 3"))
    assert "ClusterWrite" in plan and "UPDATE writes.planned" in plan
    assert "Function Scan" in "\n".join(line for line, in ok(cluster.sessions[0], "EXPLAIN INSERT INTO planned SELECT i, i FROM generate_series(1, 3) i"))
    assert cluster.same("planned") == []


def test_tables_made_on_a_real_cluster(running_cluster):
    """Tables that create_distributed_table and create_reference_table make are written to from all nodes."""
    sessions = [running_cluster.connect(node) for node in range(1, NODES + 1)]
    ok(sessions[0], "CREATE TABLE sold (id int, customer_id int)")
    ok(sessions[0], "SELECT orochi.create_distributed_table('sold', 'customer_id', 8)")
    ok(sessions[1], "CREATE TABLE towns (id int PRIMARY KEY, name text)")
    ok(sessions[1], "SELECT orochi.create_reference_table('towns')")
    try:
        assert perform(sessions[0], "INSERT INTO sold SELECT 1, i FROM generate_series(1, 1000) i").status == "INSERT 0 1000"
        for session in sessions:
            assert ok(session, "SELECT count(*), avg(customer_id)::numeric(6, 1) FROM sold") == [("1000", "500.5")]
        assert perform(sessions[2], "INSERT INTO towns SELECT i, 'town ' || i FROM generate_series(1, 20) i").status == "INSERT 0 20"
        statement = "UPDATE sold SET id = towns.id FROM towns WHERE towns.id = customer_id % 100"
        assert perform(sessions[1], statement).status == "UPDATE 200"
        assert perform(sessions[2], "DELETE FROM sold WHERE customer_id > 500").status == "DELETE 500"
        for session in sessions:
            assert ok(session, "SELECT count(*), sum(id) FROM sold") == [("500", str(5 * 210 + 400))]
    finally:
        ok(sessions[0], "DROP TABLE sold, towns")
        for session in sessions:
            session.close()
