"""Vector indexes under concurrent inserts, deletes and VACUUM, through repeated kill -9, on a primary and its standby."""

import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest

from harness import process, settings
from harness.session import ok, perform, vacuum
from harness.vector_search import FORCE_INDEX, GRAPH_ONLY, assert_all_reachable, mean_recall, vector

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.once]
ROUNDS = settings.size(3, 50)
ROWS = settings.size(600, 6000)
WRITERS = 3
DIMENSIONS = 128
SEARCH = f"{FORCE_INDEX}; SET ivfflat.probes = 5"


def embedding(seed):
    """A vector in one of 30 clusters. A third of them are so tight that hnsw stores exact vectors."""
    spread = f"CASE WHEN ({seed}) % 3 = 0 THEN 0.001 ELSE 0.7 END"
    return f"({vector(f'-1 - ({seed}) % 30', DIMENSIONS)} + {vector(seed, DIMENSIONS)} * array_fill({spread}, '{{{DIMENSIONS}}}')::vector)"


def write(session, rng, writer):
    """Replaces some of a writer's own rows. Many of the new vectors equal live or just deleted ones."""
    ids = rng.sample(range(writer, ROWS, WRITERS), 5)
    seed = rng.choice(["id", f"id + {rng.randrange(10**5)}", f"id + {rng.randrange(10**5)}", "id % 50"])
    execute(session, f"""BEGIN; DELETE FROM items WHERE id = ANY (ARRAY{ids});
        INSERT INTO items SELECT id, {embedding(seed)} FROM unnest(ARRAY{ids}) id; {rng.choice(['COMMIT'] * 5 + ['ROLLBACK'])}""")


def execute(session, sql):
    outcome = perform(session, sql)
    # A backend may notice that the postmaster has died before it is killed itself.
    if outcome.error and outcome.error[0].startswith("57P"):
        raise psycopg2.OperationalError
    assert outcome.error is None, f"{sql}: {outcome}"
    return outcome.rows


def read(session):
    rows = execute(session, f"{SEARCH}; SELECT id FROM items ORDER BY v <-> '{[0] * DIMENSIONS}'")
    assert sorted(int(row) for row, in rows) == list(range(ROWS))


def run_until_killed(server, standby, rng):
    progress = Counter()

    def repeat(name, session, action, *arguments):
        try:
            while not progress["killed"]:
                action(session, *arguments)
                progress[name] += 1
        except psycopg2.Error:
            assert progress["killing"], f"{name} lost its connection"
        finally:
            session.close()

    with ThreadPoolExecutor(WRITERS + 3) as pool:
        tasks = [pool.submit(repeat, "write", server.connect("v"), write, random.Random(rng.random()), writer) for writer in range(WRITERS)]
        tasks += [pool.submit(repeat, "vacuum", server.connect("v"), execute, "VACUUM (INDEX_CLEANUP on, TRUNCATE off) items"),
                  pool.submit(repeat, "read", server.connect("v"), read), pool.submit(repeat, "standby", standby.connect("v"), read)]
        goal = Counter(write=rng.randrange(ROWS // 30, ROWS // 10), vacuum=2, read=1, standby=1)
        try:
            process.wait_until(lambda: all(progress[name] >= goal[name] for name in goal) or any(task.done() for task in tasks), 300, "the workload advances")
        finally:
            progress["killing"] = 1
            server.crash()
            progress["killed"] = 1
    for task in tasks:
        task.result()


def check(server):
    session = server.connect("v")
    ok(session, f"{SEARCH}; {GRAPH_ONLY}")
    assert_all_reachable(session, DIMENSIONS)
    assert mean_recall(session, queries=settings.size(20, 100)) >= 0.9
    session.close()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind, options", [("hnsw", "m = 12, ef_construction = 40"), ("ivfflat", "lists = 10")], ids=["hnsw", "ivfflat"])
def test_kill_during_writes_and_vacuum(make_server, copies, kind, options):
    server = make_server(config={"autovacuum": "off", "wal_keep_size": "1GB"}, name="vectors")
    server.create_database("v")
    server.query(f"""CREATE TABLE items (id int PRIMARY KEY, v vector({DIMENSIONS}));
        INSERT INTO items SELECT id, {embedding('id')} FROM generate_series(0, {ROWS - 1}) id;
        CREATE INDEX ON items USING {kind} (v vector_l2_ops) WITH ({options})""", database="v")
    standby = server.replica(config={"max_standby_streaming_delay": "-1", "max_standby_archive_delay": "-1", "wal_retrieve_retry_interval": "100ms"})
    copies.append(standby)
    rng = random.Random(settings.SEED)
    for _ in range(ROUNDS):
        run_until_killed(server, standby, rng)
        server.start()
        check(server)
        server.wait_for_replay(standby)
        check(standby)
    session = server.connect("v")
    # Replay now compares each page with the primary's.
    ok(session, "SET wal_consistency_checking = generic")
    write(session, rng, 0)
    vacuum(session, "items")
    session.close()
    server.wait_for_replay(standby)
    check(standby)
