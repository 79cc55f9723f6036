"""All parts of a statement have one snapshot and command ID, as on one server."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from harness import process, settings
from harness.server import Server
from harness.session import ok, perform

#: A file and its message are always written in one transaction, with the same version and opposite amounts.
TABLES = """
    CREATE TABLE files (id int PRIMARY KEY, version int DEFAULT 0, amount int DEFAULT 1, hits int DEFAULT 0) USING {method};
    CREATE TABLE messages (id int PRIMARY KEY, file int, version int DEFAULT 0) USING {method};
    CREATE TABLE entries (id int, amount int, batch int) USING {method};
    CREATE FUNCTION used() RETURNS int[] STABLE LANGUAGE sql AS 'SELECT array_agg(file) FROM messages';
    CREATE FUNCTION file_count() RETURNS bigint STABLE LANGUAGE plpgsql AS $$DECLARE n bigint;
        BEGIN EXECUTE 'SELECT count(*) FROM fil' || 'es' INTO n; RETURN n; END$$;
    CREATE FUNCTION version_of(int) RETURNS int STABLE LANGUAGE plpgsql AS $$BEGIN RETURN (SELECT version FROM files WHERE id = $1); END$$;
    CREATE FUNCTION same(int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
    CREATE FUNCTION opaque(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
    CREATE FUNCTION add_file(int) RETURNS int LANGUAGE sql AS 'INSERT INTO files (id) VALUES ($1) RETURNING id';
    CREATE FUNCTION add_one() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM add_file(77); RETURN NULL; END';
    CREATE FUNCTION count_unused() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        WITH gone AS (DELETE FROM files WHERE id NOT IN (SELECT file FROM messages) RETURNING 1) SELECT count(*) INTO NEW.unused FROM gone; RETURN NEW; END$$;
    CREATE TABLE cleanups (id int, unused int); CREATE TRIGGER clean BEFORE INSERT ON cleanups FOR EACH ROW EXECUTE FUNCTION count_unused()"""
SHARDED, SINGLE, REFERENCE = "create_distributed_table('{}', 'id', 3)", "create_distributed_table('{}', NULL)", "create_reference_table('{}')"
#: The access method, and the kinds of `files` and of the other tables.
LAYOUTS = {
    "sharded": ("heap", SHARDED, SHARDED),
    "columnar": ("columnar", SHARDED, SHARDED),
    "single": ("heap", SINGLE, SINGLE),
    "reference": ("heap", REFERENCE, SHARDED),
    "reference_source": ("heap", SHARDED, REFERENCE),
    "mixed": ("heap", SINGLE, SHARDED),
}
#: The coordinator. It has no single-shard table.
NODE = 2


@contextmanager
def schema(cluster, name, layout=None):
    """Yields a function that opens sessions."""
    opened = []

    def connect():
        opened.append(cluster.connect(NODE, options={"search_path": name}))
        return opened[-1]

    method, files, others = layout or ("heap", None, None)
    with closing(cluster.connect(1 if layout else NODE, options={"search_path": name})) as owner:
        ok(owner, f"CREATE SCHEMA {name}; {TABLES.format(method=method)}")
        try:
            for table, kind in (("files", files), ("messages", others), ("entries", files), ("cleanups", SHARDED)) if layout else ():
                ok(owner, f"SELECT orochi.{kind.format(table)}")
            yield connect
        finally:
            for session in opened:
                session.close()
            ok(owner, f"DROP TABLE files, messages, entries, cleanups CASCADE; DROP SCHEMA {name} CASCADE")


@pytest.fixture(scope="module")
def plain(running_cluster):
    with schema(running_cluster, "plain_snapshots") as connect:
        yield [connect(), connect()]


@pytest.fixture(scope="module", params=LAYOUTS)
def distributed(running_cluster, request):
    with schema(running_cluster, "distributed_snapshots", LAYOUTS[request.param]) as connect:
        yield [connect() for _ in range(3)]


def fill(session, rows):
    ok(session, f"""DELETE FROM files; DELETE FROM messages; DELETE FROM entries;
        INSERT INTO files SELECT generate_series(1, {rows}); INSERT INTO messages SELECT -id, id FROM files""")


PAUSE = "(SELECT pg_sleep(0.03)) IS NOT NULL"
#: Each must affect or return no row.
STRATEGIES = {
    "pushed down": "WITH marked AS (UPDATE entries SET batch = 1 RETURNING amount) SELECT FROM marked HAVING sum(amount) <> 0",
    "folded subquery": f"DELETE FROM files WHERE id NOT IN (SELECT file FROM messages) AND {PAUSE}",
    "broadcast": "UPDATE files f SET hits = 1 FROM (SELECT max(file) FROM messages) m WHERE f.id > m.max",
    "repartitioned": "UPDATE files f SET hits = 1 FROM messages m WHERE m.file = f.id AND m.version <> f.version",
    "coordinator": "DELETE FROM files f WHERE NOT EXISTS (SELECT FROM messages m WHERE m.file = f.id AND m.version = f.version)",
    "row by row": "DELETE FROM files f WHERE id < 4 AND opaque(version) <> (SELECT version FROM messages WHERE file = f.id)",
    "materialized CTE": f"WITH m AS MATERIALIZED (SELECT file FROM messages) DELETE FROM files WHERE id NOT IN (TABLE m) AND {PAUSE}",
    "writable CTEs": """WITH a AS (DELETE FROM entries WHERE amount > 0 RETURNING amount), b AS (DELETE FROM entries WHERE amount < 0 RETURNING amount)
        SELECT FROM (TABLE a UNION ALL TABLE b) gone HAVING sum(amount) <> 0""",
    "CTE and query": "WITH a AS (DELETE FROM entries WHERE amount > 0 RETURNING id) SELECT FROM a HAVING max(id) <> (SELECT max(file) FROM messages)",
    "merge": """MERGE INTO files f USING messages m ON f.id = m.file
        WHEN MATCHED AND f.version <> m.version THEN DELETE WHEN NOT MATCHED THEN INSERT (id) VALUES (m.file)""",
    "merge on the coordinator": """MERGE INTO files f USING messages m ON f.id + 0 = m.file
        WHEN MATCHED AND f.version <> m.version THEN DELETE WHEN NOT MATCHED THEN INSERT (id) VALUES (m.id)""",
    "insert": "INSERT INTO entries SELECT id FROM files EXCEPT SELECT file FROM messages",
    "stable function": f"DELETE FROM files WHERE id <> ALL ((SELECT used())::int[]) AND {PAUSE}",
    "only functions": "SELECT WHERE cardinality(used()) <> file_count()",
    "trigger": "WITH c AS (INSERT INTO cleanups SELECT generate_series(1, 3) RETURNING unused) SELECT FROM c WHERE unused > 0",
}


@contextmanager
def repeating(*writers):
    """Each session runs its statement with ascending numbers. Yields how often each has done so."""
    stop, counts = threading.Event(), [0] * len(writers)

    def repeat(index, session, statement):
        while not stop.wait(0.005):
            ok(session, statement.format(n=10_000 + counts[index]))
            counts[index] += 1

    with ThreadPoolExecutor(len(writers)) as pool:
        running = [pool.submit(repeat, index, *writer) for index, writer in enumerate(writers)]
        try:
            yield counts
        finally:
            stop.set()
        for writer in running:
            writer.result()


@pytest.mark.slow(unless="sharded|single")
def test_write_strategies_during_inserts_and_updates(cluster, distributed):
    session, inserter, updater = distributed
    # More rows than a fragment takes as VALUES.
    fill(session, 1100)
    ok(session, "ANALYZE files, messages")
    insert = "INSERT INTO files VALUES ({n}); INSERT INTO messages VALUES (-{n}, {n}); INSERT INTO entries VALUES ({n}, {n}), (-{n}, -{n})"
    update = "UPDATE files SET version = {n} WHERE id = 1 + {n} % 3; UPDATE messages SET version = {n} WHERE id = -1 - {n} % 3"
    wrong = {}
    with repeating((inserter, insert), (updater, update)) as counts:
        for _, (name, statement) in itertools.product(range(settings.size(3, 60)), STRATEGIES.items()):
            outcome = perform(session, f"BEGIN; {statement}")
            ok(session, "ROLLBACK")
            if not outcome.status.endswith(" 0"):
                wrong[name] = outcome.error or outcome.status
    assert not wrong
    assert all(counts)


@pytest.mark.slow(unless="sharded")
def test_no_update_is_lost_and_every_claim_succeeds(cluster, distributed):
    session, first, second = distributed
    fill(session, 40)
    increment = "UPDATE files SET hits = same(hits) + 1 WHERE id < 7"
    claim = "UPDATE files SET amount = 0 WHERE (id, 1) IN (SELECT id, 1 FROM files WHERE amount > 0 AND id > 7 ORDER BY id DESC LIMIT 1 FOR UPDATE SKIP LOCKED)"
    with repeating((first, increment), (second, "INSERT INTO files VALUES ({n})")) as counts:
        for _ in range(15):
            assert [perform(session, statement).status for statement in (increment, claim)] == ["UPDATE 6", "UPDATE 1"]
    assert ok(session, "SELECT DISTINCT hits FROM files WHERE id < 7") == [(str(15 + counts[0]),)]


def result(session, statement):
    """Its outcome and the table afterwards, in a transaction that is rolled back."""
    try:
        outcome = perform(session, statement, messages=False)
        return outcome.error or (outcome.status, sorted(outcome.rows or [], key=str), ok(session, "TABLE files ORDER BY id"))
    finally:
        ok(session, "ROLLBACK")


OWN_WRITES = [
    "SELECT add_file(20) UNION ALL SELECT id FROM files",
    *(f"SELECT add_file({key}) UNION ALL SELECT id FROM files WHERE id = {key}" for key in (20, 21, 22, 23)),
    "SELECT add_file(i), version_of(i), file_count() FROM generate_series(20, 25) i",
    "WITH u AS (UPDATE files SET version = 7 WHERE id = 1 RETURNING id) SELECT version_of(id) FROM u",
    "WITH i AS (INSERT INTO files SELECT generate_series(20, 25) RETURNING id) SELECT version_of(id), file_count() FROM i",
    "UPDATE files SET version = 7 RETURNING id, version_of(id % 12 + 1)",
    "UPDATE files SET version = (SELECT add_file(20))",
    "UPDATE files SET version = add_file(id + 20) WHERE id < 30",
    "WITH a AS (SELECT add_file(20)) DELETE FROM files USING a",
    "WITH a AS (UPDATE files SET hits = same(id) RETURNING id) UPDATE files SET version = 1 WHERE id IN (TABLE a)",
    "WITH a AS (UPDATE files SET hits = 1 RETURNING id) UPDATE files SET version = same(id) WHERE id IN (TABLE a)",
    "INSERT INTO files SELECT generate_series(1, 6) ON CONFLICT (id) DO UPDATE SET version = version_of(excluded.id % 6 + 1) + 1",
    "DECLARE c CURSOR FOR SELECT version_of(i) FROM generate_series(1, 6) i; UPDATE files SET version = 7; FETCH ALL c",
    "CREATE TRIGGER t BEFORE UPDATE ON files EXECUTE FUNCTION add_one(); UPDATE files SET version = 7 WHERE id = 77",
    "SET LOCAL orochi.consistent_reads = off; SELECT add_file(i), version_of(i) FROM generate_series(20, 25) i",
    "PREPARE p (int) AS SELECT add_file($1) UNION ALL SELECT id FROM files; EXECUTE p (20)",
]


@pytest.mark.slow(unless="(sharded|single)-READ")
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_statement_does_not_see_its_own_writes(cluster, plain, distributed, isolation):
    for sessions in (plain, distributed):
        fill(sessions[0], 12)
    for statement in OWN_WRITES:
        expected, found = (result(sessions[0], f"BEGIN ISOLATION LEVEL {isolation}; DEALLOCATE ALL; {statement}") for sessions in (plain, distributed))
        assert found == expected, statement


@pytest.mark.slow
def test_nested_statements_at_cluster_version_2(installation, copies):
    copies.extend(Server(installation, name=name) for name in "abc")
    for server in copies:
        server.init().start().query("CREATE EXTENSION orochi; UPDATE pg_extension SET extversion = '0.4.0' WHERE extname = 'orochi'")
    with closing(copies[0].connect()) as session:
        for server in copies[1:]:
            ok(session, "SELECT orochi.add_node('127.0.0.1', %s)", (server.port,))
        ok(session, TABLES.format(method="heap"))
        for table in ("files", "messages", "cleanups"):
            ok(session, f"SELECT orochi.{SHARDED.format(table)}")
        fill(session, 12)
        assert ok(session, "SELECT orochi.cluster_version()") == [("2",)]
        assert ok(session, STRATEGIES["trigger"]) == []
        assert ok(session, "UPDATE files SET version = 7 RETURNING version_of(id % 12 + 1)") == [("0",)] * 12


CHANGE = """UPDATE files SET amount = id % 3; UPDATE files SET hits = 5 WHERE id % 2 = 0; DELETE FROM files WHERE id % 5 = 0;
    INSERT INTO files SELECT generate_series(20, 25); UPDATE messages SET version = 9"""
VERSION = "(SELECT version FROM messages WHERE file = f.id)"
RECHECKS = [
    "UPDATE files SET hits = hits + 1 WHERE amount > 0",
    "UPDATE files SET hits = same(hits) + 1 WHERE same(amount) > 0",
    f"UPDATE files f SET hits = hits + {VERSION} WHERE amount > {VERSION} RETURNING id, {VERSION}, version_of(id + 15)",
    f"DELETE FROM files f WHERE opaque(amount) > {VERSION}",
    "UPDATE files f SET hits = hits + m.version + 1 FROM messages m WHERE m.file = f.id AND amount > 0",
    "UPDATE files SET hits = same(hits) + 1 WHERE (id, 1) IN (SELECT id, 1 FROM files WHERE amount > 0 ORDER BY id LIMIT 4 FOR UPDATE)",
    """MERGE INTO files f USING messages m ON f.id + 0 = m.file WHEN MATCHED AND amount = 0 THEN DELETE
        WHEN MATCHED THEN UPDATE SET hits = hits + m.version + 1 WHEN NOT MATCHED THEN INSERT (id) VALUES (m.id)""",
]


def race(cluster, writer, session, statement):
    fill(writer, 12)
    ok(writer, f"BEGIN; {CHANGE}")
    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(result, session, f"BEGIN; {statement}")
        try:
            waiting = "SELECT FROM pg_locks WHERE NOT granted"
            process.wait_until(lambda: outcome.done() or any(cluster.query(waiting, node=node) for node in (1, 2, 3)), 60, "it waits")
        finally:
            ok(writer, "COMMIT")
        return outcome.result()


@pytest.mark.slow(unless="sharded")
def test_write_that_waits_rechecks_only_its_target_rows(request, cluster, plain, distributed):
    for statement in RECHECKS:
        found = race(cluster, *distributed[:2], statement)
        if statement.startswith("MERGE") and found[0] == "40001" and request.node.callspec.params["distributed"] == "reference":
            pytest.xfail("the recheck of a local row cannot find its source row among those of other nodes")
        assert found == race(cluster, *plain, statement), statement


@pytest.mark.slow
def test_merge_that_waits_is_right_or_fails(cluster, plain, distributed):
    """With each join method."""
    methods = ("hashjoin", "mergejoin", "nestloop")
    for method in methods:
        statement = "".join(f"SET LOCAL enable_{other} = off; " for other in methods if other != method) + RECHECKS[-1]
        found = race(cluster, *distributed[:2], statement)
        assert found[0] == "40001" or found == race(cluster, *plain, statement), method


COUNTER = "current_setting('app.n')::int"
STEP = f"set_config('app.n', ({COUNTER} + {{}})::text, true)::int".format
COUNTING_TRIGGER = f"""CREATE FUNCTION step() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM {STEP(1)}; RETURN NEW; END$$;
    CREATE TRIGGER t BEFORE INSERT OR UPDATE ON files FOR EACH ROW EXECUTE FUNCTION step();"""
WRAPPER = f"CREATE FUNCTION counter() RETURNS int STABLE LANGUAGE plpgsql AS $$BEGIN RETURN {COUNTER}; END$$;"
SETTINGS = [
    f"""WITH w AS (INSERT INTO files SELECT i, 7 FROM generate_series(9, 16) i WHERE {STEP(1)} <> 0
        ON CONFLICT (id) DO UPDATE SET version = excluded.version WHERE {STEP(-1)} <> -1 RETURNING version) SELECT sum(version), {COUNTER} FROM w""",
    f"INSERT INTO files SELECT generate_series(1, 6) ON CONFLICT (id) DO UPDATE SET version = {COUNTER} WHERE {STEP(1)} > 0 RETURNING id, version",
    f"INSERT INTO files SELECT i, {STEP(1)} FROM generate_series(20, 25) i RETURNING id, {COUNTER}",
    f"UPDATE files SET version = {STEP(1)} RETURNING version, {COUNTER}",
    f"DELETE FROM files WHERE {STEP(1)} < 5 RETURNING {COUNTER}",
    f"SELECT {STEP(1)} FROM files WHERE version + 4 > {COUNTER}",
    f"{COUNTING_TRIGGER} UPDATE files SET version = {COUNTER} RETURNING version, {COUNTER}",
    f"{COUNTING_TRIGGER} UPDATE files SET version = 1 WHERE id = 1 RETURNING {COUNTER}",
    f"{COUNTING_TRIGGER} {WRAPPER} INSERT INTO files SELECT i, counter() FROM generate_series(20, 25) i RETURNING id, version, counter()",
    f"{COUNTING_TRIGGER} MERGE INTO files USING messages m ON file = files.id WHEN MATCHED THEN UPDATE SET version = {COUNTER}; SELECT version FROM files",
    "UPDATE files SET version = length(set_config('lock_timeout', '77s', true)) RETURNING current_setting('lock_timeout')",
]


@pytest.mark.slow(unless="sharded|single")
def test_statement_reads_the_settings_that_it_changes(cluster, plain, distributed):
    for sessions in (plain, distributed):
        fill(sessions[0], 12)
    for statement in SETTINGS:
        # The rows of the table are numbered in any order.
        expected, found = (result(sessions[0], f"BEGIN; SET LOCAL app.n = 0; {statement}")[:2] for sessions in (plain, distributed))
        assert expected[1] and found == expected, statement
