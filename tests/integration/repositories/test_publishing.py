"""Publish a session's work with real git, in the cases that the model test does not generate."""

import shutil
from dataclasses import replace

import pytest

from tests.support.mocks.git_server import BRANCH
from tests.support.samples.git_repos import git

pytestmark = pytest.mark.expensive

COMMIT = "git add -A; git commit -qm"


def edit(line, text):
    return f"sed -i '{line}s/.*/{text}/' app"


def lines(session, ref=BRANCH):
    return git(session.server.path, "show", f"{ref}:app").split()


@pytest.fixture
def session(published):
    """A session on a plain git server."""
    return published(forge=False)


def test_files_that_the_check_generates_are_named_until_the_agent_adds_them(published):
    generate = "for each in *.in; do cp $each ${each%.in}.out; done"
    session = published({"a.in": b"1", "a.out": b"1"}, check=generate)
    result = session.run("echo 2 | tee a.in b.in")
    assert (session.server.changes(), result.warned("not published: `b.out`;")) == ({"a.in", "a.out", "b.in"}, True)
    assert session.server.open.status.endswith("files that the commit leaves out: `b.out`.")
    assert session.run("git add -A").warnings == []
    assert "b.out" in session.server.changes()
    assert session.server.open.status.endswith(f"passed on {session.server.head()[:12]}.")


def test_file_that_changes_while_the_check_is_recorded_is_not_pushed(published):
    session = published(check="grep -x good app && test -e review && echo formatted >> app || :")
    session.run("echo good > app")

    def edit_after_the_last_check():
        if "formatted" in (session.work / "app").read_text() and session.checkout.check == "passed":
            (session.work / "app").write_text("bad\n")

    def review():
        session.server.on(BRANCH, "echo x > review")

    result = session.run("echo a > a", during=review, kill_at=edit_after_the_last_check)
    assert (lines(session), result.warned("not published: `app`")) == (["good", "formatted"], True)


@pytest.mark.journey
def test_check_files_stay_out_after_a_kill_during_the_check(published):
    session = published(check="echo x > log")
    result = session.run("echo a > a", kill_at=(session.work / "log").exists)
    assert (result.attempts, result.turns, session.server.changes()) == (2, 1, {"a"})


@pytest.mark.parametrize("move", [False, True])
def test_recovery_after_the_push_keeps_the_commit_and_a_persons_next_one(published, move):
    session = published(check="true")

    def was_pushed():
        if session.server.head():
            session.server.on(BRANCH, "echo x > review")
            return True
        return False

    result = session.run("echo $$ >> a", kill_at=was_pushed, move=move)
    assert (result.attempts, result.turns, session.server.subjects()) == (2, 1, ["Run 1", "By a person"])
    assert len(session.server.pull_requests) == 1


@pytest.mark.release
@pytest.mark.parametrize(
    ("script", "turns", "changes"),
    [
        ("echo new > dist/app", 2, {"dist/app"}),
        ("mkdir -p build; echo new > build/new", 2, {"build/new"}),
        ("mkdir -p cache; echo x > cache/x; git rm -rq dist", 1, {"dist/app", "dist/other"}),
    ],
)
def test_turn_is_repeated_if_the_snapshot_omits_its_files(published, script, turns, changes):
    session = published({".gitignore": b"cache\n"}, check="true")
    session.server.on("main", "mkdir dist; echo old | tee dist/app dist/other")
    session.settings["work_exclude"] = ("build", "cache", "dist")
    result = session.run(script, kill_at=0, move=True)
    assert (result.error, result.turns, session.server.changes()) == (None, turns, changes)


@pytest.mark.release
def test_tracked_files_that_the_snapshot_omits_are_not_published_as_deleted(session):
    session.server.on("main", "mkdir dist; echo old | tee dist/app distant")
    session.settings["work_exclude"] = ("dist",)
    session.run("rm distant", publish=False)
    session.move()
    assert session.run("true").warned("restored", "`dist/app`")
    assert session.server.changes() == {"distant"}


