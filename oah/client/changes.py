"""Start, follow and end named changes, which apply one prompt or script to many stored repositories."""

import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from oah.client.base import ClientBase, omit_none, quote_id, to_seconds
from oah.client.encoding import Ref
from oah.core import documents

_FIRST_POLL_SECONDS = 0.25
_MAX_POLL_SECONDS = 3.0

Patterns = str | Sequence[str] | None
OnProgress = Callable[[documents.ChangeResult], object] | None


class ChangeCalls(ClientBase):
    """Client methods for changes. Each action repeats its request until no repository is `deferred`."""

    def start_change(
        self,
        name: str,
        prompt: str,
        *,
        repositories: Patterns = None,
        session: Mapping[str, Any] | None = None,
        run: Mapping[str, Any] | None = None,
        again: bool = False,
        dry_run: bool = False,
        workspace: Ref | None = None,
        on_progress: OnProgress = None,
    ) -> documents.ChangeResult:
        """Give a prompt or a script to each selected repository that lacks it. The call is safe to repeat.

        A new prompt amends the open sessions. Merged and rejected repositories are skipped. Omitted options are those
        of the change's last start, except for `publish`.

        Args:
            name: Name of the change, which is also its branch.
            prompt: The prompt, or the script of a script agent.
            repositories: Names or patterns of stored repositories. Defaults to those that the change has.
            session: Fields of each new session, such as `agent`. Its `repository` has overrides such as `check`.
            run: Further fields of each run, such as `max_cost_usd`. Without `publish`, nothing is pushed.
            again: Also act where this prompt has run, or where the pull request was merged or rejected.
            dry_run: Only report the selection and the most that it may cost.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            on_progress: Called with the results so far after each request.

        Returns:
            The result of each repository.

        Raises:
            InvalidRequest: With code `unknown_repository` if a pattern matches nothing.
        """
        body = omit_none(session=session, run={**(run or {}), "input": prompt}, again=again)
        return self._act_on_change(name, "start", body, repositories, workspace, on_progress, dry_run=dry_run)

    def changes(self, *, workspace: Ref | None = None) -> list[documents.ChangeSummary]:
        """List changes.

        Args:
            workspace: Only include this workspace, by name or ID.

        Returns:
            The changes, newest first.
        """
        return list(self._request("GET", "/v1/changes", params=omit_none(workspace=workspace))["items"])

    def change(self, name: str, *, workspace: Ref | None = None) -> documents.Change:
        """Get a change's table. Pass a row's `diff_session_id` to `session_diff` for its patch.

        Args:
            name: Name of the change.
            workspace: Workspace name or ID.

        Returns:
            One row for each repository, and the totals.

        Raises:
            NotFound: If there is no such change.
        """
        path = f"/v1/changes/{quote_id(name)}"
        return self._fetch(documents.Change, "GET", path, params=omit_none(workspace=workspace))

    def wait_change(
        self,
        name: str,
        *,
        timeout: timedelta | float | None = None,
        workspace: Ref | None = None,
        on_progress: Callable[[documents.Change], object] | None = None,
    ) -> documents.Change:
        """Wait until none of a change's repositories is queued or working. Some may then need an answer.

        Args:
            name: Name of the change.
            timeout: Maximum wait, as seconds or a timedelta. Defaults to no limit.
            workspace: Workspace name or ID.
            on_progress: Called with the table after each poll.

        Returns:
            The table.

        Raises:
            TimeoutError: If the timeout expires. The runs continue.
        """
        seconds, delay = to_seconds(timeout), _FIRST_POLL_SECONDS
        deadline = time.monotonic() + (float("inf") if seconds is None else seconds)
        while True:
            change = self.change(name, workspace=workspace)
            if on_progress is not None:
                on_progress(change)
            if change["totals"]["states"].keys().isdisjoint(("queued", "working")):
                return change
            if (left := deadline - time.monotonic()) <= 0:
                raise TimeoutError(f"the change {name} has unfinished runs")
            self._api.sleep(min(delay, left))
            delay = min(1.5 * delay, _MAX_POLL_SECONDS)

    def publish_change(
        self,
        name: str,
        *,
        pull_request: bool = True,
        title: str | None = None,
        body: str | None = None,
        draft: bool | None = None,
        repositories: Patterns = None,
        dry_run: bool = False,
        workspace: Ref | None = None,
        on_progress: OnProgress = None,
    ) -> documents.ChangeResult:
        """Queue a run that publishes each finished and unpublished diff of a change.

        Args:
            name: Name of the change.
            pull_request: Whether to open or update pull requests, or only to push.
            title: Subject of the commits and title of the pull requests.
            body: Description of the pull requests.
            draft: Whether to mark the pull requests as drafts or as ready.
            repositories: Names or patterns. Defaults to all of the change's repositories.
            dry_run: Only report what would happen.
            workspace: Workspace name or ID.
            on_progress: Called with the results so far after each request.

        Returns:
            The result of each repository. `wait_change` waits for the runs.
        """
        fields = omit_none(pull_request=pull_request, title=title, body=body, draft=draft)
        return self._act_on_change(name, "publish", fields, repositories, workspace, on_progress, dry_run=dry_run)

    def requeue_change(
        self,
        name: str,
        *,
        repositories: Patterns = None,
        dry_run: bool = False,
        workspace: Ref | None = None,
        on_progress: OnProgress = None,
    ) -> documents.ChangeResult:
        """Continue a change's failed and stopped work, and allow automatic repairs again.

        Args:
            name: Name of the change.
            repositories: Names or patterns. Defaults to all of the change's repositories.
            dry_run: Only report what would happen.
            workspace: Workspace name or ID.
            on_progress: Called with the results so far after each request.

        Returns:
            The result of each repository.
        """
        return self._act_on_change(name, "requeue", {}, repositories, workspace, on_progress, dry_run=dry_run)

    def stop_change(
        self,
        name: str,
        *,
        repositories: Patterns = None,
        dry_run: bool = False,
        workspace: Ref | None = None,
        on_progress: OnProgress = None,
    ) -> documents.ChangeResult:
        """Cancel a change's unfinished runs and end its automatic repairs.

        Args:
            name: Name of the change.
            repositories: Names or patterns. Defaults to all of the change's repositories.
            dry_run: Only report what would happen.
            workspace: Workspace name or ID.
            on_progress: Called with the results so far after each request.

        Returns:
            The result of each repository.
        """
        return self._act_on_change(name, "stop", {}, repositories, workspace, on_progress, dry_run=dry_run)

    def close_change(
        self,
        name: str,
        *,
        discard: bool = False,
        repositories: Patterns = None,
        dry_run: bool = False,
        workspace: Ref | None = None,
        on_progress: OnProgress = None,
    ) -> documents.ChangeResult:
        """Close a change's sessions and open pull requests.

        Args:
            name: Name of the change.
            discard: Also close the sessions that have unpublished work. Otherwise they are `refused`.
            repositories: Names or patterns. Defaults to all of the change's repositories.
            dry_run: Only report what would happen.
            workspace: Workspace name or ID.
            on_progress: Called with the results so far after each request.

        Returns:
            The result of each repository.
        """
        body = {"discard": discard}
        return self._act_on_change(name, "close", body, repositories, workspace, on_progress, dry_run=dry_run)

    def refresh_change(self, name: str, *, workspace: Ref | None = None) -> documents.ChangeResult:
        """Ask the forge whether a change's pull requests in unwatched repositories are still open.

        Args:
            name: Name of the change.
            workspace: Workspace name or ID.

        Returns:
            The state of each repository. One whose forge cannot be read is `refused`.
        """
        return self._act_on_change(name, "refresh", {}, None, workspace, None, dry_run=False)

    def _act_on_change(
        self,
        name: str,
        action: str,
        fields: Mapping[str, Any],
        repositories: Patterns,
        workspace: Ref | None,
        on_progress: OnProgress,
        *,
        dry_run: bool,
    ) -> documents.ChangeResult:
        path, headers = f"/v1/changes/{quote_id(name)}/{action}", {"Idempotency-Key": uuid.uuid4().hex}
        patterns = [repositories] if isinstance(repositories, str) else repositories
        items: dict[str, documents.ChangeResultItem] = {}
        while True:
            body = {**fields, **omit_none(repositories=patterns, workspace=workspace), "dry_run": dry_run}
            result = self._fetch(documents.ChangeResult, "POST", path, body=body, headers=headers)
            items |= {each["repository"]: each for each in result["items"]}
            result["items"] = list(items.values())
            if on_progress is not None:
                on_progress(result)
            if not (patterns := [each for each, item in items.items() if item["result"] == "deferred"]):
                return result
            self._api.sleep(result["retry_after_seconds"])
