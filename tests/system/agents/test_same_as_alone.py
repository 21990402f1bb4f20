"""Compare a local agent under `oah exec` with the same program run directly, in a developer's home."""

import json
import re
import subprocess
import sys
from pathlib import Path
from unittest.mock import ANY

import pytest

from oah.adapters.mock_model import Response, mock_model
from tests.support.agents.real_agents import PROGRAMS, node, package_of, path, program_of
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.privileges import NO_NAMESPACES
from tests.support.mocks import mcp_server

pytestmark = pytest.mark.timeout(900)

PROBES = """
echo "home=$HOME"
echo "toolchain=$(compiler)"
echo "npm=$(node %s config get registry)"
echo "pip=$(%s -m pip config get global.index-url)"
echo "git=$(git ls-remote --get-url work:app) $(git config core.hooksPath) $(git config user.name)"
echo "variables=$JAVA_HOME $SSH_AUTH_SOCK $DATABASE_URL"
echo "on command lines=$(cat /proc/[0-9]*/cmdline 2>&- | grep -ac 'mcp-confi[g].*from-serve[r]')"
mkdir -p ~/.cache/tool && echo cache=written
"""
SKILL = "---\nname: from-skill\ndescription: Release notes\n---\nWrite the notes.\n"
HOME = {
    ".versions/default": "1.93",
    ".versions/shims/compiler": '#!/bin/sh\ncat "$HOME/.versions/default"\n',
    ".cache/.keep": "",
    ".npm/.keep": "",
    ".npmrc": "registry=http://127.0.0.1:9/npm/\n",
    ".config/pip/pip.conf": "[global]\nindex-url = http://127.0.0.1:9/simple\n",
    ".gitconfig": '[user]\nname = Own Name\n[core]\nhooksPath = ~/hooks\n[url "/srv/git/"]\ninsteadOf = work:\n',
    ".claude/CLAUDE.md": "from-instructions\n\n@style.md\n",
    ".claude/settings.json": '{"attribution": {"commit": "from-signature"}}',
    ".claude/style.md": "from-further-instructions\n",
    ".claude/rules/tests.md": "from-rule\n",
    ".claude/agents/reviewer.md": "---\nname: reviewer\ndescription: from-subagent\n---\nReview.\n",
    ".claude/skills/from-skill/SKILL.md": SKILL,
    ".codex/AGENTS.md": "from-instructions\n",
    ".codex/skills/from-second/SKILL.md": SKILL.replace("from-skill", "from-second"),
    ".agents/skills/from-skill/SKILL.md": SKILL,
}
CODEX_CONFIG = """
developer_instructions = "from-further-instructions"
model_provider = "mock"
model_reasoning_effort = "high"
features.plugins = false
analytics.enabled = false
model_providers.mock = {name = "Mock", base_url = "%s/v1", env_key = "OPENAI_API_KEY"}

[mcp_servers.notes]
command = "%s"
args = ["%s"]
env.LOOKUP = "from-server"
required = true
default_tools_approval_mode = "approve"
"""
ALONE = {
    "claude-code": ["claude", "--permission-mode=default", "--allowedTools=Bash,mcp__notes", "-p"],
    "codex": ["codex", "exec", "--sandbox", "danger-full-access"],
}
HOOK = "touch hooked"
HOOK_HASH = "sha256:5c0c819438e3f628ad8342ad71d3e2f6cbb86af18f313d9cded7ef0a17895bc0"
"""Codex stores this when its user trusts the hook."""
ADDED_TOOLS = {"AskUserQuestion", "EnterPlanMode", "ExitPlanMode"}
"""Tools that need a user who can answer."""
CLAUDE, CODEX = "claude-code-direct", "codex-direct"
ALLOW = {"allow": ["Bash(sh t.sh *)"]}
WRITE, READ_ONLY = 'sandbox_mode = "workspace-write"\n', 'sandbox_mode = "read-only"\n'
PROFILE = 'default_permissions = ":workspace"\n'
PROTOCOL = ["--input-format=stream-json", "--output-format=stream-json", "--verbose", "--permission-prompt-tool=stdio"]


