"""The checks that init and join make before they change anything."""

import argparse
import contextlib
import getpass
import json
import locale
import os
import shutil
import socket
import ssl
import sys
import tempfile
from pathlib import Path

from .common import Failure, Json
from .credentials import bundle, stored_password
from .deployment import AUTHORITY, CERTIFICATE, ETC, HOST, KEY, MANIFEST, PASSWORD_FILE, USER, Deployment, server_account
from .files import entries
from .programs import run

#: Exists while init --adopt is unfinished.
ADOPTION_JOURNAL = ETC / "adoption.json"


def check_system() -> None:
    if os.geteuid() != 0:
        raise Failure("run this command as root: it manages systemd units and files in /etc")
    if not Path("/run/systemd/system").is_dir():
        raise Failure("systemd is not running: use create-standby and prestart with another supervisor")


def refuse_during_adoption() -> None:
    """An empty node must not take the place of the adopted server."""
    if ADOPTION_JOURNAL.exists():
        server = json.loads(ADOPTION_JOURNAL.read_text())
        raise Failure(f"an adoption is unfinished: repeat orochi_ctl init with --adopt {server['data']} --unit {server['unit']} "
                      f"--database {server['database']}")


def ask_password(file: Path | None) -> str:
    if file:
        password = file.read_text(errors="surrogateescape").removesuffix("\n")
    elif not sys.stdin.isatty():
        raise Failure("pass the superuser's password with --password-file")
    elif (password := getpass.getpass(f"Password of {USER}: ")) != getpass.getpass("Repeat it: "):
        raise Failure("the passwords do not match")
    if not (password and password.isprintable()):
        raise Failure("the password must be one line of printable characters")
    return password


def read_password(file: Path | None) -> str:
    stored = stored_password() if MANIFEST.exists() and PASSWORD_FILE.exists() else None
    password = stored if stored and not file else ask_password(file)
    if stored not in (None, password):
        raise Failure(f"the password differs from that in {PASSWORD_FILE}: omit --password-file, or run orochi_ctl rotate-password")
    return password


def is_local(host: str) -> bool:
    with contextlib.suppress(OSError, UnicodeError):
        for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
                probe.bind(address)
                return True
    return False


def own_host(machines: list[str], chosen: str | None) -> str:
    """A new name must be given explicitly, so that a mistake in name resolution does not add a node."""
    if not chosen and MANIFEST.exists():
        return Deployment.load().host
    found = [host for host in machines if (host.lower() == chosen.lower() if chosen else is_local(host))]
    if chosen and not found:
        if not HOST.fullmatch(chosen) or chosen == "localhost":
            raise Failure(f"invalid --host {chosen!r}: pass the name or address at which the other machines reach this one")
        try:
            socket.getaddrinfo(chosen, 0)
        except (OSError, UnicodeError) as error:
            raise Failure(f"cannot resolve --host {chosen}: {error}") from None
        return chosen
    if len(found) != 1:
        raise Failure(f"cannot tell which of {', '.join(machines)} this machine is: pass one of them as --host, or a new name to add a machine")
    return found[0]


def uses_tls(options: argparse.Namespace) -> bool:
    """For a repeated command, the options default to the installed files."""
    files = [options.tls_cert, options.tls_key, options.tls_ca]
    if not any(files) and MANIFEST.exists() and Deployment.load().topology.tls:
        options.tls_cert, options.tls_key, options.tls_ca = files = [CERTIFICATE, KEY, AUTHORITY]
    if any(files) and not all(files):
        raise Failure("TLS needs all of --tls-cert, --tls-key and --tls-ca")
    return all(files)


def check_certificate(host: str, options: argparse.Namespace, trusted: str = "") -> None:
    """A handshake in memory, with the checks of verify-full. `trusted` replaces --tls-ca with the cluster's authorities."""
    client, server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    requests, replies = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        client.load_verify_locations(None if trusted else options.tls_ca, cadata=bundle(trusted) or None)
        server.load_cert_chain(options.tls_cert, options.tls_key, password="")
        for side in [client.wrap_bio(replies, requests, server_hostname=host), server.wrap_bio(requests, replies, server_side=True)] * 3:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except OSError as error:
        if trusted:
            raise Failure(f"the cluster does not trust the CA of {options.tls_cert}: change the CA with orochi_ctl rotate-certificate") from None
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
            raise Failure(f"this machine was set up with {', '.join(changed)}: repeat those options, or remove the deployment first. "
                          "To add a machine, run orochi_ctl join --host on it")
        if any(server.removal_marker.exists() for server in deployment.servers()):
            raise Failure(f"this machine has left the cluster: to use it again, first delete its units, {MANIFEST.parent} and {deployment.data_root}")
        return
    for path in [*files, deployment.shared, *(path for server in deployment.servers() for path in (server.data, server.staging, server.removal_marker))]:
        if os.path.lexists(path):
            raise Failure(f"{path} exists, but orochi_ctl did not create it: move it aside")


def check_data_root(root: Path) -> None:
    """It will belong to the servers' user."""
    if root.exists() and (not root.is_dir() or entries(root) and root.stat().st_uid != server_account()["user"]):
        raise Failure(f"{root} is neither an empty directory nor one of {USER}: choose another --data-root")


def debian_clusters() -> list[Json]:
    clusters = json.loads(run("pg_lsclusters", "--json")) if shutil.which("pg_lsclusters") else []
    return [cluster for cluster in clusters if cluster.get("pgdata")]


def conflicting_clusters(deployment: Deployment, may_disable: bool, adopted: Path | None = None, freed_port: int | None = None) -> list[Json]:
    """The Debian clusters that use one of the ports now, or would after a reboot. Fails if another program does.

    The server in the data directory `adopted` is no conflict, because it will be stopped and give up `freed_port`.
    """
    ports = [server.address.port for server in deployment.servers()]
    clusters = [cluster for cluster in debian_clusters() if Path(cluster["pgdata"]).resolve() != adopted]
    for cluster in clusters:
        # pg_lsclusters can mistake another server on the same port for the cluster.
        cluster["running"] = cluster.get("running") and Path(cluster["pgdata"], "postmaster.pid").exists()
    found = [cluster for cluster in clusters if int(cluster.get("port") or 0) in ports and (cluster["running"] or cluster.get("start") == "auto")]
    if found and not may_disable:
        raise Failure(f"the Debian cluster {found[0]['version']}/{found[0]['cluster']} uses port {found[0]['port']}: "
                      "pass --disable-debian-cluster, which stops it and keeps its data, or choose another --port for init")
    for server in deployment.servers():
        if server.address.port == freed_port:
            continue
        if not server.data.exists() and not any(cluster["running"] and int(cluster["port"]) == server.address.port for cluster in found):
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(("", server.address.port))
                except OSError as error:
                    raise Failure(f"cannot use port {server.address.port}: {error.strerror}") from None
    return found
