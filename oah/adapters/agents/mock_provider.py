"""Point an agent program at a mock model server, as its profile's `[check]` table describes."""

from pathlib import Path

from oah.core.dialogue.config.fields import parse_table
from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.config.program import CheckTable


def configure_mock_provider(profile: Profile, url: str, directory: Path, *, key: str = "dummy") -> dict[str, str]:
    """Write the configuration files that point a profile's program at the mock model server `url` into `directory`.

    Returns the environment variables that the program needs. The files and variables come from the profile's `[check]`
    table. Raises InvalidRequest `invalid_profile`.
    """
    table = parse_table(CheckTable, profile.tables.get("check", {}), "check", profile.source)

    def expand(text: str) -> str:
        return text.replace("{url}", url).replace("{key}", key).replace("{config}", str(directory))

    directory.mkdir(parents=True, exist_ok=True)
    for name, text in table.files.items():
        (directory / name).write_text(expand(text), encoding="utf-8")
    return {name: expand(value) for name, value in table.env.items()}