@pytest.mark.release
def test_requeue_repeats_the_turn_also_after_a_lost_attempt(session):
    session.run("echo 1 >> app")
    assert session.requeue("echo 2 >> app").turns == 1
    assert session.requeue("echo 3 >> app", during=session.die).turns == 2
    result = session.requeue("echo 4 >> app", kill_at=lambda: lines(session)[-1] == "4")
    assert (result.attempts, result.turns, lines(session)[9:]) == (2, 1, ["1", "2", "3", "3", "4"])


@pytest.mark.release
def test_detached_head_is_refused_until_the_agent_returns(session):
    session.run("echo 1 > one")
    published = session.run("echo 2 > two").commit
    for script in ("git checkout -q HEAD~1", "echo 3 > three"):
        result = session.run(script)
        assert (result.code, session.server.head()) == ("publish_incomplete", published)
    session.run(result.remedy)
    assert session.server.changes() == {"one", "two", "three"}


@pytest.mark.release
def test_only_a_reset_of_the_sessions_branch_removes_its_commits_and_is_reported(session):
    session.run("echo 1 > one")
    session.run("echo 2 > two")
    assert session.run("git reset -q --hard HEAD~1").warned("removed", "Run 2")
    assert session.run("git reset -q --hard origin/main").warned("were kept", "Run 1")
    assert session.run("git switch -qc other origin/main; echo 3 > three").warned("were kept", "Run 1")
    assert session.server.changes() == {"one", "three"}


@pytest.mark.release
def test_rebase_that_resolves_a_conflict_keeps_each_commit_once(session):
    session.run(edit(1, "agent"))
    session.server.on(BRANCH, edit(9, "person"))
    session.server.on("main", edit(1, "main"))
    resolve = f"git checkout -q --ours app; {edit(1, 'both')}; git add app; git rebase --continue"
    assert session.run(f"git rebase origin/main || {{ {resolve}; }}").error is None
    assert (session.server.subjects(), lines(session)[::8]) == (["Run 1", "By a person"], ["both", "person"])
    session.run("git reset -q --hard HEAD~1")
    assert lines(session)[8] == "person", "the copy of a person's commit is protected too"


@pytest.mark.release
@pytest.mark.parametrize("style", ["merge", "squash", "rebase"])
def test_next_turn_starts_from_a_base_that_has_edited_the_merged_lines(session, style):
    session.run(edit(1, "first"))
    session.run(edit(5, "second"))
    session.server.on("main", edit(3, "main"))
    session.server.merge(style, delete=False)
    session.server.on("main", edit(1, "edited"))
    assert session.run("grep edited app; git rebase origin/main").commit is None
    session.run("echo b > b")
    assert (session.server.changes(), session.server.subjects()) == ({"b"}, ["Run 4"])


def test_amended_copy_of_merged_work_does_not_undo_a_revert(session):
    session.run(edit(1, "agent"))
    session.run("echo b > b; git add b; git commit -q --amend --no-edit", publish=False)
    session.server.merge("squash", delete=True)
    session.server.on("main", "git revert --no-edit HEAD")
    session.run("true")
    assert session.server.changes() == {"b"}


@pytest.mark.release
def test_push_after_the_merge_stays_in_the_next_proposal(session):
    merged = session.run("echo 1 > one").commit
    session.run("echo 2 > two")
    session.server.on("main", f"git merge -q --squash {merged} 2>&1")
    session.server.on("main", "git rm -q one")
    session.run("echo 3 > three")
    assert session.server.changes() == {"two", "three"}


@pytest.mark.release
def test_later_work_that_conflicts_with_the_base_is_kept_and_the_remedy_works(session):
    session.run("echo 1 > one")
    session.run(edit(1, "agent"), publish=False)
    session.server.merge("squash", delete=True)
    session.server.on("main", edit(1, "main"))
    result = session.run("grep agent app")
    assert (result.code, result.warned("started without")) == ("publish_conflict", True)
    assert session.run(result.remedy + " -X theirs").error is None
    assert (session.server.changes(), lines(session)[0]) == ({"app"}, "agent")


