"""Push exactly the checked files, and leave no commit of OAH's own behind if that fails."""

import pytest

from oah.core.model.storage.session_file import Upload
from tests.support.agents.scripted_agent import reply
from tests.support.mocks.git_server import BRANCH
from tests.support.samples.git_repos import git

pytestmark = pytest.mark.expensive

COMMIT = "git add -A; git commit -qm"
TEXTS = "<commit-message>Work</commit-message><pr-title>Work</pr-title><pr-description>Text</pr-description>"


def with_hook(published, name, script, files=None, **fields):
    setup = f"mkdir -p .git/hooks; cp hook .git/hooks/{name}; chmod +x .git/hooks/{name}"
    files = {"app": b"1\n", "hook": f"#!/bin/sh\n{script}\n".encode(), **(files or {})}
    return published(files, setup=setup, hooks=True, **fields)


def show(session, path):
    return git(session.server.path, "show", f"{BRANCH}:{path}")


@pytest.mark.release
@pytest.mark.parametrize("fields", [{}, {"check": "echo formatted >> a"}, {"check": "true", "hooks": True}], ids=str)
def test_later_writes_stay_out_also_if_a_merge_repeats_the_check(published, fields):
    session = published(**fields)
    session.describe = lambda: TEXTS
    session.run("echo first > first")

    def write_meanwhile():
        session.server.on(BRANCH, "echo x > review")
        assert session.shell("echo 2 >> dev.log; echo x > late").returncode == 0
        return TEXTS

    session.describe = write_meanwhile
    result = session.run("echo 1 > dev.log; echo a > a")
    assert (result.error, result.warned("not published: `dev.log`, `late`")) == (None, True)
    assert (session.server.changes() - {"a"}, show(session, "dev.log")) == ({"first", "review", "dev.log"}, "1\n")
    assert session.run(None).error is None
    assert "late" in session.server.changes()


def test_commands_that_a_turn_leaves_running_stop_before_the_check(site):
    site.open_session(repository=site.repository(check="test -e stopped"))

    def leave_command(turn):
        program, close = turn.program, turn.program.close
        program.close = lambda grace: (program.shell("echo > stopped"), close(grace))[1]

    site.agent.will([leave_command, "echo >> app", reply(keep_warm=False)], reply(TEXTS))
    result = site.run(publish={})
    assert (result["code"], result["check"]["fix_turns"], site.server.subjects()) == (None, 0, ["Work"])


@pytest.mark.release
def test_upload_during_the_check_waits_for_the_next_publication(site):
    site.open_session(repository=site.repository(check="echo x > report"))
    site.run()
    top = site.worker.disk / "work" / site.session

    def upload_and_check(turn):
        for name in ("app", "uploaded"):
            (top / name).write_text("upload\n")
            site.store.uploads.record_written(site.session, Upload(name, b"upload\n"))
        return turn.program.execute(turn)

    site.commands.will(upload_and_check)
    site.agent.will("echo a > a", ":")
    assert site.run(publish={"title": "One"})["code"] is None
    assert site.server.changes() == {"a"}
    assert site.run(publish={"title": "Two"})["code"] is None
    assert site.server.changes() == {"a", "app", "uploaded"}


def test_hook_that_undoes_the_checks_edit_is_the_works_fault(published):
    strip = "sed -i 's/ *$//' generated; git add -u"
    session = with_hook(published, "pre-commit", strip, {"generated": b"1\n"}, check="sed 's/$/ /' app > generated")
    result = session.run("echo 2 > app")
    assert (result.code, "`generated`" in result.error, session.server.head()) == ("hook_failed", True, None)


@pytest.mark.parametrize(
    ("work", "meanwhile"),
    [
        pytest.param(":", None, id="plain"),
        pytest.param(":", BRANCH, id="after-a-merge"),
        pytest.param(f"echo b > b; {COMMIT} B", BRANCH, id="after-a-merge-with-the-agents-commit"),
        pytest.param("git merge -q --no-ff --no-commit origin/main 2>&1", None, id="concluding-a-merge"),
    ],
)
def test_file_of_a_refused_push_is_not_in_the_next_ones_history(published, work, meanwhile):
    session = with_hook(published, "pre-push", "test ! -e dump.sql")
    session.run("echo a > a")
    session.server.on("main", "echo x > later")
    during = meanwhile and (lambda: session.server.on(meanwhile, "echo x > review"))
    assert session.run(f"{work}; echo customers > dump.sql; echo c > c", during=during).code == "hook_failed"
    assert session.run("rm dump.sql").error is None
    expected = {"a", "c"} | ({"review"} if meanwhile else set()) | ({"b"} if "echo b" in work else set())
    assert (session.server.has_text("customers"), session.server.changes()) == (False, expected)


def test_refused_push_keeps_the_agents_choices_in_the_index(published):
    files = {".gitignore": b"*.env\n", "old.txt": b"1\n"}
    session = with_hook(published, "pre-push", "test ! -e dump.sql", files)
    choices = "echo 1 > a.env; git add -f a.env; echo old.txt >> .gitignore; git rm -q --cached old.txt"
    assert session.run(f"{choices}; echo customers > dump.sql; echo x > notes").code == "hook_failed"
    assert session.run("rm dump.sql; echo notes >> .gitignore").error is None
    assert session.server.changes() == {".gitignore", "a.env", "old.txt"}


def test_lock_of_a_killed_git_does_not_stop_the_push(published):
    session = published()
    result = session.run("echo a > a; touch -d '2 minutes ago' .git/index.lock")
    assert (result.error, session.server.changes()) == (None, {"a"})


@pytest.mark.parametrize(("is_merged", "code"), [(False, None), (True, "check_failed")])
def test_failing_work_needs_a_pull_request_that_is_still_open(published, is_merged, code):
    session = published(check="test ! -e broken")
    session.run("echo a > a")
    session.run("touch broken", publish=False)
    if is_merged:
        session.server.merge("squash", delete=False)
    before = session.server.head()
    session.publishing = {"pull_request": False}
    assert (session.run(None).code, session.server.head() == before) == (code, is_merged)
