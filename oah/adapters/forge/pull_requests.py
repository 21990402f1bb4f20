"""Manage pull requests on GitHub, Gitea, Forgejo and GitLab.

The kind of server is found once per repository, by asking each API for it.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Literal
from urllib.parse import quote, urlencode

from oah.adapters.forge.client import ForgeClient
from oah.core.model.branches import PullRequestState
from oah.core.parsing.git_url import GitUrl
from oah.core.policy.repositories import reports_failure, with_status
from oah.errors import AgentError
from oah.ports.repositories import PullRequest, RetryLater

_MAX_PAGES = 200
_BRANCH_NOT_SEEN = re.compile(r"returned 4\d\d .*source_branch.*does not exist")
"""GitLab looks for the branch in a view that can lag behind a push by 40 seconds."""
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
    owner: str = ""


def list_candidate_apis(repository: GitUrl) -> list[ForgeApi]:
    """Return the APIs that may serve a repository."""
    origin, path = repository.origin, repository.path
    if repository.host == "github.com" or repository.host.endswith(".ghe.com"):
        return [ForgeApi("github", f"https://api.{repository.host}/repos/{path}")]
    parts = path.split("/")
    gitlab = ("merge_requests", "source_branch", "target_branch", "description", "iid", "web_url", "PUT")
    on_gitlab = [
        ForgeApi(
            "gitlab", "/".join([origin, *parts[:n], "api/v4/projects", quote("/".join(parts[n:]), safe="")]), *gitlab
        )
        for n in range(max(len(parts) - 1, 1))  # The server may be installed below a path.
    ]
    return [
        ForgeApi("gitea", "/".join([origin, *parts[:-2], "api/v1/repos", *parts[-2:]])),
        on_gitlab[0],
        ForgeApi("github", f"{origin}/api/v3/repos/{path}"),
        *on_gitlab[1:],
    ]


class HttpForge:
    """Implements `Forge`. Thread-safe."""

    def __init__(self, client: ForgeClient | None = None) -> None:
        self._client = client or ForgeClient()
        self._apis: dict[GitUrl, ForgeApi] = {}

    def read(self, repository: GitUrl, token: str, url: str) -> PullRequestState:
        """Return the state of the pull request at `url`."""
        api, number = self._detect(repository, token), quote(url.rstrip("/").rpartition("/")[2], safe="")
        found = self._client.call(token, "GET", f"{api.url}/{api.collection}/{number}")
        try:
            if found["state"] not in ("closed", "merged"):
                return PullRequestState(status="open")
            if api.kind == "gitlab":
                return PullRequestState(status=found["state"], head=found["sha"], base=found["target_branch"])
            head = found["head"]["sha"]
            if api.kind == "gitea":  # That field follows the branch even after the pull request has ended.
                refs = self._client.call(token, "GET", f"{api.url}/git/refs/pull/{number}/head")
                head = (refs[0] if isinstance(refs, list) else refs)["object"]["sha"]
            return PullRequestState(
                status="merged" if found["merged"] else "closed", head=head, base=found["base"]["ref"]
            )
        except (LookupError, TypeError):
            raise AgentError(f"the server did not describe {url}", code="pull_request_failed") from None

    def update(self, request: PullRequest) -> str | None:
        """Update the branch's open pull request and return its URL, or return None if there is none."""
        api = self._detect(request.repository, request.token)
        found = _find(api, request.branch, functools.partial(self._client.call, request.token, "GET"))
        if found is None:
            return None
        fields = {api.body: with_status(found[api.body] or "", request.status)}
        if (title := _updated_title(api, found, request)) != found["title"]:
            fields["title"] = title
        self._client.call(
            request.token, api.update_method, f"{api.url}/{api.collection}/{int(found[api.number])}", fields
        )
        return _link(api, found)

    def create(self, request: PullRequest) -> str:
        """Open a pull request and return its URL."""
        api = self._detect(request.repository, request.token)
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
            return _link(api, self._client.call(request.token, "POST", f"{api.url}/{api.collection}", fields))
        except AgentError as error:
            if _BRANCH_NOT_SEEN.search(error.message):
                raise RetryLater(error.message, code="pull_request_failed", seconds=3, patience=90) from None
            if url := self.update(request):  # The response was lost, or a lost attempt's request arrived first.
                return url
            raise

    def _detect(self, repository: GitUrl, token: str) -> ForgeApi:
        if repository in self._apis:
            return self._apis[repository]
        failures = []
        for api in list_candidate_apis(repository):
            try:
                found = self._client.call(token, "GET", api.url)
            except AgentError as error:
                if error.code != "pull_request_failed":
                    raise
                failures.append(error.message)
                continue
            if isinstance(found, dict) and "default_branch" in found:
                owner = str(found.get("full_name", repository.path)).partition("/")[0]  # A transfer changes it.
                return self._apis.setdefault(repository, replace(api, owner=owner))
        raise AgentError(
            f"the branch was pushed, but no pull request API accepted the token: {'; '.join(failures)}",
            code="pull_request_failed",
            hint="pull requests need GitHub, Gitea, Forgejo or GitLab, and a token with API access",
        )


def _updated_title(api: ForgeApi, found: Any, request: PullRequest) -> str:
    """Mark a draft for as long as the check fails. A mark that a person has set on passing work stays."""
    prefix = _DRAFT_PREFIXES[api.kind]
    title = request.title if request.rename else str(found["title"])
    if request.draft:
        return prefix + title.removeprefix(prefix)
    return title.removeprefix(prefix) if not request.rename and reports_failure(found[api.body] or "") else title


def _find(api: ForgeApi, branch: str, get: Callable[[str], Any]) -> Any:
    def list_open(**query: object) -> Any:
        return get(f"{api.url}/{api.collection}?{urlencode(query)}")

    if api.kind == "gitlab":
        listed = list_open(state="opened", source_branch=branch)
        return next((each for each in listed if each["source_project_id"] == each["target_project_id"]), None)
    if api.kind == "github":
        return next(iter(list_open(state="open", head=f"{api.owner}:{branch}")), None)
    # Gitea cannot filter by head, and its lookup by branches also returns closed pull requests.
    pages = itertools.takewhile(bool, (list_open(state="open", limit=50, page=n) for n in range(1, _MAX_PAGES)))
    own = (each for page in pages for each in page if each["head"]["repo_id"] == each["base"]["repo_id"])
    return next((each for each in own if each["head"]["ref"] == branch), None)


def _link(api: ForgeApi, document: Any) -> str:
    link = str(document[api.link])
    if not link.startswith(("https://", "http://")):
        raise AgentError("the server returned an invalid link to the pull request", code="pull_request_failed")
    return link
