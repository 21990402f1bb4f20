"""Read, start and close the sessions of watched repositories."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from oah.core.model.forge import Item
from oah.core.model.ids import EpochId, RunId, SessionId
from oah.core.model.repository import Checkout
from oah.core.model.run import Run, RunClass, RunStatus
from oah.core.model.session import Session, SessionState
from oah.core.model.watch import (
    ISSUE_LABEL,
    REPOSITORY_LABEL,
    RUN_METADATA_KEY,
    Proposal,
    RunResult,
    SessionFacts,
    Thread,
    Watch,
)
from oah.core.parsing.forge_text import one_line
from oah.core.policy import admission
from oah.core.policy.repositories import pushed_commits
from oah.core.policy.watch import Submit, digest
from oah.core.policy.watch_setup import list_script_agents, require_model
from oah.core.specs.run import RunSpec
from oah.core.specs.session import SessionSpec
from oah.errors import LeaseError, NotFound, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import RunFilter, Store, SubmitLimits
from oah.ports.store.steps import RunCaller
from oah.services.runs import sessions, submit

_MAX_RECORDED = 20
"""The number of requests and checks that a run's metadata names."""
_RECENT_RUNS = 20
_FAILURES = (RunStatus.FAILED, RunStatus.TIMED_OUT)
_RETRIES = {
    "max_retries": 10,
    "retry": {
        "on": ["repository_unreachable", "provider_unavailable", "provider_rate_limit"],
        "initial_seconds": 5,
        "factor": 2,
        "max_seconds": 300,
    },
}
"""Nobody attends these runs, so they wait out an outage of about 25 minutes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchedSessions:
    """The reconciler's access to sessions and runs. Methods raise `Unavailable`."""

    store: Store
    broker: Broker
    clock: Clock
    ids: Ids
    epoch: Callable[[], EpochId | None]
    rules: admission.Rules
    limits: SubmitLimits

    def read(self, thread: Thread) -> SessionFacts:
        """Describe a thread's session. Its run is read first, so the session shows all that a finished run did."""
        if thread.session_id is None:
            return SessionFacts()
        run = self._find_run(thread.run_id)
        try:
            session = self.store.sessions.get_session(thread.session_id, None)
            overview = self.store.sessions.get_overviews([session.id])[session.id]
        except (NotFound, KeyError):
            return SessionFacts()
        failed = self._find_run(overview.last_run_id) if overview.last_status in _FAILURES else None
        is_waiting = overview.active_status == RunStatus.WAITING_TOOL
        return SessionFacts(
            is_open=session.state is SessionState.OPEN,
            busy=bool(session.queued_count or overview.active_run_id),
            run=None if run is None else _summarize(run),
            failure=None if failed is None else _summarize(failed).error,
            question=self._read_question(overview.active_run_id) if is_waiting else None,
            usage=session.usage,
            pull_request_url=session.checkout.pull_request_url if session.checkout else None,
            superseded=_list_superseded(session.checkout),
            unpushed=thread.ended is not None and self._has_unpushed_work(session.id),
        )

    def list_proposals(self, watch: Watch, threads: Sequence[Thread]) -> list[Proposal]:
        """List the sessions that may have a pull request and can take its reviews. `threads` are the active ones."""
        created = {each.session_id for each in threads if each.created}
        found = self.store.watch_threads.list_proposals(watch, without_agents=list_script_agents(self.rules))
        return [replace(each, created=each.session_id in created) for each in found]

    def submit(self, watch: Watch, item: Item, action: Submit, prompt: str) -> Thread | None:
        """Store a run with its thread, or return None if the thread has changed. Raises `RequestError`."""
        session, session_id = None, action.thread.session_id
        if session_id is None:
            session = self._prepare_session(watch, item)
            session_id = session.id
        fields = {
            "input": prompt,
            "class": RunClass.INTERACTIVE if action.requests else RunClass.BACKGROUND,
            "publish": {"pull_request": True},
            **_RETRIES,
            "metadata": {RUN_METADATA_KEY: _describe_causes(watch, item, action)},
        }
        run = submit.prepare(
            self.store.runs,
            self.clock,
            self.ids,
            RunSpec.parse(fields),
            session_id=session_id,
            workspace_id=watch.workspace_id,
            rules=self.rules,
            idempotency_key=f"watch:{digest(watch.id, item.ref, *action.causes)}",
            by=f"watch:{watch.name}",
        )
        stored = self.store.watch_threads.submit_run(watch, action.thread, run, session=session, limits=self.limits)
        if stored is None:
            return None
        with contextlib.suppress(Unavailable, LeaseError):  # The relay retries.
            submit.enqueue_accepted(self.broker, self.store, self.epoch(), [stored[1]])
        return stored[0]

    def close(self, watch: Watch, session_id: SessionId) -> None:
        """Cancel a session's runs and close it."""
        by = f"watch:{watch.name}"
        sessions.close(self.store, self.broker, self.epoch(), session_id, watch.workspace_id, cancelling=True, by=by)

    def _prepare_session(self, watch: Watch, item: Item) -> Session:
        labels = {**watch.session.get("labels", {}), REPOSITORY_LABEL: watch.name}
        repository: dict[str, object] = {"name": watch.name}
        if item.ref.is_issue:
            labels[ISSUE_LABEL] = str(item.ref.number)
        else:
            repository["pull_request"] = item.ref.number
        title = one_line(item.title, self.rules.title_bytes // 4) or str(item.ref)
        spec = SessionSpec.parse({**watch.session, "repository": repository, "labels": labels, "title": title})
        session = sessions.prepare(
            self.store, self.clock, self.ids, spec, workspace_id=watch.workspace_id, agents=None, rules=self.rules
        )
        require_model(session.lane.profile, self.rules)
        return session

    def _find_run(self, run_id: RunId | None) -> Run | None:
        with contextlib.suppress(NotFound):  # Retention deletes old runs.
            return None if run_id is None else self.store.runs.get_run(run_id, None)
        return None

    def _read_question(self, run_id: RunId | None) -> str | None:
        step = None if run_id is None else self.store.questions.get_open_question(RunCaller(run_id))
        return None if step is None else str(step.data["question"].get("text") or step.name)

    def _has_unpushed_work(self, session_id: SessionId) -> bool:
        """Return whether a run has changed files, or may have, since the last run that published."""
        for listed in self.store.runs.list_runs(RunFilter(session_id=session_id, limit=_RECENT_RUNS)).items:
            if listed.attempt and (run := self._find_run(listed.id)) is not None:
                if run.report.publication is not None:
                    return False
                if run.report.diff is None or run.report.diff.files != 0:
                    return True
        return False


def _summarize(run: Run) -> RunResult:
    publication = run.report.publication
    return RunResult(
        status=run.status,
        reply=run.result or "",
        error=f"{run.error.code}: {run.error.message}" if run.error else run.status,
        commit=publication.commit if publication else None,
        pull_request_url=publication.pull_request_url if publication else None,
    )


def _list_superseded(checkout: Checkout | None) -> frozenset[str]:
    pushes = pushed_commits(checkout) if checkout else []
    if checkout is None or checkout.published_commit not in pushes:
        return frozenset()
    return frozenset(pushes[: pushes.index(checkout.published_commit)])


def _describe_causes(watch: Watch, item: Item, action: Submit) -> dict[str, object]:
    """Record who asked for a run, and where."""
    return {
        "repository": watch.name,
        "url": one_line(item.url, 500),
        "requests": [
            {"by": one_line(each.author.login, 100), "url": one_line(each.url, 500)}
            for each in action.requests[:_MAX_RECORDED]
        ],
        "checks": [
            {"name": one_line(each.name, 100), "url": one_line(each.url, 500)}
            for each in action.failures[:_MAX_RECORDED]
        ],
    }
