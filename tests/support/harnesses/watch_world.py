"""A real store and the leader's poller on a mock forge, with a simulated worker and a clock that the test moves."""

from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.system.ids import SystemIds
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import ClaimToken, EpochId, WorkerId
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.providers.usage import Usage
from oah.core.model.repositories.repository import Checkout, Publication
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.policy.access.admission import AdmissionRules
from oah.core.specs.watch import WatchSpec
from oah.features.watches.services.access import ForgeAccess
from oah.features.watches.services.definitions import WatchService
from oah.features.watches.services.facts import SessionReader
from oah.features.watches.services.poller import WatchPoller
from oah.features.watches.services.reconciler import ThreadReconciler
from oah.features.watches.services.sessions import WatchedSessions
from oah.features.watches.services.setbacks import Setbacks
from oah.features.watches.sql.definitions import WatchRepository
from oah.features.watches.sql.threads import ThreadRepository
from oah.ports.store.access.secrets import EncryptedSecret
from oah.ports.store.protocol import OutputChunk, RunFence, RunFilter, Settlement, StartClaim, StartedRun, SubmitLimits
from oah.ports.store.runs.results import AgentStep
from oah.services.monitoring.wait_reasons import DispatchState
from tests.support.mocks.mock_forge import TOKEN, open_projects

EPOCH, WORKER = EpochId("epoch-1"), WorkerId("w1.0123456789abcdef0123456789abcdef")
RULES = AdmissionRules(
    agent_options={"shell": frozenset(), "reviewer": frozenset({"project_config", "mcp_servers"})},
    providers={"reviewer": ProviderRules(keys=("KEY",))},
)
REVIEWER = {"agent": "reviewer", "env": {"KEY": {"secret": "BOUND"}}}
"""The session fields that automatic reviews need."""


