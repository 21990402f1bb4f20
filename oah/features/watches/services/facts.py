"""Describe the sessions and runs of watched repositories."""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from oah.core.model.forges.forge import ItemRef
from oah.core.model.forges.labels import WATCH_METADATA_KEY, read_issue_number, read_released_commit
from oah.core.model.ids import RunId, SessionId
from oah.core.model.repositories.repository import Checkout
from oah.core.model.runs.question import question_from_dict
from oah.core.model.runs.run import Run, RunStatus
from oah.core.model.sessions.session import SessionState
from oah.core.policy.monitoring.wait_reasons import WaitCode
from oah.core.policy.repositories.publishing import name_files, pushed_commits, was_pushed_by
from oah.core.policy.repositories.sensitive_files import HELD
from oah.core.policy.repositories.withheld_work import has_preview, has_stopped_work
from oah.errors import NotFound
from oah.features.watches.model import OpenQuestion, RunResult, SessionFacts, SessionSummary, Thread
from oah.features.watches.rules import reading
from oah.features.watches.services import change_repairs
from oah.ports.store.protocol import RunFilter
from oah.ports.store.store import Store
from oah.services.monitoring import wait_reasons
from oah.services.runs.earlier_messages import read_earlier_messages

_RECENT_RUNS = 20
_MAX_OPEN_RUNS = 100
_FAILURES = (RunStatus.FAILED, RunStatus.TIMED_OUT)
_OPEN = tuple(each for each in RunStatus if not each.terminal)


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionReader:
    """Read-only queries for the reconciler. Methods raise `Unavailable`."""

    store: Store
    dispatch_state: Callable[[], wait_reasons.DispatchState]

    def read(self, session_id: SessionId | None, run_id: RunId | None) -> SessionFacts:
        """Describe a session. The run is read first, so the session shows all that a finished run did."""
        if session_id is None:
            return SessionFacts()
        run = self._find_run(run_id)
        try:
            session = self.store.sessions.get_session(session_id, None)
            overview = self.store.sessions.get_overviews([session.id])[session.id]
        except NotFound, KeyError:
            return SessionFacts()
        checkout = session.checkout or Checkout(base_commit="")
        failed = self._find_run(overview.last_run_id) if overview.last_status in _FAILURES else None
        facts = SessionFacts(
            is_open=session.state is SessionState.OPEN,
            busy=bool(session.queued_count or overview.active_run_id),
            run=None
            if run is None
            else replace(_summarize(run, checkout), earlier=read_earlier_messages(self.store, run)),
            failure=None if failed is None else _summarize(failed, checkout).error,
            usage=session.usage,
            issue=read_issue_number(session.labels),
            base=checkout.base_branch or (session.repository.base if session.repository else None),
            pull_request_url=checkout.pull_request_url,
            superseded=_list_superseded(checkout),
            hold=checkout.hold,
            change=change_repairs.read_rules(self.store, session, overview),
        )
        if facts.busy or (run is not None and not run.status.terminal):
            return self._add_open_runs(facts, session_id)
        work = self.store.tasks.read_work([session_id]).get(session_id)
        return replace(
            facts,
            unpushed=self._has_unpushed_work(session_id),
            has_preview=facts.change is None and has_preview(work),
            has_stopped_work=has_stopped_work(work),
        )

    def read_local_states(
        self, threads: Mapping[ItemRef, Thread], marks: Mapping[ItemRef, SessionSummary | None]
    ) -> tuple[dict[ItemRef, str], set[ItemRef]]:
        """Return a digest of each active thread's session and linked thread, and the items that have work to do."""
        states = {}
        working = set()
        for ref, thread in threads.items():
            mark = marks.get(ref)
            session: SessionSummary | SessionFacts | None = mark
            if thread.run_id or thread.review or (mark and mark.is_busy):
                session = self.read(thread.review.session_id if thread.review else thread.session_id, thread.run_id)
            if session is not mark or reading.has_duties(thread):
                working.add(ref)
            linked = threads.get(thread.linked_ref) if thread.linked_ref else None
            states[ref] = reading.digest_local_state(session, linked)
        return states, working

    def read_received(self, session_id: SessionId) -> Mapping[str, str]:
        """Return the passages and attachments that the agent has already received, so that a prompt can omit them.

        Each name maps to a passage's fingerprint or an attachment's path. The result is empty if the agent has
        started a new conversation since then.
        """
        for run in self._list_recent(session_id):
            attempts = self.store.runs.list_attempts(run.id)
            if any(each.agent == "fresh" and each.agent_reason not in (None, "first") for each in attempts):
                break
            sent = _read_record(run).get("sent")
            if run.status is RunStatus.COMPLETED and not run.voided and isinstance(sent, dict):
                return {name: str(value) for name, value in sent.items()}
        return {}

    def read_access(self, session_id: SessionId) -> str | None:
        """Return the digest of the variables and hosts that the watch had at the session's last run."""
        found = (_read_record(each).get("access") for each in self._list_recent(session_id))
        return next(filter(None, found), None)

    def _add_open_runs(self, facts: SessionFacts, session_id: SessionId) -> SessionFacts:
        store = self.store
        runs = store.runs.list_runs(RunFilter(session_id=session_id, status=_OPEN, limit=_MAX_OPEN_RUNS)).items
        if not runs:
            return facts
        first = min(runs, key=lambda each: (not each.status.active, each.position))
        reasons = wait_reasons.get_wait_reasons(store.wait_reasons, store.steps, self.dispatch_state, [first])
        return replace(
            facts,
            open_runs=tuple(each.id for each in runs),
            wait=next((each.message for each in reasons.values() if each.code is not WaitCode.DISPATCHING), None),
            question=self._read_question(first),
        )

    def _read_question(self, run: Run) -> OpenQuestion | None:
        step = wait_reasons.get_open_question(self.store.steps, run)
        if step is None or "answer" in step.data or "withdrawn" in step.data or run.cancel_requested_at:
            return None
        return OpenQuestion(run.id, step.number, question_from_dict(step.data["question"]))

    def _has_unpushed_work(self, session_id: SessionId) -> bool:
        """Return whether a run has changed files, or may have, since the last run that published."""
        for run in (each for each in self._list_recent(session_id) if each.attempt):
            if run.report.publication is not None:
                return False
            if run.report.diff is None or run.report.diff.files != 0:
                return True
        return False

    def _list_recent(self, session_id: SessionId) -> Iterator[Run]:
        """Yield the runs against their order of execution. The list itself has only excerpts."""
        listed = self.store.runs.list_runs(
            RunFilter(session_id=session_id, limit=_RECENT_RUNS, by_execution=True)
        ).items
        return filter(None, (self._find_run(each.id) for each in listed))

    def _find_run(self, run_id: RunId | None) -> Run | None:
        with contextlib.suppress(NotFound):  # Retention deletes old runs.
            return None if run_id is None else self.store.runs.get_run(run_id, None)
        return None


