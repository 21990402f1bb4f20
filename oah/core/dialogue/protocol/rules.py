"""Parse a profile's optional `[acp]` table."""

from collections.abc import Mapping
from typing import Any, Literal

from oah.core.dialogue.config.fields import HomePath, Selector, Strings, parse_table
from oah.core.dialogue.transcripts.resume_rules import ResumeRules
from oah.core.parsing.validation import Schema
from oah.errors import InvalidRequest


class ProtocolRules(Schema):
    """Session settings, and the ways in which a program departs from the protocol."""

    protocol: Literal["acp", "stream-json", "app-server"] = "acp"
    """A program's [own protocol](drivers.md) to use instead of ACP."""
    auth_method: str = ""
    """Authentication method to select."""
    mode: str = ""
    """Session mode to select."""
    transcript: HomePath = ""
    """Glob for the append-only file of conversation `{ref}`. Without it, a rollback starts a new conversation."""
    transcript_root: str = ""
    """Like `resume.root`, for `transcript`."""
    continues: bool = False
    """The program can load a live copy of `transcript`. OAH then takes checkpoints and continues interrupted turns."""
    config: Mapping[str, Any] = {}
    """Configuration for every launch, which the options' `config` extends."""
    user_settings: Strings | None = None
    """Path of keys in `config` at which the caller's own settings are inserted. Without it, none are passed."""
    config_env: str = ""
    """Variable that takes the options' `config` as JSON."""
    ignores_arguments: bool = False
    """Leave out `OAH_AGENT_ARGS`, and add a warning to each run."""
    subagents: bool = False
    """Ask for the updates of subagent sessions."""
    cumulative_tokens: bool = False
    """Token counts are totals for the process."""
    failure_update: Selector = ""
    """Selects an update which means that the last message is an error."""
    state_update: Selector = ""
    """Selects the program's state from an update, or from a notification whose method starts with `_`."""
    working_states: Strings = ()
    """In these states, a run continues after the prompt's response, and a turn between runs is interrupted."""
    error_prefixes: Strings = ()
    """Prefixes that mark a turn's last text chunk as an error."""
    relocate: Strings = ()
    """As in `[resume]`."""
    rebuilt: Strings = ()
    """As in `[resume]`."""
    notice_prefixes: Strings = ()
    """Prefixes of text chunks to leave out of the reply."""
    script_call_prefixes: Strings = ()
    """Prefixes of the IDs of the calls that a script of the model makes. The model gets their results together."""
    mcp_input_keys: Strings = ()
    """The keys of a call's input that name its MCP server and tool, if the call's own name does not."""

    @property
    def reports_activity(self) -> bool:
        """Whether the program says when it is working."""
        return self.protocol != "acp" or bool(self.state_update)

    @property
    def resume(self) -> ResumeRules:
        """The location of the transcript."""
        variable, _, directory = self.transcript_root.partition("=")
        return ResumeRules(argv=(), record=self.transcript, root=(variable, directory))


def parse_protocol_rules(table: Mapping[str, Any], *, source: str) -> ProtocolRules:
    """Parse and validate the table. Raises InvalidRequest `invalid_profile`, naming the file and key."""
    rules = parse_table(ProtocolRules, table, "acp", source)
    if rules.continues and not rules.transcript:
        reason = "acp.continues needs transcript, the glob for the conversation's file"
        raise InvalidRequest(f"profile {source}: {reason}", code="invalid_profile")
    return rules
