"""Servers register under their host names, as sslmode=verify-full needs."""

import subprocess
from pathlib import Path

import pytest

from harness import health, machines, process, scratch, settings
from harness.server import Server
from harness.session import perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

ADD = "SELECT orochi.add_node('localhost', %s)"
HOSTS = "SELECT DISTINCT host FROM orochi.replication_status()"


@pytest.fixture(name="start")
def server_factory(installation, copies):
    def start(config=None):
        copies.append(server := Server(installation, config))
        server.init().start().query("CREATE EXTENSION orochi")
        return server

    return start


@pytest.fixture(name="tls")
def certificate_for_localhost(monkeypatch):
    """Servers and programs verify a certificate without an IP address. The tests' own connections do not."""
    with scratch.directory("tls") as root:
        process.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-keyout", "key", "-out", "crt"], root)
        environment = {**process.environment(), "HOME": str(root), "PGSSLMODE": "verify-full", "PGSSLROOTCERT": str(root / "crt")}
        monkeypatch.setattr(process, "environment", lambda: environment)
        yield {"ssl": "on", "ssl_cert_file": root / "crt", "ssl_key_file": root / "key"}


@pytest.mark.slow
@pytest.mark.parametrize("function", ["add_node", "add_witness"])
def test_name_of_the_address(tls, start, function):
    first, second = start(tls), start(tls)
    first.query(f"SELECT orochi.{function}('localhost', %s)", (second.port,))
    assert first.query(HOSTS) == [("localhost",)]


@pytest.mark.slow
def test_standby(tls, start, copies):
    primary = start({**tls, **machines.CONFIG})
    copies.append(standby := Server(primary.installation))
    machines.control(standby, "create-standby", "--primary", f"host=localhost port={primary.port} user=postgres", "--host", "localhost", "--port", standby.port)
    standby.start()
    process.wait_until(lambda: primary.query("SELECT FROM pg_stat_replication WHERE sync_state = 'sync'"), 120, "the standby streams")
    assert primary.query(HOSTS) == [("localhost",)]


@pytest.mark.slow
def test_updated_and_resumed_node(tls, start, copies):
    """The new name differs only in case, so that the certificate stays valid."""
    first, second, third = (start(tls) for _ in range(3))
    first.query(ADD, (second.port,))
    first.query("SELECT orochi.update_node(1, 'LOCALHOST', %s)", (first.port,))
    first.query(ADD, (third.port,))
    copies.append(copy := Server(first.installation))
    third.run("pg_basebackup", "-D", copy.data, "-d", f"{third.dsn()} host=localhost", "-c", "fast", "--no-sync")
    third.crash()
    copy.configure({"orochi.advertise_host": "LocalHost"})
    assert copy.start().scalar("SELECT orochi.resume_node()") == "node 3 is active"
    assert copy.query("SELECT host FROM orochi.nodes ORDER BY node") == [("LOCALHOST",), ("localhost",), ("LocalHost",)]


@pytest.mark.slow
@pytest.mark.parametrize("function", ["add_node", "add_witness"])
def test_advertised_host(start, function):
    first, second = start({"orochi.advertise_host": "localhost,localhost"}), start()
    add = f"SELECT orochi.{function}('localhost', {second.port})"
    sqlstate, _, message = perform(first.connect(), add).error
    assert sqlstate == "22023" and "orochi.advertise_host" in message
    first.configure({"orochi.advertise_host": "localhost"})
    first.reload()
    process.wait_until(lambda: first.scalar("SHOW orochi.advertise_host") == "localhost", 120, "the setting applies")
    first.query(add)
    assert first.query(HOSTS) == [("localhost",)]


@pytest.mark.slow
def test_name_servers_fail(start, monkeypatch):
    with scratch.directory("resolver") as root:
        subprocess.run(["cc", "-shared", "-fPIC", Path(process.__file__).with_name("resolver.c"), "-o", root / "resolver.so", "-ldl"], check=True)
        environment = {**process.environment(), "LD_PRELOAD": str(root / "resolver.so"), "TEST_RESOLVER": str(answer := root / "answer")}
        monkeypatch.setattr(process, "environment", lambda: environment)
        answer.write_text("0 127.0.0.1")
        first, second = (start({"orochi.advertise_host": "db.test"}) for _ in range(2))
        first.query("SELECT orochi.add_node('db.test', %s)", (second.port,))
        first.query("CREATE TABLE t AS SELECT generate_series(1, 30) k; SELECT orochi.create_distributed_table('t', 'k', 2)")
        caches = [server.data / "orochi_cluster/pgsql_tmp.hosts" for server in (first, second)]
        process.wait_until(lambda: all(cache.exists() for cache in caches), 60, "the name is cached")

        def has_all_rows():
            return perform(first.connect(), "SELECT count(*) FROM t").rows == [("30",)]

        answer.write_text("0")
        health.await_findings(first.connect(), "name resolution", "db.test", "db.test on node 2")
        first.stop()
        first.start()
        assert has_all_rows()

        # Slower than the timeout for connecting.
        answer.write_text("6 127.0.0.1")
        caches[0].unlink()
        assert has_all_rows()

        answer.write_text("0 127.0.0.2")
        process.wait_until(lambda: not has_all_rows(), 60, "the new address, where nobody listens, is used", 0.5)
        answer.write_text("0 127.0.0.1")
        process.wait_until(has_all_rows, 60, "the address changes back", 0.5)
