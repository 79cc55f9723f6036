"""Coverage is exact, and cached plans notice when it falls."""

from contextlib import closing

import pytest

from harness import settings
from harness.columnstore_tables import (
    NO_MAINTENANCE,
    await_older_snapshots,
    check,
    cover,
    create_indexed_table,
    plan_nodes,
    session_without_maintenance,
    stripe_shares,
)
from harness.session import ok, perform

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.slow]

#: The function is folded to a constant, and gives a notice each time that the statement is planned.
FUNCTION = "CREATE FUNCTION planned() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'planned'; RETURN 0; END $$"
PREPARE = "PREPARE q AS SELECT sum(n + planned()) FROM t"


@pytest.fixture
def session(server, database):
    with session_without_maintenance(server, database) as session:
        yield session


def create(session, blocks, partitioned=False):
    """A covered table with one row in each block, whose ID is the block's number."""
    if partitioned:
        ok(session, "CREATE TABLE t (id int, n int, pad text) PARTITION BY RANGE (id)")
        ok(session, "CREATE UNLOGGED TABLE t1 PARTITION OF t DEFAULT WITH (fillfactor = 10)")
    else:
        ok(session, "CREATE UNLOGGED TABLE t (id int, n int, pad text) WITH (fillfactor = 10)")
    ok(session, f"INSERT INTO t SELECT g, g % 10, repeat('x', 500) FROM generate_series(0, {blocks - 1}) g")
    await_older_snapshots(session)
    ok(session, "CREATE INDEX ON t USING columnstore (id, n); SET orochi.enable_heap_scan = on")
    cover(session)


def is_planned(session):
    outcome = perform(session, "EXECUTE q")
    assert outcome.error is None, outcome
    return bool(outcome.notices)


def test_every_changed_block_counts(session):
    """The table has two pages of the visibility map and of the directory."""
    blocks = 40100
    create(session, blocks)
    changed = [0, 31, 32, 63, 64, 1023, 1024, 32671, 32672, 32767, 32768, 39935, 39936, *range(blocks - 900, blocks - 200), blocks - 1]
    ok(session, f"DELETE FROM t WHERE id = ANY (ARRAY{changed})")
    count = len(set(changed))
    status = "SELECT blocks, covered_blocks, unvacuumed_blocks FROM orochi.columnstore_status('t')"
    assert ok(session, status) == [(str(blocks), str(blocks - count), str(count))]
    (scan,) = [node for node in plan_nodes(session, "SELECT sum(n) FROM t", "COSTS off") if node.get("Relation Name") == "t"]
    assert scan["Blocks from Stripes"] == f"{100 * (blocks - count) // blocks}%"
    check(session, columns="id, n")


@pytest.mark.parametrize("kind", ["plain", "partitioned", "parallel"])
def test_cached_plan_notices_a_gradual_fall(server, database, session, kind):
    create(session, 400, kind == "partitioned")
    if kind == "parallel":
        ok(session, "SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0; SET parallel_leader_participation = off")
    ok(session, f"{FUNCTION}; {PREPARE}")
    assert [is_planned(session) for _ in range(2)] == [True, False]
    replanned = []
    with closing(server.connect(database)) as holder:
        ok(holder, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        for changed in range(4, 100, 4):
            ok(session, f"DELETE FROM t WHERE id < {changed}")
            if any([is_planned(session), is_planned(session)]):
                replanned.append(changed)
            assert not is_planned(session)
    assert replanned == [12, 28, 52, 88]


def test_cached_plan_returns_to_a_btree(session):
    create(session, 2000)
    ok(session, "CREATE INDEX ON t (id); ANALYZE t; RESET orochi.enable_heap_scan; PREPARE q AS SELECT sum(n) FROM t WHERE id < 1000")
    assert stripe_shares(session, "EXECUTE q") == [100]
    ok(session, "UPDATE t SET n = n + 1 WHERE id >= 100")
    ok(session, "EXECUTE q")
    assert stripe_shares(session, "EXECUTE q") == []


def test_cached_plan_notices_a_serializable_transaction(session):
    create(session, 100)
    ok(session, f"{FUNCTION}; {PREPARE}")
    assert is_planned(session)
    ok(session, "BEGIN ISOLATION LEVEL SERIALIZABLE")
    assert [is_planned(session) for _ in range(3)] == [False, True, False]
    ok(session, "COMMIT")


def test_cached_plan_on_a_standby(make_server):
    primary = make_server(config=NO_MAINTENANCE)
    with closing(primary.connect()) as session:
        ok(session, "CREATE EXTENSION orochi")
        create_indexed_table(session, rows=10000)
        ok(session, FUNCTION)
        standby = primary.replica()
        try:
            with closing(standby.connect()) as reader:
                ok(reader, PREPARE)
                assert [is_planned(reader) for _ in range(2)] == [True, False]
                ok(session, "UPDATE t SET n = 0 WHERE id % 200 = 0")
                primary.wait_for_replay(standby)
                assert [is_planned(reader) for _ in range(3)] == [False, True, False]
        finally:
            standby.destroy()
