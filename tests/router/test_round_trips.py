"""A lone statement for another node commits in its own round trip, and an error still means that nothing was committed."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import process
from harness.session import ok, perform, perform_within

SCHEMA = """
    CREATE TABLE tallies (k int, n int, UNIQUE (k, n) DEFERRABLE INITIALLY DEFERRED);
    SELECT orochi.create_distributed_table('tallies', 'k', 6, 'tags');
    CREATE FUNCTION tally(k int, other int DEFAULT NULL) RETURNS int LANGUAGE plpgsql AS $$BEGIN
        INSERT INTO tallies VALUES (k, 1), (coalesce(other, k), 2); RETURN 0; END$$;
    CREATE PROCEDURE reset_tally(k int) LANGUAGE sql AS 'DELETE FROM tallies WHERE k = $1';
    CREATE PROCEDURE announce(k int) LANGUAGE plpgsql AS 'BEGIN PERFORM tally(k), pg_advisory_xact_lock(k); NOTIFY tallies; END';
    SELECT orochi.create_distributed_function(f, 'k', 'tallies') FROM unnest('{tally, reset_tally, announce}'::regproc[]) f"""


@pytest.fixture(scope="module", autouse=True)
def tallies(running_cluster, tenants):
    running_cluster.query(f"SET search_path = routed; {SCHEMA}")


@pytest.fixture
def key(routed, tenants):
    ok(routed, "DELETE FROM tallies; SET log_statement = 'all'")
    # Waits for the end of that transaction on the owner.
    ok(routed, f"SELECT FROM tallies WHERE k = {tenants[2][0]}")
    return tenants[2][0]


def round_trips(cluster, run):
    """Each is a simple query, or a pipeline that ends with a prepared statement or an empty SELECT."""
    owner = cluster.servers[1]
    start = len(owner.log_text())
    run()
    return len(re.findall(r"LOG: +(?:\w{5}: )?(?:statement:|execute orochi_|execute <unnamed>: SELECT)", owner.log_text()[start:]))


def count(cluster):
    return int(cluster.query("SELECT count(*) FROM routed.tallies", node=3)[0][0])


def test_one_round_trip(cluster, routed, key):
    for sql, rows in [
        ("INSERT INTO tallies VALUES ({0}, 7) RETURNING n", 1),
        ("INSERT INTO tallies VALUES ({0}, 8), ({0}, 9)", 3),
        ("UPDATE tallies SET n = n + 10 WHERE k = {0}", 3),
        ("SELECT n FROM tallies WHERE k = {0} FOR UPDATE", 3),
        ("WITH d AS (DELETE FROM tallies WHERE k = {0} RETURNING n) INSERT INTO tallies SELECT {0}, max(n) FROM d", 1),
        ("SELECT tally({0})", 3),
        ("CALL reset_tally({0})", 0),
        ("SELECT * FROM tally({0})", 2),
    ]:
        assert (round_trips(cluster, lambda sql=sql: ok(routed, sql.format(key))), count(cluster)) == (1, rows), sql
    ok(routed, f"SET ROLE router_user; SET app.tenant = {key}")
    assert round_trips(cluster, lambda: ok(routed, "SELECT n FROM notes WHERE id = 1")) == 1


def test_extended_protocol_commits_at_sync(cluster, key):
    server = cluster.servers[0]

    def run(script):
        file = server.root / "script.sql"
        file.write_text(f"SET log_statement = 'all';\nSELECT FROM routed.tallies WHERE k = {key};\n{script}")
        server.run("pgbench", "-n", "-t", 1, "-M", "extended", "-f", file, server.dsn(cluster.database), check=False)

    insert = f"INSERT INTO routed.tallies VALUES ({key}, 1);"
    run(f"\\startpipeline\n{insert}\nSELECT 1 / 0;\n\\endpipeline")
    assert count(cluster) == 0
    assert round_trips(cluster, lambda: run(insert)) == round_trips(cluster, lambda: run("")) + 1
    assert count(cluster) == 1


def test_failures_commit_nothing(cluster, routed, tenants, key):
    ok(routed, f"INSERT INTO tallies VALUES ({tenants[3][0]}, 2)")
    for sql, sqlstate in [
        ("INSERT INTO tallies VALUES ({0}, 1), ({0}, 1)", "23505"),
        ("INSERT INTO tallies VALUES ({0}, 1); SELECT 1 / 0", "22012"),
        ("DO 'BEGIN INSERT INTO tallies VALUES ({0}, 1); RAISE division_by_zero; END'", "22012"),
        ("DO 'BEGIN CALL announce({0}); RAISE division_by_zero; END'", "22012"),
        ("SELECT 1 / tally({0})", "22012"),
        ("SELECT 1 / n FROM tally({0}) n", "22012"),
        ("SELECT tally({0}) FROM generate_series(1, 2)", "23505"),
        ("SELECT tally({0}, {1})", "23505"),
    ]:
        outcome = perform(routed, sql.format(key, tenants[3][0]))
        assert (outcome.error[0], outcome.notices, count(cluster)) == (sqlstate, [], 1), sql
    ok(routed, "SET temp_file_limit = 0; SET work_mem = 64")
    assert perform(routed, f"INSERT INTO tallies SELECT {key}, unnest('{set(range(200))}'::int[]) RETURNING repeat('x', 1000 + n)").error[0] == "53400"
    assert count(cluster) == 1


def test_statements_that_need_the_coordinator(cluster, routed, tenants, key):
    ok(routed, "LISTEN tallies")
    ok(routed, f"CALL announce({key})")
    ok(routed, f"SELECT tally({tenants[3][0]}, {tenants[1][0]})")
    assert (count(cluster), len(routed.notifies)) == (4, 1)


def test_timeouts_agree_with_the_outcome(cluster, routed, key):
    ok(routed, f"INSERT INTO tallies VALUES ({key}, 0)")
    update = f"UPDATE routed.tallies SET n = n + 1 WHERE k = {key}"
    with closing(cluster.servers[1].connect(cluster.database)) as holder:
        ok(holder, f"BEGIN; {update}")
        assert perform_within(routed, 200, update).error[::2] == ("57014", "canceling statement due to statement timeout")
    committed = sum(perform_within(routed, 1 + attempt % 5, update).error is None for attempt in range(60))
    assert ok(routed, "SELECT n FROM tallies") == [(str(committed),)]


def test_lost_participant_has_an_unknown_outcome(cluster, routed, key):
    owner, insert = cluster.servers[1], f"INSERT INTO routed.tallies VALUES ({key}, 1)"
    with ThreadPoolExecutor() as pool, closing(owner.connect(cluster.database)) as holder:
        ok(holder, f"BEGIN; {insert}")
        outcome = pool.submit(perform, routed, insert)
        ended = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'transactionid'"
        process.wait_until(lambda: owner.query(ended), 30, "the participant waits")
        assert outcome.result().error[0] == "08007"
    assert perform(routed, insert).status == "INSERT 0 1"


def test_release_and_scope_requests_need_no_round_trip(cluster, routed, tenants, key):
    insert = f"INSERT INTO tallies VALUES ({key}, NULL)"
    ok(routed, "BEGIN")
    assert round_trips(cluster, lambda: ok(routed, f"SAVEPOINT a; {insert}; RELEASE a;" * 3)) == 3
    ok(routed, f"SAVEPOINT a; {insert}; SAVEPOINT b; {insert}; RELEASE b; ROLLBACK TO a")
    # Two fragments, and the end of their scope.
    assert round_trips(cluster, lambda: ok(routed, f"WITH x AS ({insert}) {insert}, ({tenants[3][0]}, NULL)")) == 3
    ok(routed, "RELEASE a; COMMIT")
    assert count(cluster) == 6


def test_statements_of_a_transaction_keep_the_clients_context(routed, key):
    ok(routed, """BEGIN; CREATE FUNCTION observe() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            NEW.tag := concat(statement_timestamp(), user, current_setting('app.step')); RETURN NEW; END$$;
        CREATE TRIGGER observe BEFORE UPDATE ON tags FOR EACH ROW EXECUTE FUNCTION observe(); GRANT ALL ON tags TO router_user""")
    update = f"UPDATE tags SET tag = '' WHERE tenant = {key} AND note = 1 RETURNING tag = concat(statement_timestamp(), user, current_setting('app.step'))"
    for change in "SET app.step = 1", "SAVEPOINT a", "SET app.step = 2", "SET ROLE router_user", "ROLLBACK TO a":
        ok(routed, change)
        assert [ok(routed, update) for _ in range(3)] == [[("t",)]] * 3, change


def test_clients_find_their_node(cluster, key):
    [(port,)] = cluster.query(f"""SELECT port FROM orochi.shards s JOIN orochi.nodes n ON n.node = s.node
        WHERE table_name = 'routed.tallies'::regclass AND shard = orochi.get_shard_for_value('routed.tallies', {key})""")
    [owner] = [server for server in cluster.servers if server.port == int(port)]
    with closing(owner.connect(cluster.database)) as session:
        ok(session, f"SET search_path = routed; SELECT tally({key})")
        assert ok(session, "SELECT l FROM orochi_internal.links() l WHERE l ^@ (pg_backend_pid() || ' ')") == []


@pytest.mark.slow
def test_count_of_a_write_that_nothing_precedes(routed):
    """Its plan is cached, and a read has begun the transaction and sent the context. All copies must report the same count."""
    ok(routed, """CREATE FUNCTION add_kind() RETURNS int LANGUAGE sql AS
        'SELECT count(*) FROM tags; INSERT INTO kinds VALUES (99) RETURNING id'""")
    for _ in range(3):
        ok(routed, "BEGIN")
        assert ok(routed, "SELECT add_kind()") == [("99",)]
        ok(routed, "ROLLBACK")
