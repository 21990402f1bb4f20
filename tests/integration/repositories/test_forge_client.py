"""The forge client against a scripted server: rate limits, redirects, certificates and the state of a pull request."""

import base64
import contextlib
import json
import os
import ssl
import threading
from dataclasses import replace
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.github_app import AppTokens
from oah.adapters.forge.pull_requests import HttpForge
from oah.adapters.git.transport import GitTransport
from oah.adapters.system.cipher import sign_rs256
from oah.core.model.repositories.branches import PullRequestState
from oah.core.model.repositories.repository import GitRepository
from oah.core.parsing.git_url import parse_git_url
from oah.errors import AgentError
from oah.ports.repositories import ExistingPullRequest, PullRequest, RetryLater

GITHUB, GITLAB = "/api/v3/repos/team/shop", "/api/v4/projects/team%2Fshop"
FOUND = (200, {}, {"default_branch": "main"})
LINK = "https://forge.example.test/pull/7"
NOW = "Thu, 01 Jan 2026 00:00:00 GMT"


@contextlib.contextmanager
def serving(answers, tls=None, received=None):
    """Answer `METHOD PATH` with a status, headers and a document. Yield the origin and the requests.

    `received` collects the authorization and the body of each request.
    """
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def answer(self):
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
            if received is not None:
                received.append((self.headers["Authorization"], json.loads(body or "null")))
            requests.append(f"{self.command} {self.path}")
            status, headers, document = answers.get(requests[-1].partition("?")[0], (404, {}, {}))
            self.send_response_only(status)
            for name, value in {"Content-Type": "application/json", **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        do_GET = do_POST = do_PATCH = do_PUT = answer

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()


def proposal(url):
    texts = {"title": "Fix", "description": "Why", "status": "passed"}
    return PullRequest(repository=parse_git_url(url), token="dummy", branch="oah/s", base="main", **texts)


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({"Retry-After": "60"}, 60),
        ({"Retry-After": "Thu, 01 Jan 2026 00:00:09 GMT", "Date": NOW}, 10),
        ({"x-ratelimit-remaining": "0", "x-ratelimit-reset": "1767225604", "Date": NOW}, 5),
        ({"Retry-After": "soon"}, 60),
    ],
)
def test_no_request_is_sent_during_a_rate_limit(headers, seconds):
    now, answers = [0.0], {f"GET {GITHUB}": FOUND, f"POST {GITHUB}/pulls": (403, headers, {})}
    forge = HttpForge(ForgeClient(lambda: now[0]), sign=sign_rs256)
    with serving(answers) as (origin, requests):
        for _ in range(2):
            with pytest.raises(RetryLater) as raised:
                forge.create(proposal(f"{origin}/team/shop"))
        assert (raised.value.seconds, requests[2:]) == (seconds, [f"GET {GITHUB}", f"POST {GITHUB}/pulls"])
        now[0] += seconds
        answers[f"POST {GITHUB}/pulls"] = (201, {}, {"html_url": LINK})
        assert (forge.create(proposal(f"{origin}/team/shop")), requests[4:]) == (LINK, [f"POST {GITHUB}/pulls"])


def test_gitlab_below_a_path_is_asked_again_until_it_sees_the_branch():
    lagging = (400, {}, {"message": {"source_branch": ["does not exist"]}})
    answers = {f"GET /gitlab{GITLAB}": FOUND, f"POST /gitlab{GITLAB}/merge_requests": lagging}
    with serving(answers) as (origin, _), pytest.raises(RetryLater) as raised:
        HttpForge(sign=sign_rs256).create(proposal(f"{origin}/gitlab/team/shop"))
    assert raised.value.patience >= 60


def test_run_waits_as_told_and_gives_up_at_the_limit(published):
    session = published()

    requests = []

    def refuse(request):
        requests.append(request)
        raise RetryLater("not yet", code="pull_request_failed", seconds=0.007, patience=0.05)

    session.server.create = refuse
    assert (session.run("echo a > a").code, len(requests)) == ("pull_request_failed", 8)


def test_redirect_is_followed_only_within_the_origin():
    answers = {
        f"GET {GITHUB}": (301, {"Location": "/7"}, {}),
        "GET /7": (200, {}, {"default_branch": "main", "full_name": "moved/shop"}),
        f"GET {GITHUB}/pulls": (200, {}, []),
        f"POST {GITHUB}/pulls": (307, {"Location": "/7/pulls"}, {}),
        "POST /7/pulls": (201, {}, {"html_url": LINK}),
    }
    with serving(answers) as (origin, requests), serving({}) as (other, leaked):
        forge, request = HttpForge(sign=sign_rs256), proposal(f"{origin}/team/shop")
        assert (forge.update(request), "head=moved" in requests[-1], forge.create(request)) == (None, True, LINK)
        answers[f"POST {GITHUB}/pulls"] = (307, {"Location": other}, {})
        with pytest.raises(AgentError, match="moved to another host"):
            forge.create(request)
    assert leaked == []


