"""The status files that `orochi_ctl backup` writes into a data directory."""

import json
import time

FILE = "orochi_backup.json"
DISCARDED_WAL_FILE = "orochi_discarded_wal.json"
PUSH_COMMAND = "orochi_ctl backup pgbackrest-push %p"
DAY = 24 * 3600


def write_status(server, horizon=0, last_backup=0, last_point=0, **fields):
    """The named arguments are ages in seconds, and other fields are stored as they are."""
    ages = {"horizon": horizon, "last_backup": last_backup, "last_point": last_point}
    times = {name: None if age is None else int(time.time()) - age for name, age in ages.items()}
    (server.data / FILE).write_text(json.dumps(times | {"backup_interval": DAY, "point_interval": 300} | fields))
    (server.data / FILE).chmod(0o644)


def write_discarded_wal(server, since, until):
    """The arguments are seconds since 1970."""
    content = {"first": "000000010000000000000007", "last": "00000001000000000000002A", "since": since, "until": until, "limit_mb": 512}
    (server.data / DISCARDED_WAL_FILE).write_text(json.dumps(content))
    (server.data / DISCARDED_WAL_FILE).chmod(0o644)
