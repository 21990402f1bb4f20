"""Blob keys for recordings, long output and snapshots.

Blobs from lost or retried attempts may not be referenced by any row, so cleanup finds them by key prefix.
"""

from __future__ import annotations

import hashlib
import re


def recording_key(run_id: str, attempt: int) -> str:
    """Return the blob key of an attempt's terminal recording."""
    return f"recordings/{_sanitize_segment(run_id)}/{attempt}.cast"


def output_key(run_id: str, attempt: int) -> str:
    """Return the blob key for output that is too long to store in the run's row."""
    return f"outputs/{_sanitize_segment(run_id)}/{attempt}.txt"


def diff_key(run_id: str, attempt: int) -> str:
    """Return the blob key of the patch taken at the end of an attempt."""
    return f"outputs/{_sanitize_segment(run_id)}/{attempt}.patch"


def session_diff_key(run_id: str, attempt: int) -> str:
    """Return the blob key of the session's whole change at the end of an attempt."""
    return f"outputs/{_sanitize_segment(run_id)}/{attempt}.session.patch"


def run_blob_prefixes(run_id: str) -> tuple[str, ...]:
    """Return the key prefixes that cover all of a run's blobs."""
    return (f"recordings/{_sanitize_segment(run_id)}/", f"outputs/{_sanitize_segment(run_id)}/")


def home_archive_prefix(session_id: str) -> str:
    """Return the key prefix of a session's snapshots, and of its tar archives from earlier releases."""
    return f"homes/{session_id}/"


def snapshot_name(generation: int, timestamp: float, content: bytes) -> str:
    """Name a snapshot within its session. Earlier releases delete only names that start with a digit."""
    return f"s{generation:08d}-{int(timestamp)}-{hashlib.sha256(content).hexdigest()[:16]}.snapshot"


def pack_name(generation: int, nonce: str) -> str:
    """Name a pack within its session."""
    return f"p{generation}-{nonce}"


def is_snapshot_key(key: str) -> bool:
    """Return whether a blob key is that of a snapshot."""
    return key.endswith(".snapshot")


def snapshot_timestamp(key: str) -> int:
    """Return when a snapshot was taken, in Unix seconds."""
    return int(key.split("-")[-2])


def blob_generation(key: str) -> int:
    """Return the number of the save that wrote a snapshot, pack or tar archive."""
    match = re.match(r"[sp]?(\d+)", key.rpartition("/")[2])
    return int(match[1]) if match else 0


def _sanitize_segment(text: str) -> str:
    return re.sub(r"[^A-Za-z0-9_-]", "_", text)[:120] or "_"
