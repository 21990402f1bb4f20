"""The fleet of the conformance tests."""

import tempfile
from pathlib import Path

import pytest

from oah.adapters.mock_model import mock_model
from oah.testing.fleet import Fleet
from tests.support.agents.conformance import SECONDS
from tests.support.agents.real_agents import chosen, chosen_adapters, path
from tests.support.harnesses.agent_stack import Stack
from tests.support.mocks.git_server import SSH
from tests.support.plugins.warm import warm


@pytest.fixture(scope="module")
def stack():
    with tempfile.TemporaryDirectory(prefix="oah-r-", ignore_cleanup_errors=True) as name, mock_model() as model:
        ssh = Path(name, "bin", "ssh")
        ssh.parent.mkdir()
        ssh.write_text(SSH)
        ssh.chmod(0o755)
        search_path = f"{ssh.parent}:{path(*chosen(), *chosen_adapters())}"
        env = {"OAH_WORKER__PATH": search_path, "OAH_WORKER__REPOSITORIES": "ssh://127.0.0.1"}
        with Fleet(
            Path(name, "d"), workers=1, lease_seconds=30, env=env, ready_within=SECONDS, starter=warm()
        ) as fleet:
            fleet.client.create_workspace("guarded")
            fleet.client.update_workspace(
                "guarded", answers=[{"action": "deny", "name": "no-rm", "matches": r"\brm victim"}]
            )
            fleet.client.create_workspace("permissive")
            fleet.client.update_workspace(
                "permissive", answers=[{"action": "allow", "name": "touch", "matches": r"\btouch \w+\s*$"}]
            )
            fleet.client.create_workspace("careful")
            fleet.client.update_workspace(
                "careful",
                answers=[
                    {"action": "allow", "name": "trial", "matches": r"risky-trial\s*$"},
                    {"action": "ask", "name": "risky", "matches": "risky"},
                    {"action": "deny", "name": "forbidden", "matches": "forbidden"},
                ],
            )
            yield Stack(fleet, model, Path(name))
