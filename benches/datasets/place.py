"""Where files with data are kept: in .build, or where the environment says that the servers under test can read them."""

import contextlib
import fcntl
import os
from pathlib import Path

DATA = Path(os.environ.get("OROCHI_DATA_DIR") or Path(__file__).parents[2] / ".build" / "data")


@contextlib.contextmanager
def alone():
    """Others who want to make files there wait: tests of several servers run side by side."""
    DATA.mkdir(parents=True, exist_ok=True)
    with open(DATA / ".lock", "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
