"""The cluster-wide statistics of shards, tenants and statements, and the rebalancer's use of them."""

import contextlib
import json
import time
from decimal import Decimal

import pytest

from harness import machines, monitoring, pipelines, process, settings
from harness.cluster import Cluster
from harness.monitoring import MARKUP
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
CONFIG = {"shared_preload_libraries": "orochi, pg_stat_statements"}
TENANTS = "SELECT key, reads, writes FROM orochi.stat_tenants ORDER BY key"
TOTALS = "SELECT sum(reads), sum(writes) FROM orochi.stat_shards"
#: More than the custom plans that precede a generic one.
REPEATS = 8


@pytest.fixture(scope="module")
def pair(installation):
    with Cluster(installation, size=2, config=CONFIG) as cluster:
        for server in cluster.servers:
            monitoring.enable(server)
        cluster.start().query("CREATE EXTENSION pg_stat_statements")
        yield cluster


@pytest.fixture
def session(pair):
    """On node 1, with an empty distributed table and a role."""
    with contextlib.closing(pair.connect()) as opened:
        ok(opened, """CREATE SCHEMA s; CREATE ROLE guest LOGIN; GRANT USAGE ON SCHEMA s TO PUBLIC;
            CREATE TABLE s.orders (tenant bigint, total int); SELECT orochi.create_distributed_table('s.orders', 'tenant', 4)""")
        reset(opened)
        yield opened
        ok(opened, "RESET ROLE; RESET ALL; DROP SCHEMA s CASCADE; DROP OWNED BY guest; DROP ROLE guest")


def reset(session):
    ok(session, "SELECT orochi.reset_load_stats(statements => true)")


def keys_on(session, node, table="s.orders"):
    """A key of each of the node's shards."""
    return [key for key, in ok(session, f"""SELECT min(key) FROM generate_series(1, 50) key JOIN orochi.shards ON table_name = '{table}'::regclass
        AND shard = orochi.get_shard_for_value('{table}', key) AND node = {node} GROUP BY shard ORDER BY shard""")]


@contextlib.contextmanager
def configured(pair, name, value):
    def apply(statement, expected):
        for server in pair.servers:
            server.query(statement)
            server.reload()
            process.wait_until(lambda server=server: server.scalar(f"SHOW {name}") == expected, 30, f"{name} changes")
    before = pair.scalar(f"SHOW {name}")
    apply(f"ALTER SYSTEM SET {name} = '{value}'", value)
    try:
        yield
    finally:
        apply(f"ALTER SYSTEM RESET {name}", before)


def miscounted(session, paths, table="s.orders"):
    """Runs each statement for a local and a remote key. Returns those that are not counted as so many reads and writes."""
    wrong = []
    for node in (1, 2):
        key = keys_on(session, node, table)[0]
        number = f"orochi.get_shard_for_value('{table}', {key})"
        for statement, (reads, writes) in paths.items():
            ok(session, "SELECT orochi.reset_load_stats()")
            for _ in range(REPEATS):
                ok(session, statement.format(key=key))
            expected = (str(reads * REPEATS), str(writes * REPEATS))
            shard = f"SELECT reads, writes FROM orochi.stat_shards WHERE (node, shard, exec_time > 0) = ({node}, {number}, true)"
            found = ok(session, TENANTS), ok(session, shard), ok(session, TOTALS)
            if found != ([(key, *expected)], [expected], [expected]):
                wrong.append((node, statement, found))
    return wrong


def test_routed_statements_are_counted_once(session):
    ok(session, """PREPARE reads (smallint) AS SELECT * FROM s.orders WHERE tenant = $1;
        PREPARE inserts (int) AS INSERT INTO s.orders VALUES ($1, 1)""")
    assert miscounted(session, {
        "SELECT * FROM s.orders WHERE tenant = {key}": (1, 0),
        "EXECUTE reads({key})": (1, 0),
        "INSERT INTO s.orders VALUES ({key}, 1)": (0, 1),
        "EXECUTE inserts({key})": (0, 1),
        "UPDATE s.orders SET total = 2 WHERE tenant = {key}": (0, 1),
    }) == []


