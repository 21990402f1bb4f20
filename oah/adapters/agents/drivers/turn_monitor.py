"""Monitor a turn for cancellation, timeouts and process exit, and escalate signals to stop the agent."""

import logging
import signal
import time
from collections.abc import Callable
from datetime import timedelta

from oah.core.dialogue.kill_escalation import EscalationStep, select_escalation_step
from oah.core.dialogue.terminal.progress import StreamProgress
from oah.core.dialogue.turn_timeouts import Elapsed, TurnTimeouts, find_expired_timeout
from oah.core.model.runs.timeout import TimeoutReason
from oah.errors import AgentError, LeaseError
from oah.ports.agent import TurnControl, TurnRequest
from oah.ports.terminal import AgentHost, AgentProcess, ExitCause

_KEY_TIMEOUT = timedelta(seconds=0.5)
CPU_SHARE = 0.05
"""Fraction of one core that counts as progress. A tree that uses less is idle or only redrawing a spinner."""
CPU_SAMPLES = 8
"""Number of CPU samples per idle timeout."""

_log = logging.getLogger(__name__)


class TurnMonitor:
    """Monitor for one turn of one process, polled between reads."""

    def __init__(
        self,
        host: AgentHost,
        process: AgentProcess,
        request: TurnRequest,
        control: TurnControl,
        *,
        key: str,
        again: timedelta | None = None,
        limits: TurnTimeouts,
        cpu_seconds: Callable[[], float] | None = None,
    ) -> None:
        """Start monitoring.

        `key` is the key that interrupts the program. `again` is the delay before that key is pressed a second time.
        `cpu_seconds` returns the process tree's total CPU time, if CPU use counts as progress.
        """
        self._host = host
        self._process = process
        self._request = request
        self._control = control
        self._key = key
        self._repeat_key_after = again
        self._limits = limits
        self._started_at = self._progress_at = time.monotonic()
        self._progress = StreamProgress()
        self._cpu = cpu_seconds
        self._cpu_last: tuple[float, float] | None = None
        self._cancelled_at: float | None = None
        self._step = EscalationStep.NONE
        self.timed_out: TimeoutReason | None = None
        self.killed = False
        self.empty = True
        self.may_interrupt: Callable[[], bool] = lambda: True
        """Returns False while the interrupt key would answer a dialog. A cancel then kills the program."""

    @property
    def cancelled(self) -> bool:
        return self._cancelled_at is not None

    @property
    def signalled(self) -> bool:
        """Whether cancellation has escalated beyond the interrupt key."""
        return self._step > EscalationStep.KEY

    def poll_finished(self) -> bool:
        """Enforce timeouts and escalate any cancellation. Return whether the process has exited or was killed."""
        if self.killed or self._process.poll() is not None:
            return True
        now = time.monotonic()
        self.timed_out = self._check_timeouts(now)
        if self.timed_out is not None:
            self.terminate()
        elif self._cancelled_at is None and self._control.cancel_requested():
            self._cancelled_at = now
        if self._cancelled_at is not None and not self.killed:
            self._escalate(timedelta(seconds=now - self._cancelled_at))
        return self.killed

    def observe_output(self, text: str) -> None:
        """Reset the idle timer if the output is real progress and not an animation."""
        if self._limits.idle is not None and self._progress.feed(text):
            self._progress_at = time.monotonic()

    def record_progress(self) -> None:
        """Reset the idle timer."""
        self._progress_at = time.monotonic()

    def _check_timeouts(self, now: float) -> TimeoutReason | None:
        overdue = self._control.overdue()
        if overdue is not None:
            return overdue
        self._sample_cpu(now)
        idle = timedelta(seconds=now - self._progress_at)
        reason = find_expired_timeout(self._limits, Elapsed(turn=timedelta(seconds=now - self._started_at), idle=idle))
        return reason if reason is not TimeoutReason.IDLE or self._confirm_idle(idle, now) else None

    def _confirm_idle(self, seen: timedelta, now: float) -> bool:
        """Return whether the run has reached its idle timeout. Activity outside the terminal resets the idle time."""
        quiet = self._control.idle_for(seen)
        if quiet is None:
            return False
        self._progress_at = now - quiet.total_seconds()
        return self._limits.idle is not None and quiet >= self._limits.idle

    def _sample_cpu(self, now: float) -> None:
        limit = self._limits.idle
        if self._cpu is None or limit is None:
            return
        if self._cpu_last is not None and now - self._cpu_last[0] < limit.total_seconds() / CPU_SAMPLES:
            return
        used, last = self._cpu(), self._cpu_last
        self._cpu_last = (now, used)
        if last is not None and used - last[1] >= CPU_SHARE * (now - last[0]):
            self._progress_at = now

    def _escalate(self, elapsed: timedelta) -> None:
        escalation = self._request.ladder
        step = select_escalation_step(
            elapsed, key=escalation.key, interrupt=escalation.interrupt, terminate=escalation.terminate
        )
        limit = self._control.kill_after()
        if (limit is not None and elapsed >= limit) or not self.may_interrupt():
            self._step = step = EscalationStep.KILL
            self._apply_step(step)
        while self._step < step:
            self._step = EscalationStep(self._step + 1)
            self._apply_step(self._step)
        if (
            self._step is EscalationStep.KEY
            and self._repeat_key_after is not None
            and elapsed >= self._repeat_key_after
        ):
            self._repeat_key_after = None
            self._apply_step(EscalationStep.KEY)

    def _apply_step(self, step: EscalationStep) -> None:
        _log.info("agent %s: cancelling with %s", self._process.agent_id, step.name.lower())
        match step:
            case EscalationStep.KEY:
                try:
                    self._process.terminal.write(self._key.encode(), _KEY_TIMEOUT)
                except AgentError as error:
                    _log.info("cannot send the interrupt key to agent %s: %s", self._process.agent_id, error)
            case EscalationStep.INTERRUPT:
                self._host.signal(self._process.agent_id, signal.SIGINT)
            case EscalationStep.TERMINATE:
                self._host.signal(self._process.agent_id, signal.SIGTERM)
            case EscalationStep.KILL | EscalationStep.NONE:
                self.kill()

    def terminate(self) -> None:
        """Give the process tree a grace period after SIGTERM, unless the worker forces the stop. Then kill it."""
        if self._control.kill_after() is None:
            self._host.terminate(self._process.agent_id, self._request.ladder.terminate)
        self.kill()

    def kill(self) -> None:
        """Kill the process tree and record whether it is confirmed dead."""
        self.killed = True
        self.empty = self._host.kill(self._process.agent_id)

    def raise_if_fenced(self) -> None:
        """Raise LeaseError `fenced` if the deadman killed the agent, since another worker may now own the session."""
        notice = self._process.poll()
        if notice is not None and notice.cause in (ExitCause.DEADLINE, ExitCause.LATE):
            raise LeaseError(f"the deadman timer killed agent {notice.agent_id} ({notice.cause})", code="fenced")
