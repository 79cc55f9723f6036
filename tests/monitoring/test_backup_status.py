"""The health check and the gauges for missing and old backups."""

import pytest

from harness import health, settings
from harness.backup_status import DAY, FILE, write_status

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]


def test_missing_and_old_backups(make_server):
    def observe():
        gauges = dict(server.query("SELECT name, value::int FROM orochi.metrics() WHERE name ~ '^(backup|restore_point)_'", database="db"))
        return "".join(finding.detail for finding in health.findings(session, "backup").values()), gauges

    server = make_server()
    server.create_database("db")
    session = server.connect("db")
    assert observe() == ("", {"backup_missing": "0"})
    for backup_age, point_age, text, flags in ((None, None, "no backup", "10"), (0, None, "no restore point", "01"), (3 * DAY, 0, "latest backup", "01"),
                                               (0, 3600, "latest restore point", "01"), (DAY, 60, "", "00")):
        write_status(server, last_backup=backup_age, last_point=point_age)
        detail, gauges = observe()
        assert text in detail and bool(detail) == bool(text)
        assert gauges["backup_missing"] + gauges["backup_overdue"] == flags
    assert int(gauges["backup_age_seconds"]) >= DAY > int(gauges["restore_point_age_seconds"]) >= 60
    (server.data / FILE).write_text("{")
    detail, gauges = observe()
    assert FILE in detail and gauges == {"backup_missing": "1"}