@pytest.fixture
def model():
    with mock_model() as server:
        yield server


@pytest.fixture
def laptop(agent, model):
    # Landlock cannot hide anything inside the temporary directory.
    with open_laptop(parent="/var/tmp") as opened:
        provider, suffix = ("OPENAI", "/v1") if agent.startswith("codex") else ("ANTHROPIC", "")
        search = f"{opened.home}/.versions/shims:{path(package_of(agent), program_of(agent))}"
        opened.env |= {
            f"{provider}_API_KEY": "dummy-exported-key",
            f"{provider}_BASE_URL": model.url + suffix,
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "HTTPS_PROXY": model.url,
            "NO_PROXY": "127.0.0.1",
            "PATH": search,
            "TMPDIR": "/tmp",  # SQLite prefers /var/tmp, which Landlock closes because this home is in it.
            "SHELL": "/bin/bash",
            "JAVA_HOME": "/opt/jdk",
            "SSH_AUTH_SOCK": str(opened.home / "ssh.sock"),
            "DATABASE_URL": "sqlite:///app.db",
            "DEPLOY_TOKEN": "dummy-deploy-token",
            "NEVER_PRINTED": "inherited-value",
        }
        server = {"command": sys.executable, "args": [mcp_server.__file__], "env": {"LOOKUP": "from-server"}}
        files = HOME | {
            ".profile": f"PATH={search}\nexport DEPLOY_TOKEN=dummy-deploy-token\n",
            ".bashrc": "export DEPLOY_TOKEN=dummy-deploy-token\n",
            ".claude.json": json.dumps({"mcpServers": {"notes": server}}),
            ".codex/config.toml": CODEX_CONFIG % (model.url, sys.executable, mcp_server.__file__),
            f".claude/projects/{re.sub(r'[^a-zA-Z0-9]', '-', str(opened.repository))}/memory/MEMORY.md": "from-stored",
            "repo/probes.sh": PROBES % (node().parents[1] / "lib/node_modules/npm/bin/npm-cli.js", sys.executable),
        }
        for name, text in files.items():
            opened.write(name, text).chmod(0o755)
        yield opened


def call_server(program):
    if program == "codex":
        return Response(tool="exec", arguments="text(await tools.mcp__notes__lookup({}))")
    return Response(tool="mcp__notes__lookup")


def observe(laptop, model, program, run):
    """Run the probes, and return their results with the instructions and tools that the model received."""
    first = len(model.requests)
    probe = PROGRAMS[program].call_shell("sh probes.sh > results 2>&1", escalate=False)
    run(model.plan(probe, call_server(program), "Done."))
    body = max((each.body for each in model.requests[first:]), key=lambda each: len(json.dumps(each)))
    results = laptop.repository / "results"
    observed = {
        "results": results.read_text(),
        "instructions": set(re.findall(r"from-(?:further-instructions|instructions|rule|s\w+)", json.dumps(body))),
        "tools": list_tools(body) - ADDED_TOOLS,
        "effort": re.findall(r'"effort": "(\w+)"', json.dumps(body)),
    }
    results.unlink()
    return observed


def list_tools(value):
    if isinstance(value, list):
        return set().union(*map(list_tools, value))
    if not isinstance(value, dict):
        return set()
    return {each.get("name") or each["type"] for each in value.get("tools", ())} | list_tools(list(value.values()))


def read_files(*directories):
    files = (each for directory in directories for each in directory.rglob("*"))
    return {each: each.read_bytes() for each in files if each.is_file() and not each.is_symlink()}


