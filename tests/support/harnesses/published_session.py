"""Publish a session's work through real attempts, whose worker can move or die at a chosen step."""

import itertools
import shutil
import threading
from dataclasses import asdict, dataclass

from sqlalchemy import update

from oah.adapters.sql.schema.runs import sessions
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.repositories.repository import GitRepository
from oah.core.policy.access.admission import AdmissionRules
from oah.core.specs.run import RunSpec
from oah.ports.store.protocol import SubmitLimits
from oah.services.runs import submit
from tests.support import eventually
from tests.support.agents.scripted_agent import failure, reply
from tests.support.harnesses.attempts import AGENT, ENDED
from tests.support.mocks.worker_doubles import Scripted


def submit_as_watch(site, session_id, *, record=None, by="watch:shop:ann", **fields):
    """Queue a run as the leader does for a watched repository, and return its ID."""
    spec = RunSpec.parse({"input": "Repair", "metadata": {"oah.watch": record or {}}, **fields})
    resources = site.resources
    shared = {"session_id": session_id, "workspace_id": DEFAULT_WORKSPACE, "rules": AdmissionRules(), "by": by}
    run = submit.prepare(site.store.runs, resources.clock, resources.ids, spec, **shared)
    accepted = site.store.submissions.submit([run], limits=SubmitLimits())
    submit.enqueue_accepted(resources.broker, site.store, site.store.recovery.current_epoch(), accepted)
    return run.id


@dataclass
class Result:
    """The parts of a run's result that concern publishing. `turns` counts the times that the agent got its prompt."""

    id: str
    error: str | None
    code: str | None
    warnings: list
    commit: str | None
    url: str | None
    check: str | None
    turns: int
    attempts: int

    @property
    def remedy(self):
        """The first git command that the error quotes."""
        return next(each for each in self.error.split("`")[1::2] if each.startswith("git "))

    def warned(self, *words):
        return any(all(word in each for word in words) for each in self.warnings)


class PublishedSession:
    """A session with a repository. A test may change these attributes between runs.

    Attributes:
        publishing: Further options of each publication.
        describe: Returns the agent's texts. If it is not set before the first run, the agent is a shell.
        settings: Further settings of the workers that start from now on.
    """

    def __init__(self, site, *, forge=True, env=None, secrets=None, options=None, **fields):
        self.site = site
        self.root = site.root
        self.server = site.server
        self.forge = forge
        self.repository = GitRepository(**site.repository(**{"fix_turns": 0} | fields))
        self.publishing = {}
        self.describe = None
        self.prompts = []
        self.settings = {}
        self.id = None
        self.disk = "first"
        self._env = (env or {}) | {name: {"secret": name} for name in secrets or {}}
        self._options = options or {}
        self._numbers = itertools.count(1)
        self._has_died = threading.Event()
        self._has_lost_files = False
        for name, value in (secrets or {}).items():
            site.client.set_secret(name, value)
        site.agent.default = self._take_turn
        site.commands.default = self._run_command
        self.server.after_call = self._may_die

    @property
    def work(self):
        return self.root / self.disk / "work" / (self.id or "ses_1")

    @property
    def checkout(self):
        return self.site.store.sessions.get_session(self.id, None).checkout

    def run(self, script, *, publish=True, during=None, kill_at=None, move=False):
        """Run a turn, or only publish if `script` is None.

        `during` is called while the agent works. The worker dies at the step `kill_at` once the turn's files are saved,
        which is a number or a condition. With `move`, a worker on the other disk recovers the run.
        """
        self._prepare(script, during, kill_at)
        options = {"pull_request": self.forge, **self.publishing}
        text = f"Run {next(self._numbers)}"
        if script is None:
            self._run = self.site.client.publish(self.id, **options)["id"]
        else:
            self._run = self.site.client.submit(self.id, text, **{"publish": options} if publish else {})["id"]
        return self._finish(move)

    def requeue(self, script, *, during=None, kill_at=None):
        """Requeue the last run manually, which keeps its ID."""
        self._prepare(script, during, kill_at)
        self.site.client.requeue(self._run)
        return self._finish(move=False)

    def move(self):
        """Continue on the other disk."""
        if self.site.worker is not None:
            self.site.worker.stop()
            self.site.worker = None
        self.disk = "second" if self.disk == "first" else "first"

    def lose_files(self):
        """Lose the disk and the snapshots. The next run is held, and the user accepts the loss."""
        self._has_lost_files = True
        self.move()
        shutil.rmtree(self.root / "blobs")

    def shell(self, script):
        return self.site.agent.programs[-1].shell(script)

    def die(self):
        """Halt the worker in the middle of the calling step."""
        self._kill_at = None
        self.site.worker.halt(self._has_died.set)

    def _prepare(self, script, during, kill_at):
        self._script = script
        self._during = during
        self._kill_at = kill_at
        self._turns = 0
        self._is_saved = False
        if self.id is None:
            agent = "shell" if self.describe is None else AGENT
            self.site.open_session(agent, title="Topic", env=self._env, repository=self.site.repository())
            self.id = self.site.session
        fields = {name: value for name, value in asdict(self.repository).items() if value is not None}
        options = {**self._options, "repository": fields}
        with self.site.store._database.write() as connection:
            connection.execute(update(sessions).filter_by(id=self.id).values(options=options))

    def _finish(self, move):
        site = self.site
        attempts = 1
        while True:
            if site.worker is None:
                self._start_worker()
            if self._has_lost_files:
                self._has_lost_files = False
                site.await_hold(self._run)
                site.client.resume_session(self.id)
            eventually(lambda: self._has_died.is_set() or site.status(self._run) in ENDED, within=30, every=0.05)
            if not self._has_died.is_set():
                return self._read_result(attempts)
            attempts += 1
            self._has_died.clear()
            site.worker.lose_leases()
            site.worker = None
            if move:
                self.move()

    def _start_worker(self):
        # The diffs of runs have their own tests, and would only add to the time.
        no_diffs = Scripted(begin=[None])
        self.site.start_worker(self.disk, settings=self.settings, wrap_store=self._observe_store, diffs=no_diffs)

    def _read_result(self, attempts):
        result = self.site.result(self._run)
        publication = result["publication"] or {}
        return Result(
            id=self._run,
            error=result["error"] and result["error"]["message"],
            code=result["code"],
            warnings=result["warnings"],
            commit=publication.get("commit"),
            url=publication.get("pull_request_url"),
            check=result["check"] and result["check"]["status"],
            turns=self._turns,
            attempts=attempts,
        )

    def _take_turn(self, turn):
        if turn.request.follows_up:
            self.prompts.append(turn.text)
            texts = self.describe()
            return failure("provider_error", keep_warm=True) if texts is None else reply(texts)
        self._turns += 1
        turn.call_tool(self._script)
        during = self._during
        self._during = None
        if during is not None:
            during()
        return reply()

    def _run_command(self, turn):
        result = turn.program.execute(turn)
        self._may_die()
        return result

    def _observe_store(self, name, method):
        """Make a step of each write of the checkout's state, and of each save of the files."""

        def call(*arguments, **options):
            if name == "record_checkout":
                self._may_die()
            result = method(*arguments, **options)
            if name in ("record_files", "record_checkpoint") and self._turns:
                self._is_saved = True
                self._may_die()
            return result

        return call

    def _may_die(self):
        left = self._kill_at
        if left is None or not self._is_saved:
            return
        if left() if callable(left) else left == 0:
            self.die()
        self._kill_at = left if callable(left) else left - 1