@pytest.mark.slow
def test_other_paths_are_counted_once(session):
    ok(session, """CREATE TABLE s.tenants (id bigint PRIMARY KEY); SELECT orochi.create_distributed_table('s.tenants', 'id', 4);
        INSERT INTO s.tenants SELECT generate_series(1, 50); ALTER TABLE s.orders ADD FOREIGN KEY (tenant) REFERENCES s.tenants;
        CREATE FUNCTION s.place(t bigint) RETURNS void LANGUAGE plpgsql
            AS 'BEGIN PERFORM FROM s.tenants WHERE id = t; INSERT INTO s.orders VALUES (t, 1); END';
        SELECT orochi.create_distributed_function('s.place'::regproc, '$1', 's.orders');
        PREPARE joins (int, bigint) AS SELECT count(*) FROM s.orders, s.tenants WHERE tenant = $1 AND id = $2;
        PREPARE deletes (int) AS DELETE FROM s.orders WHERE tenant = $1""")
    for node in (1, 2):
        key = keys_on(session, node)[0]
        ok(session, f"PREPARE constant_{key} AS SELECT * FROM s.orders WHERE tenant = {key}")
    assert miscounted(session, {
        "SELECT s.place({key})": (1, 1),
        "EXECUTE joins({key}, {key})": (1, 0),
        "EXECUTE deletes({key})": (0, 1),
        "EXECUTE constant_{key}": (1, 0),
        "INSERT INTO s.orders VALUES ({key}, 1), ({key}, 2)": (0, 1),
        "INSERT INTO s.orders SELECT id, 1 FROM s.tenants WHERE id = {key}": (0, 1),
        "WITH new AS (INSERT INTO s.orders SELECT id, 1 FROM s.tenants WHERE id = {key}) SELECT 1": (0, 1),
        "WITH new AS (INSERT INTO s.orders VALUES ({key}, 1) RETURNING *) SELECT count(*) FROM new": (0, 1),
        "SELECT FROM s.tenants WHERE id = {key} FOR UPDATE": (1, 0),
        "SET app.tenant = {key}; SELECT count(*) FROM s.orders WHERE tenant = current_setting('app.tenant')::bigint": (1, 0),
    }) == []


@pytest.mark.slow
@pytest.mark.parametrize("definition", [
    "; SELECT orochi.create_distributed_table('s.events', 'tenant', 4); SELECT orochi.create_hypertable('s.events', 'day', INTERVAL '1 day')",
    "PARTITION BY RANGE (day); CREATE TABLE s.rest PARTITION OF s.events DEFAULT; SELECT orochi.create_distributed_table('s.events', 'tenant', 4)",
    "USING columnar; SELECT orochi.create_distributed_table('s.events', 'tenant', 4)",
], ids=["hypertable", "partitioned", "columnar"])
def test_other_kinds_of_table(session, definition):
    ok(session, f"CREATE TABLE s.events (day date NOT NULL, tenant int, value int) {definition}")
    ok(session, "INSERT INTO s.events SELECT DATE '2020-01-01' + i % 3, i / 3 FROM generate_series(1, 150) i")
    ok(session, "PREPARE reads (int) AS SELECT sum(value) FROM s.events WHERE tenant = $1")
    assert miscounted(session, {
        "SELECT * FROM s.events WHERE tenant = {key}": (1, 0),
        "EXECUTE reads({key})": (1, 0),
        "INSERT INTO s.events VALUES ('2020-01-01', {key})": (0, 1),
        "UPDATE s.events SET value = 1 WHERE tenant = {key}": (0, 1),
    }, "s.events") == []


