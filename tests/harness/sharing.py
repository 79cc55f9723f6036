"""A plugin by which several runs of pytest share out the same tests: each file belongs to the run that comes to it first."""

import functools
import os
from pathlib import Path
from urllib.parse import quote

import pytest


@functools.cache
def _is_ours(file: str) -> bool:
    try:
        (Path(os.environ["OROCHI_SHARED_DIR"]) / quote(file, safe="")).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> bool | None:
    """Passes over the tests of other runs' files."""
    return None if _is_ours(item.location[0]) else True
