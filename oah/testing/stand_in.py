"""Install a scripted agent that takes the place of a coding agent, with all of its options.

This module needs only the standard library, so the client's wheel includes it.
"""

import json
from collections.abc import Mapping
from pathlib import Path


def install_stand_in(data_dir: Path, name: str, *, scripts: Mapping[str, str] | None = None) -> None:
    """Write the agent's profile into a data directory. Call this before the server starts.

    Args:
        data_dir: The server's data directory.
        name: Name of the profile. It replaces a built-in one of that name.
        scripts: Directives for prompts that have none. The first script whose key occurs in the prompt applies.
    """
    encoded = json.dumps(dict(scripts or {})).encode().hex()  # A profile gives braces a meaning.
    directory = data_dir / "agents.d"
    directory.mkdir(parents=True, exist_ok=True)
    template = Path(__file__).with_suffix(".toml").read_text(encoding="utf-8")
    profile = f'name = {json.dumps(name)}\n{template}STAND_IN_SCRIPTS = "{encoded}"\n'
    (directory / f"{name}.toml").write_text(profile, encoding="utf-8")