@pytest.mark.slow
def test_statements_without_a_tenant_count_for_their_shards(session):
    ok(session, """CREATE TABLE s.kinds (id int); SELECT orochi.create_reference_table('s.kinds');
        CREATE TABLE s.settings (id int); SELECT orochi.create_distributed_table('s.settings', NULL)""")
    for statement, expected in {
        "INSERT INTO s.orders SELECT generate_series(1, 50)": [("0", "1")] * 4,
        "SELECT count(*) FROM s.orders": [("1", "0")] * 4,
        "SELECT tenant, rank() OVER (PARTITION BY tenant) FROM s.orders JOIN s.orders other USING (tenant)": [("1", "0")] * 4,
        "UPDATE s.orders SET total = 1": [("0", "1")] * 4,
        f"SELECT * FROM s.orders WHERE tenant IN ({', '.join(keys_on(session, 1))})": [("1", "0")] * 2,
        "INSERT INTO s.settings VALUES (1); TABLE s.settings": [("1", "1")],
        "INSERT INTO s.kinds VALUES (1); TABLE s.kinds": [],
        "EXPLAIN SELECT * FROM s.orders": [],
    }.items():
        reset(session)
        ok(session, statement)
        assert ok(session, "SELECT reads, writes FROM orochi.stat_shards WHERE exec_time > 0") == expected, statement
        assert ok(session, TENANTS) == [], statement


def test_keys_need_the_privileges_of_their_table(pair, session):
    ok(session, """CREATE TABLE s.secrets (tenant bigint); SELECT orochi.create_distributed_table('s.secrets', 'tenant', 4);
        SELECT FROM s.orders WHERE tenant = 7; SELECT FROM s.secrets WHERE tenant = 7; SELECT FROM s.secrets WHERE tenant = 987654321""")
    seen = "SELECT key, reads, tables FROM orochi.stat_tenants ORDER BY key, reads"
    assert ok(session, seen) == [("7", "2", "{s.orders,s.secrets}"), ("987654321", "1", "{s.secrets}")]
    own, hidden = ("7", "1", "{s.orders}"), (None, "1", "{s.secrets}")
    with contextlib.closing(pair.connect(2, user="guest")) as guest:
        for change, expected in {
            "GRANT SELECT (total) ON s.orders TO guest": [],
            "GRANT SELECT (tenant) ON s.orders TO guest": [own],
            "GRANT pg_read_all_stats TO guest": [own, hidden, hidden],
            "GRANT SELECT ON s.secrets TO guest; ALTER TABLE s.secrets ENABLE ROW LEVEL SECURITY": [own, hidden, hidden],
        }.items():
            ok(session, change)
            assert ok(guest, seen) == expected, change
        ok(session, "GRANT USAGE ON SCHEMA orochi_internal TO guest")
        raw = json.loads(ok(guest, "SELECT convert_from(orochi_internal.load_rows('tenants'), 'UTF8')")[0][0])
        assert "987654321" not in str(raw) and not [field for field in raw[0] if "hash" in field]
        for call in ("orochi.reset_load_stats()", "orochi_internal.load_request('tenants', 1)"):
            assert perform(guest, f"SELECT {call}").error[0] == "42501"


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "values"), [
    ("text", {"": "", "größe": "größe", "é" * 5000 + "a": "é" * 46 + "...", "é" * 5000 + "b": "é" * 46 + "..."}),
    ("uuid", {"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"}),
    ("s.code", {"-5": "-5"}),
    ("numeric", {"1.5": "1.5"}),
    ("date", {"2020-02-01": "2020-02-01"}),
    ("bytea", {"\\x" + "ab" * 60: "\\x" + "ab" * 45 + "a...", "\\x" + "ab" * 200: "(200 bytes)"}),
], ids=lambda value: value if isinstance(value, str) else "")
def test_key_types(pair, session, kind, values):
    ok(session, f"CREATE DOMAIN s.code AS smallint; CREATE TABLE s.typed (key {kind}); SELECT orochi.create_distributed_table('s.typed', 'key', 2)")
    for node in (1, 2):
        for value in values:
            pair.query(f"SET datestyle = German; INSERT INTO s.typed VALUES ('{value}'); SELECT FROM s.typed WHERE key = '{value}'", node=node)
    assert sorted(ok(session, TENANTS)) == sorted((label, "2", "2") for label in values.values())


