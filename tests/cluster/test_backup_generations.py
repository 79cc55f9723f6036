"""Gaps, outages, copies, replaced servers and growth: each leaves backups that restore. Most cases need only standalone servers."""

import json
import re
import shlex
import subprocess
import sys
import time

import pytest
from test_ctl_backup import (  # noqa: F401
    NO_RESTART,
    backup_findings,
    deploy,
    directory,
    guide,
    network,
    points,
    renew,
    run,
    sql,
    store,
    together,
)
from test_deployment import ROOT, await_health, package  # noqa: F401

from harness import process, settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2 * settings.TIMEOUT), pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
RELEASE_0_5_0 = "a777e613"
DATA = "/var/lib/postgresql/disk/main"
SERVER = f"-D {DATA} --unit db"
#: Runs orochi_ctl with a clock that is ahead by the days of the first argument.
LATER = """import runpy, shutil, sys, time
now, days = time.time, int(sys.argv[1])
time.time = lambda: now() + days * 86400
del sys.argv[:2]
runpy.run_path(shutil.which(sys.argv[0]), run_name="__main__")"""


def later(days, command):
    return f"{shlex.join([sys.executable, '-c', LATER, str(days)])} {command}"


def write_unit(machine, data=DATA):
    machine.file("/etc/systemd/system/db.service").write_text(
        f"[Service]\nUser=postgres\nExecStart={machine.network.bindir}/postgres -D {data} -c config_file=/etc/postgresql/db.conf\n"
        "KillMode=mixed\nKillSignal=SIGINT\n[Install]\nWantedBy=multi-user.target\n")
    machine.run("systemctl daemon-reload; systemctl enable db")


def prepare_machine(machine):
    """Has a unit and its configuration, but no data."""
    machine.install()
    lines = ["shared_preload_libraries = orochi", "fsync = off", "shared_buffers = 32MB", "unix_socket_directories = '/run/postgresql'", "archive_mode = on",
             "archive_command = 'true'", "listen_addresses = '*'", f"orochi.advertise_host = '{machine.host}'", "hba_file = '/etc/postgresql/hba.conf'",
             "max_worker_processes = 24", "wal_log_hints = on", "max_prepared_transactions = 100"]
    machine.file("/etc/postgresql/db.conf").write_text("".join(f"{line}\n" for line in lines))
    machine.file("/etc/postgresql/hba.conf").write_text("local all,replication all trust\nhost all,replication all samenet trust\n")
    machine.run("chmod 644 /etc/postgresql/*; install -d -o postgres /var/lib/postgresql/disk")
    write_unit(machine)


def create_server(machine):
    machine.run(f"""runuser -u postgres -- {machine.network.bindir}/initdb --no-sync -k -E UTF8 {DATA}; systemctl start db
        until runuser -u postgres -- createdb app; do sleep 1; done""")
    sql(machine, "CREATE EXTENSION orochi")


@pytest.fixture
def original(network, directory):  # noqa: F811
    """A standalone server with backups, and the table t."""
    machine = network.machines[0]
    prepare_machine(machine)
    create_server(machine)
    sql(machine, "CREATE TABLE t USING columnar AS SELECT 1 AS n")
    run(machine, f"orochi_ctl backup setup --repository {directory} {SERVER} --database app --point-interval 1h --wal-limit 48MB")
    return machine


def names(machine):
    return [point["name"] for point in points(machine) if not point["name"].startswith(("setup_", "scheduled_"))]


def switch_wal(machine):
    """Returns a segment that is not empty."""
    return sql(machine, "CREATE TABLE filler (); DROP TABLE filler; SELECT pg_walfile_name(pg_switch_wal())")


