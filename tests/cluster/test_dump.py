"""pg_dump of a cluster, by the commands of docs/guides/dump.md."""

import re
from pathlib import Path

import pytest

from harness import docs, process, settings, tellers
from harness.cluster import Cluster
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
RUNBOOK = Path(__file__).resolve().parents[2] / "docs/guides/dump.md"

SCHEMA = """
CREATE ROLE app LOGIN; CREATE SCHEMA "My App" AUTHORIZATION app; SET ROLE app; SET search_path = "My App";
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE SEQUENCE countdown INCREMENT -5;
CREATE TABLE kinds (id serial PRIMARY KEY, name text);
CREATE TABLE customers (gone int, "it's" bigserial PRIMARY KEY, kind int REFERENCES kinds, mood mood,
    ticket int DEFAULT nextval('countdown')) WITH (fillfactor = 70);
ALTER TABLE customers DROP gone;
CREATE TABLE orders (customer bigint REFERENCES customers ON DELETE CASCADE, id int GENERATED ALWAYS AS IDENTITY, total float8 CHECK (total > 0),
    twice float8 GENERATED ALWAYS AS (total * 2) STORED, UNIQUE (customer, id));
CREATE INDEX ON orders (total);
CREATE TABLE facts (k int, note text) USING columnar;
SELECT orochi.columnar_set_options('facts', compression => 'zstd', order_by => 'note');
CREATE TABLE readings (device int, at timestamptz, value int, PRIMARY KEY (device, at));
SELECT orochi.create_reference_table('kinds'), orochi.create_distributed_table('customers', 'it''s', 4, 'none'),
    orochi.create_distributed_table('orders', 'customer', colocate_with => 'customers'), orochi.create_distributed_table('facts', 'k', 1),
    orochi.create_distributed_table('readings', 'device', 2), orochi.create_hypertable('readings', 'at', INTERVAL '30 days');
SELECT orochi.add_compression_policy('readings', INTERVAL '1 year'), orochi.columnar_set_options('readings', segment_by => 'device');
CREATE TABLE logins (id serial PRIMARY KEY, name text UNIQUE); INSERT INTO logins (name) VALUES ('ann'), ('bob');
CREATE TABLE payments (k int, year int, kind int REFERENCES kinds, PRIMARY KEY (k, year)) PARTITION BY LIST (year); CREATE INDEX ON payments (kind);
CREATE TABLE early_payments PARTITION OF payments FOR VALUES IN (1); CREATE TABLE payments_rest PARTITION OF payments DEFAULT;
INSERT INTO payments SELECT i, i % 3 FROM generate_series(1, 20) i;
SELECT orochi.create_distributed_table('logins', NULL), orochi.create_distributed_table('payments', 'k', 2);
CREATE VIEW totals AS SELECT c.mood, count(*) FROM customers c JOIN orders ON customer = "it's" GROUP BY "it's";
GRANT SELECT ON totals TO keeper; GRANT UPDATE (total) ON orders TO keeper;
CREATE POLICY glad ON customers USING (mood = 'glad'); ALTER TABLE customers ENABLE ROW LEVEL SECURITY;
COMMENT ON COLUMN orders.total IS 'net';
INSERT INTO facts SELECT i, E'a\\t' || i FROM generate_series(1, 100) i;
INSERT INTO readings SELECT d, now() - h * INTERVAL '1 day', h FROM generate_series(1, 6) d, generate_series(1, 40) h;
"""
INSERT = """SET search_path = "My App"; INSERT INTO kinds (name) SELECT 'kind' FROM generate_series(1, {0});
    WITH new AS (INSERT INTO customers (kind, mood) SELECT 1, 'glad' FROM generate_series(1, {0}) RETURNING "it's")
    INSERT INTO orders (customer, total) SELECT *, 1 + random() FROM new"""
QUESTIONS = [
    *(f'SELECT t::text FROM "My App".{table} t'
      for table in ("kinds", "customers", "orders", "facts", "readings", "totals", "logins", "payments", "early_payments")),
    "SELECT sum(amount) FROM purse_view",
    "SELECT table_name, distribution_column, shard_count, orochi_internal.table_statements(table_name) FROM orochi.distributed_tables",
    "SELECT array_agg(table_name ORDER BY table_name::text) FROM orochi.distributed_tables GROUP BY colocation_group",
    "SELECT proc, owner, schedule_interval, config FROM orochi.jobs",
    "SELECT relacl FROM pg_class WHERE relname = 'totals'",
    "SELECT count(*) FROM pg_index WHERE NOT indisvalid",
]
SHARDS = """SELECT relname, amname, reloptions, ARRAY(SELECT label FROM pg_seclabel WHERE objoid = c.oid AND provider = 'orochi' ORDER BY 1)
    FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE relkind = 'r' AND relname ~ '_shard_[0-9]+$'"""


@pytest.fixture(scope="module")
def source(installation):
    """Three nodes. The third has used the most sequence values."""
    cluster = Cluster(installation)
    try:
        tellers.make(cluster.start().servers)
        cluster.servers[0].psql(SCHEMA)
        for server, count in zip(cluster.servers, (2, 1, 5), strict=True):
            server.psql(INSERT.format(count))
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


def dump(server, *arguments, options="", user="postgres"):
    return server.run("pg_dump", *arguments, "-d", f"{server.dsn(user=user)} options='{options}'", check=False)


