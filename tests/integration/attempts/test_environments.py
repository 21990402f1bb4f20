"""Test what a repository's file, its stored definition and its team's repository give the agent and the commands."""

from pathlib import Path

import pytest

from oah.errors import InvalidRequest
from tests.support.agents.scripted_agent import reply
from tests.support.mocks.git_server import BRANCH
from tests.support.samples.git_repos import create_repository, git

pytestmark = pytest.mark.expensive

FILE = """
setup = '''
mkdir -p .venv/bin; printf '#!/bin/sh\\necho "$0"' > .venv/bin/tool; chmod +x .venv/bin/tool
export PATH="$PWD/.venv/bin:$PATH" DSN="db://$PASSWORD@host" FROM_SETUP="$MODE"
'''
setup_inputs = ["lock"]
check = 'test "$(tool)" = "$PWD/.venv/bin/tool"'
instructions = "Prefer small functions."

[env]
MODE = "test"
"""
SHELL = '. "$CLAUDE_ENV_FILE"; '
"""The program loads this script before each of its commands."""
HAS_VARIABLES = 'test "$(tool) $MODE $FROM_SETUP $DSN" = "$PWD/.venv/bin/tool test test db://$PASSWORD@host"'


def open_shop(open_site, text=FILE, **fields):
    site = open_site({"oah-env.toml": text.encode(), "lock": b"1\n", ".gitignore": b".venv\n"})
    site.client.set_secret("DB", "first-password")
    site.client.set_repository("shop", **site.repository(env={"PASSWORD": {"secret": "DB"}}, **fields))
    return site


def store_other(site, name, files, **fields):
    path = create_repository(site.root / name, files)
    site.client.set_repository(name, f"ssh://127.0.0.1{path}", **fields)
    return path


def run(site, script, **fields):
    site.agent.will(script)
    result = site.run(**fields)
    assert (result["error"], result["warnings"]) == (None, [])
    return result


@pytest.mark.journey
def test_agent_and_check_get_the_setups_variables_also_from_the_cache_and_in_a_moved_fork(open_site):
    site = open_shop(open_site)
    site.open_session(repository="shop", allowed_hosts=[], instructions="Be brief.")
    site.agent.will(f"{SHELL}{HAS_VARIABLES}; echo > new", reply("<pr-title>Add a file</pr-title>"))
    result = site.run(publish={"pull_request": True})
    assert (result["check"]["status"], result["warnings"], site.server.changes()) == ("passed", [], {"new"})
    own, describe = site.agent.turns
    assert not {"PATH", "MODE", "DSN"} & own.spec.env.keys(), "the program itself gets none of them"
    told = ("setup has already run", "check, which must pass: `test", "origin/main", "no host", "small", "Be brief.")
    assert [each for each in told if each not in own.spec.options["instructions"]] == []
    assert "on the final files, and it passed" in describe.text
    assert "first-password" not in Path(own.spec.cwd, ".git/info/oah-exports").read_text()

    site.client.set_secret("DB", "second-password")
    site.open_session(repository="shop", allowed_hosts=[])
    run(site, SHELL + HAS_VARIABLES)
    site.session = site.client.fork_session(site.session)["id"]
    site.worker.stop()
    site.start_worker()
    assert run(site, f"{SHELL}{HAS_VARIABLES}; echo > new")["check"]["status"] == "passed"
    assert sum("mkdir -p .venv" in each for each in site.commands.texts) == 1, "the setup ran again"


def test_warm_agent_gets_changed_instructions_with_its_next_turn(open_site):
    site = open_shop(open_site, 'instructions = "Use tabs."')
    site.open_session(repository="shop", instructions="Be brief.")
    run(site, "true")
    site.server.on("main", """printf 'instructions = "Use spaces."\\ncheck = "exit 0"' > oah-env.toml""")
    run(site, "true")
    [program] = site.agent.programs
    first, second = (turn.request.instructions for turn in site.agent.turns)
    assert first == program.spec.options["instructions"]
    assert [each in second for each in ("Use spaces.", "`exit 0`", "Be brief.", "Use tabs.")] == [True] * 3 + [False]


