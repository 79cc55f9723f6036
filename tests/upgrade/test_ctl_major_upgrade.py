"""The installation guide's major upgrade of a deployment, on machines with systemd."""

import json
import os
import re
import shlex
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster.test_deployment import ROOT, SECRET, await_health, deploy, layout, machines, sql, writing  # noqa: F401
from harness import namespaces, process, settings
from harness.server import Installation

TARGET = os.environ.get("OROCHI_UPGRADE_TO")
pytestmark = [pytest.mark.slow, pytest.mark.timeout(4 * settings.TIMEOUT),
              pytest.mark.skipif(not (TARGET and settings.COLUMNAR), reason="OROCHI_UPGRADE_TO names no other major's pg_config")]
DATA = "/var/lib/postgresql/orochi"
SCHEMA = """CREATE TABLE kinds AS SELECT generate_series(0, 9) AS id; SELECT orochi.create_reference_table('kinds');
    CREATE TABLE facts (id int, note text) USING columnar; SELECT orochi.create_distributed_table('facts', 'id', 4);
    INSERT INTO facts SELECT i, md5(i::text) FROM generate_series(1, 20000) i; DELETE FROM facts WHERE id % 7 = 0;
    CREATE TABLE readings (id int, at timestamptz NOT NULL); SELECT orochi.create_distributed_table('readings', 'id', 4);
    SELECT orochi.create_hypertable('readings', 'at', INTERVAL '1 day');
    INSERT INTO readings SELECT i, date '2025-01-01' + i % 2 FROM generate_series(1, 300) i;"""
DIGESTS = ";".join(f"SELECT count(*), sum(hashtext(t::text)) FROM {table} t" for table in ("kinds", "facts", "readings"))
#: Runs orochi_ctl, which is killed when it has done the work of a phase, but not yet recorded that.
DYING = """import json, os, runpy, sys
phase = sys.argv[1]
def hook(event, details):
    if event == "os.rename" and str(details[1]).endswith("/upgrade.json") and json.load(open(details[0]))["phase"] == phase:
        os.kill(os.getpid(), 9)
sys.addaudithook(hook)
del sys.argv[:2]
runpy.run_path(sys.argv[0], run_name="__main__")"""


@pytest.fixture(scope="module")
def package():
    """The machines use the two installations as they are."""
    if not namespaces.is_supported():
        pytest.skip("needs root, namespaces, cgroup2 and systemd")


@pytest.fixture(scope="module")
def new():
    return Installation(TARGET)


@pytest.fixture
def repository():
    directory = Path(tempfile.mkdtemp(prefix="orochi-repository-", dir=settings.RUN_DIR))
    process.give_away(directory)
    yield directory
    shutil.rmtree(directory)


def commands(new):
    """Those of the guide: the check, the upgrade and its cancellation."""
    text = (ROOT / "docs/guides/installation.md").read_text()
    found = re.findall(r"^    /usr/lib/postgresql/18/bin/(orochi_ctl upgrade.*)$", text, re.M)
    check, upgrade, cancel = (f"{new.bindir}/{command}" for command in found)
    return check, f"{upgrade} --yes --timeout 400", f"{cancel} --timeout 180"


def run(machine, command, status=0):
    output = machine.run(command, status)
    print(f"{machine.host}: {command}\n{output}")
    assert SECRET not in output and "Traceback" not in output
    return output


def together(hosts, command):
    with ThreadPoolExecutor(len(hosts)) as pool:
        return list(pool.map(lambda machine: run(machine, command), hosts))


def phase(machine):
    journal = machine.file("/etc/orochi/upgrade.json")
    return json.loads(journal.read_text())["phase"] if journal.exists() else None


def await_phase(hosts, name):
    process.wait_until(lambda: all(phase(machine) == name for machine in hosts), settings.TIMEOUT, f"the phase is {name}", 1)


def kill_before(machine, name, command):
    run(machine, f"{sys.executable} -c {shlex.quote(DYING)} {name} {command}; true", 137)


def start(machine, command):
    return machine.spawn(f"{command} &> output & echo $! > pid; wait $!")


def finish(machine, child, status=0):
    assert child.wait(settings.TIMEOUT) == status, run(machine, "cat output")
    return run(machine, "cat output")


def majors(machine):
    """Those of all servers."""
    members = json.loads(machine.run("orochi_ctl status --json", None))["members"]
    query = "SELECT current_setting('server_version_num')::int / 10000"
    return [int(sql(machine, f"host={member['host']} port={member['port']}", query)) for member in members]


