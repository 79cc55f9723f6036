"""The status file in each data directory, from which the extension reports on backups and decides how long to keep cold objects."""

import json
import time
from pathlib import Path

from .backup_config import DAY, STATUS_FILE, BackupConfig
from .catalog import Catalog
from .common import Json
from .files import read_json, write
from .generations import stanza_of


def store(data: Path, status: Json) -> None:
    if status != read_json(data / STATUS_FILE):
        write(data / STATUS_FILE, json.dumps(status))


def write_status(config: BackupConfig, history: Catalog, data: Path, error: str | None = None) -> None:
    """`history` includes the ancestors. Without a backup, the horizon stays where it is: the first one may be running, or the repository not be mounted."""
    stanza = stanza_of(data, config.generation)
    backups = history.backups_of(stanza)
    points = [point for point in history.points if any(position.stanza == stanza for position in point.positions)]
    earlier_horizon = read_json(data / STATUS_FILE).get("horizon", int(time.time()))
    store(data, {
        "horizon": min((backup.start for backup in history.backups), default=earlier_horizon),
        "last_backup": backups[-1].stop if backups else None,
        "last_point": int(points[-1].time) if points else None,
        "backup_interval": config.backup_interval,
        "point_interval": config.point_interval,
        "keep_days": config.keep_days,
        "error": error,
    })


def write_error(config: BackupConfig, data: Path, error: str | None) -> None:
    """While the repository cannot be read, the rest stays as it is."""
    if status := read_json(data / STATUS_FILE):
        store(data, status | {"error": error})
    else:
        write_status(config, Catalog({}), data, error)


def write_disabled_status(data: Path) -> None:
    """The last backups keep their cold objects for as long as they would have been kept themselves."""
    status = read_json(data / STATUS_FILE)
    if status and "disabled_until" not in status:
        days = status.get("keep_days", BackupConfig.keep_days)
        store(data, status | {"error": None, "disabled_until": int(time.time()) + days * DAY})
