"""A schema registry on loopback."""

import contextlib
import http.server
import json

from .s3_proxy import LoopbackServer


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        found = self.server.responses.get(self.path)
        self.send_response_only(200 if found else 404)
        self.end_headers()
        self.wfile.write(json.dumps(found or {"error_code": 40403 if "/ids/" in self.path else 40402}).encode())


@contextlib.contextmanager
def registry(responses):
    """Serves JSON by path, and yields the URL."""
    with LoopbackServer(_Handler).running() as server:
        server.responses = responses
        yield server.url