def _read_record(run: Run) -> Mapping[str, Any]:
    record = run.metadata.get(WATCH_METADATA_KEY)
    return record if isinstance(record, dict) else {}


def _summarize(run: Run, checkout: Checkout) -> RunResult:
    report = run.report
    commit = report.publication.commit if report.publication else checkout.published_commit
    return RunResult(
        status=run.status,
        actor=run.actor,
        reply=run.result or "",
        error=f"{run.error.code}: {run.error.message}" if run.error else run.status,
        pushed=commit if commit and was_pushed_by(checkout, commit, run.id) else None,
        pushed_files=name_files(sent.files or (), sent.file_count) if (sent := report.publication) else "",
        changed_files=(report.diff.files or 0) if report.diff else 0,
        pull_request_url=report.publication.pull_request_url if report.publication else None,
        warnings=report.warnings,
        reached_agent=bool(report.usage.output_tokens or (report.diff and report.diff.files)),
        hold=checkout.hold if run.error and run.error.code == HELD else None,
        is_release=read_released_commit(run) is not None,
    )


def _list_superseded(checkout: Checkout) -> frozenset[str]:
    pushes = pushed_commits(checkout)
    if checkout.published_commit not in pushes:
        return frozenset()
    return frozenset(pushes[: pushes.index(checkout.published_commit)])
