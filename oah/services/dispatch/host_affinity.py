"""Route a session whose home is on one host's disk to that host, and unbind it if the host disappears.

A worker that claims another host's session moves it to a lane that only that host serves. The session is therefore
claimed by a wrong host only once. Workers report the host lanes that they serve in their heartbeats. If no worker
reports a lane for `wait`, the binding is cleared in SQL and any worker may start the session.

A *portable* session is one that any host can restore. It waits for its host only for the shorter time `preference`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import EpochId
from oah.ports.broker.protocol import BindRequest, BoundSession, Broker, ClaimedSession, ReleaseRequest, UnbindRequest
from oah.ports.store.runs.resume_state import ConversationStore
from oah.ports.store.types import SessionOnOtherHost

MIN_CHECK_INTERVAL = timedelta(seconds=1)
"""Minimum interval between checks of a host."""


@dataclass(frozen=True, slots=True)
class HostAffinity:
    """Manages host bindings. Work interrupted by `Unavailable` or `EpochMismatch` is retried later."""

    store: ConversationStore
    broker: Broker
    wait: timedelta
    preference: timedelta = timedelta(seconds=2)

    def route_to_hosts(self, epoch: EpochId, replies: Sequence[tuple[ClaimedSession, SessionOnOtherHost]]) -> None:
        """Move claimed sessions to their host's lane, or release them to all workers if that host is gone."""
        if not replies:
            return
        claims = [(claim, reply.lane) for claim, reply in replies]
        abandoned = self._find_abandoned_lanes([lane for _, lane in claims])
        self.store.unbind_homes([(claim.session_id, lane.host) for claim, lane in claims if lane in abandoned])
        binds = [
            BindRequest(
                claim.session_id,
                claim.token,
                claim.ready_class,
                reply.lane.host,
                self.preference if reply.portable else self.wait,
            )
            for claim, reply in replies
            if reply.lane not in abandoned
        ]
        releases = [ReleaseRequest(c.session_id, c.token, c.ready_class) for c, lane in claims if lane in abandoned]
        if binds:
            self.broker.bind(epoch, binds)
        if releases:
            self.broker.release(epoch, releases)

    def check_hosts(self, epoch: EpochId, bound: Sequence[BoundSession]) -> int:
        """Recheck the hosts of waiting sessions and return how many sessions lost their host."""
        if not bound:
            return 0
        lanes = sorted({each.lane for each in bound if each.lane.host})
        ages = dict(zip(lanes, self.broker.time_since_served(lanes), strict=True)) if lanes else {}
        gone = {lane for lane in lanes if self._is_gone(ages[lane], if_never_seen=True)}
        lost = [(each.session_id, each.lane.host) for each in bound if each.lane in gone]
        self.store.unbind_homes(lost)
        portable = self.store.end_preferences([each.session_id for each in bound])
        waits = [
            UnbindRequest(
                each.session_id,
                None if each.session_id in portable else self._remaining_wait(each, ages.get(each.lane), gone),
            )
            for each in bound
        ]
        self.broker.unbind(epoch, waits)
        return len(lost)

    def _remaining_wait(self, each: BoundSession, age: timedelta | None, gone: set[Lane]) -> timedelta | None:
        if each.lane in gone or not each.lane.host or age is None:
            return None
        return max(self.wait - age, MIN_CHECK_INTERVAL)

    def _find_abandoned_lanes(self, lanes: Sequence[Lane]) -> set[Lane]:
        """Return the lanes that no worker has reported for `wait`.

        A lane with no report at all is not included, because Redis may have been flushed since the last one.
        """
        known = sorted(set(lanes))
        ages = self.broker.time_since_served(known)
        return {lane for lane, age in zip(known, ages, strict=True) if self._is_gone(age, if_never_seen=False)}

    def _is_gone(self, age: timedelta | None, *, if_never_seen: bool) -> bool:
        return if_never_seen if age is None else age >= self.wait
