"""Start, steer and close the sessions of watched repositories."""

import contextlib
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import cast

from oah.core.model.forges.forge import Item
from oah.core.model.forges.labels import WATCH_METADATA_KEY
from oah.core.model.ids import EpochId, SessionId
from oah.core.model.runs.run import RunClass
from oah.core.model.sessions.session import Session
from oah.core.options import NEEDS_RELEASE, SessionOptions
from oah.core.parsing.forge_text import one_line
from oah.core.policy.access import admission
from oah.core.policy.changes.tasks import count_checks
from oah.core.policy.runs.retry import UNATTENDED_RETRIES
from oah.core.specs.run import RunSpec
from oah.errors import Conflict, Forbidden, InvalidRequest, LeaseError, NotFound, Unavailable
from oah.features.watches.model import Order, Proposal, Review, Thread, Watch
from oah.features.watches.rules import change_repairs
from oah.features.watches.rules.prompts import find_last_reviewed
from oah.features.watches.rules.requests import DESCRIPTION_KEY, has_explicit
from oah.features.watches.rules.setup import list_script_agents
from oah.features.watches.rules.view import Submit, ThreadView, digest
from oah.features.watches.services.briefing import Briefing
from oah.features.watches.services.change_repairs import adopt_session, is_stopped
from oah.features.watches.services.facts import SessionReader
from oah.features.watches.services.preparation import SessionPreparer
from oah.features.watches.sql.threads import ThreadRepository
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import SubmitLimits
from oah.ports.store.runs.steps import RunCaller
from oah.ports.store.store import Store
from oah.services.runs import cancel, sessions, submit