@pytest.mark.parametrize(("has_published", "code", "turns"), [(True, "repository_not_found", 0), (False, None, 1)])
def test_turn_does_not_start_on_a_published_branch_that_cannot_be_updated(session, has_published, code, turns):
    session.run("echo 1 > one", publish=has_published)
    away = session.server.path.rename(session.server.path.with_name("away"))
    result = session.run("echo 2 > two", publish=False)
    assert (result.code, result.turns) == (code, turns)
    away.rename(session.server.path)
    assert (session.run("test -e one").error, "one" in session.server.changes()) == (None, True)


def test_agent_is_told_that_its_clone_lacks_conflicting_commits(published):
    session = published(forge=False)
    session.describe = lambda: None
    session.run(edit(1, "first"))
    session.run(edit(1, "agent"), publish=False)
    assert "may lack commits" not in session.site.agent.turns[-1].text
    session.server.on(BRANCH, edit(1, "reviewer"))
    session.run("true", publish=False)
    assert "may lack commits" in session.site.agent.turns[-1].text


def merge_main(edits):
    return f"git merge -q --no-ff --no-commit origin/main 2>&1; {edits}"


@pytest.mark.release
@pytest.mark.parametrize("style", ["merge", "squash"])
def test_restart_keeps_the_edits_in_a_merge_commit(published, style):
    session = published()
    session.run(edit(1, "agent"))
    session.server.on("main", f"{edit(9, 'main')}; echo old > caller; echo x > unwanted")
    fix = f"{merge_main('echo fixed > caller; git rm -qf unwanted')}; {COMMIT} Fix"
    session.run(f"echo 1 > one; {COMMIT} One; {fix}; echo later >> caller; {COMMIT} Later; echo 2 > two", publish=False)
    session.server.merge(style, delete=True)
    session.server.on("main", edit(1, "edited"))
    assert session.run("grep fixed caller").warnings == []
    assert session.server.subjects() == ["One", "Fix", "Later", "Run 3"]
    assert session.server.changes() == {"one", "caller", "unwanted", "two"}


@pytest.mark.release
@pytest.mark.parametrize("fix", ["echo fixed > caller", "git rm -qf caller"])
def test_agents_rebase_keeps_a_persons_edits_in_a_merge_commit(session, fix):
    session.run(edit(1, "agent"))
    session.server.on("main", "echo old > caller")
    session.server.on(BRANCH, f"{merge_main(fix)}; {COMMIT} Fix")
    result = session.run("git rebase -q origin/main")
    assert (result.warned("were kept", "Fix"), session.server.changes()) == (True, {"app", "caller"})


@pytest.mark.release
def test_merge_commit_that_a_person_pushes_during_a_rebase_is_kept(session):
    session.run(edit(1, "agent"))
    session.server.on("main", "echo old > caller")
    fix = merge_main("echo fixed > caller")
    assert session.run("git rebase -q origin/main", during=lambda: session.server.on(BRANCH, fix)).error is None
    assert session.server.changes() == {"app", "caller"}


@pytest.mark.release
def test_rebase_may_drop_a_merge_commit_without_edits(session):
    session.run(f"{edit(1, 'agent')}; git mv app renamed")
    session.server.on("main", edit(3, "main"))
    session.server.on(BRANCH, "git merge -q --no-edit origin/main")
    result = session.run("git rebase -q origin/main; sed -i 1s/agent/again/ renamed")
    assert (result.warned("Merge"), session.server.subjects()) == (False, ["Run 1", "Run 2"])


@pytest.mark.release
def test_persons_forced_push_keeps_the_edits_in_the_agents_merge_commit(session):
    session.run("echo 1 > one")
    session.server.on("main", "echo x > later")
    amend = "git commit -q --amend -m Reworded"
    assert session.run(merge_main("echo 2 > two"), during=lambda: session.server.on(BRANCH, amend)).error is None
    assert (session.server.changes(), session.server.subjects()) == ({"one", "two"}, ["Reworded", "Run 2"])


