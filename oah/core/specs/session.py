"""The fields of a new session."""

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, Literal

from pydantic import AfterValidator, Field

from oah.core.model.messaging.message import WakeMode
from oah.core.model.sessions.session import EnvValue
from oah.core.options import Permissions, ProjectConfig, SessionOptions
from oah.core.specs.agent import McpServerBody, ServerName
from oah.core.specs.base import Body, Restricted
from oah.core.specs.hosts import HostList
from oah.core.specs.repository import RepositoryChoice, SecretRef

Effort = Literal["low", "medium", "high", "xhigh", "max"]
_AgentName = Annotated[str, Field(min_length=1, max_length=64)]
MODEL_PATTERN = r"^[A-Za-z0-9][!-~]{0,255}$"
Instructions = Annotated[str, Field(max_length=30_000)]
McpServers = Annotated[dict[ServerName, McpServerBody], Field(max_length=50)]
MemoryLimit = Annotated[int, Field(ge=2**20, le=2**50)]
ProcessLimit = Annotated[int, Field(ge=1, le=2**22)]
Senders = Literal["workspace", "related"]


def _validate_key(text: str) -> str:
    if any(character < " " for character in text):
        raise ValueError("a session key cannot contain a line break or another control character")
    return text


SessionKey = Annotated[
    str,
    Field(min_length=1, max_length=255, json_schema_extra={"pattern": r"^[^\x00-\x1f]*$"}),
    AfterValidator(_validate_key),
]


class WorktreeBody(Body):
    """A git worktree to use as the working directory. The repository must exist on the workers."""

    repo: str = Field(description="Location of the repository.")
    ref: str | None = Field(default=None, description="Branch, tag or commit to start from.")


class SessionSpec(Body):
    """A session to create."""

    agent: str | None = Field(default=None, description="Name of the agent profile.")
    pool: str | None = Field(default=None, description="Name of the worker pool.")
    title: str | None = Field(default=None, description="Display title.")
    wake: WakeMode = Field(default=WakeMode.LAZY, description="`eager` starts the agent when a message arrives.")
    cwd: str | None = Field(default=None, description="Absolute path of the working directory on the worker.")
    worktree: WorktreeBody | None = Field(default=None, description="Git worktree to work in.")
    repository: RepositoryChoice = Field(default=None, description="Repository to check out: a name, URL or object.")
    auto_publish: Literal["branch", "pull_request"] | None = Field(
        default=None, description="Push the session's branch after each completed run, or also open a pull request."
    )
    env: dict[str, str | SecretRef] = Field(default_factory=dict, description="Environment variables for the agent.")
    model: str | None = Field(default=None, pattern=MODEL_PATTERN, description="Name of the model.")
    effort: Effort | None = Field(default=None, description="Reasoning effort.")
    instructions: Instructions | None = Field(default=None, description="Text to add to the system prompt.")
    permissions: Permissions | None = Field(default=None, description="What the agent may do without asking.")
    mcp_servers: McpServers = Field(default={}, description="MCP servers by name.")
    project_config: ProjectConfig | None = Field(
        default=None,
        description="Source of the project's hooks, MCP servers, rules and instructions. Default: `checkout`.",
    )
    max_memory_bytes: MemoryLimit | None = Field(
        default=None, description="Limit on the memory of all the session's processes."
    )
    max_processes: ProcessLimit | None = Field(
        default=None, description="Limit on the number of the session's processes."
    )
    allowed_hosts: HostList | None = Field(
        default=None, description="The only hosts that the session may reach, besides its provider and OAH's API."
    )
    delegate_to: list[_AgentName] = Field(
        default=[], max_length=10, description="Give the agent tools with which it delegates to these agents."
    )
    messages_from: Senders | None = Field(
        default=None,
        description="`workspace` accepts all agents, and `related` only the session's parents and children. "
        "By default, an unrelated agent needs the session's rights.",
    )
    labels: dict[str, str] = Field(default_factory=dict, description="Labels to filter by.")
    metadata: dict[str, Any] = Field(default_factory=dict, description="Any JSON data to store.")

    @property
    def environment(self) -> dict[str, EnvValue]:
        """The variables in their stored form, with secrets as references by name."""
        return {name: value if isinstance(value, str) else value.model_dump() for name, value in self.env.items()}

    @property
    def options(self) -> SessionOptions:
        """The fields that have no column of their own."""
        options: SessionOptions = self.dump_fields(SessionOptions.__optional_keys__)
        return options


class ScheduledSession(SessionSpec):
    """Template for each scheduled run's own session, or for its settings under a key. Refer to secrets by name."""

    key: SessionKey | None = Field(
        default=None, description="Submit to the open session with this key, and create it if there is none."
    )
    update: bool = Field(
        default=True, description="With `key`, give the runs these settings. Otherwise they have the session's."
    )


class SessionDefaults(SessionSpec):
    """Default fields of a workspace's new sessions. Every key of the workspace can read them."""


class BusSession(SessionSpec, Restricted):
    """The session that a bus request opens for its route."""

    excluded: ClassVar[Mapping[str, str]] = {"agent": "the capability names the agent"}
