"""Decide which part of a child's change a lead may apply."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from oah.core.policy.runs.auto_answer import ASK_ALWAYS, Deny, Rules, decide, describe_tool_call
from oah.core.policy.sessions.path_rules import restricts_editing

_SHARED_SETTINGS = (".agents", ".mcp.json")


@dataclass(frozen=True, slots=True, kw_only=True)
class EditLimits:
    """The files that a lead may not edit. A child's program does not know these limits, or evades them with a command.

    Attributes:
        top: The top of the lead's working tree.
        directory: The subdirectory in which the lead works.
        cwd: The directory at which its relative rules start.
        agent_files: The patterns of the programs' settings, which can run commands.
        has_all_permissions: Whether it may edit those settings, and the files outside its directory.
        rules: The rules of its program that deny a call, or that need a question which `apply` has not asked.
        answers: The rules of its workspace and profile.
    """

    top: str
    directory: str = ""
    cwd: str
    agent_files: Sequence[str] = ()
    has_all_permissions: bool = False
    rules: Sequence[str] = ()
    answers: Rules = ASK_ALWAYS

    def forbids(self, path: str) -> bool:
        """Return whether `apply` must withhold a change of this path below `top`."""
        absolute = f"{self.top}/{path}"
        if restricts_editing(self.rules, absolute, cwd=self.cwd):
            return True
        if self.answers.deny_patterns and isinstance(decide(describe_tool_call(absolute), self.answers), Deny):
            return True
        settings = (each.casefold() for each in (*_SHARED_SETTINGS, *self.agent_files) if not each.endswith(".md"))
        is_setting = any(fnmatchcase(f"/{path.casefold()}/", f"*/{each}/*") for each in settings)
        is_outside = bool(self.directory) and not path.startswith(f"{self.directory}/")
        return not self.has_all_permissions and (is_setting or is_outside)
