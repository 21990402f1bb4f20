"""Choose the adapter for a kind of forge."""

from dataclasses import replace
from typing import Literal, assert_never

from oah.adapters.forge.projects.api import ProjectApi
from oah.adapters.forge.projects.gitea import GiteaProject
from oah.adapters.forge.projects.github import GitHubProject
from oah.adapters.forge.projects.gitlab import GitLabProject
from oah.ports.forge_projects import Project

type ForgeKind = Literal["github", "gitea", "gitlab"]


def open_project(kind: ForgeKind, api: ProjectApi, *, app_id: str | None = None, app_slug: str = "") -> Project:
    """Return the client for one repository. Only GitHub has Apps."""
    match kind:
        case "github":
            return GitHubProject(api, app_id, app_slug)
        case "gitea":
            return GiteaProject(replace(api, is_gitea=True))
        case "gitlab":
            return GitLabProject(api)
        case _:
            assert_never(kind)
