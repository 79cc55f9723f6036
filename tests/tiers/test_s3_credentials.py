"""Credential providers. Both of their endpoints always point to a mock on loopback, which hands out the object server's temporary keys."""

import datetime
import http.server
import json
from urllib.parse import parse_qsl

import pytest

from harness import process, settings
from harness.cold import cold_tier
from harness.objects import ACCESS_KEY, SECRET_KEY
from harness.s3_proxy import LoopbackServer, is_chunk_request

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar chunks")]
ROLE = "arn:aws:iam::123456789012:role/archive"
ROLES = "/latest/meta-data/iam/security-credentials/"
INSTANCE_CALLS = ["/latest/api/token", ROLES, ROLES + "archive"]
PROFILES = f"""# A comment
[default]
aws_access_key_id = {ACCESS_KEY}
aws_secret_access_key={SECRET_KEY} ; a comment
[profile chained]
role_arn = {ROLE}
source_profile = default
external_id = outside
[profile on-ec2]
role_arn = {ROLE}
credential_source = Ec2InstanceMetadata
external_id = outside
[profile pod]
role_arn = {ROLE}
web_identity_token_file = token
[profile cycle]
role_arn = {ROLE}
source_profile = cycle
[profile external]
credential_process = false
"""


class Provider(http.server.BaseHTTPRequestHandler):
    """STS, IMDSv2 and the container service."""

    def serve(self):
        form = dict(parse_qsl(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
        call = form.get("Action", self.path)
        self.server.calls.append(call)
        body = None if self.server.refuses else self.answer(call, form)
        self.send_response_only(200 if body else 403)
        body = (body or "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>").encode()
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def answer(self, call, form):
        expiry = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=self.server.lifetime)
        keys = {**self.server.keys, "Expiration": expiry.strftime("%Y-%m-%dT%H:%M:%SZ")}
        document = json.dumps({**keys, "Token": keys["SessionToken"]})
        is_trusted = form.get("WebIdentityToken") == "identity" or (form.get("ExternalId") == "outside" and "/sts/" in self.headers["Authorization"])
        if is_trusted and form["RoleArn"] == ROLE:
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
            return f"<{call}Response><{call}Result><Credentials>{fields}</Credentials></{call}Result></{call}Response>"
        if self.command == "PUT" and self.headers["x-aws-ec2-metadata-token-ttl-seconds"]:
            return "session"
        if self.headers["x-aws-ec2-metadata-token"] == "session":
            return {ROLES: "archive", ROLES + "archive": document}[call]
        return document if call == "/task" or self.headers["Authorization"] == "identity" else None

    do_GET = do_PUT = do_POST = serve


@pytest.fixture(scope="module")
def shared(installation):
    with LoopbackServer(Provider).running() as mock:
        mock.calls = []
        with cold_tier(installation, {"orochi.s3_sts_endpoint": mock.url, "orochi.s3_metadata_endpoint": mock.url}) as tier:
            tier.mock, tier.intact = mock, tier.create_words("t", 100)
            for name, text in {"token": "identity\n", "profiles": PROFILES, "empty": ""}.items():
                (tier.server.data / name).write_text(text)
                process.give_away(tier.server.data / name)
            yield tier


@pytest.fixture
def cold(shared):
    shared.restart()
    shared.mock.calls, shared.mock.refuses, shared.mock.lifetime, shared.mock.keys = [], False, 3600, shared.store.temporary_keys()
    return shared


def use(cold, provider, **options):
    keys = {} if provider == "keys" else {"s3_access_key": "", "s3_secret_key": ""}
    cold.restart(s3_credentials=provider, **keys, **{f"s3_{name}": value for name, value in options.items()})


def token_in_use(cold):
    assert cold.value("SELECT status FROM orochi.verify_objects('t')") == "ok"
    return cold.proxy.chunk_requests()[-1].headers.get("x-amz-security-token")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(("provider", "options", "calls"), [
    ("keys", {}, []),
    ("keys", {"role_arn": ROLE, "external_id": "outside"}, ["AssumeRole"]),
    ("web_identity", {"role_arn": ROLE, "token_file": "token"}, ["AssumeRoleWithWebIdentity"]),
    ("instance", {}, INSTANCE_CALLS),
    ("container", {}, ["/task"]),
    ("profile", {}, []),
    ("profile", {"profile": "chained"}, ["AssumeRole"]),
    ("profile", {"profile": "on-ec2"}, [*INSTANCE_CALLS, "AssumeRole"]),
    ("profile", {"profile": "pod"}, ["AssumeRoleWithWebIdentity"]),
])
def test_provider(cold, monkeypatch, provider, options, calls):
    """Only the configured provider is called, and only once."""
    if provider == "container":
        # Orochi appends this path to the configured endpoint.
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/task")
    use(cold, provider, profile_files="profiles, empty", **options)
    assert cold.value(cold.intact) == "t"
    assert token_in_use(cold) == (cold.mock.keys["SessionToken"] if calls else None)
    assert list(dict.fromkeys(cold.mock.calls)) == calls
    cold.mock.calls.clear()
    token_in_use(cold)
    assert not cold.mock.calls


def test_session_token(cold):
    access, secret, token = cold.mock.keys.values()
    cold.server.configure({"orochi.s3_access_key": access, "orochi.s3_secret_key": secret, "orochi.s3_session_token": token})
    cold.server.reload()
    process.wait_until(lambda: token_in_use(cold) == token, 60, "the token is used", 0.2)
    assert cold.value("SHOW orochi.s3_session_token") == "********" and token not in cold.server.log_text()


@pytest.mark.slow
def test_refresh(cold):
    """Keys are replaced when they are about to expire or are rejected, and outlive a failure of the provider."""
    mock = cold.mock
    mock.lifetime = 2
    use(cold, "container", metadata_endpoint=f"{mock.url}/v1/credentials", token_file="token")
    assert token_in_use(cold) == mock.keys["SessionToken"]
    mock.keys, mock.lifetime = cold.store.temporary_keys(), 3600
    process.wait_until(lambda: token_in_use(cold) == mock.keys["SessionToken"], 60, "the keys are refreshed", 0.2)
    mock.keys = cold.store.temporary_keys()
    for refuses in (False, True):
        mock.refuses, faults = refuses, iter([(400, "ExpiredToken")])
        cold.proxy.intercept = lambda line, faults=faults: next(faults, None) if is_chunk_request(line) else None
        assert token_in_use(cold) == mock.keys["SessionToken"]


@pytest.mark.slow
def test_no_fallback(cold):
    """A failing provider is an error, although valid keys are configured too."""
    cold.mock.refuses = True
    for provider, options, sqlstate in [("instance", {}, "28000"), ("web_identity", {"s3_role_arn": ROLE, "s3_token_file": "token"}, "28000"),
                                        ("web_identity", {"s3_role_arn": ROLE}, "55000"),
                                        *(("profile", {"s3_profile": name}, "F0000") for name in ("cycle", "external", "absent"))]:
        cold.restart(s3_credentials=provider, s3_profile_files="profiles", **options)
        assert cold.sqlstate(cold.intact) == sqlstate and not cold.proxy.chunk_requests()
