"""orochi_ctl init --adopt, on machines with systemd: a standalone server becomes the first node of a deployment."""

import json
import shlex
import sys
from pathlib import Path

import pytest
from test_backup import require_pgbackrest
from test_ctl_backup import DYING, await_point, backup_findings, directory, points, run, together  # noqa: F401
from test_deployment import SECRET, await_health, guide, machines, package, sql  # noqa: F401

from harness import process, settings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3 * settings.TIMEOUT), pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
OLD_DATA = "/var/lib/postgresql/15/main"
NEW_DATA = "/var/lib/postgresql/orochi/5432"
SMALL = " --memory 256MB --timeout 180"
#: Settings of the standalone server, which the deployment inherits.
QUIET = {"shared_preload_libraries": "orochi", "fsync": "off", "orochi.failback_delay": "-1", "orochi.mover_naptime_ms": "60000"}
UNIT = """[Service]
User=postgres
ExecStart={bindir}/postgres -D {data} -c temp_buffers=9MB
KillMode=mixed
KillSignal=SIGINT
Restart=always
[Install]
WantedBy=multi-user.target
"""


@pytest.fixture
def trio(machines):  # noqa: F811
    return machines


@pytest.fixture
def repository(directory):  # noqa: F811
    return directory


def local(machine, statements, database="app", status=0):
    return machine.run(f"runuser -u postgres -- psql -XAtq -v ON_ERROR_STOP=1 {database}", status, statements)


def await_server(machine):
    process.wait_until(lambda: local(machine, "SELECT 1", "postgres", None) == "1", 120, "the server accepts connections", 1)


def append(machine, file, text):
    machine.run(f"cat >> {file}", stdin=text + "\n")


def configure(machine, file, values):
    append(machine, file, "\n".join(f"{name} = '{value}'" for name, value in values.items()))


def create_server(machine):
    """A server with its own unit, whose configuration is in the data directory."""
    bindir = machine.network.bindir
    machine.file("/etc/systemd/system/db.service").write_text(UNIT.format(bindir=bindir, data=OLD_DATA))
    machine.run(f"runuser -u postgres -- {bindir}/initdb --no-sync --data-checksums --auth-local=peer --auth-host=scram-sha-256 {OLD_DATA}")
    configure(machine, f"{OLD_DATA}/postgresql.conf", QUIET | {"unix_socket_directories": "/run/postgresql"})
    machine.run("systemctl enable --now db")
    await_server(machine)
    local(machine, "CREATE DATABASE app", "postgres")
    local(machine, "CREATE EXTENSION orochi; CREATE TABLE t USING columnar AS SELECT 1 AS n")


def single_layout_commands():
    init, join = guide("One node")
    return f"{init} --adopt {OLD_DATA} --unit db{SMALL}", join + SMALL


def login(client, role, host):
    return client.run(f"PGPASSWORD={role} psql -XAtw -U {role} -h {host} -c 'SELECT current_user' app", None)


