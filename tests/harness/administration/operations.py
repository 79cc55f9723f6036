"""Steps that only Orochi has, or that the twin imitates. Each asserts its own effect."""

from .. import moves, pipelines
from ..session import ok
from .subject import SCHEMAS, SHARDS, day

#: Each operation, with the condition under which it applies.
OPERATIONS = {}
ROLLUP = "SELECT {} AS day, k, count(*) AS n, sum(v) AS total FROM {} GROUP BY 1, 2"


def when(condition=lambda _: True):
    def register(function):
        OPERATIONS[function] = condition
        return function
    return register


def _convert(s, call, distribution, shards):
    s.run(f"SELECT {call}", as_owner=s.chance.random() < 0.5)
    s.distribution = distribution
    assert len(ok(s.home, f"SELECT FROM orochi.distributed_tables WHERE table_name = '{s.table}'::regclass")) == bool(distribution)
    if distribution or not s.is_hypertable:
        assert sum(len(ok(node, f"SELECT FROM pg_inherits WHERE inhparent = '{s.table}'::regclass")) for node in s.holders) == shards


def _drop_violated_constraint(s):
    """create_hypertable() refuses a NOT VALID constraint, and the rows that violate it cannot be inserted again."""
    if ok(s.twin, "SELECT FROM pg_constraint WHERE conname = 'violated'"):
        s.both(f"ALTER TABLE {s.table} DROP CONSTRAINT violated")


@when(lambda s: s.distribution != "distributed")
def distribute(s):
    _convert(s, f"create_distributed_table('{s.table}', 'k', {SHARDS})", "distributed", SHARDS)


@when(lambda s: s.distribution != "single-shard")
def make_single_shard(s):
    _convert(s, f"create_distributed_table('{s.table}', NULL)", "single-shard", int(s.is_hypertable))


@when(lambda s: s.distribution != "reference" and not s.is_hypertable)
def make_reference(s):
    _convert(s, f"create_reference_table('{s.table}')", "reference", 0)


@when(lambda s: s.distribution)
def undistribute(s):
    _convert(s, f"undistribute_table('{s.table}')", None, 0)


@when(lambda s: not s.is_hypertable and s.distribution != "reference")
def make_hypertable(s):
    _drop_violated_constraint(s)
    s.run(f"SELECT create_hypertable('{s.table}', 'at', interval '7 days', migrate_data => true, create_default_indexes => false)", as_owner=True)
    s.is_hypertable = True
    assert len(s.leaves()) >= len(s.weeks)


@when()
def change_access_method(s):
    s.method = "columnar" if s.method == "heap" else "heap"
    s.run(f"ALTER TABLE {s.table} SET ACCESS METHOD {s.method}", as_owner=True)
    assert {method for _, _, method in s.leaves()} == {s.method}


@when(lambda s: s.has_shards)
def move_shard(s):
    first, shard = s.cluster.servers[0], s.chance.randrange(SHARDS if s.distribution == "distributed" else 1)
    target = 3 - moves.placement(first, f"{s.schema}.{s.table}", shard)
    s.run(f"SELECT move_shard('{s.table}', {shard}, {target})")
    moves.settle(s.cluster.servers)
    assert moves.placement(first, f"{s.schema}.{s.table}", shard) == target


@when(lambda s: s.is_hypertable and len(s.weeks) < 4)
def add_chunk(s):
    before = set(s.leaves())
    s.weeks.append(s.weeks[-1] + 1)
    s.fill(s.weeks[-1])
    assert {method for _, _, method in set(s.leaves()) - before} == {s.method}


@when(lambda s: s.is_hypertable)
def convert_chunk(s):
    node, chunk, method = leaf = s.chance.choice(s.leaves())
    s.run(f"SELECT {'compress' if method == 'heap' else 'decompress'}_chunk('{chunk}')", node, as_owner=True)
    assert leaf not in s.leaves()


@when(lambda s: s.is_hypertable)
def move_chunk_to_cold(s):
    node, chunk = s.chance.choice([(node, chunk) for node, chunk, _ in s.leaves() if ok(node, f"SELECT FROM {chunk} WHERE id BETWEEN 900 AND 999")])
    s.run(f"SELECT move_chunk_to_tier('{chunk}', 'cold')", node)
    assert ok(node, f"SELECT tier FROM tier_status('{chunk}')") == [("cold",)]


def _run_policy(s, policy):
    """Applies a policy to the first week. It is never due, so it runs only here."""
    if policy in s.policies:
        s.run(f"SELECT remove_{policy}_policy('{s.table}')", as_owner=True)
    s.run(f"SELECT add_{policy}_policy('{s.table}', now() - '{day(s.weeks[1], 1)}', initial_start => now() + '1 day')", as_owner=True)
    s.policies.add(policy)
    for node in s.holders:
        (job,), = ok(node, f"SELECT job_id FROM orochi.jobs WHERE proc ~ '{policy}'")
        s.run(f"CALL run_job({job})", node)