_MAX_RECORDED = 20
"""The number of requests and checks that a run's metadata names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchedSessions:
    """The reconciler's access to sessions and runs. Methods raise `Unavailable`."""

    store: Store
    broker: Broker
    clock: Clock
    ids: Ids
    epoch: Callable[[], EpochId | None]
    rules: admission.AdmissionRules
    limits: SubmitLimits
    reader: SessionReader

    @property
    def _preparer(self) -> SessionPreparer:
        return SessionPreparer(store=self.store, clock=self.clock, ids=self.ids, rules=self.rules)

    def list_proposals(self, watch: Watch, threads: Sequence[Thread]) -> list[Proposal]:
        """List the sessions that may have a pull request and can take its reviews. `threads` are the active ones."""
        created = {each.session_id for each in threads if each.created}
        found = self.store.open(ThreadRepository).list_proposals(watch, without_agents=list_script_agents(self.rules))
        return [replace(each, created=each.session_id in created) for each in found]

    def submit(self, watch: Watch, item: Item, briefing: Briefing) -> Thread | None:
        """Store a run with its files and thread, or return None if the thread has changed. Raises `RequestError`."""
        action = briefing.action
        thread = action.thread
        if thread.session_id is None or action.is_review:
            session = self._preparer.prepare(watch, item, action, by=_name_actor(watch, action))
            if briefing.is_from_outsider:
                session = replace(session, options=cast(SessionOptions, {**session.options, NEEDS_RELEASE: True}))
            if action.change is not None:
                session = adopt_session(self.store, action.change.key, session)
            session_id = session.id
            access: str | None = _digest_access(session)
        else:
            session = None
            session_id = thread.session_id
            access = self._update_access(watch, item, action, session_id) if thread.created else None
        record = _describe_causes(watch, item, briefing) | {"retry": action.is_retry, "access": access}
        record["explicit"] = has_explicit(action.requests)
        record |= {"reads_rules": True, "last_reviewed": find_last_reviewed(item, action)} if action.is_review else {}
        record["sent"] = _keep_newest(briefing.sent, self.rules.document_bytes // 2)
        publish = {"pull_request": True}
        if action.releases is not None:
            record["releases"] = action.releases
            publish["skip_agent"] = True
        fields = {
            "input": briefing.prompt,
            "class": RunClass.INTERACTIVE if action.requests else RunClass.BACKGROUND,
            **({} if action.is_review else {"publish": publish}),
            **UNATTENDED_RETRIES,
            **watch.run,
            **change_repairs.build_run_fields(action, watch.run),
            "metadata": {WATCH_METADATA_KEY: record},
        }
        run = submit.prepare(
            self.store.runs,
            self.clock,
            self.ids,
            RunSpec.parse(fields),
            session_id=session_id,
            workspace_id=watch.workspace_id,
            rules=self.rules,
            idempotency_key=f"watch:{digest(watch.id, item.ref, thread.version, *action.causes)}",
            by=_name_actor(watch, action),
            has_implicit_retries="max_retries" not in watch.run,
        )
        if action.is_review:
            thread = replace(thread, review=Review(session_id, item.head), run_id=run.id)
        else:
            thread = replace(thread, session_id=session_id, run_id=run.id)
        stored = self.store.open(ThreadRepository).submit_run(
            watch, thread, run, session=session, files=briefing.files, limits=self.limits
        )
        if stored is None:
            return None
        if action.change and not has_explicit(action.requests) and is_stopped(self.store, action.change.key):
            cancel.cancel(self.store, self.broker, self.epoch(), run.id, watch.workspace_id, by=run.by)
            return stored[0]
        with contextlib.suppress(Unavailable, LeaseError):  # The relay retries.
            submit.enqueue_accepted(self.broker, self.store, self.epoch(), [stored[1]])
        return stored[0]

    def record_checks(self, watch: Watch, view: ThreadView) -> None:
        """Store the check counts of an open pull request that OAH follows, for the table of tasks.

        While the session is busy, the checks are not read, so they are stored as unknown.
        """
        if view.thread.is_surveyed and view.item.state == "open":
            counts = None if view.session.busy else count_checks(view.checks)
            self.store.tasks.record_checks((watch.workspace_id, watch.name, view.item.url), counts)

    def close(self, watch: Watch, session_id: SessionId) -> None:
        """Cancel a session's runs and close it."""
        by = f"watch:{watch.name}"
        sessions.close(self.store, self.broker, self.epoch(), session_id, watch.workspace_id, cancelling=True, by=by)

    def execute(self, watch: Watch, order: Order) -> None:
        """Cancel a run or answer its question. This has no effect if the run or the question has ended."""
        by = f"watch:{watch.name}:{one_line(order.by, 100)}"
        with contextlib.suppress(NotFound, Conflict):
            if order.question is None:
                cancel.cancel(self.store, self.broker, self.epoch(), order.run_id, watch.workspace_id, by=by)
                return
            caller = RunCaller(order.run_id, watch.workspace_id, by=by)
            if (owner := self.store.questions.answer_question(caller, order.question, order.answer)) is not None:
                with contextlib.suppress(Unavailable):  # The worker also polls.
                    self.broker.notify_workers([owner])

    def _update_access(self, watch: Watch, item: Item, action: Submit, session_id: SessionId) -> str | None:
        """Copy the watch's variables and allowed hosts to a session if they have changed, and return their digest.

        As long as the watch's values stay unchanged, the session keeps any values that an operator has given it.
        """
        session = self.store.sessions.get_session(session_id, watch.workspace_id)
        known = self.reader.read_access(session_id)
        try:
            wanted = self._preparer.prepare(watch, item, action, by=_name_actor(watch, action))
        except InvalidRequest, Forbidden:  # The watch's warnings report this, and the session can still work.
            return known
        # Release 0.4.0 recorded no digest, and another agent needs other keys.
        if (known is None and not action.is_retry) or wanted.lane.profile != session.lane.profile:
            return known
        if known != _digest_access(wanted):
            changes = {"env": wanted.env, "allowed_hosts": wanted.options.get("allowed_hosts")}
            sessions.update(self.store, self.broker, session, changes, rules=self.rules, by=f"watch:{watch.name}")
        return _digest_access(wanted)


def _name_actor(watch: Watch, action: Submit) -> str:
    """Name the forge user who asked first, or only the watch if a check or a conflict caused the run."""
    if not action.requests:
        return f"watch:{watch.name}"
    return f"watch:{watch.name}:{one_line(action.requests[0].author.login, 100)}"


def _digest_access(session: Session) -> str:
    return digest(json.dumps([dict(session.env), session.options.get("allowed_hosts")], sort_keys=True))


def _keep_newest(sent: Mapping[str, str], max_bytes: int) -> dict[str, str]:
    """Return the last entries that fit in a run's metadata. The next run sends the others again."""
    kept = {}
    for name, value in reversed(list(sent.items())):
        max_bytes -= len(json.dumps([name, value]))
        if max_bytes < 0:
            break
        kept[name] = value
    return kept


def _describe_causes(watch: Watch, item: Item, briefing: Briefing) -> dict[str, object]:
    """Record who asked for a run, and where.

    A request's `lines` locate its text in the prompt. The text itself stays out, because webhooks carry the metadata.
    """
    action = briefing.action
    return {
        "repository": watch.name,
        "url": one_line(item.url, 500),
        "requests": [
            {
                "by": one_line(each.author.login, 100),
                "url": one_line(each.url, 500),
                "kind": each.key.partition(":")[0],
                "place": one_line(each.comment.place, 100) if each.comment and each.comment.place else None,
                "lines": briefing.quotes.get(each.key if each.comment else DESCRIPTION_KEY),
            }
            for each in action.requests[:_MAX_RECORDED]
        ],
        "checks": [
            {"name": one_line(each.name, 100), "url": one_line(each.url, 500)}
            for each in action.failures[:_MAX_RECORDED]
        ],
    }
