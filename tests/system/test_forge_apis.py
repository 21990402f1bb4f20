"""Open and update pull requests on mocks of GitHub and GitLab. GitHub's published description checks the requests."""

import json
import re
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, urlsplit

import jsonschema_rs
import pytest

from oah.adapters.forge.pull_requests import HttpForge, list_candidate_apis
from oah.adapters.system.cipher import sign_rs256
from oah.core.parsing.git_url import parse_git_url
from oah.core.policy.repositories.change_texts import Text
from oah.ports.repositories import PullRequest
from tests.support.checks.github_description import load_description

LINK = "https://forge.example.test/pull/7"


def exercise(root, body_field):
    """Open a pull request whose response is lost, then update it. Return the requests to the API at `root`."""
    requests, opened = [], []

    class Handler(BaseHTTPRequestHandler):
        def answer(self):
            url, body = (
                urlsplit(self.path),
                json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}"),
            )
            if not url.path.startswith(root) or self.headers["Authorization"] != "Bearer dummy":
                return self.send_error(404)
            requests.append((self.command, url.path.removeprefix(root), dict(parse_qsl(url.query)), body))
            if self.command == "POST":
                ids = dict.fromkeys(("number", "iid", "source_project_id", "target_project_id"), 7)
                opened.append({**body, **ids, "html_url": LINK, "web_url": LINK})
                return self.send_error(502)
            if body:
                opened[0].update(body)
            self.send_response(200)
            self.end_headers()
            return self.wfile.write(json.dumps({"default_branch": "main"} if url.path == root else opened).encode())

        do_GET = do_POST = do_PATCH = do_PUT = answer

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        repository = parse_git_url(f"http://127.0.0.1:{server.server_port}/team/shop.git")
        texts = {"title": "Fix", "description": "Why", "status": "**OAH check:** failed"}
        request = PullRequest(repository=repository, token="dummy", branch="oah/s", base="main", draft=True, **texts)
        assert (HttpForge(sign=sign_rs256).update(request), HttpForge(sign=sign_rs256).create(request)) == (None, LINK)
        opened[0][body_field] += "\r\nA reviewer's note"
        assert (
            HttpForge(sign=sign_rs256).update(
                replace(request, status="**OAH check:** passed", new_title=Text("Fixed", by_caller=True))
            )
            == LINK
        )
        server.shutdown()
    assert [each[body_field] for each in opened] == ["Why\n\n**OAH check:** passed\r\nA reviewer's note"]
    return requests


@pytest.mark.timeout(900)
def test_github_requests_match_the_published_description():
    description = load_description()
    [public] = list_candidate_apis(parse_git_url("https://github.com/team/shop.git"))
    assert public.url == description["servers"][0]["url"] + "/repos/team/shop"
    requests = exercise("/api/v3/repos/team/shop", "body")
    assert {method for method, *_ in requests} == {"GET", "POST", "PATCH"}
    for method, suffix, query, body in requests:
        operation = description["paths"]["/repos/{owner}/{repo}" + re.sub(r"\d+", "{pull_number}", suffix)][
            method.lower()
        ]
        parameters = {each["name"]: each["schema"] for each in operation["parameters"] if "name" in each}
        jsonschema_rs.validate({"properties": parameters, "additionalProperties": False}, query)
        if body:
            schema = operation["requestBody"]["content"]["application/json"]["schema"]
            jsonschema_rs.validate({**schema, "additionalProperties": False}, body)


def test_gitlab_gets_a_merge_request():
    requests = exercise("/api/v4/projects/team%2Fshop", "description")
    [(path, body)] = [(path, body) for method, path, _, body in requests if method == "POST"]
    assert (path, body["source_branch"], body["target_branch"], body["title"]) == (
        "/merge_requests",
        "oah/s",
        "main",
        "Draft: Fix",
    )
    assert requests[-1][:2] == ("PUT", "/merge_requests/7")
