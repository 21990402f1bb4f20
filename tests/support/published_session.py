"""Drive the repository workflow with real git, a plain git server, an optional forge and two workers' disks."""

import contextlib
import json
import os
import shutil
import subprocess
from dataclasses import asdict, dataclass, field
from datetime import timedelta
from types import SimpleNamespace

from oah.adapters.git.checkouts import GitCheckouts
from oah.adapters.homes.setup_cache import BlobSetupCaches
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.repository import Checkout, FinishedTurn, GitRepository, from_stored
from oah.errors import AgentError
from oah.services.repositories.descriptions import PublishRequest
from oah.services.repositories.workflow import RepositoryWorkflow
from tests.support.git_server import SSH, Server


class Killed(BaseException):
    """The worker died."""


@dataclass
class Result:
    error: AgentError | None = None
    warnings: list = field(default_factory=list)
    commit: str | None = None
    url: str | None = None
    check: str | None = None
    turns: int = 0
    checks: int = 0
    attempts: int = 0

    @property
    def code(self):
        return self.error and self.error.code

    def warned(self, *words):
        return any(all(word in each for word in words) for each in self.warnings)


class PublishedSession:
    """One session. It takes the worker's part of each run, and implements `AttemptTools`.

    `publishing` has further fields of each request, `describe` returns the agent's texts, and `values` has secrets.
    `blobs` turns the setup cache on. `origin` has the arguments for a run that a watched repository asked for.
    """

    def __init__(self, root, files=None, *, forge=True, env=None, secrets=None, **fields):
        self.root, self.forge, self.env, self.secrets = root, forge, env or {}, secrets or {}
        self.server = Server(root, files or {"app": b"1\n2\n3\n4\n5\n6\n7\n8\n9\n"})
        self.server.after_call = self._may_die
        self.tools = root / "bin"
        (root / "bin").mkdir()
        (root / "bin/ssh").write_text(SSH)
        (root / "bin/ssh").chmod(0o755)
        self.repository = GitRepository(url=f"ssh://127.0.0.1{self.server.path}", api_secret="TOKEN", **fields)
        self.stored, self.disk, self.runs, self.requeues = None, "first", 0, 0
        self.publishing, self.describe, self.prompts, self.values = {}, None, [], {}
        self.origin, self.mid_turn = {}, False
        self.blobs, self.limit, self.hosts, self.proxy_url = None, 2**30, None, None
        self.paused, self.unsaved, self._omitted = [], (), ()
        self._steps_left, self._result = None, Result()

    @property
    def work(self):
        return self.root / self.disk / "work"

    def run(self, script, *, publish=True, during=None, kill_at=None, move=False):
        """Run a turn, or only publish if `script` is None.

        `during` is called while the agent works. The worker dies at the step `kill_at` after the turn, which is a
        number or a condition, and with `move` the other worker recovers the run.
        """
        self.runs += 1
        self.requeues = 0
        return self._finish(script, publish, during, kill_at, move)

    def requeue(self, script, *, during=None, kill_at=None):
        """Requeue the last run manually, which keeps its ID."""
        self.requeues += 1
        return self._finish(script, True, during, kill_at, False)

    def _finish(self, script, publish, during, kill_at, move):
        result = self._result = Result()
        try:
            try:
                self._attempt(script, publish, during, kill_at)
            except Killed:
                self._steps_left = None
                _copy(self.root / "at-death", self.work)
                if move:
                    self.move()
                self._attempt(script, publish, None, None)
        except AgentError as error:
            result.error = error
        self._steps_left = None
        self.save_files()
        return result

    def move(self):
        """Continue on the other worker, from the last snapshot, which lacks the directories in `unsaved`."""
        self.disk = "second" if self.disk == "first" else "first"
        _copy(self.root / "snapshot", self.work)
        self._omitted = tuple(each for each in self.unsaved if (self.work / each).exists())
        for each in self._omitted:
            shutil.rmtree(self.work / each)

    def shell(self, script):
        env = {"PATH": os.environ["PATH"], "HOME": str(self.work.with_name("home")), "GIT_EDITOR": "true", **self.env}
        return subprocess.run(["sh", "-ec", script], cwd=self.work, env=env, capture_output=True, text=True)

    def _attempt(self, script, publish, during, kill_at):
        result, run_id = self._result, f"run_{self.runs}"
        result.attempts, result.warnings = result.attempts + 1, []
        checkout = self.stored and from_stored(Checkout, json.loads(self.stored))
        env = self.env | {name: {"secret": name} for name in self.secrets}
        session = SimpleNamespace(id="ses_1", workspace_id="default", checkout=checkout, env=env, options={})
        checkouts = GitCheckouts(
            caches=self.work.with_name("caches"),
            allowed=("ssh://",),
            user=AgentUser(),
            search_path=f"{self.tools}:{os.environ['PATH']}",
            timeout=timedelta(minutes=2),
        )
        place = SimpleNamespace(cwd=self.work, home=self.work.with_name("home"))
        clone, remote = checkouts.open(session, place, self.repository, lambda: None, self, self.env)
        workflow = RepositoryWorkflow(
            session, run_id, self.repository, clone=clone, remote=remote, forge=self.server, tools=self, **self.origin
        )
        omitted, self._omitted = self._omitted, ()
        caches = BlobSetupCaches(blobs=self.blobs, limit=self.limit, user=AgentUser(), search_path=str(self.tools))
        is_cached = self.blobs and not checkout
        cache = (
            caches.open(session, place, self.repository, clone, self, self.hosts, self.proxy_url) if is_cached else None
        )
        finished = workflow.prepare(omitted=omitted, requeues=self.requeues, mid_turn=self.mid_turn, cache=cache)
        if finished is None and script is not None:
            result.turns += 1
            done = self.shell(script)
            assert done.returncode == 0, done.stdout + done.stderr
            if during is not None:
                during()
        self._steps_left = kill_at
        with workflow.recording_failure():
            turn = FinishedTurn(
                run_id=run_id, attempt=result.attempts, requeues=self.requeues, warnings=list(result.warnings)
            )
            workflow.finish_turn(turn, "Done.")
            if not workflow.run_check(repeat_failure=True) and script is not None:
                workflow.next_fix_prompt(agent_can_fix=False)
            if publish:
                texts = {"title": None, "topic": "Topic", "prompt": f"Run {self.runs}", "reply": "Done."}
                request = PublishRequest(pull_request=self.forge, explicit=script is None, **texts | self.publishing)
                if self.describe is not None and (prompt := workflow.descriptions.next_prompt(request)):
                    self.prompts.append(prompt)
                    workflow.descriptions.accept(self.describe())
                workflow.publish(request)
                result.commit, result.url = workflow.publication.commit, workflow.publication.pull_request_url
        result.check = workflow.check and workflow.check.status

    def die(self):
        _copy(self.work, self.root / "at-death")
        raise Killed

    def _may_die(self):
        """Die if the time has come, but only once the turn's files are saved."""
        left = self._steps_left
        if left is None or not (self.root / "snapshot/.git/oah-turn").exists():
            return
        if f'"run_{self.runs}"' not in (self.root / "snapshot/.git/oah-turn").read_text():
            return
        if left() if callable(left) else left == 0:
            self.die()
        self._steps_left = left if callable(left) else left - 1

    def save(self, checkout):
        self._may_die()
        self.stored = json.dumps(asdict(checkout))

    def save_files(self):
        if self.work.exists():
            _copy(self.work, self.root / "snapshot")
        self._may_die()

    def run_command(self, command, timeout, *, setup=False):
        self._result.checks += command == self.repository.check
        done = self.shell(command)
        self._may_die()
        return done.returncode == 0, done.stdout + done.stderr

    def step(self, name, subject):
        return contextlib.nullcontext({})

    def warn(self, text):
        self._result.warnings.append(text)

    def find_secret(self, content):
        data = b"".join(content)
        return next((name for name, value in self.secrets.items() if value.encode() in data), None)

    def pause(self, seconds):
        self.paused.append(seconds)

    def hide(self, text):
        return text

    def secret(self, name):
        return self.values.get(name, "dummy")

    def show(self, text):
        pass

    def raise_if_stopped(self):
        pass


def _copy(source, target):
    shutil.rmtree(target, ignore_errors=True)
    target.parent.mkdir(exist_ok=True)
    subprocess.run(["cp", "-a", source, target], check=True)
