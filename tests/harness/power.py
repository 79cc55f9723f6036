"""Simulated power loss: ext4 on a loop device is shut down without a flush, so it keeps only what was synced or written back. Needs root.

The loop device stores every write that reaches it. So this cannot show a volatile disk cache or a torn sector. Nor can it show a missing fsync of
a directory if another fsync follows, because ext4 commits all metadata together.
"""

import contextlib
import ctypes
import fcntl
import os
import shutil
import signal
import struct
import subprocess
import tempfile
from pathlib import Path

from . import namespaces, process, settings

_LIBC = ctypes.CDLL(None, use_errno=True)
_EXT4_IOC_SHUTDOWN = 0x8004587D
_EXT4_GOING_FLAGS_NOLOGFLUSH = 2
#: Starts the writeback of a range and waits for it, without committing the journal.
_SYNC_FILE_RANGE_WRITE_AND_WAIT = 7
_CLONE_NEWNET = 0x40000000
_PAGE = 4096
_DISK_BYTES = 2 << 30
#: The weakest guarantees that ext4 offers: no ordering of data before metadata, no flush on rename, and rare journal commits.
_MOUNT_OPTIONS = "data=writeback,noauto_da_alloc,commit=600"


def _run(*command):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True)
    assert done.returncode == 0, f"{command}\n{done.stderr}"
    return done.stdout.strip()


def is_supported():
    if os.geteuid() != 0 or not all(map(shutil.which, ("losetup", "mkfs.ext4", "mount"))):
        return False
    device = subprocess.run(["losetup", "--find"], capture_output=True, text=True).stdout.strip()
    return bool(device) and os.access(device, os.W_OK)


class Disk:
    """A new file system in an image of its own, mounted on the new directory `path`. Call `destroy`."""

    def __init__(self, path):
        self.path = path
        self.device = None
        descriptor, image = tempfile.mkstemp(prefix="orochi-disk-", dir=settings.RUN_DIR)
        self.image = Path(image).resolve()
        os.ftruncate(descriptor, _DISK_BYTES)
        os.close(descriptor)
        try:
            _run("mkfs.ext4", "-q", "-b", _PAGE, "-m", "0", "-E", "lazy_itable_init=0", self.image)
            self._mount()
        except BaseException:
            self.destroy()
            raise

    def _mount(self):
        self.path.mkdir()
        self.device = _run("losetup", "--find", "--show", self.image)
        _run("mount", "-t", "ext4", "-o", _MOUNT_OPTIONS, self.device, self.path)

    def _unmount(self):
        if self.path.is_mount():
            _run("umount", "--lazy", self.path)
        # Removing the mount point also unmounts the copies in mount namespaces that were created meanwhile.
        if self.path.exists():
            self.path.rmdir()
        if self.device:
            _run("losetup", "--detach", self.device)
            self.device = None
            process.wait_until(lambda: not _run("losetup", "--associated", self.image), 60, f"{self.image} is released", 0.2)

    def _is_own(self, status):
        """Whether a file is on the loop device of this disk's image."""
        backing_file = Path(f"/sys/dev/block/{os.major(status.st_dev)}:{os.minor(status.st_dev)}/loop/backing_file")
        return status.st_dev == os.stat(self.device).st_rdev and backing_file.exists() and backing_file.read_text().strip() == str(self.image)

    def holds(self, path):
        return self._is_own(path.stat())

    def sync(self):
        _run("sync", "--file-system", self.path)

    def write_back(self, random):
        """Writes a random range of a third of the files to the disk, as the kernel may at any time. Their writers must be paused."""
        for directory, subdirectories, names in os.walk(self.path):
            subdirectories.sort()
            for name in sorted(names):
                file = Path(directory, name)
                if random.random() < 1 / 3 and file.is_file() and not file.is_symlink():
                    _write_back_range(file, random)

    def cut_power(self):
        """From now on nothing reaches the image. End all processes that use the disk, and then call `restore_power`."""
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # The request stops the whole file system of the descriptor, which must never be any other.
            if not self._is_own(os.fstat(descriptor)):
                raise RuntimeError(f"{self.path} is not on {self.image}")
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(descriptor)

    def restore_power(self):
        """Drops the page cache of the file system, and replays its journal."""
        self._unmount()
        self._mount()

    def destroy(self):
        try:
            self._unmount()
        finally:
            self.image.unlink()


