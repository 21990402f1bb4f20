"""Open a repository's project with the adapter for its forge."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, assert_never

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.github_app import Signer
from oah.adapters.forge.projects.api import ProjectApi
from oah.adapters.forge.projects.gitea import GiteaProject
from oah.adapters.forge.projects.github import GitHubProject
from oah.adapters.forge.projects.gitlab import GitLabProject
from oah.adapters.forge.pull_requests import HttpForge
from oah.core.parsing.git_url import GitUrl
from oah.ports.projects import Project


class HttpProjects:
    """Implements `Projects`. Thread-safe. Its projects share cached responses and rate limits."""

    def __init__(self, client: ForgeClient, *, sign: Signer) -> None:
        self._client = client
        self._forge = HttpForge(client, sign=sign)
        self._accounts: dict[tuple[str, str], Any] = {}

    def connect(self, repository: GitUrl, credential: str, app_id: str | None) -> Project:
        """Find the repository's API."""
        token = credential.strip().split(":", 1)[-1]
        if app_id is not None:
            token = self._forge.authenticate_app(repository, app_id, credential)
        found = self._forge.detect(repository, token)
        root = found.url.rsplit("/", 2 if found.kind == "gitlab" else 3)[0]
        api = ProjectApi(client=self._client, url=found.url, root=root, token=token, accounts=self._accounts)
        match found.kind:
            case "github":
                return GitHubProject(api, app_id)
            case "gitea":
                return GiteaProject(replace(api, size_parameter="limit"))
            case "gitlab":
                return GitLabProject(api)
            case _:
                assert_never(found.kind)
