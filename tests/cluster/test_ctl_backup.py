"""The commands of the backup guide, on machines with systemd, pgBackRest and MinIO."""

import contextlib
import json
import re
import shlex
import shutil
import sys
import tempfile
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from test_backup import require_pgbackrest
from test_deployment import PASSWORD, ROOT, SECRET, SMALL, await_health, package  # noqa: F401
from test_deployment import guide as deployment_guide

from harness import docs, namespaces, objects, process, settings

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
DATA = "/var/lib/postgresql/orochi"
S3_SECRET = f"key-{SECRET}"
OFTEN = " --point-interval 30s"
NO_RESTART = " --set archive_mode=on --set archive_command=true"
BANK = """CREATE TABLE accounts (id int PRIMARY KEY, balance int); SELECT orochi.create_distributed_table('accounts', 'id', 4);
    CREATE TABLE transfers (id bigint, payer int, payee int); SELECT orochi.create_distributed_table('transfers', 'id', 4);
    INSERT INTO accounts SELECT generate_series(1, 50), 1000;"""
HISTORY = """CREATE TABLE history (account int, at timestamptz NOT NULL, amount int); SELECT orochi.create_distributed_table('history', 'account', 4);
    SELECT orochi.create_hypertable('history', 'at', INTERVAL '1 day');
    INSERT INTO history SELECT i % 50, '2025-01-01'::timestamptz + i * interval '1 minute', i FROM generate_series(1, 2000) i;"""
#: The total, and the number of accounts that disagree with the transfers.
AUDIT = """SELECT sum(balance), count(*) FILTER (WHERE balance <> 1000 + coalesce(change, 0)) FROM accounts LEFT JOIN (
    SELECT id, sum(amount) AS change FROM (SELECT payer, -1 FROM transfers UNION ALL SELECT payee, 1 FROM transfers) t (id, amount) GROUP BY id) c USING (id)"""
#: Until its input closes. Prints the ID, which is the start time, and the end time of each acknowledged transfer.
TELLER = """import random, select, sys, time, psycopg2
session = None
while not select.select([sys.stdin], [], [], 1)[0]:
    try:
        session = session or psycopg2.connect(sys.argv[1], user="postgres", password=open("password").read()[:-1], sslrootcert="ca.crt",
                                              tcp_user_timeout=5000, keepalives_idle=2, keepalives_interval=1)
        number, (payer, payee) = time.time_ns(), random.sample(range(1, 51), 2)
        with session:
            session.cursor().execute(f'''UPDATE accounts SET balance = balance - 1 WHERE id = {payer};
                UPDATE accounts SET balance = balance + 1 WHERE id = {payee}; INSERT INTO transfers VALUES ({number}, {payer}, {payee})''')
        print(number, time.time(), flush=True)
    except psycopg2.Error:
        session = None"""
#: Runs orochi_ctl, which is killed before it renames a file to a path that matches the first argument.
DYING = """import os, re, runpy, shutil, sys
target = sys.argv[1]
sys.addaudithook(lambda event, details: event == "os.rename" and re.search(target, str(details[1])) and os.kill(os.getpid(), 9))
del sys.argv[:2]
runpy.run_path(shutil.which(sys.argv[0]), run_name="__main__")"""


