"""Named changes on a `Site`: real git repositories behind a mock of GitHub, and the leader's watch and scheduler.

Each agent runs its input as a shell script. A repair that the watch asks for runs `repair` instead.
"""

import sqlite3
from contextlib import closing
from dataclasses import replace

from click.testing import CliRunner

from oah.adapters.forge.pull_requests import HttpForge
from oah.cli.main import oah
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.policy.maintenance.retention import RetentionKind, RetentionRules
from oah.features.schedules.duties import build_scheduler
from oah.features.watches.duties import build_watch_poller
from oah.features.watches.sql.definitions import WatchRepository
from oah.services.maintenance.retention import RetentionPruner
from tests.support import eventually
from tests.support.agents.scripted_agent import failure
from tests.support.harnesses.attempts import AGENT
from tests.support.mocks.git_server import Server
from tests.support.mocks.mock_forge import MockForge, in_process
from tests.support.mocks.store_doubles import StoreOverrides
from tests.support.samples.git_repos import create_repository, git

NAME = "bump"
SCRIPT = "if grep -q old version; then echo new > version; fi"


class Hosted(Server):
    """A bare repository with its pull requests on the mock forge."""

    def __init__(self, root, mock, files):
        root.mkdir(parents=True)
        self.path, self.clone, self.mock = root / "server.git", create_repository(root / "person", files), mock
        git(root, "clone", "-q", "--bare", str(self.clone), str(self.path))
        self.git("remote", "add", "origin", str(self.path))

    @property
    def pulls(self):
        return list(self.mock.items.values())

    @property
    def states(self):
        return [(each.branch, each.state) for each in self.pulls]

    def read(self, ref, path):
        return git(self.path, "show", f"{ref}:{path}")

    def follow_branches(self):
        for pull in self.mock.items.values():
            if pull.state == "open" and pull.head != (head := self.head(pull.branch)):
                self.mock.update(pull, head=head)

    def end(self, state):
        """Squash or reject the latest pull request, and keep its branch."""
        self.follow_branches()
        pull = self.pulls[-1]
        if state == "merged":
            self.on("main", f"git merge -q --squash origin/{pull.branch} 2>&1")
        self.mock.update(pull, state=state)

    def fail_check(self):
        self.follow_branches()
        self.mock.check(self.pulls[-1].head, "test", "failed")
        self.mock.update(self.pulls[-1])


class ChangeWorld:
    """The forge's clock stands still, except in `poll`."""

    def __init__(self, site, monkeypatch):
        self.site, self.client, self.store = site, site.client, site.store
        self.forge = in_process(MockForge("github"), monkeypatch)
        self.forge.hook = self._follow_branches
        self.hosted = {}
        self.repair = "echo repaired > fix"
        site.forge = HttpForge(sign=None)
        site.agent.default = self._act
        on_forge_time = StoreOverrides(site.store)
        on_forge_time.now = lambda: self.forge.clock.seconds
        self._poller = build_watch_poller(replace(site.resources, store=on_forge_time))
        self.scheduler = build_scheduler(site.resources)

    def _follow_branches(self, phase, method, path):
        for name, hosted in self.hosted.items():
            if f"/team/{name}/" in path:
                hosted.follow_branches()

    def _act(self, turn):
        if "This is pull request" in turn.text:
            turn.call_tool(self.repair)
        elif "commit-message" not in turn.text:
            done = turn.program.shell(turn.text, turn.env)
            if done.returncode:
                return failure("exit_nonzero", error_message=f"exit status {done.returncode}", output=done.stdout)
        return None

    def add(self, name, version="old", *, watch=None, workspace=None, **fields):
        """Store a repository. `watch` has the fields of its watch."""
        root = self.site.root / "hosted" / name
        hosted = self.hosted[name] = Hosted(root, self.forge.create(name), {"version": f"{version}\n".encode()})
        fields |= {"url": f"ssh://127.0.0.1{hosted.path}", "web_url": hosted.mock.url, "api_secret": "TOKEN"}
        self.store.repositories.put_repository(workspace or DEFAULT_WORKSPACE, name, fields, by="test")
        if watch is not None:
            self.client.watch_repository(name, workspace=workspace, **{"session": {"agent": AGENT}, **watch})
        return hosted

    def start(self, script=SCRIPT, repositories="*", *, pr=False, session=None, run=None, **options):
        """Start the change without waiting, and return each repository's result."""
        run = {**(run or {}), **({"publish": {"pull_request": True}} if pr else {})}
        session = {"agent": "shell", **(session or {})}
        return results(
            self.client.start_change(NAME, script, repositories=repositories, session=session, run=run, **options)
        )

    def rows(self):
        return {each["repository"]: each for each in self.client.change(NAME)["items"]}

    def states(self):
        return {name: each["state"] for name, each in self.rows().items()}

    def settle(self):
        """Let a worker finish all runs, and return each repository's state."""
        if self.site.worker is None:
            self.site.start_worker()
        eventually(lambda: {"queued", "working"}.isdisjoint(self.states().values()), within=120)
        return self.states()

    def poll(self):
        """Let the leader read every watched repository."""
        self.forge.clock.seconds += 60
        self._poller()
        assert [each.error for each in self.store.open(WatchRepository).list_watches(None) if each.error] == []

    def lose_worker(self, *, keeps_disk):
        """Replace the worker while it holds a turn."""
        site, lost = self.site, self.site.worker
        site.agent.await_hold()
        lost.lose_leases()
        lost.close()
        site.start_worker(lost.disk.name if keeps_disk else None)

    def prune(self):
        """Make every run a year older, apply the default retention, and return the number of deleted runs."""
        for table, column in (("runs", "ended_at"), ("run_events", "at"), ("dead_letters", "last_at")):
            self.execute(f"UPDATE {table} SET {column} = {column} - {365 * 86_400 * 10**6}")
        resources = self.site.resources
        ports = (self.store.retention, resources.blobs, None, resources.telemetry)
        return RetentionPruner(*ports, RetentionRules(), windows=None, clock=resources.clock, features=())()[
            RetentionKind.RUNS
        ]

    def execute(self, statement):
        path = self.site.database_url.removeprefix("sqlite:///")
        with closing(sqlite3.connect(path, timeout=60)) as connection, connection:
            connection.execute(statement)

    def oah(self, *words, code=0, answer=""):
        result = CliRunner().invoke(oah, words, env=self.site.command_env, input=answer)
        assert result.exit_code == code, result.output
        return result


def results(result):
    return {each["repository"]: each["result"] for each in result["items"]}
