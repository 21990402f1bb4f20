"""Install the test agents' profiles."""

import shutil
from pathlib import Path

from oah.core.dialogue.profiles import PROFILES_DIR

TESTING_AGENTS = Path(__file__).parent / "agents.d"


def install_testing_agents(data_dir: Path) -> None:
    """Copy the test profiles into the data directory. Call this before starting workers or the API."""
    target = data_dir / PROFILES_DIR
    target.mkdir(parents=True, exist_ok=True)
    for path in TESTING_AGENTS.glob("*.toml"):
        shutil.copy(path, target / path.name)
