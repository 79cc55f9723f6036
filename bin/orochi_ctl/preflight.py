"""The checks that init and join make before they change anything."""

import argparse
import contextlib
import getpass
import json
import locale
import os
import pwd
import shutil
import socket
import ssl
import sys
import tempfile
from pathlib import Path

from .common import Failure, Json
from .deployment import MANIFEST, PASSWORD_FILE, USER, Deployment, stored_password
from .files import entries
from .programs import run


def server_account() -> Json:
    """Options of subprocess.run for a program that runs as the servers' user."""
    try:
        user = pwd.getpwnam(USER)
    except KeyError:
        raise Failure(f"the user {USER} does not exist: install PostgreSQL's server package") from None
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": os.getgrouplist(USER, user.pw_gid)}


def check_system() -> None:
    if os.geteuid() != 0:
        raise Failure("run this command as root: it installs systemd units")
    if not Path("/run/systemd/system").is_dir():
        raise Failure("systemd is not running: use create-standby and prestart with another supervisor")


def read_password(file: Path | None) -> str:
    stored = stored_password() if MANIFEST.exists() and PASSWORD_FILE.exists() else None
    if file:
        password = file.read_text(errors="surrogateescape").removesuffix("\n")
    elif stored:
        password = stored
    elif not sys.stdin.isatty():
        raise Failure("pass the superuser's password with --password-file")
    elif (password := getpass.getpass(f"Password of {USER}: ")) != getpass.getpass("Repeat it: "):
        raise Failure("the passwords do not match")
    if not (password and password.isprintable()):
        raise Failure("the password must be one line of printable characters")
    if stored not in (None, password):
        raise Failure(f"the password differs from that in {PASSWORD_FILE}: omit --password-file")
    return password


def own_host(machines: list[str], chosen: str | None) -> str:
    def is_local(host: str) -> bool:
        with contextlib.suppress(OSError, UnicodeError):
            for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
                with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
                    probe.bind(address)
                    return True
        return False

    found = [host for host in machines if (host == chosen if chosen else is_local(host))]
    if len(found) != 1:
        raise Failure(f"cannot tell which of {', '.join(machines)} this machine is: pass one of them as --host")
    return found[0]


def uses_tls(options: argparse.Namespace) -> bool:
    files = [options.tls_cert, options.tls_key, options.tls_ca]
    if any(files) and not all(files):
        raise Failure("TLS needs all of --tls-cert, --tls-key and --tls-ca")
    return all(files)


def check_certificate(host: str, options: argparse.Namespace) -> None:
    """A handshake in memory, with the checks of verify-full."""
    client, server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    requests, replies = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        client.load_verify_locations(options.tls_ca)
        server.load_cert_chain(options.tls_cert, options.tls_key, password="")
        for side in [client.wrap_bio(replies, requests, server_hostname=host), server.wrap_bio(requests, replies, server_side=True)] * 3:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except OSError as error:
        raise Failure(f"cannot serve {host} with {options.tls_cert}, the unencrypted key {options.tls_key} and the CA {options.tls_ca}: {error}") from None


def check_settings(deployment: Deployment, lines: list[str], bindir: Path) -> None:
    try:
        locale.setlocale(locale.LC_COLLATE, deployment.topology.locale)
    except locale.Error:
        raise Failure(f"the locale {deployment.topology.locale} is not installed") from None
    account = server_account()
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as file:
        print(*lines, sep="\n", file=file, flush=True)
        os.fchown(file.fileno(), account["user"], account["group"])
        run(bindir / "postgres", "-C", "port", "-D", "/", f"--config-file={file.name}", **account)


def check_ownership(deployment: Deployment, files: list[Path]) -> None:
    """The manifest is written first, and claims every path that did not exist then."""
    if MANIFEST.exists():
        earlier = Deployment.load().fixed_options()
        if changed := [f"{name} {earlier[name]}" for name, value in deployment.fixed_options().items() if value != earlier[name]]:
            raise Failure(f"this machine was set up with {', '.join(changed)}: repeat those options, or remove the deployment first")
        return
    for path in [*files, *(path for server in deployment.servers() for path in (server.data, server.staging))]:
        if os.path.lexists(path):
            raise Failure(f"{path} exists, but orochi_ctl did not create it: move it aside")


def check_data_root(root: Path) -> None:
    """It will belong to the servers' user."""
    if root.exists() and (not root.is_dir() or entries(root) and root.stat().st_uid != server_account()["user"]):
        raise Failure(f"{root} is neither an empty directory nor one of {USER}: choose another --data-root")


def conflicting_clusters(deployment: Deployment, may_disable: bool) -> list[Json]:
    """The Debian clusters that use one of the ports now, or would after a reboot. Fails if another program does."""
    ports = [server.address.port for server in deployment.servers()]
    clusters = json.loads(run("pg_lsclusters", "--json")) if shutil.which("pg_lsclusters") else []
    for cluster in clusters:
        # pg_lsclusters can mistake another server on the same port for the cluster.
        cluster["running"] = cluster.get("running") and Path(cluster["pgdata"], "postmaster.pid").exists()
    found = [cluster for cluster in clusters if int(cluster.get("port") or 0) in ports and (cluster["running"] or cluster.get("start") == "auto")]
    if found and not may_disable:
        raise Failure(f"the Debian cluster {found[0]['version']}/{found[0]['cluster']} uses port {found[0]['port']}: "
                      "pass --disable-debian-cluster, which stops it and keeps its data, or choose another --port for init")
    for server in deployment.servers():
        if not server.data.exists() and not any(cluster["running"] and int(cluster["port"]) == server.address.port for cluster in found):
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(("", server.address.port))
                except OSError as error:
                    raise Failure(f"cannot use port {server.address.port}: {error.strerror}") from None
    return found
