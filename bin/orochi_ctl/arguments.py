"""The types and options that several commands share."""

import argparse
import re
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

#: Takes a command's name, its module and its description. The module has a function of that name.
AddCommand = Callable[[str, str, str], argparse.ArgumentParser]


def setting(text: str) -> tuple[str, str]:
    if not (match := re.fullmatch(r"([\w.]+)=(.*)", text)):
        raise argparse.ArgumentTypeError("expected NAME=VALUE")
    return match[1], match[2]


def path(text: str) -> Path:
    return Path(text).resolve()


def seconds(text: str) -> int:
    if not 0 < int(text) <= 1_000_000:
        raise argparse.ArgumentTypeError("expected 1 to 1000000 seconds")
    return int(text)


def megabytes(text: str) -> int:
    if not (match := re.fullmatch(r"([1-9]\d*)([MGT])B", text)):
        raise argparse.ArgumentTypeError("expected a size such as 512MB or 16GB")
    return int(match[1]) << 10 * "MGT".index(match[2])


def days(text: str) -> int:
    if not 0 < int(text) <= 3650:
        raise argparse.ArgumentTypeError("expected 1 to 3650 days")
    return int(text)


def duration(text: str) -> int:
    if not (match := re.fullmatch(r"([1-9]\d{0,3})(s|min|h|d)", text)):
        raise argparse.ArgumentTypeError("expected a duration such as 30s, 5min, 12h or 7d")
    return int(match[1]) * {"s": 1, "min": 60, "h": 3600, "d": 86400}[match[2]]


def time_of_day(text: str) -> int:
    parsed = datetime.strptime(text, "%H:%M")
    return 3600 * parsed.hour + 60 * parsed.minute


def timestamp(text: str) -> float:
    """The time zone is required, because a guess could restore to after a mistake."""
    if not (match := re.fullmatch(r"(\d{4}-\d\d-\d\d[ T]\d\d:\d\d)(:\d\d(?:\.\d+)?)? ?(?:Z|UTC|([+-]\d\d):?(\d\d)?)", text)):
        raise argparse.ArgumentTypeError("expected a time with its zone, such as '2027-01-31 14:05 UTC' or '2027-01-31 15:05:30+01'")
    return datetime.fromisoformat(f"{match[1]}{match[3] or '+00'}:{match[4] or '00'}").timestamp() + float((match[2] or ":0")[1:])


def repository(text: str) -> str:
    if not re.fullmatch(r"(s3://[\w.-]+|/[\w.+@-]+)(/[\w.+@-]+)*/?", text, re.ASCII):
        raise argparse.ArgumentTypeError("expected s3://BUCKET/PATH or an absolute path, of letters, digits and the characters /._+@-")
    return text.removesuffix("/")


def add_tls_options(command: argparse.ArgumentParser, required: bool) -> None:
    command.add_argument("--tls-cert", type=path, required=required, metavar="FILE", help="this machine's certificate")
    command.add_argument("--tls-key", type=path, required=required, metavar="FILE", help="its private key")
    command.add_argument("--tls-ca", type=path, required=required, metavar="FILE", help="the authority that signs all machines' certificates")


def add_step_options(command: argparse.ArgumentParser) -> None:
    command.add_argument("--dry-run", action="store_true", help="make the checks and print the steps")
    command.add_argument("--timeout", type=seconds, default=600, metavar="SECONDS", help="how long to wait for each step (default: %(default)s)")
