"""Code on another node sees the client's settings, whenever its backend was started and whoever has used it."""

from contextlib import ExitStack, closing

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

#: The table is on node 1, and clients connect to node 2.
SCHEMA = """
CREATE ROLE ann LOGIN; CREATE TABLE probe (code text, result text); SELECT orochi.create_distributed_table('probe', NULL); GRANT ALL ON probe TO ann;
CREATE FUNCTION evaluate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE new.code INTO new.result; RETURN new; END';
CREATE TRIGGER evaluate BEFORE INSERT ON probe FOR EACH ROW EXECUTE FUNCTION evaluate();
"""
TARGETS = ["DATABASE postgres", "ROLE ALL", "ROLE ann", "ROLE ann IN DATABASE postgres", "ROLE orochi_node"]
BUILT_IN = {
    "work_mem": ("5MB", "6MB"), "bytea_output": ("escape", "hex"), "enable_sort": ("off", "on"), "random_page_cost": ("1.5", "2.5"),
    "log_temp_files": ("7", "8"), "lock_timeout": ("1min", "2min"), "timezone": ("Asia/Tokyo", "Europe/Rome"), "timezone_abbreviations": ("India", "Australia"),
    "default_text_search_config": ("german", "french"), "orochi.compression": ("lz4", "none"),
}
VALUES = BUILT_IN | {"app.sharing": ("on", "off"), "app.configured": ("one", "")}
SHOW = "SELECT ARRAY[" + ", ".join(f"current_setting('{name}', true)" for name in VALUES) + "]::text"


@pytest.fixture(name="cluster", scope="module")
def one_connection(installation):
    cluster = Cluster(installation, size=2, config={"orochi.max_node_connections": 1, "work_mem": "3MB", "app.configured": "file"})
    try:
        cluster.start().query(SCHEMA)
        yield cluster
        assert not cluster.disasters()
    finally:
        cluster.destroy()


@pytest.fixture(name="connect")
def sessions(cluster):
    with ExitStack() as stack:
        yield lambda user="ann": stack.enter_context(closing(cluster.connect(2, user=user)))
    cluster.query("; ".join(f"ALTER {target} RESET ALL" for target in TARGETS))


def remotely(session, code):
    return ok(session, f"INSERT INTO probe VALUES ($code${code}$code$) RETURNING result")


def check(*clients):
    for session in clients:
        assert remotely(session, SHOW) == ok(session, SHOW)


def configure(cluster, node, *changes):
    loaded = cluster.scalar("SELECT pg_conf_load_time()", node=node)
    cluster.servers[node - 1].psql("".join(f"ALTER SYSTEM {change};" for change in changes) + "SELECT pg_reload_conf()")
    process.wait_until(lambda: cluster.scalar("SELECT pg_conf_load_time()", node=node) != loaded, 60, "the configuration is reloaded")


@pytest.mark.slow(unless="database")
@pytest.mark.parametrize("values", [BUILT_IN, VALUES], ids=["built_in", "custom"])
@pytest.mark.parametrize("target", TARGETS, ids=["database", "all", "role", "both", "node_role"])
def test_sessions_keep_the_defaults_of_their_login(cluster, connect, target, values):
    clients = [connect()]
    for changes in [*([f"SET {name} = '{pair[index]}'" for name, pair in values.items()] for index in (0, 1)), ["RESET ALL"]]:
        cluster.query("; ".join(f"ALTER {target} {change}" for change in changes))
        clients.append(connect())
        check(*clients)
    if values is BUILT_IN:
        assert len({remotely(session, "SELECT min(pid) FROM pg_locks WHERE pid = pg_backend_pid()")[0] for session in clients}) == 1


def test_set_and_reset(cluster, connect):
    old = connect()
    cluster.query("ALTER DATABASE postgres SET app.sharing = off; ALTER DATABASE postgres SET enable_sort = off")
    assert remotely(old, "SELECT current_setting('app.sharing', true)") == [(None,)]
    ok(old, "SET app.sharing = mine")
    check(old)
    session = connect("postgres")
    change = "; ".join(f"SET {name} = '{pair[1]}'" for name, pair in VALUES.items())
    for statement in ("BEGIN", change, "ROLLBACK", change, "BEGIN; SAVEPOINT s", "RESET ALL", "ROLLBACK TO s", "COMMIT", "RESET ALL"):
        ok(session, statement)
        check(session)
    assert remotely(session, "SET app.sharing = on; RESET app.sharing; SHOW app.sharing") == [("off",)]


def test_reloads(cluster, connect):
    cluster.query("ALTER ROLE ann SET work_mem = '9MB'")
    clients = connect("postgres"), connect()
    check(*clients)
    for node in (1, 2):
        configure(cluster, node, "SET work_mem = '7MB'")
    for node, style in ((1, "India"), (2, "Australia")):
        configure(cluster, node, f"SET app.configured = 'node {node}'", f"SET timezone_abbreviations = '{style}'")
        check(*clients)
    check(clients[0])
    assert ok(clients[0], "SELECT result[1] FROM orochi.run_on_nodes('SHOW app.configured')") == [("node 1",)]
    for node in (1, 2):
        configure(cluster, node, "RESET work_mem", "RESET app.configured", "RESET timezone_abbreviations")
    check(*clients)


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 2])
def test_configuration_of_the_coordinator_counts(cluster, connect, node):
    values = {"transform_null_equals": "on", "backslash_quote": "off", "check_function_bodies": "off", "xmlbinary": "hex", "timezone_abbreviations": "India"}
    show = "SELECT ARRAY[" + ", ".join(f"current_setting('{name}')" for name in values) + "]::text"
    old = connect()
    check(old)
    for changes in ([f"SET {name} = '{value}'" for name, value in values.items()], [f"RESET {name}" for name in values]):
        configure(cluster, node, *changes)
        for session in (old, connect()):
            for statement in ("SELECT", "SET xmlbinary = hex; SET transform_null_equals = on", "RESET ALL"):
                ok(session, statement)
                assert remotely(session, show) == ok(session, show)


def test_later_restrictions_spare_an_old_session(cluster, connect):
    """Also its side link, which holds its advisory locks."""
    session, holder = connect(), cluster.connect()
    with closing(holder):
        ok(holder, "ALTER DATABASE postgres SET default_transaction_read_only = on")
        try:
            check(session)
            if cluster.servers[0].installation.major >= 17:
                ok(holder, "ALTER DATABASE postgres SET transaction_timeout = '1s'; SELECT pg_advisory_lock(1)")
                assert perform(session, "SET lock_timeout = 1500; SELECT pg_advisory_lock(1)").error[0] == "55P03"
        finally:
            ok(holder, "ALTER DATABASE postgres RESET ALL")


def test_secret_default_is_not_logged(cluster, connect):
    cluster.query("ALTER DATABASE postgres SET app.jwt_secret = 'hunter2'; ALTER ROLE ann SET log_min_duration_statement = 0")
    assert remotely(connect(), "SHOW app.jwt_secret") == [("hunter2",)]
    log = cluster.servers[0].log_text()
    assert "statement withheld" in log and "hunter2" not in log
