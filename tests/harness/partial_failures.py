"""Machines with WAL archives and volumes of their own, which can fail while their servers keep running."""

import contextlib
import ctypes
import shutil
import signal
import subprocess
import time

from . import process
from .archive import Archive, switch_wal
from .machines import Machines, create_standby, frozen, stopped

VOLUME_FAULTS = ("full_data_volume", "full_wal_volume")
PARTIAL_FAULTS = (*VOLUME_FAULTS, "hung_postmaster", "smart_shutdown", "damaged_standby_wal", "inbound_partition", "outbound_partition", "failing_archive")
_CLONE_NEWNS = 0x20000
_VOLUME_BYTES = 2 << 30


def isolate_mounts():
    """Moves this thread into a mount namespace of its own, so that no volume outlives it. Returns whether it may."""
    return ctypes.CDLL(None).unshare(_CLONE_NEWNS) == 0 and subprocess.run(["mount", "--make-rprivate", "/"], check=False).returncode == 0


def _resize(volume, size):
    return subprocess.run(["mount", "-o", f"remount,size={size}", volume], check=False, capture_output=True).returncode == 0


class FragileMachines(Machines):
    def __init__(self, installation, config, directory, has_volumes):
        super().__init__(installation, {"max_wal_size": "128MB", **config})
        self.archives, self.volumes = {node: Archive(directory / f"node{node}") for node in (1, 2, 3)}, []
        for server in self.servers:
            server.config |= self.archives[server.node].config
            server.data = server.root / "data_volume/data"
            for volume in (server.root / "data_volume", server.root / "wal_volume"):
                volume.mkdir()
                if has_volumes:
                    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={_VOLUME_BYTES},mode=755", "volume", volume], check=True)
                    self.volumes.append(volume)
                process.give_away(volume)

    def __exit__(self, *failure):
        try:
            super().__exit__(*failure)
        finally:
            for volume in self.volumes:
                subprocess.run(["umount", "--lazy", volume], check=True)
                shutil.rmtree(volume.parent, ignore_errors=True)

    def initialize(self, primary):
        process.run(["mv", primary.init().data / "pg_wal", "wal_volume/wal"], primary.root)
        (primary.data / "pg_wal").symlink_to(primary.root / "wal_volume/wal")
        return primary

    def clone(self, primary, standby):
        self.archives[primary.node].back_up(primary)
        return create_standby(primary, standby, "--waldir", standby.root / "wal_volume/wal")

    def is_unexpected(self, problem):
        return "No space left on device" not in problem

    def _primaries_on(self, machine):
        return [server for server in self.primaries if server.machine == machine]

    def _standby_of(self, primary):
        return next(server for server in self.servers if server.node == primary.node and server is not primary)

    def _await_takeover(self, machine):
        """Some writes may still succeed on the old primary, which would end the measurement too early."""
        for standby in map(self._standby_of, self._primaries_on(machine)):
            process.wait_until(lambda standby=standby: (str(standby.port), "primary") in [row[:2] for row in standby.status()], 120, "a failover", 0.2)

    @contextlib.contextmanager
    def _full(self, machine, volume):
        paths = [server.root / volume for server in self.on(machine)]
        for path in paths:
            # Shrinking is much faster than filling.
            process.wait_until(lambda path=path: _resize(path, shutil.disk_usage(path).used), 10, "the volume shrinks")
        self._await_takeover(machine)
        yield
        for path in paths:
            assert _resize(path, _VOLUME_BYTES)

    def full_data_volume(self, machine):
        return self._full(machine, "data_volume")

    def full_wal_volume(self, machine):
        return self._full(machine, "wal_volume")

    @contextlib.contextmanager
    def hung_postmaster(self, machine):
        with stopped([server.postmaster.pid for server in self._primaries_on(machine)]):
            self._await_takeover(machine)
            yield

    @contextlib.contextmanager
    def outbound_partition(self, machine):
        with super().outbound_partition(machine):
            self._await_takeover(machine)
            yield

    @contextlib.contextmanager
    def smart_shutdown(self, machine):
        for server in self._primaries_on(machine):
            process.send(server.postmaster.pid, signal.SIGTERM)
        self._await_takeover(machine)
        yield

    @contextlib.contextmanager
    def damaged_standby_wal(self, machine):
        """Both servers of a node crash. The only good copy is the primary's, which returns after the failover timeout."""
        primary = self._primaries_on(machine)[0]
        standby = self._standby_of(primary)
        standby.query("SELECT pg_wal_replay_pause()")
        process.wait_until(lambda: standby.scalar("SELECT pg_get_wal_replay_pause_state()") == "paused", 60, "replay pauses")
        (name, offset), = primary.query("SELECT * FROM pg_walfile_name_offset(pg_create_restore_point('damaged') - 8)")
        # The clients commit behind the damage.
        time.sleep(0.5)
        with frozen(primary, standby):
            primary.crash()
            standby.crash()
        with open(standby.data / "pg_wal" / name, "r+b") as segment:
            segment.seek(int(offset))
            segment.write(b"damaged!")
        standby.revive()
        time.sleep(4)
        primary.revive()
        yield

    @contextlib.contextmanager
    def failing_archive(self, machine):
        """The machine is lost while a primary has WAL to archive."""
        primary = self._primaries_on(machine)[0]
        with self.archives[primary.node].outage():
            for _ in range(2):
                switch_wal(primary)
            with self.kill(machine):
                yield

    def restore(self):
        """Replaces the idle cluster with its first backups and its archives."""
        for primary in self.primaries:
            self.archives[primary.node].catch_up(primary)
        with frozen(*self.servers):
            for server in self.servers:
                server.crash()
        for primary in self.primaries:
            self.archives[primary.node].restore(primary)
            for other in self.primaries:
                primary.query("SELECT orochi.update_node(%s, '127.0.0.1', %s)", (other.node, other.port))
        for primary in self.primaries:
            primary.query("SELECT orochi.resume_node()")