def test_a_debian_cluster_becomes_a_ring(trio, installation):
    a, b, c = trio
    major = installation.major
    if not Path(f"/usr/lib/postgresql/{major}/bin/initdb").exists():
        pytest.skip("needs Debian's PostgreSQL of the same major version")
    init = guide("Adopting a standalone server")[0].replace("15", str(major)) + SMALL
    join = guide("Three nodes")[1] + SMALL
    etc = f"/etc/postgresql/{major}/main"
    no_checksums = "--no-data-checksums" if major >= 18 else ""
    a.run(f"pg_createcluster {major} main --locale C -e UTF8 -- --no-sync {no_checksums}")
    configure(a, f"{etc}/pg_ctl.conf", {"pg_ctl_options": f"-p {installation.bindir}/postgres"})
    a.run(f"sed -i \"/^pg_ctl_options = ''/d\" {etc}/pg_ctl.conf")
    configure(a, f"{etc}/conf.d/own.conf", QUIET | {
        "shared_preload_libraries": "orochi, pg_stat_statements", "timezone": "Asia/Tokyo", "max_locks_per_transaction": "80", "huge_pages": "off",
        "orochi.s3_secret_key": SECRET, "log_statement": "ddl"})
    append(a, f"{etc}/pg_hba.conf", "hostssl app teller 10.0.0.0/24 scram-sha-256")
    a.run(f"sed -i '1i local app clerk peer map=staff' {etc}/pg_hba.conf")
    append(a, f"{etc}/pg_ident.conf", "staff root clerk")
    for machine in trio:
        machine.run("install -d -o postgres /srv/space")
    a.run(f"systemctl daemon-reload; systemctl start postgresql@{major}-main")
    await_server(a)
    local(a, """CREATE DATABASE app; CREATE DATABASE other; CREATE TABLESPACE space LOCATION '/srv/space';
        CREATE ROLE teller LOGIN PASSWORD 'teller'; CREATE ROLE clerk LOGIN PASSWORD 'clerk';
        ALTER SYSTEM SET work_mem = '7MB'; ALTER SYSTEM SET listen_addresses = 'localhost';""", "postgres")
    local(a, "CREATE TABLE elsewhere TABLESPACE space AS SELECT 7 AS n", "other")
    local(a, """CREATE EXTENSION orochi; SELECT orochi.set_cluster_setting('lock_timeout', '77s');
        CREATE TABLE t (key int) USING columnar; SELECT orochi.create_distributed_table('t', 'key', 3); INSERT INTO t SELECT generate_series(1, 100);
        GRANT SELECT ON t TO teller""")
    assert "admits clients only with TLS" in a.run(init.split("--tls")[0], 1)

    output = run(a, init)
    assert "orochi.s3_secret_key" in output and "tablespace directories /srv/space" in output and "will listen on all addresses" in output
    assert a.run(f"tail -n 1 {etc}/start.conf; test ! -e /var/lib/postgresql/{major}/main") == "disabled"
    assert "Assertion failed" in a.run(f"systemctl start postgresql@{major}-main", 1)
    run(b, join)
    assert "every node can fail over" in run(c, join.replace(a.host, b.host))
    assert ": write" not in run(a, init)

    shown = "SHOW timezone; SHOW max_locks_per_transaction; SHOW work_mem; SHOW lock_timeout; SHOW wal_log_hints; SHOW max_connections; SHOW shared_buffers;"
    secret = f"SELECT count(*) FROM pg_file_settings WHERE name = 'orochi.s3_secret_key' AND setting = '{SECRET[:3]}' || '{SECRET[3:]}';"
    for machine in trio:
        for port in 5432, 5433:
            server = f"host={machine.host} port={port} dbname=app"
            assert sql(a, server, shown + secret).split() == ["Asia/Tokyo", "80", "7MB", "77s", "on", "200", "32MB", "1"]
            assert sql(a, server, "SHOW shared_preload_libraries") == "orochi, pg_stat_statements"
            assert sql(a, server, "SHOW huge_pages") == ("off" if (machine, port) == (a, 5432) else "try")
        assert local(machine, "SELECT datcollate FROM pg_database WHERE datname = 'app'") == "C"
        assert login(c, "teller", machine.host) == "teller"
        assert "no pg_hba.conf entry" in login(c, "clerk", machine.host)
        assert login(machine, "clerk", "/run/postgresql") == "clerk"
    run(c, "orochi_ctl rebalance")
    assert c.run(f"PGPASSWORD=teller psql -XAtw -U teller -h {c.host} -c 'SELECT sum(key) FROM t' app") == "5050"

    a.power_off()
    standby = f"host={b.host} port=5433 dbname=other target_session_attrs=read-write"
    process.wait_until(lambda: sql(b, standby, "TABLE elsewhere", None) == "7", 120, "the adopted node has failed over", 1)
    a.power_on()
    assert await_health(a)[0] == "b:5433"
    assert a.run(f"systemctl is-active postgresql@{major}-main", 3) == "inactive"
    assert sql(a, f"host={a.host} dbname=other", "TABLE elsewhere") == "7"


