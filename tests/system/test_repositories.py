"""Take private repositories on Gitea to pull requests, on workers with the chart's storage, users and capabilities."""

import os
import shutil
import subprocess
import sys

import pytest

from oah.bus import Caller
from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.harnesses.bus import open_engine, send
from tests.support.harnesses.file_exchange import Side
from tests.support.harnesses.privileges import AGENT_USER, CHART, starter
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.samples.git_repos import git
from tests.support.samples.repository_shapes import SHAPES
from tests.support.servers.gitea import generate_key, gitea_server

pytestmark = pytest.mark.timeout(600)

FILES = {"app.txt": b"one\n", "lock": b"v1\n"}
PULL_REQUEST = {"pull_request": True}
CLOSED_PORT = f"http://127.0.0.1:{free_port()}"


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture(scope="module")
def fleet(gitea, postgres_server):
    env = {**AGENT_USER, "OAH_WORKER__REPOSITORIES": f"{gitea.url}/bot/,{gitea.ssh_url},{CLOSED_PORT}"}
    with fleet_with_separate_disks(postgres_server, env, worker_starter=starter(CHART)) as fleet:
        fleet.client.set_secret("GIT", gitea.token)
        yield fleet


@pytest.fixture
def repo(gitea):
    return gitea.create(FILES)


def open_session(fleet, repo, env=None, **fields):
    return fleet.client.create_session("shell", env=env, repository={"url": repo.url, "secret": "GIT", **fields})["id"]


def finish(fleet, receipt, error=None):
    run = fleet.client.wait(receipt["id"], timeout=300)
    assert (run["error"] or {}).get("code") == error, (run["error"], fleet.client.output(run["id"]))
    return run


def turn(fleet, session, script, error=None, **options):
    return finish(fleet, fleet.client.submit(session, script, **options), error)


