"""Moves and reshardings under load survive a kill at each step: nothing is lost, duplicated or left behind."""

import itertools
import signal
from contextlib import closing

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.machines import Machines
from harness.moves import LEDGER, LOCAL_LEDGER, Transfers, placement, settle
from harness.session import ok

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]

ACCOUNTS = settings.size(200, 20_000)
#: stall(n) waits for advisory lock n, but only in the mover's transaction, which reads frozen chunks.
STALLS = """
    CREATE FUNCTION stall(n int, id int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
        IF current_setting('orochi.read_frozen')::bool THEN PERFORM pg_advisory_xact_lock_shared(n); END IF; RETURN true; END$$;
    CREATE FUNCTION stall_commit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(3); RETURN NULL; END'"""
SCHEMA = LEDGER.format(shards=3) + f"""; {STALLS};
    ALTER TABLE accounts ADD CHECK (stall(1, id)); CREATE INDEX ON accounts (stall(2, id));
    INSERT INTO accounts SELECT generate_series(1, {ACCOUNTS})"""
#: A lock holds up one node, and must survive the crash of another.
LOCAL_LOCKS = {"orochi.advisory_lock_scope": "node"}
#: How each step is held up: on which node, by which statement, and in which state.
STEPS = {
    "capture": ("source", "SELECT FROM entries_shard_0", "preparing"),
    "copy": ("target", "SELECT pg_advisory_xact_lock(1)", "copying"),
    "index": ("target", "SELECT pg_advisory_xact_lock(2)", "indexing"),
    "replay": ("other", "PREPARE locks_the_table AS TABLE accounts", "catching up"),
    "switch": ("other", "LOCK orochi_internal.shard_cutover IN ROW SHARE MODE", "switching"),
    "before commit": ("other", "SELECT pg_advisory_xact_lock(3)", "committing"),
    "prepared": ("other", "SELECT pg_advisory_xact_lock(3)", "committing"),
    "committed": ("other", "SELECT pg_advisory_xact_lock(3)", "committing"),
}
ROUNDS = settings.size(
    [*zip(STEPS, ("mover", "target", "mover", "source", "mover", "other", "source", "source"), strict=True), ("replay", "target")],
    list(itertools.islice(itertools.cycle((step, victim) for victim in ("source", "target", "other", "mover") for step in STEPS), 50)))


def backend(server, kind):
    return int(server.scalar("SELECT pid FROM pg_stat_activity WHERE backend_type LIKE %s", (f"orochi {kind}%",)))


def prepare(servers, schema=SCHEMA):
    servers[0].query(schema)
    for server in servers:
        server.query("CREATE CONSTRAINT TRIGGER stall AFTER INSERT ON orochi_internal.shard_cutover "
                     "INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION stall_commit()")


def interrupt(servers, step, victim):
    """Starts to move shard 0, and kills the victim at that step. Returns the target node."""
    node = placement(servers[0], "accounts", 0)
    kill_during(servers, node, f"move_shard('accounts', 0, {node % 3 + 1}, wait => false)", step, STEPS[step], victim)
    return node % 3 + 1


def kill_during(servers, node, call, step, hold, victim):
    roles = {role: servers[(node + offset) % 3] for offset, role in enumerate(("source", "target", "other"), -1)}
    source, (where, statement, state), stopped = roles["source"], hold, []
    cutover = "TABLE orochi_internal.shard_cutover"
    previous = source.query(cutover)

    def stop(pid):
        stopped.append(pid)
        process.send(pid, signal.SIGSTOP)

    with closing(roles[where].connect()) as holder, closing(source.connect()) as watcher:
        ok(holder, f"BEGIN; {statement}")
        ok(watcher, f"SELECT orochi.{call}")
        process.wait_until(lambda: ok(watcher, "SELECT state FROM orochi.shard_moves()")[-1] == (state,), 90, state)
        mover = backend(source, "shard mover")
        try:
            if step == "prepared":
                # The target has answered that it has written, and has not received PREPARE yet.
                answered = "SELECT pid FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' AND objid = 3 AND wait_event = 'ClientRead'"
                stop(int(process.wait_until(lambda: roles["target"].query(answered), 30, "the target has run its deferred triggers")[0][0]))
                ok(holder, "ROLLBACK")
                process.wait_until(lambda: roles["other"].query("TABLE pg_prepared_xacts"), 30, "one node has prepared")
            elif step == "committed":
                stop(backend(source, "cluster"))
                ok(holder, "ROLLBACK")
                process.wait_until(lambda: ok(watcher, cutover) != previous, 30, "the cutover commits")
            if victim == "mover":
                process.send(mover, signal.SIGTERM)
            else:
                roles[victim].crash()
        finally:
            for pid in stopped:
                process.send(pid, signal.SIGCONT)


