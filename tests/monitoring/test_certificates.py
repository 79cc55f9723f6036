"""Expiring certificates are reported, and credentials rotate without an error or a failover."""

import json
import time
from contextlib import closing

import pytest

from harness import certificates, health, process, scratch, settings
from harness.machines import Machines
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.fixture(name="root")
def certificate_directory():
    with scratch.directory("tls") as root:
        yield root


def install(target, text):
    staged = target.with_suffix(".new")
    staged.write_text(text)
    staged.chmod(0o600)
    process.give_away(staged)
    staged.rename(target)


def trust(root, *authorities):
    install(root / "bundle", "".join((root / f"{name}.crt").read_text() for name in authorities))


def test_expiry(root, make_server, monkeypatch):
    environment = {**process.environment(), "PGSSLROOTCERT": str(root / "bundle")}
    monkeypatch.setattr(process, "environment", lambda: environment)
    certificates.issue(root, "old", days=10)
    certificates.issue(root, "new", days=900)
    trust(root, "old", "new")
    server = make_server(config=certificates.issue(root, "server", days=1, issuer="old"))
    server.query("CREATE EXTENSION orochi")

    def days():
        return dict(server.query("SELECT labels->>'file', round(value / 86400) FROM orochi.metrics() WHERE name = 'certificate_remaining_seconds'"))

    with closing(server.connect()) as session:
        def finding():
            return health.await_findings(session, "certificate", "ssl_cert_file")[0]

        assert {found.status for found in health.await_findings(session, "certificate", "ssl_cert_file", "PGSSLROOTCERT")} == {"warn"}
        assert days() == {"ssl_cert_file": "1", "PGSSLROOTCERT": "10"}
        certificates.issue(root, "server", days=90, issuer="new")
        assert "still uses the previous" in finding().detail
        finding().repair(session)
        health.await_findings(session, "certificate")
        assert days() == {"ssl_cert_file": "90", "PGSSLROOTCERT": "900"}

        install(root / "server.key", (root / "old.key").read_text())
        assert "does not match" in finding().detail
        process.run(["openssl", "x509", "-in", "new.crt", "-signkey", "new.key", "-days", "0", "-out", "expired"], root)
        (root / "expired").rename(root / "server.crt")
        assert finding().status == "fail"
        install(root / "server.crt", "junk")
        assert "no readable certificate" in finding().detail


@pytest.mark.slow
@pytest.mark.once
def test_rotation(root, installation, monkeypatch):
    environment = {**process.environment(), "HOME": str(root), "PGSSLMODE": "verify-ca", "PGSSLROOTCERT": str(root / "bundle")}
    monkeypatch.setattr(process, "environment", lambda: environment)
    certificates.issue(root, "old")
    certificates.issue(root, "new")
    trust(root, "old")
    with Machines(installation, certificates.issue(root, "server", issuer="old")) as machines:
        machines.add_standbys()
        machines.query("CREATE ROLE app SUPERUSER LOGIN PASSWORD 'app-password'")
        machines.query("CREATE TABLE t AS SELECT generate_series(1, 30) k, 0 v; SELECT orochi.create_distributed_table('t', 'k', 3)")

        def run(server, sql):
            with closing(server.connect(user="app")) as session:
                return ok(session, sql)

        def write():
            for server in machines.primaries:
                assert len(run(server, "UPDATE t SET v = v + 1 RETURNING k")) == 30

        trust(root, "old", "new")
        certificates.issue(root, "server", issuer="new")
        for server in machines.servers:
            server.reload()
            write()
        trust(root, "new")

        old, new = json.loads((machines.servers[0].data / "orochi_cluster/member.json").read_text())["secret"], "s" * 32
        for server in machines.servers:
            install(server.data / "orochi_cluster/accepted_secrets", f"{old}\n{new}\n")
        for server in machines.servers:
            install(server.data / "orochi_cluster/secret", new)
            write()

        # Machine 1 keeps the old password for several failover timeouts, while its standby has the new one.
        machines.query("ALTER ROLE postgres PASSWORD 'changed'")
        for machine in (2, 3, 1):
            time.sleep(9 * (machine == 1))
            write()
            for server in machines.on(machine):
                install(server.root / "pgpass", "*:*:*:postgres:changed\n")

        complaints = """SELECT FROM orochi.health() WHERE "check" IN ('node login', 'cluster secret', 'certificate') AND status <> 'ok'"""
        process.wait_until(lambda: not run(machines.primaries[0], complaints), 60, "all logins work", 1)
        for server in machines.servers:
            (server.data / "orochi_cluster/accepted_secrets").unlink()
            run(server, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name ~ '^orochi( cluster|_[0-9]+)$'")
        write()
        settled = "SELECT bool_and(failover_safe AND reachable AND epoch = 0) FROM orochi.replication_status()"
        process.wait_until(lambda: run(machines.primaries[0], settled) == [("t",)], 60, "Raft and replication reconnect", 1)
