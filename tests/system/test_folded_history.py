"""Gitea gets no line that the diff has hidden, and every other commit keeps its ID."""

import hashlib

import pytest

from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.servers.gitea import generate_key, gitea_server

pytestmark = pytest.mark.timeout(600)

FILES = {"app": b"1\n", ".gitattributes": b"*.csv filter=lfs -text\n"}
KEY = "echo hunter2 > s; c 'Add hunter2'"
KEYS_POINTER = hashlib.sha256(b"hunter2\n").hexdigest()


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture(scope="module")
def fleet(gitea, tmp_path_factory):
    env = {"OAH_WORKER__REPOSITORIES": gitea.url}
    with Fleet(tmp_path_factory.mktemp("fold") / "d", workers=1, lease_seconds=10, ready_within=120, env=env) as fleet:
        fleet.client.set_secret("GIT", gitea.token)
        yield fleet


class Work:
    """A shell's session on a new repository. In its scripts, `c MESSAGE` commits all files."""

    def __init__(self, fleet, gitea, **fields):
        self.client, self.repo = fleet.client, gitea.create(FILES)
        repository = {"url": self.repo.url, "secret": "GIT", **fields}
        self.id = self.client.create_session("shell", repository=repository)["id"]
        self.branch = f"oah/{self.id}"

    def finish(self, queued):
        run = self.client.wait(queued, timeout=300)
        assert run["error"] is None, self.client.output(run["id"])
        return run

    def turn(self, script):
        """Return the session's diff, whose `head` is the agent's last commit."""
        text = f'c() {{ git add -A; git commit -qm "$1"; }}; {script}'
        return self.finish(self.client.submit(self.id, text))["session_diff"]

    def publish(self, script):
        diff = self.turn(script)
        self.finish(self.client.publish(self.id, title="Mine", require_diff=diff["id"]))
        return diff["head"]

    def read_subjects(self):
        """Return the subjects of the branch's commits, oldest first. None of these commits has the key."""
        history = self.read("log", "-p", "-m", "--text")
        assert "hunter2" not in history and KEYS_POINTER not in history
        return self.read("log", "--reverse", "--no-merges", "--format=%s", "^origin/main").splitlines()

    def read(self, *arguments):
        self.repo.git("fetch", "-q")
        return self.repo.git(*arguments, f"origin/{self.branch}")


@pytest.fixture
def work(fleet, gitea):
    return Work(fleet, gitea)


@pytest.mark.parametrize(
    ("script", "subjects"),
    [
        pytest.param(f"{KEY}; echo env > s", ["Mine"], id="replaced"),
        pytest.param(f"{KEY}; rm s; echo b > b; c Remove", ["Mine"], id="deleted"),
        pytest.param(r"printf '\0hunter2' > s; c A; printf '\0' > s; c B", ["Mine"], id="binary"),
        pytest.param("echo hunter2 > s.csv; c A; echo env > s.csv; c B", ["Mine"], id="lfs"),
        pytest.param(f"echo a > a; c A; {KEY}; echo env > s; c Typo", ["A", "Mine"], id="typo"),
        pytest.param("echo 1 > a; c A; echo 2 >> a; c B; echo 3 >> a; c C", ["A", "B", "C"], id="clean"),
    ],
)
def test_hiding_commits_are_folded_and_the_next_push_is_a_fast_forward(work, script, subjects):
    head = work.publish(script)
    first = work.read("rev-parse")
    assert (work.read_subjects(), first == head) == (subjects, "Mine" not in subjects)
    assert work.repo.git("rev-parse", f"{first}^{{tree}}") != work.repo.git("rev-parse", "main^{tree}")
    assert work.turn(":")["head"] == first
    work.publish("echo more > more")
    assert first in work.read("rev-list")


def test_reverted_commit_stays_private(work):
    work.publish("echo a > s")
    work.turn(KEY)
    assert "unpushed_files" not in work.turn("git revert --no-edit HEAD")
    work.publish("echo b > b")
    assert work.read_subjects() == ["Mine", "Mine"]


@pytest.mark.parametrize(
    "move",
    [
        "git merge origin/main; echo both > app; c Merge",
        "git rebase origin/main; echo both > app; git add app; GIT_EDITOR=true git rebase --continue",
    ],
    ids=["merge", "rebase"],
)
def test_fold_across_a_conflict_keeps_the_base(work, move):
    work.turn(f"echo mine > app; {KEY}")
    work.repo.push_as_person("main", "app", "theirs")
    work.publish(f"{move}; echo env > s")
    assert (work.read_subjects(), work.repo.changes(work.id)) == (["Mine"], {"app": "both", "s": "env"})
    assert work.repo.git("rev-parse", "origin/main") in work.read("rev-list")


def test_rebased_published_series_is_not_folded(work):
    work.publish("echo 1 > a; c A")
    work.publish("echo 2 > a; c B")
    work.repo.push_as_person("main", "later", "x")
    assert work.publish("git rebase -q origin/main") == work.read("rev-parse")
    assert work.read_subjects() == ["A", "B"]


@pytest.mark.parametrize("move", [":", "git rebase -q origin/main"])
def test_persons_commit_keeps_its_id(work, move):
    work.publish("echo a > a")
    work.turn(KEY)
    work.repo.push_as_person(work.branch, "p", "person")
    theirs = work.read("rev-parse")
    work.repo.push_as_person("main", "later", "x")
    work.publish(f"{move}; echo env > s")
    assert (work.read_subjects()[-1], theirs in work.read("rev-list")) == ("Mine", True)


def test_fold_is_signed_passes_the_hook_and_survives_a_killed_worker(fleet, gitea, tmp_path):
    fleet.client.set_secret("SIGNING", generate_key(tmp_path / "key").read_text())
    pause = "if grep -q Mine $1 && mkdir .git/paused; then sleep 600; fi"
    hook = f"mkdir -p .git/hooks; echo '{pause}; echo By: hook >> $1' > .git/hooks/commit-msg; chmod +x .git/hooks/*"
    work = Work(fleet, gitea, signing_secret="SIGNING", hooks=True, setup=hook)
    script = "echo hunter2 > s; git add s; git commit -qm Key; echo env > s; git commit -qam Env; echo x >> .git/turns"
    queued = fleet.client.submit(work.id, script, publish={"title": "Mine"}, recovery={"strategy": "requeue_running"})
    [paused] = eventually(lambda: [*fleet.data_dir.glob(f"work/{work.id}/.git/paused")], within=120, every=0.2)
    fleet.kill("worker-1")
    fleet.restart("worker-1")
    assert (work.finish(queued)["attempt"], paused.with_name("turns").read_text()) == (2, "x\n")
    assert (work.read_subjects(), work.repo.changes(work.id)) == (["Mine"], {"s": "env"})
    commit = work.read("cat-file", "commit")
    assert "By: hook" in commit and "BEGIN SSH SIGNATURE" in commit


def test_key_in_a_message_is_shown_before_it_is_pushed(work):
    assert work.turn("echo a > a; c 'Use hunter2'")["commit_messages"] == ["Use hunter2"]
