"""Routes for the changes of a run and of a whole session."""

from collections.abc import Iterator
from typing import Annotated

from fastapi import APIRouter, Query
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope, needs_scope_or_parent
from oah.api.dependencies.run_scope import get_visible_run, get_visible_session
from oah.api.openapi.responses import returns_media, returns_page
from oah.api.schemas.requests import PathId
from oah.api.schemas.responses import page_response
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.parsing.patch import split_patch
from oah.services.runs.diffs import read_child_base, read_diff, read_session_diff

router = APIRouter(prefix="/v1")

PATCH = "text/x-diff"
PACK = "application/octet-stream"
_MAX_INLINE_FILES = 20
_MAX_INLINE_BYTES = 16_000
OnlyPath = Annotated[str | None, Query(description="Return only this file's part of the patch.")]
Whole = Annotated[bool, Query(description="Start from the session's base commit, if it has one.")]
Unapplied = Annotated[
    bool, Query(description="For a lead's child, start from the lead's files as of the latest task, not the first.")
]


@router.get("/runs/{run_id}/diff", tags=["runs"], **returns_media(PATCH), **needs_scope_or_parent(Scope.READ))
def get_run_diff(
    run_id: PathId, state: ApiStateDep, caller: Caller, path: OnlyPath = None, *, whole: Whole = False
) -> Response:
    """Get a finished run's changes as a patch for `git apply`. The patch is empty if nothing changed."""
    return _patch_response(_read_run_patch(state, caller, run_id, whole=whole), path)


@router.get(
    "/runs/{run_id}/diff/files", tags=["runs"], **returns_page(documents.ChangedFile), **needs_scope(Scope.READ)
)
def list_run_changes(run_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """List the files that a finished run changed."""
    return page_response(_file_documents(_read_run_patch(state, caller, run_id)))


@router.get("/sessions/{session_id}/diff", tags=["sessions"], **returns_media(PATCH), **needs_scope(Scope.READ))
def get_session_diff(
    session_id: PathId, state: ApiStateDep, caller: Caller, path: OnlyPath = None, *, unapplied: Unapplied = False
) -> Response:
    """Get a session's whole change since its base commit, as of its last finished run."""
    return _patch_response(_read_session_patch(state, caller, session_id, unapplied=unapplied), path)


@router.get(
    "/sessions/{session_id}/diff/files",
    tags=["sessions"],
    **returns_page(documents.ChangedFile),
    **needs_scope(Scope.READ),
)
def list_session_changes(session_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """List the files that a session changed since its base commit."""
    return page_response(_file_documents(_read_session_patch(state, caller, session_id)))


@router.get("/sessions/{session_id}/diff/base", tags=["sessions"], **returns_media(PACK), **needs_scope(Scope.READ))
def get_session_diff_base(
    session_id: PathId, state: ApiStateDep, caller: Caller, *, unapplied: Unapplied = False
) -> Response:
    """Get the lead's files from which its child's change starts, as a git pack.

    They may be uncommitted, so a three-way merge needs them. They are not masked, and therefore need the `run` scope.
    """
    session, context = get_visible_session(state, caller, session_id), state.context
    pack = read_child_base(
        session, context.store.delegation, context.blobs, with_secrets=caller.has_scope(Scope.RUN), unapplied=unapplied
    )
    return Response(pack, media_type=PACK)


def _read_run_patch(state: ApiState, caller: Principal, run_id: str, *, whole: bool = False) -> bytes:
    run, with_secrets = get_visible_run(state, caller, run_id), caller.fence is not None or caller.has_scope(Scope.RUN)
    return read_diff(run, state.context.blobs, with_secrets=with_secrets, whole=whole)


def _read_session_patch(state: ApiState, caller: Principal, session_id: str, *, unapplied: bool = False) -> bytes:
    session, context = get_visible_session(state, caller, session_id), state.context
    return read_session_diff(
        session,
        context.store.repositories,
        context.blobs,
        with_secrets=caller.has_scope(Scope.RUN),
        unapplied=unapplied,
    )


def _patch_response(patch: bytes, path: str | None) -> Response:
    if path is not None:
        patch = b"".join(file.text for file in split_patch(patch) if file.path == path)
    return Response(patch, media_type=PATCH)


def _file_documents(patch: bytes) -> Iterator[documents.ChangedFile]:
    room = _MAX_INLINE_FILES
    for file in split_patch(patch):
        inline = room > 0 and file.insertions + file.deletions > 0 and len(file.text) <= _MAX_INLINE_BYTES
        room -= inline
        yield {
            "path": file.path,
            "old_path": file.old_path,
            "change": file.change,
            "mode_note": file.mode_note,
            "binary": file.binary,
            "insertions": file.insertions,
            "deletions": file.deletions,
            "patch": file.text.decode(errors="replace") if inline else None,
        }
