"""Choose a coding agent for a user who has not named one."""

from __future__ import annotations

from collections.abc import Collection

from oah.errors import InvalidRequest

RECOMMENDED = (
    ("claude-code-acp", "claude-code"),
    ("codex-acp", "codex"),
    ("gemini-acp",),
    ("qwen-acp",),
    ("opencode",),
    ("copilot",),
    ("pi",),
    ("aider",),
)
"""The profiles of each program, best first."""


def choose_agent(available: Collection[str], configured: Collection[str] = ()) -> str:
    """Return the only available program's profile, or the only one that is `configured`. Raises InvalidRequest."""
    best = [name for names in RECOMMENDED if (name := next((each for each in names if each in available), None))]
    for candidates in (best, [name for name in best if name in configured]):
        if len(candidates) == 1:
            return candidates[0]
    if best:
        raise InvalidRequest("several agents are installed", hint=f"pass --agent with one of: {', '.join(best)}")
    hint = "npm install -g @agentclientprotocol/claude-agent-acp, or pass --agent with one of: "
    raise InvalidRequest("no coding agent is installed", hint=hint + (", ".join(sorted(available)) or "-"))