@pytest.mark.slow
def test_killed_at_each_step(installation):
    cluster = Cluster(installation, config={"synchronous_commit": "on", **LOCAL_LOCKS})
    try:
        servers = cluster.start().servers
        prepare(servers)
        with Transfers(servers, ACCOUNTS, settings.size(3, 8)) as load:
            for step, victim in ROUNDS:
                print(step, victim, flush=True)
                target = interrupt(servers, step, victim)
                for server in servers:
                    if not server.running():
                        server.start()
                settle(servers)
                assert [placement(server, "accounts", 0) for server in servers] == [target] * 3, cluster.query("SELECT error FROM orochi.shard_moves()")
        load.verify(servers[0])
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.mark.slow
def test_failover_during_a_move(installation):
    with Machines(installation, config={"orochi.failback_delay": -1, **LOCAL_LOCKS}) as machines:
        prepare(machines.primaries)
        machines.add_standbys()
        with Transfers(machines.servers, ACCOUNTS, settings.size(3, 6)) as load:
            for step, victim in settings.size([("replay", "source")], itertools.product(("replay", "prepared"), ("source", "target"))):
                target = interrupt(machines.primaries, step, victim)
                survivor = next(server for server in machines.primaries if server.running())
                process.wait_until(lambda: placement(survivor, "accounts", 0) == target, 90, "the move ends after the failover", 0.2)  # noqa: B023
                machines.settle()
                settle(machines.primaries)
        load.verify(machines.primaries[0])


#: Uncommitted tables with the names of new shards hold up the copy.
TAKE_NAMES = ";".join(f"CREATE TABLE _public_parts.entries_shard_{shard}{{suffix}} ()" for shard in range(3))
RESHARDINGS = [
    ("create_distributed_table_concurrently('accounts', 'id', 3, wait => false)", 3, {
        **STEPS, "capture": ("source", "SELECT FROM entries", "preparing"), "copy": ("target", TAKE_NAMES.format(suffix=""), "copying"),
        # The cutover is rolled back after each lock timeout.
        "replay": (*STEPS["switch"][:2], "catching up")}),
    ("split_shards('accounts', 6, wait => false)", 6, {
        **STEPS, "capture": ("target", "SELECT FROM entries", "preparing"), "copy": ("target", TAKE_NAMES.format(suffix="_of_6"), "indexing")}),
]


@pytest.mark.slow
def test_resharding_killed_at_each_step(installation):
    with Cluster(installation, config={"synchronous_commit": "on", **LOCAL_LOCKS}) as cluster:
        servers = cluster.start().servers
        prepare(servers, STALLS)
        for step, victim in ROUNDS[:32]:
            cluster.query(LOCAL_LEDGER.format(accounts=ACCOUNTS) + "; CREATE INDEX ON accounts (stall(2, id))")
            with Transfers(servers, ACCOUNTS, settings.size(4, 8)) as load:
                for call, shards, steps in RESHARDINGS:
                    print(call, step, victim, flush=True)
                    kill_during(servers, 1, call, step, steps[step], victim)
                    for server in servers:
                        if not server.running():
                            server.start()
                    settle(servers)
                    counts = [int(server.scalar("SELECT count(*) FROM orochi.shards")) for server in servers]
                    assert counts == [2 * shards] * 3, cluster.query("SELECT error FROM orochi.shard_moves()")
            load.verify(servers[0])
            cluster.query("DROP TABLE entries, accounts, currencies")
        assert not cluster.disasters()


@pytest.mark.slow
def test_failover_during_a_resharding(installation):
    with Machines(installation, config={"orochi.failback_delay": -1, **LOCAL_LOCKS}) as machines:
        prepare(machines.primaries, LOCAL_LEDGER.format(accounts=ACCOUNTS) + f"; {STALLS}")
        machines.add_standbys()
        with Transfers(machines.servers, ACCOUNTS, 6) as load:
            for (call, shards, steps), victim in zip(RESHARDINGS, ("source", "target"), strict=True):
                survivor = machines.primaries[2]
                kill_during(machines.primaries, 1, call, "replay", steps["replay"], victim)
                process.wait_until(lambda: len(survivor.query("TABLE orochi.shards")) == 2 * shards, 90, "it ends after the failover", 0.2)  # noqa: B023
                machines.settle()
                settle(machines.primaries)
        load.verify(machines.primaries[0])
