"""Publish with a chosen branch, identity, signing key and hooks, and follow a repository's changing definition."""

from dataclasses import replace

import pytest

from oah.ports.repositories import ExistingPullRequest
from tests.support.mocks.git_server import BRANCH
from tests.support.samples.git_repos import create_repository, git
from tests.support.servers.gitea import generate_key

pytestmark = pytest.mark.expensive

COMMIT = "git add -A; git commit -qm"


def log(session, pattern, revisions=f"main..{BRANCH}"):
    signers = f"gpg.ssh.allowedSignersFile={session.root / 'signers'}"
    return git(session.server.path, "-c", signers, "log", "--reverse", f"--format={pattern}", revisions).splitlines()


def signing(published, **fields):
    session = published(signing_secret="KEY", author="Shop Bot <bot@example.test>", **fields)
    root = session.root
    session.site.client.set_secret("KEY", generate_key(root / "key").read_text())
    (root / "signers").write_text(f"bot@example.test {(root / 'key.pub').read_text()}")
    return session


def redefine(session, **fields):
    session.repository = replace(session.repository, **fields)


def test_new_branch_has_the_chosen_name_and_base(published):
    session = published(branch="bot/{session}", base="release")
    assert session.run("true").code == "repository_ref_not_found"
    session.server.git("push", "-q", "origin", "main:release")
    session.server.on("release", "echo x > released")
    assert session.run("cp released copy").warnings == []
    assert (session.server.open.branch, session.server.open.base) == ("bot/ses_1", "release")
    assert (log(session, "%s", "release..bot/ses_1"), session.server.head()) == (["Run 2"], None)


@pytest.mark.journey
def test_default_branch_replaces_a_base_that_was_deleted(published):
    session = published(base="lower")
    session.server.git("push", "-q", "origin", "main:lower")
    session.server.on("lower", "echo x > lower")
    session.run("echo a > a")
    session.server.on("main", "git merge -q origin/lower; git push -q origin :lower")
    session.server.merge("squash", delete=True)  # The forge has moved the pull request to main.
    result = session.run("echo b > b")
    assert (result.error, result.warned("proposed again"), session.server.changes()) == (None, False, {"b"})
    assert (session.server.open.base, result.warned("`lower` is not a branch", "targets `main`")) == ("main", True)


@pytest.mark.parametrize("fields", [{}, {"base": "release"}])
def test_default_branch_is_never_the_sessions_branch(published, fields):
    result = published(branch="main", **fields).run("echo a > a")
    assert (result.code, result.turns) == ("branch_refused", 0)


@pytest.mark.release
def test_existing_branch_is_continued_and_its_commits_are_protected(published):
    session = published(branch="login")
    session.server.git("push", "-q", "origin", "main:login")
    session.server.on("login", "echo x > theirs")
    session.server.on("main", "echo x > upstream")
    session.run("test ! -e upstream; cp theirs mine")
    assert log(session, "%s", "main..login") == ["By a person", "Run 1"]
    assert session.run("git reset -q --hard origin/main; echo x > other").warned("which were kept")
    assert {"theirs", "other"} <= session.server.files("login")


@pytest.mark.release
def test_pull_request_link_survives_a_move_only_if_it_has_the_same_branch(published, tmp_path):
    session = published(name="shop")
    session.run("echo a > a")
    for number, (branch, is_kept) in enumerate([(BRANCH, True), ("other", False)]):
        (tmp_path / f"{number}.git").symlink_to(session.server.path)
        redefine(session, url=f"ssh://127.0.0.1{tmp_path}/{number}.git")
        found = ExistingPullRequest(url=session.server.open.url, branch=branch, base="main", is_open=True)
        session.server.look_up = lambda *_, found=found: found
        assert session.run("true", publish=False).error is None
        assert (session.checkout.pull_request_url == found.url) == is_kept
    assert session.shell("git remote get-url origin").stdout.strip() == session.repository.url


@pytest.mark.release
def test_url_with_unrelated_history_is_refused_until_it_is_restored(published, tmp_path):
    session = published(forge=False, name="shop")
    session.run("echo a > a")
    url, other = session.repository.url, create_repository(tmp_path / "other", {"other": b"1"})
    redefine(session, url=f"ssh://127.0.0.1{other}")
    result = session.run("echo b > b")
    assert (result.code, result.turns, git(other, "branch", "--list", "oah/*")) == ("repository_unrelated", 0, "")
    redefine(session, url=url)
    assert (session.run("echo b > b").error, session.server.changes()) == (None, {"a", "b"})


def test_new_check_and_setup_apply_to_unchanged_files(published):
    session = published(check="true", setup="echo 1 >> ~/setups")
    session.run("echo a > a", publish=False)
    redefine(session, check="false", setup="echo 2 >> ~/setups")
    assert (session.run("true").code, session.server.head()) == ("check_failed", None)
    assert session.shell("cat ~/setups").stdout.split() == ["1", "2"]


