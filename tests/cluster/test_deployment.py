"""The commands of the deployment guide, on machines with systemd. OROCHI_PACKAGE names a Debian package to install on them."""

import json
import os
import re
import shlex
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness import docs, namespaces, process, settings

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.timeout(3 * settings.TIMEOUT),
              pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
ROOT = Path(__file__).resolve().parents[2]
RELEASE_0_4_0 = "a08e00d5"
SECRET = "0f3c9a"
PASSWORD = f"it's: \\ $a {SECRET}"
#: Small servers, whose roles change only when the test asks for it.
SMALL = " --memory 256MB --timeout 180 --set fsync=off --set wal_keep_size=64MB --set orochi.failback_delay=-1 --set orochi.mover_naptime_ms=60000"
#: Inserts batches that span all nodes until its input closes, and prints those that were acknowledged.
WRITER = """import select, sys, time, psycopg2
session = None
while not select.select([sys.stdin], [], [], 0.2)[0]:
    try:
        session = session or psycopg2.connect(sys.argv[1], user="postgres", passfile="/etc/orochi/pgpass", sslrootcert="ca.crt",
                                              tcp_user_timeout=5000, keepalives_idle=2, keepalives_interval=1)
        batch = time.time_ns()
        with session:
            session.cursor().execute("INSERT INTO t SELECT generate_series(1, 20), %s", [batch])
        print(batch, flush=True)
    except psycopg2.Error:
        session = None"""
#: Runs orochi_ctl, which is killed before the rename that the first argument counts.
DYING = """import itertools, os, runpy, shutil, sys
limit, steps = int(sys.argv[1]), itertools.count(1)
sys.addaudithook(lambda event, _: event == "os.rename" and next(steps) == limit and os.kill(os.getpid(), 9))
del sys.argv[:2]
runpy.run_path(shutil.which(sys.argv[0]), run_name="__main__")"""