@pytest.mark.release
def test_edits_in_a_merge_commit_that_conflict_with_the_base_are_kept(session):
    session.run("echo 1 > one")
    session.server.on("main", "echo old > caller")
    session.run(f"{merge_main('echo fixed > caller')}; {COMMIT} Fix; echo 2 > two", publish=False)
    merge = session.shell("git rev-parse HEAD").stdout[:12]
    session.server.merge("squash", delete=True)
    session.server.on("main", "echo other > caller")
    result = session.run("grep fixed caller; test -e two")
    assert (result.code, merge in result.error, session.server.head()) == ("publish_conflict", True, None)
    assert session.run(result.remedy + " -X ours; echo both > caller").error is None
    assert session.server.changes() == {"caller", "two"}


def test_setups_edit_gives_way_to_the_base_and_the_setup_runs_again(published):
    session = published(forge=False, setup=edit(1, "setup"))
    session.run("echo 1 > one")
    session.server.merge("squash", delete=True)
    session.server.on("main", edit(2, "main"))
    assert session.run("grep setup app; grep main app; echo 2 > two").error is None
    assert session.server.changes() == {"two"}


@pytest.mark.release
def test_lost_checkout_after_a_squash_merge_starts_from_the_base(session):
    session.run("echo 1 > one")
    session.server.merge("squash", delete=True)
    session.server.on("main", "echo x > later")
    session.lose_files()
    assert session.run("test -e one -a -e later; echo 2 > two").error is None
    assert session.server.changes() == {"two"}


def test_fork_does_not_take_its_sources_open_pull_request_for_a_rejected_one(published):
    session = published()
    session.run("echo 1 > one")
    session.id = session.site.client.fork_session(session.id)["id"]
    result = session.run("echo 2 > two")
    _, forked = session.server.pull_requests
    assert (result.error, result.warnings, "proposed again" in forked.description) == (None, [], False)


def test_deleted_branch_is_pushed_again_only_on_request(published):
    session = published()
    session.run("echo 1 > one")
    session.server.reject(delete=True)
    result = session.run("true")
    assert (result.commit, result.url, session.server.head(), result.warned("rejected")) == (None, None, None, True)
    result = session.run(None)
    assert (result.commit, result.url) == (session.server.head(), session.server.pull_requests[1].url)
    assert "proposed again" in session.server.open.description


def test_agent_can_discard_rejected_work(published):
    session = published()
    session.run("echo 1 > one")
    session.server.on(BRANCH, "echo x > review")
    session.server.reject(delete=False)
    assert session.run("git reset -q --hard origin/main; echo 2 > two").warnings == []
    assert (session.server.changes(), len(session.server.pull_requests)) == ({"two"}, 2)


def test_agent_sees_new_and_deleted_branches(session):
    session.server.git("push", "-q", "origin", "main:old")
    session.run("git rev-parse origin/old", publish=False)
    session.server.git("push", "-q", "origin", ":old")
    session.server.git("push", "-q", "origin", "main:old/new")
    assert session.run("git rev-parse origin/old/new", publish=False).warnings == []


def test_base_that_is_not_a_branch_is_reported(published):
    session = published(ref="release")
    session.server.git("push", "-q", "origin", "main:release")
    session.run("echo 1 > one", publish=False)
    session.server.git("push", "-q", "origin", ":release")
    assert session.run("true").warned("`release` is not a branch", "targets `main`")
    assert "`release` is not a branch" in session.server.open.description


def test_secret_scan_reads_only_added_text_and_names_the_place(published):
    session = published({"compose": b"image: postgres:16\nport: 1\n"}, secrets={"DB": "postgres"})
    assert session.run("sed -i s/1$/2/ compose; git mv compose moved").error is None
    assert "secret DB to moved," in session.run("echo password: postgres >> moved").error
    assert "secret DB to binary," in session.run(r"git checkout moved; printf '\0postgres' > binary").error
    assert "secret DB to the message" in session.run(f"echo x > binary; {COMMIT} postgres").error
    assert session.server.subjects() == ["Run 1"]


