"""Manage pull requests on GitHub, Gitea, Forgejo and GitLab.

The kind of server is found by asking each API for the repository. Requests use the worker's proxy and certificate
settings, as git does. Redirects are not followed, so the token reaches only the repository's host.
"""

from __future__ import annotations

import itertools
import json
from dataclasses import dataclass
from http.client import HTTPException
from typing import Any, Literal
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import HTTPRedirectHandler, Request, build_opener

from oah import __version__
from oah.core.parsing.git_url import GitUrl
from oah.core.policy.repositories import reports_failure, with_status
from oah.errors import AgentError
from oah.ports.repositories import PullRequest

_TIMEOUT_SECONDS = 30
_MAX_RESPONSE_BYTES = 16 * 1024 * 1024
_MAX_PAGES = 200
_DRAFT_PREFIXES = {"gitea": "WIP: ", "gitlab": "Draft: ", "github": ""}


@dataclass(frozen=True, slots=True)
class ForgeApi:
    """The API of one repository, with the names that differ between servers."""

    kind: Literal["github", "gitea", "gitlab"]
    url: str
    collection: str = "pulls"
    head: str = "head"
    base: str = "base"
    body: str = "body"
    number: str = "number"
    link: str = "html_url"
    update_method: str = "PATCH"


def list_candidate_apis(repository: GitUrl) -> list[ForgeApi]:
    """Return the APIs that may serve a repository."""
    origin, path = repository.origin, repository.path
    if repository.host == "github.com" or repository.host.endswith(".ghe.com"):
        return [ForgeApi("github", f"https://api.{repository.host}/repos/{path}")]
    parts = path.split("/")
    gitlab = ("merge_requests", "source_branch", "target_branch", "description", "iid", "web_url", "PUT")
    return [
        ForgeApi("gitea", "/".join([origin, *parts[:-2], "api/v1/repos", *parts[-2:]])),
        ForgeApi("gitlab", f"{origin}/api/v4/projects/{quote(path, safe='')}", *gitlab),
        ForgeApi("github", f"{origin}/api/v3/repos/{path}"),
    ]


class HttpForge:
    """Implements `Forge`."""

    def update(self, request: PullRequest) -> str | None:
        """Update the branch's open pull request and return its URL, or return None if there is none."""
        api = _detect(request)
        found = _find(api, request)
        if found is None:
            return None
        fields = {api.body: with_status(found[api.body] or "", request.status)}
        if (title := _updated_title(api, found, request)) != found["title"]:
            fields["title"] = title
        _call(request, api.update_method, f"{api.url}/{api.collection}/{int(found[api.number])}", fields)
        return _link(api, found)

    def create(self, request: PullRequest) -> str:
        """Open a pull request and return its URL."""
        api = _detect(request)
        fields: dict[str, Any] = {
            "title": request.title,
            api.head: request.branch,
            api.base: request.base,
            api.body: with_status(request.description, request.status),
        }
        if request.draft and api.kind == "github":
            fields["draft"] = True
        elif request.draft:
            fields["title"] = _DRAFT_PREFIXES[api.kind] + request.title
        try:
            return _link(api, _call(request, "POST", f"{api.url}/{api.collection}", fields))
        except AgentError:
            if url := self.update(request):  # The response was lost, or a lost attempt's request arrived first.
                return url
            raise


def _updated_title(api: ForgeApi, found: Any, request: PullRequest) -> str:
    """Mark a draft for as long as the check fails. A mark that a person has set on passing work stays."""
    prefix = _DRAFT_PREFIXES[api.kind]
    title = request.title if request.rename else str(found["title"])
    if request.draft:
        return prefix + title.removeprefix(prefix)
    return title.removeprefix(prefix) if not request.rename and reports_failure(found[api.body] or "") else title


def _detect(request: PullRequest) -> ForgeApi:
    failures = []
    for api in list_candidate_apis(request.repository):
        try:
            if "default_branch" in _call(request, "GET", api.url):
                return api
        except AgentError as error:
            if error.code == "repository_unreachable":
                raise
            failures.append(error.message)
    raise AgentError(
        f"the branch was pushed, but no pull request API accepted the token: {'; '.join(failures)}",
        code="pull_request_failed",
        hint="pull requests need GitHub, Gitea, Forgejo or GitLab, and a token with API access",
    )


def _find(api: ForgeApi, request: PullRequest) -> Any:
    def list_open(**query: object) -> Any:
        return _call(request, "GET", f"{api.url}/{api.collection}?{urlencode(query)}")

    if api.kind == "gitlab":
        listed = list_open(state="opened", source_branch=request.branch)
        return next((each for each in listed if each["source_project_id"] == each["target_project_id"]), None)
    if api.kind == "github":
        owner = request.repository.path.partition("/")[0]
        return next(iter(list_open(state="open", head=f"{owner}:{request.branch}")), None)
    # Gitea cannot filter by head, and its lookup by branches also returns closed pull requests.
    pages = itertools.takewhile(bool, (list_open(state="open", limit=50, page=n) for n in range(1, _MAX_PAGES)))
    own = (each for page in pages for each in page if each["head"]["repo_id"] == each["base"]["repo_id"])
    return next((each for each in own if each["head"]["ref"] == request.branch), None)


def _link(api: ForgeApi, document: Any) -> str:
    link = str(document[api.link])
    if not link.startswith(("https://", "http://")):
        raise AgentError("the server returned an invalid link to the pull request", code="pull_request_failed")
    return link


class _NoRedirects(HTTPRedirectHandler):
    def redirect_request(self, *_: object, **__: object) -> None:
        return None


def _call(request: PullRequest, method: str, url: str, body: dict[str, Any] | None = None) -> Any:
    headers = {
        "Authorization": f"Bearer {request.token}",
        "Accept": "application/json",
        "Content-Type": "application/json",
        "User-Agent": f"oah/{__version__}",
    }
    data = None if body is None else json.dumps(body).encode()
    try:
        with build_opener(_NoRedirects).open(
            Request(url, data, headers, method=method), timeout=_TIMEOUT_SECONDS
        ) as got:
            return json.loads(got.read(_MAX_RESPONSE_BYTES))
    except HTTPError as error:
        with error:
            detail = error.read(300).decode(errors="replace") if "json" in error.headers.get_content_type() else ""
        message = f"{method} {url} returned {error.code} {detail.replace(request.token, '***')}".strip()
        transient = error.code >= 500 or error.code == 429 or "Retry-After" in error.headers
        raise AgentError(message, code="repository_unreachable" if transient else "pull_request_failed") from None
    except (OSError, HTTPException) as error:
        raise AgentError(f"cannot reach {url}: {error}", code="repository_unreachable") from None
    except ValueError:  # The text of an invalid header would reveal the token.
        raise AgentError(f"{url} did not return JSON, or the token is malformed", code="pull_request_failed") from None
