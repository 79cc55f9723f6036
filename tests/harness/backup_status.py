"""The status file that `orochi_ctl backup run` writes into a data directory."""

import json
import time

FILE = "orochi_backup.json"
DAY = 24 * 3600


def write_status(server, horizon=0, last_backup=0, last_point=0):
    """The arguments are ages in seconds."""
    ages = {"horizon": horizon, "last_backup": last_backup, "last_point": last_point}
    times = {name: None if age is None else int(time.time()) - age for name, age in ages.items()}
    (server.data / FILE).write_text(json.dumps(times | {"backup_interval": DAY, "point_interval": 300}))
    (server.data / FILE).chmod(0o644)
