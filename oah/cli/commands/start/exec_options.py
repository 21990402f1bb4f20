"""The options of `oah exec`."""

import os
import re
from dataclasses import dataclass, field

import click

from oah.cli.parsing.agent_arguments import LOCAL_ATTACHMENT
from oah.cli.parsing.spec_options import Spec, SpecOption, reject_session_options
from oah.core.model.fields import SETTING_OPTIONS
from oah.core.model.sessions.user_environment import EnvironmentMode

OWN = "own"
_SLASH_COMMAND = re.compile(r"/[\w:-]+(\s|$)")
PERMISSIONS_OPTION = SpecOption(
    "--permissions",
    "permissions",
    "What the agent may do without asking. With own, your settings for the program decide. Default in a terminal: own.",
    type=click.Choice(["read_only", "plan", "ask", "edit", "all", OWN]),
)
ATTACH_OPTION = SpecOption(
    "--attach", "attachments", "File or image to send. Repeatable.", list, type=LOCAL_ATTACHMENT, multiple=True
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecOptions:
    """The parsed command line. `resume` is --continue, and `approve` is --yes.

    `is_typed` means that a person has typed the command, and can answer its questions.
    """

    text: str | None = None
    file: str | None = None
    stdin: str | None = None
    resume: bool = False
    session: str | None = None
    workspace: str | None = None
    keep: bool = False
    detach: bool = False
    follow: bool = False
    no_cwd: bool = False
    environment: EnvironmentMode | None = None
    pass_env: tuple[str, ...] = ()
    approve: bool = False
    quiet: bool = False
    as_json: bool = False
    is_typed: bool = False
    session_spec: Spec = field(default_factory=dict)
    run_spec: Spec = field(default_factory=dict)

    @property
    def shows_progress(self) -> bool:
        """Whether to print live output and changes."""
        return not (self.quiet or self.as_json)

    @property
    def has_typed_command(self) -> bool:
        """Whether a person has typed a slash command. In a script's prompt, it may come from untrusted text."""
        return self.is_typed and self.file is None and _SLASH_COMMAND.match(self.text or "") is not None

    @property
    def asks_for_own(self) -> bool:
        """Whether the command has `--permissions own`."""
        return self.session_spec.get("permissions") == OWN

    @property
    def stored_spec(self) -> Spec:
        """The session's fields as the API takes them."""
        return self.session_spec | ({"permissions": "ask"} if self.asks_for_own else {})

    def validate(self) -> None:
        """Raise click.UsageError if options conflict. With --continue, the agent and workspace select the session."""
        if self.resume and self.session:
            raise click.UsageError("pass only one of --continue and --session")
        if self.detach and self.approve:
            raise click.UsageError("--yes cannot answer for a detached run; pass --permissions all instead")
        if not all(name in os.environ for name in self.pass_env):  # The argument may be the credential itself.
            raise click.UsageError("--pass-env takes the name of a variable that is exported in this shell")
        if self.follow:
            self._validate_follow()
        elif self.resume:
            reject_session_options("--no-cwd", allowed=(*SETTING_OPTIONS, "agent"), cause="--continue")
        elif self.session is not None:
            reject_session_options("--no-cwd", "--workspace", allowed=SETTING_OPTIONS)
        if self.no_cwd + len(self.session_spec.keys() & {"cwd", "worktree", "repository"}) > 1:
            raise click.UsageError("pass only one of --cwd, --no-cwd, --worktree and --repo")

    def _validate_follow(self) -> None:
        if self.detach or self.text is not None or self.file is not None or self.run_spec:
            raise click.UsageError("--follow sends no prompt, so it takes no text, no run options and no --detach")
        reject_session_options("--no-cwd", "--environment", "--pass-env", allowed=("agent",), cause="--follow")
