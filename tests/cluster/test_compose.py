"""The commands of packaging/compose.yaml as ordinary processes. Each service has a loopback address instead of its name."""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest

from harness import process, settings

yaml = pytest.importorskip("yaml")
pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.deadline, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
PACKAGING = Path(__file__).resolve().parents[2] / "packaging"
PASSWORD = "a:b\\c 'd' $e&"


class Compose:
    def __init__(self, root, bindir):
        self.root, self.running = root, {}
        self.services = yaml.safe_load((PACKAGING / "compose.yaml").read_text())["services"]
        self.hosts = {name: f"127.0.0.{number}" for number, name in enumerate(self.services, 11) if name != "setup"}
        self.environment = {"PATH": f"{root}:{bindir}:/usr/bin:/bin", "PGPORT": str(process.free_port()), "POSTGRES_PASSWORD": PASSWORD}
        self.user = settings.RUN_USER if os.geteuid() == 0 else None
        root.chmod(0o755)
        shutil.copy(PACKAGING / "orochi-compose", root)

    def directory(self, name):
        (path := self.root / name).mkdir(exist_ok=True)
        if self.user:
            shutil.chown(path, self.user)
        return str(path)

    def spawn(self, name, command):
        service = self.services[name]
        mounts = {"/var/lib/postgresql": f"{name}.layer"} | dict(volume.split(":")[::-1] for volume in service["volumes"])
        paths = {key: value.replace(mount, self.directory(volume))
                 for key, value in service["environment"].items() for mount, volume in mounts.items() if value.startswith(mount)}
        with (self.root / f"{name}.log").open("a") as log:
            return subprocess.Popen(command, env=self.environment | paths | {"PGHOST": self.hosts.get(name, "")},
                                    user=self.user, cwd="/", stdout=log, stderr=log)

    def start(self, *names):
        for name in names:
            options = ["-h", self.hosts[name], "-k", "", "-F"] if name in self.hosts else []
            self.running[name] = self.spawn(name, [self.hosts.get(word, word) for word in self.services[name]["command"]] + options)

    def kill(self, *names):
        for child in map(self.running.pop, names):
            if child.poll() is None:
                # A script that has not become the server yet ignores SIGQUIT.
                child.send_signal(signal.SIGQUIT)
                child.terminate()
                child.wait()

    def is_healthy(self):
        for name, child in self.running.items():
            if child.poll() is not None and self.services[name]["restart"] == "unless-stopped":
                self.start(name)
        return all(self.spawn(name, self.services[name]["healthcheck"]["test"][1:]).wait() == 0 for name in reversed(self.running))

    def set_up(self):
        self.start(*(name for name in self.services["setup"]["depends_on"] if name not in self.running), "setup")
        assert self.running["setup"].wait() == 0
        del self.running["setup"]

    def up(self):
        self.set_up()
        self.start(*(self.services.keys() - self.running.keys() - {"setup"}))
        process.wait_until(self.is_healthy, 240, "all services are healthy", 3)

    def sql(self, statement):
        hosts = ",".join(self.hosts[name] for name in self.running)
        return subprocess.check_output(["psql", "-XAtqw", f"host={hosts} user=postgres dbname=app target_session_attrs=read-write", "-c", statement],
                                       env=self.environment | {"PGPASSWORD": PASSWORD}, text=True).strip()


@pytest.fixture
def compose(installation):
    with tempfile.TemporaryDirectory(prefix="orochi-compose-", dir=settings.RUN_DIR) as directory:
        project = Compose(Path(directory), installation.bindir)
        yield project
        project.kill(*project.running)
        for log in sorted(project.root.glob("*.log")):
            print(f"--- {log.name}\n{log.read_text()[-2000:]}")


def test_losing_machines_and_volumes(compose):
    # As if the first setup had been interrupted before its last step.
    compose.set_up()
    (compose.root / "shared/formed").unlink()
    compose.up()
    compose.sql("CREATE TABLE events AS SELECT generate_series(1, 1000) id")
    compose.sql("SELECT orochi.create_distributed_table('events', 'id')")

    compose.kill("a1", "a3")
    compose.sql("INSERT INTO events SELECT generate_series(1001, 2000)")
    compose.up()

    compose.kill("c3", "c2")
    for volume in "c3", "c2":
        shutil.rmtree(compose.root / volume)
    compose.up()

    compose.kill(*compose.running)
    compose.up()
    assert compose.sql("SELECT count(*), count(DISTINCT id) FROM events") == "2000|2000"
    assert compose.sql("SELECT count(*), count(DISTINCT machine) FROM orochi.replication_status()") == "6|3"
