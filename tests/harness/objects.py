"""An object server on loopback that speaks S3: MinIO, or moto where there is no MinIO to be had."""

import datetime
import hashlib
import hmac
import re
import shutil
import tempfile
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from . import process, settings

ACCESS_KEY = "orochi-test"
SECRET_KEY = "a secret of the tests"
BUCKET = "chunks"
_BUILD = Path(__file__).resolve().parents[2] / ".build"


def server_command():
    """The command of a server without its address, and whether it is MinIO."""
    minio, moto = shutil.which("minio") or _BUILD / "minio" / "bin" / "minio", _BUILD / "moto" / "bin" / "moto_server"
    if Path(minio).exists():
        return [Path(minio).resolve(), "server", "--quiet", "--address"], True
    assert moto.exists(), "no S3 server is installed: run scripts/setup tests"
    return [moto.resolve(), "-H", "127.0.0.1", "-p"], False


class ObjectServer:
    """A server with one bucket. `destroy` has to be called; the fixture does it."""

    def __init__(self):
        self.root = Path(tempfile.mkdtemp(prefix="orochi-objects-", dir=settings.RUN_DIR))
        process.give_away(self.root)
        self.port = process.free_port()
        self.command, self.is_minio = server_command()
        self.process = None

    def start(self):
        """Starts it where it was, with what it has stored."""
        address = [f"127.0.0.1:{self.port}", self.root] if self.is_minio else [self.port]
        variables = {"MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off",
                     "MINIO_KMS_SECRET_KEY": "tests:" + "QUFB" * 10 + "QUE=", "PYTHONPATH": (_BUILD / "moto").resolve(), "HOME": self.root,
                     "MINIO_DOMAIN": "localhost"}
        command = ["env", *(f"{name}={value}" for name, value in variables.items()), *self.command, *address]
        with open(self.root / "log", "ab") as log:
            self.process = process.spawn(command, self.root, log)
        process.wait_until(self._ready, 30, "the object server answers", 0.1)
        return self

    def _ready(self):
        try:
            self.request("PUT", BUCKET)
            return True
        except urllib.error.HTTPError as error:
            return error.code == 409
        except OSError:
            return False

    def stop(self):
        """Kills it; what it has stored stays, if it is MinIO."""
        self.process.kill()
        self.process.wait()

    def destroy(self):
        """Ends it and removes every trace."""
        self.stop()
        shutil.rmtree(self.root, ignore_errors=True)

    def settings(self):
        """What Orochi has to know."""
        return {"orochi.s3_endpoint": f"http://127.0.0.1:{self.port}", "orochi.s3_bucket": BUCKET, "orochi.s3_access_key": ACCESS_KEY,
                "orochi.s3_secret_key": SECRET_KEY}

    def stored(self):
        """Keys of all objects, up to 1,000."""
        listing = self.request("GET", BUCKET, {"list-type": "2"}).read().decode()
        return re.findall(r"<Key>(.*?)</Key>", listing)

    def delete(self, key):
        """Deletes an object behind Orochi's back."""
        self.request("DELETE", f"{BUCKET}/{key}")

    def head(self, key):
        """Headers of an object, by their names in small letters."""
        return {name.lower(): value for name, value in self.request("HEAD", f"{BUCKET}/{key}").headers.items()}

    def put(self, key, text):
        """Stores an object behind Orochi's back."""
        self.request("PUT", f"{BUCKET}/{key}", body=text.encode())

    def temporary_keys(self):
        """New keys with a session token, from this server's own STS."""
        form = b"Action=AssumeRole&Version=2011-06-15&RoleArn=arn:aws:iam::123456789012:role/tests&RoleSessionName=tests"
        response = self.request("POST", "", body=form, service="sts").read().decode()
        return {name: re.search(f"<{name}>(.*?)<", response)[1] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")}

    def request(self, method, path, query=None, body=b"", service="s3"):
        """A signed request (AWS Signature Version 4)."""
        now = datetime.datetime.now(datetime.UTC)
        stamp, day = now.strftime("%Y%m%dT%H%M%SZ"), now.strftime("%Y%m%d")
        host, digest = f"127.0.0.1:{self.port}", hashlib.sha256(body).hexdigest()
        headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": stamp}
        names, text = ";".join(headers), urllib.parse.urlencode(sorted((query or {}).items()))
        canonical = "\n".join([method, f"/{path}", text, *(f"{name}:{value}" for name, value in headers.items()), "", names, digest])
        scope = f"{day}/us-east-1/{service}/aws4_request"
        to_sign = "\n".join(["AWS4-HMAC-SHA256", stamp, scope, hashlib.sha256(canonical.encode()).hexdigest()])
        key = f"AWS4{SECRET_KEY}".encode()
        for part in (*scope.split("/"), to_sign):
            key = hmac.new(key, part.encode(), hashlib.sha256).digest()
        authorization = f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
        if service == "s3":
            # urllib's default would make moto parse the body as a form.
            headers["Content-Type"] = "application/octet-stream"
        request = urllib.request.Request(f"http://{host}/{path}?{text}", body or None, method=method, headers={**headers, "Authorization": authorization})
        return urllib.request.urlopen(request, timeout=10)