@pytest.mark.slow
def test_runbook(source, installation, make_server, copies):
    """Three nodes into two, and into one."""
    two, one, node = Cluster(installation, size=2), make_server(), source.servers[1]
    copies += two.servers
    variables = [f"PATH={installation.bindir}:/usr/bin:/bin", f"SOURCE={node.dsn()}", f"CLUSTER={two.start().servers[1].dsn()}", f"SERVER={one.dsn()}"]
    before, after = docs.blocks(RUNBOOK)
    docs.run(node, "postgres", RUNBOOK, before)
    for block in re.findall(r"```sh\n(.*?)```", RUNBOOK.read_text(), re.S):
        process.run(["env", *variables, "bash", "-eo", "pipefail", "-c", block], node.root)
    docs.run(two.servers[0], "postgres", RUNBOOK, after)
    for servers in (two.servers, [one]):
        for server in servers:
            for question in QUESTIONS:
                assert sorted(server.query(question), key=str) == sorted(node.query(question), key=str), question
        assert {row for server in servers for row in server.query(SHARDS)} == {row for server in source.servers for row in server.query(SHARDS)}
        for server in servers:
            server.psql(INSERT.format(300))
        unique = 'SELECT count(DISTINCT ticket), count(DISTINCT id) FROM "My App".customers JOIN "My App".orders ON customer = "it\'s"'
        assert servers[0].query(unique) == [(str(8 + 300 * len(servers)),) * 2]
    assert one.query("SELECT DISTINCT increment_by FROM pg_sequences WHERE schemaname = 'My App' ORDER BY 1") == [("-5",), ("1",)]
    assert not two.disasters()
    one.create_database("again", extension=False)
    one.psql(dump(one).stdout, "again")
    node.query("DROP TABLE invoices")


def test_nodes_write_the_same_dump(source):
    """Also for a role that only owns the schema."""
    dumps = [dump(server, "-n", '"My App"', "--inserts", "--quote-all-identifiers", user="app") for server in source.servers]
    assert [done.stderr for done in dumps] == [""] * 3
    first, *others = (sorted(line for line in done.stdout.splitlines() if not line.startswith("\\")) for done in dumps)
    assert others == [first, first] and "_shard_0" not in dumps[0].stdout


@pytest.mark.slow
def test_one_snapshot_during_transfers(source):
    totals = []

    def count(_):
        done = dump(source.servers[len(totals) % 3])
        assert done.returncode == 0, done.stderr
        rows = done.stdout.split("COPY public.purse ")[1].split("\\.")[0].splitlines()[1:]
        totals.append(str(sum(int(row.split()[1]) for row in rows)))
        return len(totals) == settings.size(3, 60)

    workers, _ = tellers.run(source.servers, 3, 0, count)
    assert set(totals) == {tellers.TOTAL} and all(worker.done for worker in workers)


@pytest.mark.slow
def test_inconsistent_options_fail(source):
    node = source.servers[0]
    with node.connect(autocommit=False) as session, session.cursor() as cursor:
        cursor.execute("SELECT pg_export_snapshot()")
        for arguments in (("--snapshot", cursor.fetchone()[0]), ("-j2", "-Fd", "-f", "parallel"), ("--serializable-deferrable",)):
            assert "cannot dump all nodes from one snapshot" in dump(node, *arguments).stderr
    assert "consistent_reads is off" in dump(node, options="-c orochi.consistent_reads=off").stderr
    assert "Use pg_upgrade" in dump(node, "--binary-upgrade", "--schema-only").stderr


@pytest.mark.slow
def test_standby_and_copy_fail(source, copies):
    for is_standby in (True, False):
        copies.append(source.servers[1].backup("copy", replica=is_standby))
        done = dump(copies[-1].start())
        assert done.returncode != 0 and "only a part of distributed table" in done.stderr


@pytest.mark.slow
def test_local_tables_of_other_nodes(source):
    first, _, third = source.servers
    third.query("CREATE TABLE notes AS SELECT 'only here'::text")
    try:
        done = dump(first)
        assert done.returncode != 0 and "node 3" in done.stderr and "table public.notes" in done.stderr
        assert dump(first, options="-c orochi.ignore_local_objects=on").returncode == 0
        assert "only here" in dump(third).stdout
    finally:
        third.query("DROP TABLE notes")


@pytest.mark.slow
@pytest.mark.parametrize(("role", "label", "message"), [
    ("keeper", '{"kind": "reference"}', "must be owner"),
    ("postgres", '{"kind": "other"}', "invalid distribution"),
    ("postgres", '{"kind": "distributed", "column": "k); --", "shard_count": 2, "group": "g"}', "does not exist"),
])
def test_invalid_labels(source, role, label, message):
    script = f"BEGIN; CREATE TABLE t (k int); SET ROLE {role}; SECURITY LABEL FOR orochi_cluster ON TABLE t IS '{label}'"
    assert message in source.servers[0].psql(script, check=False).stderr


def test_imported_snapshot_is_kept(source):
    first = source.servers[0]
    exporter = first.connect()
    try:
        first.query("CREATE TABLE imported (k int)")
        (name,), = ok(exporter, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_export_snapshot()")
        first.query("INSERT INTO imported VALUES (1)")
        assert first.psql(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{name}'; SELECT count(*) FROM imported").stdout == "0\n"
    finally:
        exporter.close()
        first.query("DROP TABLE imported")