@pytest.mark.slow
def test_a_hot_tenant_is_found_among_more_keys_than_fit(session):
    ok(session, """DO $$ DECLARE key int; BEGIN FOR i IN 1..6000 LOOP
        key := CASE WHEN i > 2000 AND i % 4 = 0 THEN -1 ELSE i END; PERFORM FROM s.orders WHERE tenant = key; END LOOP; END $$""")
    tenants = ok(session, "SELECT key, reads FROM orochi.stat_tenants ORDER BY reads DESC")
    # A session this busy is sampled.
    assert tenants[0][0] == "-1" and 300 < int(tenants[0][1]) < 1700
    assert len(tenants) <= 2 * 512 and int(ok(session, TOTALS)[0][0]) == pytest.approx(6000, rel=0.25)


@pytest.mark.slow
def test_moves_splits_and_drops(session):
    key = keys_on(session, 1)[0]
    read = f"SELECT FROM s.orders WHERE tenant = {key}"
    ok(session, read)
    ok(session, f"SELECT orochi.move_shard('s.orders', orochi.get_shard_for_value('s.orders', {key}), 2)")
    ok(session, read)
    assert ok(session, "SELECT key, node, reads FROM orochi.stat_tenants") == [(key, "2", "2")]
    assert ok(session, "SELECT node, reads, writes FROM orochi.stat_shards WHERE exec_time > 0") == [("2", "2", "0")]
    ok(session, "SELECT orochi.move_shard('s.orders', orochi.get_shard_for_value('s.orders', %s), 1)", (int(key),))
    ok(session, "SELECT orochi.split_shards('s.orders', 8)")
    ok(session, read)
    assert ok(session, "SELECT reads, shard = orochi.get_shard_for_value('s.orders', key::int) FROM orochi.stat_tenants") == [("1", "t")]
    assert ok(session, "SELECT count(*), sum(reads) FROM orochi.stat_shards") == [("8", "1")]
    # The old keys are not values of the new column.
    ok(session, "SELECT orochi.undistribute_table('s.orders'); SELECT orochi.create_distributed_table('s.orders', 'total', 8)")
    assert ok(session, TENANTS) == []
    ok(session, "SELECT FROM s.orders WHERE total = 1; DROP TABLE s.orders")
    assert ok(session, TENANTS) == ok(session, "TABLE orochi.stat_shards") == []


@pytest.mark.slow
def test_tracking_can_be_turned_off(pair, session):
    with configured(pair, "orochi.track_load", "off"):
        for node in (1, 2):
            pair.query("INSERT INTO s.orders VALUES (1); SELECT FROM s.orders WHERE tenant = 1", node=node)
    assert ok(session, TENANTS) == [] and ok(session, TOTALS) == [("0", "0")]


@pytest.mark.slow
def test_time_excludes_nested_queries_and_other_nodes(session):
    (outer, inner), (remote, _) = keys_on(session, 1), keys_on(session, 2)
    ok(session, f"""INSERT INTO s.orders VALUES ({outer}), ({inner}), ({remote});
        CREATE FUNCTION s.pause() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1); RETURN NEW; END';
        CREATE TRIGGER pause BEFORE UPDATE ON s.orders FOR EACH ROW EXECUTE FUNCTION s.pause();
        CREATE FUNCTION s.touch(t bigint) RETURNS int LANGUAGE plpgsql AS 'BEGIN UPDATE s.orders SET total = 1 WHERE tenant = t; RETURN 1; END'""")
    reset(session)
    ok(session, f"SELECT s.touch({inner}), s.touch({remote}) FROM s.orders WHERE tenant = {outer}")
    times = {key: float(spent) for key, spent in ok(session, "SELECT key, exec_time FROM orochi.stat_tenants")}
    assert times[outer] < min(times[inner], times[remote])
    assert round(Decimal(ok(session, "SELECT sum(share) FROM orochi.stat_tenants")[0][0]), 3) == 1


