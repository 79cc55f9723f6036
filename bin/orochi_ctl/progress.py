"""Talks to the operator: reports on long steps, and asks before dangerous ones."""

import argparse
import contextlib
import sys
import threading
import time
from collections.abc import Callable, Iterator

from .common import Failure, say

INTERVAL = 10


def confirm(consequences: str, options: argparse.Namespace) -> None:
    print(consequences, file=sys.stderr)
    if options.yes:
        return
    if not sys.stdin.isatty():
        raise Failure("nothing was changed: confirm this on a terminal, or pass --yes")
    print("Type yes to continue: ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip() != "yes":
        raise Failure("nothing was changed")


@contextlib.contextmanager
def progress(step: str, state: Callable[[], str] = str) -> Iterator[None]:
    """Announces a step, and repeats it with its state until it ends."""
    def report() -> None:
        while not done.wait(INTERVAL):
            with contextlib.suppress(OSError):
                say(f"{step} ({time.monotonic() - start:.0f} s) {state()}".rstrip())

    say(step)
    start, done = time.monotonic(), threading.Event()
    threading.Thread(target=report, daemon=True).start()
    try:
        yield
    finally:
        done.set()