@pytest.mark.once
def test_refusals_change_nothing(trio):
    a = trio[0]
    create_server(a)
    init, _ = single_layout_commands()
    local(a, """CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LOCALE 'C';
        CREATE DATABASE mixed TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C.UTF-8';""")
    for database in "latin", "mixed":
        local(a, "CREATE EXTENSION orochi", database)
    a.file("/etc/systemd/system/idle.service").write_text("[Service]\nExecStart=/bin/true\n")
    snapshot = f"find /etc/orochi /etc/systemd -type f | sort; ls /var/lib/postgresql; cat {OLD_DATA}/*.conf; head -n 3 {OLD_DATA}/postmaster.pid"
    before = a.run(snapshot)

    output = run(a, f"{init} --dry-run")
    assert f"would move {OLD_DATA} to {NEW_DATA}" in output and "would create" not in output
    assert "would move" in a.run(f"{init} --database mixed --dry-run")
    assert "need each other" in a.run(init.replace("--unit db", ""), 1)
    refusals = {"--adopt /srv": "not a data directory", "--unit missing": "has no unit", "--unit idle": "was not started by idle.service",
                "--database missing": "cannot inspect", "--database postgres": "does not have the extension", "--database latin": "needs UTF8",
                "--database mixed --layout ring": "new nodes cannot match", "--locale C": "omit --locale", "--data-root /srv/data": "different file systems",
                f"--data-root {OLD_DATA}/inner": "is inside", "--set work_mem=much": "invalid value"}
    for options, message in refusals.items():
        assert message in a.run(f"{init} {options}", 1)

    additions = [("postgresql.conf", "max_connections = 90", "waits for a restart"),
                 ("postgresql.conf", "orochi.s3_ca_file = 'ca.crt'", "refers to the data directory"),
                 ("pg_hba.conf", "host all all 0.0.0.0/0 trust", "without a password"),
                 ("pg_hba.conf", "host all @admins samehost scram-sha-256", "includes other files"),
                 ("pg_hba.conf", "host all all samehost unknown", "is invalid")]
    a.run(f"install -m 644 /dev/null {OLD_DATA}/admins")
    for name, line, message in additions:
        append(a, f"{OLD_DATA}/{name}", line)
        assert message in a.run(init, 1)
        a.run(f"truncate --size=-{len(line) + 1} {OLD_DATA}/{name}")
    assert "would break" in a.run(f"ln -s ../wal {OLD_DATA}/link; {init}", 1)
    assert "of PostgreSQL 14" in a.run(f"rm {OLD_DATA}/link; install -D /dev/null old/global/pg_control; echo 14 > old/PG_VERSION; {init} --adopt old", 1)
    assert a.run(snapshot) == before

    other = {"repository": "/srv/backups", "standalone": {"data": "/srv/old", "unit": "idle"}}
    a.file("/etc/orochi/backup.json").write_text(json.dumps(other))
    assert "is for the server in /srv/old" in a.run(init, 1)
    a.file("/etc/orochi/backup.json").unlink()
    local(a, "ALTER SYSTEM SET orochi.advertise_host = 'a.example.com'")
    a.run("systemctl restart db")
    await_server(a)
    local(a, "SELECT orochi.add_standby('b.example.com', 5432)")
    assert "already a member of a cluster" in a.run(init, 1)


