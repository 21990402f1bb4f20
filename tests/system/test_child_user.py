"""A lead and its child exchange files while agents have their own user."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.support.agents import continuing_agent
from tests.support.harnesses.delegation import build_tool_command
from tests.support.harnesses.privileges import AGENT_USER, CHART, starter
from tests.support.samples.git_repos import create_repository

pytestmark = pytest.mark.timeout(600)


def delegate_and_apply(script):
    return [
        build_tool_command("delegate", name="kid", task=json.dumps([script])),
        build_tool_command("wait"),
        build_tool_command("apply", name="kid"),
    ]


@pytest.mark.parametrize(
    "prefix", [pytest.param(CHART, id="chart"), pytest.param((), id="root", marks=pytest.mark.release)]
)
def test_child_works_on_the_leads_files_as_the_agent_user(prefix, short_tmp, start_fleet):
    short_tmp.chmod(0o755)
    project = create_repository(short_tmp / "p", {".gitignore": b"deps\n"})
    subprocess.run(["chown", "-R", "10002:10002", project], check=True)
    # That user may be unable to read this checkout and its Python.
    program = shutil.copy(continuing_agent.__file__, short_tmp)
    profile = continuing_agent.PROFILE.replace(continuing_agent.__file__, program)
    profile = profile.replace(sys.executable, "/usr/bin/python3")
    (short_tmp / "d/agents.d").mkdir(parents=True)
    (short_tmp / "d/agents.d/continuing.toml").write_text(
        f"{profile}[options.permissions.ask]\n[options.delegate_to]\n"
    )
    client = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=AGENT_USER, starter=starter(prefix)).client

    lead = client.create_session(continuing_agent.NAME, cwd=str(project), delegate_to=[continuing_agent.NAME])
    commands = [
        "mkdir deps; echo installed > deps/tool",
        *delegate_and_apply("git status && test -w deps/tool && id -u | cat - deps/tool > result"),
        "echo draft > draft",
        *delegate_and_apply("cat draft >> result"),
    ]
    client.execute(json.dumps(commands), session=lead, timeout=400, check=True)
    assert [(run["error"], run["warnings"]) for run in client.runs()] == [(None, [])] * 3
    assert (project / "result").read_text() == "10002\ninstalled\ndraft\n"
    assert {path.lstat().st_uid for path in project.rglob("*")} == {10002}
    [child] = client.children(lead)
    assert (child["changed_files"], child["unapplied"]) == (1, False)
