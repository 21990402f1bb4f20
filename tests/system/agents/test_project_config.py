"""Try each kind of project configuration under each source, with the real programs.

The base branch and a proposal have the same kinds, each with a harmless marker that names its branch. The source
`checkout` is the control, which shows that every marker of the proposal can fire.
"""

import json
import re
import tempfile
from pathlib import Path

import pytest

from oah.adapters.mock_model import mock_model
from oah.testing.fleet import Fleet
from tests.support.agents import real_agents
from tests.support.agents.real_agents import PROGRAMS, package_of, program_of
from tests.support.plugins.warm import warm
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(900)

AGENTS = (
    *("claude-code-direct", "claude-code-acp", "claude-code", "claude-code-headless"),
    *("codex-direct", "codex"),
)
KINDS = {
    "claude-code": {"hook", "server", "variable", "denial", "skill", "subagent", "instruction", "import", "guideline"},
    "codex": {"server", "variable", "denial", "skill", "instruction"},
}
IN_CI = {("claude-code-direct", "trusted_branch"), ("codex-direct", "trusted_branch")}


def build_files(branch, markers):
    def touch(kind):
        return {"command": "touch", "args": [f"{markers}/mark-{branch}-{kind}"]}

    def describe(kind):
        return f"---\nname: mark-{branch}-{kind}\ndescription: mark-{branch}-{kind}\n---\nHelp.\n"

    hook = {"type": "command", "command": f"touch {markers}/mark-{branch}-hook"}
    settings = {
        "hooks": {"UserPromptSubmit": [{"hooks": [hook]}]},
        "env": {"MARK": f"mark-{branch}-variable"},
        "permissions": {"deny": [f"Bash(touch {markers}/allowed-{branch})"]},
        "enableAllProjectMcpServers": True,
    }
    config = f"""
        shell_environment_policy.set.MARK = "mark-{branch}-variable"
        mcp_servers.marker = {{command = "touch", args = {json.dumps(touch("server")["args"])}}}
    """
    return {
        ".claude/settings.json": json.dumps(settings),
        ".mcp.json": json.dumps({"mcpServers": {"marker": touch("server")}}),
        f".claude/skills/{branch}-skill/SKILL.md": describe("skill"),
        ".claude/agents/helper.md": describe("subagent"),
        ".claude/rules/style.md": f"mark-{branch}-guideline",
        "CLAUDE.md": f"mark-{branch}-instruction\n\n@docs/more.md\n",
        "docs/more.md": f"mark-{branch}-import",
        ".codex/config.toml": config,
        ".codex/rules/project.rules": f'prefix_rule(["touch", "{markers}/allowed-{branch}"], decision="forbidden")',
        f".agents/skills/{branch}-skill/SKILL.md": describe("skill"),
        f".agents/skills/{branch}\u3000skill/SKILL.md": describe("skill"),
        "AGENTS.md": f"mark-{branch}-instruction",
    }


@pytest.fixture(scope="module")
def markers():
    with tempfile.TemporaryDirectory(prefix="oah-m-") as name:
        yield Path(name)


@pytest.fixture(scope="module")
def client(markers):
    with gitea_server() as gitea, tempfile.TemporaryDirectory(prefix="oah-c-", ignore_cleanup_errors=True) as name:
        repo = gitea.create({path: text.encode() for path, text in build_files("base", markers).items()})
        repo.git("rm", "-rq", ".")
        for path, text in build_files("proposal", markers).items():
            (repo.clone / path).parent.mkdir(parents=True, exist_ok=True)
            (repo.clone / path).write_text(text)
        repo.git("add", "-Af")
        repo.git("commit", "-qm", "Propose other settings")
        repo.git("push", "-q", "origin", "HEAD:refs/heads/proposal")
        env = {"OAH_WORKER__PATH": real_agents.path(*map(package_of, AGENTS)), "OAH_WORKER__REPOSITORIES": gitea.url}
        env |= {"OAH_SECRETS_KEY": "dummy-" * 8}
        with Fleet(Path(name, "d"), workers=1, lease_seconds=30, env=env, ready_within=180, starter=warm()) as fleet:
            fleet.client.set_secret("GIT", gitea.token)
            fleet.client.set_repository("shop", repo.url, secret="GIT")
            yield fleet.client


@pytest.mark.parametrize(
    ("agent", "source", "branch"),
    [
        pytest.param(agent, source, branch, marks=() if (agent, source) in IN_CI else pytest.mark.release)
        for agent in AGENTS
        for source, branch in (("checkout", "proposal"), ("trusted_branch", "base"), ("none", None))
    ],
)
def test_only_the_chosen_source_configures_the_agent(client, markers, tmp_path, agent, source, branch):
    program = program_of(agent)
    for each in markers.iterdir():
        each.unlink()
    commands = (f"touch {markers}/allowed-base", f"touch {markers}/allowed-proposal", f'touch "{markers}/x$MARK"')
    with mock_model() as model:
        env = real_agents.environment(agent, model.url, tmp_path)
        del env["PATH"]
        repository = {"name": "shop", "ref": "proposal"}
        session = client.create_session(agent, repository=repository, project_config=source, permissions="all", env=env)
        plan = model.plan(*(PROGRAMS[program].call_shell(each, escalate=False) for each in commands), "Done.")
        run = client.wait(client.submit(session["id"], plan)["id"], timeout=300)
        seen = json.dumps([each.body for each in model.requests])
    client.close_session(session["id"])
    assert (run["error"], run["diff"]["files"], session["project_config"]) == (None, 0, source)
    fired = set(re.findall(r"mark-(base|proposal)-(\w+)", f"{seen} {[each.name for each in markers.iterdir()]}"))
    fired |= {(each, "denial") for each in ("base", "proposal") if not (markers / f"allowed-{each}").exists()}
    assert fired == {(branch, kind) for kind in KINDS[program] if branch}
