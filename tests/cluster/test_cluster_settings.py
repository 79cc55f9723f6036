"""Cluster-wide settings, pending restarts, configuration drift and secrets."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from harness import audit, process, settings
from harness.machines import CONFIG, create_standby
from harness.server import Server
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

SET = "SELECT orochi.set_cluster_setting(%s, %s)"
RESET = "SELECT orochi.reset_cluster_setting(%s)"
SECRET = "correct-horse-battery"


def attempt(server, sql, *parameters):
    with closing(server.connect(name="'orochi admin'")) as session:
        return perform(session, sql, parameters or None)


def run(server, sql, *parameters):
    outcome = attempt(server, sql, *parameters)
    assert not outcome.error, str(outcome)
    return outcome.rows


def shown(servers, name):
    return {run(server, "SELECT current_setting(%s)", name)[0][0] for server in servers}


def auto_files(servers):
    return [sorted((server.data / "postgresql.auto.conf").read_text().splitlines()) for server in servers]


def restarts(server):
    return run(server, "SELECT role, settings FROM orochi.pending_restarts() ORDER BY step")


def findings(server, check):
    return str(run(server, "SELECT object, detail FROM orochi.health() WHERE \"check\" = %s AND status <> 'ok'", check) or "")


def await_standby(server, condition):
    query = f"SELECT FROM orochi.replication_status() WHERE role = 'standby' AND {condition}"
    process.wait_until(lambda: attempt(server, query).rows, 90, condition, 0.2)


def await_drift(server, name):
    await_standby(server, f"NOT failover_safe AND detail LIKE '%: {name}.'")
    refusal = attempt(server, "SELECT orochi.switchover(1)")
    assert refusal.error[0] == "55000" and name in refusal.detail


@contextmanager
def appended(server, line):
    file = server.data / "postgresql.conf"
    original = file.read_text()
    file.write_text(f"{original}{line}\n")
    server.reload()
    yield
    file.write_text(original)
    server.reload()


@pytest.fixture(name="trio")
def primary_standby_witness(installation, copies):
    """The standby and the witness join after work_mem was set."""
    config = {**CONFIG, "orochi.failover_timeout": "20s", "archive_mode": "on", "archive_command": "true"}
    copies.extend(Server(installation, {**config, "orochi.machine": name}, name=name) for name in "abc")
    primary, standby, witness = copies
    for server in (primary, witness):
        server.init().start().query("CREATE EXTENSION orochi")
    run(primary, SET, "work_mem", "5MB")
    create_standby(primary, standby).start()
    run(primary, "SELECT orochi.add_witness('127.0.0.1', %s)", witness.port)
    for server in copies:
        await_standby(server, "failover_safe")
    return primary, standby, witness


@pytest.mark.slow
def test_standalone_server(make_server):
    server = make_server()
    run(server, "CREATE EXTENSION orochi")
    empty = auto_files([server])
    for sqlstate, changes in {
        "42704": [("no_such", "1"), ("work_mem = 1; --", "1"), ("", "1")],
        "42602": [("orochi.no_such", "1")],
        "22004": [("work_mem", None), (None, "1")],
        "55P02": [(name, "1") for name in ("PORT", "orochi.machine", "orochi.nofailover", "hba_file", "primary_conninfo", "synchronized_standby_slots",
                                           "archive_command", "block_size", "orochi.managed_settings", "a.b.c")],
        "22023": [("work_mem", "much"), ("app.text", "a\nb"), ("search_path", '"a'), ("wal_level", "minimal"), ("max_connections", "2"), ("ssl", "on"),
                  ("shared_preload_libraries", "plpgsql"), ("shared_preload_libraries", "orochi, missing"), ("session_preload_libraries", "missing")],
    }.items():
        for change in changes:
            assert attempt(server, SET, *change).error[0] == sqlstate, change
    assert attempt(server, f"BEGIN; {SET}", "work_mem", "1MB").error[0] == "25001"
    run(server, "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA orochi, orochi_internal TO pg_monitor")
    for call in ("orochi.set_cluster_setting('work_mem', '1MB')", "orochi.reset_cluster_setting('work_mem')", "orochi.cluster_settings()",
                 "orochi.pending_restarts()", "orochi_internal.cluster_setting_request('\"Reload\"')"):
        assert attempt(server, f"SET ROLE pg_monitor; SELECT {call}").error[0] == "42501"
    assert auto_files([server]) == empty

    values = {"search_path": '"$user", "a, b", Public', "DateStyle": "ISO, DMY", "session_preload_libraries": "", "app.text": "it's \\ # ü"}
    for name, value in values.items():
        assert run(server, SET, name, value) == [("f",)]
        assert shown([server], name) == {value}
    assert run(server, SET, "max_files_per_process", "900") == [("t",)]
    assert run(server, RESET, "max_files_per_process") == [("f",)]
    assert run(server, SET, "shared_preload_libraries", "orochi, plpgsql") == [("t",)]
    assert restarts(server) == [("primary", "{shared_preload_libraries}")]
    server.restart()
    assert not restarts(server)
    values["shared_preload_libraries"] = "orochi, plpgsql"
    assert dict(run(server, "SET search_path = x; SELECT name, setting FROM orochi.cluster_settings()")) == {name.lower(): it for name, it in values.items()}
    for name in values:
        run(server, RESET, name)
    assert auto_files([server]) == empty
    with closing(server.connect()) as session:
        audit.await_events(session, [("set_cluster_setting", "900"), ("reset_cluster_setting", None)], "action, details->>'value'",
                           "object = 'max_files_per_process' AND result = 'succeeded'")


def test_secrets_reach_every_server_and_no_log(trio):
    primary, standby, _ = trio
    for change in {"log_statement": "all", "log_min_duration_statement": "0", "log_min_error_statement": "error",
                   "log_parameter_max_length_on_error": "-1"}.items():
        run(standby, SET, *change)
    with closing(primary.connect()) as session:
        ok(session, "PREPARE change AS SELECT orochi.set_cluster_setting($1, $2)")
        for sql, name, sqlstate in [(SET, "orochi.s3_secret_key", None), (SET, "app.jwt_secret", None), (SET, "orochi.s3_secret_ky", "42602"),
                                    ("EXECUTE change(%s, %s)", "orochi.s3_session_token", None), (SET.replace(",", ""), "app.token", "42601"),
                                    ("DO $$ BEGIN PERFORM orochi.set_cluster_setting(%s, %s, 1); END $$", "app.token", "42883")]:
            error = perform(session, sql, (name, SECRET)).error
            assert (error and error[0]) == sqlstate
            assert SECRET not in str(run(primary, "SELECT query FROM pg_stat_activity"))
    # Unlike psycopg2, pgbench sends bind parameters.
    for name, succeeds in ("orochi.s3_external_id", True), ("no_such", False):
        done = primary.run("pgbench", "-n", "-t1", "-Mextended", f"-Dname={name}", f"-Dvalue={SECRET}", "-f-", primary.dsn(),
                           stdin="SELECT orochi.set_cluster_setting(:name, :value)", check=False)
        assert (done.returncode == 0) == succeeds, done.stderr
    for view in ("orochi.cluster_settings()", "orochi.audit_log"):
        text = str(run(primary, f"SELECT * FROM {view}"))
        assert "********" in text and SECRET not in text
    run(primary, "CREATE ROLE visitor LOGIN")
    with closing(primary.connect(user="visitor")) as session:
        ok(session, "SELECT 'still logged' -- set_cluster_setting")
    assert "still logged" in primary.log_text()
    for server in trio:
        server.stop()
        assert str(auto_files([server])).count(SECRET) == 4
        assert 'parameter "app.jwt_secret" changed to "********"' in server.log_text()
        for file in [server.log_path, *server.data.glob("orochi_*/**/*"), *server.data.glob("pg_wal/0*")]:
            assert not file.is_file() or SECRET.encode() not in file.read_bytes(), file


@pytest.mark.slow
def test_all_servers_change_or_none(trio):
    primary, standby, witness = trio
    assert shown(trio, "work_mem") == {"5MB"}
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda n: run(trio[n % 3], SET, "work_mem" if n % 2 else f"app.n{n}", f"{n + 10}MB"), range(12)))
    assert run(witness, "SELECT count(*), count(DISTINCT setting) FROM orochi.cluster_settings() WHERE managed") == [("21", "7")]
    before = auto_files(trio)

    def refused(sqlstate, text):
        outcome = attempt(primary, SET, "lock_timeout", "1h")
        assert outcome.error[0] == sqlstate and text in outcome.detail, str(outcome)
        assert auto_files(trio) == before and shown([primary, standby], "lock_timeout") == {"0"}

    for line, text in ("a b c", "syntax error"), ("wrok_mem = 1", "wrok_mem"), ("jit = perhaps", "jit"):
        with appended(witness, line):
            refused("F0000", text)
    # The primary writes last.
    obstacle = primary.data / "postgresql.auto.conf.tmp"
    obstacle.mkdir()
    refused("42809", "On primary 1")
    obstacle.rmdir()
    witness.stop()
    refused("08006", "On witness 3")
    partial = attempt(primary, "SELECT member FROM orochi.cluster_settings('port')")
    assert partial.rows == [("1",), ("2",)] and "member 3" in str(partial.notices)
    witness.start()

    run(witness, "ALTER SYSTEM RESET ALL")
    assert "'setting work_mem', 'The setting has one value on node 1, standby 2; another on witness 3.'" in findings(primary, "cluster setting")
    run(primary, SET, "work_mem", "6MB")
    assert "work_mem" not in findings(primary, "cluster setting")


@pytest.mark.slow
def test_new_node_gets_the_settings(make_server):
    servers = first, second = make_server(), make_server()
    for server in servers:
        run(server, "CREATE EXTENSION orochi")
    run(first, SET, "work_mem", "5MB")
    add = f"SELECT orochi.add_node('127.0.0.1', {second.port})"
    with appended(second, "a b c"):
        assert attempt(first, add).error[0] == "F0000"
    run(first, add)
    assert shown(servers, "work_mem") == {"5MB"} and not findings(first, "cluster setting")
    assert attempt(first, SET, "max_prepared_transactions", "0").error[0] == "22023"
    run(second, RESET, "work_mem")
    assert shown(servers, "work_mem") == {"4MB"}


@pytest.mark.slow
def test_limits_restart_in_order(trio):
    primary, standby, witness = trio
    servers = {"primary": primary, "standby": standby, "witness": witness}
    for value, opposite, order in ("120", "32", ["witness", "standby", "primary"]), ("80", "256", ["witness", "primary", "standby"]):
        assert run(witness, SET, "max_connections", value) == [("t",)]
        await_drift(witness, "max_connections")
        assert attempt(witness, SET, "max_locks_per_transaction", opposite).error[0] == "55000"
        while order:
            assert restarts(witness) == [(role, "{max_connections}") for role in order]
            servers[order.pop(0)].restart()
            if len(order) < 2:
                await_standby(primary, "failover_safe")
                primary.wait_for_replay(standby)
        assert shown(trio, "max_connections") == {value} and not restarts(witness)
    assert "insufficient parameter settings" not in standby.log_text()


@pytest.mark.slow
def test_drift_prevents_a_switchover_but_no_failover(trio):
    primary, standby, witness = trio
    standby.configure({"shared_buffers": "20MB", "archive_command": "true elsewhere", "max_connections": 150, "orochi.object_cache_mb": 1,
                       "shared_preload_libraries": "plpgsql, $libdir/orochi"})
    standby.restart()
    await_standby(witness, "failover_safe")
    for name, value in {"wal_level": "replica", "archive_mode": "off", "archive_command": "", "max_wal_senders": 5, "shared_preload_libraries": ""}.items():
        with appended(standby, f"{name} = '{value}'"):
            await_drift(witness, name)
    run(primary, "ALTER SYSTEM SET max_worker_processes = 30")
    await_drift(witness, "max_worker_processes")
    run(primary, "ALTER SYSTEM RESET max_worker_processes")
    # Without an access key, no server contacts S3.
    for name in ("orochi.s3_bucket", "orochi.s3_secret_key"):
        with appended(primary, f"{name} = 'first'"):
            await_drift(witness, name)
            assert name in findings(witness, "replication")
            run(witness, SET, name, "second")
            await_standby(witness, "failover_safe")
    run(standby, "ALTER SYSTEM SET orochi.s3_secret_key = 'third'")
    standby.reload()
    await_drift(witness, "orochi.s3_secret_key")
    primary.crash()
    process.wait_until(lambda: not attempt(standby, "CREATE TABLE t ()").error, 90, "the standby takes over", 0.2)
