"""Read a run's terminal recordings, and the agent program's own transcript, which is stored beside them."""

from collections.abc import Iterator, Sequence

from oah.core.model.runs.run import Attempt, StartReason
from oah.core.model.storage.artifact import recording_key, transcript_key
from oah.errors import NotFound
from oah.ports.blobs import Blobs


def read_recording(attempts: Sequence[Attempt], number: int | None, blobs: Blobs) -> Iterator[bytes]:
    """Return the recording of an ended attempt, by default of the latest that has one. Raises `NotFound`."""
    ended = (each for each in reversed(attempts) if each.ended_at is not None and number in (None, each.attempt))
    # A release before 0.13.0 has not linked the recording of a lost attempt.
    keys = (each.recording_blob or recording_key(each.run_id, each.attempt) for each in ended)
    key = next((key for key in keys if blobs.size(key) is not None), None)
    if key is None:
        is_active = any(each.ended_at is None and number in (None, each.attempt) for each in attempts)
        hint = "the attempt's recording is available once it has ended, or has been recovered" if is_active else None
        raise NotFound("no recording is available for this run or attempt", code="no_recording", hint=hint)
    return _drop_unfinished_line(blobs.chunks(key))


def _drop_unfinished_line(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Leave out the event that a killed worker was writing, on which a player would fail."""
    rest = b""
    for chunk in chunks:
        lines, newline, rest = (rest + chunk).rpartition(b"\n")
        yield lines + newline


def read_transcript(attempts: Sequence[Attempt], number: int | None, blobs: Blobs) -> Iterator[bytes]:
    """Return one attempt's lines, or those of all attempts since the last manual requeue. Raises `NotFound`."""
    if number is None:
        first = max((each.attempt for each in attempts if each.reason == StartReason.REQUEUED), default=1)
        chosen = [each for each in attempts if each.attempt >= first]
    else:
        chosen = [each for each in attempts if each.attempt == number]
    keys = (transcript_key(each.run_id, each.attempt) for each in chosen if each.recording_blob is not None)
    stored = [key for key in keys if blobs.size(key) is not None]
    if not stored:
        message = "the run has no transcript: its program writes none, it has not ended, or retention has deleted it"
        raise NotFound(message, code="no_recording")
    return (*blobs.chunks(key) for key in stored)
