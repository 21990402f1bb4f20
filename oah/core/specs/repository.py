"""The fields of a repository and of a request to publish."""

import re
from typing import Annotated, Self

from pydantic import AfterValidator, BeforeValidator, Field, ValidationInfo, model_validator

from oah.core.model.dispatch.lane import NAME_PATTERN
from oah.core.model.repositories.environment_file import FILE_NAME, MAX_FILE_BYTES
from oah.core.model.repositories.repository import (
    DEFAULT_BRANCH,
    DEFAULT_COMMAND_SECONDS,
    DEFAULT_FIX_TURNS,
    SESSION_PLACEHOLDER,
)
from oah.core.model.sessions.session import MISPLACED_CREDENTIAL, is_secret_name
from oah.core.model.storage.home import is_valid_git_ref
from oah.core.parsing.git_url import name_or_url, parse_git_url
from oah.core.parsing.masking import looks_like_token
from oah.core.parsing.patch import DIFF_ID_PATTERN
from oah.core.specs.base import STORED, Body, Number
from oah.core.specs.bounded import BoundedModel
from oah.core.specs.hosts import HostList


def _check_url(url: str) -> str:
    parse_git_url(url)
    return url


def _check_ref(ref: str) -> str:
    if not is_valid_git_ref(ref):
        raise ValueError("expected the name of a branch, tag or commit")
    return ref


def _check_branch(branch: str) -> str:
    if not is_valid_git_ref(branch) or re.search(r"^(refs/|HEAD$)|/[/.]|\.lock(/|$)|[/.]$", branch):
        raise ValueError("expected the name of a branch, such as feature/login")
    return branch


def _check_branch_template(template: str) -> str:
    _check_branch(template.replace(SESSION_PLACEHOLDER, "session"))
    return template


def _check_path(path: str) -> str:
    path = path.removeprefix("./").rstrip("/")
    if not path.isprintable() or {"", ".", "..", ".git"} & set(path.split("/")):
        raise ValueError("expected a path below the top of the repository, such as services/api")
    return path


def _check_author(author: str) -> str:
    if not author.isprintable() or not re.fullmatch(r"[^<>\s][^<>]* <[^<>\s]+>", author):
        raise ValueError("expected NAME <EMAIL>")
    return author


def _check_pool(name: str) -> str:
    if not NAME_PATTERN.match(name):
        raise ValueError("expected the name of a pool, in lower-case letters, digits, '.', '_' and '-'")
    return name


def _check_name(name: str) -> str:
    if not NAME_PATTERN.match(name):
        raise ValueError("expected the name of a stored repository, not its URL")
    return name


def _check_secret(name: str) -> str:
    if not is_secret_name(name):
        raise ValueError("expected the name of a secret, not its value")
    return name


def _refuse_credential(name: str, info: ValidationInfo) -> str:
    if info.context != STORED and looks_like_token(name):
        raise ValueError(MISPLACED_CREDENTIAL)
    return name


_Url = Annotated[str, Field(max_length=2000), AfterValidator(_check_url)]
_Ref = Annotated[str, AfterValidator(_check_ref)]
_Branch = Annotated[str, AfterValidator(_check_branch)]
RepositoryPath = Annotated[str, Field(max_length=1000), AfterValidator(_check_path)]
_NoCredential = Annotated[str, AfterValidator(_refuse_credential)]
SecretName = Annotated[_NoCredential, AfterValidator(_check_secret)]
Text = Annotated[str, Field(max_length=20_000, pattern=r"^[^\x00]*$")]
RepositoryNames = Annotated[list[Annotated[str, AfterValidator(_check_name)]], Field(max_length=50)]
STORED_FIELDS = ("env", "reads", "environment_branches", "team_skills", "sensitive_files")
"""Only a stored repository can have these fields, because they grant something."""


class SecretRef(BoundedModel):
    """A reference to a secret, resolved for each run."""

    secret: _NoCredential = Field(description="Name of a secret of the workspace or the worker.")