@pytest.mark.slow
def test_counts_expire(session):
    ok(session, "SELECT FROM s.orders WHERE tenant = 1")
    assert ok(session, TENANTS) == [("1", "1", "0")]
    process.wait_until(lambda: ok(session, TENANTS) == [], 120, "the tenant leaves the window", 2)
    assert ok(session, "SELECT sum(reads), sum(average_load) > 0 FROM orochi.stat_shards") == [("0", "t")]


def test_each_client_statement_is_listed_once(pair, session):
    for node, text in ((1, "SELECT total FROM s.orders WHERE tenant = {}"), (2, "select total  from s.orders /* shop */ where tenant={}")):
        with contextlib.closing(pair.connect(node)) as client:
            for key in range(1, 5):
                for statement in ("INSERT INTO s.orders VALUES ({}, 1)", text, "UPDATE s.orders SET total = {}", "SELECT count(*) FROM s.orders"):
                    ok(client, statement.format(key))
    ok(session, "CREATE INDEX ON s.orders (total)")
    ok(session, "SELECT FROM orochi.stat_shards")
    assert sorted(ok(session, "SELECT query, calls, rows FROM orochi.stat_statements WHERE query NOT LIKE '%orochi.%stat%'")) == [
        ("CREATE INDEX ON s.orders (total)", "1", "0"),
        ("INSERT INTO s.orders VALUES ($1, $2)", "8", "8"),
        ("SELECT count(*) FROM s.orders", "8", "8"),
        ("SELECT total FROM s.orders WHERE tenant = $1", "8", "12"),
        ("UPDATE s.orders SET total = $1", "8", "36"),
    ]


@pytest.mark.slow
def test_statement_statistics_are_combined(pair, session):
    for node, seconds in ((1, 0.01), (2, 0.1)):
        pair.query(f"SELECT pg_sleep({seconds})", node=node)
    low, high = sorted(float(pair.scalar("SELECT total_exec_time FROM pg_stat_statements WHERE query = 'SELECT pg_sleep($1)'", node=node)) for node in (1, 2))
    found, = ok(session, """SELECT min_exec_time, max_exec_time, mean_exec_time, stddev_exec_time, total_exec_time
        FROM orochi.stat_statements WHERE query = 'SELECT pg_sleep($1)'""")
    assert list(map(float, found)) == pytest.approx([low, high, (low + high) / 2, (high - low) / 2, low + high])


@pytest.mark.slow
def test_nested_statements_of_delegated_calls(pair, session):
    ok(session, """CREATE FUNCTION s.place(t bigint) RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO s.orders VALUES (t, 1); END';
        SELECT orochi.create_distributed_function('s.place'::regproc, '$1', 's.orders')""")
    with configured(pair, "pg_stat_statements.track", "all"):
        reset(session)
        for node in (1, 2):
            pair.query(f"SELECT s.place({keys_on(session, node)[0]})")
        found = ok(session, "SELECT toplevel, calls, split_part(query, ' ', 1) FROM orochi.stat_statements WHERE query ~ 's.place|INTO s.orders' ORDER BY 1")
    assert found == [("f", "2", "INSERT"), ("t", "2", "SELECT")]


@pytest.mark.slow
def test_steps_of_a_write_are_not_listed(pair, session):
    ok(session, "INSERT INTO s.orders SELECT generate_series(1, 9)")
    with configured(pair, "pg_stat_statements.track", "all"):
        pair.query("SELECT 1; UPDATE s.orders SET tenant = tenant + 1")
        assert ok(session, "SELECT toplevel, calls FROM orochi.stat_statements WHERE query ~ '^UPDATE' OR query = ''") == [("t", "1")]


