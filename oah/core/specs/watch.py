"""The options of a watched repository."""

from collections.abc import Mapping
from typing import Annotated, ClassVar, Literal

from pydantic import Field

from oah.core.model.forges.review import MAX_RULES_CHARACTERS, RULES_FILE
from oah.core.specs.base import Body, Number, Restricted
from oah.core.specs.repository import SecretName
from oah.core.specs.session import SessionSpec


class WatchedSession(SessionSpec, Restricted):
    """Fields of the sessions that watching creates. Every key of the workspace can read them."""

    excluded: ClassVar[Mapping[str, str]] = {
        **dict.fromkeys(("repository", "cwd", "worktree"), "the session works in the watched repository"),
        "auto_publish": "every run that the forge asks for is published",
        "title": "the issue or the pull request gives the title",
    }


class WatchedRun(Body):
    """Limits of each run that watching submits."""

    max_cost_usd: Number | None = Field(default=None, gt=0, le=10**9, description="Limit on the cost in US dollars.")
    max_tokens: int | None = Field(default=None, ge=1, le=10**15, description="Limit on input plus output tokens.")
    timeout_seconds: Number | None = Field(default=None, ge=1, le=10**8, description="Maximum duration of one attempt.")


class WatchSpec(Body):
    """How to watch a stored repository."""

    session: WatchedSession | None = Field(default=None, description="Overrides of the workspace's session defaults.")
    run: WatchedRun | None = Field(default=None, description="Limits of each run.")
    approvals: bool | None = Field(
        default=None, description="Let a comment approve a tool call. Default: the existing watch's choice, or true."
    )
    users: list[Annotated[str, Field(pattern=r"^[A-Za-z0-9_.-]{1,255}$")]] = Field(
        default=[], max_length=1_000, description="The only logins that may instruct the agent. Default: all writers."
    )
    mentions: bool = Field(
        default=False, description="Take a mention of the token's account, or an assignment to it, as a request."
    )
    reviews: Literal["requested", "opened", "pushed"] = Field(
        default="requested", description="Review a pull request only on request, also when it opens, or at every push."
    )
    create_label: bool = Field(default=False, description="Create the label `oah` on the forge if it is missing.")
    webhook_secret: SecretName | None = Field(
        default=None,
        description="Secret that signs the forge's webhook, which may be a whole organisation's.",
    )


class ReviewTrialSpec(Body):
    """A request to review a pull request without posting anything."""

    pull_request: int = Field(ge=1, le=2**31, description="Number of the pull request, which may be merged or closed.")
    rules: Annotated[str, Field(max_length=MAX_RULES_CHARACTERS, pattern=r"^[^\x00]*$")] | None = Field(
        default=None, description=f"Text that replaces the trusted branch's `{RULES_FILE}`."
    )