class WatchWorld:
    """The leader has no epoch, as during an outage of Redis, so nothing that it does can depend on the broker."""

    def __init__(self, store, forge):
        self.store, self.forge, self.clock, self.ids = store, forge, forge.clock, SystemIds()
        self.telemetry, self.limits = PrometheusTelemetry(process="test", version="1"), SubmitLimits()
        self.secrets = {"GIT": TOKEN}
        self.repository_fields = {}
        store.recovery.mint_epoch(EPOCH, over=None)
        store.access.update_workspace("default", {"defaults": {"agent": "coder"}})
        self.service = WatchService(store=store, access=self._access(), clock=self.clock, ids=self.ids, rules=RULES)
        self.leader = self.new_leader()

    def _access(self):
        return ForgeAccess(
            watches=self.store.open(WatchRepository),
            secrets=SimpleNamespace(get_secret=lambda name, workspace_id: self.secrets.get(name)),
            projects=open_projects(self.forge),
            allowed=(self.forge.origin,),
        )

    def new_leader(self, store=None):
        """Return a poller that remembers nothing."""
        store, shared = store or self.store, {"telemetry": self.telemetry, "now": self.clock.now}
        self.sessions_service = sessions = WatchedSessions(
            store=store,
            broker=Mock(),
            clock=self.clock,
            ids=self.ids,
            epoch=lambda: None,
            rules=RULES,
            limits=self.limits,
            reader=SessionReader(store=store, dispatch_state=DispatchState),
        )
        shared |= {"threads": store.open(ThreadRepository), "access": self._access()}
        reconcile = ThreadReconciler(
            sessions=sessions, console_url="http://oah", setbacks=Setbacks(self.telemetry), **shared
        )
        return WatchPoller(
            watches=store.open(WatchRepository),
            build_reconciler=lambda: reconcile,
            interval=timedelta(seconds=30),
            **shared,
        )

    def store_repository(self, repo, name=None, **fields):
        fields = {"url": repo.url, "secret": "GIT", **self.repository_fields, **fields}
        self.store.repositories.put_repository(DEFAULT_WORKSPACE, name or repo.name, fields, by="test")

    def watch(self, repo, **options):
        self.store_repository(repo)
        return self.service.start(DEFAULT_WORKSPACE, repo.name, WatchSpec.parse(options), by="test").watch

    def watch_with_reviews(self, repo, reviews, **session):
        """Turn automatic reviews on, one second after anything that has happened so far."""
        self.store.secrets.put_secret(
            EncryptedSecret(DEFAULT_WORKSPACE, "BOUND", "k", b"-", "https://a.test"), by="test"
        )
        self.clock.seconds += 1
        return self.watch(repo, reviews=reviews, session=REVIEWER | session)

    def poll(self, times=1, seconds=30):
        for _ in range(times):
            self.clock.seconds += seconds
            self.leader()

    def say(self, repo, item, text):
        """Comment as a writer, and poll."""
        comment = repo.comment(item, text)
        self.poll()
        return comment

    def prompt(self):
        return self.runs()[-1].input

    def errors(self):
        return [each.error for each in self.store.open(WatchRepository).list_watches(None) if each.error]

    def sessions(self):
        return sorted(self.store.sessions.list_sessions(None, limit=1000).items, key=lambda each: each.id)

    def runs(self, session=None):
        listed = self.store.runs.list_runs(RunFilter(session_id=session and session.id, limit=1000)).items
        return [self.store.runs.get_run(each.id, None) for each in sorted(listed, key=lambda each: each.id)]

    def start(self, session):
        """Start a session's next run, if it has one, and return its fence."""
        [reply] = self.store.attempts.start(WORKER, EPOCH, [StartClaim(session.id, ClaimToken(self.ids.nonce()))])
        if not isinstance(reply, StartedRun):
            return None
        return RunFence(session.id, reply.run.id, reply.run.attempt, reply.run.claim_token)

    def publish(self, repo, fence):
        """Push a commit, and open the session's pull request if it has none."""
        session = self.store.sessions.get_session(fence.session_id, None)
        checkout, number = session.checkout or Checkout(base_commit="base"), session.repository.pull_request
        branch = repo.items[number].branch if number else f"oah/{session.id}"
        pull = next((each for each in repo.items.values() if each.branch == branch), None)
        pull = pull or repo.open(branch=branch, by="oah")
        repo.push(pull)
        changes = {"pull_request_url": pull.url, "published_commit": pull.head, "branch": branch if number else None}
        pushes = [*checkout.pushes, f"{pull.head} {fence.run_id}"]
        assert self.store.repositories.record_checkout(fence, replace(checkout, pushes=pushes, **changes))
        return pull

    def stream(self, fence, *parts):
        """Record texts as live output, and each kind of step as a finished step."""
        for part in parts:
            if isinstance(part, StepKind):
                report = StepReport(self.ids.nonce(), part, "Bash", StepOutcome.COMPLETED)
                reports = (replace(report, outcome=None), report)
                self.store.agent_steps.record([AgentStep(fence, each) for each in reports])
            else:
                self.store.agent_steps.record([OutputChunk(fence, part)])

    def finish(
        self, fence, pull=None, *, reply=None, error=None, status=None, files=1, warnings=(), source=None, **more
    ):
        publication = Publication(branch="b", commit=pull and pull.head, pull_request_url=pull and pull.url)
        is_complete = error is None and status is None
        outcome = Outcome(
            status=status or (RunStatus.FAILED if error else RunStatus.COMPLETED),
            output=reply or ("Done." if is_complete else ""),
            **more,
            error=error and RunError(error, "it did not work"),
            report=RunReport(
                usage=Usage(cost_usd=0.25),
                diff=DiffSummary(files=files),
                warnings=warnings,
                source=source,
                publication=publication if is_complete else None,
            ),
        )
        assert self.store.attempts.settle([Settlement(fence, outcome)])[0].applied

    def work(self, repo, session, **result):
        """Complete a session's next run with a push, and return the pull request."""
        fence = self.start(session)
        pull = self.publish(repo, fence)
        self.finish(fence, pull, **result)
        return pull


def start_issue(world, repo, **fields):
    issue = repo.open(**fields)
    repo.label(issue)
    world.poll()
    return issue, world.sessions()[-1]


def start_pull_request(world, repo):
    issue, session = start_issue(world, repo)
    pull = world.work(repo, session)
    world.poll()
    return issue, session, pull


def comments(item, kind):
    """Return the texts of OAH's comments of one kind, such as status, reply or declined."""
    return [each.text for each in item.comments if each.by == "oah" and each.text.startswith(f"<!-- oah:{kind}")]
