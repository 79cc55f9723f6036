"""A plugin with which several pytest processes share the same tests: a file belongs to the process that reaches it first.

The files of slow_files.txt start first, so that the processes finish together.
"""

import collections
import functools
import os
from pathlib import Path
from urllib.parse import quote

import pytest

_SLOW_FILES = Path(__file__).parents[1] / "slow_files.txt"
_seconds = collections.Counter()


def _file(node_id: str) -> str:
    return node_id.partition("::")[0]


@functools.cache
def _is_ours(file: str) -> bool:
    try:
        (Path(os.environ["OROCHI_SHARED_DIR"]) / quote(file, safe="")).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """The sort is stable, so the tests of a file keep their order."""
    rank = {file: number for number, file in enumerate(_SLOW_FILES.read_text().split())}
    items.sort(key=lambda item: (rank.get(_file(item.nodeid), len(rank)), _file(item.nodeid)))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> bool | None:
    """Skips the files of other processes."""
    return None if _is_ours(_file(item.nodeid)) else True


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    _seconds[_file(report.nodeid)] += report.duration


def pytest_terminal_summary(terminalreporter) -> None:
    terminalreporter.section("seconds per file")
    for file, seconds in _seconds.most_common():
        terminalreporter.line(f"{seconds:6.0f} {file}")