@when(lambda s: s.is_hypertable)
def compression_policy(s):
    _run_policy(s, "compression")
    assert {method for _, chunk, method in s.leaves() if f"{day(s.weeks[0]):%Y%m%d}" in chunk} == {"columnar"}
    s.run(f"SELECT set_chunk_access_method('{s.table}', '{s.method}')")


@when(lambda s: s.is_hypertable)
def retention(s):
    if len(s.weeks) == 2:
        add_chunk(s)
    if s.chance.random() < 0.5:
        _run_policy(s, "retention")
    else:
        s.run(f"SELECT drop_chunks('{s.table}', older_than => date '{day(s.weeks[1])}')", as_owner=True)
    s.weeks.pop(0)
    expired = f"{s.table} WHERE at < '{day(s.weeks[0])}'"
    assert ok(s.twin, f"INSERT INTO history {ROLLUP.format('at', expired)}; DELETE FROM {expired} RETURNING id")


def _create_aggregate(s):
    return f"CREATE MATERIALIZED VIEW {s.schema}.daily WITH (timescaledb.continuous) AS " + ROLLUP.format("time_bucket('1 day', at)", s.table)


@when(lambda s: s.is_hypertable and not (s.has_aggregate or s.is_secured or s.is_forced))
def create_aggregate(s):
    s.run(_create_aggregate(s), as_owner=True)
    ok(s.twin, f"TRUNCATE history; SET LOCAL ROLE {s.owner}; CREATE VIEW {s.schema}.daily AS {ROLLUP.format('at', s.table)} UNION ALL TABLE history")
    s.has_aggregate = True


@when(lambda s: s.has_aggregate)
def refresh_aggregate(s):
    s.run("CALL refresh_continuous_aggregate('daily', NULL, NULL)")
    stored = f"SELECT * FROM {{}} WHERE day < '{day(s.weeks[1])}' ORDER BY 1, 2"
    assert ok(s.home, stored.format("_daily_data")) == ok(s.twin, stored.format("daily"))


@when(lambda s: s.has_aggregate)
def drop_aggregate(s):
    s.run("DROP MATERIALIZED VIEW daily", as_owner=True)
    ok(s.twin, "DROP VIEW daily")
    s.has_aggregate = False


@when(lambda s: not s.pipeline)
def create_pipeline(s):
    pipelines.write(s.file, "")
    s.send_message()
    s.pipeline = pipelines.start(s.home, "file", s.table, path=str(s.file))
    s.await_message()


@when()
def rewrite(s):
    def files():
        return {(node, *ok(node, f"SELECT pg_relation_filenode('{name}')")) for node, name, _ in s.leaves()}
    before = files()
    s.run(f"VACUUM (FULL, ANALYZE) {s.table}")
    assert not before & files()


@when()
def truncate(s):
    _drop_violated_constraint(s)
    s.both(f"TRUNCATE {s.table}", as_owner=True)
    for week in s.weeks:
        s.fill(week)


@when()
def dump_and_restore(s):
    """Later steps work on the restored table."""
    first, oid = s.cluster.servers[0], f"SELECT '{s.table}'::regclass::oid"
    before, script = ok(s.home, oid), first.run("pg_dump", first.dsn()).stdout
    s.run(f"DROP SCHEMA {SCHEMAS} CASCADE", s.home)
    first.psql(script)
    assert ok(s.home, oid) != before
    if s.pipeline:
        s.run(f"SELECT resume_pipeline({s.pipeline})", s.home)


@when(lambda s: s.distribution or s.is_hypertable)
def refusal(s):
    """A documented limit, which must change nothing."""
    statements = {
        f"ALTER TABLE {s.table} SET (fillfactor = 11), SET UNLOGGED": s.kind != "single-shard",
        f"ALTER TABLE {s.table} CLUSTER ON main": s.kind not in ("single-shard", "reference"),
        "CREATE PUBLICATION refused FOR TABLE orochi_internal.job": s.kind == "single-shard",
        f"SELECT create_hypertable('{s.table}', 'at')": s.kind == "reference",
        "ALTER VIEW daily SET (security_invoker)": s.has_aggregate,
        _create_aggregate(s): s.is_hypertable and s.is_secured and not s.has_aggregate,
    }
    s.run(s.chance.choice([statement for statement, applies in statements.items() if applies]), s.home, refusal="0A000")


#: These discard the writes before some moment, which the twin could not know.
WITHOUT_WRITERS = (truncate, dump_and_restore)
#: These run on the node that has the pipeline.
REDISTRIBUTIONS = (distribute, make_single_shard, make_reference, undistribute)
#: How a heap becomes each kind of table.
RECIPES = {
    "heap": [], "columnar": [change_access_method], "hypertable": [make_hypertable, create_aggregate], "distributed": [distribute],
    "distributed hypertable": [distribute, make_hypertable, create_aggregate], "reference": [make_reference], "single-shard": [make_single_shard],
}
