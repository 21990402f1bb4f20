"""A workspace's patterns hold for every action, permission level and built-in coding profile."""

import json
import re
import subprocess
from dataclasses import replace
from fnmatch import fnmatch
from typing import get_args

import pytest

from oah.adapters.agents import tool_guard
from oah.adapters.agents.drivers.base import DriverContext
from oah.adapters.agents.drivers.coding_agent import CodingAgent
from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.config.profile import Kind
from oah.core.model.runs.question import Choice
from oah.core.options import Permissions
from oah.core.policy.runs.auto_answer import Action, describe_tool_call
from oah.errors import InvalidRequest
from tests.support import eventually
from tests.support.agents.scripted_agent import ASK, reply

pytestmark = pytest.mark.expensive

PROFILES = {name: profile for name, profile in load_profiles().items() if profile.has_model}
RULES = [{"action": action.value, "name": f"{action}-rule", "matches": f"^make {action}$"} for action in Action]
ACT_UNASKED = ("pi", "pi-*", "aider*", "opencode*", "qwen", "qwen-headless")
"""The programs without a hook that change files or run commands without a question."""
CHOICES = (Choice("yes", "Yes"), Choice("always", "Yes, and do not ask again"), Choice("no", "No"))


def acts_unasked(agent):
    return any(fnmatch(agent, pattern) for pattern in ACT_UNASKED)


def call_hook(turn, agent, command):
    """Return the question about a call, if the real hook holds it, and the answer that it gets without a person."""
    env = {"OAH_SCRATCH": str(agent.scratch), "PATH": "/usr/bin:/bin"}
    call = json.dumps({"tool_use_id": command, "tool_name": "Bash", "tool_input": {"command": command}})
    question = answer = None
    with subprocess.Popen(["sh", agent.scratch / "guard"], stdin=subprocess.PIPE, env=env, text=True) as hook:
        hook.stdin.write(call)
        hook.stdin.close()
        if (held := eventually(lambda: hook.poll() is not None or agent.tool_hook.take_pending())) is not True:
            question = held.prompt.question
            answer = turn.control.answer(question)
            agent.tool_hook.answer(held, answer or "no")
    if question and answer is None:
        assert hook.returncode == 2
        return question, None
    return question, "no" if hook.returncode else "yes"


def make_call(turn, agent, command):
    """Act as a program that would approve the call itself. It runs the hook only if its launch installs one."""
    launch = json.dumps([agent.launch.argv, agent.launch.config])
    if "/guard" in launch:
        timeout = re.search(r"/guard\W+timeout\W+(\d+)", launch)
        assert int(timeout[1]) > tool_guard.HOLD_SECONDS
        return call_hook(turn, agent, command)
    if acts_unasked(turn.spec.profile):
        return None, "yes"
    question = replace(describe_tool_call(command), choices=CHOICES)
    return question, turn.control.answer(question)


def observe(site):
    """Make one call for each action in a single run, and return their outcomes."""
    outcomes = {}

    def work(turn):
        profile = PROFILES[turn.spec.profile]
        agent = CodingAgent(turn.spec, profile, DriverContext(None, None, None, site.root / "scratch"))
        agent.scratch.mkdir(parents=True)
        agent.write_launch_files()
        result = reply()
        for action in Action:
            question, answer = make_call(turn, agent, f"make {action}")
            if answer is None and profile.kind is not Kind.HEADLESS:
                result = replace(ASK, question=question)
            else:
                outcomes[action] = "ran" if answer == "yes" else "refused"
        return result

    site.agent.default = work
    run_id = site.submit()
    site.await_status(run_id, "completed", "failed", "waiting_tool")
    run = site.client.run(run_id)
    if error := run["error"]:
        return dict.fromkeys(Action, (error["code"], "ask rule 'ask-rule'" in error["message"]))
    if question := run["question"]:
        action = Action(question["text"].split()[-1])
        outcomes[action] = f"asked by {question['rule']}: {' '.join(each['words'] for each in question['choices'])}"
        site.client.cancel(run_id)
    return outcomes


def expect(agent, level, action):
    if acts_unasked(agent):
        return "option_unsupported", True
    if action is Action.ALLOW:  # The hook leaves the call to the program and its level.
        return "ran"
    if action is Action.DENY or level == "read_only" or PROFILES[agent].kind is Kind.HEADLESS:
        return "refused"
    return "asked by ask-rule: Yes No"


def test_every_action_holds_at_every_level_of_every_coding_profile(site):
    site.client.update_workspace("default", answers=RULES)
    site.start_worker(settings={"worker": {"profiles": tuple(PROFILES)}})
    observed = {}
    for agent, profile in PROFILES.items():
        for level in (None, *get_args(Permissions)):
            if level is None or f"permissions={level}" in profile.supported_options:
                site.open_session(agent, permissions=level)
                outcomes = observe(site)
                observed |= {(agent, level, action): outcomes.get(action) for action in Action}
            else:
                with pytest.raises(InvalidRequest, match="does not support"):
                    site.open_session(agent, permissions=level)
    assert observed == {cell: expect(*cell) for cell in observed}


@pytest.mark.parametrize("rule", [{"action": "allow", "matches": "ls"}, {"action": "deny", "kinds": ["permission"]}])
def test_program_that_acts_unasked_needs_no_level_without_an_ask_or_deny_pattern(site, rule):
    site.client.update_workspace("default", answers=[rule])
    site.start_worker(settings={"worker": {"profiles": ("pi",)}})
    site.open_session("pi")
    assert site.run()["status"] == "completed"
