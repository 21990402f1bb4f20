"""Open a repository's project with the adapter for its forge.

The API is `https://api.HOST` for github.com and `NAME.ghe.com`, and `/api/v3` with `/api/graphql` for GitHub Enterprise
Server, whose Apps are registered on that server. It is `/api/v4` for GitLab and `/api/v1` for Gitea and Forgejo, below
the path at which they are installed.
"""

import time
from collections.abc import Callable

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.github_app import AppTokens, Signer
from oah.adapters.forge.projects.api import ProjectApi, TokenMemory
from oah.adapters.forge.projects.kinds import open_project
from oah.adapters.forge.pull_requests import HttpForge, list_candidate_apis
from oah.core.parsing.git_url import GitUrl
from oah.ports.forge_projects import Project

_APP_TOKEN_SECONDS = 55 * 60
"""Polling keeps an App's token for most of its hour, because a new token invalidates every `ETag`."""


class HttpProjects:
    """Creates API clients for repositories on GitHub, Gitea, Forgejo and GitLab. Implements `Projects`.

    Thread-safe. The clients share cached responses and rate limits.
    """

    def __init__(self, client: ForgeClient, *, sign: Signer, now: Callable[[], float] = time.time) -> None:
        self._client = client
        self._forge = HttpForge(client, sign=sign)
        self._app_tokens = AppTokens(client, sign, now)
        self._memory = TokenMemory()
        self._models: dict[tuple[str, str, str | None], GitUrl] = {}
        """For each owner, a repository whose API and installation were found."""

    def connect(self, repository: GitUrl, credential: str, app_id: str | None, *, is_known: bool = False) -> Project:
        owner = (repository.origin, repository.path.rpartition("/")[0], app_id)
        model = self._models.get(owner, repository) if is_known else repository
        token = credential.strip().split(":", 1)[-1]
        slug = ""
        if app_id is not None:
            url = next(each.url for each in list_candidate_apis(model) if each.kind == "github")
            token = self._app_tokens.get(url, app_id, credential, reuse_seconds=_APP_TOKEN_SECONDS)
            slug = self._app_tokens.get_slug(url, app_id, credential)
        detected = self._forge.detect(model, token)
        self._models[owner] = model
        found = next(each for each in list_candidate_apis(repository) if each.root == detected.root)
        api = ProjectApi(
            client=self._client,
            url=found.url,
            root=found.root,
            page=f"{repository.origin}/{repository.path}",
            token=token,
            memory=self._memory,
        )
        return open_project(found.kind, api, app_id=app_id, app_slug=slug)