def section(heading):
    return (ROOT / "docs/guides/backup.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]


def guide(heading):
    return [textwrap.dedent(block).strip() for block in re.findall(r"(?<=\n\n)(?:    .*\n)+", "\n" + section(heading))]


def block(heading, language):
    return re.search(rf"```{language}\n(.*?)```", section(heading), re.S)[1]


def assert_shown(heading, printed):
    for line in block(heading, "text").splitlines():
        assert any(docs.shows_command(line, other) for other in printed.splitlines()), line


@pytest.fixture
def network(installation, package):  # noqa: F811
    require_pgbackrest(installation)
    with namespaces.Network([f"{name}.example.com" for name in (*"abcdefgh", "s3")], PASSWORD, installation.bindir, package) as network:
        yield network
        logs = {f"{machine.host} {name}": text for machine in network.machines for name, text in machine.logs().items()}
        print(*(f"--- {name}\n{text[-3000:]}" for name, text in logs.items()), sep="\n")
        assert not re.findall(rf".*(?:{SECRET}|PANIC:|TRAP:|Traceback|terminated by signal (?:6|11)).*", "".join(logs.values()))


@pytest.fixture
def store(network):
    """The machine with MinIO, which also runs the clients."""
    (minio, *_), is_minio = objects.server_command()
    if not is_minio:
        pytest.skip("needs MinIO")
    machine, root = network.machines[-1], network.root
    machine.install()
    shutil.copy(root / "ca.crt", root / "s3-ca.crt")
    network.certify(machine.file("/srv/s3"), machine.host, "-CA", root / "ca.crt", "-CAkey", root / "ca.key", "-addext", f"subjectAltName=DNS:{machine.host}",
                    "-addext", "basicConstraints=critical,CA:FALSE")
    machine.file("/srv/start-minio").write_text(f"""MINIO_ROOT_USER=ACCESS_KEY MINIO_ROOT_PASSWORD={S3_SECRET} MINIO_BROWSER=off MINIO_UPDATE=off \
        setsid -f sh -c 'echo $$ > minio.pid; exec {minio} server --quiet --certs-dir certs --address :443 buckets' > minio.out 2>&1""")
    machine.run("mkdir -p certs buckets/backups buckets/chunks; mv s3.crt certs/public.crt; mv s3.key certs/private.key; sh start-minio")
    return machine


@pytest.fixture
def directory():
    """A repository that all machines see."""
    with tempfile.TemporaryDirectory(prefix="orochi-backups-", dir="/var/tmp") as path:
        shutil.chown(path, "postgres")
        yield Path(path)


def renew(*machines):
    """Replaces machines with empty ones."""
    for machine in machines:
        machine.power_off()
    for machine in machines:
        machine.install()
        shutil.copy(machine.network.root / "s3-ca.crt", machine.file("/srv"))
        options = block("Set up", "ini").replace("SECRET_KEY", S3_SECRET) + "repo1-s3-uri-style=path\nrepo1-storage-ca-file=s3-ca.crt\n"
        machine.file("/srv/s3.conf").write_text(options)


def run(machine, command, status=0):
    start, output = time.monotonic(), machine.run(command, status)
    print(f"{machine.host}, {time.monotonic() - start:.0f} s: {command}\n{output}")
    assert SECRET not in output and "Traceback" not in output
    return output


def together(commands, status=0):
    with ThreadPoolExecutor(len(commands)) as pool:
        return list(pool.map(lambda machine: run(machine, commands[machine], status), commands))


def sql(machine, statements, status=0):
    return machine.run("runuser -u postgres -- psql -XAtq -v ON_ERROR_STOP=1 app", status, statements)


def deploy(machines, heading, options=""):
    """Returns the connection string."""
    renew(*machines)
    init, join = deployment_guide(heading)
    run(machines[0], init + SMALL + options)
    return namespaces.connection_string([run(machine, join + " --memory 256MB") for machine in machines[1:]][-1])


def points(machine):
    return json.loads(machine.run("orochi_ctl backup list --json"))["restore_points"]


def await_point(machine, nodes):
    """The schedule yields a new restore point."""
    now = time.time()
    process.wait_until(lambda: [point for point in points(machine) if point["time"] > now and len(point["nodes"]) == nodes], 300, "a new point is listed", 3)


def backup_findings(machine):
    return sql(machine, """SELECT detail FROM orochi.health() WHERE "check" IN ('backup', 'WAL archiving') AND status <> 'ok'""")


def phase(machine):
    journal = machine.file("/etc/orochi/restore.json")
    return journal.exists() and json.loads(journal.read_text())["phase"]


def at_time(seconds):
    return time.strftime("--time '%F %T UTC'", time.gmtime(seconds))


@contextlib.contextmanager
def banking(client, server):
    """Yields a dictionary, which in the end has the time at which each transfer was acknowledged."""
    journal, acknowledged = client.root / "acknowledged", {}
    with journal.open("w") as output:
        teller = client.spawn(shlex.join([sys.executable, "-c", TELLER, server]), stdout=output, stderr=None)
    yield acknowledged
    teller.communicate(timeout=120)
    acknowledged.update((int(number), float(end)) for number, end in map(str.split, journal.read_text().splitlines()))


def assert_bank(machine, acknowledged, point):
    """It has all transfers from before the point was requested, and none from after it."""
    assert sql(machine, AUDIT) == "50000|0"
    requested = float(sql(machine, f"""SELECT extract(epoch FROM to_timestamp('{point["name"]}', '"scheduled_"YYYYMMDD"T"HH24MISS.MS"Z"'))"""))
    restored, earlier = set(map(int, sql(machine, "SELECT id FROM transfers").split())), {number for number, end in acknowledged.items() if end < requested}
    print(f"{len(restored)} of {len(acknowledged)} transfers are restored")
    assert earlier and earlier <= restored and max(restored) / 1e9 < point["time"]


@pytest.mark.timeout(4 * settings.TIMEOUT)
def test_life_of_a_cluster(network, store):
    a, b, c, d = machines = network.machines[:4]
    server = deploy([a, b, c], "Three nodes", " --set orochi.s3_ca_file=/srv/s3-ca.crt --set orochi.object_keep_minutes=0")
    sql(a, BANK + HISTORY)
    assert "not set up" in backup_findings(a)
    with banking(store, server) as acknowledged:
        setup = guide("Set up")[0] + OFTEN
        with b.spawn(f"echo $$ > pid; exec {setup}") as interrupted:
            assert any("check that all machines" in line for line in interrupted.stdout)
            b.run("kill -9 $(cat pid)")
        run(b, setup)
        listing, verify = guide("List and verify")
        assert_shown("List and verify", run(c, listing))

        # The first backups have none of these settings.
        for name, value in {"access_key": "ACCESS_KEY", "secret_key": S3_SECRET, "endpoint": f"https://{store.host}", "bucket": "chunks"}.items():
            sql(a, f"SELECT orochi.set_cluster_setting('orochi.s3_{name}', '{value}')")
        for machine in a, b, c:
            sql(machine, "SELECT orochi.move_chunk_to_tier(chunk, 'cold') FROM orochi.show_local_chunks('history') chunk")

        renew(d)
        run(d, deployment_guide("Adding a machine")[0] + " --memory 256MB --rebalance")
        await_point(d, 4)

        # This machine has the job that creates restore points.
        renew(a)
        await_point(b, 4)
        run(a, deployment_guide("Three nodes")[1].replace(a.host, b.host) + " --memory 256MB")

        network.create_authority("Second CA")
        with store.file("/srv/ca.crt").open("a") as trusted:
            trusted.write((network.root / "ca.crt").read_text())
        for machine in machines:
            machine.certify()
            run(machine, deployment_guide("Rotating certificates")[0])
        await_point(b, 4)
        earliest_mistake = time.time() + 61
        assert len(re.findall(r"is intact, with [1-9]\d* cold objects", run(c, verify))) == 4
        time.sleep(max(0, earliest_mistake - time.time()))
        target = int(time.time()) - 60
        sql(b, "DROP TABLE history")
        process.wait_until(lambda: sql(b, "SELECT bool_and(unused_at IS NOT NULL) FROM orochi_internal.object_group") == "t", 120, "the cleaner has run", 1)
        await_point(b, 4)
        expected = [point for point in points(b) if point["time"] <= target][-1]
        network.password = f"another {SECRET}"
        renew(*machines)

    restore = guide("Restore on new machines")[0].replace("--latest", at_time(target)) + " --memory 256MB --yes"
    for output in together(dict.fromkeys(machines, restore)):
        assert f'the data is at restore point "{expected["name"]}"' in output and "download the backup" in output
    assert await_health(a) == ["a:5432", "b:5432", "c:5432", "d:5432"]
    assert_bank(d, acknowledged, expected)
    assert sql(a, "SELECT count(*), sum(amount) FROM history") == "2000|2001000"
    await_point(a, 4)
    process.wait_until(lambda: not backup_findings(a), 120, "the backups are healthy", 3)


@pytest.mark.timeout(4 * settings.TIMEOUT)
def test_restore_in_place_and_after_losing_two_machines(network, store):
    a, b, c = machines = network.machines[:3]
    server = deploy(machines, "Three nodes", NO_RESTART)
    sql(a, BANK)
    for machine in machines:
        machine.run("install -d -o postgres /srv/unshared")
    assert "differs between the machines" in run(a, "orochi_ctl backup setup --repository /srv/unshared", 1)
    run(a, guide("Set up")[0] + OFTEN)
    run(b, guide("Restore points")[0])
    time.sleep(1)
    restore, cancel = guide("Restore")
    restore = re.sub("--time .*", at_time(time.time()), restore)
    sql(a, "DELETE FROM accounts")

    refusal = run(a, restore, 1)
    assert_shown("Restore", refusal)
    assert "nothing was changed" in refusal and not phase(a)
    assert "old cluster is running" in run(a, f"{restore} --yes --machines {a.host},{b.host},d.example.com", 1)
    # Alone, a machine changes no data. Its node fails over, which takes a timeline.
    assert "run this command on b.example.com" in run(a, restore + " --yes --timeout 10", 1)
    assert "is being restored" in a.run(f"runuser -u postgres -- orochi_ctl prestart -D {DATA}/5433", 1)
    run(a, cancel)
    assert await_health(a)[0] == "b:5433" and sql(c, "SELECT count(*) FROM accounts") == "0"

    with ThreadPoolExecutor() as pool:
        others = pool.submit(together, dict.fromkeys([a, c], restore + " --yes"))
        with b.spawn(restore + " --yes") as interrupted:
            assert any("replay the WAL" in line for line in interrupted.stdout)
            b.power_off()
        b.power_on()
        process.wait_until(lambda: phase(a) == phase(c) == "recovered", 180, "the others have recovered their nodes")
        for machine in machines:
            sql(machine, "SELECT", 2)
        for target, reached in ("before-restore.*/5433$", "decided"), ("orochi/5432$", "retired"):
            b.run(f"{shlex.join([sys.executable, '-c', DYING, target])} {restore}", None)
            assert phase(b) == reached
        assert "too late" in run(b, cancel, 1)
        run(b, restore)
        others.result()
    assert await_health(a) == ["a:5432", "b:5432", "c:5432"] and sql(b, AUDIT) == "50000|0"
    b.run(f"test -d {DATA}/before-restore-*/5432/base -a -d {DATA}/before-restore-*/5433/base")
    assert "--start-over" in run(a, restore + " --yes", 1)

    with banking(store, server) as acknowledged:
        await_point(a, 3)
        await_point(a, 3)
        renew(a, b)
    on_new = guide("Restore on new machines")[0] + " --memory 256MB --yes"
    expected = points(c)[-1]
    together({a: on_new, b: on_new, c: guide("Losing two of three machines")[0] + " --yes"})
    await_health(a)
    assert_bank(c, acknowledged, expected)
    a.power_off()
    process.wait_until(lambda: sql(c, AUDIT, None) == "50000|0", 120, "a rebuilt standby has taken over", 1)


@pytest.mark.timeout(4 * settings.TIMEOUT)
def test_old_standby_is_never_promoted(network, store):
    """In the one-node layout, the old standby and the witness are a majority. The restored cluster then loses two machines."""
    a, b, c, d, e = network.machines[:5]
    deploy([a, b, c], "One node", NO_RESTART)
    run(c, guide("Set up")[0])
    sql(a, "CREATE TABLE t AS SELECT 1 AS n")
    run(a, guide("Restore points")[0])
    sql(a, "UPDATE t SET n = 2")
    restore = "orochi_ctl restore --point before_migration --yes"
    b.power_off()
    c.power_off()
    assert "run this command on b.example.com" in run(a, restore + " --timeout 1", 1)
    sql(a, "SELECT", 2)

    renew(d, e)
    restore += f" --machines {d.host},{a.host},{e.host}"
    on_new = f"{restore} --repository s3://backups/orochi --options-file s3.conf --password-file password --memory 256MB"
    assert "b.example.com:5432, c.example.com:5432 are left out" in together({a: restore + " --delete-old-data", d: on_new, e: on_new})[0]
    assert "before-restore" not in a.run(f"ls {DATA}")
    b.power_on()
    c.power_on()
    for old in b, c:
        process.wait_until(lambda old=old: "has replaced the data" in old.logs()["orochi-5432.log"], 120, "the old server refuses to start", 1)
    run(d, "orochi_ctl switchover")
    assert await_health(d) == ["a:5432"] and sql(a, "TABLE t") == sql(d, "TABLE t") == "1"
    sql(b, "TABLE t", 2)
    b.power_off()
    c.power_off()

    sql(a, "UPDATE t SET n = 3")
    renew(a, e)
    run(d, guide("Losing two of three machines")[1])
    for machine in a, e:
        run(machine, deployment_guide("One node")[1].replace(a.host, d.host) + " --memory 256MB")
    assert await_health(d) == ["d:5432"] and sql(a, "TABLE t") == "3"
    run(a, "orochi_ctl backup point later; orochi_ctl backup verify")

    run(a, "orochi_ctl backup disable --yes")
    process.wait_until(lambda: "not set up" in backup_findings(d), 60, "the backups count as disabled", 1)


@pytest.mark.timeout(4 * settings.TIMEOUT)
def test_standalone_server(network, installation):
    """With a tablespace, an encrypted directory, and damage to the repository."""
    def create_server():
        a.file("/etc/systemd/system/db.service").write_text(
            f"[Service]\nUser=postgres\nExecStart={installation.bindir}/postgres -D {data} -c config_file=/etc/postgresql/db.conf\n"
            "KillMode=mixed\nKillSignal=SIGINT\n")
        a.run(f"""printf '%s\n' shared_preload_libraries=orochi fsync=off "unix_socket_directories='/run/postgresql'" > /etc/postgresql/db.conf
            runuser -u postgres -- {installation.bindir}/initdb --no-sync -k {data}; systemctl start db
            until runuser -u postgres -- createdb app; do sleep 1; done""")

    a, data = network.machines[0], "/var/lib/postgresql/15/main"
    a.install()
    create_server()
    setup, on_new = (command.replace("/mnt", "/srv").replace("postgresql@15-main", "db") + " --options-file cipher" for command in guide("A standalone server"))
    a.file("/srv/cipher").write_text(f"repo1-cipher-type=aes-256-cbc\nrepo1-cipher-pass={SECRET}\n")
    assert "does not have the extension" in run(a, setup, 1)
    sql(a, "CREATE EXTENSION orochi")
    assert "create or mount it" in run(a, setup, 1)
    a.run("install -d -o postgres /srv/backups /srv/space")
    run(a, setup)
    sql(a, "CREATE TABLESPACE space LOCATION '/srv/space'; CREATE TABLE t USING columnar TABLESPACE space AS SELECT 1 AS n")
    run(a, "orochi_ctl backup point \"it's=1\"")
    sql(a, "UPDATE t SET n = 2")
    run(a, "orochi_ctl backup now --full; orochi_ctl backup point second; orochi_ctl backup verify --point \"it's=1\"")
    assert sql(a, "TABLE t") == "2"
    for options, error in {"--point third": "no restore point", "--time '2020-01-01 00:00Z'": "the earliest is", "--latest": "nothing was changed"}.items():
        assert error in run(a, f"orochi_ctl restore {options}", 1)
    for name, value in ("it's=1", "1"), ("second", "2"):
        run(a, f'orochi_ctl restore --yes --point "{name}"')
        assert sql(a, "TABLE t") == value
    sql(a, "UPDATE t SET n = 3")
    run(a, "orochi_ctl backup point second")

    a.run("systemctl disable --now orochi-backup; systemctl stop db; rm -r /etc/orochi/* /var/lib/postgresql/15 /srv/space/*")
    create_server()
    sql(a, "CREATE EXTENSION orochi")
    assert "another cluster" in run(a, setup, 1)
    run(a, on_new + " --yes")
    assert sql(a, "TABLE t") == "3"

    run(a, "orochi_ctl backup point damaged")
    a.run(f"rm $(ls -d /srv/backups/archive/* | tail -n 1)/*/*/{sql(a, 'SELECT wal_file FROM orochi.restore_points WHERE name = $$damaged$$')}-*")
    assert "recovery ended before" in run(a, "orochi_ctl backup verify --point damaged", 1)
    assert "the archive of node 1 lacks" in run(a, "orochi_ctl restore --yes --point damaged", 1)
    assert sql(a, "TABLE t") == "3"
    run(a, "orochi_ctl backup disable --yes")
