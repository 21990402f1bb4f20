"""Point an agent program at a mock model server, as its profile's `[check]` table describes."""

from __future__ import annotations

from pathlib import Path

from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.config.table_reader import TableReader


def configure_mock_provider(profile: Profile, url: str, directory: Path, *, key: str = "dummy") -> dict[str, str]:
    """Write the table's files to `directory` and return its variables. Raises InvalidRequest `invalid_profile`."""
    table = TableReader(profile.tables.get("check", {}), "check", profile.source)
    env, files = table.pop_string_map("env"), table.pop_string_map("files")
    table.pop_bool("compacts")  # Only validated here; the agent check reads it.
    table.reject_unknown_keys()

    def expand(text: str) -> str:
        return text.replace("{url}", url).replace("{key}", key).replace("{config}", str(directory))

    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        if Path(name).name != name:
            raise table.error("files", f"{name!r} is not a plain file name")
        (directory / name).write_text(expand(text), encoding="utf-8")
    return {name: expand(value) for name, value in env.items()}
