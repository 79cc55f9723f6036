"""orochi_ctl upgrade within a major version, and the exclusion of concurrent changes, on machines with systemd."""

import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest

from cluster.test_deployment import SMALL, await_health, deploy, guide, kill_at, machines, package, sql, writing  # noqa: F401
from harness import process, settings

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.timeout(3 * settings.TIMEOUT),
              pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
OLD_SCRIPT = Path(__file__).parents[1] / "files/orochi--0.5.0.sql"
UPGRADE = "orochi_ctl upgrade --timeout 180"
VERSIONS = "SELECT string_agg(extversion, ' ' ORDER BY extname) FROM pg_extension WHERE extname IN ('orochi', 'timescaledb')"


def install_old_files(machine, installation):
    """Gives the machine its own files, in which the extension has the SQL objects of 0.5.0. The library is the current one."""
    extensions = installation.sharedir / "extension"
    shutil.copy(OLD_SCRIPT, machine.file("/srv"))
    for name, directory in ("extension", extensions), ("bin", installation.bindir):
        machine.run(f"""mkdir -p {name}/upper {name}/work
            mount -t overlay overlay -o lowerdir={directory},upperdir={name}/upper,workdir={name}/work {directory}""")
    machine.run(f"""install -m 644 {OLD_SCRIPT.name} {extensions}; cp {extensions}/orochi.control .
        sed -i "s/^default_version.*/default_version = '0.5.0'/" {extensions}/orochi.control""")


def install_new_files(machine, installation):
    machine.run(f"install -m 644 orochi.control {installation.sharedir}/extension")
    for name in "postgres", "orochi_ctl":
        machine.run(f"cd {installation.bindir}; cp -p {name} new; mv new {name}")


def on_servers(machine, hosts, query, ports=(5432, 5433), database="app"):
    return [sql(machine, f"host={other.host} port={port} dbname={database}", query) for other in hosts for port in ports]


def backup_services(hosts):
    return {(machine.host, machine.run("systemctl show --value --property=MainPID orochi-backup")) for machine in hosts}


def await_output(machine, message):
    output = machine.file("/srv/output")
    process.wait_until(lambda: output.exists() and message in output.read_text(), 180, f"{machine.host} prints {message}", 0.05)


@contextmanager
def blocking_the_update(machine, server):
    """ALTER EXTENSION waits for this transaction."""
    script = f"PGPASSFILE=/etc/orochi/pgpass PGSSLROOTCERT=ca.crt psql -XAtq -v ON_ERROR_STOP=1 -U postgres '{server}'"
    with machine.spawn(script) as session:
        session.stdin.write("BEGIN; UPDATE pg_extension SET extversion = extversion WHERE extname = 'orochi' RETURNING 'locked';\n")
        session.stdin.flush()
        assert session.stdout.readline() == "locked\n"
        yield


