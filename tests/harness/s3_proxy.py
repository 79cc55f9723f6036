"""An HTTP proxy in front of a test's object server, which records requests and injects latency and faults."""

import contextlib
import http.client
import http.server
import sys
import threading
import time
from dataclasses import dataclass
from urllib.parse import unquote


@dataclass
class Request:
    line: str
    headers: dict


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def forward(self):
        proxy, line = self.server, f"{self.command} {unquote(self.path)}"
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        proxy.requests.append(Request(line, {name.lower(): value for name, value in self.headers.items()}))
        time.sleep(proxy.latency)
        fault = proxy.intercept(line)
        if isinstance(fault, tuple):
            status, headers, body = fault[0], [], f"<Error><Code>{fault[1]}</Code><Message>Injected fault</Message></Error>".encode()
        elif isinstance(fault, bytes):
            status, headers, body = 200, [], fault
        else:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", proxy.upstream_port, timeout=60)) as upstream:
                upstream.request(self.command, self.path, sent, dict(self.headers))
                response = upstream.getresponse()
                status, headers, body = response.status, response.getheaders(), proxy.rewrite(line, response.read())
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() in ("etag", "content-range", "last-modified") or name.lower().startswith(("x-amz-meta-", "x-amz-checksum-")):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.send_body(body, fault)

    def send_body(self, body, fault):
        if fault == "trickle":
            for piece in range(20):
                time.sleep(0.1)
                self.wfile.write(body[len(body) * piece // 20:len(body) * (piece + 1) // 20])
        else:
            self.wfile.write(body[:len(body) // 2] if fault in ("cut", "stall") else body)
            self.close_connection |= fault == "cut"

    do_GET = do_PUT = do_POST = do_DELETE = forward


class LoopbackServer(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, handler):
        super().__init__(("127.0.0.1", 0), handler)

    def server_bind(self):
        """Without the base class's reverse DNS lookup."""
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.server_port}"

    def handle_error(self, request, client_address):
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)

    @contextlib.contextmanager
    def running(self):
        with self:
            threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
            try:
                yield self
            finally:
                self.shutdown()


class Proxy(LoopbackServer):
    """Tests set these attributes:

    latency    seconds before each request is forwarded
    intercept  from the request line to None, (HTTP status, error code), a response body, or what happens to the body: "cut", "stall" or "trickle"
    rewrite    from the request line and the response body to another body
    """

    def reset(self):
        self.requests, self.latency, self.intercept, self.rewrite = [], 0, lambda _request: None, lambda _request, body: body

    def chunk_requests(self, method="GET"):
        return [request for request in self.requests if is_chunk_request(request.line, method)]

    def bytes_requested(self):
        ranges = (request.headers["range"].removeprefix("bytes=").split("-") for request in self.chunk_requests())
        return sum(int(last) - int(first) + 1 for first, last in ranges)


def is_chunk_request(line, method="GET"):
    return line.startswith(method) and "/orochi/chunks/" in line.split("?")[0]


def s3_proxy(store, tls=None):
    """A context with a running Proxy. `tls` is a server's ssl.SSLContext."""
    proxy = Proxy(_Handler)
    proxy.upstream_port = store.port
    proxy.reset()
    if tls:
        proxy.socket, proxy.url = tls.wrap_socket(proxy.socket, server_side=True), proxy.url.replace("http", "https")
    return proxy.running()
