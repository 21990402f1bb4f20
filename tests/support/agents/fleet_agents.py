"""Install the profiles of the fleets under test: those of `oah.testing`, and the ledger agent's."""

from pathlib import Path

from oah.core.dialogue.profiles import PROFILES_DIR
from oah.testing.profiles import install_testing_agents
from tests.support.agents import ledger_agent

LEDGER_PROFILE = f"""
name = "ledger"
kind = "command"
argv = ["{{python}}", "-I", "-S", "{Path(ledger_agent.__file__).resolve()}", "{{input}}"]
"""


def install_fleet_agents(data_dir: Path) -> None:
    install_testing_agents(data_dir)
    (data_dir / PROFILES_DIR / "ledger.toml").write_text(LEDGER_PROFILE)
