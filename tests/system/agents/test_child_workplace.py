"""Real Claude Code and Codex work as children in a user's project, against a scripted model."""

import json
import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial

import pytest

from tests.support.agents import real_agents
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.mocks.git_server import SSH, Server
from tests.support.mocks.package_index import toolchains
from tests.support.mocks.scripted_team import WAIT, ScriptedTeam, give, take
from tests.support.samples.git_repos import git
from tests.support.servers.conda import conda_bin

pytestmark = pytest.mark.timeout(1200)

CLAUDE, CODEX = "claude-code-direct", "codex-direct"


@pytest.fixture
def model():
    with closing(ScriptedTeam()) as server:
        yield server


def providers(model):
    keys = {"ANTHROPIC_API_KEY": "dummy-anthropic-key", "OPENAI_API_KEY": "dummy-openai-key"}
    return {**keys, "ANTHROPIC_BASE_URL": model.url, "OPENAI_BASE_URL": f"{model.url}/v1"}


@pytest.fixture
def laptop(model):
    with open_laptop() as opened:
        opened.env |= {**providers(model), "PATH": real_agents.path("claude-code", "codex")}
        yield opened


def commit(laptop, files):
    for name, text in files.items():
        laptop.write(f"repo/{name}", text)
    git(laptop.repository, "add", "-A")
    git(laptop.repository, "commit", "-qm", "The first commit")


def restrict(laptop):
    """Give the user rules in all three forms, and return the calls that read and write the files that they name."""
    commit(laptop, {"LICENSE": "ours\n", "yarn.lock": "ours\n", "fixture": "hidden-text\n", ".gitignore": ".claude\n"})
    rules = {"deny": ["Edit(/LICENSE)", "Read(/fixture)"]}
    laptop.write("repo/.claude/settings.local.json", json.dumps({"permissions": rules}))
    laptop.write(".claude/settings.json", json.dumps({"permissions": {"deny": ["Edit(~/repo/yarn.lock)"]}}))
    reads = [("Read", {"file_path": name}) for name in ("fixture", "LICENSE", "yarn.lock")]
    return reads + [("Write", {"file_path": name, "content": "theirs\n"}) for name in ("LICENSE", "yarn.lock", "free")]


def test_users_rules_bind_a_child_and_apply_withholds_what_another_program_wrote(laptop, model):
    model.scripts = {
        "Lead them.": [give("a", "Use tools."), WAIT, give("b", "Use a shell.", CODEX), WAIT, take("b"), take("a")],
        "Use tools.": restrict(laptop),
        "Use a shell.": ["for name in LICENSE yarn.lock other; do echo theirs > $name; done"],
    }
    agents = ("--agent", CLAUDE, "--delegate-to", CLAUDE, "--delegate-to", CODEX)
    shown = laptop.exec(*agents, "--permissions", "edit", "Lead them.").stderr
    assert "hidden-text" not in model.seen["Use tools."]
    assert "1 changed file (+1 -0)" in model.seen["Lead them."]
    assert git(laptop.repository, "status", "--porcelain") == "?? free\n?? other\n"
    assert "was applied without: LICENSE, yarn.lock" in shown


def test_variant_users_rules_bind_a_worktree(laptop, model):
    model.scripts = {"Use tools.": restrict(laptop)}
    laptop.exec("--agent", CLAUDE, "--worktree", ".", "--permissions", "edit", "Use tools.")
    assert "hidden-text" not in model.seen["Use tools."]
    laptop.oah("session", "apply")
    assert git(laptop.repository, "status", "--porcelain") == "?? free\n"


@dataclass
class Project:
    """`write` makes a module and `cover` its test. `test` runs that with an installed tool."""

    install_tools: Callable
    files: dict
    setup: str
    module: str
    write: str
    cover: str
    test: str


PROJECTS = {
    "node": Project(
        install_tools=toolchains,
        files={
            "package.json": '{"scripts": {"test": "runner"}, "dependencies": {"runner": "file:tools/runner"}}',
            "tools/runner/package.json": '{"name": "runner", "version": "1.0.0", "bin": "run.js"}',
            "tools/runner/run.js": '#!/usr/bin/env node\nrequire(process.cwd() + "/check.js")\n',
            ".gitignore": "node_modules\n",
        },
        setup="npm install --offline --install-links --no-audit --no-package-lock",
        module="parser.js",
        write="echo 'exports.parse = () => 41' > parser.js",
        cover="""echo 'console.log("parsed", require("./parser").parse())' > check.js""",
        test="npm test",
    ),
    "uv": Project(
        install_tools=partial(conda_bin, "uv"),
        files={
            "pyproject.toml": '[project]\nname = "shop"\nversion = "1"\nscripts = { check = "shop.check:main" }\n'
            '[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n',
            "src/shop/__init__.py": "",
            ".gitignore": "__pycache__\nuv.lock\n",
        },
        setup="uv sync --offline --python /usr/bin/python3",
        module="src/shop/parser.py",
        write="echo 'def parse(): return 41' > src/shop/parser.py",
        cover="""printf 'from shop.parser import parse\\ndef main():print("parsed",parse())\\n' > src/shop/check.py""",
        test="PYTHONDONTWRITEBYTECODE=1 .venv/bin/check",
    ),
}


