"""Remote git repositories, and the state of a session's checkout."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, TypeVar

from oah.core.parsing.git_url import GitUrl, parse_git_url

CheckStatus = Literal["passed", "failed", "not_run"]
DEFAULT_FIX_TURNS = 2
DEFAULT_COMMAND_SECONDS = 1800.0


@dataclass(frozen=True, slots=True, kw_only=True)
class GitRepository:
    """A repository and the commands that belong to it. `RepositorySpec` describes the fields."""

    url: str
    name: str | None = None
    ref: str | None = None
    secret: str | None = None
    setup: str | None = None
    check: str | None = None
    fix_turns: int = DEFAULT_FIX_TURNS
    timeout_seconds: float = DEFAULT_COMMAND_SECONDS
    known_hosts: str | None = None
    web_url: str | None = None
    api_secret: str | None = None

    @property
    def address(self) -> GitUrl:
        """The parsed URL."""
        return parse_git_url(self.url)

    @property
    def web_address(self) -> GitUrl:
        """The repository's page, from which the pull request API is derived."""
        address = parse_git_url(self.web_url or self.url)
        return GitUrl(f"https://{address.host}", address.host, address.path) if address.is_ssh else address

    @property
    def token_secret(self) -> str | None:
        """The name of the secret for the pull request API."""
        return self.api_secret or (None if self.address.is_ssh else self.secret)

    @property
    def secrets(self) -> set[str]:
        """The names of the repository's credentials."""
        return {name for name in (self.secret, self.api_secret) if name}


@dataclass(frozen=True, slots=True, kw_only=True)
class FinishedTurn:
    """The agent's last completed turn, with which a later attempt of the same run resumes at the check.

    Attributes:
        digest: Identifies the note with the reply, which is stored with the files. Files without it predate the turn.
        requeues: The number of the run's manual requeues before the turn. A further one asks for a new turn.
    """

    run_id: str
    attempt: int
    digest: str = ""
    requeues: int = 0
    fix_turns: int = 0
    exit_code: int | None = None
    output_blob: str | None = None
    output_cut: bool = False
    session_ref: str | None = None
    source: str | None = None
    warnings: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkout:
    """The facts about a session's checkout that must survive the loss of its files, out of the agent's reach.

    Attributes:
        base_commit: The commit that the session started from, or restarted from after a merge.
        check: Result of the last check, which applies only to `checked_tree`.
        pushes: The commits that OAH recently set out to push, oldest first, as `COMMIT RUN`. Written before the push.
        protected_commit: The last remote commit with other people's work. A push must keep the changes in its history.
        published_commit: The last commit that is known to have reached the server.
    """

    base_commit: str
    check: CheckStatus = "not_run"
    checked_tree: str | None = None
    pushes: list[str] = field(default_factory=list)
    protected_commit: str | None = None
    published_commit: str | None = None
    pull_request_url: str | None = None
    finished_turn: FinishedTurn | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckReport:
    """The check's result for the files that a run left. `output` is the end of its output."""

    status: CheckStatus = "not_run"
    output: str = ""
    fix_turns: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Publication:
    """The result of publishing. `commit` is None if there was no change to push."""

    branch: str
    commit: str | None = None
    pull_request_url: str | None = None


_Stored = TypeVar("_Stored", GitRepository, Checkout, CheckReport, FinishedTurn, Publication)


def from_stored(kind: type[_Stored], document: Mapping[str, Any]) -> _Stored:
    """Deserialize one of these classes, ignoring fields from later releases."""
    known = {name: document[name] for name in kind.__slots__ if name in document}
    if known.get("finished_turn"):
        known["finished_turn"] = from_stored(FinishedTurn, known["finished_turn"])
    return kind(**known)


def session_branch(session_id: str) -> str:
    """Return the only branch that OAH pushes for a session."""
    return f"oah/{session_id}"