class RepositoryFields(Body):
    """Some fields of a remote git repository."""

    url: _Url | None = Field(default=None, description="HTTPS, HTTP or SSH URL.")
    name: Text | None = Field(default=None, description="Name of a stored repository.")
    ref: _Ref | None = Field(
        default=None, description="Branch, tag or commit to start from. Default: the default branch."
    )
    secret: SecretName | None = Field(default=None, description="Secret with a token, USER:TOKEN or an SSH key.")
    setup: Text | None = Field(default=None, description="Shell command to run before the first turn.")
    check: Text | None = Field(default=None, description="Shell command to run after each turn that changed files.")
    fix_turns: int | None = Field(
        default=None, ge=0, le=10, description=f"Further turns after a failed check. Default: {DEFAULT_FIX_TURNS}."
    )
    timeout_seconds: Number | None = Field(
        default=None,
        gt=0,
        le=86_400,
        description=f"Maximum duration of the setup and of each check. Default: {DEFAULT_COMMAND_SECONDS:g}.",
    )
    known_hosts: Text | None = Field(default=None, description="The SSH server's host keys, as known_hosts lines.")
    web_url: _Url | None = Field(default=None, description="The repository's page, if it is not https://HOST/PATH.")
    api_secret: SecretName | None = Field(default=None, description="Secret with the token for pull requests over SSH.")
    app_id: Annotated[str, Field(pattern=r"^[A-Za-z0-9.]{1,64}$")] | None = Field(
        default=None, description="ID of a GitHub App. The secret for pull requests then holds its private key."
    )
    branch: Annotated[str, AfterValidator(_check_branch_template)] | None = Field(
        default=None, description=f"Branch to push. An existing one is continued. Default: `{DEFAULT_BRANCH}`."
    )
    base: _Branch | None = Field(
        default=None, description="Branch that pull requests target. Default: `ref`, or the default branch."
    )
    pull_request: int | None = Field(
        default=None, ge=1, le=2**31, description="Number of an open pull request to continue."
    )
    directory: RepositoryPath | None = Field(
        default=None, description="Subdirectory in which the agent, the setup and the check start."
    )
    author: Annotated[str, Field(max_length=300), AfterValidator(_check_author)] | None = Field(
        default=None, description="Author and committer of the session's commits, as `NAME <EMAIL>`."
    )
    signing_secret: SecretName | None = Field(
        default=None, description="Secret with an SSH private key that signs every pushed commit."
    )
    hooks: bool | None = Field(default=None, description="Run the clone's git hooks when OAH commits and pushes.")
    setup_inputs: Annotated[list[RepositoryPath], Field(max_length=50)] | None = Field(
        default=None, description="Paths or globs, from the top of the repository, on which the cached setup depends."
    )
    setup_hosts: HostList | None = Field(
        default=None, description="Hosts that the setup may reach besides the session's `allowed_hosts`."
    )
    pool: Annotated[str, AfterValidator(_check_pool)] | None = Field(
        default=None, description="Worker pool for new sessions that name none."
    )
    setup_exports: bool | None = Field(
        default=None, description="Give the variables that `setup` exports to the agent and the check."
    )
    env: dict[str, str | SecretRef] | None = Field(
        default=None, description="Variables of a stored repository's new sessions."
    )
    reads: RepositoryNames | None = Field(
        default=None, description="Other stored repositories that a stored repository's sessions may read."
    )
    environment_branches: Annotated[list[Annotated[Text, Field(max_length=255)]], Field(max_length=50)] | None = Field(
        default=None, description=f"Names or globs of the base branches that supply their own `{FILE_NAME}`."
    )
    sensitive_files: (
        Annotated[list[Annotated[Text, Field(min_length=1, max_length=255)]], Field(max_length=50)] | None
    ) = Field(default=None, description="Globs of sensitive files, besides those of CI, code owners and agents.")
    team_skills: bool | None = Field(
        default=None, description="Give this repository's skills and instructions to all stored repositories' sessions."
    )
    environment_file: Annotated[str, Field(max_length=MAX_FILE_BYTES, pattern=r"^[^\x00]*$")] | None = Field(
        default=None, description=f"Text that a session uses in place of the server's `{FILE_NAME}`."
    )
    fresh_setup: bool | None = Field(
        default=None, description="Run a new session's setup although it is cached, and replace the cached result."
    )


class RepositorySpec(RepositoryFields):
    """A remote git repository. Give either its `url`, or the `name` of a stored one with the fields to override."""

    @model_validator(mode="after")
    def _check_source(self) -> Self:
        if (self.url is None) == (self.name is None):
            raise ValueError("give either the repository's URL or its name")
        credentials = (self.secret, self.api_secret, self.signing_secret, self.app_id, self.web_url, self.known_hosts)
        if self.url is None and any(credentials):
            raise ValueError("a stored repository's address and credentials cannot be overridden")
        if self.url and self.web_url and parse_git_url(self.web_url).host != parse_git_url(self.url).host:
            raise ValueError("web_url must be on the repository's host")
        if self.pull_request and (self.ref or self.branch or self.base):
            raise ValueError("pull_request cannot be combined with ref, branch or base")
        if self.branch and self.branch == self.base:
            raise ValueError("branch and base must differ")
        if self.url and self.app_id and not (self.api_secret or (self.secret and not parse_git_url(self.url).is_ssh)):
            raise ValueError("app_id needs the App's private key in secret, or in api_secret for an SSH URL")
        return self


RepositoryChoice = Annotated[
    RepositorySpec | None,
    BeforeValidator(
        lambda value: name_or_url(value) if isinstance(value, str) else value,
        json_schema_input_type=RepositorySpec | str | None,
    ),
]


class PublishFields(Body):
    """The options of any publication."""

    pull_request: bool = Field(default=False, description="Also open or update the session's pull request.")
    title: Annotated[Text, Field(max_length=200)] | None = Field(
        default=None, description="Subject of the commit and title of the pull request. Default: the agent's."
    )
    body: Text | None = Field(default=None, description="Description of the pull request. Default: the agent's.")
    draft: bool | None = Field(default=None, description="Mark the pull request as a draft, or as ready if false.")


class PublishBody(PublishFields):
    """A request to commit a session's changes and push its branch."""

    require_diff: Annotated[str, Field(pattern=DIFF_ID_PATTERN)] | None = Field(
        default=None,
        description="The `id` of the `session_diff` that was read. Any other fails with `publish_changed`.",
    )


class PublishSpec(PublishBody):
    """How to publish at the end of a run."""

    skip_agent: bool = Field(default=False, description="Only publish. The agent does not get the run's input.")
    await_corrections: bool = Field(
        default=False,
        description="Leave the publication to a waiting run that has this option too. "
        "After a stopped run, publish only if this run changes something.",
    )
    # With this name, a worker of release 0.11.0 refuses the run instead of publishing.
    require_discard: bool = Field(
        default=False, description="With `skip_agent`, drop the unpublished changes instead of publishing them."
    )