def oah(fleet, cwd, *arguments):
    env = {"PATH": os.environ["PATH"], "OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, cwd=cwd, env=env, input="", capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def test_commands_go_from_a_url_to_one_pull_request_without_generated_files(fleet, repo):
    setup = "mkdir deps node_modules; echo x | tee deps/a node_modules/a; echo v2 > lock; echo x > config"
    oah(
        fleet,
        repo.clone,
        "repo",
        "add",
        "shop",
        repo.url,
        "--secret",
        "GIT",
        "--setup",
        setup,
        "--check",
        "date +%N > log",
    )
    shown = oah(fleet, repo.clone, "exec", "--agent", "shell", "--repo", "shop", "--pr", "cat deps/a > app.txt")
    [pull_request], [run] = repo.pull_requests(), fleet.client.runs(limit=1)
    session = run["session_id"]
    assert "not published: `config`, `deps/`, `lock`, `log`, `node_modules/`" in shown
    assert "leaves out: `config`, `deps/`, `lock`, `log`, `node_modules/`" in pull_request["body"]
    assert "check: passed" in shown and pull_request["html_url"] in shown
    assert (repo.changes(session), run["diff"]["files"]) == ({"app.txt": "x"}, 1)
    assert [step["name"] for step in fleet.client.steps(run["id"]) if step["kind"] == "step"] == [
        "checkout",
        "setup",
        "check",
        "publish",
    ]

    turn(fleet, session, "echo mine | tee config deps/b")
    assert pull_request["html_url"] in oah(fleet, repo.clone, "session", "publish", session, "--title", "Configure")
    assert repo.changes(session) == {"app.txt": "x", "config": "mine", "deps/b": "mine"}
    assert [each["title"] for each in repo.pull_requests()] == ["Configure"]
    checkout = fleet.client.session(session)["checkout"]
    assert (checkout["base_commit"], checkout["pull_request_url"]) == (
        repo.git("rev-parse", "main"),
        pull_request["html_url"],
    )
    oah(fleet, repo.clone, "session", "apply", session)
    assert repo.git("status", "--short").split() == ["M", "app.txt", "??", "config", "??", "deps/"]
    fleet.client.delete_repository("shop")


def test_unchanged_or_failing_work_is_not_presented_as_passing(fleet, repo):
    session = open_session(fleet, repo, check="grep good app.txt\ntrue")
    run = turn(fleet, session, "true", publish=PULL_REQUEST)
    assert (run["check"]["status"], run["publication"]["commit"]) == ("not_run", None)
    assert (
        turn(fleet, session, "echo bad > app.txt", "check_failed", publish=PULL_REQUEST)["check"]["status"] == "failed"
    )
    assert turn(fleet, session, "true")["check"]["status"] == "failed"
    assert repo.pull_requests() == []
    finish(fleet, fleet.client.publish(session, pull_request=True))
    assert [(each["draft"], "**failed**" in each["body"]) for each in repo.pull_requests()] == [(True, True)]
    turn(fleet, session, "echo good > app.txt", publish={})
    assert [(each["draft"], "passed" in each["body"]) for each in repo.pull_requests()] == [(False, True)]
    assert turn(fleet, session, "echo bad > app.txt; false", "exit_nonzero")["check"]["status"] == "not_run"
    assert fleet.client.session(session)["checkout"]["check"] == "not_run"


def test_follow_up_after_a_squash_merge_has_only_the_new_change(fleet, repo):
    session = open_session(fleet, repo)
    turn(fleet, session, "echo two >> app.txt; echo a > a", publish={})
    repo.git("fetch", "-q")
    repo.git("merge", "--squash", f"origin/oah/{session}")
    repo.git("commit", "-qm", "Squash")
    repo.git("push", "-q", "origin", "main", f":oah/{session}")
    turn(fleet, session, "echo three >> app.txt", publish={})
    assert repo.changes(session) == {"app.txt": "one\ntwo\nthree"}

    repo.push_as_person("main", "unrelated", "person")
    turn(fleet, session, "echo b > b", publish={})
    assert repo.changes(session).keys() == {"app.txt", "b"}


def test_each_pull_request_of_a_session_holds_only_unmerged_work(fleet, gitea, repo):
    session = open_session(fleet, repo)
    pulls = f"/repos/bot/{repo.name}/pulls"
    turn(fleet, session, "echo agent > app.txt", publish=PULL_REQUEST)
    repo.push_as_person(f"oah/{session}", "app.txt", "reviewed")  # Only the forge can tell that this was merged.
    merge = {"Do": "squash", "delete_branch_after_merge": True}
    eventually(
        lambda: (
            gitea.call("GET", f"{pulls}/1")["head"]["sha"] == repo.git("rev-parse", "HEAD")
            and gitea.call("GET", f"/repos/bot/{repo.name}/git/refs/pull/1/head")[0]["object"]["sha"]
            == repo.git("rev-parse", "HEAD")
            and gitea.http.post(f"{pulls}/1/merge", json=merge).is_success
        ),
        within=120,
        every=0.5,
    )
    repo.push_as_person("main", "app.txt", "one\n")
    run = turn(fleet, session, "grep -x one app.txt && echo b > b", publish=PULL_REQUEST)
    assert (repo.changes(session), run["session_diff"]["files"], run["warnings"]) == ({"b": "b"}, 1, [])

    gitea.call("PATCH", f"{pulls}/2", state="closed")
    assert turn(fleet, session, "true", publish=PULL_REQUEST)["publication"]["pull_request_url"] is None
    shown = oah(fleet, repo.clone, "session", "publish", session, "--pr")
    third = gitea.call("GET", f"{pulls}/3")
    assert third["html_url"] in shown and "proposed again" in third["body"]


def test_rebase_uses_the_current_base_branch_and_the_diff_leaves_it_out(fleet, repo):
    identity = {f"GIT_{role}_EMAIL": "dev@example.test" for role in ("AUTHOR", "COMMITTER")}
    session = open_session(fleet, repo, env=identity)
    turn(fleet, session, "echo a > a; git add a; git commit -qm A")
    repo.push_as_person("main", "upstream", "person")
    repo.git("branch", "-f", "main")
    run = turn(fleet, session, "git rebase origin/main && cp upstream b", publish={})
    assert (repo.changes(session), run["session_diff"]["files"]) == ({"a": "a", "b": "person"}, 2)
    assert repo.git("log", "-2", "--format=%ae %ce", f"origin/oah/{session}").split() == ["dev@example.test"] * 4


@pytest.mark.parametrize("disk", ["kept", "lost"])
def test_run_resumes_at_the_check_after_its_worker_is_killed(fleet, repo, disk):
    fleet.client.set_secret("CHECK", "sleep 600")
    session = open_session(fleet, repo, env={"CHECK": {"secret": "CHECK"}}, check="$CHECK")
    run = fleet.client.submit(session, "date +%N | tee -a turns", publish=PULL_REQUEST)["id"]
    eventually(lambda: "check" in [step["name"] for step in fleet.client.steps(run)], within=120, every=0.2)
    worker = fleet.worker_of(fleet.client.attempts(run)[0]["worker_id"])
    disk_path = fleet.data_dir.with_name(worker)
    [written] = [path.read_text().strip() for path in disk_path.glob(f"work/{session}/turns")]
    fleet.client.set_secret("CHECK", "test -s turns")
    fleet.kill(worker)
    if disk == "lost":
        shutil.move(disk_path, disk_path.with_name("lost-during-the-check"))
    fleet.restart(worker)
    assert finish(fleet, {"id": run})["attempt"] == 2
    assert (repo.changes(session), fleet.client.output(run).strip()) == ({"turns": written}, written)


def test_requeue_of_a_completed_run_repeats_the_turn(fleet, repo):
    session = open_session(fleet, repo)
    run = turn(fleet, session, "echo x >> turns; wc -l < turns", publish={})
    finish(fleet, fleet.client.requeue(run["id"]))
    assert (repo.changes(session), fleet.client.output(run["id"]).strip()) == ({"turns": "x\nx"}, "2")


def test_a_persons_commits_survive_amends_resets_and_conflicts(fleet, repo):
    session = open_session(fleet, repo)
    branch = f"oah/{session}"
    turn(fleet, session, "echo two > app.txt", publish={})
    turn(fleet, session, "git commit --amend -m Amended", publish={})
    assert repo.commits(session) == ["Amended"]
    repo.push_as_person(branch, "review.txt", "person")
    turn(fleet, session, "cat review.txt && echo three > app.txt", publish={})
    turn(fleet, session, "git reset --hard origin/main; echo x > other", publish={})
    assert repo.changes(session) == {"app.txt": "three", "other": "x", "review.txt": "person"}

    turn(fleet, session, "echo agent > app.txt")
    repo.push_as_person(branch, "app.txt", "person")
    finish(fleet, fleet.client.publish(session), "publish_conflict")
    assert repo.changes(session)["app.txt"] == "person"
    turn(fleet, session, f"git merge origin/{branch}; true", "publish_incomplete", publish={})
    turn(fleet, session, "echo both > app.txt; git add app.txt", publish={})
    assert (repo.changes(session)["app.txt"], repo.git("rev-list", "--count", "origin/main")) == ("both", "1")


@pytest.mark.parametrize(
    "unpublished",
    ["true", "echo two > app.txt", "echo two > app.txt; git commit -qm Two app.txt"],
    ids=["none", "edit", "commit"],
)
def test_commits_that_a_person_removes_stay_removed(fleet, repo, unpublished):
    session = open_session(fleet, repo, setup="echo v2 > lock")
    branch = f"oah/{session}"
    turn(fleet, session, "echo a > a; echo x > private", publish={})
    turn(fleet, session, unpublished)
    repo.git("fetch", "-q")
    repo.git("checkout", "-q", branch)
    repo.git("rm", "-q", "private")
    repo.git("commit", "-q", "--amend", "-m", "Cleaned")
    repo.git("push", "-qf", "origin", branch)
    turn(fleet, session, "test ! -e private && grep v2 lock && echo b > b", publish={"title": "B"})
    changes = {"a": "a", "b": "b"} | ({"app.txt": "two"} if "two" in unpublished else {})
    commits = ["B", *(["Two"] if "Two" in unpublished else []), "Cleaned"]
    assert (repo.changes(session), repo.commits(session)) == (changes, commits)

    turn(fleet, session, "echo x > unwanted", publish={})
    repo.git("fetch", "-q")
    repo.git("push", "-qf", "origin", f"origin/{branch}~:{branch}")
    finish(fleet, fleet.client.publish(session))
    assert (repo.changes(session), repo.commits(session)) == (changes, commits)


def test_conflict_with_a_forced_push_keeps_the_agents_edit_and_names_the_remedy(fleet, repo):
    session = open_session(fleet, repo)
    turn(fleet, session, "echo two > app.txt", publish={})
    turn(fleet, session, "echo agent > app.txt")
    repo.git("checkout", "-q", "--detach")
    repo.git("commit", "-q", "--allow-empty", "-m", "Start over")
    repo.git("push", "-qf", "origin", f"HEAD:oah/{session}")
    turn(fleet, session, 'grep -x agent app.txt && test "$(git status -s; git stash list)" = " M app.txt"')
    remedy = finish(fleet, fleet.client.publish(session, title="Mine"), "publish_conflict")["error"]["message"]
    turn(fleet, session, f"{remedy.split('`')[-2]} -X theirs", publish={})
    assert (repo.changes(session), repo.commits(session)) == ({"app.txt": "agent"}, ["Mine", "Start over"])


def test_work_on_a_new_branch_does_not_replace_the_published_work(fleet, repo):
    session = open_session(fleet, repo)
    turn(fleet, session, "git switch -c first; echo a > a", publish={})
    turn(fleet, session, "git switch -c second origin/main; echo b > b", publish={})
    assert repo.changes(session) == {"a": "a", "b": "b"}


def test_the_agents_own_commit_leaves_out_the_setups_files(fleet, repo):
    setup = "mkdir gen; echo x | tee .env 'a [1] ' gen/a config cache"
    session = open_session(fleet, repo, setup=setup, check="echo x > generated")
    turn(fleet, session, "echo a > a")
    edits = "echo mine | tee config cache; echo cache > .gitignore"
    run = turn(fleet, session, f"{edits}; git add -A; git commit -m Mine", publish={})
    assert repo.changes(session) == {"a": "a", "config": "mine", ".gitignore": "cache", "generated": "x"}
    assert (run["diff"]["files"], run["session_diff"]["files"]) == (3, 4)

    turn(fleet, session, "echo mine > .env")
    repo.push_as_person(f"oah/{session}", ".env", "person")
    turn(fleet, session, "grep mine .env", "publish_conflict", publish={})


def test_agent_can_resolve_a_conflict_with_the_newer_base_branch(fleet, repo):
    session = open_session(fleet, repo)
    turn(fleet, session, "echo agent > app.txt", publish={})
    repo.push_as_person("main", "app.txt", "person")
    turn(fleet, session, "git merge origin/main; echo both > app.txt; git add app.txt", publish={})
    assert repo.changes(session) == {"app.txt": "both"}
    assert repo.git("merge-base", "origin/main", f"origin/oah/{session}") == repo.git("rev-parse", "origin/main")


def test_a_persons_submodule_update_is_checked_out_and_never_reverted(fleet, gitea, repo):
    library = gitea.create({"lib.txt": b"1"})
    repo.git("submodule", "-q", "add", f"../{library.name}.git", "my lib")
    repo.git("commit", "-qm", "Add the library")
    repo.git("push", "-q", "origin", "main")
    session = open_session(fleet, repo)
    branch = f"oah/{session}"

    def update_library(on, version):
        library.push_as_person("main", "lib.txt", version)
        repo.git("fetch", "-q")
        repo.git("checkout", "-q", "--detach", f"origin/{on}")
        repo.git("-C", "my lib", "pull", "-q", "origin", "main")
        repo.git("commit", "-qam", "Update the library")
        repo.git("push", "-q", "origin", f"HEAD:{on}")

    def published():
        repo.git("fetch", "-q")
        return repo.git("rev-parse", f"origin/{branch}:my lib"), repo.git("show", f"origin/{branch}:seen")

    turn(fleet, session, "cat */lib.txt > seen", publish={})
    update_library(branch, "2")
    turn(fleet, session, "cat */lib.txt > seen", publish={})
    assert published() == (library.git("rev-parse", "HEAD"), "2")

    update_library("main", "3")
    turn(fleet, session, "git merge --no-edit origin/main", "publish_incomplete", publish={})
    turn(fleet, session, "git submodule update && cat */lib.txt > seen", publish={})
    assert published() == (library.git("rev-parse", "HEAD"), "3")


def test_credentials_stay_away_from_the_agent_and_secrets_from_the_server(fleet, gitea, repo):
    fleet.client.set_secret("KEY", "dummy-provider-key")
    session = open_session(fleet, repo, env={"KEY": {"secret": "KEY"}}, setup="env > ~/setup.env")
    hook = "mkdir -p .git/hooks; echo 'env > ~/hook.env' > .git/hooks/pre-push; chmod +x .git/hooks/pre-push"
    turn(
        fleet, session, f"{hook}; git config url.{CLOSED_PORT}.insteadOf {gitea.url}; env > ~/env; date > a", publish={}
    )

    def search():
        """Return whether the search was complete. A file can vanish while the worker builds a spare directory."""
        done = subprocess.run(["grep", "-rlF", gitea.token, fleet.data_dir.parent], stdout=subprocess.PIPE, text=True)
        found.extend(done.stdout.split())
        return done.returncode != 2

    found = []
    eventually(search, within=60)
    assert found == []
    assert gitea.token not in fleet.report(last=10_000)
    turn(fleet, session, "echo $KEY > leak", "publish_contains_secret", publish={})
    turn(fleet, session, "rm leak; date > b", publish={})
    history = "echo $KEY > leak; git add leak; git commit -m add; rm leak"
    assert "folded" in str(turn(fleet, session, history, publish={})["warnings"])
    assert len(repo.commits(session)) == 2


def test_replaced_line_stays_private_and_earlier_commits_keep_their_ids(fleet, repo):
    session = open_session(fleet, repo)
    first = turn(fleet, session, "echo a > a; git add a; git commit -qm A; git rev-parse HEAD")
    turn(fleet, session, "echo KEY=hunter2 > settings; git add settings; git commit -qm 'Add hunter2'")
    turn(fleet, session, "echo KEY=env > settings")
    finish(fleet, fleet.client.publish(session, title="Read the key"))
    assert repo.commits(session) == ["Read the key", "A"]
    history = repo.git("log", "-p", f"origin/oah/{session}")
    assert ("hunter2" in history, fleet.client.output(first["id"]).strip() in history) == (False, True)


def test_each_failure_before_the_turn_has_its_own_error(fleet, gitea, repo):
    fleet.client.set_secret("WRONG", "dummy-wrong-token")
    cases = [
        ("repository_unreachable", {"url": f"{CLOSED_PORT}/bot/a.git", "secret": None}),
        ("repository_authentication", {"secret": "WRONG"}),
        ("repository_authentication", {"secret": None}),
        ("secret_missing", {"secret": "NONE"}),
        ("repository_ref_not_found", {"ref": "nope"}),
        ("repository_not_found", {"url": f"{gitea.url}/bot/nope.git"}),
        ("repository_forbidden", {"url": f"{gitea.url}/other/a.git"}),
        ("repository_untrusted", {"url": f"{gitea.ssh_url}/bot/{repo.name}.git", "secret": None}),
        ("setup_failed", {"setup": "exit 3"}),
        ("setup_failed", {"setup": "sleep 600", "timeout_seconds": 1}),
    ]
    for code, receipt in [
        (code, fleet.client.submit(open_session(fleet, repo, **fields), "true")) for code, fields in cases
    ]:
        finish(fleet, receipt, code)


@pytest.mark.parametrize("name", ["setup", "check"])
def test_cancel_stops_a_command_and_publishes_nothing(fleet, repo, name):
    run = fleet.client.submit(open_session(fleet, repo, **{name: "sleep 600"}), "date > a", publish=PULL_REQUEST)["id"]
    eventually(lambda: name in [step["name"] for step in fleet.client.steps(run)], within=120, every=0.2)
    fleet.client.cancel(run)
    assert (fleet.client.wait(run, timeout=120)["status"], repo.pull_requests()) == ("cancelled", [])


@pytest.mark.parametrize("transport", ["http", "ssh"])
def test_submodules_and_lfs_files_arrive_and_lfs_changes_are_pushed(fleet, gitea, repo, transport):
    library = gitea.create({"lib.txt": b"library\n"})
    repo.git("submodule", "-q", "add", f"../{library.name}.git", "lib")
    private = gitea.create({"private.txt": b"1"})
    repo.git("submodule", "-q", "add", f"../{private.name}.git", "skipped")
    for name, value in {
        "skipped.url": f"{gitea.url}/other/forbidden.git",
        "skipped.update": "none",
        "lib.url": library.url.replace("//", "//org@"),
    }.items():
        repo.git("config", "-f", ".gitmodules", f"submodule.{name}", value)
    repo.git("lfs", "install", "--local")
    repo.git("lfs", "track", "*.csv")
    (repo.clone / "a.csv").write_text("data\n")
    repo.git("add", "-A")
    repo.git("commit", "-qm", "Add data")
    repo.git("push", "-q", "origin", "main:release")
    fields = {"ref": "release"}
    if transport == "ssh":
        fleet.client.set_secret("SSH", gitea.add_ssh_key())
        fields |= {"url": f"{gitea.ssh_url}/bot/{repo.name}.git", "secret": "SSH", "known_hosts": gitea.known_hosts}
        fields |= {"api_secret": "GIT", "web_url": repo.url}
    session = open_session(fleet, repo, **fields)
    turn(fleet, session, "cat a.csv lib/lib.txt > b.csv", publish=PULL_REQUEST)
    assert [each["base"]["ref"] for each in repo.pull_requests()] == ["release"]
    assert repo.changes(session)["b.csv"].startswith("version ")
    repo.push_as_person(f"oah/{session}", "c.csv", "person\n")
    assert (repo.clone / "b.csv").read_text() == "data\nlibrary\n"
    turn(fleet, session, "grep person c.csv && date > lib/lib.txt", "publish_incomplete", publish={})


def test_lfs_files_of_the_sessions_diff_are_those_of_the_pushed_commit(fleet, repo):
    shape = SHAPES["lfs"]
    Side(repo.clone.parent, "person", repo.clone).shell(f"{shape.committed}; git add -A; git commit -qm data")
    repo.git("push", "-q", "origin", "main")
    session = open_session(fleet, repo)
    turn(fleet, session, f"{shape.agent}; echo new > o.csv")
    git(repo.clone, "apply", stdin=fleet.client.session_diff(session))
    repo.git("add", "-A")
    reviewed = repo.git("write-tree")
    turn(fleet, session, "true", publish={})
    repo.git("fetch", "-q")
    assert repo.git("rev-parse", f"origin/oah/{session}^{{tree}}") == reviewed


def test_lfs_files_use_the_allowed_server_that_lfsconfig_names(fleet, gitea, repo):
    storage = gitea.create(FILES)
    address = f"{storage.url}/info/lfs"
    repo.git("lfs", "install", "--local")
    repo.git("lfs", "track", "*.csv")
    repo.git("config", "-f", ".lfsconfig", "lfs.url", address)
    repo.git("config", "lfs.url", address.replace("//", f"//bot:{gitea.token}@"))
    (repo.clone / "a.csv").write_text("elsewhere\n")
    repo.git("add", "-A")
    repo.git("commit", "-qm", "Add data")
    repo.git("push", "-q", "origin", "main")
    session = open_session(fleet, repo)
    turn(fleet, session, "cat a.csv a.csv > b.csv", publish={})
    repo.git("fetch", "-q")
    repo.git("checkout", "-q", f"origin/oah/{session}")
    assert (repo.clone / "b.csv").read_text() == "elsewhere\n" * 2


def test_fork_publishes_its_own_branch(fleet, repo):
    session = open_session(fleet, repo)
    turn(fleet, session, "echo a > a", publish=PULL_REQUEST)
    fork = fleet.client.fork_session(session)["id"]
    turn(fleet, fork, "git branch --show-current > b", publish=PULL_REQUEST)
    assert (repo.changes(session), repo.changes(fork)) == ({"a": "a"}, {"a": "a", "b": f"oah/{fork}"})
    assert len(repo.pull_requests()) == 2


def test_persons_pull_request_is_continued_under_the_stored_repositorys_current_rules(fleet, gitea):
    repo, client = gitea.create({"api/app.txt": b"one\n"}), fleet.client
    repo.git("push", "-q", "origin", "main:feature/login")
    repo.push_as_person("feature/login", "api/login", "person")
    pulls, texts = f"/repos/bot/{repo.name}/pulls", {"title": "Log in", "body": "Mine"}
    opened = {"head": "feature/login", "base": "main", **texts}
    eventually(lambda: gitea.http.post(pulls, json=opened).is_success, within=120, every=0.5)
    client.set_secret("SIGNING", generate_key(repo.clone.with_suffix(".key")).read_text())
    client.set_repository("rules", repo.url, secret="GIT", directory="api")
    session = client.create_session("shell", repository={"name": "rules", "pull_request": 1})["id"]
    gitea.call("POST", f"/repos/bot/{repo.name}/issues/1/comments", body="Nearly there")
    on_line = {"path": "api/login", "new_position": 1, "body": "Copy this"}
    gitea.call("POST", f"{pulls}/1/reviews", event="COMMENT", body="One request", comments=[on_line])
    shown = client.output(turn(fleet, session, "cp login copy; cat ../.git/oah-review.md")["id"])
    assert all(each in shown for each in ("> Nearly there", "> One request", "on api/login:1", "> Copy this"))

    gitea.call("PATCH", f"/repos/bot/{repo.name}", name=f"{repo.name}-new")
    url, pulls = repo.url.replace(repo.name, f"{repo.name}-new"), pulls.replace(repo.name, f"{repo.name}-new")
    hook = "cd ../.git; mkdir -p hooks; echo 'echo By: $OAH_SCRATCH >> $1' > hooks/commit-msg; chmod +x hooks/*"
    rules = ("--signing-secret", "SIGNING", "--author", "Bot <bot@example.test>", "--hooks", "--setup", hook)
    oah(fleet, repo.clone, "repo", "add", "rules", url, "--secret", "GIT", *rules)
    run = turn(fleet, session, "true", publish={"pull_request": True, "draft": True})
    [found] = gitea.call("GET", pulls)
    assert (found["title"], found["body"].split()[0]) == ("WIP: Log in", "Mine")
    assert (run["publication"]["branch"], run["publication"]["pull_request_url"]) == (
        "feature/login",
        found["html_url"],
    )
    repo.git("fetch", "-q", url.replace("//", f"//bot:{gitea.token}@"), "feature/login")
    commit = repo.git("cat-file", "commit", "FETCH_HEAD")
    assert all(each in commit for each in ("committer Bot <bot@example.test>", "BEGIN SSH SIGNATURE", "By: /"))
    assert repo.git("show", "FETCH_HEAD:api/copy") == "person"

    fork = client.fork_session(session)["id"]
    run = turn(fleet, fork, "git branch --show-current", publish={})
    assert run["publication"]["branch"] == client.output(run["id"]).strip() == f"feature/login-{fork}"
    client.delete_repository("rules")


def test_schedule_opens_a_pull_request(fleet, repo):
    session = {"agent": "shell", "repository": {"url": repo.url, "secret": "GIT"}, "auto_publish": "pull_request"}
    fleet.client.create_schedule("nightly", "0 3 * * *", session=session, run={"input": "date > a"}, paused=True)
    run = finish(fleet, {"id": fleet.client.trigger_schedule("nightly")["run_id"]})
    assert [each["html_url"] for each in repo.pull_requests()] == [run["publication"]["pull_request_url"]]


def test_bus_request_opens_a_pull_request(fleet, repo, tmp_path):
    options = {"session": {"repository": {"url": repo.url, "secret": "GIT"}}, "run": {"publish": PULL_REQUEST}}
    with open_engine(f"sqlite:///{tmp_path}/app.db") as engine:
        caller = Caller(engine, fleet.plan.redis_url, key=fleet.key)
        caller.create_tables()
        with caller:
            response = caller.wait(send(caller, engine, "date > a", capability="shell", **options).id, 120)
    assert (response.status, len(repo.pull_requests())) == ("completed", 1)


def test_batch_gives_one_pull_request_and_commit_per_prompt_while_workers_are_killed(fleet, repo, tmp_path):
    (tmp_path / "prompts.jsonl").write_text("".join(f'{{"input": "date +%N > f{n}"}}\n' for n in range(20)))
    oah(
        fleet,
        tmp_path,
        "run",
        "batch",
        "prompts.jsonl",
        "--agent",
        "shell",
        "--repo",
        repo.url,
        "--repo-secret",
        "GIT",
        "--pr",
    )
    runs = fleet.client.runs(limit=20)
    for worker, pushed in (("worker-1", 2), ("worker-2", 10)):
        eventually(
            lambda n=pushed: len(repo.git("ls-remote", "--heads", "origin").splitlines()) > n, within=200, every=0.1
        )
        fleet.kill(worker)
        shutil.move(fleet.data_dir.with_name(worker), fleet.data_dir.with_name(f"lost-{worker}"))
        fleet.restart(worker)
    assert max(finish(fleet, run)["attempt"] for run in runs) > 1
    assert sorted(each["head"]["ref"] for each in repo.pull_requests()) == sorted(
        f"oah/{run['session_id']}" for run in runs
    )
    assert [len(repo.commits(run["session_id"])) for run in runs] == [1] * 20
