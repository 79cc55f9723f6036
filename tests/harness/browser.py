"""Headless Chromium, which can reach only loopback."""

import base64
import contextlib
import json
import os
import subprocess

from . import process

PROGRAM = "chromium-headless-shell"


class Browser:
    """One tab, driven by the DevTools protocol over pipes."""

    def __init__(self, chromium):
        self.chromium, self.session, self.events, self.buffer = chromium, {}, [], b""
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        for domain in ("Page", "Log", "Network"):
            self.call(f"{domain}.enable")

    def call(self, method, **parameters):
        self.chromium.stdin.write(json.dumps({"id": 1, "method": method, "params": parameters, **self.session}).encode() + b"\0")
        while True:
            while b"\0" not in self.buffer:
                received = self.chromium.stdout.read(1 << 20)
                assert received, "Chromium exited"
                self.buffer += received
            text, self.buffer = self.buffer.split(b"\0", 1)
            message = json.loads(text)
            if "id" in message:
                assert "result" in message, message
                return message["result"]
            self.events.append(message)

    def evaluate(self, expression):
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"].get("value")

    def text(self, element):
        return self.evaluate(f"document.getElementById('{element}').innerText")

    def seen(self, method):
        return [event["params"] for event in self.events if event["method"] == method]

    def load(self, url, width=1180, scheme="light"):
        """Waits until the page has loaded, up to its footer."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=600, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.events.clear()
        self.call("Page.navigate", url=url)
        process.wait_until(lambda: self.evaluate("!!document.querySelector('footer')") and self.seen("Page.loadEventFired"), 60, "the page loads")

    def screenshot(self):
        """The whole page as PNG."""
        return base64.b64decode(self.call("Page.captureScreenshot", captureBeyondViewport=True)["data"])


@contextlib.contextmanager
def headless_chromium(profile_directory):
    """The process, for a Browser."""
    options = ["--remote-debugging-pipe", f"--user-data-dir={profile_directory}", "--disable-gpu", "--hide-scrollbars", "--disable-background-networking",
               "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
    if os.geteuid() == 0:
        # Chromium's sandbox does not support root.
        options.append("--no-sandbox")
    command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 >&2', "sh", PROGRAM, *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as chromium:
        try:
            yield chromium
        finally:
            chromium.terminate()