def section(heading, part="guides"):
    return (ROOT / "docs" / part / "deployment.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]


def guide(heading, part="guides"):
    """The indented code blocks of a section."""
    return [textwrap.dedent(block).strip() for block in re.findall(r"(?<=\n\n)(?:    .*\n)+", section(heading, part))]


def assert_shown(heading, printed):
    assert docs.shows_command(re.search(r"```text\n(.*?)```", section(heading), re.S)[1], printed), printed


@pytest.fixture(scope="module")
def package(installation):
    if not namespaces.is_supported():
        pytest.skip("needs root, namespaces, cgroup2 and systemd")
    if "OROCHI_PACKAGE" in os.environ or settings.SIZE != "full":
        return os.environ.get("OROCHI_PACKAGE")
    subprocess.run([ROOT / "scripts/package"], env={**os.environ, "PG_CONFIG": installation.pg_config}, check=True)
    return max((ROOT / ".build/package").glob("*.deb"), key=os.path.getmtime)


@pytest.fixture
def machines(installation, package):
    """Three running machines. Their network has two more, which are not installed."""
    with namespaces.Network([f"{name}.example.com" for name in "abcde"], PASSWORD, installation.bindir, package) as network:
        for machine in network.machines[:3]:
            machine.install()
        yield network.machines[:3]
        logs = {f"{machine.host} {name}": text for machine in network.machines for name, text in machine.logs().items()}
        print(*(f"--- {name}\n{text[-5000:]}" for name, text in logs.items()), sep="\n")
        assert not re.findall(rf".*(?:{SECRET}|PANIC:|TRAP:|Traceback|terminated by signal (?:6|11)).*", "".join(logs.values()))


def sql(machine, server, statements, status=0):
    return machine.run(f"PGPASSFILE=/etc/orochi/pgpass PGSSLROOTCERT=ca.crt psql -XAtqw -v ON_ERROR_STOP=1 -U postgres {shlex.quote(server)}",
                       status, statements)


def await_health(machine, control="orochi_ctl status"):
    """Returns the primaries' machines and ports."""
    def healthy():
        return machine.run(f'status=$({control} --json 2>&1) && echo "$status"', None)

    members = json.loads(process.wait_until(healthy, 180, "every node can fail over", 2))["members"]
    return [f"{member['host'][0]}:{member['port']}" for member in members if member["role"] == "primary"]


@contextmanager
def writing(machine, server):
    """Writes succeed before and after the block, and none that was acknowledged is lost."""
    def await_writes():
        count = len(journal.read_text().split())
        process.wait_until(lambda: len(journal.read_text().split()) >= count + 3, 180, "writes succeed")

    journal = machine.root / "acknowledged"
    with journal.open("w") as output:
        writer = machine.spawn(shlex.join([sys.executable, "-c", WRITER, server]), stdout=output, stderr=None)
    await_writes()
    yield
    await_writes()
    writer.communicate(timeout=120)
    assert set(journal.read_text().split()) <= set(sql(machine, server, "SELECT batch FROM t GROUP BY batch HAVING count(*) = 20").split())


def lose_each(machines, server):
    for victim, survivor in zip(machines, [*machines[1:], machines[0]], strict=True):
        with writing(survivor, server):
            victim.power_off()
        assert "is unreachable" in survivor.run("orochi_ctl restart", 1)
        victim.power_on()
        await_health(survivor)


def test_three_nodes_survive_the_loss_of_each_machine(machines):
    a, b, c = machines
    init, join = (command + SMALL for command in guide("Three nodes"))
    a.run("pg_createcluster $(ls /usr/lib/postgresql | tail -n 1) main --start -- --no-sync")
    assert "uses port 5432" in a.run(init.replace("--disable-debian-cluster", ""), 1)
    a.run(init)
    assert a.run("tail -n 1 /etc/postgresql/*/main/start.conf; test -d /var/lib/postgresql/*/main/base") == "manual"
    assert "uses TLS" in b.run(join.split("--tls")[0], 1)
    assert "join on b.example.com" in c.run(join.replace("256MB", "512MB"))
    output = b.run(join)
    server = namespaces.connection_string(output)
    assert_shown("Three nodes", output)
    assert SECRET not in output
    if output.splitlines()[-1] != server:
        psql = f"PGPASSFILE=/etc/orochi/pgpass PGSSLROOTCERT=ca.crt {a.network.bindir}/psql -XAt -U postgres {shlex.quote(output.splitlines()[-1])}"
        assert len(set(a.run(f"for _ in $(seq 40); do {psql} -c 'SHOW orochi.machine'; done").split())) == 3
    assert c.run("orochi_ctl connection-string --ordered") == server
    assert await_health(a) == ["a:5432", "c:5432", "b:5432"]
    assert [sql(a, f"host={machine.host} port=5433", "SHOW shared_buffers") for machine in machines] == ["32MB", "32MB", "64MB"]
    assert "no encryption" in sql(a, f"host={b.host} sslmode=disable", "", 2)
    assert "PGSSLMODE=verify-full" in a.run("systemctl show --property=Environment orochi-5432")
    sql(a, server, "CREATE TABLE t (key int, batch bigint); SELECT orochi.create_distributed_table('t', 'key', 3)")
    sql(a, server, "SELECT orochi.set_cluster_setting('max_connections', '210')")
    with writing(a, server):
        a.run("orochi_ctl restart --pending")
    assert await_health(a) == ["a:5432", "c:5432", "b:5432"]
    assert sql(a, server, "SELECT setting FROM orochi.cluster_settings('max_connections')").split() == ["210"] * 6
    lose_each(machines, server)

    with writing(b, server):
        a.power_off()
    a.install()
    assert "already belongs to a cluster" in a.run(init, 1)
    assert "every node can fail over" in a.run(join.replace(a.host, b.host))


def test_one_node_and_its_operation(machines):
    a, b, c = machines
    init, join = (command + SMALL for command in guide("One node"))
    a.run(init)
    b.run(join)
    assert "cannot fail over" in a.run("orochi_ctl restart", 1)
    server = c.run(join).splitlines()[-1]
    process.wait_until(lambda: sql(a, server, "SELECT bool_and(voter) FROM orochi.replication_status()") == "t", 60, "all servers vote", 1)
    await_health(a)
    assert_shown("Operating", a.run("orochi_ctl status"))
    sql(a, server, "CREATE TABLE t (key int, batch bigint)")

    def on_all(query):
        return {sql(a, f"host={machine.host}", query) for machine in machines}

    started = on_all("SELECT pg_postmaster_start_time()")
    with writing(c, server):
        c.run(*guide("Operating"))
    assert await_health(b) == ["b:5432"] and not started & on_all("SELECT pg_postmaster_start_time()")
    assert "no such standby" in c.run(f"orochi_ctl switchover --to {c.host}", 1)

    sql(a, server, "SELECT orochi.set_cluster_setting('max_connections', '150')")
    assert "lowered setting" in a.run("orochi_ctl restart --pending", 1)
    a.run("orochi_ctl restart --pending --force")
    assert on_all("SHOW max_connections") == {"150"} and await_health(b) == ["b:5432"]
    assert "no server needs" in a.run("orochi_ctl restart --pending")

    assert "failover is paused: run" in b.run("orochi_ctl pause; orochi_ctl status", 3)
    b.run("orochi_ctl resume")
    for machine, command in zip(machines, [init, join, join], strict=True):
        assert not re.search(": (write|create)", machine.run(command))
    lose_each(machines, server)
    c.power_off()
    c.install()
    assert "every node can fail over" in c.run(join)


def test_refusals_and_interruptions(machines):
    a, b, _ = machines
    init, join = (command + SMALL for command in guide("Three nodes"))
    listing = "find /etc/orochi /etc/systemd /var/lib/postgresql -type f"
    before = a.run(listing)
    assert "would create /var/lib/postgresql/orochi/5432" in a.run(f"{init} --dry-run")
    for options, message in {"--set work_mem=much": "invalid value", "--set port=1": "cannot change port", "--allow 'all trust'": "invalid --allow",
                             "--machines a.example.com": "at least three", "--locale none": "not installed", "--data-root /etc": "another --data-root",
                             "--data-root '/srv/a b'": "in a systemd unit", "--password-file /dev/null": "one line"}.items():
        assert message in a.run(f"{init} {options}", 1)
    assert "run init on a.example.com" in b.run(init, 1) and "mismatch" in b.run(f"{init} --host {a.host}", 1)
    for path in "/etc/orochi/pg_hba.conf", "/var/lib/postgresql/orochi/5433.incomplete/file":
        assert "did not create" in a.run(f"install -D ca.crt {path}; {init}", 1)
        a.run(f"cmp ca.crt {path}; rm -r {path.removesuffix('/file')}")
    assert a.run(listing) == before

    def kill_when(machine, command, condition):
        machine.run(f"set -m; {command} & until {condition}; do kill -0 $!; sleep 0.05; done; kill -9 -- -$!; wait")

    # Each run writes one more file.
    init += """ --database "my 'app'" --nofailover"""
    while not a.file("/etc/systemd/system/orochi-5432.service").exists():
        a.run(f"{sys.executable} -c {shlex.quote(DYING)} 2 {init}; true", 137)
    data = "/var/lib/postgresql/orochi"
    kill_when(a, init, f"test -e {data}/5432.incomplete/global/pg_control")
    kill_when(a, init, f"test -e {data}/5432/postmaster.pid")
    a.run(f"echo 'work_mem = 7MB' >> /etc/orochi/postgresql.conf; {init}")
    assert sql(a, f"host={a.host}", "SHOW work_mem; SHOW orochi.nofailover").split() == ["7MB", "on"]
    assert "was set up with port 5432" in a.run(f"{init} --port 6000", 1)
    assert "password authentication failed" in b.run(f"{join} --password-file <(echo wrong)", 1)
    kill_when(b, join, f"test -e {data}/5432/orochi_cluster/member.json")
    kill_when(b, join, f"test -e {data}/5433.incomplete/pgsql_tmp.clone -o -e {data}/5433")
    b.run(f"systemctl kill --signal=KILL orochi-5433 || true; {join}")
    members = json.loads(b.run("orochi_ctl status --json", 3))["members"]
    assert [(member["host"], member["port"], member["reachable"]) for member in members] == [(a.host, 5432, True), (b.host, 5433, True), (b.host, 5432, True)]


def deploy(machines, heading="Three nodes", options="", concurrently=False):
    """Returns a connection string that also lists the machines that may join later."""
    init, join = (command + SMALL for command in guide(heading))
    machines[0].run(init + options)
    with ThreadPoolExecutor(2 if concurrently else 1) as pool:
        list(pool.map(lambda machine: machine.run(join), machines[1:]))
    return create_table(machines[0])


def create_table(machine):
    hosts = ",".join(f"{other.host},{other.host}" for other in machine.network.machines)
    server = f"host={hosts} port={','.join(['5432,5433'] * 5)} dbname=app target_session_attrs=read-write connect_timeout=2"
    sql(machine, server, "CREATE TABLE t (key int, batch bigint); SELECT orochi.create_distributed_table('t', 'key', 8)")
    return server


def layout(machine):
    """The machines of each node in the order of their ports, then those of the witnesses."""
    await_health(machine)
    nodes = {}
    for member in json.loads(machine.run("orochi_ctl status --json", None))["members"]:
        nodes.setdefault(member["node"], []).append((member["port"], member["host"][0]))
    return " ".join("".join(host for _, host in sorted(servers)) for servers in nodes.values())


def kill_at(machine, command, message):
    """Kills the command as soon as it prints the message."""
    machine.run(f"""set -m; : > output; {command} &> output &
        until grep -q {shlex.quote(message)} output; do kill -0 $! || {{ cat output; exit 1; }}; sleep 0.05; done; kill -9 -- -$!; wait""")


def publish(machine, call):
    """Runs a function of orochi_ctl's module shared."""
    program = machine.network.bindir / "orochi_ctl"
    machine.run(f"PYTHONPATH={program} {sys.executable}", stdin=textwrap.dedent(f"""
        import argparse, pathlib
        from orochi_ctl import remote, shared
        machines = remote.Machines.of_options(argparse.Namespace(program="{program}", bindir=pathlib.Path("{program.parent}")))
        shared.{call}"""))


def test_a_ring_grows_and_shrinks(machines):
    a, b, c, d, _ = machines[0].network.machines
    server = deploy(machines, options=" --set orochi.http_port=7400")
    (add, rebalance), (remove,) = guide("Adding a machine"), guide("Removing a machine")
    assert "needs 3 machines" in a.run(remove, 1) and "not one of" in a.run(f"orochi_ctl remove {d.host}", 1)
    sql(a, server, "SELECT orochi.set_cluster_setting('max_files_per_process', '900')")
    publish(b, """publish_settings(machines, {"restore_command": "false '%f'"})""")
    d.install()
    assert "a new name to add" in d.run(add.replace(f"--host {d.host}", ""), 1)
    with writing(a, server):
        kill_at(d, add + SMALL, "5433 becomes a standby")
        assert_shown("Adding a machine", d.run(add + SMALL))
        kill_at(d, rebalance, "shards to move")
        d.run(rebalance)
    assert layout(b) == "ab bc cd da" and sql(a, server, "SELECT min(shards) > 0 FROM orochi.nodes") == "t"
    assert sorted(path.name for path in a.file("/var/lib/postgresql/orochi").iterdir()) == ["5432", "5433", "shared"]
    for port, http_port in (5432, 7400), (5433, 7401):
        shown = sql(b, f"host={d.host} port={port}", "SHOW orochi.http_port; SHOW max_files_per_process; SHOW restore_command")
        assert shown == f"{http_port}\n900\nfalse '%f'"

    for kind in "TABLE", "DATABASE":
        sql(a, f"host={b.host} dbname=app", f"CREATE {kind} only_here" + " ()" * (kind == "TABLE"))
        assert "only_here" in a.run(remove, 1)
        sql(a, f"host={b.host} dbname=app", f"DROP {kind} only_here")
    sql(a, f"host={b.host} dbname=app", "CREATE PROCEDURE idle(id int, config jsonb) LANGUAGE sql AS ''; SELECT orochi.add_job('idle', '1 day')")
    with writing(a, server):
        kill_at(a, remove, f"stop {b.host}")
        assert "moved job" in a.run("cat output")
        assert b.host not in c.run(remove).splitlines()[-1]
    assert layout(d) == "ac cd da" and b.host not in d.run("cat /etc/orochi/pgpass")
    b.run(f"! pgrep -x postgres && {remove} && ! systemctl is-enabled orochi-5432 && test -d /var/lib/postgresql/orochi/5432/base")
    assert "has left the cluster" in b.run(f"orochi_ctl join {a.host}", 1)


def test_lost_machines_are_replaced_and_removed(machines):
    a, b, c, d, e = machines[0].network.machines
    server = deploy(machines)
    add, replace = (guide(heading)[0] + SMALL for heading in ("Adding a machine", "Replacing a machine"))
    d.install()
    e.install()
    with writing(b, server):
        c.power_off()
        process.wait_until(lambda: "is unreachable" in a.run("orochi_ctl status", None), 60, "the loss is noticed", 1)
        assert f"--replace {c.host}" in d.run(add, 1)
        kill_at(e, replace, "removed standby")
        assert "every node can fail over" in e.run(replace)
    c.power_on()
    assert "INSERT" not in sql(c, f"host={c.host} dbname=app", "INSERT INTO t VALUES (1, 0) RETURNING 'INSERT'", None).split("\n")
    c.run(f"orochi_ctl remove {c.host}; ! systemctl is-active orochi-5432 orochi-5433")
    assert layout(a) == "ab be ea"
    with writing(b, server):
        d.run(f"{add} --rebalance")
        assert layout(a) == "ab be ed da"
        a.power_off()
    with writing(b, server):
        with b.spawn("flock /etc/orochi -c 'echo locked; cat'") as other_command:
            other_command.stdout.readline()
            assert f"another orochi_ctl is working on {b.host}" in d.run(f"orochi_ctl remove {a.host}", 1)
        assert "every node can fail over" in d.run(f"orochi_ctl remove {a.host}")
    assert layout(b) == "be ed db"


@pytest.mark.parametrize("keeps_disk", [False, True])
def test_one_node_changes_machines_after_a_forced_failover(machines, keeps_disk):
    a, b, c, d, e = machines[0].network.machines
    server = deploy(machines, "One node")
    join = guide("One node")[1].replace(a.host, b.host) + SMALL
    for machine in a, c:
        machine.power_off()
    for machine in c, d, e:
        machine.install()
    b.run("runuser -u postgres -- psql app -v ON_ERROR_STOP=1 -c 'SELECT pg_promote()' -c 'SELECT orochi.resume_node()'")
    (a.power_on if keeps_disk else a.install)()
    a.run(join)
    assert len(list(a.file("/var/lib/postgresql/orochi").glob("5432.former-*/base"))) == keeps_disk
    d.run(f"{join} --host {d.host} --replace {c.host}")
    assert layout(b) == "ab d"
    with writing(a, server):
        c.run(f"{join} --host {c.host}")
        e.run(f"{join} --host {e.host} --replace {b.host}")
        assert layout(a) == "ace d"
        d.run(f"echo new{SECRET} > new-password; {guide('Changing the password')[0]}")
        d.run(f"orochi_ctl remove {d.host}")
    assert layout(a) == "ace"


def test_rotation_disturbs_no_session(machines):
    a, b, c = machines
    server = deploy(machines, options=" --set log_statement=all", concurrently=True)
    (certificate,), (password,) = guide("Rotating certificates"), guide("Changing the password")
    sql(a, server, "CREATE ROLE teller LOGIN PASSWORD 'teller'; GRANT ALL ON t TO teller")
    # Each insert has a new session, which logs in to all nodes. The first error ends the loop.
    writer = a.spawn(f"until test -e stop; do psql -Xq '{server} connect_timeout=30 user=teller password=teller' "
                     "-c 'INSERT INTO t SELECT generate_series(1, 20)'; echo; done")
    b.certify()
    b.run(certificate)
    a.network.create_authority("Second CA")
    for machine in machines:
        machine.certify()
    assert "does not trust the CA" in a.run(guide("Three nodes")[0], 1)
    kill_at(a, certificate, "reload the servers")
    assert f"has run on {b.host}, {c.host}" in a.run(certificate) and f"has run on {c.host}" in b.run(certificate)
    assert "now trust only" in c.run(certificate)
    for machine in machines:
        machine.run("cmp ca.crt /etc/orochi/ca.crt; cmp server.crt /etc/orochi/server.crt")

    b.run(f"cat > new-password; {password}", stdin=f"né {PASSWORD}")
    b.run(f"echo third{SECRET} > new-password")
    # As if the command were killed between ALTER ROLE and the password files.
    kill_at(b, password, "change the password")
    b.run("cat new-password new-password | setsid -w runuser -u postgres -- psql app -c '\\password'")
    assert "authentication failed" in b.run(f"PGPASSFILE=/etc/orochi/pgpass psql -w -U postgres -h {b.host}", 2)
    b.run(password)
    a.run("touch stop")
    output = writer.communicate(timeout=120)[0]
    assert writer.returncode == 0, output
    await_health(c)
    assert sql(c, server, "SELECT count(*) / 20 FROM t; SELECT max(epoch) FROM orochi.replication_status()").split() == [str(output.count("\n")), "0"]
    assert sql(c, server, "SELECT detail FROM orochi.health() WHERE \"check\" = 'node login' AND status <> 'ok'") == ""
    assert "authentication failed" in a.run(f"PGPASSWORD=$(cat password) psql -U postgres -h {c.host}", 2)
    assert not any(SECRET.encode().hex() in text for machine in machines for text in machine.logs().values())

    c.power_off()
    a.network.create_authority("Third CA")
    a.certify()
    assert "not all machines trust" in a.run(certificate, 1) and "unreachable" in b.run(password, 1)
    c.power_on()
    for machine in machines:
        machine.certify()
        machine.run(f"{certificate} --force")
    await_health(c)


def test_a_deployment_of_0_4_0_is_adopted(machines, tmp_path):
    a, b, c, d, _ = machines[0].network.machines
    subprocess.run(f"git -C {ROOT} archive {RELEASE_0_4_0} bin | tar -x", shell=True, cwd=tmp_path, check=True)
    init, join = guide("Three nodes")
    for machine, command in (a, f"{init} --set work_mem=5MB --set orochi.http_port=7400"), (c, join), (b, f"{join} --set work_mem=6MB"):
        subprocess.run([sys.executable, tmp_path / "bin/bundle.py", machine.file("/srv/orochi_ctl")], check=True)
        machine.run(f"chmod 755 .; ./{command}{SMALL} --bindir {a.network.bindir}")
    server = create_table(a)
    for machine in machines:
        machine.run("cp $(command -v orochi_ctl) orochi_ctl")
    assert layout(a) == "ab ca bc"
    d.install()
    with writing(a, server):
        d.run(guide("Adding a machine")[0] + SMALL)
    assert layout(a) == "ab ca bd dc"

    a.network.create_authority("Second CA")
    d.certify()
    assert "repeat init or join" in d.run(guide("Rotating certificates")[0], 1)
    for machine, command in (a, init), (b, f"orochi_ctl join {d.host}"), (c, join):
        machine.run(f"sort /etc/orochi/postgresql.conf > before; {command}; sort /etc/orochi/postgresql.conf | diff before -")
    d.run(guide("Rotating certificates")[0])
    a.run(f"{init} --set temp_buffers=9MB --unset work_mem")
    b.run(f"orochi_ctl join {c.host}; systemctl restart orochi-5433")
    await_health(a)
    query = "SHOW work_mem; SHOW temp_buffers; SHOW orochi.http_port"
    assert sql(a, f"host={a.host}", query).split() == ["4MB", "9MB", "7400"]
    assert sql(a, f"host={b.host} port=5433", query).split() == ["6MB", "9MB", "7401"]


def test_debian_cluster_rejoins(machines, installation):
    if not installation.bindir.is_relative_to("/usr/lib/postgresql"):
        pytest.skip("needs PG_CONFIG to name Debian's PostgreSQL")
    machine, major = machines[0], installation.bindir.parent.name
    control, server = "runuser -u postgres -- orochi_ctl", "'host=127.0.0.1,127.0.0.1 port=5432,5433 dbname=postgres'"
    machine.run(f"""install -D -m 644 /dev/stdin /etc/systemd/system/postgresql@{major}-main.service.d/override.conf
        pg_createcluster {major} main -o shared_preload_libraries=orochi -o fsync=off -o wal_keep_size=64MB --start -- --no-sync -k --auth=trust
        psql -U postgres -c 'CREATE EXTENSION orochi'
        {control} create-standby -D ~postgres/standby --primary {server} --host 127.0.0.1 --port 5433
        runuser -u postgres -- {installation.bindir}/pg_ctl -D ~postgres/standby -l /var/log/postgresql/standby.log start
        rm ~postgres/{major}/main/postmaster.opts""", stdin=guide("Debian clusters", "reference")[0].replace("/15/", f"/{major}/"))
    in_sync = "SELECT port FROM orochi.replication_status() WHERE in_sync"
    process.wait_until(lambda: sql(machine, "host=127.0.0.1 port=5433", in_sync, None) == "5433", 120, "the standby is in sync", 1)
    machine.run(f"{control} switchover -d {server}")
    process.wait_until(lambda: sql(machine, "host=127.0.0.1 port=5433", in_sync, None) == "5432", 120, "the old primary is in sync", 1)
    assert "online,recovery" in machine.run("pg_lsclusters") and not machine.file(f"/var/lib/postgresql/{major}/main/postgresql.conf").exists()
