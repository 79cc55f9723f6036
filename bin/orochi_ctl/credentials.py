"""This machine's password file and trusted certificate authorities."""

import re
from collections.abc import Iterable

from .common import Failure
from .configuration import split_block, with_block
from .deployment import PASSWORD_FILE, USER

ENTRY = re.compile(rf"^(.+?):\*:\*:{USER}:(.+)$", re.MULTILINE)
CERTIFICATE_BLOCK = re.compile(r"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----[^-]+-----END [A-Z0-9 ]*CERTIFICATE-----")


def escape(field: str) -> str:
    return re.sub(r"[\\:]", r"\\\g<0>", field)


def unescape(field: str) -> str:
    return re.sub(r"\\(.)", r"\1", field)


def passwords_in(text: str) -> dict[str, str]:
    """The generated entries of a password file, by host."""
    return {unescape(host): unescape(password) for host, password in ENTRY.findall(split_block(PASSWORD_FILE, text)[1])}


def admitted_hosts() -> list[str]:
    """The machines that orochi_ctl manages or expects. A wildcard entry would also send the password to mirror sources and foreign servers."""
    return list(passwords_in(PASSWORD_FILE.read_text())) if PASSWORD_FILE.exists() else []


def stored_password() -> str:
    if not (passwords := passwords_in(PASSWORD_FILE.read_text())):
        raise Failure(f"{PASSWORD_FILE} has no password for {USER}")
    return next(iter(passwords.values()))


def password_file(hosts: Iterable[str], password: str) -> str:
    return with_block(PASSWORD_FILE, [f"{escape(host)}:*:*:{USER}:{escape(password)}" for host in dict.fromkeys(hosts)])


def certificates_in(text: str) -> list[str]:
    return CERTIFICATE_BLOCK.findall(text.replace("\r", ""))


def bundle(*texts: str) -> str:
    """The distinct certificates of several PEM files."""
    return "".join(f"{certificate}\n" for certificate in dict.fromkeys(certificates_in("".join(texts))))
