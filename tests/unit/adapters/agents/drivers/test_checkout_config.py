"""A program that ignores its checkout's configuration loads none of the checkout's skills."""

import os
from contextlib import closing

import pytest

from oah.adapters.agents.drivers.checkout_config import ignore_checkout
from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.launch import Launch
from oah.core.model.sessions.project_config import ConfigSource
from oah.errors import AgentError
from tests.support.agents.agent_specs import build_spec, open_files


@pytest.fixture
def plan(tmp_path):
    (tmp_path / ".agents/skills/ship").mkdir(parents=True)
    (tmp_path / ".agents/skills/ship/SKILL.md").touch()

    def plan():
        launch = Launch()
        with closing(open_files(build_spec(tmp_path, config_source=ConfigSource.NONE))) as files:
            ignore_checkout(launch, load_profiles()["codex"], files)
        return launch

    return plan


@pytest.mark.parametrize("name", ["a", "tab\there", "no\xa0break", "zero\u200bwidth"])
def test_skill_is_turned_off(tmp_path, plan, name):
    (tmp_path / ".agents/skills" / name).mkdir()
    (tmp_path / ".agents/skills/ship").rename(tmp_path / ".agents/skills" / name / "ship")
    assert "ship/SKILL.md" in str(plan())


@pytest.mark.release
@pytest.mark.expensive
def test_checkout_whose_skills_cannot_all_be_found_is_refused(tmp_path, plan):
    (tmp_path / ".codex/skills").mkdir(parents=True)
    for number in range(10_000):
        (tmp_path / f".codex/skills/{number}").mkdir()
    with pytest.raises(AgentError, match="too many directories") as caught:
        plan()
    assert caught.value.code == "option_unsupported"


def test_skill_whose_path_is_not_utf8_is_refused(tmp_path, plan):
    (tmp_path / ".agents/skills/ship").rename(tmp_path / ".agents/skills" / os.fsdecode(b"latin\xe9"))
    with pytest.raises(AgentError, match="not valid UTF-8") as caught:
        plan()
    assert (caught.value.code, caught.value.message.isprintable()) == ("option_unsupported", True)
