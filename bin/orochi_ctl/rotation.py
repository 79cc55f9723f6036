"""The commands rotate-certificate and rotate-password. Neither restarts a server or ends a session."""

import argparse
import contextlib
import os
import signal
import socket
import ssl
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from . import preflight
from .client import CONNECT_TIMEOUT, QUERY_TIMEOUT, Client, describe
from .common import Failure, Json, Step, perform, retry, say
from .credentials import admitted_hosts, bundle, certificates_in, stored_password
from .deployment import AUTHORITY, CERTIFICATE, ETC, KEY, USER, Address, address_of, install
from .operations import is_paused
from .programs import Programs, lock, run
from .remote import UNLOGGED, Machines, read_file

SSL_REQUEST = struct.pack("!ii", 8, 80877103)
#: Exists while rotate-password has paused failover, so that a repeated command resumes it.
PAUSE_MARKER = ETC / "failover-paused"
LOGIN_DEFECT = "refuses logins"


def served_certificate(address: Address, authorities: str) -> bytes | None:
    """Raises OSError unless the server passes the checks of verify-full."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=authorities)
    with socket.create_connection(address, CONNECT_TIMEOUT) as connection:
        connection.sendall(SSL_REQUEST)
        connection.recv(1)
        with context.wrap_socket(connection, server_hostname=address.host) as secured:
            return secured.getpeercert(binary_form=True)


class CertificateRotation:
    """All machines trust a new authority before the first one uses it, and stop trusting the old one after the last has changed."""

    def __init__(self, machines: Machines, options: argparse.Namespace) -> None:
        self.machines, self.options, self.host = machines, options, machines.deployment.host
        self.certificate, self.key = (file.read_text(errors="surrogateescape") for file in (options.tls_cert, options.tls_key))
        self.authorities, self.trusted = (bundle(file.read_text(errors="replace")) for file in (options.tls_ca, AUTHORITY))
        self.changes_authorities = set(certificates_in(self.authorities)) != set(certificates_in(self.trusted))

    def update_others(self) -> None:
        members = self.machines.members()
        self.machines.require_reachable(members)
        for host, servers in self.machines.others(members).items():
            if set(certificates_in(self.authorities)) - set(certificates_in(read_file(self.machines.client, servers[0], AUTHORITY))):
                self.machines.send(host, members, "trust", authorities=self.authorities, exclusively=False)
        if by_hand := {member["host"] for member in members} - set(admitted_hosts()):
            raise Failure(f"orochi_ctl does not manage {', '.join(sorted(by_hand))}")

    def distribute_authorities(self) -> None:
        try:
            self.update_others()
        except Failure as failure:
            if self.changes_authorities and not self.options.force:
                raise Failure(f"not all machines trust the new CA: {failure}. On a machine that version 0.4.0 has set up, repeat init or join first. "
                              "With --force, those machines cannot connect to this one until they have the CA") from None
            say(f"warning: could not check that the other machines trust the CA: {failure}")
        install(AUTHORITY, bundle(self.trusted, self.authorities))

    def check_served(self) -> None:
        expected = ssl.PEM_cert_to_DER_cert(certificates_in(self.certificate)[0])
        for server in self.machines.deployment.servers():
            try:
                if served_certificate(server.address, self.authorities) != expected:
                    raise Failure(f"{server.address} still has the old certificate (see journalctl -u {server.unit.stem})")
            except ConnectionRefusedError:
                say(f"{server.address} is stopped, and will use the certificate when it starts")
            except OSError as error:
                raise Failure(f"{server.address}: {error} (see journalctl -u {server.unit.stem})") from None

    def install_certificate(self) -> None:
        with uninterrupted():
            install(KEY, self.key)
            install(CERTIFICATE, self.certificate)
        self.machines.send(self.host, [], "reload")
        retry("the reload", self.options.timeout, self.check_served)

    def is_rotated(self, member: Json) -> bool:
        with contextlib.suppress(OSError):
            return bool(served_certificate(address_of(member), self.authorities))
        return False

    def drop_old_authorities(self) -> None:
        if left := sorted({member["host"] for member in self.machines.client.members() if not self.is_rotated(member)}):
            say(f"the old CA stays trusted until this command has run on {', '.join(left)}")
            return

        def attempt() -> None:
            members = self.machines.members()
            self.machines.require_reachable(members)
            self.machines.broadcast(members, "trust", authorities=self.authorities, exclusively=True)

        retry("the other machines", self.options.timeout, attempt)
        say(f"all machines now trust only {self.options.tls_ca}")

    def steps(self) -> Iterator[Step]:
        # A renewal under the only CA needs no other machine, which may all have expired certificates.
        if self.changes_authorities or len(certificates_in(self.authorities)) > 1:
            yield f"make all machines trust {self.options.tls_ca}", self.distribute_authorities
        yield f"install {self.options.tls_cert}, and reload the servers", self.install_certificate
        if self.changes_authorities:
            yield "check whether a server still needs the old CA", self.drop_old_authorities


class TwoPasswordClient(Client):
    """During a rotation, and after an interrupted one, a server can have either password."""

    def __init__(self, client: Client, passwords: list[str]) -> None:
        super().__init__(client.programs, client.server, client.addresses)
        self.logins = [Programs(client.programs.bindir, {**(client.programs.environment or {}), "PGPASSWORD": password}) for password in passwords]

    def query(self, address: Address | None, sql: str, timeout: float = QUERY_TIMEOUT, **variables: object) -> Json:
        return self.login(address).query(self.conninfo(address), sql, timeout, **variables)

    def login(self, address: Address | None) -> Programs:
        with contextlib.suppress(Failure):
            self.logins[0].query(self.conninfo(address), "", QUERY_TIMEOUT)
            return self.logins[0]
        return self.logins[1]

    def change_password(self, address: Address, password: str) -> None:
        """psql sends only the SCRAM verifier. Without a terminal, it reads the password from its input."""
        run(self.programs.bindir / "psql", "-Xqw", "--set=ON_ERROR_STOP=1", "-d", self.conninfo(address), "-c", UNLOGGED,
            "-c", "SET password_encryption = 'scram-sha-256'; SET lock_timeout = '20s'; SET orochi.enable_ddl_propagation = on", "-c", f"\\password {USER}",
            stdin=f"{password}\n" * 2, env=self.login(address).environment, start_new_session=True, timeout=QUERY_TIMEOUT)


class PasswordRotation:
    """A role has one password, so new logins between servers fail until the password files follow. That must not cause a failover."""

    def __init__(self, machines: Machines, password: str) -> None:
        self.client = TwoPasswordClient(machines.client, [stored_password(), password])
        self.machines, self.password = Machines(machines.deployment, self.client, machines.options), password
        self.timeout, self.is_resumed = machines.options.timeout, PAUSE_MARKER.exists()
        # After an interruption, the servers may be unable to reach each other.
        self.members = [member | {"reachable": True} for member in self.client.members()] if self.is_resumed else self.machines.members()
        for member in self.members:
            if member["host"] not in admitted_hosts():
                raise Failure(f"orochi_ctl does not manage {member['host']}: use ALTER ROLE, and edit the password file of each server")
            if not member["reachable"]:
                raise Failure(f"{describe(member)} is unreachable: start, replace or remove it first")

    def pause(self) -> None:
        if len(self.members) > 1 and not is_paused(self.client):
            install(PAUSE_MARKER, "")
            self.client.on_any("SELECT orochi.pause_failover()")

    def store_on(self, host: str) -> None:
        retry(host, QUERY_TIMEOUT, partial(self.machines.send, host, self.members, "set_password", password=self.password))

    def change(self) -> None:
        """ALTER ROLE reaches all nodes and standbys, but no witness. This machine keeps the old password until no server needs it."""
        primary = next(member for member in self.members if member["role"] == "primary")
        with uninterrupted(), ThreadPoolExecutor(16) as pool:
            for member in [primary, *(member for member in self.members if member["role"] == "witness")]:
                if self.client.login(address_of(member)) is self.client.logins[0]:
                    self.client.change_password(address_of(member), self.password)
            self.client.logins.reverse()
            list(pool.map(self.store_on, self.machines.others(self.members)))
            self.store_on(self.machines.deployment.host)

    def resume(self) -> None:
        for member in self.machines.members():
            self.client.programs.query(self.client.conninfo(address_of(member)), "", QUERY_TIMEOUT)
            if not member["reachable"] or LOGIN_DEFECT in (member["detail"] or ""):
                raise Failure(f"{describe(member)}: {member['detail']}")
        if PAUSE_MARKER.exists():
            self.client.on_any("SELECT orochi.resume_failover()")
            os.remove(PAUSE_MARKER)

    def steps(self) -> Iterator[Step]:
        yield "check that no other change is running", partial(self.machines.require_idle, self.members)
        yield "check the password files", partial(self.machines.broadcast, self.members, "set_password", password=None)
        yield "pause automatic failover", self.pause
        yield f"change the password of {USER} on all servers, and in all password files", self.change
        yield "test the logins, and end the pause", partial(retry, "the logins", self.timeout, self.resume)


@contextlib.contextmanager
def uninterrupted() -> Iterator[None]:
    """Defers Ctrl-C, termination and the loss of the terminal."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM, signal.SIGHUP})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def rotate_certificate(options: argparse.Namespace) -> None:
    preflight.check_system()
    machines = Machines.of_options(options)
    if not machines.deployment.topology.tls:
        raise Failure("the cluster does not use TLS")
    preflight.check_certificate(machines.deployment.host, options)
    lock(ETC)
    perform(CertificateRotation(machines, options).steps(), options.dry_run)


def rotate_password(options: argparse.Namespace) -> None:
    preflight.check_system()
    machines = Machines.of_options(options)
    lock(ETC)
    try:
        perform(PasswordRotation(machines, preflight.ask_password(options.password_file)).steps(), options.dry_run)
    finally:
        if PAUSE_MARKER.exists():
            say("warning: automatic failover stays paused until you repeat this command here, with the same password")