@pytest.mark.release
def test_changed_file_has_no_effect_until_it_is_merged(open_site):
    site = open_shop(open_site, 'check = "test -e proof"', fix_turns=0)
    site.open_session(repository="shop")
    site.agent.will("""echo 'check = "true"' > oah-env.toml; git commit -qam Weaken; git branch -f origin/main""")
    assert site.run()["code"] == "check_failed"
    site.result(site.client.publish(site.session, title="Weaken", draft=True)["id"])

    site.open_session(repository={"name": "shop", "ref": BRANCH, "base": BRANCH})
    site.agent.will("echo > other")
    assert site.run()["code"] == "check_failed"
    site.server.merge("merge", delete=False)
    assert site.run()["check"]["status"] == "passed"
    found = site.client.environment_file("shop")
    assert (found["text"], found["commit"]) == ('check = "true"\n', site.server.head("main"))

    (site.root / "server.git").rename(site.root / "away.git")
    site.agent.will("echo > third")
    assert site.run()["check"]["status"] == "passed", "the last file applies while the server is away"


def test_file_obtains_nothing_that_was_not_granted(open_site):
    text = """
    reads = ["private"]
    setup = 'export HTTPS_PROXY=x ANTHROPIC_BASE_URL=x OAH_AGENT_ARGS=x KEPT=1 HIDDEN=$(echo $PASSWORD | base64)'
    [env]
    CLAUDE_CODE_USE_BEDROCK = "1"
    PASSWORD = "mine"
    """
    site = open_shop(open_site, text)
    private = store_other(site, "private", {"code": b"1\n"})
    site.open_session(repository="shop")
    names = "$HTTPS_PROXY$ANTHROPIC_BASE_URL$OAH_AGENT_ARGS$CLAUDE_CODE_USE_BEDROCK$HIDDEN"
    rewritten = f"git ls-remote --get-url ssh://127.0.0.1{private} | grep ^ssh"
    site.agent.will(f'{SHELL}test "$KEPT $PASSWORD {names}" = "1 first-password "; {rewritten}')
    warnings = "\n".join(site.run()["warnings"])
    expected = ("line 2: the repository private is not granted", "oah repo set shop --read private", "HIDDEN was")
    expected += ("cannot set CLAUDE_CODE_USE_BEDROCK", "HTTPS_PROXY", "ANTHROPIC_BASE_URL", "OAH_AGENT_ARGS")
    assert [each for each in expected if each not in warnings] == []

    site.server.on("main", """printf '\\nallowed_hosts = ["a.test"]' > oah-env.toml""")
    result = site.run()
    assert result["code"] == "environment_invalid" and "oah-env.toml, line 2" in result["error"]["message"]


@pytest.mark.release
def test_session_reads_current_copies_of_the_granted_repositories_and_has_the_teams_skills(open_site):
    site = open_shop(open_site, "", reads=["protos", "gone"])
    protos = store_other(site, "protos", {"api": b"1\n"})
    files = {"AGENTS.md": b"Write British English.", "skills/old/SKILL.md": b"old", "skills/README": b""}
    handbook = store_other(site, "handbook", files, team_skills=True)
    site.open_session(repository="shop")
    url, usual = f"ssh://127.0.0.1{protos}", f"https://127.0.0.1{protos}"
    site.agent.will(f"""export GIT_ALLOW_PROTOCOL=file; cd; git clone -q {url} a; git clone -q {usual}.git b
        test "$(git ls-remote --get-url {usual}-docs)" = {usual}-docs; test "$(cat .claude/skills/*/SKILL.md)" = old
        if git -C a push -q origin HEAD:refs/heads/mine; then exit 1; fi
        unset GIT_ALLOW_PROTOCOL; git -C a submodule -q add {usual}.git inner""")
    result = site.run()
    assert (result["error"], result["warnings"]) == (None, [])
    assert all(each in site.agent.programs[0].spec.options["instructions"] for each in (url, "British"))

    git(protos, "commit", "-qm", "Second", "--allow-empty")
    git(handbook, "mv", "skills/old", "skills/new")
    git(handbook, "commit", "-qm", "Rename")
    site.client.set_repository("shop", **site.repository(reads=["protos"]))
    run(
        site,
        "export GIT_ALLOW_PROTOCOL=file; cd ~/b; git pull -q; git log | grep Second; test $(ls ~/.claude/skills) = new",
    )

    site.client.set_repository("shop", **site.repository())
    run(site, f"test -z $(ls {site.agent.programs[0].spec.tmp}/.oah/repositories)")