def footprint(machine):
    return machine.run(f"""find /etc/orochi /etc/systemd {DATA}/shared -type f | sort | xargs md5sum; ls {DATA}
        systemctl show --property=MainPID orochi-5432 orochi-5433""")


def test_ring_with_backups(machines, installation, new, repository):  # noqa: F811
    """Node 1 runs on its second server, so one machine has no primary, and another has two."""
    a, b, c = machines
    check, upgrade, _ = commands(new)
    pgbackrest = namespaces.pgbackrest_for(new.bindir)
    if not pgbackrest:
        pytest.skip("run scripts/setup pgbackrest")
    server = deploy(machines, options=" --set archive_mode=on --set archive_command=true")
    sql(a, server, SCHEMA + "SELECT orochi.set_cluster_setting('work_mem', '7MB')")
    digests = sql(a, server, DIGESTS)
    run(a, f"orochi_ctl backup setup --repository {repository}")
    run(a, "orochi_ctl switchover 1")
    assert await_health(a) == ["b:5433", "b:5432", "c:5432"]
    places = layout(a)

    before = [footprint(machine) for machine in machines]
    sql(a, f"host={b.host} dbname=postgres", "CREATE TABLE odd (name regproc); BEGIN; CREATE TABLE pending (); PREPARE TRANSACTION 'mine'")
    refusal = run(b, check, 1)
    assert 'has the prepared transaction "mine"' in refusal
    if pgbackrest != a.network.pgbackrest:
        assert "need pgBackRest" in refusal
        for machine in machines:
            machine.run(f"mount --bind {pgbackrest} /usr/bin/pgbackrest")
    sql(a, f"host={b.host} dbname=postgres", "ROLLBACK PREPARED 'mine'")
    assert "public.odd.name" in run(b, upgrade, 1)
    sql(a, f"host={b.host} dbname=postgres", "DROP TABLE odd")
    for machine in a, c:
        assert f"can be upgraded from PostgreSQL {installation.major} to {new.major}" in run(machine, check)
    assert "nothing was changed" in run(a, upgrade.replace(" --yes", ""), 1)
    assert [footprint(machine) for machine in machines] == before

    with writing(a, server):
        outputs = together(machines, upgrade)
    assert all(f"the upgrade to PostgreSQL {new.major} is complete" in output for output in outputs)
    assert majors(a) == [new.major] * 6 and layout(a) == places
    assert sql(a, server, DIGESTS) == digests
    assert sql(a, server, "SELECT count(*) FROM (SELECT FROM t GROUP BY batch HAVING count(*) <> 20) torn") == "0"
    assert set(sql(a, server, "SELECT setting FROM orochi.cluster_settings('work_mem')").split()) == {"7MB"}
    for machine in machines:
        assert str(installation.bindir) not in machine.run(f"cat /etc/systemd/system/orochi-*.service {DATA}/543?/postgresql.auto.conf")
        assert machine.run(f"cat {DATA}/before-upgrade-*/543?/PG_VERSION").split() == [str(installation.major)] * 2
        machine.run(f"ln -sf {new.bindir}/orochi_ctl /run/bin")
    assert f"belongs to PostgreSQL {installation.major}" in run(a, f"{installation.bindir}/orochi_ctl upgrade", 1)
    assert "restart standby" not in run(a, upgrade)

    run(c, "orochi_ctl backup point upgraded")
    sql(a, server, "DELETE FROM facts")
    together(machines, "orochi_ctl restore --point upgraded --yes")
    await_health(a)
    assert majors(a) == [new.major] * 6 and sql(a, server, DIGESTS) == digests


def offline(machine, installation, statements):
    """Runs statements on the machine's stopped first server."""
    machine.run(f"""cd /; runuser -u postgres -- {installation.bindir}/postgres --single -D {DATA}/5432 --config-file=/etc/orochi/5432.conf \
        --shared_preload_libraries= --synchronous_standby_names= --max_prepared_transactions=200 --exit_on_error=on app""", stdin=statements)


