"""scripts/cluster, the README's failover example, and the installation of orochi_ctl."""

import re
import subprocess
import tempfile
from pathlib import Path

import pytest

from harness import process, settings
from harness.monitoring import Endpoint

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
ROOT = Path(__file__).resolve().parents[2]


def consecutive_ports(count):
    """The first of them."""
    ports = [process.free_port() for _ in range(5 * count)]
    return next(port for port in ports if set(range(port, port + count)) <= set(ports))


@pytest.fixture(name="shell")
def private_shell(installation):
    """Runs a command line and returns its output. Its cluster has a directory and ports of its own."""
    with tempfile.TemporaryDirectory(prefix="orochi-scripts-", dir=settings.RUN_DIR) as directory:
        Path(directory).chmod(0o755)
        environment = {**process.environment(), "PG_CONFIG": installation.pg_config, "OROCHI_RUN_DIR": directory,
                       "OROCHI_CLUSTER_PORT": str(consecutive_ports(6)), "OROCHI_CLUSTER_HTTP_PORT": str(consecutive_ports(6))}

        def run(command, check=True):
            done = subprocess.run(["bash", "-c", command], cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
            if check and done.returncode != 0:
                for log in sorted(Path(directory).glob("cluster/*.log")):
                    print(f"--- {log.name}\n{log.read_text()[-3000:]}")
                pytest.fail(f"{command}\n{done.stdout}{done.stderr}")
            return done.stdout.strip()

        yield run
        run("scripts/cluster stop")
        process.wait_until(lambda: not any(directory in process.title(path.name) for path in Path("/proc").glob("[0-9]*")), 30, "no process is left")


def wait_for(shell, node, sql, expected):
    process.wait_until(lambda: shell(f'scripts/cluster psql {node} -Atc "{sql}"', check=False) == expected, 180, f"{sql} returns {expected}", 1)


@pytest.mark.slow
def test_without_standbys(shell):
    reachable = "SELECT count(*) FROM orochi.cluster_health() WHERE reachable"
    ports = re.findall(r"status page of node \d: http://127.0.0.1:(\d+)/", shell("scripts/cluster start"))
    assert len(ports) == 3
    process.wait_until(lambda: "Node 2 · primary" in Endpoint(int(ports[1])).get("/").text, 60, "the status page is served", 0.5)
    assert "usage" in shell("! scripts/cluster start --misspelled 2>&1")
    shell("scripts/cluster kill 1")
    wait_for(shell, 2, reachable, "2")
    shell("scripts/cluster revive 1")
    wait_for(shell, 1, reachable, "3")


@pytest.mark.slow
def test_readme_failover(shell):
    section = (ROOT / "README.md").read_text(encoding="utf-8").split("## Losing a machine")[1].split("\n## ")[0]
    for command, expected in re.findall(r"^    (.*?)(?:# prints (.*))?$", section, re.M):
        output = shell(command.replace("make cluster ARGS=", "scripts/cluster start "))
        assert not expected or output == expected, command
    # The failback shuts a server down, which has to come back as a standby.
    wait_for(shell, 2, """SELECT count(*) FROM orochi.replication_status()
        WHERE failover_safe AND detail IS NULL AND (role = 'primary') = (machine = 'machine' || node) AND (node <> 1 OR epoch >= 2)""", "6")
    assert shell("scripts/cluster psql 1 -Atc 'SELECT count(*) FROM events'") == "2000"


def test_installed_tools(shell, installation, tmp_path):
    shell(f"scripts/install-tools '{tmp_path}'")
    assert "create-standby" in shell(f"'{tmp_path}{installation.bindir}/orochi_ctl' --help")
    unit = Path(f"{tmp_path}{installation.sharedir}/orochi/orochi@.service").read_text()
    assert re.findall(r"^ExecStart\w*=(\S+)", unit, re.M) == [f"{installation.bindir}/{program}" for program in ("orochi_ctl", "postgres")]
