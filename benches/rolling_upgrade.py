"""The write pauses of a rolling upgrade from the previous release, on three nodes with standbys.

    scripts/gauge rolling_upgrade

Exits with 1 if a write is lost, or if a client cannot commit for longer than the limit.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))
from harness import scratch  # noqa: E402
from harness.rolling_upgrade import upgrade_under_load  # noqa: E402

LIMIT_SECONDS = 3

if __name__ == "__main__":
    pause = upgrade_under_load(scratch.installation())
    if pause > LIMIT_SECONDS:
        sys.exit(f"a write pause of {pause:.2f} s exceeds the limit of {LIMIT_SECONDS} s")
