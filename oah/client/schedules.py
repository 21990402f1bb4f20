"""Manage schedules."""

from collections.abc import Mapping
from typing import Any

from oah.client.base import ClientBase, omit_none, quote_id
from oah.client.encoding import Ref
from oah.client.keyed_session import KeyedSession
from oah.core import documents


class ScheduleCalls(ClientBase):
    """Client methods for schedules."""

    def create_schedule(
        self,
        name: str,
        cron: str,
        *,
        run: Mapping[str, Any],
        session_id: Ref | None = None,
        session: Mapping[str, Any] | KeyedSession | None = None,
        timezone: str | None = None,
        overlap: str | None = None,
        workspace: Ref | None = None,
        paused: bool | None = None,
        change: str | None = None,
        webhook: Mapping[str, Any] | None = None,
    ) -> documents.Schedule:
        """Create a schedule. Pass exactly one of `session_id` and `session`.

        Args:
            name: Name of the schedule.
            cron: Cron expression with five fields, or six with seconds first. `@webhook` needs `webhook`.
            run: Fields of each run, named as in the HTTP API. `input` is required.
            session_id: Existing session that receives every run.
            session: Fields for a new session per run. `agent` is required. With a `key`, or as a `KeyedSession`, each
                run goes to that key's conversation and has these settings.
            timezone: IANA time zone. Defaults to UTC.
            overlap: Action if the previous run is unfinished: `skip` (default), `queue` or `cancel_previous`.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            paused: Create the schedule paused.
            change: Name of a change to run. The session's `repository` is then a pattern, or several with commas.
            webhook: The name of the sender's `secret`, and optionally `key_from` and `max_per_hour`.

        Returns:
            The new schedule. A sender posts to its `webhook_path`.

        Raises:
            InvalidRequest: `invalid_cron` or `unknown_timezone`.
            Conflict: `name_taken` if the name is in use.
        """
        if isinstance(session, KeyedSession):
            session = dict(session.fields)
            workspace = session.pop("workspace", workspace)
        body = omit_none(
            name=name,
            cron=cron,
            run=dict(run),
            session_id=session_id,
            session=None if session is None else dict(session),
            timezone=timezone,
            overlap=overlap,
            workspace=workspace,
            paused=paused,
            change=change,
            webhook=None if webhook is None else dict(webhook),
        )
        return self._fetch(documents.Schedule, "POST", "/v1/schedules", body=body, once=True)

    def schedules(self, *, workspace: Ref | None = None, limit: int | None = None) -> list[documents.Schedule]:
        """List schedules.

        Args:
            workspace: Only include this workspace, by name or ID.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The schedules, newest first.
        """
        return self._list("/v1/schedules", {"workspace": workspace}, limit=limit)

    def schedule(self, schedule: Ref, *, workspace: Ref | None = None) -> documents.Schedule:
        """Get a schedule.

        Args:
            schedule: ID or name of the schedule.
            workspace: Workspace name or ID. Only needed for a name that several of the key's workspaces have.

        Returns:
            The schedule.

        Raises:
            NotFound: If the schedule does not exist.
        """
        return self._fetch(documents.Schedule, "GET", _schedule_path(schedule), params={"workspace": workspace})

    def update_schedule(self, /, schedule: Ref, *, workspace: Ref | None = None, **changes: Any) -> documents.Schedule:
        """Update a schedule.

        Args:
            schedule: ID or name of the schedule.
            workspace: Workspace name or ID. Only needed for a name that several of the key's workspaces have.
            **changes: Any of `name`, `cron`, `timezone`, `overlap`, `session_id`, `session`, `change`, `run`,
                `webhook` and `paused`. `input` changes the prompt alone. `session` can be a `KeyedSession`.

        Returns:
            The updated schedule.
        """
        if isinstance(session := changes.get("session"), KeyedSession):
            changes["session"] = {name: value for name, value in session.fields.items() if name != "workspace"}
        return self._fetch(
            documents.Schedule, "PATCH", _schedule_path(schedule), params={"workspace": workspace}, body=changes
        )

    def delete_schedule(self, schedule: Ref, *, workspace: Ref | None = None) -> documents.Schedule:
        """Delete a schedule but keep its runs.

        Args:
            schedule: ID or name of the schedule.
            workspace: Workspace name or ID. Only needed for a name that several of the key's workspaces have.

        Returns:
            The deleted schedule.
        """
        return self._fetch(
            documents.Schedule, "DELETE", _schedule_path(schedule), params={"workspace": workspace}, once=True
        )

    def trigger_schedule(self, schedule: Ref, *, workspace: Ref | None = None) -> documents.Firing:
        """Submit a schedule's run now, in addition to its regular fire times.

        Args:
            schedule: ID or name of the schedule.
            workspace: Workspace name or ID. Only needed for a name that several of the key's workspaces have.

        Returns:
            The firing, with its `outcome` and `run_id`.
        """
        return self._fetch(
            documents.Firing, "POST", f"{_schedule_path(schedule)}/trigger", params={"workspace": workspace}, once=True
        )

    def schedule_firings(
        self, schedule: Ref, *, workspace: Ref | None = None, limit: int | None = None
    ) -> list[documents.Firing]:
        """List a schedule's firings.

        Args:
            schedule: ID or name of the schedule.
            workspace: Workspace name or ID. Only needed for a name that several of the key's workspaces have.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The firings with their outcomes, newest first.
        """
        return self._list(f"{_schedule_path(schedule)}/firings", {"workspace": workspace}, limit=limit)

    def preview_schedule(
        self, cron: str, *, timezone: str | None = None, count: int | None = None
    ) -> documents.SchedulePreview:
        """Preview a cron expression without creating a schedule.

        Args:
            cron: Cron expression.
            timezone: IANA time zone. Defaults to UTC.
            count: Number of fire times, up to 100. Defaults to 5.

        Returns:
            The next fire `times`, and a description of the expression in `told`.
        """
        return self._fetch(
            documents.SchedulePreview,
            "POST",
            "/v1/schedules:preview",
            body=omit_none(cron=cron, timezone=timezone, count=count),
        )


def _schedule_path(schedule: Ref) -> str:
    return f"/v1/schedules/{quote_id(schedule)}"
