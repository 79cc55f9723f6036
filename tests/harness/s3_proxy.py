"""An HTTP proxy in front of a test's object server, which changes selected responses."""

import contextlib
import http.client
import http.server
import threading
from urllib.parse import unquote


class _Handler(http.server.BaseHTTPRequestHandler):
    def forward(self):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.upstream_port, timeout=60)) as upstream:
            upstream.request(self.command, self.path, self.rfile.read(int(self.headers.get("Content-Length", 0))), dict(self.headers))
            response = upstream.getresponse()
            body = self.server.rewrite(f"{self.command} {unquote(self.path)}", response.read())
        self.send_response_only(response.status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = forward


@contextlib.contextmanager
def s3_proxy(store):
    """Set `rewrite` of the result to a function from the request line and the response body to another body."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as proxy:
        proxy.upstream_port, proxy.rewrite = store.port, lambda _request, body: body
        threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