@pytest.mark.slow
def test_statements_of_pipelines_are_not_listed(pair, session):
    path = pair.servers[0].root / "orders.json"
    ok(session, f"""COPY (VALUES ('{{"id": 1}}'), ('bad')) TO '{path}'; CREATE TABLE s.loaded (id int PRIMARY KEY)""")
    pipeline = pipelines.start(session, "file", "s.loaded", path=str(path), mode="upsert")
    try:
        pipelines.wait_for(session, "TABLE s.loaded", [("1",)])
        own = "WHERE query ~ 'orochi_[i]nternal'"
        assert ok(session, f"SELECT FROM pg_stat_statements {own} AND query ~ 'pipeline_[r]ows'")
        assert ok(session, f"SELECT query FROM orochi.stat_statements {own}") == []
    finally:
        ok(session, f"SELECT orochi.drop_pipeline({pipeline})")


@pytest.mark.slow
def test_statement_privileges(pair, session):
    pair.query("SELECT 1 AS confidential", node=2)
    ok(session, "SELECT 1, 2, 3 AS " + "truncated" * 10)
    with contextlib.closing(pair.connect(user="guest")) as guest:
        ok(guest, "SELECT 1, 2 AS own")
        seen = "SELECT DISTINCT role_name, query FROM orochi.stat_statements ORDER BY 1"
        assert ok(guest, seen) == [("guest", "SELECT $1, $2 AS own"), ("postgres", "<insufficient privilege>")]
        assert guest.notices == []
        ok(session, "GRANT pg_read_all_stats TO guest")
        assert ("postgres", "SELECT $1 AS confidential") in ok(guest, seen)
        ok(session, "REVOKE SELECT ON pg_stat_statements FROM PUBLIC")
        assert perform(guest, seen).error[0] == "42501"
    ok(session, "DROP EXTENSION pg_stat_statements")
    try:
        assert perform(session, "TABLE orochi.stat_statements").error[0] == "55000"
        assert "create the extension pg_stat_statements" in pair.servers[0].http.sections()["statements"]
    finally:
        ok(session, "CREATE EXTENSION pg_stat_statements")


@pytest.mark.slow
def test_the_page_shows_only_permitted_keys_and_no_constants(pair, session):
    ok(session, "CREATE TABLE s.shops (name text); SELECT orochi.create_distributed_table('s.shops', 'name', 2)")
    reset(session)
    ok(session, "SELECT FROM s.shops WHERE name = %s", (MARKUP,))
    ok(session, "ALTER ROLE guest PASSWORD 'swordfish' /* marlin */ CONNECTION LIMIT 4711")
    ok(session, 'SELECT 1::text AS "<b>"')
    http = pair.servers[1].http
    sections = http.sections()
    assert "hidden s.shops" in sections["tenants"] and "script" not in http.get("/").text
    assert "ALTER ROLE guest PASSWORD ? CONNECTION LIMIT ?" in sections["statements"] and 'SELECT $1::text AS "<b>"' in sections["statements"]
    assert "s.shops" in sections["shard_load"]
    ok(session, "GRANT SELECT (name) ON s.shops TO guest")
    with configured(pair, "orochi.http_tenant_role", "guest"):
        assert MARKUP in http.sections("script")["tenants"] and "<script" not in http.get("/").text
        assert "script" not in http.get("/metrics").text
        ok(session, "ALTER TABLE s.shops ENABLE ROW LEVEL SECURITY")
        assert "script" not in http.get("/").text


