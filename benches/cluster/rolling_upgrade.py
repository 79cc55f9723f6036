"""The write pauses of a rolling upgrade from the previous release, on three nodes with standbys.

    make bench NAME=rolling-upgrade

Exits with 1 if a write is lost, or if a client cannot commit for longer than the limit.
"""

import sys

from harness import scratch
from harness.rolling_upgrade import upgrade_under_load

LIMIT_SECONDS = 3

if __name__ == "__main__":
    pause = upgrade_under_load(scratch.installation())
    if pause > LIMIT_SECONDS:
        sys.exit(f"a write pause of {pause:.2f} s exceeds the limit of {LIMIT_SECONDS} s")
