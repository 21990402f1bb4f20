"""Install the test agents' profiles and convert runs for the ledger checker."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from oah.core.dialogue.profiles import PROFILES_DIR
from oah.testing.ledger import LedgerRun

TESTING_AGENTS = Path(__file__).parent / "agents.d"


def install_testing_agents(data_dir: Path) -> None:
    """Copy the test profiles into the data directory. Call this before starting workers or the API."""
    target = data_dir / PROFILES_DIR
    target.mkdir(parents=True, exist_ok=True)
    for path in TESTING_AGENTS.glob("*.toml"):
        shutil.copy(path, target / path.name)


def ledger_runs(items: Iterable[Mapping[str, Any]]) -> list[LedgerRun]:
    """Convert runs from the API for the ledger checker. Only completed runs must have ledger entries."""
    return [
        LedgerRun(
            run=item["id"],
            session=item["session_id"],
            position=item["position"],
            attempt=item["attempt"],
            completed=item["status"] == "completed",
        )
        for item in items
    ]
