"""Changing and removing the distribution of a table, compared with a plain server."""

import itertools

import pytest
from test_ddl import CONSTRAINTS, DISTRIBUTED, REFERENCE, each_kind, pair, result, sessions  # noqa: F401
from test_distributing import CONTENTS, GUARDS, LINKED, PARTITIONED, state

from harness import settings
from harness.session import ok

# ruff: noqa: F811
pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
SINGLE_SHARD = "create_distributed_table('{}', NULL)"
sharded_or_not = pytest.mark.parametrize("kind", [DISTRIBUTED, SINGLE_SHARD], ids=["sharded", "single shard"])
VIOLATIONS = ("DELETE FROM r", "INSERT INTO c VALUES (99)", "UPDATE p SET r = 2 WHERE k = 3")


def same_on(pair, node, *statements):
    for statement in statements:
        assert result(node, statement) == result(pair.plain, statement), statement


@sharded_or_not
@pytest.mark.parametrize("order", ["rpc", "cpr", "pcr"])
def test_undistribute_linked_tables(pair, kind, order):
    pair.create(LINKED, r=REFERENCE, p=kind, c=kind)
    home = pair.nodes[1]
    for table in order:
        ok(home, f"SELECT orochi.undistribute_table('{table}')")
        for node, statement in itertools.product(pair.nodes, VIOLATIONS):
            assert state(node, statement) in ("0A000", "23503", "42P01"), statement
        assert state(pair.nodes[0], "SELECT orochi.undistribute_table('p')") in ("0A000", "42P01")
    same_on(pair, home, *VIOLATIONS, "DELETE FROM p WHERE k > 10", "TABLE c ORDER BY 1", GUARDS, "DROP TABLE r, p, c")


@pytest.mark.gate
def test_redistribute(pair):
    pair.create("""CREATE TABLE r (id int PRIMARY KEY); INSERT INTO r SELECT generate_series(0, 4); CREATE TABLE peer (k int);
        CREATE TABLE t (k serial, v int REFERENCES r); INSERT INTO t (v) SELECT i % 5 FROM generate_series(1, 40) i; CREATE VIEW w AS TABLE t""",
                r=REFERENCE, t=DISTRIBUTED, peer=DISTRIBUTED)
    for arguments, layout in (("'v', 4", ("v", "4")), ("'v', 3", ("v", "3")), ("'v', 3, 'none'", ("v", "3")), ("'v', NULL, 'peer'", ("v", "4")),
                              (None, (None, None)), ("NULL", (None, "1")), ("'k', 2", ("k", "2"))):
        call = "SELECT orochi." + (f"create_distributed_table('t', {arguments})" if arguments else REFERENCE.format("t"))
        node = next(pair.turns)
        ok(node, call)
        assert state(node, call) == "42710"
        assert ok(node, "SELECT distribution_column, shard_count FROM orochi.distributed_tables WHERE table_name = 't'::regclass") == [layout]
        pair.run("INSERT INTO t (v) VALUES (1)")
        pair.same("SELECT count(DISTINCT k), sum(v) FROM w")
        assert pair.same("INSERT INTO t VALUES (0, 9)")[0] == "23503"


def test_redistribute_a_referenced_table(pair):
    pair.create(LINKED, r=REFERENCE, p=DISTRIBUTED, c=DISTRIBUTED)
    assert state(pair.nodes[1], "SELECT orochi.create_distributed_table('p', 'k', 5)") == "0A000"
    for kind in (REFERENCE, DISTRIBUTED):
        ok(pair.nodes[2], f"SELECT orochi.{kind.format('p')}")
        assert [pair.same(statement)[0] for statement in VIOLATIONS] == ["23503"] * 3
        pair.same(GUARDS)
        pair.run("COMMENT ON TABLE c IS 'equal on all nodes'")


def test_undistribute_referenced_partitions(pair):
    pair.create(f"{PARTITIONED}; CREATE TABLE c AS SELECT k, day, tag FROM t; ALTER TABLE c ADD FOREIGN KEY (k, day, tag) REFERENCES t",
                p=DISTRIBUTED, t=DISTRIBUTED, c=DISTRIBUTED)
    home = pair.nodes[2]
    ok(home, "SELECT orochi.undistribute_table(name) FROM unnest('{t, c, p}'::regclass[]) name")
    assert {state(home, statement) for statement in ("DELETE FROM t1", "INSERT INTO t VALUES (0, 99, 1)", "INSERT INTO c VALUES (1, 1, 'a')")} == {"23503"}
    same_on(pair, home, CONTENTS, "DROP TABLE c", "DELETE FROM p WHERE k < 5", "ALTER TABLE t DETACH PARTITION t1", CONTENTS, "DROP TABLE t, t1, p")


def test_undistribute_keeps_column_privileges(pair):
    pair.create("""GRANT ALL ON SCHEMA app TO clerk; SET LOCAL ROLE clerk; CREATE TABLE t AS SELECT generate_series(1, 20) AS k, 1 AS v;
        REVOKE SELECT ON t FROM clerk; GRANT SELECT (k) ON t TO clerk""", t=DISTRIBUTED)
    ok(pair.nodes[0], "SET LOCAL ROLE clerk; SELECT orochi.undistribute_table('t')")
    same_on(pair, pair.nodes[0], *(f"SET LOCAL ROLE clerk; SELECT sum({column}) FROM t" for column in "kv"))