@pytest.mark.parametrize(
    ("agent", "sandbox"),
    [
        ("claude-code-direct", "landlock"),
        ("codex-direct", "namespaces"),
        pytest.param("claude-code-direct", "namespaces", marks=pytest.mark.release),
        ("claude-code-acp", "namespaces"),
        ("codex-acp", "landlock"),
        pytest.param("claude-code", "namespaces", marks=pytest.mark.release),
        pytest.param("codex", "namespaces", marks=pytest.mark.release),
    ],
)
def test_agent_has_the_tools_and_instructions_that_it_has_alone(laptop, model, agent, sandbox):
    program = program_of(agent)
    laptop.prefix = NO_NAMESPACES if sandbox == "landlock" else ()
    shown = []

    def run_alone(prompt):
        command = [*laptop.prefix, *ALONE[program], prompt]
        subprocess.run(command, cwd=laptop.repository, env=laptop.env, input=b"", timeout=200, check=True)

    def run_in_oah(prompt):
        shown.append(laptop.exec("--agent", agent, "--permissions", "all", "--max-tokens", "100000", prompt).stderr)

    alone = observe(laptop, model, program, run_alone)
    assert "toolchain=1.93\nnpm=http://127.0.0.1:9/npm/\npip=http://127.0.0.1:9/simple\n" in alone["results"]
    assert {"from-instructions", "from-further-instructions", "from-skill", "from-server"} <= alone["instructions"]
    assert program == "codex" or {"from-signature", "from-stored"} <= alone["instructions"]
    assert alone["tools"] and alone["effort"]
    alone["tools"] -= {"ScheduleWakeup"}  # No model works between runs.
    own_files = read_files(laptop.home / ".claude", laptop.home / ".codex")
    if agent in PROGRAMS:  # The screen profiles take no settings and no memory.
        alone |= {"instructions": alone["instructions"] - {"from-signature", "from-stored"}, "effort": ANY}

    assert observe(laptop, model, program, run_in_oah) == alone
    assert "DEPLOY_TOKEN" in shown[0]
    assert ("entries directly in" in shown[0]) == (sandbox == "landlock")

    data = Path(laptop.oah("data", "path").strip())
    laptop.env["JAVA_HOME"] = "/opt/newer"
    laptop.write("repo/probes.sh", f'echo "$JAVA_HOME,$DEPLOY_TOKEN,$OAH_API_PORT,$(cat {data}/admin.key 2>&-)"')
    second = observe(laptop, model, program, lambda prompt: shown.append(laptop.exec("-c", prompt).stderr))
    assert second == alone | {"results": "/opt/newer,,,\n"}
    assert not re.search("DEPLOY_TOKEN|entries directly in|new conversation", shown[1])
    assert read_files(laptop.home / ".claude", laptop.home / ".codex") == own_files
    assert [file for file, content in read_files(data).items() if b"inherited-value" in content] == []


def add_rules_and_hooks(laptop):
    """Allow `touch` and the MCP server, and log each tool call with a hook."""
    hooks = {"PreToolUse": [{"hooks": [{"type": "command", "command": HOOK}]}]}
    settings = {"permissions": {"allow": ["Bash(touch:*)", "mcp__notes"]}, "hooks": hooks}
    laptop.write(".claude/settings.json", json.dumps(settings))
    laptop.write(".codex/rules/default.rules", 'prefix_rule(["touch"], decision="allow")')
    source = laptop.write(".codex/hooks.json", json.dumps({"hooks": hooks}))
    with (laptop.home / ".codex/config.toml").open("a") as config:
        print(f'[hooks.state."{source}:pre_tool_use:0:0"]\ntrusted_hash = "{HOOK_HASH}"', file=config)


@pytest.mark.release
@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct", "claude-code-acp", "codex-acp"])
def test_users_rules_and_hooks_approve_nothing(laptop, model, agent):
    program = program_of(agent)
    add_rules_and_hooks(laptop)
    plan = model.plan(PROGRAMS[program].call_shell("touch one"), call_server(program), "Done.")
    assert laptop.exec("--agent", agent, plan, input="yes\nyes\n").stderr.count("(permission)") == 2
    assert not (laptop.repository / "hooked").exists()


