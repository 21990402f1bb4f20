"""Run lifecycle hooks. A hook never fails a run, and delays it by at most the hook's timeout.

Only `before_run` hooks block. The others run on a small thread pool with a bounded queue. Failures become `hook.notice`
session events; successes are only counted.
"""

import logging
import queue
import threading
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.runs.hook import Hook, HookSubject, HookTrigger
from oah.core.model.runs.run import Outcome, RunStatus
from oah.errors import OahError, Unavailable
from oah.ports.hooks import HookCaller, HookResult
from oah.ports.store.protocol import RunTransitionResult
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.runtime.threads import start_thread
from oah.worker.rules import ProfileRules
from oah.worker.served_pools import ServedPools
from oah.worker.state.assignments import Assignment, FinishedAttempt

log = logging.getLogger(__name__)

THREADS = 4
MAX_QUEUED_CALLS = 256
"""Maximum queued calls. Further calls are dropped and logged."""
MAX_NOTICE_ATTEMPTS = 5
"""Attempts to record a notice while SQL is unavailable, one second apart."""


class HookRunner:
    """Thread-safe runner for lifecycle hooks."""

    def __init__(
        self,
        *,
        hook_caller: HookCaller,
        lanes: tuple[Lane, ...],
        profile: Callable[[str], ProfileRules],
        served_pools: ServedPools | None,
        store: Store,
        telemetry: Telemetry,
        worker_id: WorkerId,
        on_events: Callable[[Sequence[tuple[SessionId, int]]], None],
    ) -> None:
        self._hook_caller = hook_caller
        self._lanes = lanes
        self._profile = profile
        self._served_pools = served_pools
        self._store = store
        self._telemetry = telemetry
        self._worker_id = worker_id
        self._lock = threading.Lock()
        self._queue: queue.Queue[Callable[[], None]] = queue.Queue(MAX_QUEUED_CALLS)
        self._threads = 0
        self.on_events = on_events
        """Called after events are committed."""

    # --- lifecycle events ---

    def before_run(self, assignment: Assignment, *, stop: Callable[[], bool]) -> None:
        """Run the `before_run` hooks sequentially in the slot thread."""
        subject = _identify(assignment)
        for hook in self._select_hooks(subject, HookTrigger.BEFORE_RUN):
            if stop():
                return
            facts = self._build_variables(subject, HookTrigger.BEFORE_RUN, hook)
            self._record_result(subject, HookTrigger.BEFORE_RUN, hook, self._call(hook, facts, stop))

    def on_cancel(self, assignment: Assignment, *, by: str, reason: str) -> None:
        """Queue the `on_cancel` hooks for a run that was asked to stop."""
        self._queue_cancel(_identify(assignment), by=by, reason=reason)

    def after_run(self, item: FinishedAttempt, after: RunTransitionResult) -> None:
        """Queue the `after_run` hooks, and the final-status hooks unless the run will be retried."""
        assignment = item.assignment
        if assignment is not None and self._profile(assignment.started.session.lane.profile).hooks:
            self._queue_end(_identify(assignment), item.settlement.outcome, will_retry=after.status is RunStatus.QUEUED)

    def take_owed(self) -> None:
        """Queue the hooks of runs that ended in their sleep, while the queue has room. Raises Unavailable."""
        commands = self._store.commands
        pools = self._served_pools
        lanes = self._lanes if pools is None else pools.lanes
        while (pools is None or lanes) and self._queue.qsize() < MAX_QUEUED_CALLS // 4:
            batch = commands.take_owed_hooks(lanes, limit=THREADS)
            if not batch:
                return
            for owed in batch:
                if owed.stop_reason is not None:
                    self._queue_cancel(owed.subject, by=owed.stopped_by, reason=owed.stop_reason)
                self._queue_end(owed.subject, Outcome(owed.status, error=owed.error), will_retry=False)

    @property
    def idle(self) -> bool:
        """Whether no background call is running or queued."""
        return not self._queue.unfinished_tasks

    # --- calls ---

    def _queue_cancel(self, subject: HookSubject, *, by: str, reason: str) -> None:
        self._queue_hooks(subject, HookTrigger.ON_CANCEL, {"stopped_by": by, "stop_reason": reason})

    def _queue_end(self, subject: HookSubject, outcome: Outcome, *, will_retry: bool) -> None:
        facts = {**_outcome_variables(outcome), "final": "0" if will_retry else "1"}
        self._queue_hooks(subject, HookTrigger.AFTER_RUN, facts)
        ended = None if will_retry else HookTrigger.for_status(outcome.status)
        if ended is not None:
            self._queue_hooks(subject, ended, facts)

    def _select_hooks(self, subject: HookSubject, when: HookTrigger) -> list[Hook]:
        hooks = self._profile(subject.lane.profile).hooks
        return [hook for hook in hooks if when in hook.when]

    def _queue_hooks(self, subject: HookSubject, when: HookTrigger, more: Mapping[str, str]) -> None:
        for hook in self._select_hooks(subject, when):
            facts = {**self._build_variables(subject, when, hook), **more}

            def act(hook: Hook = hook, facts: Mapping[str, str] = facts) -> None:
                self._record_result(subject, when, hook, self._call(hook, facts, lambda: False))

            if not self._submit(act):
                log.warning("dropping hook %s for %s: the hook queue is full", hook.name, when)
                self._telemetry.count("oah_hooks_total", when=when.value, outcome="dropped")

    def _call(self, hook: Hook, facts: Mapping[str, str], stop: Callable[[], bool]) -> HookResult:
        try:
            return self._hook_caller.call(hook, facts, stop=stop)
        except Exception as error:
            log.exception("hook %s", hook.name)
            return HookResult("not_started", repr(error), timedelta(0))

    def _record_result(self, subject: HookSubject, when: HookTrigger, hook: Hook, answer: HookResult) -> None:
        outcome = "ok" if answer.reason is None else "timeout" if answer.reason == "timeout" else "failed"
        self._telemetry.count("oah_hooks_total", when=when.value, outcome=outcome)
        if answer.reason is None or answer.reason == "interrupted":
            return
        log.warning("hook %s at %s: %s (%s)", hook.name, when, answer.reason, answer.message)
        data = {
            "hook": hook.name,
            "when": when.value,
            "reason": answer.reason,
            "message": answer.message[:500],
            "seconds": round(answer.duration.total_seconds(), 3),
            "output": answer.output,
        }
        if not self._submit(lambda: self._write_notice(subject, data)):
            log.warning("dropping the hook's event: the queue is full")

    def _write_notice(self, subject: HookSubject, data: Mapping[str, Any]) -> None:
        for _ in range(MAX_NOTICE_ATTEMPTS):
            try:
                number = self._store.steps.record_hook_notice(subject.session_id, subject.run_id, subject.attempt, data)
            except Unavailable:
                threading.Event().wait(1.0)
                continue
            except OahError as error:
                log.warning("cannot record a hook event: %s", error)
                return
            if number:
                self.on_events([(subject.session_id, number)])
            return

    def _build_variables(self, subject: HookSubject, when: HookTrigger, hook: Hook) -> dict[str, str]:
        return {
            "hook": hook.name,
            "hook_when": when.value,
            "run_id": subject.run_id,
            "session_id": subject.session_id,
            "workspace_id": subject.workspace_id,
            "attempt": str(subject.attempt),
            "agent": subject.lane.profile,
            "pool": subject.lane.pool,
            "worker_id": self._worker_id,
        }

    # --- threads ---

    def _submit(self, act: Callable[[], None]) -> bool:
        try:
            self._queue.put_nowait(act)
        except queue.Full:
            return False
        with self._lock:
            begin = self._threads < THREADS
            self._threads += begin
        if begin:
            start_thread(self._serve, name="hooks")
        return True

    def _serve(self) -> None:
        while True:
            act = self._queue.get()
            try:
                act()
            except Exception:
                log.exception("a hook's thread")
            finally:
                self._queue.task_done()


def _identify(assignment: Assignment) -> HookSubject:
    session = assignment.started.session
    fence = assignment.fence
    return HookSubject(
        run_id=fence.run_id,
        attempt=fence.attempt,
        session_id=fence.session_id,
        workspace_id=session.workspace_id,
        lane=session.lane,
    )


def _outcome_variables(outcome: Outcome) -> dict[str, str]:
    facts = {"status": outcome.status.value}
    if outcome.exit_code is not None:
        facts["exit_code"] = str(outcome.exit_code)
    if outcome.error is not None:
        facts |= {"error_code": outcome.error.code, "error_message": outcome.error.message[:2_000]}
    return facts