def test_git_that_discovers_no_bare_repository_publishes(session):
    wrapper = session.root / "bin/git"
    wrapper.write_text(f'#!/bin/sh\nexec {shutil.which("git")} -c safe.bareRepository=explicit "$@"\n')
    wrapper.chmod(0o755)
    assert (session.run("echo a > a").error, session.server.changes()) == (None, {"a"})


def test_branch_named_oah_is_a_permanent_error(session):
    session.server.git("push", "-q", "origin", "main:oah")
    result = session.run("echo 1 > one")
    assert (result.code, "`oah`" in result.error) == ("publish_rejected", True)
    assert "trying again" not in session.site.live_output(result.id)


@pytest.mark.parametrize("ending", ["lf", "crlf"])
def test_file_that_only_a_conversion_changes_stays_out(published, ending):
    session = published({"build it.bat": b"a\r\nb\r\n"}, forge=False)
    session.server.on(
        "main",
        f"echo '*.bat text eol={ending}' > .gitattributes; git add .gitattributes; git commit -qm Rule\n"
        "git update-index --assume-unchanged *.bat",
    )
    result = session.run("touch *.bat")
    assert (result.commit, result.warnings) == (None, [])
    session.run("echo 1 > one")
    assert session.server.changes() == {"one"}
    session.server.merge("squash", delete=True)
    assert session.run("touch *.bat; echo 2 > two", publish=False).warnings == []
    assert session.run("git add --renormalize .").error is None
    assert session.server.changes() == {"build", "it.bat", "two"}


def test_session_from_0_3_0_that_merged_its_base_is_left_alone(session):
    """That release followed a squash with a commit that joins both histories, and kept no `refs/oah/retired`."""
    session.run("echo 1 > one")
    session.server.merge("squash", delete=False)
    session.shell(
        f"git fetch -q {session.server.path} main; git merge -q --no-edit FETCH_HEAD; echo 2 > two; {COMMIT} Two"
    )
    session.shell(f"git push -q {session.server.path} HEAD; git update-ref refs/oah/synced HEAD")
    published = session.server.head()
    assert session.run("echo 3 > three").warnings == []
    assert (session.server.changes(), git(session.server.path, "rev-parse", f"{BRANCH}~").strip()) == (
        {"two", "three"},
        published,
    )


def create_release_branch(session):
    session.server.git("push", "-q", "origin", "HEAD:refs/heads/release")
    session.server.on("release", "echo old > legacy")


def test_commits_of_another_branch_are_published_with_one_warning(published):
    session = published()
    create_release_branch(session)
    result = session.run("git reset -q --hard origin/release; echo new > legacy")
    assert result.warned("commits of `release` that `main` lacks")
    assert "commits of `release`" in session.server.open.description
    session.server.git("fetch", "-q", "origin")
    session.server.git("push", "-q", "origin", f"origin/{BRANCH}:refs/heads/stacked")
    assert session.run("echo a > a").warnings == []


def test_session_follows_a_pull_request_whose_base_was_changed(published):
    session = published()
    create_release_branch(session)
    session.run("echo a > a")
    server = session.server
    server.open.state = replace(server.open.state, base="release")
    assert session.run("git rebase -q origin/release").warnings == []
    assert (session.checkout.base_branch, server.files(BRANCH)) == ("release", {"app", "a", "legacy"})

    server.on("release", f"git merge -q --squash origin/{BRANCH} 2>&1")
    server.open.state = replace(server.open.state, status="merged", head=server.head())
    assert session.run("echo b > b").warnings == []
    assert server.open.base == "release"
    assert git(server.path, "diff", "--name-only", f"release...{BRANCH}").split() == ["b"]
