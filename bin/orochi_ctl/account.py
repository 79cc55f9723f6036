"""Lets root work as the servers' user."""

import contextlib
import os
from collections.abc import Iterator

from .deployment import server_account


@contextlib.contextmanager
def as_server_user() -> Iterator[None]:
    """Root remains only as the saved user ID, which child programs do not inherit. Other users stay as they are."""
    if os.geteuid() != 0:
        yield
        return
    account, group, groups = server_account(), os.getgid(), os.getgroups()
    try:
        os.setgroups(account["extra_groups"])
        os.setgid(account["group"])
        os.setresuid(account["user"], account["user"], 0)
        yield
    finally:
        os.setresuid(0, 0, 0)
        os.setgid(group)
        os.setgroups(groups)