@pytest.mark.release
def test_setup_is_repeated_when_its_inputs_change_and_the_agent_may_repair_them(published):
    setup = "grep -v broken deps/a.lock >> ~/setups"
    session = published({"deps/a.lock": b"1\n"}, setup=setup, setup_inputs=["**/*.lock"])
    session.run("echo a > a")
    session.server.on(BRANCH, "echo 2 > deps/a.lock")
    assert session.run("echo broken > deps/a.lock").code == "setup_failed"
    assert session.run("echo 3 > deps/a.lock").warned("the run started although the setup")
    assert session.shell("cat ~/setups").stdout.split() == ["1", "2", "3"]


def test_commands_start_in_the_subdirectory_which_must_be_a_real_one(published):
    session = published({"my api/a": b"1"}, directory="my api", setup="cat a", check="test -e ../b")
    assert (session.run("echo b > b").check, session.server.changes()) == ("passed", {"b"})
    assert session.run("rm -r 'my api'; ln -s .. 'my api'").code == "repository_ref_not_found"


@pytest.mark.release
@pytest.mark.parametrize("first", ["session", "person"])
def test_empty_repository_gets_a_pull_request(published, first):
    session = signing(published, check="true")
    git(session.server.path, "update-ref", "-d", "refs/heads/main")
    git(session.server.path, "symbolic-ref", "HEAD", "refs/heads/trunk")
    assert (session.run("true").error, git(session.server.path, "for-each-ref")) == (None, "")
    session.run(f"echo a > a; {COMMIT} A", publish=False)
    redefine(session, base="trunk")
    push = (lambda: session.server.git("push", "-q", "origin", "main:trunk")) if first == "person" else None
    result = session.run("echo b > b", during=push)
    assert (result.error, result.warned("was empty"), session.server.open.base) == (None, push is None, "trunk")
    assert log(session, "%s %G?", f"trunk..{BRANCH}") == ["A G", "Run 3 G"]
    assert push or (log(session, "%s %G?", "trunk"), session.server.files("trunk")) == (["Initial commit G"], set())


@pytest.mark.release
def test_every_pushed_commit_is_signed_once_by_one_identity(published):
    session = signing(published, check="echo formatted > app")
    first = session.run(f"echo a > a; {COMMIT} A; echo b > b", kill_at=session.server.head, move=True)
    assert (first.attempts, first.commit) == (2, session.server.head())
    assert first.commit[:12] in session.server.open.status
    session.run("echo c > c", during=lambda: session.server.on(BRANCH, "echo x > review"))
    assert first.commit in log(session, "%H")
    assert sorted(log(session, "%G? %ae %ce")) == ["G bot@example.test bot@example.test"] * 4 + ["N person person"]
    assert session.shell("grep -r PRIVATE . ~").returncode == 1

    head = session.server.head()
    session.site.client.set_secret("KEY", "not a key")
    assert (session.run("echo d > d").code, session.server.head()) == ("signing_failed", head)


@pytest.mark.release
def test_hooks_run_only_on_request_and_their_edits_are_checked(published):
    hooks = {
        "hooks/pre-commit": b"! grep -q bad app && { ! grep -q ugly app || { echo tidy > app; exit 1; }; }",
        "hooks/commit-msg": b'echo "Hooked: $MARK" >> "$1"',
        "hooks/pre-push": b"cat > ~/pushed; test ! -e blocked",
    }
    setup = "cp -r hooks ~; chmod +x ~/hooks/*; git config core.hooksPath ~/hooks"
    files = {"app": b"1"} | {name: b"#!/bin/sh\n" + text for name, text in hooks.items()}
    session = published(files, env={"MARK": "yes"}, setup=setup, check="cp app ~/checked")
    head = session.run("echo bad > app").commit
    redefine(session, hooks=True)
    assert (session.run("echo worse bad > app").code, session.server.head()) == ("hook_failed", head)
    commit = session.run("echo ugly > app").commit
    assert git(session.server.path, "show", f"{BRANCH}:app") == session.shell("cat ~/checked").stdout == "tidy\n"
    assert session.shell("cat ~/pushed").stdout.split()[1::2] == [commit, head]
    assert "Hooked: yes" in log(session, "%B")
    assert (session.run("echo x > blocked").code, session.server.head()) == ("hook_failed", commit)


def test_title_rewords_the_commit_that_the_server_refused(published):
    session = published()
    hook = session.server.path / "hooks/update"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text('#!/bin/sh\n! git log --format=%s "main..$3" | grep -qv ^fix:')
    hook.chmod(0o755)
    assert session.run("echo a > a").code == "publish_rejected"
    for title in ("fix: add a", "fix: rename only the pull request"):
        session.publishing = {"title": title}
        assert (session.run(None).error, session.server.subjects()) == (None, ["fix: add a"])
