"""Machines that run systemd in their own namespaces, on a private network. Needs root, cgroup2 and overlayfs."""

import os
import re
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from . import process, settings

_DIES_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"]
#: The first release of pgBackRest that is used with each major.
_PGBACKREST_VERSIONS = {15: (2, 41), 16: (2, 46), 17: (2, 53), 18: (2, 56)}
#: From scripts/setup pgbackrest.
_NEWER_PGBACKREST = (Path(__file__).resolve().parents[2] / ".build/pgbackrest/bin/pgbackrest").resolve()


def _run(*command, **options):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}\n{done.stderr}"
    return done.stdout


def _own_cgroup():
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if line.split()[2] == "cgroup2"]
    return mounts and Path(mounts[0] + Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip())


def is_supported():
    programs = ("ip", "nsenter", "openssl", "pg_lsclusters", "/lib/systemd/systemd")
    return bool(os.geteuid() == 0 and all(map(shutil.which, programs)) and _own_cgroup() and os.access(_own_cgroup(), os.W_OK)
                and subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True).returncode == 0)


def pgbackrest_for(bindir):
    """The system's pgBackRest if it supports that server, else the one of scripts/setup, else None."""
    major = int(re.search(r"\d+", _run(bindir / "postgres", "--version"))[0])
    for program in filter(None, map(shutil.which, ("pgbackrest", _NEWER_PGBACKREST))):
        version = tuple(map(int, re.findall(r"\d+", _run(program, "version"))))
        if version >= _PGBACKREST_VERSIONS[major]:
            return Path(program)
    return None


def connection_string(output):
    """The last line that orochi_ctl has printed, for the system's libpq, which may be older than the servers'."""
    return output.splitlines()[-1].replace(" load_balance_hosts='random'", "")


class Machine:
    def __init__(self, network, number, host):
        self.network, self.number, self.host = network, number, host
        self.root, self.cgroup = network.root / host, _own_cgroup() / f"{network.root.name}-{number}"
        self.parent = self.pid = None

    def file(self, path):
        """Where the test finds a file of one of the machine's private directories."""
        return self.root / "disk" / path.lstrip("/")

    def install(self):
        """Boots with a new disk. The working directory has the files password, ca.crt, server.crt and server.key."""
        shutil.rmtree(self.root, ignore_errors=True)
        home, network = self.file("/srv"), self.network
        home.mkdir(parents=True)
        (self.root / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"10.0.0.{other.number} {other.host}\n" for other in network.machines))
        (home / "password").write_text(network.password + "\n")
        self.certify()
        self.power_on()
        if network.package:
            shutil.copy(network.package, home / "orochi.deb")
            self.run("dpkg --force-unsafe-io --no-triggers --install orochi.deb")

    def certify(self):
        """Puts a new certificate and key, and the network's current CA, into the working directory."""
        home, root = self.file("/srv"), self.network.root
        shutil.copy(root / "ca.crt", home)
        self.network.certify(home / "server", self.host, "-CA", root / "ca.crt", "-CAkey", root / "ca.key", "-addext", f"subjectAltName=DNS:{self.host}")

    def power_on(self):
        network = self.network
        self.cgroup.mkdir()
        files = ["/etc /var/lib /usr", ""] if network.package else ["/etc /var/lib", network.bindir / "orochi_ctl"]
        files.append(network.pgbackrest or "")
        self.parent = subprocess.Popen(
            [*_DIES_WITH_PARENT, "sh", "-ec", 'echo $$ > "$0"; exec "$@"', self.cgroup / "cgroup.procs",
             "unshare", "--net", "--mount", "--pid", "--ipc", "--uts", "--cgroup", "--mount-proc", "--kill-child",
             "sh", Path(__file__).with_name("boot.sh"), self.root, *files], stdin=subprocess.DEVNULL, start_new_session=True, umask=0o022)
        (self.pid,) = process.wait_until(lambda: process.children(self.parent.pid), 30, "the namespaces exist")
        network.ip(f"link add m{self.number} type veth peer name eth0 address 02:00:00:00:00:0{self.number} netns {self.pid}",
                   f"link set m{self.number} master switch up")
        network.ip("link set lo up", f"address add 10.0.0.{self.number}/24 dev eth0", "link set eth0 up", pid=self.pid)

        def has_booted():
            assert self.parent.poll() is None, "systemd has exited"
            return "--unit=" in process.title(self.pid) and Path(f"/proc/{self.pid}/root/run/systemd/private").exists()

        process.wait_until(has_booted, 60, "systemd runs")

    def power_off(self):
        """The link goes first, so that no peer sees its connections close. Unlike in a real outage, the page cache survives."""
        if self.parent and self.parent.poll() is None:
            try:
                self.network.ip(f"link delete m{self.number}")
            finally:
                process.send(self.pid, signal.SIGKILL)
                self.parent.wait()
        for directory, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(directory)

    def spawn(self, script, **options):
        return subprocess.Popen(["nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", "--ipc", "--uts", "bash", "-ec", f"cd /srv; {script}"],
                                env={"PATH": "/run/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8", "HOME": "/srv"}, text=True,
                                **{"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, **options})

    def run(self, script, status=0, stdin=""):
        """Runs a shell script as root, and returns its output. The status None accepts any."""
        child = self.spawn(script)
        output = child.communicate(stdin, settings.TIMEOUT)[0]
        assert status in (None, child.returncode), f"{self.host}: {script} exited with {child.returncode}\n{output}"
        return output.strip()

    def logs(self):
        return {path.name: path.read_text(errors="replace") for path in self.file("/var/log").rglob("*.log")}


class Network:
    """A context manager. With a Debian package, each machine installs that; otherwise all use the programs in `bindir`.

    All of up to nine hosts resolve from the start, but a machine runs only after its `install`.
    """

    def __init__(self, hosts, password, bindir, package=None):
        self.password, self.bindir, self.package = password, bindir, package
        #: The machines that boot from now on have this program as /usr/bin/pgbackrest.
        self.pgbackrest = pgbackrest_for(bindir)
        self.root = Path(tempfile.mkdtemp(prefix="orochi-machines-", dir=settings.RUN_DIR))
        self.machines = [Machine(self, number, host) for number, host in enumerate(hosts, 1)]

    def __enter__(self):
        self.switch = subprocess.Popen(["unshare", "--net", "sh", "-c", "ip link add switch up type bridge && echo && exec cat"],
                                       stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.switch.stdout.readline(), "could not create a bridge"
        self.create_authority("Test CA")
        return self

    def __exit__(self, *_):
        for machine in self.machines:
            machine.power_off()
        self.switch.communicate()
        shutil.rmtree(self.root)

    def create_authority(self, name):
        """Replaces the CA that signs further certificates."""
        self.certify(self.root / "ca", name)

    def ip(self, *commands, pid=None):
        _run("nsenter", f"--target={pid or self.switch.pid}", "--net", "ip", "-batch", "-", input="\n".join(commands))

    def certify(self, stem, name, *options):
        _run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}",
             "-keyout", f"{stem}.key", "-out", f"{stem}.crt", *options)
