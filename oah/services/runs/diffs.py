"""Read the patch of a run."""

from __future__ import annotations

from oah.core.model.run import Run
from oah.errors import Conflict, Forbidden, NotFound
from oah.ports.blobs import Blobs


def read_diff(run: Run, blobs: Blobs, *, with_secrets: bool) -> bytes:
    """Return the run's patch, which is empty only if nothing changed.

    Raises:
        Conflict: `run_not_finished`.
        Forbidden: `diff_contains_secret`, unless `with_secrets` is set.
        NotFound: `no_diff`, with the reason in its message.
    """
    diff = run.report.diff
    if not run.status.terminal:
        raise Conflict(f"run {run.id} is {run.status}; its diff is taken when it ends", code="run_not_finished")
    if diff is None:
        reason = "it did not run in a git repository, or its worker was lost"
    elif diff.error is not None:
        reason = diff.error
    elif diff.contains_secret and not with_secrets:
        message = f"the patch of run {run.id} contains a secret"
        raise Forbidden(message, code="diff_contains_secret", hint="use a key with the run scope")
    elif diff.blob is None:
        return b""
    elif (patch := blobs.get(diff.blob)) is not None:
        return patch
    else:
        reason = "the patch is missing from the blob store, which the API and the workers must share"
    raise NotFound(f"run {run.id} has no diff: {reason}", code="no_diff")
