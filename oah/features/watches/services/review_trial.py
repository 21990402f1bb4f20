"""Review a pull request of a watched repository without posting anything, so that a team can try its rules."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.model.forges.labels import WATCH_METADATA_KEY
from oah.core.model.ids import WorkspaceId
from oah.core.policy.repositories.review_rules import describe_review_rules
from oah.core.specs.run import RunSpec
from oah.core.specs.watch import ReviewTrialSpec
from oah.errors import AgentError, InvalidRequest, NotFound
from oah.features.watches.model import AutomaticReview, Thread, Watch
from oah.features.watches.rules.view import Submit
from oah.features.watches.services.access import ForgeAccess
from oah.features.watches.services.briefing import Briefing, BriefingBuilder
from oah.features.watches.services.observer import Observer
from oah.features.watches.services.preparation import SessionPreparer
from oah.features.watches.services.setbacks import Setbacks
from oah.features.watches.sql.definitions import WatchRepository
from oah.ports.store.types import AcceptedRun, NewRun
from oah.ports.telemetry import NullTelemetry
from oah.services.runs import submit


@dataclass(frozen=True, slots=True, kw_only=True)
class ReviewTrials:
    """Starts trial reviews: reviews of a pull request whose result is not posted to the forge.

    `submit_run` stores and queues a run. No watch thread refers to a trial, so the leader's polling never sees it.
    """

    access: ForgeAccess
    preparer: SessionPreparer
    submit_run: Callable[[NewRun], AcceptedRun]

    def start(self, workspace_id: WorkspaceId, name: str, spec: ReviewTrialSpec, *, by: str) -> AcceptedRun:
        """Queue a trial review in a new session, with the options that the watch `name` uses for its reviews.

        The pull request is treated as if it had no earlier review. Raises `RequestError`.
        """
        preparer = self.preparer
        store = preparer.store
        watches = store.open(WatchRepository).list_watches(workspace_id)
        watch = next((each for each in watches if each.name == name), None)
        if watch is None:
            raise NotFound(f"repository {name} is not watched", hint=f"run `oah repo set {name} --watch`")
        try:
            observer, briefing = self._read(watch, ItemRef(ItemKind.PULL_REQUEST, spec.pull_request))
        except AgentError as error:
            message = f"cannot read pull request {spec.pull_request} of {name}: {error.message}"
            raise InvalidRequest(message, code="cannot_watch", hint=error.hint) from None
        session = preparer.prepare(watch, observer.item, briefing.action, by=by)
        prompt = briefing.prompt if spec.rules is None else f"{briefing.prompt}\n\n{describe_review_rules(spec.rules)}"
        record = {"repository": name, "url": observer.item.url, "reads_rules": spec.rules is None}
        run = submit.prepare(
            store.runs,
            preparer.clock,
            preparer.ids,
            RunSpec.parse({"input": prompt, **watch.run, "metadata": {WATCH_METADATA_KEY: record}}),
            session_id=session.id,
            workspace_id=workspace_id,
            rules=preparer.rules,
            by=by,
        )
        store.sessions.create_session(session)
        for file in briefing.files:
            store.uploads.add(session.id, file)
        return self.submit_run(run)

    def _read(self, watch: Watch, ref: ItemRef) -> tuple[Observer, Briefing]:
        """Read the pull request without its comments, which would give away the findings."""
        connect = partial(self.access.connect, watch.workspace_id)
        project = connect(self.access.get_repository(watch.workspace_id, watch.name))
        item = project.read_item(ref)
        if item is None:
            raise NotFound(f"{watch.name} has no {ref}")
        if item.from_fork:
            raise InvalidRequest(f"{ref} of {watch.name} comes from a fork, and OAH does not run a fork's code")
        now = self.preparer.clock.now()
        observer = Observer(
            watch, project, replace(item, comments=()), (), now=now, console_url="", setbacks=Setbacks(NullTelemetry())
        )
        thread = Thread(ref=ref, automatic=AutomaticReview(item.head, "running", now) if watch.reviews else None)
        builder = BriefingBuilder(project, observer, {}, self.access.list_granted(watch), connect)
        return observer, builder.build(Submit(thread=thread, causes=(), is_review=True), None)
