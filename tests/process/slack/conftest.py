import os
from contextlib import closing

import pytest

from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support.agents import continuing_agent
from tests.support.harnesses.slack_team import Team
from tests.support.mocks.git_server import SSH
from tests.support.plugins.warm import warm


@pytest.fixture(scope="module")
def slack_fleet():
    with short_directory() as directory:
        continuing_agent.install(directory)
        env = {f"OAH_WORKER__PRESSURE__{name}": "0" for name in ("LOAD", "MEMORY", "DISK")}
        (directory / "bin").mkdir()
        (directory / "bin/ssh").write_text(SSH)
        (directory / "bin/ssh").chmod(0o755)
        env["PATH"] = f"{directory}/bin:{os.environ['PATH']}"
        env["OAH_WORKER__REPOSITORIES"] = '["ssh://127.0.0.1", "http://"]'
        env["OAH_SECRETS_KEY"] = "dummy-" * 8
        with Fleet(directory, workers=1, slots=8, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet:
            yield fleet


@pytest.fixture
def team(slack_fleet):
    with closing(Team(slack_fleet.url, slack_fleet.client)) as found:
        yield found
