"""Errors, messages and waiting."""

import sys
import time
from collections.abc import Callable
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")


class Failure(Exception):
    """An error with a message for the operator."""


def say(message: str) -> None:
    print(f"orochi_ctl: {message}", file=sys.stderr, flush=True)


def quote(value: object) -> str:
    """For connection strings and configuration files."""
    return "'" + str(value).replace("\\", "\\\\").replace("'", "\\'").replace("\n", "\\n") + "'"


def retry(what: str, seconds: float, attempt: Callable[[], T]) -> T:
    """Repeats an attempt until it raises no Failure. After five seconds, reports each new reason."""
    start, reported = time.monotonic(), ""
    while True:
        try:
            return attempt()
        except Failure as failure:
            elapsed = time.monotonic() - start
            if elapsed > seconds:
                raise Failure(f"timed out waiting for {what}: {failure}") from None
            if elapsed > 5 and str(failure) != reported:
                say(f"waiting for {what}: {(reported := str(failure))}")
            time.sleep(min(2, 0.3 + elapsed / 10))