@each_kind
def test_not_valid_key_to_a_local_table(pair, kind):
    pair.create("""CREATE TABLE p (k int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, 10); CREATE TABLE t AS SELECT generate_series(1, 11) AS k;
        ALTER TABLE t ADD FOREIGN KEY (k) REFERENCES p NOT VALID""", t=kind, p=kind)
    pair.same(CONSTRAINTS)
    for statement in ("ALTER TABLE t VALIDATE CONSTRAINT t_k_fkey", "INSERT INTO t VALUES (12)", "DELETE FROM p WHERE k = 2"):
        assert pair.same(statement)[0] == "23503"
    pair.run("DELETE FROM t WHERE k = 11", "ALTER TABLE t VALIDATE CONSTRAINT t_k_fkey")


def test_grantor_without_usage(pair):
    pair.create("""CREATE TABLE t (k int); CREATE FUNCTION f(t) RETURNS int RETURN 1; GRANT USAGE ON SCHEMA app TO clerk;
        GRANT SELECT ON t TO clerk WITH GRANT OPTION; GRANT ALL ON FUNCTION f TO clerk WITH GRANT OPTION;
        SET ROLE clerk; GRANT SELECT ON t TO pg_monitor; GRANT ALL ON FUNCTION f TO pg_monitor; RESET ROLE;
        REVOKE USAGE ON SCHEMA app FROM clerk""", t=DISTRIBUTED)
    pair.same("""SELECT unnest(relacl || nspacl || proacl)::text FROM pg_class c, pg_namespace, pg_proc p
        WHERE c.oid = 't'::regclass AND nspname = 'app' AND p.oid = 'f'::regproc ORDER BY 1""")


@sharded_or_not
def test_hypertable(pair, kind):
    """A foreign key references it, it has an aggregate and policies, and its shards have different chunk bounds."""
    pair.create("""CREATE TABLE t (gone int, k int, at date, v int, PRIMARY KEY (k, at)); ALTER TABLE t DROP gone;
        INSERT INTO t SELECT i % 7, date '2020-01-01' + i, i FROM generate_series(1, 30) i; CREATE TABLE c AS SELECT k, at FROM t""")
    first, home, _ = pair.nodes
    ok(first, """SELECT orochi.create_hypertable('t', 'at', interval '10 days', migrate_data => true);
        SELECT orochi.compress_chunk(min(c)) FROM orochi.show_chunks('t') c; SELECT orochi.add_retention_policy('t', interval '100 years')""")
    ok(first, "CREATE MATERIALIZED VIEW a WITH (orochi.continuous) AS SELECT orochi.time_bucket('1 day', at), k, sum(v) FROM t GROUP BY 1, 2")
    chunks = """SELECT range_start, range_end, access_method, created_at FROM orochi.chunks
        WHERE hypertable = 't'::regclass AND range_start < '2020-06' ORDER BY 1"""
    jobs = "SELECT job_id, proc FROM orochi_internal.job JOIN pg_class ON oid = hypertable ORDER BY 1"
    before = ok(first, chunks), ok(first, jobs)
    pair.create("ALTER TABLE c ADD FOREIGN KEY (k, at) REFERENCES t", t=kind, c=kind)
    assert {state(node, "DELETE FROM t WHERE v = 5") for node in pair.nodes} == {"23503"}
    pair.run("INSERT INTO t VALUES (1, '2021-01-05', 1)", "ALTER TABLE t ADD CONSTRAINT large CHECK (v > 1) NOT VALID")
    ok(first, "SELECT orochi.set_chunk_time_interval('t', interval '7 days')")
    pair.run("INSERT INTO t SELECT i % 5 + 2, date '2021-01-01' + i, 2 FROM generate_series(1, 20) i")
    ok(home, "SELECT orochi.undistribute_table('t'), orochi.undistribute_table('c')")
    assert (ok(home, chunks), ok(home, jobs)) == before
    assert ok(first, jobs) == ok(first, "SELECT relname FROM pg_class WHERE relnamespace::regnamespace::text IN ('app', '_app_parts')") == []
    assert [state(home, statement) for statement in ("DELETE FROM t WHERE v = 5", "ALTER TABLE t VALIDATE CONSTRAINT large")] == ["23503", "23514"]
    for year, shards in ((2022, 2), (2023, 3), (2024, 2)):
        same_on(pair, home, f"INSERT INTO t VALUES (1, '{year}-01-01', 5)", "UPDATE t SET v = v + 1 WHERE k = 2", "TABLE t ORDER BY k, at")
        ok(home, "CALL orochi.refresh_continuous_aggregate('a', NULL, NULL)")
        assert ok(home, "TABLE a ORDER BY 1, 2") == ok(pair.plain, "SELECT at, k, v FROM t ORDER BY 1, 2")
        ok(home, f"DROP TABLE IF EXISTS c; SELECT orochi.create_distributed_table('t', 'k', {shards})")
        assert ok(first, jobs) == before[1]
