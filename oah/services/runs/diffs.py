"""Read the patch of a run or of a whole session."""

from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import read_delegated
from oah.core.model.sessions.session import Session
from oah.core.policy.delegation.workplace import find_base
from oah.errors import Conflict, Forbidden, NotFound
from oah.ports.blobs import Blobs
from oah.ports.store.delegation import DelegationStore
from oah.ports.store.repositories import RepositoryStore


def read_diff(run: Run, blobs: Blobs, *, with_secrets: bool, whole: bool = False) -> bytes:
    """Return the run's patch, which is empty only if nothing changed. `whole` includes the session's earlier runs.

    Raises:
        Conflict: `run_not_finished`.
        Forbidden: `diff_contains_secret`, unless `with_secrets` is set.
        NotFound: `no_diff`, with the reason in its message.
    """
    diff = run.report.whole_diff if whole else run.report.diff
    if not run.status.terminal:
        raise Conflict(f"run {run.id} is {run.status}; its diff is taken when it ends", code="run_not_finished")
    if diff is None:
        reason = "it did not run in a git repository, or its worker was lost"
        raise NotFound(f"run {run.id} has no diff: {reason}", code="no_diff")
    return _read_patch(f"run {run.id}", diff, blobs, with_secrets=with_secrets)


def read_session_diff(
    session: Session, store: RepositoryStore, blobs: Blobs, *, with_secrets: bool, unapplied: bool = False
) -> bytes:
    """Return the patch from the session's base commit to its files after the last finished run.

    `unapplied` applies to a child session, to which a lead agent has delegated tasks. The patch then starts from the
    files that the lead gave the child for its latest task. Raises `Forbidden` or `NotFound` as `read_diff` does.
    """
    diff = store.last_session_diff(session.id)
    if diff is None:
        has_base = session.repository is not None or session.worktree is not None
        reason = "no finished run has captured it" if has_base else "it has neither a repository nor a worktree"
        raise NotFound(f"session {session.id} has no diff: {reason}", code="no_diff")
    return _read_patch(f"session {session.id}", diff.for_lead if unapplied else diff, blobs, with_secrets=with_secrets)


def read_child_base(
    session: Session, store: DelegationStore, blobs: Blobs, *, with_secrets: bool, unapplied: bool
) -> bytes:
    """Return a git pack of the lead's files against which a child session's patch was made.

    `unapplied` selects the patch, as in `read_session_diff`. The result is empty if no pack is stored.

    Raises:
        NotFound: `no_diff`, if the session is not a lead's child.
        Forbidden: `diff_contains_secret`, unless `with_secrets` is set.
    """
    if (delegated := read_delegated(session)) is None:
        raise NotFound(f"session {session.id} is not a lead's child, so its base is a commit", code="no_diff")
    if not with_secrets:
        message = f"the base of session {session.id} may contain a secret"
        raise Forbidden(message, code="diff_contains_secret", hint="use a key with the run scope")
    children = store.list_children(session.workspace_id, delegated["lead"], name=delegated["name"])
    base = find_base(children[0], of_whole_change=not unapplied) if children else None
    return (blobs.get(base["blob"]) if base else None) or b""


def _read_patch(owner: str, diff: DiffSummary, blobs: Blobs, *, with_secrets: bool) -> bytes:
    if diff.error is not None:
        reason = diff.error
    elif diff.contains_secret and not with_secrets:
        message = f"the patch of {owner} contains a secret"
        raise Forbidden(message, code="diff_contains_secret", hint="use a key with the run scope")
    elif diff.blob is None:
        return b""
    elif (patch := blobs.get(diff.blob)) is not None:
        return patch
    else:
        reason = "the patch is missing from the blob store, which the API and the workers must share"
    raise NotFound(f"{owner} has no diff: {reason}", code="no_diff")
