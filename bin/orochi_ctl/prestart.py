"""The commands prestart and archive-wal."""

import argparse
import contextlib
import time
from pathlib import Path

from .common import Failure, say
from .configuration import configure, read_settings, with_includes
from .deployment import ETC
from .members import CLUSTER, EXPECTED, REPLAY_LIMITS, refuse_during_restore, removal_marker
from .ownership import check_stopped
from .programs import Instance
from .rejoin import Rejoin
from .replacement import WATCH_INTERVAL, check_start

#: Tells the server that it may shut down for a repair, because prestart runs before it is restarted.
SUPERVISED = "pgsql_tmp.prestart"
#: Seconds between a supervisor's attempts to start a removed server.
REMOVED_DELAY = 60


def raise_limits(instance: Instance, config_file: Path, of_primary: dict[str, int]) -> None:
    """Replay stores a parameter change in pg_control before it stops there, so this also works without the primary."""
    control, auto = instance.control_data(), instance.data / "postgresql.auto.conf"
    configured = {name.lower() for file in with_includes(config_file, auto) for _, name, _ in read_settings(file)}
    # Orochi's default, which postgres -C does not know.
    is_raised = (instance.data / EXPECTED).exists() or int(control["max_prepared_xacts setting"]) > 0
    for name, label in REPLAY_LIMITS.items():
        effective = "max_connections" if name == "max_prepared_transactions" and is_raised and name not in configured else name
        current, needed = int(instance.setting(config_file, effective)), max(int(control[f"{label} setting"]), of_primary.get(name, 0))
        if current < needed:
            say(f"raising {name} from {current} to {needed} in {auto}, to replay the primary's WAL")
            configure(auto, {name: needed})


def remove_stale_lock_file(data: Path) -> None:
    """Call it after check_stopped. PostgreSQL does not start if the file is empty, or if another process of its user has the ID since a reboot."""
    file = data / "postmaster.pid"
    if not file.exists():
        return
    process_id = file.read_text(errors="replace").partition("\n")[0].removeprefix("-")
    if not process_id.isdecimal() or Path("/proc", process_id).exists():
        say(f"removing the stale {file}")
        file.unlink()


def prestart(options: argparse.Namespace) -> None:
    if (marker := removal_marker(options.pgdata)).is_file():
        say(f"this machine has left the cluster: disable the server's unit, or delete {marker} to start it anyway")
        time.sleep(REMOVED_DELAY)
        raise Failure("the server stays stopped")
    refuse_during_restore(options.pgdata)
    try:
        check_start(options.pgdata)
    except Failure as failure:
        say(str(failure))
        time.sleep(WATCH_INTERVAL)
        raise Failure("the server stays stopped") from None
    instance = Instance(options.pgdata, options.bindir)
    check_stopped(instance.data)
    remove_stale_lock_file(instance.data)
    rejoin = Rejoin(instance, options)
    rejoin.run(options.clone, options.own_tablespaces)
    # None of these steps may keep the server from starting, for example on a full disk.
    if rejoin.config_file.parent == ETC:
        with contextlib.suppress(OSError):
            (instance.data / EXPECTED).touch(0o600)
    try:
        if (instance.data / "standby.signal").exists():
            raise_limits(instance, rejoin.config_file, rejoin.primary["limits"] if rejoin.primary else {})
    except (Failure, OSError) as error:
        say(f"could not compare the settings with the primary's: {error}")
    with contextlib.suppress(OSError):
        (instance.data / CLUSTER / SUPERVISED).touch()


def archive_wal(options: argparse.Namespace) -> None:
    archiver = Rejoin(Instance(options.pgdata, options.bindir), options).archiver
    if not archiver.retry_kept(None):
        raise Failure("not all WAL files were archived")