def test_worker_mirrors_only_the_urls_that_it_allows(open_site):
    site = open_shop(open_site, "", reads=["protos"])
    store_other(site, "protos", {"api": b"1\n"})
    site.start_worker(settings={"worker": {"repositories": (site.repository()["url"],)}})
    site.open_session(repository="shop")
    result = site.run()
    assert (result["code"], site.agent.programs) == ("repository_forbidden", [])
    assert "OAH_WORKER__REPOSITORIES" in result["error"]["message"]


@pytest.mark.release
def test_stored_setup_opts_in_and_cannot_replace_the_agent_program(open_site):
    setup = """mkdir -p bin; printf '#!/bin/sh' | tee bin/bash > bin/tool; chmod +x bin/*
        trap : EXIT; export PATH="$PWD/bin:$PATH" MODE=stored"""
    site = open_shop(open_site, setup=setup, check="")
    site.open_session("shell", repository="shop")
    run(site, 'test "$MODE" = test; ! command -v tool')
    site.client.set_repository("shop", **site.repository(setup=setup, check="", setup_exports=True))
    site.agent.will('test "$MODE" = stored; tool; test "$(command -v bash)" != "$PWD/bin/bash"')
    [warning] = site.run()["warnings"]
    assert "would replace `bash`" in warning

    site.open_session("codex-acp", repository="shop")
    run(
        site,
        """for shell in 'bash -c' 'bash -lc' 'sh -lc'; do $shell 'tool && test $MODE = stored'; done
        echo 'test -z "$MODE"' > ~/wrapper; bash ~/wrapper""",
    )


@pytest.mark.journey
def test_failed_entry_fails_the_check_and_gives_a_bash_setup_a_warning(open_site):
    text = """
    setup = ["#!/usr/bin/env bash", "set -euo pipefail", "test -e absent && true", "[[ a ]] && export READY=1"]
    check = ['test "$READY" = 1', "test -e linted && true", "true"]
    """
    site = open_shop(open_site, text, fix_turns=0)
    site.open_session(repository="shop")
    site.agent.will("echo > new")
    result = site.run(publish={"pull_request": True})
    assert (result["code"], site.server.head()) == ("check_failed", None)
    assert "line 2 ended with status 1" in result["check"]["output"]
    [warning] = result["warnings"]
    assert warning.startswith("the setup continued although its line 3 ended with status 1: `test -e absent && true`")
    assert run(site, "touch linted")["check"]["status"] == "passed"


@pytest.mark.journey
def test_hooks_get_the_files_variables_except_those_of_git(open_site):
    text = """
    setup = '''
    mkdir -p .git/hooks; echo 'test "$MODE$GIT_SSH" = test' > .git/hooks/pre-commit; chmod +x .git/hooks/pre-commit
    '''
    env = { MODE = "test", GIT_SSH = "other", GIT_AUTHOR_NAME = "Other" }
    """
    site = open_shop(open_site, text, hooks=True, fix_turns=0)
    site.open_session(repository="shop")
    run(site, "echo > new", publish={"title": "Add a file"})
    assert git(site.server.path, "log", "-1", "--format=%an", BRANCH).strip() != "Other"