def test_rolling_upgrade(machines, installation):  # noqa: F811
    a, b, c = machines
    for machine in machines:
        install_old_files(machine, installation)
    server = deploy(machines)
    current = sql(a, server, "SELECT orochi.version()")
    sql(a, server, "CREATE EXTENSION timescaledb VERSION '2.12.98'")
    sql(a, f"host={b.host}", "CREATE DATABASE other")
    sql(a, f"host={b.host} dbname=other", "CREATE EXTENSION orochi")
    old_cluster_version = int(sql(a, server, "SELECT orochi.cluster_version()"))
    started = on_servers(a, machines, "SELECT pg_postmaster_start_time()")
    services = backup_services(machines)

    for machine in a, b:
        install_new_files(machine, installation)
    assert f"{c.host} does not have PostgreSQL" in a.run(UPGRADE, 1)
    install_new_files(c, installation)
    assert "--link does not apply" in a.run(f"{UPGRADE} --link", 1)
    assert "no unfinished major upgrade" in a.run(f"{UPGRADE} --cancel", 1)
    assert a.run(f"{UPGRADE} --check").count("would restart standby") == 3
    assert on_servers(a, machines, "SELECT pg_postmaster_start_time()") == started

    with writing(a, server):
        kill_at(a, f"{UPGRADE} --restart-only", "restart primary")
        assert "repeat this command without --restart-only" in b.run(f"{UPGRADE} --restart-only")
    assert not set(started) & set(on_servers(a, machines, "SELECT pg_postmaster_start_time()"))
    assert set(on_servers(a, machines, VERSIONS)) == {"0.5.0 2.12.98"}
    assert int(sql(a, server, "SELECT orochi.cluster_version()")) == old_cluster_version
    process.wait_until(lambda: all(pid != "0" and (host, pid) not in services for host, pid in backup_services(machines)), 60, "the services restart", 1)

    with writing(a, server):
        with blocking_the_update(a, f"host={b.host} dbname=other"):
            upgrade = c.spawn(f"{UPGRADE} &> output")
            await_output(c, "other transactions hold locks")
        assert upgrade.wait(settings.TIMEOUT) == 0, c.run("cat output")
    assert "is complete" in c.run("cat output")
    await_health(a)
    process.wait_until(lambda: set(on_servers(a, machines, VERSIONS)) == {f"{current} 2.12.97"}, 60, "the standbys replay the updates", 1)
    assert sql(a, f"host={b.host} dbname=other", VERSIONS) == current
    assert int(sql(a, server, "SELECT orochi.cluster_version()")) > old_cluster_version

    services = backup_services(machines)
    repeated = a.run(UPGRADE)
    assert "restart standby" not in repeated and "restart primary" not in repeated and " in the database " not in repeated
    assert backup_services(machines) == services


def test_changes_exclude_each_other(machines, installation):  # noqa: F811
    a, b, c, d, e = machines[0].network.machines
    for machine in d, e:
        machine.install()
    for machine in a, b, c, d:
        install_old_files(machine, installation)
    server = deploy(machines, "One node", concurrently=True)
    join = guide("One node")[1] + SMALL

    # A new machine counts before it has a server.
    joining = d.spawn(f"{join} --host {d.host} &> output & echo $! > pid; wait $!")
    await_output(d, "write /etc/orochi")
    d.run("kill -STOP $(cat pid)")
    assert f"orochi_ctl join is running on {d.host}" in e.run(f"{join} --host {e.host}", 1)
    assert f"orochi_ctl join is running on {d.host}" in b.run(UPGRADE, 1)
    d.run("kill -CONT $(cat pid)")
    assert joining.wait(settings.TIMEOUT) == 0, d.run("cat output")
    assert not e.file("/etc/orochi/deployment.json").exists()

    # The lock ends with the command. The witness is updated too.
    for machine in a, b, c, d:
        install_new_files(machine, installation)
    await_health(a)
    a.run(f"{UPGRADE} --restart-only")
    with blocking_the_update(a, f"host={c.host} dbname=app"):
        upgrade = b.spawn(f"{UPGRADE} &> output & echo $! > pid; wait $!")
        await_output(b, "other transactions hold locks")
        for machine, command in (a, UPGRADE), (a, f"orochi_ctl remove {d.host}"), (e, f"{join} --host {e.host}"), (d, join):
            assert f"orochi_ctl upgrade is running on {b.host}" in machine.run(command, 1)
        assert "another orochi_ctl is working" in b.run(UPGRADE, 1)
        b.run("kill -KILL $(cat pid)")
        upgrade.wait()
    sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'orochi_ctl change %'"
    process.wait_until(lambda: set(on_servers(a, [a, b, c, d], sessions, [5432])) == {"0"}, 10, "the sessions end", 0.5)
    assert "is complete" in d.run(UPGRADE)
    assert sql(a, f"host={c.host} dbname=app", VERSIONS) == sql(a, server, "SELECT orochi.version()")
