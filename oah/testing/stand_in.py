"""Install a scripted agent that takes the place of a coding agent, with all of its options.

This module needs only the standard library, so the client's wheel includes it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

_PROFILE = """\
kind = "acp"
argv = ["{python}", "-I", "-S", "{package}/testing/stand_in_agent.py"]
steer = true

[options]
model.config = { model = "{value}" }
effort.config = { effort = "{value}" }
instructions.config = { instructions = "{value}" }
ignore_project.config = { ignores_project = true }
permissions.read_only.config = { permissions = "read_only" }
permissions.plan.config = { permissions = "plan" }
permissions.ask.config = { permissions = "ask" }
permissions.edit.config = { permissions = "edit" }
permissions.all.config = { permissions = "all" }

# The agent calls no model. This table lets a session with a key have limits on tokens and cost.
[proxy]
keys = ["ANTHROPIC_API_KEY", "OPENAI_API_KEY", "GEMINI_API_KEY"]
endpoint = "STAND_IN_URL"
default_url = "https://stand-in.invalid"

[env]
"""


def install_stand_in(data_dir: Path, name: str, *, scripts: Mapping[str, str] | None = None) -> None:
    """Write the agent's profile into a data directory. Call this before the server starts.

    Args:
        data_dir: The server's data directory.
        name: Name of the profile. It replaces a built-in one, such as `claude-code-direct`.
        scripts: Directives for prompts that have none. The first script whose key occurs in the prompt applies.
    """
    encoded = json.dumps(dict(scripts or {})).encode().hex()  # A profile gives braces a meaning.
    directory = data_dir / "agents.d"
    directory.mkdir(parents=True, exist_ok=True)
    profile = f'name = {json.dumps(name)}\n{_PROFILE}STAND_IN_SCRIPTS = "{encoded}"\n'
    (directory / f"{name}.toml").write_text(profile, encoding="utf-8")