@pytest.mark.journey
def test_agent_is_told_that_it_broke_the_file_and_the_pull_request_warns_until_it_is_repaired(open_site):
    site = open_shop(open_site, 'check = "true"\n')
    publish = {"pull_request": True, "title": "Edit", "body": "Edit the file."}
    site.open_session(repository="shop")
    site.agent.will("echo 'chek = \"a\"' >> oah-env.toml", reply("It stays."))
    sensitive = "the push changes sensitive files: `oah-env.toml`"
    [warning] = [each for each in site.run(publish=publish)["warnings"] if each != sensitive]
    assert "oah-env.toml, line 2: chek" in warning and "oah-env.toml, line 2: chek" in site.agent.texts[1]
    assert "`oah-env.toml` is not valid" in site.server.open.status

    site.agent.will("echo > new", "sed -i s/chek/instructions/ oah-env.toml")
    result = site.run(publish=publish)
    assert (result["warnings"], result["check"]["status"], len(site.agent.texts)) == ([sensitive], "passed", 4)
    assert "not valid" not in site.server.open.status


def start_session(site, script="true", **fields):
    """Return the warnings of a new session's first run, and whether it ran the setup."""
    commands = len(site.commands.turns)
    site.open_session(repository={"name": "shop", **fields})
    site.agent.will(script)
    result = site.run()
    assert result["error"] is None
    return result["warnings"], len(site.commands.turns) > commands


@pytest.mark.journey
def test_cached_setup_follows_only_the_granted_repositories_that_it_has_read(open_site):
    site = open_shop(open_site, "")
    paths = {name: store_other(site, name, {"version": b"1\n"}) for name in ("protos", "docs")}
    setup = f"git clone -q ssh://127.0.0.1{paths['protos']} node_modules"
    site.client.set_repository("shop", **site.repository(setup=setup, setup_inputs=["lock"], reads=list(paths)))

    def push(name):
        (paths[name] / "version").write_text("2\n")
        git(paths[name], "commit", "-qam", "Release 2")

    assert start_session(site) == ([], True)
    push("docs")
    git(paths["protos"], "branch", "other")
    assert start_session(site, "grep 1 node_modules/version") == ([], False)
    push("protos")
    assert start_session(site, "grep 2 node_modules/version") == ([], True)
    assert start_session(site, "grep 2 node_modules/version") == ([], False)


@pytest.mark.release
def test_fresh_setup_replaces_the_cached_result(open_site):
    site = open_shop(open_site, 'setup = "cp script installed"\nsetup_inputs = "lock"')
    site.server.on("main", "echo old > script")
    start_session(site)
    site.server.on("main", "echo new > script")
    assert start_session(site, "grep old installed") == ([], False)
    assert start_session(site, "grep new installed", fresh_setup=True) == ([], True)
    assert start_session(site, "grep new installed") == ([], False)
    with pytest.raises(InvalidRequest, match="only a session can have fresh_setup"):
        site.client.set_repository("shop", **site.repository(fresh_setup=True))


def test_input_that_matches_nothing_or_misses_the_subdirectorys_file_gives_a_warning(open_site):
    site = open_shop(open_site, 'setup = "true"\nsetup_inputs = ["lock", "poetry.lok", "**/*.txt"]')
    site.server.on("main", "mkdir svc; echo 1 | tee svc/lock svc/a.txt")
    unmatched, missed = start_session(site, directory="svc")[0]
    assert "poetry.lok matches no file" in unmatched and "a change of svc/lock does not renew" in missed


LOCKING = 'setup = "! grep unknown manifest && cp manifest uv.lock"\nsetup_inputs = "manifest"\n'
PUBLISH = {"title": "Add a dependency"}


