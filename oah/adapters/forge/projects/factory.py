"""Open a repository's project with the adapter for its forge."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from typing import assert_never

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.github_app import AppTokens, Signer
from oah.adapters.forge.projects.api import ProjectApi, TokenMemory
from oah.adapters.forge.projects.gitea import GiteaProject
from oah.adapters.forge.projects.github import GitHubProject
from oah.adapters.forge.projects.gitlab import GitLabProject
from oah.adapters.forge.pull_requests import HttpForge, list_candidate_apis
from oah.core.parsing.git_url import GitUrl
from oah.ports.projects import Project

_APP_TOKEN_SECONDS = 55 * 60
"""Polling keeps an App's token for most of its hour, because a new token invalidates every `ETag`."""


class HttpProjects:
    """Implements `Projects`. Thread-safe. Its projects share cached responses and rate limits."""

    def __init__(self, client: ForgeClient, *, sign: Signer, now: Callable[[], float] = time.time) -> None:
        self._client = client
        self._forge = HttpForge(client, sign=sign)
        self._app_tokens = AppTokens(client, sign, now)
        self._memory = TokenMemory()

    def connect(self, repository: GitUrl, credential: str, app_id: str | None) -> Project:
        """Find the repository's API."""
        token = credential.strip().split(":", 1)[-1]
        if app_id is not None:
            url = next(each.url for each in list_candidate_apis(repository) if each.kind == "github")
            token = self._app_tokens.get(url, app_id, credential, reuse_seconds=_APP_TOKEN_SECONDS)
        found = self._forge.detect(repository, token)
        root = found.url.rsplit("/", 2 if found.kind == "gitlab" else 3)[0]
        api = ProjectApi(
            client=self._client,
            url=found.url,
            root=root,
            page=f"{repository.origin}/{repository.path}",
            token=token,
            memory=self._memory,
        )
        match found.kind:
            case "github":
                return GitHubProject(api, app_id)
            case "gitea":
                return GiteaProject(replace(api, is_gitea=True))
            case "gitlab":
                return GitLabProject(api)
            case _:
                assert_never(found.kind)
