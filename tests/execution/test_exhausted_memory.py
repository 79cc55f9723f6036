"""The system refuses memory in the middle of each vectorised node: 53200, nothing is leaked, and the session goes on."""

import resource
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from harness import process, settings
from harness.session import ok, perform
from harness.vectorized import PARALLEL, check_no_files, configure, make_tables, nodes

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="the nodes read columnar tables only"), pytest.mark.once]

#: A text of a kilobyte that no two rows have in common.
WIDE = "repeat(t || id, 30)"
#: Of each session.
SETTINGS = {"work_mem": "'2GB'", "jit": "off", "max_parallel_workers_per_gather": 0}
#: Queries of a table that hold more than there is, by the node that holds it.
QUERIES = {
    "groups": ("VectorAggregate", f"SELECT count(*), sum(c), sum(hashtext(r)::int8) FROM (SELECT {WIDE} AS r, count(*) AS c FROM {{0}} GROUP BY 1) s"),
    "distinct": ("VectorAggregate", f"SELECT count(DISTINCT {WIDE}), min({WIDE} COLLATE \"C\") FROM {{0}}"),
    "join": ("VectorJoin", f"SELECT count(*), sum(hashtext(a.r)::int8 + hashtext(b.r)) FROM (SELECT id, {WIDE} AS r FROM {{0}} OFFSET 0) a"
                           f" JOIN (SELECT id, {WIDE} AS r FROM {{0}} OFFSET 0) b ON a.id = b.id"),
    "window": ("VectorWindow", f"SELECT sum(hashtext(r)::int8) FROM (SELECT lag({WIDE}) OVER (PARTITION BY d ORDER BY {WIDE}) AS r FROM {{0}}) s"),
    "first rows": ("VectorTopN", f"SELECT count(*), sum(hashtext(r)::int8) FROM (SELECT {WIDE} AS r FROM {{0}} ORDER BY k, id LIMIT 10000) s"),
}
#: How much more than it has a session may take, in megabytes: from less than the node needs to start to nearly enough.
ROOM = settings.size((0, 1, 2, 3, 5, 8, 13, 21, 34, 55), tuple(range(40)) + tuple(range(40, 400, 40)))


@pytest.fixture(name="session")
def session_that_unmaps_freed_memory(make_server, monkeypatch):
    """A session with the tables v and h, whose large allocations always need new address space.

    By default glibc raises its mmap threshold and can retain enough freed memory to repeat a query under any limit.
    """
    monkeypatch.setenv("GLIBC_TUNABLES", "glibc.malloc.mmap_threshold=131072")
    server = make_server(config={"max_worker_processes": "16"})
    server.create_database("memory")
    with closing(server.connect("memory")) as loader:
        make_tables(loader)
    with closing(server.connect("memory")) as session:
        configure(session, SETTINGS)
        yield session


@contextmanager
def room(session, megabytes):
    """Lets a session's process take so much more address space than it has."""
    pages = int(Path(f"/proc/{session.info.backend_pid}/statm").read_text(encoding="ascii").split()[0])
    _limit(session, pages * resource.getpagesize() + megabytes * 2**20)
    try:
        yield
    finally:
        _limit(session, "unlimited")


def _limit(session, size):
    # As the server's user: a process may change the limits of its user's processes only.
    process.run(["prlimit", f"--pid={session.info.backend_pid}", f"--as={size}:unlimited"], "/")


def resident(session):
    """Bytes of its own that a session's process has in memory."""
    _, all_pages, shared, *_ = map(int, Path(f"/proc/{session.info.backend_pid}/statm").read_text(encoding="ascii").split())
    return (all_pages - shared) * resource.getpagesize()


@pytest.mark.slow
@pytest.mark.parametrize("plans", ("serial", "parallel"))
@pytest.mark.parametrize("name", QUERIES)
def test_refused_memory(session, name, plans):
    """Whatever the place, the query gives the right rows or 53200, and the next one is as if nothing had been."""
    provider, sql = QUERIES[name]
    if plans == "parallel":
        configure(session, PARALLEL)
        provider = provider.replace("VectorTopN", "VectorSort")
        if name == "distinct" and session.server_version < 160000:
            # PostgreSQL 15 does not cost the sort of a DISTINCT aggregate, so its own node wins above a free Gather.
            ok(session, "RESET parallel_tuple_cost")
    assert provider in [node.get("Custom Plan Provider") for node in nodes(session, sql.format("v"))], sql
    expected = ok(session, sql.format("h"))
    taken = []
    # The heap of small allocations can grow during the first rounds.
    while len(taken) < 2 or taken[-1] >= taken[-2] + 16 * 2**20:
        assert len(taken) < 4, f"each time it takes more: {taken}"
        assert ok(session, sql.format("v")) == expected
        assert refusals(session, sql.format("v"), expected), "nothing was refused"
        assert ok(session, sql.format("v")) == expected
        taken.append(resident(session))
    check_no_files(session)


def refusals(session, sql, expected):
    """How often a query is refused memory when it has more room each time."""
    refused = 0
    for megabytes in ROOM:
        with room(session, megabytes):
            outcome = perform(session, sql)
        refused += outcome.error is not None
        assert outcome.rows == expected or (outcome.error and outcome.error[0] == "53200"), f"{megabytes} MB: {outcome}"
    return refused


#: Statements that write a table, of which each is whole or has done nothing.
WRITES = {
    "rows": f"INSERT INTO w SELECT id, {WIDE} FROM h",
    "rewrite": "ALTER TABLE w ALTER i TYPE numeric",
    "compaction": "CALL orochi.columnar_compact('w')",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", WRITES)
def test_refused_memory_of_writes(session, name):
    """A write that is refused memory leaves the table as it was."""
    configure(session, {"maintenance_work_mem": "'1GB'", "orochi.row_store_rows": 0})
    # The system's refusal to load a library has an error of its own.
    ok(session, "LOAD 'plpgsql'")
    ok(session, f"CREATE TABLE w (i int8, r text) USING columnar; INSERT INTO w SELECT id, {WIDE} FROM h WHERE k % 3 = 0; DELETE FROM w WHERE i % 5 = 0")
    check = "SELECT count(*), sum(i), sum(hashtext(r)::int8) FROM w"
    before = ok(session, check)
    refused = 0
    for megabytes in ROOM:
        ok(session, "BEGIN" if name != "compaction" else "SELECT 1")
        with room(session, megabytes):
            outcome = perform(session, WRITES[name])
        perform(session, "ROLLBACK")
        refused += outcome.error is not None
        assert outcome.error is None or outcome.error[0] == "53200", f"{megabytes} MB: {outcome}"
        assert ok(session, check) == before
    assert refused, "nothing was refused"
