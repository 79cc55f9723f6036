"""Fixtures: servers and databases that vanish with the test, and server logs in the report of a failure."""

import atexit
import itertools
import signal
import socket
import threading

import pytest

from harness import deadlines, decoding, process, settings
from harness import server as servers
from harness.cluster import Cluster
from harness.server import Installation, Server
from harness.vectorized import configure, make_tables

_numbers = itertools.count()


def pytest_configure(config):
    """Turns a termination into an orderly exit, so that fixtures stop their servers."""
    del config
    atexit.register(servers.destroy_all)
    signal.signal(signal.SIGTERM, lambda *_: pytest.exit("terminated"))
    # A thread that waits inside libpq does not run Python's signal handlers: shut its server down under it.
    reader, writer = socket.socketpair()
    writer.setblocking(False)
    signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
    threading.Thread(target=_shut_down_on_signal, args=(reader, writer), daemon=True).start()


def _shut_down_on_signal(reader, _writer):
    while True:
        # SIGALRM is the timeout of a test.
        if reader.recv(1)[0] in (signal.SIGINT, signal.SIGTERM, signal.SIGALRM):
            for server in servers.all_servers():
                if server.running():
                    process.send(server.postmaster.pid, signal.SIGQUIT)


def pytest_report_header(config):
    """What a failure has to be repeated with."""
    del config
    return (f"orochi: access method {settings.ACCESS_METHOD}, size {settings.SIZE}, OROCHI_SEED={settings.SEED}, "
            f"servers {' '.join(settings.pg_configs())}")


def pytest_collection_modifyitems(items):
    """Gives every test a timeout, unless it has its own, and marks those whose helpers have deadlines."""
    for item in items:
        if deadlines.has_deadline(item):
            item.add_marker(pytest.mark.deadline)
        if not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(settings.TIMEOUT))


def pytest_generate_tests(metafunc):
    """Runs every test that needs a server on each installation."""
    if "installation" in metafunc.fixturenames:
        metafunc.parametrize("installation", settings.pg_configs(), indirect=True, scope="session")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    """Adds the end of every server log to the report of a failed test."""
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        for server in servers.all_servers():
            report.sections.append((f"log of {server.name}", server.log_tail()))


@pytest.fixture(scope="session")
def installation(request):
    """The PostgreSQL installation under test."""
    found = Installation(request.param)
    if settings.COLUMNAR and not found.has_extension("orochi"):
        pytest.fail(f"orochi is not installed in {request.param}", pytrace=False)
    return found


@pytest.fixture(scope="session")
def shared_server(installation):
    """One server for all small tests."""
    server = Server(installation, name="shared", config={"max_worker_processes": "16"})
    try:
        yield server.init().start()
    finally:
        server.destroy()


def _revive(server):
    """Starts a server that a test has killed."""
    if not server.running():
        server.start()
    server.wait_ready()


@pytest.fixture
def server(shared_server):
    """The shared server, running again should a test have killed it; a crash fails the test that caused it."""
    _revive(shared_server)
    shared_server.disasters()
    yield shared_server
    assert not shared_server.disasters()


@pytest.fixture
def make_server(installation):
    """Makes started servers of the test's own: make_server(config={...}, preload="...")."""
    made = []

    def make(**options):
        server = Server(installation, **options)
        server.decodes = True
        made.append(server)
        return server.init().start()

    yield make
    problems = [problem for server in made for problem in (*decoding.all_problems(server), *server.disasters())]
    for server in reversed(made):
        server.destroy()
    assert not problems


@pytest.fixture(name="running_cluster", scope="session")
def shared_cluster(installation):
    """Three servers that are one cluster, for all tests that kill none of them."""
    made = Cluster(installation)
    try:
        yield made.start()
    finally:
        made.destroy()


@pytest.fixture
def cluster(running_cluster):
    """The shared cluster; a test drops what it makes there."""
    for node in running_cluster.servers:
        if not node.running():
            node.start()
    running_cluster.disasters()
    yield running_cluster
    assert not running_cluster.disasters()


@pytest.fixture
def copies():
    """A list; servers that a test appends (replicas, restored backups) are destroyed after it."""
    made = []
    yield made
    problems = [problem for server in made for problem in server.disasters()]
    for server in made:
        server.destroy()
    assert not problems


@pytest.fixture(scope="session")
def extension_template(shared_server):
    """Name of a database with only the extension. Copying it takes a sixth of the time of CREATE EXTENSION."""
    _revive(shared_server)
    shared_server.create_database("with_extension")
    shared_server.query("ALTER DATABASE with_extension ALLOW_CONNECTIONS false")
    return "with_extension"


@pytest.fixture
def database(server, extension_template):
    """Name of a fresh database with the extension on the shared server."""
    name = f"test_{next(_numbers)}"
    server.query(f'CREATE DATABASE "{name}" TEMPLATE {extension_template} STRATEGY FILE_COPY')
    if settings.COLUMNAR:
        server.query("SELECT orochi.start_workers()", database=name)
    decoding.watch(server, name)
    yield name
    server.wait_ready()
    problems = decoding.problems(server, name)
    server.query(f'DROP DATABASE IF EXISTS "{name}" WITH (FORCE)')
    assert not problems


@pytest.fixture(name="tables", scope="session")
def database_with_tables(shared_server):
    """Name of a database with the table v, and h, the same as a heap. To be copied: making the tables takes longer."""
    _revive(shared_server)
    shared_server.create_database("tables")
    session = shared_server.connect("tables")
    make_tables(session)
    session.close()
    return "tables"


@pytest.fixture(name="session")
def session_with_tables(server, tables, request):
    """A session of its own with the tables v and h, and with the SETTINGS of the test's module."""
    name = f"test_{next(_numbers)}"
    server.query(f'CREATE DATABASE "{name}" TEMPLATE "{tables}" STRATEGY FILE_COPY')
    decoding.watch(server, name)
    session = server.connect(name)
    configure(session, {"max_parallel_workers_per_gather": 0, **getattr(request.module, "SETTINGS", {})})
    yield session
    session.close()
    server.wait_ready()
    problems = decoding.problems(server, name)
    server.query(f'DROP DATABASE "{name}" WITH (FORCE)')
    assert not problems