@pytest.mark.once
def test_a_killed_adoption_is_finished_by_repeating_it(trio):
    a, b, c = trio
    create_server(a)
    init, join = single_layout_commands()
    local(a, "ALTER SYSTEM SET work_mem = '7MB'; ALTER SYSTEM SET archive_command = 'true'; ALTER ROLE postgres VALID UNTIL '2000-01-01'")
    targets = ["adoption.json$", "orochi-adopted.conf$", "deployment.json$", "orochi/pg_hba.conf$", "orochi-5432.service$", "main/postgresql.auto.conf$",
               "orochi/5432$"]
    for number, target in enumerate(targets):
        a.run(f"{shlex.join([sys.executable, '-c', DYING, target])} {init}; true", 137)
        if number > 0:
            assert "adoption is unfinished" in a.run(guide("One node")[0], 1)
        if target == "deployment.json$":
            a.power_off()
            a.power_on()
            assert "Assertion failed" in a.run("systemctl start db", 1)
    assert "adoption is unfinished" in a.run(join, 1)
    with a.spawn(f"echo $$ > pid; exec {init}") as interrupted:
        assert any("start orochi-5432" in line for line in interrupted.stdout)
        a.run("kill -9 $(cat pid)")
    run(a, init)
    a.run(f"test ! -e /etc/orochi/adoption.json -a ! -e {NEW_DATA}/postgresql.conf; grep -q work_mem /etc/orochi/before-adoption/postgresql.auto.conf")
    assert "already belongs to a deployment" in a.run(f"{init} --adopt /srv", 1)
    run(b, join)
    assert "every node can fail over" in run(c, join)
    await_health(a)
    run(a, "orochi_ctl switchover")
    assert await_health(a) == ["b:5432"]
    assert local(b, "TABLE t; SHOW work_mem; SHOW temp_buffers; SHOW wal_log_hints").split() == ["1", "7MB", "9MB", "off"]
    run(a, f"{init} --set work_mem=8MB")
    process.wait_until(lambda: local(a, "SHOW work_mem") == "8MB", 60, "--set overrides the former ALTER SYSTEM", 1)


def archived_segments(repository, machine):
    """The numbers of the machine's first node's WAL segments."""
    system = local(machine, "SELECT mod(system_identifier + 2::numeric ^ 64, 2::numeric ^ 64)::numeric(20) FROM pg_control_system()")
    names = [path.name for path in repository.rglob("0000*-*") if system in str(path) and path.name[24] == "-"]
    return sorted({int(name[8:16], 16) * 256 + int(name[16:24], 16) for name in names})


@pytest.mark.once
@pytest.mark.parametrize("layout", ["single", "ring"])
def test_backups_continue(repository, trio, installation, layout):
    require_pgbackrest(installation)
    a, b, c = trio
    create_server(a)
    init, join = single_layout_commands()
    init += f" --layout {layout}"
    run(a, f"orochi_ctl backup setup --repository {repository} -D {OLD_DATA} --unit db --database app --point-interval 30s")
    run(a, "orochi_ctl backup point standalone")
    local(a, "UPDATE t SET n = 2")
    assert "backups depend on archive_mode" in a.run(f"{init} --set archive_mode=off", 1)

    a.run(f"{shlex.join([sys.executable, '-c', DYING, 'orochi/5432$'])} {init}; true", 137)
    run(a, init)
    a.run("test ! -e /etc/orochi/backup.json -a ! -e /etc/orochi/pgbackrest.conf; systemctl is-active orochi-backup; systemctl is-enabled orochi-backup")
    assert a.run("ls /etc/systemd/system/db.service.d") == "orochi-adopted.conf"
    segment = local(a, "UPDATE t SET n = 3; SELECT pg_walfile_name(pg_switch_wal())")
    process.wait_until(lambda: list(repository.rglob(f"{segment}-*")), 120, "WAL is archived before any machine has joined", 1)
    run(b, join)
    run(c, join)
    archiving = "SHOW archive_mode; SHOW archive_command; SHOW archive_timeout; SHOW restore_command"
    assert local(a, archiving) == local(b, archiving) == local(c, archiving)
    await_point(b, 1 if layout == "single" else 3)
    process.wait_until(lambda: not backup_findings(a), 120, "the backups are healthy", 3)
    segments = archived_segments(repository, a)
    assert len(segments) > 3 and segments == list(range(segments[0], segments[-1] + 1))
    assert "standalone" in [point["name"] for point in points(c)]

    together(dict.fromkeys(trio, "orochi_ctl restore --point standalone --yes"))
    await_health(a)
    assert local(a, "TABLE t; SHOW temp_buffers").split() == ["1", "9MB"]
