"""docs/reference/health-checks.md lists every health check, and no other."""

import re
from pathlib import Path

import pytest

from harness import settings

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension"), pytest.mark.once]
ROOT = Path(__file__).resolve().parents[2]


def test_every_check_is_documented(server, database):
    known = set()
    for path in (ROOT / "src").rglob("*.rs"):
        text = path.read_text(encoding="utf-8")
        if "HealthRow" in text:
            names = re.findall(r'(?:HealthRow::new|\breport)\(\s*(?:"([^"]+)"|([A-Z_]+),)', text)
            constants = dict(re.findall(r'const ([A-Z_]+): &str = "([^"]*)"', text))
            known |= {literal or constants[constant] for literal, constant in names}
    assert {name for name, in server.query('SELECT "check" FROM orochi.health()', database=database)} <= known
    page = (ROOT / "docs/reference/health-checks.md").read_text(encoding="utf-8")
    assert set(re.findall(r"^\| `([^`]+)` \| (?:ok|warn|fail)", page, re.MULTILINE)) == known
