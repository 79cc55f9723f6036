"""Errors, messages and waiting."""

import sys
import time
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")
#: A description in the imperative, and the action.
Step = tuple[str, Callable[[], object]]


class Failure(Exception):
    """An error with a message for the operator."""


class Progress(Failure):
    """Work is unfinished, and the message says how far it is."""


def say(message: str) -> None:
    print(f"orochi_ctl: {message}", file=sys.stderr, flush=True)


def quote(value: object) -> str:
    """For connection strings and configuration files."""
    return "'" + str(value).replace("\\", "\\\\").replace("'", "\\'").replace("\n", "\\n") + "'"


def perform(steps: Iterable[Step], dry_run: bool) -> None:
    for description, action in steps:
        if dry_run:
            print(f"would {description}")
        else:
            say(description)
            action()


def retry(what: str, seconds: float, attempt: Callable[[], T]) -> T:
    """Repeats an attempt until it raises no Failure. Reports a new reason every five seconds. New Progress restarts the timeout."""
    start = advanced_at = reported_at = time.monotonic()
    reported = progress = ""
    while True:
        try:
            return attempt()
        except Failure as failure:
            now, reason = time.monotonic(), str(failure)
            if isinstance(failure, Progress) and reason != progress:
                advanced_at, progress = now, reason
            if now - advanced_at > seconds:
                raise Failure(f"timed out waiting for {what}: {reason}") from None
            if now - reported_at > 5 and reason != reported:
                say(f"waiting for {what}: {reason}")
                reported_at, reported = now, reason
            time.sleep(min(2, 0.3 + (now - start) / 10))
