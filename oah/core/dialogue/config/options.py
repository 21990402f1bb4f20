"""The `[options]` table, which maps portable options to a program."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic import Field

from oah.core.dialogue.config.fields import Strings
from oah.core.parsing.validation import Schema


class LaunchTable(Schema):
    """What one option adds to the launch. Its value is `{value}`, or `{toml}` in TOML syntax."""

    argv: Strings = ()
    """Arguments."""
    env: Mapping[str, str] = {}
    """Variables."""
    config: Mapping[str, Any] = {}
    """ACP: merged into the session's `_meta`, or into `acp.config_env`. A top-level `{toml}` stays a table."""
    mode: str = ""
    """ACP: the session mode."""


class ProxyTable(LaunchTable):
    """Points the program at the [worker's proxy](../how-to/protect-keys.md), whose address is `{value}`."""

    keys: Strings = Field(min_length=1)
    """Variables that may hold the provider's key. The program must send it in an authentication header."""
    endpoint: str = Field(min_length=1)
    """Variable with the provider's address. It is set to the proxy's."""
    default_url: str = Field(pattern=r"^https?://[\w.-]+(:\d+)?(/[\w./-]*)?$", description="an HTTP or HTTPS URL")
    """The address that the program uses without that variable."""
    ca_variables: Strings = ()
    """The program's own variables for a file of CA certificates. The proxy trusts them if the worker sets them."""
    gateway: LaunchTable | None = None
    """Applies, with or without the proxy, if the session's key is for another host than that of `default_url`."""


class PermissionsTable(Schema):
    """The permission levels."""

    read_only: LaunchTable | None = None
    """OAH also denies every request."""
    ask: LaunchTable | None = None
    """The program asks before any change."""
    edit: LaunchTable | None = None
    """The program edits the working directory freely."""
    all: LaunchTable | None = None
    """OAH also approves every request."""


class OptionsTable(Schema):
    """Maps [portable options](../how-to/drive-real-agents.md#options) to the program. A missing one is refused."""

    model: LaunchTable | None = None
    """Selects the model."""
    effort: LaunchTable | None = None
    """Selects the reasoning effort."""
    instructions: LaunchTable | None = None
    """Extends the system prompt."""
    mcp_servers: LaunchTable | None = None
    """`{value}` is the path of an `.mcp.json`, and `{toml}` a table without secrets. ACP needs no entry."""
    permissions: PermissionsTable = Field(default_factory=PermissionsTable)
    """The supported levels."""
    attachments: str = ""
    """Text that refers the model to the file `{value}`. ACP needs no entry."""
    output_schema: bool = False
    """The program passes a prompt of several lines to a model. ACP needs no entry."""
    tool_hook: LaunchTable | None = None
    """Makes `sh "$OAH_SCRATCH/guard"` a `PreToolUse` hook, for deny rules and for the log `{scratch}/tools.jsonl`."""
    deny_rules: LaunchTable | None = None
    """Closes the ways around that hook, if there are deny rules."""
    user_rules: LaunchTable | None = None
    """Passes the `permissions` of the caller's `settings.json` as `{json}`, which stays a table in `config`."""
    title: LaunchTable | None = None
    """Names the conversation, so that the program does not ask a model for a title."""

    @property
    def supported(self) -> frozenset[str]:
        """The names of the mapped options, with each permission level as `permissions=LEVEL`."""
        internal = {"permissions", "tool_hook", "deny_rules", "user_rules", "title"}
        names = {name for name, value in self if value} - internal
        return frozenset(names | {f"permissions={level}" for level, value in self.permissions if value})
