"""Five parallel tasks on a laptop go from their start to the checkout without a long ID being typed."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pexpect
import pytest

from tests.support import eventually
from tests.support.agents import acp_agent
from tests.support.harnesses.laptop import find_servers
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.samples.git_repos import git

pytestmark = [pytest.mark.expensive, pytest.mark.timeout(600)]

LONG_ID = re.compile(r"(?<!oah/)(ses|run)_\w{26}")
"""A worktree's branch still has one."""


@pytest.fixture
def laptop():
    with open_laptop() as opened:
        argv = json.dumps([sys.executable, "-I", "-S", acp_agent.__file__])
        opened.write(f"{opened.oah('data', 'path').strip()}/agents.d/coder.toml", f'kind = "acp"\nargv = {argv}\n')
        opened.write("repo/.gitignore", "*.log\n")
        git(opened.repository, "add", "-A")
        git(opened.repository, "commit", "-qm", "Start")
        opened.env |= {"OAH_WORKER__PRESSURE__LOAD": "0", "NO_COLOR": "1"}
        try:
            yield opened
        finally:
            opened.oah("down")


def type_command(laptop, *words, answers=()):
    """Run a command in a terminal. Each answer is a prompt and a reply, or a function of the text shown so far."""
    command, shown = str(Path(sys.executable).with_name("oah")), ""
    options = {"cwd": laptop.repository, "env": laptop.env, "encoding": "utf-8", "timeout": 200}
    with pexpect.spawn(command, list(words), dimensions=(40, 100), **options) as terminal:
        for prompt, reply in answers:
            terminal.expect_exact(prompt)
            shown += terminal.before + prompt
            terminal.sendline(reply(shown) if callable(reply) else reply)
        shown += terminal.read()
        assert terminal.wait() == 0, shown
    print(f"$ oah {' '.join(words)}\n{shown}")
    return shown


def choose(title):
    return ("]: ", lambda shown: re.search(rf"(\d) +\w{{8}} +{title} ", shown)[1])


def list_states(laptop):
    rows = re.findall(r"^\w{8} +(Task \d) +(\w+(?: answer)?)", type_command(laptop, "session", "list"), re.MULTILINE)
    return [state for _, state in sorted(rows)]


@pytest.mark.release
def test_five_tasks_are_answered_reviewed_applied_and_discarded_without_an_id(laptop):
    for number in range(5):
        script = [["ask", f"make step{number}"]] * (number < 2) + [
            ["shell", f"echo {number} > file{number}"],
            ["say", "Done."],
        ]
        options = ("--agent", "coder", "--worktree", ".", "--detach", "--title", f"Task {number}")
        assert "--follow --session ses_" not in type_command(laptop, "exec", *options, json.dumps(script))
    eventually(lambda: list_states(laptop) == ["needs answer"] * 2 + ["ready"] * 3, within=200, every=0.5)
    shown = type_command(laptop, "session", "list")
    assert all(each in shown for each in ("make step0", "1 file +1 -0", "5 need you"))
    assert laptop.oah("session", "list").split()[:8] == [
        "SESSION",
        "AGENT",
        "POOL",
        "STATE",
        "QUEUED",
        "HELD",
        "AGE",
        "TITLE",
    ]
    assert (len(LONG_ID.findall(laptop.oah("run", "list"))), "task" in laptop.oah("session", "list", "--json")) == (
        10,
        False,
    )

    shown += type_command(laptop, "run", "list")
    shown += type_command(laptop, "run", "input", answers=[("]: ", "9"), ("]: ", "2"), ("answer: ", "yes")])
    first = re.search(r"(\w{8}) +Task 0", shown)[1]
    shown += type_command(laptop, "run", "input", first, "yes")
    eventually(lambda: list_states(laptop) == ["ready"] * 5, within=200, every=0.5)
    assert "+3" in type_command(laptop, "session", "diff", answers=[choose("Task 3")])
    command = [Path(sys.executable).with_name("oah"), "session", "apply"]
    refused = subprocess.run(command, cwd=laptop.repository, env=laptop.env, input="1", capture_output=True, text=True)
    assert (refused.returncode, len(LONG_ID.findall(refused.stderr))) == (2, 5)

    shown += type_command(laptop, "session", "apply", answers=[choose("Task 0")])
    assert "Task 0" not in type_command(laptop, "session", "apply", answers=[choose("Task 1")])
    others = [re.search(rf"(\w{{8}}) +Task {number}", shown)[1] for number in (2, 3, 4)]
    shown += type_command(laptop, "session", "apply", *others)
    shown += type_command(laptop, "session", "discard", *others)
    shown += type_command(laptop, "session", "discard", answers=[choose("Task 0")])
    shown += type_command(laptop, "session", "discard")
    assert [(laptop.repository / f"file{number}").read_text() for number in range(5)] == [f"{n}\n" for n in range(5)]
    assert (list_states(laptop), LONG_ID.search(shown)) == (["applied"] * 5, None)


@pytest.mark.system
def test_tasks_that_a_crash_interrupted_need_the_user(laptop):
    ask = json.dumps([["ask", "make deploy"]])
    work = json.dumps([["shell", "[ -e begun ] || { touch begun; sleep 600; }"], ["say", "Done."]])
    for number, script in enumerate((ask, ask, work)):
        laptop.type("--agent", "coder", "--detach", "--title", f"Task {number}", script)
    # A program with a terminal continues a person's conversation, so its run gets no `requeue_all`.
    laptop.type("--agent", "coder", "--title", "Task 3", "hello")
    type_command(laptop, "exec", "-c", "--detach", ask)
    eventually((laptop.repository / "begun").exists, within=200)
    before = ["needs answer", "needs answer", "working", "needs answer"]
    eventually(lambda: list_states(laptop) == before, within=200, every=0.5)
    [server] = find_servers(laptop)
    server.kill()

    after = ["needs answer", "needs answer", "stopped", "failed"]
    eventually(lambda: list_states(laptop) == after, within=200, every=0.5)
    assert "make deploy" in type_command(laptop, "run", "input", answers=[choose("Task 0"), ("answer: ", "yes")])
    shown = type_command(laptop, "session", "list")
    assert "3 need you" in shown
    type_command(laptop, "run", "input", re.search(r"(\w{8}) +Task 1", shown)[1], "yes")
    assert "Done." in type_command(laptop, *re.search(r"`oah (exec --follow .*?)`", shown)[1].split())
    eventually(lambda: list_states(laptop) == ["done"] * 3 + ["failed"], within=200, every=0.5)
