"""Read the agent program's own transcript of a run, which the worker has masked and stored beside the recording."""

from collections.abc import Iterator, Sequence

from oah.core.model.runs.run import Attempt, StartReason
from oah.core.model.storage.artifact import transcript_key
from oah.errors import NotFound
from oah.ports.blobs import Blobs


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
