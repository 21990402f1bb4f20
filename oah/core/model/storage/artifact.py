"""Blob keys for recordings, long output and snapshots.

Blobs from lost or retried attempts may not be referenced by any row, so cleanup finds them by key prefix.
"""

import hashlib
import re

HOMES_ROOT = "homes/"
RUN_ROOTS = ("recordings/", "outputs/")
_CHECKPOINT_SUFFIX = ".checkpoint.snapshot"
_GENERATION = re.compile(r"[sp]?(\d+)")


def recording_key(run_id: str, attempt: int) -> str:
    """Return the blob key of an attempt's terminal recording."""
    return f"recordings/{_sanitize_segment(run_id)}/{attempt}.cast"


def transcript_key(run_id: str, attempt: int) -> str:
    """Return the blob key of the lines that the agent program has added to its own transcript in an attempt."""
    return f"recordings/{_sanitize_segment(run_id)}/{attempt}.jsonl"


def output_key(run_id: str, attempt: int) -> str:
    """Return the blob key for output that is too long to store in the run's row."""
    return f"outputs/{_sanitize_segment(run_id)}/{attempt}.txt"


def diff_key(run_id: str, attempt: int) -> str:
    """Return the blob key of the patch taken at the end of an attempt."""
    return f"outputs/{_sanitize_segment(run_id)}/{attempt}.patch"


def session_diff_key(run_id: str, attempt: int) -> str:
    """Return the blob key of the session's whole change at the end of an attempt."""
    return f"outputs/{_sanitize_segment(run_id)}/{attempt}.session.patch"


def unapplied_diff_key(run_id: str, attempt: int) -> str:
    """Return the blob key of a child's change since its lead's latest files, at the end of an attempt."""
    return f"outputs/{_sanitize_segment(run_id)}/{attempt}.unapplied.patch"


def shared_files_key(run_id: str, digest: str) -> str:
    """Return the blob key of the git pack with which a run gives its files to a child."""
    return f"outputs/{_sanitize_segment(run_id)}/{_sanitize_segment(digest)}.pack"


def run_blob_prefixes(run_id: str) -> tuple[str, ...]:
    """Return the key prefixes that cover all of a run's blobs."""
    return tuple(f"{root}{_sanitize_segment(run_id)}/" for root in RUN_ROOTS)


def home_archive_prefix(session_id: str) -> str:
    """Return the key prefix of a session's snapshots, and of its tar archives from earlier releases."""
    return f"{HOMES_ROOT}{session_id}/"


def snapshot_name(generation: int, timestamp: float, content: bytes, *, checkpoint: bool = False) -> str:
    """Name a snapshot within its session.

    Releases up to 0.2.0 delete only names that start with a digit. To 0.3.0, a checkpoint is an ordinary snapshot.
    """
    suffix = _CHECKPOINT_SUFFIX if checkpoint else ".snapshot"
    return f"s{generation:08d}-{int(timestamp)}-{hashlib.sha256(content).hexdigest()[:16]}{suffix}"


def pack_name(generation: int, nonce: str) -> str:
    """Name a pack within its session."""
    return f"p{generation}-{nonce}"


def accepted_loss_key(snapshot: str) -> str:
    """Return the key of the blob that lets a session restore this snapshot without the files of a damaged base."""
    return f"{snapshot.rpartition('/')[0]}/{pack_name(blob_generation(snapshot), 'loss-accepted')}"


def is_snapshot_key(key: str) -> bool:
    """Return whether a blob key is that of a snapshot."""
    return key.endswith(".snapshot")


def is_checkpoint_key(key: str | None) -> bool:
    """Return whether a blob key is that of a snapshot which was taken before its run had ended."""
    return key is not None and key.endswith(_CHECKPOINT_SUFFIX)


def is_legacy_archive_key(key: str) -> bool:
    """Return whether a blob below `home_archive_prefix` is a tar archive of a release up to 0.2.0."""
    return not key.rpartition("/")[2].startswith(("s", "p"))


def snapshot_timestamp(key: str) -> int:
    """Return when a snapshot was taken, in Unix seconds."""
    return int(key.split("-")[-2])


def blob_generation(key: str) -> int:
    """Return the number of the save that wrote a snapshot, pack or tar archive."""
    match = _GENERATION.match(key, key.rfind("/") + 1)
    return int(match[1]) if match else 0


def _sanitize_segment(text: str) -> str:
    return re.sub(r"[^A-Za-z0-9_-]", "_", text)[:120] or "_"
