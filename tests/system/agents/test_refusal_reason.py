"""A script that answers `no, REASON` gets the last reply and status 0, whether the run continues or is replaced."""

import json
from dataclasses import replace

import pytest

from oah.adapters.mock_model import mock_model
from tests.support.agents.real_agents import PROGRAMS, package_of, path, program_of
from tests.support.harnesses.laptop import laptop as open_laptop

pytestmark = pytest.mark.timeout(900)


@pytest.mark.parametrize(
    ("agent", "statuses"), [("claude-code-direct", ["completed"]), ("claude-code-acp", ["completed", "cancelled"])]
)
def test_script_gets_the_reply_after_its_refusal(agent, statuses):
    with open_laptop() as laptop, mock_model() as model:
        laptop.env |= {"ANTHROPIC_API_KEY": "dummy", "ANTHROPIC_BASE_URL": model.url, "PATH": path(package_of(agent))}
        laptop.options = ["--agent", agent, "--env", f"HTTPS_PROXY={model.url}", "--stdin", "answers"]
        call = replace(PROGRAMS[program_of(agent)].call_shell("touch here"), text="I will create a file.")
        done = laptop.exec(model.plan(call, "Used logging."), input="no, use logging [[say:Used logging.]]\n")
        assert (done.stdout, (laptop.repository / "here").exists()) == ("Used logging.\n", False)
        assert any("use logging" in json.dumps(each.body) for each in model.requests)
        assert [each["status"] for each in json.loads(laptop.oah("run", "list", "--json"))["items"]] == statuses