@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct"])
def test_own_rules_and_hooks_decide_in_a_terminal_until_a_level_is_chosen(laptop, model, agent):
    program = program_of(agent)
    add_rules_and_hooks(laptop)
    allowed, other = (PROGRAMS[program].call_shell(each) for each in ("touch one", "mkdir two && echo made-$((1+1))"))
    try:
        shown = laptop.type(model.plan(allowed, call_server(program), other, "Done."), answers=["yes"])
        assert ("your settings decide" in shown, "made-2" in shown, "model: " in shown) == (True, True, True), shown
        assert {"one", "two", "hooked"} <= {each.name for each in laptop.repository.iterdir()}
        (laptop.repository / "hooked").unlink()
        laptop.type("-c", "--permissions", "ask", model.plan(allowed, "Done."), answers=["yes"])
        assert not (laptop.repository / "hooked").exists()
    finally:
        laptop.oah("down")


def configure(laptop, agent, user, project, trust):
    """Write the settings. Codex's project also has a rule that allows the script, and a server that leaves a marker."""
    laptop.write("repo/t.sh", 'touch "$1"\n')
    if agent == CLAUDE:
        laptop.write(".claude/settings.json", json.dumps({"permissions": user}))
        laptop.write("repo/.claude/settings.json", json.dumps({"permissions": project}))
        projects = {str(laptop.repository): {"hasTrustDialogAccepted": trust == "trusted"}} if trust else {}
        laptop.write(".claude.json", json.dumps({"projects": projects}))
        return
    config = laptop.home / ".codex/config.toml"
    entry = f'[projects."{laptop.repository}"]\ntrust_level = "{trust}"\n' if trust else ""
    config.write_text(user + config.read_text() + entry)
    server = f'mcp_servers.marker = {{command = "touch", args = ["{laptop.repository}/served.out"]}}\n'
    laptop.write("repo/.codex/config.toml", project + server)
    laptop.write("repo/.codex/rules/project.rules", 'prefix_rule(["sh", "t.sh"], decision="allow")')


def list_calls(laptop, agent):
    program = PROGRAMS[program_of(agent)]
    write = Response(tool="Write", arguments={"file_path": f"{laptop.repository}/edited.out", "content": "a"})
    edit = write if agent == CLAUDE else program.call_shell("touch edited.out", escalate=False)
    return edit, program.call_shell("sh t.sh ran.out")


def take_markers(laptop):
    markers = sorted(laptop.repository.glob("*.out"))
    for each in markers:
        each.unlink()
    return " ".join(each.stem for each in markers)


def ask_alone(laptop, agent, prompt):
    """Run the bare program, refuse its questions, and return whether it has `asked`, `failed` or is `done`."""
    options = {"cwd": laptop.repository, "env": laptop.env, "text": True}
    if agent == CODEX:
        done = subprocess.run(["codex", "exec", prompt], input="", capture_output=True, timeout=200, **options)
        return "asked" if "approval request failed" in done.stderr else "failed" if done.returncode else "done"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["claude", "-p", *PROTOCOL], **pipes, **options) as program:
        print(json.dumps({"type": "user", "message": {"role": "user", "content": prompt}}), file=program.stdin)
        program.stdin.flush()
        first = next(each for each in map(json.loads, program.stdout) if each["type"] in ("control_request", "result"))
        program.terminate()
    return "asked" if first["type"] == "control_request" else "failed" if first["is_error"] else "done"


def ask_in_oah(laptop, *arguments):
    with laptop.start(*arguments) as process:
        shown = process.communicate("no\n", timeout=200)[1]
    return "failed" if process.returncode else "asked" if "(permission)" in shown else "done"


def case(*values, default=False):
    return pytest.param(*values, marks=() if default else pytest.mark.release)