def test_a_killed_upgrade_is_finished_by_repeating_it(machines, installation, new):  # noqa: F811
    a, b, c = machines
    upgrade = f"{commands(new)[1]} --link"
    server = deploy(machines)
    sql(a, server, SCHEMA)
    sql(a, f"host={c.host} dbname=app", "CREATE TABLE outcomes (name text)")
    digests = sql(a, server, DIGESTS)
    places = layout(a)
    others = {machine: start(machine, upgrade) for machine in (a, c)}
    for name in "begun", "paused", "stopped":
        kill_before(b, name, upgrade)

    # As if the shutdown had interrupted two commits on node 3, of which node 2 had decided one.
    await_phase([a, c], "stopped")
    for digit, name in enumerate(["committed", "undecided"]):
        offline(c, installation, f"BEGIN\nINSERT INTO outcomes VALUES ('{name}')\nPREPARE TRANSACTION 'orochi_2_{digit:032}_1'\n")
    offline(b, installation, f"INSERT INTO orochi_internal.distributed_transaction VALUES ('orochi_2_{0:032}_1', true, '{{3}}')\n")

    b.power_off()
    b.power_on()
    b.run("! systemctl start orochi-5432")
    assert f"the upgrade to PostgreSQL {new.major} is unfinished" in run(b, "orochi_ctl upgrade", 1)
    # Only the command is killed, while pg_upgrade has a server running.
    b.run(f"{upgrade} &> output & until test -e {DATA}/5432.upgrading/postmaster.opts; do kill -0 $!; sleep 0.05; done; kill -9 $!")
    for name in "upgraded", "decided", "retired", "installed":
        kill_before(b, name, upgrade)
    assert "too late to cancel" in run(b, commands(new)[2], 1)
    for name in "resumed", "done":
        kill_before(b, name, upgrade)
    assert "is complete" in run(b, upgrade)
    for machine, child in others.items():
        assert "is complete" in finish(machine, child)
    assert "already complete" in run(b, upgrade)
    assert majors(a) == [new.major] * 6 and layout(a) == places
    assert sql(a, server, DIGESTS) == digests
    assert sql(a, f"host={c.host} dbname=app", "TABLE outcomes") == "committed"
    # Autovacuum does not analyze a distributed table's parent.
    for machine in machines:
        assert sql(a, f"host={machine.host} dbname=app", "SELECT count(*) FROM pg_stats WHERE tablename = 'facts'") == "2"


def test_one_node_is_cancelled_and_then_upgraded(machines, installation, new):  # noqa: F811
    a, b, c = machines
    _, upgrade, cancel = commands(new)
    server = deploy(machines, "One node")
    for machine in a, b:
        machine.run("install -d -o postgres /var/lib/postgresql/space")
    sql(a, server, SCHEMA + "CREATE TABLESPACE space LOCATION '/var/lib/postgresql/space'; CREATE TABLE far TABLESPACE space AS SELECT 42 AS answer")
    digests = sql(a, server, f"{DIGESTS}; TABLE far")
    await_health(a)
    run(a, "orochi_ctl switchover")
    assert await_health(a) == ["b:5432"]

    # A command that has given up waiting does not count.
    assert f"run this command on {b.host}, {c.host}" in run(a, f"{upgrade} --timeout 2", 1)
    others = {c: start(c, upgrade)}
    await_phase([c], "ready")
    assert f"run this command on {a.host}" in run(b, f"{upgrade} --timeout 5", 1)
    assert await_health(a) == ["b:5432"]

    with writing(a, server):
        others[a] = start(a, upgrade)
        kill_before(b, "upgraded", f"{upgrade} --link")
        await_phase([a, c], "upgraded")
        a.run("kill -TERM $(cat pid)")
        assert "--cancel on all machines" in finish(a, others[a], 1)
        assert "cancel first on one whose pg_upgrade has not finished" in run(a, f"{cancel} --timeout 2", 1)
        cancelling = start(b, cancel)
        assert f"was cancelled on {b.host}" in finish(c, others[c], 1)
        together([a, c], cancel)
        assert "the upgrade is cancelled" in finish(b, cancelling)
    assert await_health(a) == ["b:5432"] and majors(a) == [installation.major] * 3
    assert sql(a, server, f"{DIGESTS}; TABLE far") == digests
    assert b.run(f"ls {DATA}").split() == ["5432", "shared"]

    with writing(a, server):
        outputs = together(machines, upgrade)
    assert f"/var/lib/postgresql/space/PG_{installation.major}_" in outputs[1]
    assert majors(a) == [new.major] * 3 and layout(a) == "ab c"
    run(a, f"{new.bindir}/orochi_ctl switchover")
    assert await_health(a) == ["a:5432"]
    assert sql(a, server, f"{DIGESTS}; TABLE far") == digests