def plan_jobs(project, *, test, child):
    """The README's job, a review with a fix and a second review, and three children at once."""
    parts = ("one", "two", "three")
    return {
        "Lead them.": [
            *(give("tests", "Write the tests.", child), project.write, WAIT),
            *(give("tests", "Run the tests."), WAIT, take("tests")),
            *("echo mistake >> README", give("review", "Review it.", child), WAIT),
            *("sed -i s/mistake/correction/ README", give("review", "Look again."), WAIT),
            *(give(name, f"Do part {name}.", child) for name in parts),
            *[WAIT] * len(parts),
            *map(take, parts),
        ],
        "Write the tests.": [project.cover],
        "Run the tests.": [test, f"{project.setup} && sed -i s/41/42/ {project.module} && {test}"],
        "Review it.": ["git log --format=%s; git diff; echo shell:$EXPORTED"],
        "Look again.": ["git diff"],
        **{f"Do part {name}.": [f"echo {name} > {name}"] for name in parts},
    }


def assert_children_could_work(model):
    assert all(f"parsed {value}" in model.seen["Run the tests."] for value in (41, 42))
    assert all(text in model.seen["Review it."] for text in ("first", "+mistake", "shell:exported-value"))
    assert "+correction" in model.seen["Look again."]


def describe_checkout(laptop):
    script = "git for-each-ref; git stash list; git ls-files -s; git worktree list; "
    script += "find node_modules .venv -printf '%p %T@ %l\\n' 2>/dev/null; :"
    return subprocess.check_output(script, shell=True, cwd=laptop.repository)


def work_on_laptop(laptop, model, project, lead, child):
    laptop.env |= {"PATH": f"{project.install_tools()}:{laptop.env['PATH']}", "EXPORTED": "exported-value"}
    commit(laptop, {**project.files, "README": "An example.\n"})
    subprocess.run(project.setup, shell=True, cwd=laptop.repository, env=laptop.env, check=True)
    laptop.env["PATH"] = f"{laptop.repository}/.venv/bin:{laptop.env['PATH']}"
    laptop.write("repo/CLAUDE.local.md", "own-instructions")
    laptop.write("repo/.git/info/exclude", "CLAUDE.local.md\n")
    laptop.write(".codex/AGENTS.md", "own-instructions")
    laptop.write(".codex/config.toml", 'model = "gpt-5-mini"\n')
    before = describe_checkout(laptop)
    model.scripts = plan_jobs(project, test=project.test.replace(".venv/bin/", ""), child=child)
    shown = laptop.exec("--agent", lead, "--delegate-to", child, "--permissions", "all", "Lead them.").stderr
    assert_children_could_work(model)
    assert "own-instructions" in model.seen["Review it."]
    assert (json.loads(model.seen["Review it."])["model"] == "gpt-5-mini") == (child == CODEX)
    assert all((laptop.repository / name).exists() for name in ("one", "two", "three")), shown
    assert "42" in (laptop.repository / project.module).read_text()
    assert describe_checkout(laptop) == before
    assert "the child lacks" not in shown and "git ignores" not in shown and "not applied" not in shown


def test_children_test_and_review_in_the_users_project(laptop, model):
    work_on_laptop(laptop, model, PROJECTS["uv"], CLAUDE, CODEX)


def test_variant_children_work_in_a_node_project(laptop, model):
    work_on_laptop(laptop, model, PROJECTS["node"], CODEX, CLAUDE)


@pytest.mark.parametrize(("name", "lead", "child"), [("node", CLAUDE, CODEX), ("uv", CODEX, CLAUDE)])
def test_variant_children_work_in_clones_on_two_workers(postgres_server, tmp_path, model, name, lead, child):
    project = PROJECTS[name]
    server = Server(tmp_path, {path: text.encode() for path, text in {**project.files, "README": "A.\n"}.items()})
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    settings = {
        "OAH_WORKER__PATH": f"{tmp_path}:{project.install_tools()}:{real_agents.path('claude-code', 'codex')}",
        "OAH_WORKER__PROFILES": json.dumps([CLAUDE, CODEX]),
        "OAH_WORKER__REPOSITORIES": "ssh://127.0.0.1",
        "OAH_WORKER__PARKED": "0",  # A child's next task can then run on the other worker.
    }
    repository = {"url": f"ssh://127.0.0.1{server.path}", "setup": project.setup, "check": project.test}
    model.scripts = plan_jobs(project, test=project.test, child=child)
    with fleet_with_separate_disks(postgres_server, settings) as fleet:
        env = {**providers(model), "EXPORTED": "exported-value"}
        session = fleet.client.create_session(
            lead, delegate_to=[child], repository=repository, permissions="all", env=env
        )
        run = fleet.client.wait(fleet.client.submit(session, "Lead them."), timeout=1000)
        assert (run["error"], run["check"]["status"], run["session_diff"]["files"]) == (None, "passed", 6)
        assert {each["status"] for each in fleet.client.runs(parent=run["id"])} == {"completed"}
    assert_children_could_work(model)


@pytest.mark.parametrize(("options", "cwd"), [(("--worktree", "."), ""), ((), "web")])
def test_variant_clean_lead_in_a_worktree_or_a_subdirectory_has_a_clean_child(laptop, model, options, cwd):
    commit(laptop, {"web/app": "code\n", ".gitignore": "deps\n"})
    model.scripts = {
        "Lead them.": ["echo installed-$((1 + 1)) > deps", give("a", "Look around."), WAIT],
        "Look around.": ["git log --format=%s; cat deps", "echo shell:${EXPORTED:-clean}"],
    }
    agents = ("--agent", CLAUDE, "--delegate-to", CODEX, "--environment", "clean")
    laptop.env["EXPORTED"] = "exported-value"
    laptop.exec(*agents, *options, "--permissions", "all", "Lead them.", cwd=cwd)
    assert all(text in model.seen["Look around."] for text in ("The first commit", "installed-2", "shell:clean"))