def queued(machine):
    return int(sql(machine, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"))


def await_archiver(machine):
    process.wait_until(lambda: not queued(machine), 120, "the WAL is archived", 0.5)


def restored(machine, options):
    run(machine, f"orochi_ctl restore --yes {options}")
    return sql(machine, "TABLE t")


def test_second_setup_begins_a_generation(original, directory):  # noqa: F811
    run(original, "orochi_ctl backup point first; orochi_ctl backup setup --keep-days 10")
    assert len(list(directory.glob("backup/*"))) == 1, "a changed option continues the generation"
    run(original, "orochi_ctl backup disable --yes")
    sql(original, "UPDATE t SET n = 2")
    switch_wal(original)
    await_archiver(original)
    run(original, f"orochi_ctl backup setup --repository {directory} {SERVER} --database app; orochi_ctl backup point second; orochi_ctl backup verify")
    assert names(original) == ["first", "second"]
    assert restored(original, "--point first") == "1"
    assert restored(original, "--point second") == "2"

    run(original, later(13, "orochi_ctl backup now"))
    assert names(original) == ["first", "second"]
    run(original, later(15, "orochi_ctl backup now"))
    assert len(list(directory.glob("backup/*"))) == 1 and not names(original)
    run(original, "orochi_ctl backup verify")


def test_no_point_leads_across_a_gap(original, directory):  # noqa: F811
    run(original, "orochi_ctl backup point before")
    switch_wal(original)
    lost = switch_wal(original)
    run(original, "orochi_ctl backup point damaged; systemctl stop orochi-backup")
    next(directory.glob(f"archive/*/*/*/{lost}-*")).unlink()
    sql(original, "UPDATE t SET n = 2; SELECT FROM orochi.create_restore_point('unreachable')")
    run(original, "systemctl start orochi-backup; orochi_ctl backup point after")
    assert names(original) == ["before", "after"]
    assert f"1 restore points are omitted, because the archive of node 1 lacks {lost}" in run(original, "orochi_ctl backup list")
    assert lost in run(original, "orochi_ctl restore --yes --delete-old-data --point damaged", 1)
    sql(original, "UPDATE t SET n = 3")
    assert restored(original, "--point after") == "2"


def test_outage_has_a_bound(original, directory):  # noqa: F811
    run(original, "orochi_ctl backup point before")
    directory.chmod(0)
    for _ in range(10):
        switch_wal(original)
    process.wait_until(lambda: queued(original) <= 3, 120, "the queue is within its limit", 1)
    assert re.search(r"discarded.* 48 MB|48 MB.*discarded", backup_findings(original), re.S)
    directory.chmod(0o700)
    sql(original, "UPDATE t SET n = 2")
    switch_wal(original)
    run(original, "orochi_ctl backup point after")
    process.wait_until(lambda: not backup_findings(original), 120, "the backups are healthy", 2)
    assert restored(original, "--point after") == "2"
    assert restored(original, "--point before") == "1"


def test_restore_to_any_moment(original):
    time.sleep(1)
    moments = {}
    for value in 2, 3, 4:
        moments[value] = sql(original, f"UPDATE t SET n = {value}; SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US UTC')")
    # The first is not archived yet. The last has no commit after it, and belongs to an earlier generation by then.
    for value in 3, 2, 4:
        assert restored(original, f"--time '{moments[value]}'") == str(value)
    sql(original, "UPDATE t SET n = 5")
    assert restored(original, "--time '2100-01-01 00:00 UTC'") == "5"


def test_old_data_is_deleted_only_for_an_intact_backup(network, directory):  # noqa: F811
    machine = network.machines[0]
    prepare_machine(machine)
    machine.run("mount -t tmpfs -o size=500m,uid=postgres tmpfs /var/lib/postgresql/disk")
    create_server(machine)
    sql(machine, "CREATE TABLE t AS SELECT 1 AS n")
    run(machine, f"orochi_ctl backup setup --repository {directory} {SERVER} --database app")
    sql(machine, "UPDATE t SET n = 2")
    for pattern in "backup/*/*F/bundle/1", f"archive/*/*/*/{sql(machine, 'SELECT max(wal_file) FROM orochi.restore_points')}-*":
        file = next(directory.glob(pattern))
        intact = file.read_bytes()
        file.write_bytes(intact[:300] + bytes(100) + intact[400:])
        assert "damaged files" in run(machine, "orochi_ctl restore --latest --yes --delete-old-data", 1)
        assert sql(machine, "TABLE t") == "2"
        file.write_bytes(intact)
    assert restored(machine, "--latest --delete-old-data") == "1"
    assert machine.run("ls /var/lib/postgresql/disk") == "main"


def test_drill_and_takeover(network, original, directory):  # noqa: F811
    other = network.machines[1]
    prepare_machine(other)
    restore = f"--latest --repository {directory} {SERVER}"
    assert "--copy would replace" in run(original, "orochi_ctl restore --copy --latest --yes", 1)
    assert "original is still running" in run(other, f"orochi_ctl restore --yes {restore}", 1)

    other.run(f"mount --bind -o ro {directory} {directory}")
    assert restored(other, f"--copy {restore}") == "1"
    assert sql(other, "SELECT count(*) > 0, bool_or(scheduled) FROM orochi.jobs") == "t|f"
    sql(other, "UPDATE t SET n = -1")
    switch_wal(other)
    await_archiver(other)
    other.run(f"umount {directory}")
    assert "belongs to its original" in run(other, f"orochi_ctl backup setup --repository {directory} {SERVER} --database app", 1)

    sql(original, "UPDATE t SET n = 2")
    run(original, "orochi_ctl backup point last")
    sql(original, "UPDATE t SET n = 3")
    original.power_off()
    assert restored(other, restore) == "2"
    original.power_on()
    process.wait_until(lambda: "has replaced the data" in original.logs()["db.log"], 60, "the old server refuses to start", 0.5)
    original.run(f"mount -t tmpfs -o uid=postgres unmounted {directory}; ! systemctl start db; umount {directory}; ! systemctl is-active db")

    run(original, "orochi_ctl restore --cancel --yes")
    run(original, "orochi_ctl backup point revived")
    assert sql(original, "TABLE t") == "3" and restored(other, "--latest") == "2"


def test_backups_follow_pg_upgrade(original, directory):  # noqa: F811
    run(original, "orochi_ctl backup point old; systemctl stop db")
    new = "/var/lib/postgresql/disk/new"
    bindir = original.network.bindir
    original.run(f"""cd /var/lib/postgresql; runuser -u postgres -- sh -ec '{bindir}/initdb --no-sync -k -E UTF8 {new}
        {bindir}/pg_upgrade --link --no-sync -b {bindir} -d {DATA} -D {new} -o "-c shared_preload_libraries=orochi" -O "-c shared_preload_libraries=orochi"
        cp {DATA}/postgresql.auto.conf {new}'""")
    write_unit(original, new)
    original.run("systemctl start db; until runuser -u postgres -- psql app -c 'UPDATE t SET n = 2'; do sleep 1; done")
    run(original, f"orochi_ctl backup setup -D {new}; orochi_ctl backup point new")
    assert restored(original, "--point old") == "1"
    assert restored(original, "--point new") == "2"


def test_server_gains_a_node_and_a_standby(network, original, directory):  # noqa: F811
    node, standby = network.machines[1:3]
    setup = f"orochi_ctl backup setup --repository {directory} {SERVER} --database app"
    run(original, "orochi_ctl backup point alone")
    prepare_machine(standby)
    run(standby, f"runuser -u postgres -- orochi_ctl create-standby -D {DATA} --primary 'host={original.host} dbname=app' --host {standby.host} --port 5432"
                 " --config-file /etc/postgresql/db.conf; systemctl start db; until runuser -u postgres -- psql app -c SELECT; do sleep 1; done")
    run(original, "orochi_ctl backup point with_standby")
    run(standby, setup)

    prepare_machine(node)
    create_server(node)
    assert "backup" in sql(original, f"SELECT orochi.add_node('{node.host}', 5432)")
    run(node, setup)
    sql(original, "CREATE TABLE d AS SELECT generate_series(1, 100) AS id; SELECT orochi.create_distributed_table('d', 'id', 4)")
    run(node, "orochi_ctl backup point two_nodes")
    assert names(node) == ["alone", "with_standby", "two_nodes"] and len(points(node)[-1]["nodes"]) == 2
    sql(original, "DELETE FROM d")

    restore = "orochi_ctl restore --point two_nodes --yes"
    assert "of the old cluster is running" in run(original, restore, 1)
    for machine in standby, node, original:
        machine.run("systemctl stop db")
    together(dict.fromkeys([original, node], restore))
    assert sql(node, "SELECT count(*) FROM d") == "100"
    standby.run("systemctl start db", 1)
    run(node, "orochi_ctl backup point restored; orochi_ctl backup verify; orochi_ctl backup disable --yes; systemctl stop db")
    assert restored(original, "--point alone") == "1"


def test_repository_of_0_5_0(network, directory, tmp_path):  # noqa: F811
    """It has a restore on a later timeline, and a point that leads across a gap."""
    machine = network.machines[0]
    prepare_machine(machine)
    create_server(machine)
    subprocess.run(f"git -C {ROOT} archive {RELEASE_0_5_0} bin | tar -x", shell=True, cwd=tmp_path, check=True)
    subprocess.run([sys.executable, tmp_path / "bin/bundle.py", machine.file("/srv/orochi_ctl")], check=True)
    bindir = f"--bindir {network.bindir}"
    setup = f"./orochi_ctl backup setup --repository {directory} {SERVER} --database app {bindir}"
    sql(machine, "CREATE TABLE t AS SELECT 1 AS n")
    run(machine, f"chmod 755 .; {setup}; ./orochi_ctl backup point first {bindir}")
    sql(machine, "UPDATE t SET n = 2")
    run(machine, f"./orochi_ctl backup point undone {bindir}; ./orochi_ctl restore --point first --yes {bindir}")
    sql(machine, "UPDATE t SET n = 3")
    run(machine, f"./orochi_ctl backup point second {bindir}; ./orochi_ctl backup disable --yes {bindir}")
    switch_wal(machine)
    await_archiver(machine)
    run(machine, f"{setup}; ./orochi_ctl backup point broken {bindir}")

    machine.run("cp $(command -v orochi_ctl) orochi_ctl; systemctl restart orochi-backup")
    sql(machine, "UPDATE t SET n = 4")
    run(machine, "orochi_ctl backup point continued")
    assert names(machine) == ["first", "undone", "second", "continued"]
    assert {point["generation"] for point in points(machine)} == {"initial"}
    for name, value in {"undone": "2", "second": "3", "continued": "4"}.items():
        assert restored(machine, f"--point {name}") == value


def test_promotions_avoid_the_timelines_of_the_archive(network, store, directory):  # noqa: F811
    a, b, _ = machines = network.machines[:3]
    deploy(machines, "One node", NO_RESTART)
    run(a, f"orochi_ctl backup setup --repository {directory} --point-interval 20s")
    archive = next(directory.glob("archive/*/*-1"))
    sql(b, "SELECT pg_promote()")
    process.wait_until(lambda: "does not archive" in b.logs()["orochi-5432.log"], 60, "the archive_command refuses", 1)
    assert not list(archive.glob("00000002*"))
    b.run("systemctl restart orochi-5432")
    await_health(a)

    # As from a primary that was lost before any standby had seen its timeline.
    a.run(f"""printf '1\\t0/1000028\\tno recovery target specified\\n' > /run/00000002.history; runuser -u postgres -- pgbackrest \
        --config=/var/lib/postgresql/orochi/shared/pgbackrest.conf --stanza={archive.parent.name} archive-push /run/00000002.history""")
    copy = b.file("/var/lib/postgresql/orochi/5432/pgsql_tmp.timelines/00000002.history")
    process.wait_until(copy.exists, 60, "the standby knows the timeline", 1)
    run(a, "orochi_ctl switchover")
    assert await_health(a) == ["b:5432"]
    sql(b, "CREATE TABLE t AS SELECT 1 AS n")
    assert switch_wal(b).startswith("00000003")
    moment = sql(b, "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US UTC')")
    sql(b, "UPDATE t SET n = 2")
    run(a, "orochi_ctl backup point later; orochi_ctl backup verify")
    together(dict.fromkeys(machines, f"orochi_ctl restore --time '{moment}' --yes"))
    assert sql(a, "TABLE t") == "1"


def test_copy_in_another_network(network, store):  # noqa: F811
    original, staging = network.machines[:3], network.machines[4:7]
    deploy(original, "One node", NO_RESTART + " --allow 10.0.0.0/30 --set work_mem=7MB")
    sql(original[0], "CREATE TABLE t AS SELECT 1 AS n")
    run(original[0], guide("Set up")[0])
    renew(*staging)
    command = guide("A copy for drills and staging")[0] + " --memory 256MB --yes --port 6000 --unset work_mem"
    assert "is outside 10.0.0.0/30" in run(staging[0], command.replace("--allow 10.0.0.0/24", ""), 1)
    together(dict.fromkeys(staging, command))
    assert await_health(staging[0]) == ["e:6000"]
    settings_and_rows = "SELECT current_setting('work_mem'), current_setting('ssl'), current_setting('orochi.s3_read_only'), n FROM t"
    assert staging[0].run("runuser -u postgres -- psql -XAtq -p 6000 app", stdin=settings_and_rows) == "4MB|on|on|1"
    run(original[0], "orochi_ctl backup point later")
    assert await_health(original[0]) == ["a:5432"]
    assert len({backup["generation"] for backup in json.loads(original[0].run("orochi_ctl backup list --json"))["backups"]}) == 1
