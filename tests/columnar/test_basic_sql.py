"""Every kind of statement on a columnar table does what it does on a heap: scripts of basic/, run on both."""

import itertools
from pathlib import Path

import pytest

from harness import script, settings

SCRIPTS = sorted((Path(__file__).parents[1] / "basic").glob("*.sql"))
MODES = list(script.MODES) if settings.COLUMNAR else ["row_store"]
_numbers = itertools.count()
#: What the statements of a script do on heaps of a server.
_on_heaps = {}


def _run(server, steps, access_method, mode=None):
    """Outcomes of a script in a database of its own, whose tables use the access method."""
    name = f"basic_{next(_numbers)}_{access_method}"
    script.prepare_database(server, name, access_method)
    try:
        return script.ScriptRun(server, name, mode).run(steps)
    finally:
        server.wait_ready()
        server.query(f'DROP DATABASE "{name}" WITH (FORCE)')


@pytest.mark.slow(unless="^(conflict|copy|ddl|dml|fetches|indexes|joins|privileges|queries|row_locks|transactions)-stripes$")
@pytest.mark.parametrize("mode", [pytest.param(mode, marks=[pytest.mark.once] * (mode != "stripes" and settings.COLUMNAR)) for mode in MODES])
@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_script(server, path, mode):
    """All outcomes are equal: rows, status, SQLSTATE, constraint, message, notices."""
    steps = script.parse(path.read_text(encoding="utf-8"))
    if (server, path) not in _on_heaps:
        _on_heaps[server, path] = _run(server, steps, "heap")
    actual = _run(server, steps, settings.ACCESS_METHOD, mode if settings.COLUMNAR else None)
    found = script.differences(steps, _on_heaps[server, path], actual)
    assert not found, "\n\n".join(found)