@pytest.mark.slow
def test_a_missing_node_is_reported(pair, session):
    key = keys_on(session, 1)[0]
    ok(session, f"SELECT count(*) FROM s.orders; SELECT FROM s.orders WHERE tenant = {key}")
    pair.servers[1].stop()
    try:
        for view in ("stat_statements", "stat_tenants", "stat_shards"):
            outcome = perform(session, f"TABLE orochi.{view}")
            assert outcome.rows and "could not read the statistics of node 2" in str(outcome.notices)
        assert ok(session, "SELECT node, sum(reads) FROM orochi.stat_shards GROUP BY 1 ORDER BY 1") == [("1", "3"), ("2", None)]
        assert "Without node 2" in pair.servers[0].http.sections()["tenants"]
        assert perform(session, "SELECT * FROM orochi.get_rebalance_plan('by_size_and_load')").error[0] == "55000"
    finally:
        pair.servers[1].start()
    assert ok(session, "SELECT node, sum(reads) FROM orochi.stat_shards GROUP BY 1 ORDER BY 1") == [("1", "3"), ("2", "0")]


@pytest.mark.slow
def test_the_rebalancer_separates_hot_shards(session):
    hot = keys_on(session, 1)
    ok(session, """INSERT INTO s.orders SELECT generate_series(1, 50);
        CREATE FUNCTION s.pause() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1); RETURN NEW; END';
        CREATE TRIGGER pause BEFORE UPDATE ON s.orders FOR EACH ROW EXECUTE FUNCTION s.pause()""")
    plan = "SELECT source_node, target_node, round(load_share::numeric, 1), effect FROM orochi.explain_rebalance_plan('by_size_and_load') ORDER BY 1"
    reset(session)
    assert ok(session, plan) == []
    for key in hot:
        ok(session, f"UPDATE s.orders SET total = 1 WHERE tenant = {key}")
    assert ok(session, "SELECT * FROM orochi.get_rebalance_plan()") == []
    moves = ok(session, plan)
    assert [move[:3] for move in moves] == [("1", "2", "0.5"), ("2", "1", "0.0")]
    assert moves[0][3].startswith("Node 1: size 50% to 50%, load 100% to ")
    assert ok(session, "SELECT orochi.rebalance_shards('by_size_and_load')") == [("2",)]
    assert ok(session, "SELECT node FROM orochi.stat_tenants ORDER BY 1") == [("1",), ("2",)]
    assert ok(session, "SELECT query FROM orochi.stat_statements WHERE query ~ 'orochi_internal|json_agg'") == []
    assert ok(session, plan) == []


@pytest.mark.slow
def test_the_background_rebalancer_distrusts_a_short_observation(pair, session):
    ok(session, "INSERT INTO s.orders SELECT generate_series(1, 50)")
    ok(session, "SELECT orochi.move_shard('s.orders', shard, 1) FROM generate_series(0, 3) shard")
    moved = "SELECT count(*) FROM orochi.shards WHERE node = 2"
    with configured(pair, "orochi.rebalance_strategy", "by_size_and_load"), configured(pair, "orochi.rebalance_interval", "1s"):
        time.sleep(4)
        assert ok(session, moved) == [("0",)]
        # Without any load, size decides.
        reset(session)
        process.wait_until(lambda: ok(session, moved) == [("2",)], 60, "the background rebalancer moves two shards", 0.2)


@pytest.mark.slow
@pytest.mark.deadline
def test_standbys_count_and_report(installation, copies):
    with Cluster(installation, size=2, config={**machines.CONFIG, "orochi.machine": "local", "orochi.failover_timeout": "60s"}) as cluster:
        primary = cluster.start().servers[0]
        primary.query("CREATE TABLE orders (tenant int); SELECT orochi.create_distributed_table('orders', 'tenant', 2)")
        with contextlib.closing(primary.connect()) as session:
            local, remote = (keys_on(session, node, "orders")[0] for node in (1, 2))
        standby = monitoring.add_standby(primary, copies)
        primary.wait_for_replay(standby)
        process.wait_until((standby.data / "orochi_cluster/map.json").exists, 60, "the new standby has the cluster map")
        for server, key in ((primary, local), (standby, local), (primary, remote)):
            server.query(f"SELECT FROM orders WHERE tenant = {key}")
        for server in (*cluster.servers, standby):
            assert server.query(TENANTS) == sorted([(local, "2", "0"), (remote, "1", "0")])
