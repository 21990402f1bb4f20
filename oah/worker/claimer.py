"""The claimer: the one thread of a worker that claims and starts, in batches without timers.

A worker has one claim in flight. A claim whose reply was lost is repeated under its request id; one that came too late
is given back; a start in doubt is looked up until an answer came, and nothing is released meanwhile. While the last
probe of SQL failed nothing is claimed.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from oah.core.model.ids import ClaimToken
from oah.core.model.lane import Lane
from oah.core.policy.claim_order import Rules, View, build_claim_order
from oah.errors import LeaseError, Unavailable
from oah.ports.broker import ClaimedSession, ClaimReply, ClaimRequest
from oah.services.claim import ClaimSessions
from oah.worker.context import WorkerContext
from oah.worker.shares import LaneShare, LaneShares
from oah.worker.slots import Slots
from oah.worker.starting import RunStarter
from oah.worker.table import LeaseTable
from oah.worker.waiting import WaitingRuns

log = logging.getLogger(__name__)

PROMOTION_STALE_AFTER = timedelta(seconds=2)
"""An ear runs promotion itself when nobody has for this long (source: dispatch.md, A run's life)."""


@dataclass(slots=True)
class _InFlight:
    """The claim in flight. ``first_sent`` (boottime) is what its leases are counted from, however often repeated."""

    request: ClaimRequest
    first_sent: float


class Claimer:
    """A duty of an engine."""

    def __init__(
        self,
        context: WorkerContext,
        table: LeaseTable,
        slots: Slots,
        *,
        wake: Callable[[], None],
        waiting: WaitingRuns | None = None,
        shares: LaneShares | None = None,
    ) -> None:
        self._shares = shares or LaneShares(context.all_lanes, context.slot_weight, slots=context.rules.slots)
        self._waiting = WaitingRuns(context, table) if waiting is None else waiting
        self._shares.max_idle_slots = lambda: context.rules.slots - (0 if self._parents_wait else self._excess_waiting)
        self._context = context
        self._table = table
        self._slots = slots
        self._wake = wake
        self._claim = ClaimSessions(context.broker, context.epochs, context.telemetry)
        self.starter = RunStarter(context, table, slots, self._waiting, stopped=lambda: self.stopped)
        self._work_available = threading.Event()
        self._in_flight: _InFlight | None = None
        self._retry_at = self._backoff = 0.0
        self._more = False
        self._stepping = False
        self._claim_count = 0
        """Counts claims, for the order of lanes and classes: the table's number also grows by what is given up."""
        self.stopped = False
        """Nothing is claimed any more."""
        self.draining = False
        self.cordoned = False
        """Like a drain it ends new runs, and not those that waited and may go on."""
        self.under_pressure = False
        """The machine is under pressure: the same."""
        self.on_full: Callable[[], None] = lambda: None
        """Told when more may be ready than fits."""
        self.may_open: Callable[[], bool] = lambda: False
        """Whether more slots could be opened for it."""
        self.tick_stale = False
        self.next_due: timedelta | None = None
        self.unsettled: Callable[[], int] = lambda: 0

    # --- from other threads ---

    def notify_work(self) -> None:
        """There may be something to claim."""
        self._shares.begin()
        self._work_available.set()
        if self._should_grow and self.new_run_capacity() <= self._context.claim_rules.subagent_reserve:
            self.on_full()
        self._wake()

    def slot_freed(self, *, deaf: bool) -> None:
        """A slot became idle; ``deaf``: the ear was not listening for work."""
        if self._more or deaf or self._shares.mixed:
            self.notify_work()

    def claim_capacity(self) -> int:
        """Sessions for idle slots: new ones, else those whose run waited and is answered."""
        if self.stopped:
            return 0
        return self.new_run_capacity() or min(self._slots.idle, self._waiting.resumable_count)

    @property
    def accepting(self) -> bool:
        """Whether it takes new runs at all."""
        return not (self.stopped or self.cordoned or self.draining or self.under_pressure)

    def new_run_capacity(self) -> int:
        """Sessions to start a run of, as long as outcomes that are not settled stay bounded. Beyond their limit, runs
        that wait take the place of new ones."""
        if not self.accepting:
            return 0
        idle = self._slots.idle if self._parents_wait else self._available_slots
        # What runs now will be an outcome too: outcomes and runs together stay within twice the slots, so that the
        # settler commits one batch while the next one runs (bounding them by the slots halves the batches; measured).
        capacity = self._context.rules.slots + idle - self.unsettled()
        return max(min(idle, capacity), 0)

    @property
    def _available_slots(self) -> int:
        """Idle slots, less those whose place is taken by runs that wait beyond their limit."""
        return self._slots.idle - self._excess_waiting

    @property
    def _excess_waiting(self) -> int:
        return max(len(self._waiting) - self._context.rules.waiting, 0)

    @property
    def _parents_wait(self) -> bool:
        """More wait than should, some of them for their children: those may have the places of the waiting, so that
        they end."""
        return self._excess_waiting > 0 and self._waiting.child_wait_count > 0

    @property
    def _should_grow(self) -> bool:
        """Whether further slots would help: not where runs that wait keep new ones from starting."""
        return self.accepting and self.may_open() and not self._excess_waiting

    def lanes(self) -> tuple[Lane, ...]:
        """Those of which it would start a run now, or open slots for one."""
        if self._should_grow:
            return self._context.all_lanes
        wanted = self.new_run_capacity()
        return self._shares.claimable_lanes(wanted) if wanted > 0 else ()

    @property
    def busy(self) -> bool:
        """Whether a claim or a start is under way, of which an assignment may come."""
        return self._stepping or self._in_flight is not None or self.starter.has_pending_parks

    @property
    def backing_off(self) -> bool:
        """Whether a store did not answer it the last time: what it has claimed ends with its lease."""
        return self._backoff > 0

    # --- the duty ---

    def pending(self) -> float | None:
        """Seconds until ``step`` has something to do; None: nothing."""
        unfinished = self._in_flight is not None or self.starter.has_pending_parks
        if not unfinished and (not self._work_available.is_set() or self.claim_capacity() <= 0):
            return None
        return max(self._retry_at - self._context.clock.monotonic(), 0.0)

    def step(self) -> None:
        """One claim and the start of what it took."""
        self._stepping = True
        self._work_available.clear()
        try:
            self.starter.flush_parks()
            self.starter.check()
            answered = self._send_claim()
            if answered is not None:
                self._handle_reply(*answered)
        except LeaseError:
            self._abandon_claim()
        except Unavailable as error:
            self._schedule_retry(error)
        else:
            self._backoff = 0.0
        finally:
            self._stepping = False

    def _send_claim(self) -> tuple[ClaimReply, list[ClaimedSession]] | None:
        """The answer, and what of it may be started."""
        if self._in_flight is None:
            want = self.claim_capacity()
            if want <= 0:
                return None
            token = ClaimToken(self._context.ids.nonce())
            counter = self._table.register_claim(token)
            self._claim_count += 1
            can_take_suspect = self._table.suspects == 0
            resumes_only = self.new_run_capacity() <= 0
            share = LaneShare((), want) if resumes_only else self._shares.next(want)
            sessions, idle, rules = self._plan_claim(share, want)
            request = ClaimRequest(
                worker_id=self._context.worker_id,
                request=token,
                lease=self._context.rules.lease,
                counter=counter,
                want=sessions,
                order=build_claim_order(View(share.lanes, idle, can_take_suspect), rules, counter=self._claim_count),
                suspect_place=can_take_suspect,
                resumes_only=resumes_only,
            )
            self._in_flight = _InFlight(request, self._context.clock.boottime())
        flight = self._in_flight
        reply = self._claim(flight.request)
        return reply, self._table.apply_claim(flight.request.request, reply.sessions, sent_at=flight.first_sent)

    def _plan_claim(self, share: LaneShare, idle: int) -> tuple[int, int, Rules]:
        """How many sessions, of how many idle slots, by which rules. The reserve is no one's but the subagents': they
        get it by the next claim; an agent for which there is no other place takes it all the same."""
        rules = self._context.claim_rules
        if not share.lanes:
            return share.want, idle, rules
        weight, left = self._shares.weight(share.lanes[0].profile), self._available_slots
        if self._parents_wait:
            if weight > left:
                return share.want, idle, replace(rules, subagent_reserve=idle)
            idle = min(idle, left)
        rest = idle - rules.subagent_reserve
        return (idle // weight if rest <= 0 else max(rest // weight, 1)), idle, rules

    def _handle_reply(self, reply: ClaimReply, ours: Sequence[ClaimedSession]) -> None:
        assert self._in_flight is not None
        flight, self._in_flight = self._in_flight, None
        if flight.request.order:
            self._more = reply.more_left
        self.next_due = reply.next_due_in
        self.tick_stale = reply.ticked_ago is None or reply.ticked_ago > PROMOTION_STALE_AFTER
        if ours:
            self.starter(ours, flight.first_sent)
        self._schedule_next_claim(reply, self.claim_capacity())

    def _schedule_next_claim(self, reply: ClaimReply, capacity: int) -> None:
        if reply.more_left and capacity > 0:
            self.notify_work()  # the script has left a token for whoever else has room
        elif self._shares.has_remaining and self.new_run_capacity() > 0:
            self._work_available.set()  # lanes of another weight
        elif reply.more_left:
            self.on_full()

    def _abandon_claim(self) -> None:
        """Another epoch or a rebuild: what the request may have taken goes back with a later renewal."""
        if self._in_flight is not None:
            self._table.abandon_claim(self._in_flight.request.request)
            self._in_flight = None
        self._retry_at = self._context.clock.monotonic() + 0.25
        self._shares.begin()
        self._work_available.set()

    def _schedule_retry(self, error: Unavailable) -> None:
        self._backoff = min(max(self._backoff * 2, 0.1), 2.0)
        self._retry_at = self._context.clock.monotonic() + self._backoff
        self._shares.begin()
        self._work_available.set()
        log.warning("claim again in %.1f s: %s", self._backoff, error)
