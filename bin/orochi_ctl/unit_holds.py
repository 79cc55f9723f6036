"""Keeps systemd units from starting during a major upgrade."""

import contextlib
from pathlib import Path

from .deployment import install
from .files import remove
from .setup import make_directory


def hold_file(unit: str) -> Path:
    return Path(f"/etc/systemd/system/{unit}.d/upgrade.conf")


def hold(unit: str) -> None:
    """Keeps the unit from starting, also after a reboot."""
    file = hold_file(unit)
    make_directory(file.parent)
    install(file, f"# orochi_ctl upgrade removes this file when it finishes or is cancelled.\n[Unit]\nAssertPathExists=!{file}\n")


def release(unit: str) -> None:
    file = hold_file(unit)
    remove(file)
    with contextlib.suppress(OSError):
        file.parent.rmdir()
