"""The `[options]` table, which maps portable options to a program."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, Self, get_args

from pydantic import Field, model_validator

from oah.core.dialogue.config.fields import Strings
from oah.core.options import Permissions
from oah.core.parsing.validation import Schema

_UNASKED_LEVELS = ("edit", "all")


class LaunchTable(Schema):
    """The arguments, variables and settings that a session option adds when OAH starts the agent program.

    In each of them, `{value}` stands for the option's value, and `{toml}` for that value in TOML syntax.
    """

    argv: Strings = ()
    """Arguments to add to the program's command line."""
    env: Mapping[str, str] = {}
    """Environment variables to set for the program."""
    config: Mapping[str, Any] = {}
    """ACP: settings to merge into the session's `_meta`, or into `acp.config_env`. A top-level `{toml}` stays a table.
    """
    mode: str = ""
    """ACP: the session mode to select."""


class DelegationTable(LaunchTable):
    """Configures the MCP server `oah`, which has the [delegation](../how-to/delegate.md) tools."""

    server: Mapping[str, Any] = {}
    """Further fields of that server, in the program's own format."""


class ProviderKindTable(Schema):
    """Another [kind of provider](../how-to/providers.md). The first one whose `selector` is on applies."""

    name: str = Field(min_length=1)
    """The name that a session shows."""
    selector: str = Field(min_length=1)
    """Variable that selects this kind, with `1`, `true`, `yes` or `on`."""
    gateway_selector: str = ""
    """Variable that makes the program send one of `proxy.keys` instead of the cloud's credentials."""
    keys: Strings = ()
    """Variables with a key that the proxy can hold."""
    credentials: Strings = ()
    """Variables with other credentials, such as signing keys. `oah exec` passes them without storing them."""
    endpoint: str = ""
    """Variable with the address. Without it, a session must select this kind itself, and cannot use the proxy."""
    default_url: str = Field(
        default="",
        pattern=r"^(https?://([\w.-]|\{[A-Za-z_]\w*\})+(:\d+)?(/[\w./-]*)?)?$",
        description="an HTTP or HTTPS URL",
    )
    """The address without that variable. `{NAME}` in its host is a variable, such as a region."""
    destination: Strings = ()
    """Further variables that decide where requests go. A credential is sent only while they stay the same."""
    replaced_by_endpoint: Strings = ()
    """Variables that the program refuses beside `endpoint`. They are emptied for the proxy."""
    variables: Strings = ()
    """Further variables that `oah exec` stores in the session. `*` matches any text."""

    @model_validator(mode="after")
    def _require_endpoint_for_keys(self) -> Self:
        if (self.keys or self.gateway_selector) and not self.endpoint:
            raise ValueError("keys and gateway_selector need an endpoint")
        return self


class ProxyTable(LaunchTable):
    """Points the program at the [worker's proxy](../how-to/protect-keys.md), whose address is `{value}`."""

    name: str = "default"
    """The name that a session shows for the provider at `default_url`."""
    keys: Strings = Field(min_length=1)
    """Variables that may hold the provider's key. The program must send it in an authentication header."""
    endpoint: str = Field(min_length=1)
    """Variable with the provider's address. It is set to the proxy's."""
    default_url: str = Field(pattern=r"^https?://[\w.-]+(:\d+)?(/[\w./-]*)?$", description="an HTTP or HTTPS URL")
    """The address that the program uses without that variable."""
    variables: Strings = ()
    """Further variables that `oah exec` stores if its user has chosen an address or a kind. `*` matches any text."""
    model: str = ""
    """Variable for the model in that user's settings."""
    ca_variables: Strings = ()
    """The program's own variables for a file of CA certificates. The proxy trusts them if the worker sets them."""
    gateway: LaunchTable | None = None
    """Applies if the session's provider is not at the host of `default_url`, with or without the proxy."""
    pin: LaunchTable | None = None
    """Keeps a repository's settings from overriding the proxy's variables, `{json}`. Merges into an
    `--option={JSON}`."""
    isolate: LaunchTable | None = None
    """Makes the program ignore the provider in its settings, if their `env` has a key that would bypass the proxy's."""
    query: LaunchTable | None = None
    """Passes the parameters in the session's `OAH_PROVIDER_QUERY` as a table, with or without the proxy."""
    headers: LaunchTable | None = None
    """Passes the session's `OAH_PROVIDER_HEADERS` as a table that names a variable for each header."""
    kinds: Sequence[ProviderKindTable] = ()
    kinds_like: str = ""
    """A built-in profile whose `kinds` are appended to this one's."""


class PermissionsTable(Schema):
    """The permission levels."""

    read_only: LaunchTable | None = None
    """The program may only read, and OAH denies every permission request."""
    plan: LaunchTable | None = None
    """The program changes nothing until its plan is approved. OAH keeps this level's `mode` across restarts."""
    ask: LaunchTable | None = None
    """The program asks before any change."""
    edit: LaunchTable | None = None
    """The program edits the working directory freely."""
    all: LaunchTable | None = None
    """OAH approves every permission request."""


