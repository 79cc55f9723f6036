"""The health check and the gauges for missing, failing and old backups."""

import time
from contextlib import closing

import pytest

from harness import health, process, settings
from harness.backup_status import DAY, DISCARDED_WAL_FILE, FILE, PUSH_COMMAND, write_discarded_wal, write_status
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]


def test_missing_and_old_backups(make_server):
    def observe():
        gauges = dict(server.query("SELECT name, value::int FROM orochi.metrics() WHERE name ~ '^(backup|restore_point)_'", database="db"))
        return "".join(finding.detail for finding in health.findings(session, "backup").values()), gauges

    server = make_server()
    server.create_database("db")
    session = server.connect("db")
    assert observe() == ("", {"backup_missing": "0"})
    for backup_age, point_age, text, flags in ((None, None, "no backup", "10"), (0, None, "no restore point", "01"), (3 * DAY, 0, "latest backup", "01"),
                                               (0, 3600, "latest restore point", "01"), (DAY, 60, "", "00")):
        write_status(server, last_backup=backup_age, last_point=point_age)
        detail, gauges = observe()
        assert text in detail and bool(detail) == bool(text)
        assert gauges["backup_missing"] + gauges["backup_overdue"] == flags
    assert int(gauges["backup_age_seconds"]) >= DAY > int(gauges["restore_point_age_seconds"]) >= 60
    (server.data / FILE).write_text("{")
    detail, gauges = observe()
    assert FILE in detail and gauges == {"backup_missing": "1"}


def backup_check(server, user="postgres"):
    """The status and the detail of the check's only row."""
    with closing(server.connect(user=user)) as session:
        rows = ok(session, """SELECT status, detail FROM orochi.health() WHERE "check" = 'backup'""")
    assert len(rows) <= 1, rows
    return rows[0] if rows else None


def test_service_errors_and_disabled_backups(make_server):
    gauges = "SELECT name, value::int FROM orochi.metrics() WHERE name ~ '^(backup|restore_point)_'"
    server = make_server()
    server.query("CREATE EXTENSION orochi; CREATE ROLE clerk LOGIN")
    write_status(server, error=None)
    assert backup_check(server)[0] == "ok"
    write_status(server, error="cannot reach s3.example.com")
    assert backup_check(server) == ("warn", "The backup service reports an error: cannot reach s3.example.com.")
    status, detail = backup_check(server, "clerk")
    assert status == "warn" and "example" not in detail
    write_status(server, last_backup=3 * DAY, error="no space")
    assert all(text in backup_check(server)[1] for text in ("no space", "latest backup"))

    write_discarded_wal(server, time.time(), time.time())
    for offset in (DAY, -DAY):
        write_status(server, last_backup=3 * DAY, error="no space", disabled_until=int(time.time()) + offset)
        assert backup_check(server) is None
        assert server.query(gauges) == [("backup_missing", "0")]

    (server.data / FILE).unlink()
    server.configure({"archive_command": PUSH_COMMAND})
    server.reload()
    status, detail = process.wait_until(lambda: backup_check(server), 30, "the missing status is reported")
    assert status == "warn" and "no unused objects are deleted" in detail and "were discarded" in detail
    assert server.query(gauges) == [("backup_missing", "1")]


def test_discarded_wal(make_server):
    server = make_server()
    server.query("CREATE EXTENSION orochi")
    since, until = int(time.time()) - 7200, int(time.time()) - 3600
    start, end = (time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(moment)) for moment in (since, until))
    write_discarded_wal(server, since, until)
    for last_backup in (None, 5000):
        write_status(server, horizon=DAY, last_backup=last_backup)
        status, detail = backup_check(server)
        assert status == "warn"
        for text in ("000000010000000000000007 to 00000001000000000000002A", "512 MB", f"from {start} until the end of the next backup"):
            assert text in detail
    write_status(server, horizon=DAY)
    status, detail = backup_check(server)
    assert status == "ok" and f"from {start} until the end of the first backup after {end} cannot be restored" in detail
    write_status(server, horizon=1800)
    assert backup_check(server) == ("ok", "The latest backup and restore point are on schedule.")
    (server.data / DISCARDED_WAL_FILE).write_text("{")
    status, detail = backup_check(server)
    assert status == "warn" and DISCARDED_WAL_FILE in detail


@pytest.mark.slow
def test_new_servers_need_a_backup_setup(installation):
    def warnings(statement):
        outcome = perform(session, statement)
        assert not outcome.error, outcome
        return [notice for notice in session.notices if "backup" in notice]

    with Cluster(installation, 2) as cluster:
        first, second = (server.init().start() for server in cluster.servers)
        for server in cluster.servers:
            server.query("CREATE EXTENSION orochi")
        session = first.connect()
        write_status(first)
        (warning,) = warnings(f"SELECT orochi.add_node('127.0.0.1', {second.port})")
        assert all(text in warning for text in ("WARNING", "orochi_ctl backup setup", "no restore points"))
        add_standby = f"SELECT orochi.add_standby('127.0.0.1', {process.free_port()})"
        (warning,) = warnings(add_standby)
        assert all(text in warning for text in ("WARNING", "orochi_ctl backup setup", "promoted"))
        write_status(first, disabled_until=int(time.time()) + DAY)
        assert not warnings(add_standby)
        (first.data / FILE).unlink()
        assert not warnings(add_standby)