def test_requests_share_a_connection_but_no_cookie():
    seen = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            seen.append((self.client_address, self.headers["Cookie"]))
            self.wfile.write(b"HTTP/1.1 200 OK\r\nSet-Cookie: login=1\r\nContent-Length: 2\r\n\r\n{}")
            self.close_connection = len(seen) == 2

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        client = ForgeClient()
        for token in ("first", "second"):
            client.call(token, "GET", f"http://127.0.0.1:{server.server_port}/")
    assert seen == [(seen[0][0], None)] * 2


def test_proxy_variables_apply_even_with_an_ipv6_range(monkeypatch):
    with serving({}) as (origin, direct), serving({f"GET {origin}/": FOUND}) as (proxy, _):
        monkeypatch.setenv("http_proxy", proxy)
        monkeypatch.setenv("no_proxy", "fd00::/8")
        assert (ForgeClient().call("dummy", "GET", f"{origin}/"), direct) == (FOUND[2], [])


@pytest.mark.parametrize("token", ["dummy\nsecret", "dummy€secret"])
def test_malformed_token_is_not_shown(token):
    with serving({}) as (origin, _), pytest.raises(AgentError, match="malformed") as raised:
        ForgeClient().call(token, "GET", origin)
    assert "secret" not in raised.value.message


def test_login_page_is_not_taken_for_a_file():
    answers = {"GET /a": (303, {"Location": "/login"}, {}), "GET /login": (200, {"Content-Type": "text/html"}, {})}
    with serving(answers) as (origin, _), pytest.raises(AgentError, match="web page"):
        ForgeClient().download("dummy", f"{origin}/a", max_bytes=100)


def transport(tmp_path, url, credential="dummy"):
    return GitTransport(
        repository=GitRepository(url=url),
        credential=lambda: credential,
        progress=SimpleNamespace(show=print, raise_if_stopped=lambda: None),
        private=tmp_path,
        search_path=os.environ["PATH"],
        stall=timedelta(minutes=2),
    )


def test_private_key_is_not_used_as_a_password(tmp_path):
    with serving({}) as (origin, requests), pytest.raises(AgentError, match="holds a private key"):
        transport(tmp_path, origin + "/shop", "-----BEGIN PRIVATE KEY-----\ndummy").locate(origin + "/shop")
    assert requests == []


def test_push_that_the_server_cuts_off_is_a_temporary_failure(tmp_path):
    output = "send-pack: unexpected disconnect while reading sideband packet"
    with pytest.raises(AgentError) as raised:
        transport(tmp_path, "http://127.0.0.1:9/shop").local(tmp_path, "-c", f"alias.x=!echo {output} >&2; false", "x")
    assert raised.value.code == "repository_unreachable"


def test_git_adds_the_suffix_to_a_redirected_url_without_following_it(tmp_path):
    with (
        serving({}) as (other, leaked),
        serving({"GET /shop/info/refs": (301, {"Location": other}, {})}) as (origin, _),
    ):
        git = transport(tmp_path, f"{origin}/shop")
        assert (git.locate(f"{origin}/shop"), leaked) == (f"{origin}/shop.git", [])


def test_certificate_is_trusted_if_git_trusts_it(certificate, monkeypatch):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*certificate)
    with serving({"GET /": FOUND}, tls) as (origin, _):
        client = ForgeClient()
        with pytest.raises(AgentError) as raised:
            client.call("dummy", "GET", f"{origin}/")
        monkeypatch.setenv("GIT_SSL_CAINFO", str(certificate[0]))
        assert (raised.value.code, client.call("dummy", "GET", f"{origin}/")) == (
            "repository_untrusted",
            FOUND[2],
        )


