"""Suspend recovery after a clock jump or a database outage.

The Redis and database clocks are compared with CLOCK_BOOTTIME. After a jump or an outage, the liveness marks of healthy
workers can look as stale as those of dead ones.
"""

from collections.abc import Callable

from oah.core.policy.recovery import clock_jumps
from oah.errors import Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.services.decision_log import DecisionLog


class ClockMonitor:
    """Tracks clock readings for one controller.

    Call `observe` while standing by, `begin` on gaining leadership, `poll` on every pass, and `check` before every
    recovery decision. These belong to the leader's thread. Another thread calls `ping_database`.

    Attributes:
        cut_off_since: The boot time since which every periodic reading has failed, or None.
    """

    def __init__(
        self,
        store: Store,
        broker: Broker,
        clock: Clock,
        telemetry: Telemetry,
        rules: clock_jumps.ClockJumpRules,
        decisions: DecisionLog,
    ) -> None:
        self._sources: dict[str, Callable[[], float]] = {"redis": broker.now, "database": store.now}
        self._clock = clock
        self._telemetry = telemetry
        self._rules = rules
        self._decisions = decisions
        self._watches: dict[str, clock_jumps.ClockState] = {}
        self._marks_seen_at: float | None = None
        self._suspended_until = 0.0
        self.cut_off_since: float | None = None
        self.begin()

    def begin(self) -> None:
        """Reset the baselines and suspend recovery for one lease period."""
        now = self._clock.boottime()
        self._watches = {name: clock_jumps.create_clock_state(now, self._rules) for name in self._sources}
        self._marks_seen_at = None

    def poll(self) -> bool:
        """Take a periodic reading and return whether recovery is suspended.

        Detecting a jump needs an earlier reading, so this must run even when there is nothing to recover. A database
        outage longer than half a lease suspends recovery for one lease. That gives workers, or their restarted
        successors, time to deliver spooled outcomes. Raises `Unavailable`.
        """
        self.observe()
        return self.is_suspended()

    def observe(self) -> None:
        """Take a periodic reading, which also shows whether both stores are reachable. Raises `Unavailable`."""
        started_at = self._clock.boottime()
        try:
            self._read("database")
            self._record_answer()
            self._read("redis")
        except Unavailable:
            if self.cut_off_since is None:
                self.cut_off_since = started_at
            raise
        self.cut_off_since = None

    def ping_database(self) -> None:
        """Record that the database answers. Raises `Unavailable`.

        An outage is any long gap between answers. Without these pings, each slow pass of the leader would count as one,
        and a leader whose passes are all slow would never recover a run.
        """
        self._sources["database"]()
        self._record_answer()

    def _record_answer(self) -> None:
        """Record that the database has answered, and suspend recovery for one lease if it was silent for long.

        The suspension is stored before the time of the answer, so that the other thread never sees only the new time.
        """
        lease = self._rules.lease.total_seconds()
        seen_at, now = self._marks_seen_at, self._clock.boottime()
        if seen_at is not None and now - seen_at > lease / 2:
            self._suspended_until = now + lease
            reason = f"was unavailable for {now - seen_at:.3f} s"
            self._decisions.record("clock", "database", "recovery_on_hold", reason)
        self._marks_seen_at = now

    def check(self) -> bool:
        """Read both clocks and return whether recovery is suspended. On `Unavailable`, recovery must not proceed."""
        for name in self._sources:
            self._read(name)
        return self.is_suspended()

    def _read(self, name: str) -> None:
        before = self._clock.boottime()
        timestamp = self._sources[name]()
        reading = clock_jumps.ClockSample(before, timestamp, self._clock.boottime())
        previous = self._watches[name]
        updated = clock_jumps.record_clock_sample(previous, reading, self._rules)
        self._telemetry.gauge("oah_clock_step_seconds", updated.last_step, clock=name)
        if updated.last_step != previous.last_step:
            self._decisions.record("clock", name, "recovery_on_hold", f"stepped by {updated.last_step:.3f} s")
        self._watches[name] = updated

    def is_suspended(self) -> bool:
        """Return whether recovery is suspended, based on the latest readings."""
        boottime = self._clock.boottime()
        held = boottime < self._suspended_until or any(watch.is_suspended(boottime) for watch in self._watches.values())
        self._telemetry.gauge("oah_recovery_on_hold", int(held))
        return held