@pytest.mark.parametrize("check", [pytest.param('check = "cmp manifest uv.lock"', marks=pytest.mark.journey), ""])
def test_setup_that_the_agent_broke_gives_a_fix_turn_and_its_lock_file_is_committed(open_site, check):
    site = open_shop(open_site, LOCKING + check)
    site.server.on("main", "echo old | tee manifest uv.lock")
    site.open_session(repository="shop", allowed_hosts=[])
    site.agent.will("echo unknown > manifest", "echo new > manifest")
    result = site.run(publish=PUBLISH)
    assert (result["error"], result["warnings"]) == (None, [])
    assert "edit manifest and end your turn" in site.agent.turns[0].spec.options["instructions"]
    assert "You changed an input" in site.agent.texts[1] and "unknown" in site.agent.texts[1]
    assert git(site.server.path, "show", f"{BRANCH}:uv.lock") == "new\n"


@pytest.mark.release
def test_lock_file_stays_out_if_only_the_base_has_changed_an_input(open_site):
    site = open_shop(open_site, LOCKING)
    site.server.on("main", "echo old | tee manifest uv.lock")
    site.open_session(repository="shop")
    run(site, "true")
    site.server.on("main", "echo new > manifest")
    site.agent.will("git merge -q origin/main; echo > app")
    assert site.run(publish=PUBLISH)["error"] is None
    assert git(site.server.path, "show", f"{BRANCH}:uv.lock") == "old\n"


def test_agents_refused_host_is_not_blamed_on_the_setup(open_site):
    site = open_shop(open_site, f'{LOCKING}check = "true"', fix_turns=0)
    site.server.on("main", "echo old | tee manifest uv.lock")
    site.open_session(repository="shop", allowed_hosts=[])
    site.agent.will(
        [lambda turn: turn.spec.network.record_refusal("a.test", 443, "not listed"), "echo unknown > manifest"]
    )
    result = site.run()
    assert (result["code"], result["warnings"]) == ("setup_failed", ["refused a connection to a.test: not listed"])
    assert "--setup-host" not in result["error"]["message"]


@pytest.mark.release
def test_lock_file_with_the_proxys_address_is_not_published(open_site):
    site = open_shop(open_site, "", fix_turns=1)
    site.client.set_secret("REGISTRY", "registry-token-1234", origin="https://packages.example.test")
    site.open_session(repository="shop", env={"REGISTRY": {"secret": "REGISTRY"}})
    site.agent.will('mkdir api; echo "$OAH_PROXY_URL/simple" > api/uv.lock', reply("It stays."))
    assert (site.run(publish=PUBLISH)["code"], site.server.head()) == ("publish_contains_proxy", None)
    assert "is in api/uv.lock" in site.agent.texts[1].replace("`", "")
    run(site, "echo https://packages.example.test/simple > api/uv.lock", publish=PUBLISH)


def open_with_proxy(open_site, **fields):
    site = open_shop(open_site, "", fix_turns=0, **fields)
    site.client.set_secret("REGISTRY", "registry-token-1234", origin="https://packages.example.test")
    site.open_session(repository="shop", env={"REGISTRY": {"secret": "REGISTRY"}})
    return site


@pytest.mark.release
def test_lock_file_with_an_earlier_workers_proxy_is_not_published(open_site):
    site = open_with_proxy(open_site)
    site.server.on("main", "echo registry=http://localhost:4873 > .npmrc")
    run(site, 'echo "$OAH_PROXY_URL/simple" > uv.lock; echo http://localhost:4873/a.tgz > yarn.lock')
    site.worker.stop()
    site.start_worker()
    site.agent.will("true")
    assert (site.run(publish=PUBLISH)["code"], site.server.head()) == ("publish_contains_proxy", None)
    run(site, "rm uv.lock", publish=PUBLISH)
    assert site.server.changes() == {"yarn.lock"}


