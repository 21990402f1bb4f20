"""Blob keys for recordings, long output and home archives.

Blobs from lost or retried attempts may not be referenced by any row, so cleanup finds them by key prefix.
"""

from __future__ import annotations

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


def run_blob_prefixes(run_id: str) -> tuple[str, ...]:
    """Return the key prefixes that cover all of a run's blobs."""
    return (f"recordings/{_sanitize_segment(run_id)}/", f"outputs/{_sanitize_segment(run_id)}/")


def home_archive_prefix(session_id: str) -> str:
    """Return the key prefix of a session's home archives."""
    return f"homes/{session_id}/"


def _sanitize_segment(text: str) -> str:
    return re.sub(r"[^A-Za-z0-9_-]", "_", text)[:120] or "_"