class OptionsTable(Schema):
    """Maps [session options](../how-to/drive-real-agents.md#options) to the program. OAH refuses unmapped ones."""

    model: LaunchTable | None = None
    """Selects the model."""
    reset_model: LaunchTable | None = None
    """Makes a resumed conversation leave a model that was removed. `{value}` is the model in the program's JSON
    settings or else `default`, or the provider in its `config.toml`."""
    effort: LaunchTable | None = None
    """Selects the reasoning effort."""
    instructions: LaunchTable | None = None
    """Extends the system prompt."""
    mcp_servers: LaunchTable | None = None
    """`{value}` is the path of an `.mcp.json`, and `{toml}` a table without secrets. ACP needs no entry."""
    delegate_to: DelegationTable | None = None
    """Shows the tools to the model, lets a call last for hours, and approves every tool except `apply`."""
    approve_apply: DelegationTable | None = None
    """Also approves `apply`, at the levels `edit` and `all`."""
    permissions: PermissionsTable = Field(default_factory=PermissionsTable)
    """The supported levels."""
    default_permissions: Permissions = "ask"
    """The level to which the program's behaviour amounts if a session sets none. It limits the session's children.
    Without `tool_hook`, a workspace's `ask` and deny patterns need a level at which the program asks."""
    attachments: str = ""
    """Text that refers the model to the file `{value}`. ACP needs no entry."""
    mentions: Literal["checked", "escape", "warn"] = "warn"
    """How to treat `@path` in a prompt. `checked`: the program reads no file that its own tool would need an approval
    for. `escape`: it does, unless a backslash precedes the `@`. `warn`: the run gets a warning."""
    output_schema: bool = False
    """The program passes a prompt of several lines to a model. ACP needs no entry."""
    tool_hook: LaunchTable | None = None
    """Makes `sh "$OAH_SCRATCH/guard"` a `PreToolUse` hook, for `ask` and deny patterns and for the log
    `{scratch}/tools.jsonl`. Its `timeout` must be 2000000 seconds, because it waits for a person's answer."""
    hook_tool_names: Mapping[str, str] = {}
    """The step's name for each tool that has another name in `tool_hook`."""
    hook_unheld_tools: Strings = ()
    """Prefixes of the tools in `tool_hook` that get no step, because they have no effect and report no end."""
    deny_rules: LaunchTable | None = None
    """Applies with `ask` or deny patterns, or with `requeue_safe`, to keep tool calls from bypassing `tool_hook`."""
    user_rules: LaunchTable | None = None
    """Passes the `permissions` of the caller's `settings.json` as `{json}`, which stays a table in `config`."""
    user_environment: LaunchTable | None = None
    """Applies in the [user environment](../glossary.md). `{value}` is a shell script that unsets withheld
    credentials."""
    save_no_variables: LaunchTable | None = None
    """Stops the program from saving its environment. Applies if its directory is outside the session's home."""
    own_permissions: LaunchTable | None = None
    """Supports `oah exec --permissions own`. `{value}` is the mode in the user's settings."""
    ignore_project: LaunchTable | None = None
    """Makes the program ignore the checkout's settings. `{json}` is a table that marks its directories as untrusted."""
    ignore_local: LaunchTable | None = None
    """Makes the program ignore the checkout's `settings.local.json`, in which it saves approvals."""
    ignore_skills: LaunchTable | None = None
    """Hides the checkout's skills, if `ignore_project` does not. `{json}` lists each `path` with `enabled = false`."""
    project_files: Strings = ()
    """The files that configure the program in a repository. They are [sensitive](trust.md#sensitive-files)."""
    title: LaunchTable | None = None
    """Names the conversation, so that the program does not ask a model for a title."""

    @property
    def asking_levels(self) -> tuple[Permissions | None, ...]:
        """The levels at which the program makes no change unasked. None stands for a session without a level.

        A higher level counts if it starts the program exactly as `ask` does, because OAH then gives the approvals.
        """
        levels: list[Permissions | None] = [] if self.default_permissions in _UNASKED_LEVELS else [None]
        for level in get_args(Permissions):
            table = getattr(self.permissions, level)
            if table is not None and (level not in _UNASKED_LEVELS or table == self.permissions.ask):
                levels.append(level)
        return tuple(levels)

    @property
    def supported(self) -> frozenset[str]:
        """The names of the mapped options, with each permission level as `permissions=LEVEL`."""
        internal = {"permissions", "tool_hook", "deny_rules", "user_rules", "user_environment", "title"}
        internal |= {
            "own_permissions",
            "ignore_project",
            "ignore_local",
            "reset_model",
            "save_no_variables",
            "ignore_skills",
            "project_files",
            "default_permissions",
            "approve_apply",
            "mentions",
            "hook_tool_names",
            "hook_unheld_tools",
        }
        names = {name for name, value in self if value} - internal
        names |= {"project_config"} if self.ignore_project else set()
        return frozenset(names | {f"permissions={level}" for level, value in self.permissions if value})
