"""List, redrive and purge dead letters."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from oah.client.base import ClientBase, format_timestamp, omit_none, quote_id
from oah.client.encoding import Ref, id_of, with_ids
from oah.client.transport import Json
from oah.core import documents


class DeadLetterCalls(ClientBase):
    """Client methods for dead letters."""

    def dead_letters(
        self,
        *,
        workspace: Ref | None = None,
        kind: str | None = None,
        session: Ref | None = None,
        code: str | None = None,
        since: datetime | None = None,
        state: str | None = None,
        limit: int | None = None,
    ) -> list[documents.DeadLetter]:
        """List dead letters.

        Args:
            workspace: Only include this workspace, by name or ID.
            kind: Only include this kind of dead letter.
            session: Only include this session ID.
            code: Only include this error code.
            since: Only include failures since this time.
            state: `dead` or `redriven`. Defaults to both.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The dead letters without their payloads, most recent failure first.
        """
        return self._list("/v1/dead-letters", _build_filter(workspace, kind, session, code, since, state), limit=limit)

    def dead_letter(self, letter_id: Ref) -> documents.DeadLetterDetail:
        """Get a dead letter.

        Args:
            letter_id: ID of the dead letter.

        Returns:
            The dead letter with its payload.

        Raises:
            NotFound: If the dead letter does not exist.
        """
        return self._fetch(documents.DeadLetterDetail, "GET", f"/v1/dead-letters/{quote_id(letter_id)}")

    def redrive(
        self,
        ids: Sequence[Ref] | None = None,
        *,
        workspace: Ref | None = None,
        kind: str | None = None,
        session: Ref | None = None,
        code: str | None = None,
        since: datetime | None = None,
        dry_run: bool = False,
        dry_run_id: str | None = None,
        force: bool = False,
    ) -> documents.DeadLetterResult:
        """Send dead letters for processing again.

        Args:
            ids: IDs to redrive, ignoring the filters. If omitted, all matches in state `dead` are redriven.
            workspace: Only include this workspace, by name or ID.
            kind: Only include this kind of dead letter.
            session: Only include this session ID.
            code: Only include this error code.
            since: Only include failures since this time.
            dry_run: Preview the result without changing anything.
            dry_run_id: Act only on the items that this dry run has listed. `unlisted` counts the other matches.
            force: Also requeue the runs whose bus requests have their final responses.

        Returns:
            `items` (each with `id`, `outcome`, `run_id` and `error`), `done`, `failed` and `more`. Large requests
                return a `job`.
        """
        filters = _build_filter(workspace, kind, session, code, since, None)
        body = {"ids": list(map(id_of, ids))} if ids is not None else {"filter": with_ids(filters, "session")}
        body |= omit_none(dry_run_id=dry_run_id, force=force or None)
        return self._fetch(
            documents.DeadLetterResult, "POST", "/v1/dead-letters/redrive", body={**body, "dry_run": dry_run}, once=True
        )

    def purge(
        self,
        ids: Sequence[Ref] | None = None,
        *,
        workspace: Ref | None = None,
        kind: str | None = None,
        session: Ref | None = None,
        code: str | None = None,
        since: datetime | None = None,
        state: str | None = None,
        everything: bool = False,
        dry_run: bool = False,
        dry_run_id: str | None = None,
    ) -> documents.DeadLetterResult:
        """Delete dead letters permanently.

        Args:
            ids: IDs to delete. Cannot be combined with filters.
            workspace: Only include this workspace, by name or ID.
            kind: Only include this kind of dead letter.
            session: Only include this session ID.
            code: Only include this error code.
            since: Only include failures since this time.
            state: `dead` or `redriven`. Defaults to both.
            everything: Allow deletion without IDs or filters.
            dry_run: Preview the result without changing anything.
            dry_run_id: Act only on the items that this dry run has listed. `unlisted` counts the other matches.

        Returns:
            The same fields as `redrive`.

        Raises:
            InvalidRequest: If there is no selection, or both IDs and filters are given.
        """
        if ids is not None and not ids:  # A query string cannot express an empty list, so the filters would apply.
            return {"dry_run": dry_run, "done": 0, "failed": 0, "items": [], "job": None, "more": False}
        filters = _build_filter(workspace, kind, session, code, since, state)
        params: dict[str, Any] = {**filters, **omit_none(id=None if ids is None else list(map(id_of, ids)))}
        params |= {"all": "true"} if everything else {}
        params |= {"dry_run": "true"} if dry_run else {}
        params |= omit_none(dry_run_id=dry_run_id)
        return self._fetch(documents.DeadLetterResult, "DELETE", "/v1/dead-letters", params=params, once=True)


def _build_filter(
    workspace: Ref | None,
    kind: str | None,
    session: Ref | None,
    code: str | None,
    since: datetime | None,
    state: str | None,
) -> Json:
    return omit_none(
        workspace=workspace, kind=kind, session=session, code=code, since=format_timestamp(since), state=state
    )
