"""Decide when the duties of a private server's leader may rest.

A private server spends most of its life without work. One query in each pass of recovery tells whether SQL has any.
While it has none, the duties in `RESTING_DUTIES` run only every `REST_PERIOD`. The query that finds work wakes them at
once, so they act no later than their own periods would allow.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from oah.ports.clock import Clock
from oah.ports.store.monitoring.activity import ActivityStore

RESTING_DUTIES = frozenset(
    {
        # These act only on the work that `ActivityStore.has_work` finds.
        "advance_breakers",
        "advance_rollouts",
        "cancel_children",
        "enqueue_missed_runs",
        "expire_mail",
        "fire_schedules",
        "promote_due_runs",
        "reenqueue_jobs",
        "repair_agent_messages",
        "time_out_runs",
        "wake_sleeping_runs",
        # These repair the state of dispatch, which only a run can notice.
        "recount_caps",
        "recover_expired_leases",
        "repair_placements",
        "repair_ready_sets",
        "scan_placements",
        "scan_ready_sets",
        "sync_limits",
        # These export metrics.
        "export_totals",
        "measure_jobs",
        "measure_mailboxes",
        "measure_pools",
        "measure_problems",
        "measure_queues",
        "report_overdue_messages",
    }
)
"""The duties that run less often while there is no work. Every other duty always keeps its period."""
LOOK_AHEAD = timedelta(minutes=1)
"""Work that falls due within this time already ends the rest."""
LINGER_SECONDS = 10.0
"""Time without work before the rest begins. It lets the duties finish their repairs and export final metrics."""


class Rest:
    """Tracks whether the deployment has work, so that the leader's duties can run less often without any.

    One thread calls `check`, and any thread may read `is_resting`.
    """

    def __init__(self, activity: ActivityStore, clock: Clock, *, on_work: Callable[[], None]) -> None:
        self._activity = activity
        self._clock = clock
        self._on_work = on_work
        self._worked_at = clock.monotonic()
        self.is_resting = False

    def check(self) -> None:
        """Query SQL for work, and set `is_resting` if there has been none for `LINGER_SECONDS`.

        Raises Unavailable, which also clears `is_resting`.
        """
        has_work = True
        try:
            has_work = self._activity.has_work(within=LOOK_AHEAD)
        finally:
            if has_work:
                self.end()
        self.is_resting = self._clock.monotonic() - self._worked_at >= LINGER_SECONDS

    def end(self) -> None:
        """End the rest, so that the leader's duties run at their normal intervals again."""
        self._worked_at = self._clock.monotonic()
        if self.is_resting:
            self.is_resting = False
            self._on_work()