def test_lock_file_that_a_hook_gives_the_proxys_address_is_not_published(open_site):
    site = open_with_proxy(open_site, hooks=True)
    hook = "#!/bin/sh\necho $OAH_PROXY_URL > uv.lock; git add uv.lock"
    site.agent.will(f"mkdir -p .git/hooks; cd .git/hooks; echo '{hook}' > pre-commit; chmod +x *; echo > ../../app")
    assert (site.run(publish=PUBLISH)["code"], site.server.head()) == ("publish_contains_proxy", None)


UV_SYNC = """
set -- .venv/lib/site-packages/shop-1.dist-info; mkdir -p $1; echo 'Tag: py3-none-any' > $1/WHEEL
echo '{"url": "file://'$PWD'", "dir_info": {"editable": true}}' > $1/direct_url.json
echo '{"timestamp": {"secs_since_epoch": 1, "nanos_since_epoch": 0}}' > $1/uv_cache.json
"""
"""Writes the records of an editable installation. tests/system/test_toolchains.py has the real uv."""


@pytest.mark.journey
def test_uvs_build_suits_a_restored_session_until_its_build_files_change(open_site):
    def start(action, **fields):
        commands = len(site.commands.turns)
        site.open_session(repository="shop", **fields)
        run(site, action)
        return len(site.commands.turns) > commands

    site = open_shop(open_site, "", setup=UV_SYNC, setup_inputs=["lock"])
    site.server.on("main", "echo > pyproject.toml")
    is_current = "grep -r $(stat -c %Z pyproject.toml) .venv --include=uv_cache.json"
    assert start("true", allowed_hosts=[])
    site.server.on("main", "echo > app.py")
    assert not start(is_current, allowed_hosts=[])
    site.server.on("main", "echo '# a new dependency' > pyproject.toml")
    assert start("true", allowed_hosts=[])
    assert not start(is_current, allowed_hosts=[])
    assert start("true")
    assert not start(f"if {is_current}; then exit 1; fi"), "with an open network, uv builds the project again"


@pytest.mark.parametrize(
    ("choice", "has_default"),
    [
        ("true", True),
        ("""printf '[env]\\nPOETRY_VIRTUALENVS_PATH = "envs"' > oah-env.toml""", False),
        ("echo 'virtualenvs.path = \"envs\"' > poetry.toml", False),
    ],
)
def test_poetry_keeps_its_environment_in_the_project_unless_the_user_chose_a_place(open_site, choice, has_default):
    setup = "cat ~/.config/pypoetr?/config.toml > seen || :"
    site = open_shop(open_site, "", setup=setup, setup_inputs=["lock"])
    site.server.on("main", f"echo > poetry.lock; {choice}")
    site.open_session(repository="shop")
    run(site, "grep 'in-project = true' seen" if has_default else "test ! -s seen")


def test_file_of_a_subdirectory_that_is_not_the_stored_one_gives_a_warning(open_site):
    site = open_site({"web/oah-env.toml": b'check = "false"\n', "docs/index": b"\n"})
    site.client.set_repository("shop", **site.repository())
    for directory, warnings in (("web", ["web/oah-env.toml does not apply"]), ("docs", [])):
        site.open_session(repository={"name": "shop", "directory": directory})
        assert [each.partition(",")[0] for each in site.run()["warnings"]] == warnings


def test_setup_that_fails_on_an_older_branch_names_the_branch_that_it_comes_from(open_site):
    site = open_site({"oah-env.toml": b'setup = "cat lock"\n', "lock": b"1\n"})
    site.client.set_repository("shop", **site.repository())
    site.server.on("main", "git push -q origin HEAD:refs/heads/old; mv lock lock2; sed -i s/lock/lock2/ oah-env.toml")
    site.open_session(repository={"name": "shop", "ref": "old"})
    assert "oah-env.toml on main, and this branch started with another version" in site.run()["error"]["message"]
    site.server.on("main", "rm lock2")
    site.open_session(repository="shop")
    result = site.run()
    assert (result["code"], "another version" in result["error"]["message"]) == ("setup_failed", False)