@pytest.mark.parametrize(
    ("path", "document", "status"),
    [
        (f"{GITHUB}/pulls", {"state": "closed", "merged": True, "head": {"sha": "a"}, "base": {"ref": "b"}}, "merged"),
        (f"{GITHUB}/pulls", {"state": "closed", "merged": False, "head": {"sha": "a"}, "base": {"ref": "b"}}, "closed"),
        (f"{GITLAB}/merge_requests", {"state": "merged", "sha": "a", "target_branch": "b"}, "merged"),
        (f"{GITLAB}/merge_requests", {"state": "closed", "sha": "a", "target_branch": "b"}, "closed"),
    ],
)
def test_ended_pull_request_has_its_last_commit(path, document, status):
    with serving({f"GET {path.rpartition('/')[0]}": FOUND, f"GET {path}/7": (200, {}, document)}) as (origin, _):
        state = HttpForge(sign=sign_rs256).read(parse_git_url(f"{origin}/team/shop"), "dummy", LINK)
    assert state == PullRequestState(status=status, head="a", base="b")


@pytest.mark.parametrize(
    ("path", "document"),
    [
        (f"{GITHUB}/pulls", {"head": {"ref": "a", "repo": None}, "base": {"ref": "b", "repo": {"id": 1}}}),
        (
            f"{GITLAB}/merge_requests",
            {"source_branch": "a", "target_branch": "b", "source_project_id": 2, "target_project_id": 1},
        ),
    ],
)
def test_pull_request_from_a_fork_is_recognised(path, document):
    document |= {"state": "open", "html_url": LINK, "web_url": LINK}
    with serving({f"GET {path.rpartition('/')[0]}": FOUND, f"GET {path}/7": (200, {}, document)}) as (origin, _):
        found = HttpForge(sign=sign_rs256).look_up(parse_git_url(f"{origin}/team/shop"), "dummy", "7")
    assert found == ExistingPullRequest(url=LINK, branch="a", base="b", is_open=True, from_fork=True)


def test_unknown_pull_request_is_named():
    with serving({f"GET {GITHUB}": FOUND}) as (origin, _), pytest.raises(AgentError, match="has no pull request 99"):
        HttpForge(sign=sign_rs256).look_up(parse_git_url(f"{origin}/team/shop"), "dummy", "99")


def test_github_draft_is_marked_ready_only_on_request():
    opened = {"number": 7, "node_id": "PR_7", "title": "Fix", "body": None, "draft": True, "html_url": LINK}
    answers = {f"GET {GITHUB}": FOUND, f"GET {GITHUB}/pulls": (200, {}, [opened])}
    answers |= dict.fromkeys((f"PATCH {GITHUB}/pulls/7", "POST /api/graphql"), (200, {}, {}))
    with serving(answers, received=(received := [])) as (origin, requests):
        for wanted in (None, True, False):
            HttpForge(sign=sign_rs256).update(replace(proposal(f"{origin}/team/shop"), wants_draft=wanted))
    mutation = received[-1][1]
    assert (requests.count("POST /api/graphql"), mutation["variables"]) == (1, {"id": "PR_7"})
    assert "markPullRequestReadyForReview" in mutation["query"]


def test_github_app_exchanges_a_signed_proof_for_a_token_and_renews_it():
    key, now = rsa.generate_private_key(65537, 2048), [1_000_000]
    pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    ).decode()
    exchange = "POST /api/v3/app/installations/9/access_tokens"
    answers = {f"GET {GITHUB}/installation": (200, {}, {"id": 9}), exchange: (201, {}, {"token": "first"})}
    tokens = AppTokens(ForgeClient(), sign_rs256, lambda: now[0])
    with serving(answers, received=(received := [])) as (origin, _):
        assert HttpForge(sign=sign_rs256).authenticate_app(parse_git_url(f"{origin}/team/shop"), "12", pem) == "first"
        assert tokens.get(origin + GITHUB, "12", pem) == "first"
        signed, _, signature = received[-1][0].removeprefix("Bearer ").rpartition(".")
        answers[exchange] = (201, {}, {"token": "second"})
        assert tokens.get(origin + GITHUB, "12", pem) == "first"
        now[0] += 45 * 60
        assert tokens.get(origin + GITHUB, "12", pem) == "second"
        for path, secret in ((f"{GITHUB}-other", pem), (GITHUB, "dummy-token")):
            with pytest.raises(AgentError, match="GitHub App 12") as raised:
                tokens.get(origin + path, "12", secret)
            assert (raised.value.code, secret in raised.value.message) == ("repository_authentication", False)
    key.public_key().verify(
        base64.urlsafe_b64decode(signature + "=="), signed.encode(), padding.PKCS1v15(), hashes.SHA256()
    )
    claims = json.loads(base64.urlsafe_b64decode(signed.partition(".")[2] + "=="))
    assert claims == {"iss": "12", "iat": 999_940, "exp": 1_000_540}
