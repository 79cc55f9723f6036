"""Power loss under load, for one server and for a deployment: every acknowledged commit survives, and without fsync the audit notices that it does not."""

import json
import random
import re

import psycopg2
import pytest

from harness import ledger, namespaces, power, process, settings
from harness.ledger import Ledger, LostCommits
from harness.server import Server

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.timeout(3 * settings.TIMEOUT),
              pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
PASSWORD = "power"
#: A client gives up a machine that has gone silent.
TIMEOUTS = {"connect_timeout": 5, "tcp_user_timeout": 10000, "keepalives_idle": 2, "keepalives_interval": 1}


@pytest.fixture(autouse=True)
def require_loop_devices():
    if not power.is_supported():
        pytest.skip("needs root, loop devices and mkfs.ext4")


@pytest.fixture
def chance():
    return random.Random(settings.SEED)


@pytest.fixture
def standalone(installation):
    """A running server and its disk. With few buffers, pages are also written between checkpoints."""
    server = Server(installation, name="power", config={"fsync": "on", "shared_buffers": "2MB", "wal_level": "replica", **ledger.SETTINGS})
    disk = power.Disk(server.root / "disk")
    try:
        server.data = disk.path / "data"
        server.init()
        disk.sync()
        server.start()
        server.query("CREATE EXTENSION orochi")
        yield server, disk
        disasters = server.disasters()
        if disasters and all(re.search(r'_fsm"?; zeroing out page$', line) for line in disasters):
            pytest.xfail("PostgreSQL does not protect free space maps against torn pages, and zeroes those when it reads them")
        assert not disasters
    finally:
        try:
            server.stop("immediate")
        finally:
            disk.destroy()
            server.destroy()


def open_session(*arguments, **options):
    session = psycopg2.connect(*arguments, **options)
    session.autocommit = True
    return session


def ledger_on(server):
    books = Ledger(lambda _: open_session(server.dsn()))
    books.create()
    return books


def test_one_server(standalone, chance):
    server, disk = standalone
    books = ledger_on(server)
    for number in range(settings.size(6, 60)):
        with books.running():
            books.await_commits(chance.randint(30, 150))
            power.cut_server(server, disk, chance if number % 2 else None)
        server.start()
        books.audit()
    assert books.has_mover_run()
    print(f"{len(books.acknowledged)} acknowledged commits")
    server.stop()
    server.run("pg_checksums", "--check", "-D", server.data)


def test_one_server_without_fsync_loses_commits(standalone):
    server, disk = standalone
    books = ledger_on(server)
    server.configure({"fsync": "off"})
    server.restart()
    disk.sync()
    with books.running(maintenance=False):
        books.await_commits(10)
        power.cut_server(server, disk)
    server.start()
    with pytest.raises(LostCommits):
        books.audit()


@pytest.fixture
def network(installation):
    """A ring of three nodes, as orochi_ctl leaves it: nothing else syncs its files."""
    if not namespaces.is_supported():
        pytest.skip("needs root, namespaces, cgroup2 and systemd")
    hosts = [f"{name}.example.com" for name in "abc"]
    chosen = ledger.SETTINGS | {"wal_keep_size": "64MB", "orochi.failback_delay": "-1"}
    common = "--password-file password --memory 256MB --timeout 300"
    with power.Network(hosts, PASSWORD, installation.bindir) as network:
        for machine in network.machines:
            machine.install()
        try:
            first, *others = network.machines
            first.run(f"orochi_ctl init --no-tls --machines {','.join(hosts)} {common} " + " ".join(f"--set {name}={value}" for name, value in chosen.items()))
            for machine in others:
                machine.run(f"orochi_ctl join {first.host} {common}")
            yield network
        finally:
            logs = {f"{machine.host} {name}": text for machine in network.machines for name, text in machine.logs().items()}
            print(*(f"--- {name}\n{text[-5000:]}" for name, text in logs.items()), sep="\n")
        assert not re.findall(r".*(?:PANIC:|TRAP:|Traceback|invalid page|terminated by signal (?:6|11)).*", "".join(logs.values()))


def await_health(machine):
    def members():
        status = machine.run('status=$(orochi_ctl status --json 2>&1) && echo "$status"', None)
        return status and json.loads(status)["members"]

    return process.wait_until(members, 180, "every node can fail over", 3)


def ledger_of(network):
    def connect(node):
        servers = [member for member in members if member["node"] == node + 1]
        hosts = ",".join(addresses[member["host"]] for member in servers)
        ports = ",".join(str(member["port"]) for member in servers)
        with network.entered():
            return open_session(host=hosts, port=ports, dbname="app", user="postgres", password=PASSWORD, target_session_attrs="read-write", **TIMEOUTS)

    members = await_health(network.machines[0])
    addresses = {machine.host: network.address(machine) for machine in network.machines}
    books = Ledger(connect, nodes=3)
    books.create()
    return books


def await_resolution(books):
    """The power loss has left prepared transactions, which the nodes must commit or roll back themselves."""
    def is_resolved():
        for node in range(books.nodes):
            with books.session(node) as session:
                if ledger.rows(session, "SELECT FROM pg_prepared_xacts"):
                    return False
        return True

    process.wait_until(is_resolved, 120, "no transaction is in doubt", 1)


def test_deployment(network, chance):
    """Rounds alternate between all machines and one, whose node fails over while it is off."""
    machines = network.machines
    books = ledger_of(network)
    for number in range(settings.size(4, 24)):
        victims = [chance.choice(machines)] if number % 2 else machines
        with books.running():
            books.await_commits(chance.randint(15, 40))
            power.cut_machines(victims, chance if number % 4 >= 2 else None)
            if victims is not machines:
                books.await_commits(2 * ledger.WRITERS)
            for machine in chance.sample(victims, len(victims)):
                machine.power_on()
        await_health(machines[0])
        await_resolution(books)
        books.audit()
        print(f"round {number}: {[machine.host for machine in victims]} lost power, {len(books.acknowledged)} acknowledged commits")
    assert books.has_mover_run()


def test_deployment_without_fsync_loses_commits(network):
    machines = network.machines
    books = ledger_of(network)
    with books.session() as session:
        ledger.rows(session, "SELECT orochi.set_cluster_setting('fsync', 'off')")
    for machine in machines:
        machine.disk.sync()
    with books.running(maintenance=False):
        books.await_commits(10)
        power.cut_machines(machines)
    for machine in machines:
        machine.power_on()

    def has_lost_commits():
        try:
            books.audit()
        except LostCommits:
            return True
        except psycopg2.Error as error:
            assert ledger.is_expected(error), error
            return False
        pytest.fail("all commits have survived without fsync")

    process.wait_until(has_lost_commits, 180, "the nodes answer", 2)
