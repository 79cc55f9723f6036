"""SASL OAUTHBEARER, through a proxy that adds authentication to the mock broker."""

import base64
import contextlib
import http.server
import json
import socket
import socketserver
import struct

import pytest

from harness import process, settings
from harness.broker import MockCluster
from harness.pipeline_sources import id_lines, pipe, wait_for_ids, wait_for_status
from harness.pipelines import write
from harness.s3_proxy import LoopbackServer
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once, pytest.mark.slow]

HANDSHAKE, API_VERSIONS, AUTHENTICATE = 17, 18, 36
AUTHENTICATION_FAILED = 58


def receive(connection):
    return connection.recv(int.from_bytes(connection.recv(4, socket.MSG_WAITALL), "big"), socket.MSG_WAITALL)


def send(connection, frame):
    connection.sendall(len(frame).to_bytes(4, "big") + frame)


class SaslProxy(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection(self.server.upstream) as broker:
            is_authenticated = False
            while request := receive(self.request):
                api, version = struct.unpack_from(">hh", request)
                if api == HANDSHAKE:
                    body = struct.pack(">hih", 0, 1, 11) + b"OAUTHBEARER"
                elif api == AUTHENTICATE:
                    is_authenticated = b"auth=Bearer valid.token\1cluster=a\1" in request
                    body = struct.pack(">hhi", 0 if is_authenticated else AUTHENTICATION_FAILED, -1, 0)
                elif api == API_VERSIONS or is_authenticated:
                    send(broker, request)
                    body = receive(broker)[4:]
                else:
                    return
                if api == API_VERSIONS and body[:2] == b"\0\0":
                    count, tags = (2, b"\0") if version >= 3 else (5, b"")
                    added = struct.pack(">hhh", HANDSHAKE, 0, 1) + tags + struct.pack(">hhh", AUTHENTICATE, 0, 0) + tags
                    body = body[:count] + bytes([body[count] + 2]) + added + body[count + 1:]
                send(self.request, request[4:8] + body)


class TokenEndpoint(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        form = self.rfile.read(int(self.headers["Content-Length"]))
        is_valid = (self.headers["Authorization"], form) == (f"Basic {base64.b64encode(b'me:secret').decode()}", b"grant_type=client_credentials&scope=kafka")
        self.server.issued += is_valid
        self.send_response_only(200 if is_valid else 401)
        self.end_headers()
        self.wfile.write(json.dumps({"access_token": "valid.token", "expires_in": 4} if is_valid else {}).encode())


def test_token_file_and_client_credentials(db, folder):
    mock = MockCluster()
    with contextlib.ExitStack() as stack:
        stack.callback(mock.destroy)
        proxy, endpoint = (stack.enter_context(LoopbackServer(handler).running()) for handler in (SaslProxy, TokenEndpoint))
        proxy.upstream, endpoint.issued = tuple(mock.address.split(":")), 0
        mock.produce("t", [id_lines(1)])
        mock.call("broker_set_host_port", 1, b"127.0.0.1", proxy.server_port)
        common = {"brokers": f"127.0.0.1:{proxy.server_port}", "topic": "t", "security_protocol": "sasl_plaintext", "sasl_mechanism": "OAUTHBEARER",
                  "sasl_extensions": "cluster=a"}
        grant = {"sasl_token_url": endpoint.url, "sasl_username": "me", "sasl_password_file": f"{folder}/b", "sasl_scope": "kafka"}
        for name, options, error, secret in (("a", {"sasl_token_file": f"{folder}/a"}, "SASL", "valid.token"), ("b", grant, "HTTP 401", "secret")):
            write(folder / name, "wrong")
            wait_for_status(db, pipe(db, name, "kafka", **common, **options), "failing", error)
            write(folder / name, f"{secret}\n")
            wait_for_ids(db, name, 1)
        process.wait_until(lambda: endpoint.issued > 1, 60, "the token is refreshed")
        ok(db, "SELECT orochi.drop_pipeline(pipeline_id) FROM orochi.pipelines")