def _write_back_range(file, random):
    pages = file.stat().st_size // _PAGE + 1
    first = random.randrange(pages)
    length = random.randint(1, pages - first)
    with file.open("rb") as opened:
        if _LIBC.sync_file_range(opened.fileno(), ctypes.c_int64(first * _PAGE), ctypes.c_int64(length * _PAGE), _SYNC_FILE_RANGE_WRITE_AND_WAIT) != 0:
            raise OSError(ctypes.get_errno(), "sync_file_range failed", str(file))


def cut_server(server, disk, random=None):
    """Leaves the server stopped. Its processes are paused first, so that none reacts to an I/O error. `random` chooses what is written back."""
    assert disk.holds(server.data)
    postmaster = server.postmaster.pid
    process.send(postmaster, signal.SIGSTOP)
    process.wait_until(lambda: "(stopped)" in Path(f"/proc/{postmaster}/status").read_text(), 30, "the postmaster pauses", 0.001)
    for pid in process.children(postmaster):
        process.send(pid, signal.SIGSTOP)
    if random:
        disk.write_back(random)
    disk.cut_power()
    server.crash()
    disk.restore_power()


class Machine(namespaces.Machine):
    """Has /etc/orochi, its units and its data directories on a Disk. Its logs are elsewhere, and lose nothing."""

    disk = None

    def power_on(self):
        if not self.disk:
            installed = self.file("/").rename(self.root / "installed")
            self.disk = Disk(self.file("/"))
            shutil.copytree(installed, self.disk.path, dirs_exist_ok=True)
            (self.root / "log").mkdir()
            self.file("/var").mkdir()
            self.file("/var/log").symlink_to(self.root / "log")
            self.disk.sync()
        super().power_on()

    @property
    def services(self):
        """The cgroup of all processes except systemd."""
        return self.cgroup / "system.slice"


def cut_machines(machines, random=None):
    """All lose power at the same moment, and stay off. `random` chooses what is written back."""
    for machine in machines:
        (machine.services / "cgroup.freeze").write_text("1")
    for machine in machines:
        assert machine.disk.holds(Path(f"/proc/{machine.pid}/root/var/lib/postgresql"))
        events = machine.services / "cgroup.events"
        process.wait_until(lambda events=events: "frozen 1" in events.read_text(), 60, f"{machine.host} is paused")
        if random:
            machine.disk.write_back(random)
        machine.disk.cut_power()
    # Only now, because the end of a machine unmounts its file systems, which syncs them.
    for machine in machines:
        machine.power_off()
    for machine in machines:
        machine.disk.restore_power()


class Network(namespaces.Network):
    """Machines that can lose power. The test itself can reach them, at `address`."""

    def __init__(self, hosts, password, bindir):
        super().__init__(hosts, password, bindir)
        self.machines = [Machine(self, number, host) for number, host in enumerate(hosts, 1)]

    def __enter__(self):
        super().__enter__()
        self.ip("link set switch address 02:00:00:00:00:64", "address add 10.0.0.100/24 dev switch")
        return self

    def __exit__(self, *details):
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(super().__exit__, *details)
            for machine in self.machines:
                if machine.disk:
                    cleanup.callback(machine.disk.destroy)
            for machine in self.machines:
                cleanup.callback(machine.power_off)

    def address(self, machine):
        return f"10.0.0.{machine.number}"

    @contextlib.contextmanager
    def entered(self):
        """The sockets that this thread creates meanwhile are on the machines' network."""
        with open("/proc/thread-self/ns/net") as own, open(f"/proc/{self.switch.pid}/ns/net") as switch:
            _enter_network(switch)
            try:
                yield
            finally:
                _enter_network(own)


def _enter_network(namespace):
    if _LIBC.setns(namespace.fileno(), _CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns failed")
