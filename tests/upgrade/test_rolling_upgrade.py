"""A cluster that runs an earlier release's library is upgraded under load. benches/cluster/rolling_upgrade.py limits the pauses."""

import pytest

from harness import settings
from harness.rolling_upgrade import RELEASES, upgrade_under_load

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.mark.slow
@pytest.mark.parametrize("release", [pytest.param(release, marks=pytest.mark.old_release(release)) for release in RELEASES])
def test_no_write_is_lost(installation, release):
    upgrade_under_load(installation, release)
