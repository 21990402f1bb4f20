"""Timeout error codes, shared by SQL, events, metrics and API responses. See docs/reference/timeouts.md."""

from enum import StrEnum

from oah.core.model.runs.run import RunError, StopReason


class TimeoutReason(StrEnum):
    """The error code of a run that ends as ``timed_out``."""

    RUN = "run_timeout"
    """An attempt exceeded the run's timeout."""
    DEADLINE = "deadline_exceeded"
    """The deadline passed while the run was queued or active."""
    START = "start_timeout"
    """The run did not start in time."""
    IDLE = "idle_timeout"
    """The attempt made no progress within the idle timeout."""
    STEP = "step_timeout"
    """A step exceeded its timeout."""
    MODEL = "model_timeout"
    """A model call exceeded its timeout."""
    WAIT = "wait_timeout"
    """The run waited too long, for example for an answer."""

    @property
    def error(self) -> RunError:
        """The run error for this timeout."""
        return RunError(self.value, _MESSAGES[self])

    @classmethod
    def from_stop_reason(cls, reason: StopReason | None) -> TimeoutReason | None:
        """Return the timeout that caused a stop, or None if it had another cause."""
        match reason:
            case StopReason.STEP_TIMEOUT:
                return cls.STEP
            case StopReason.MODEL_TIMEOUT:
                return cls.MODEL
            case StopReason.WAIT_TIMEOUT:
                return cls.WAIT
            case _:
                return None


_MESSAGES = {
    TimeoutReason.RUN: "the run exceeded its timeout",
    TimeoutReason.DEADLINE: "the run's deadline passed",
    TimeoutReason.START: "the run did not start within its start timeout",
    TimeoutReason.IDLE: "the run made no progress within its idle timeout",
    TimeoutReason.STEP: "a step exceeded its timeout",
    TimeoutReason.MODEL: "a model call exceeded its timeout",
    TimeoutReason.WAIT: "the run timed out while waiting",
}