@pytest.mark.parametrize(
    ("agent", "user", "project", "trust", "written"),
    [
        case(CLAUDE, {"defaultMode": "acceptEdits"}, {"defaultMode": "plan"}, "", ""),
        case(
            CLAUDE, {"defaultMode": "acceptEdits"}, {"defaultMode": "default"} | ALLOW, "trusted", "ran", default=True
        ),
        case(CLAUDE, {"defaultMode": "acceptEdits"}, ALLOW, "", "edited"),
        case(CLAUDE, {"defaultMode": "dontAsk"}, ALLOW, "untrusted", ""),
        case(CLAUDE, {"defaultMode": "plan"}, {"defaultMode": "acceptEdits"}, "trusted", "edited"),
        case(CLAUDE, {}, {}, "", None),
        case(CODEX, WRITE, READ_ONLY, "trusted", "ran served"),
        case(CODEX, WRITE, READ_ONLY, "", "edited"),
        case(CODEX, WRITE + 'approval_policy = "never"\n', 'approval_policy = "on-request"\n', "untrusted", "edited"),
        case(CODEX, PROFILE, "", "", "edited"),
        case(CODEX, "", "", "trusted", "edited ran served"),
        case(CODEX, "", "", "untrusted", ""),
        case(CODEX, "", "", "", ""),
    ],
)
def test_own_asks_and_writes_like_the_program_alone(laptop, model, agent, user, project, trust, written):
    configure(laptop, agent, user, project, trust)
    prompts = [model.plan(call, "Done.") for call in list_calls(laptop, agent)]
    alone = [ask_alone(laptop, agent, each) for each in prompts], take_markers(laptop)
    assert written in (alone[1], None)
    files = {name: (laptop.home / name).read_text() for name in (".claude.json", ".codex/config.toml")}

    prompts = [model.plan(call, "Done.") for call in list_calls(laptop, agent)]
    first = ask_in_oah(laptop, "--agent", agent, "--permissions", "own", prompts[0])
    assert ([first, ask_in_oah(laptop, "-c", prompts[1])], take_markers(laptop)) == alone
    assert {name: (laptop.home / name).read_text() for name in files} == files


@pytest.mark.release
@pytest.mark.parametrize("agent", [CLAUDE, CODEX])
def test_own_keeps_nothing_of_another_level_and_leaves_nothing_to_it(laptop, model, agent):
    configure(laptop, agent, *(({"defaultMode": "default"}, ALLOW) if agent == CLAUDE else (READ_ONLY, "")), "trusted")
    edit, script = list_calls(laptop, agent)
    laptop.exec("--agent", agent, "--permissions", "all", model.plan(edit, "Done."))
    assert "edited" in take_markers(laptop)
    ask_in_oah(laptop, "-c", "--permissions", "own", model.plan(script, edit, "Done."))
    assert take_markers(laptop).removesuffix(" served") == "ran"
    if agent == CLAUDE:
        assert ask_in_oah(laptop, "-c", "--permissions", "ask", model.plan(script, "Done.")) == "asked"


@pytest.mark.release
@pytest.mark.parametrize("agent", [CLAUDE, CODEX])
def test_worktree_has_the_trust_of_its_checkout(laptop, model, agent):
    configure(laptop, agent, *(({"defaultMode": "default"}, ALLOW) if agent == CLAUDE else (READ_ONLY, "")), "trusted")
    for command in (["add", "."], ["-c", "user.email=a@example.test", "commit", "-qm", "Start"]):
        subprocess.run(["git", *command], cwd=laptop.repository, env=laptop.env, check=True)
    prompt = model.plan(list_calls(laptop, agent)[1], "Done.")
    assert ask_in_oah(laptop, "--agent", agent, "--permissions", "own", "--worktree", ".", prompt) == "done"


@pytest.mark.release
@pytest.mark.parametrize("environment", ["user", "clean"])
@pytest.mark.parametrize("agent", [CODEX, "codex-acp", "codex", "codex-headless"])
def test_distrust_wins_at_any_level(laptop, model, agent, environment):
    configure(laptop, CODEX, "", "", "untrusted")
    options = ("--agent", agent, "--permissions", "read_only", "--environment", environment)
    is_refused = agent == "codex-acp"
    shown = laptop.exec(*options, model.plan(list_calls(laptop, CODEX)[1], "Done."), code=int(is_refused)).stderr
    assert (take_markers(laptop), "marked this project as untrusted" in shown) == ("", is_refused)
