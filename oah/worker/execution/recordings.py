"""Keep an attempt's terminal recording, and the lines that its agent program adds to its own transcript.

The session's snapshot cannot supply those lines later. It has the whole conversation with its secrets, and only the
worker knows the values to mask.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress

from oah.core.model.runs.run import Outcome
from oah.core.model.storage.artifact import transcript_key
from oah.errors import OahError, Unavailable
from oah.worker.execution.agent_launcher import AttemptAgent
from oah.worker.execution.endings import Ending
from oah.worker.execution.turn_control import AttemptControl
from oah.worker.state.assignments import ReleasedAttempt, SleepingAttempt

_MAX_TRANSCRIPT_BYTES = 32 * 1024 * 1024


class AttemptRecordings:
    """The recording and the transcript of one attempt, through all of its turns and processes."""

    def __init__(
        self,
        control: AttemptControl,
        agent: AttemptAgent,
        *,
        put_blob: Callable[[str, bytes], None],
        warn: Callable[[str], None],
    ) -> None:
        self._control = control
        self._fence = control.assignment.fence
        self._agent = agent
        self._put_blob = put_blob
        self._warn = warn
        self._transcript_start: Mapping[str, int] | None = None

    def begin_turn(self) -> None:
        """Note where the transcript ends before the attempt's first turn."""
        if self._transcript_start is None:
            self._transcript_start = self._agent.process.measure_transcript()

    def finish(self, ending: Ending) -> str | None:
        """Close a recording that a stop has left open, and return its key."""
        if isinstance(ending, Outcome) and ending.recording_blob is not None:
            return ending.recording_blob
        has_ended_here = isinstance(ending, Outcome | ReleasedAttempt | SleepingAttempt)
        return self._agent.process.finish_attempt() if has_ended_here and self._agent.has_started else None

    def link(self, key: str | None) -> None:
        """Keep the recording of an attempt that has no outcome. A database outage must not delay the run's return."""
        if key is not None:
            with suppress(Unavailable):
                self._control.store.attempts.link_recording(self._fence, key)

    def save_transcript(self, recording: str | None) -> None:
        """Mask and store the transcript's new lines beside the recording, through which retention finds them."""
        if recording is None or self._transcript_start is None:
            return
        data = self._agent.process.read_transcript(self._transcript_start, limit=_MAX_TRANSCRIPT_BYTES)
        if len(data) >= _MAX_TRANSCRIPT_BYTES:
            self._warn(f"the stored transcript has only the first {_MAX_TRANSCRIPT_BYTES >> 20} MiB")
        if lines := data[: data.rfind(b"\n") + 1]:
            key = transcript_key(self._fence.run_id, self._fence.attempt)
            try:
                self._put_blob(key, self._control.access.mask.apply(lines))
            except OahError as error:
                self._warn(f"the transcript was not stored: {error.message}")
