"""Manage and watch stored repositories, and get or publish a session's change."""

import uuid
from collections.abc import Mapping, Sequence
from typing import Any, Literal, Unpack

from oah.client.base import ClientBase, omit_none, quote_id
from oah.client.encoding import Ref
from oah.core import documents
from oah.core.options import RepositoryFields


class RepositoryCalls(ClientBase):
    """Client methods for repositories."""

    def set_repository(
        self, name: str, url: str, *, workspace: Ref | None = None, **fields: Unpack[RepositoryFields]
    ) -> documents.RepositoryOptions:
        """Create or replace a stored repository. Its open sessions use it from their next run.

        Args:
            name: Name by which sessions refer to the repository.
            url: HTTPS, HTTP or SSH URL.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            **fields: Further fields, such as `secret`, `setup` and `check`.

        Returns:
            The repository.
        """
        path, params = f"/v1/repositories/{quote_id(name)}", omit_none(workspace=workspace)
        return self._fetch(documents.RepositoryOptions, "PUT", path, body={"url": url, **fields}, params=params)

    def update_repository(
        self, name: str, /, *, workspace: Ref | None = None, **changes: Any
    ) -> documents.RepositoryOptions:
        """Change some fields of a stored repository, and keep all others.

        Args:
            name: Name of the repository.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            **changes: Fields as for `set_repository`. None removes a field.

        Returns:
            The repository.

        Raises:
            NotFound: If the repository does not exist.
        """
        path, params = f"/v1/repositories/{quote_id(name)}", omit_none(workspace=workspace)
        return self._fetch(documents.RepositoryOptions, "PATCH", path, body=changes, params=params)

    def repositories(self, *, workspace: Ref | None = None) -> list[documents.RepositoryOptions]:
        """List a workspace's stored repositories.

        Args:
            workspace: Workspace name or ID.

        Returns:
            The repositories by name.
        """
        return list(self._request("GET", "/v1/repositories", params=omit_none(workspace=workspace))["items"])

    def environment_file(self, name: str, *, workspace: Ref | None = None) -> documents.EnvironmentFile:
        """Get a stored repository's environment file, as its newest session has read it.

        Args:
            name: Name of the repository.
            workspace: Workspace name or ID.

        Returns:
            The file, with the commit that it comes from.

        Raises:
            NotFound: If no session has looked for the file yet.
        """
        path = f"/v1/repositories/{quote_id(name)}/environment-file"
        return self._fetch(documents.EnvironmentFile, "GET", path, params=omit_none(workspace=workspace))

    def delete_repository(self, name: str, *, workspace: Ref | None = None) -> documents.RepositoryOptions:
        """Delete a stored repository and the grants to read it. Its sessions and its secret stay.

        Args:
            name: Name of the repository.
            workspace: Workspace name or ID.

        Returns:
            The deleted repository.

        Raises:
            NotFound: If there is no such repository.
        """
        path = f"/v1/repositories/{quote_id(name)}"
        return self._fetch(documents.RepositoryOptions, "DELETE", path, params=omit_none(workspace=workspace))

    def watch_repository(
        self,
        name: str,
        *,
        session: Mapping[str, Any] | None = None,
        users: Sequence[str] | None = None,
        webhook_secret: str | None = None,
        run: Mapping[str, Any] | None = None,
        approvals: bool | None = None,
        mentions: bool | None = None,
        reviews: Literal["requested", "opened", "pushed"] | None = None,
        create_label: bool | None = None,
        workspace: Ref | None = None,
    ) -> documents.Watch:
        """Let a stored repository's issues, reviews and checks start runs, or replace the options of its watch.

        Args:
            name: Name of the repository.
            session: Session fields that override the workspace's defaults, such as `agent`.
            users: The only logins that may instruct the agent. By default, everybody with write access may.
            webhook_secret: Name of the secret with which the forge signs an optional webhook.
            run: Limits of each run: `max_cost_usd`, `max_tokens` and `timeout_seconds`.
            approvals: Whether a comment can approve a tool call. A new watch allows it, and a replaced one keeps its
                choice.
            mentions: Whether a mention of the token's account, or an assignment to it, is a request. Default: false.
            reviews: Review a pull request only on request, which is the default, also when it opens, or at every push.
            create_label: Create the label `oah` on the forge if it is missing.
            workspace: Workspace name or ID.

        Returns:
            The watch. Its `warnings` name any unsafe options.

        Raises:
            InvalidRequest: With code `cannot_watch` if the forge is unreachable or the token lacks a right.
            Conflict: With code `cannot_watch` if the forge's repository is watched under another name.
        """
        path, params = f"/v1/repositories/{quote_id(name)}/watch", omit_none(workspace=workspace)
        body = omit_none(session=session, users=users, webhook_secret=webhook_secret, run=run, approvals=approvals)
        body |= omit_none(mentions=mentions, reviews=reviews, create_label=create_label)
        return self._fetch(documents.Watch, "PUT", path, body=body, params=params)

    def unwatch_repository(self, name: str, *, workspace: Ref | None = None) -> documents.Watch:
        """Stop watching a repository. Its sessions stay open.

        Args:
            name: Name of the repository.
            workspace: Workspace name or ID.

        Returns:
            The deleted watch.

        Raises:
            NotFound: If the repository is not watched.
        """
        path = f"/v1/repositories/{quote_id(name)}/watch"
        return self._fetch(documents.Watch, "DELETE", path, params=omit_none(workspace=workspace))

    def watches(self, *, workspace: Ref | None = None) -> list[documents.Watch]:
        """List a workspace's watched repositories.

        Args:
            workspace: Workspace name or ID.

        Returns:
            The watches, each with its polling error and its warnings.
        """
        return list(self._request("GET", "/v1/watches", params=omit_none(workspace=workspace))["items"])

    def try_review(
        self, name: str, pull_request: int, *, rules: str | None = None, workspace: Ref | None = None
    ) -> documents.RunReceipt:
        """Queue a review of a watched repository's pull request, without posting anything.

        Args:
            name: Name of the repository.
            pull_request: Number of the pull request, which may be merged or closed.
            rules: Text that replaces the trusted branch's `REVIEW.md`.
            workspace: Workspace name or ID.

        Returns:
            The queued run. After `wait`, its `output` is the review. Close its session when you have read that.

        Raises:
            NotFound: If the repository is not watched, or has no such pull request.
            InvalidRequest: If the pull request comes from a fork, or the forge cannot be read.
        """
        path, params = f"/v1/repositories/{quote_id(name)}/review-trials", omit_none(workspace=workspace)
        body = omit_none(pull_request=pull_request, rules=rules)
        return self._fetch(documents.RunReceipt, "POST", path, body=body, params=params)

    def session_diff(self, session_id: Ref, *, unapplied: bool = False) -> bytes:
        """Get a session's whole change since its base commit.

        Args:
            session_id: ID of a session with a repository or a worktree, or of a lead's child.
            unapplied: For a lead's child, get only the work that the lead's files lacked at the start of its latest
                task. The patch then starts from those files.

        Returns:
            A patch for `git apply`, as of the last finished run.

        Raises:
            NotFound: With code `no_diff` if no run has captured it.
        """
        params = omit_none(unapplied=unapplied or None)
        return self._api.call("GET", f"/v1/sessions/{quote_id(session_id)}/diff", params=params).content

    def session_diff_base(self, session_id: Ref, *, unapplied: bool = False) -> bytes:
        """Get the lead's files from which its child's change starts. This needs the `run` scope.

        Args:
            session_id: ID of a lead's child.
            unapplied: Get the files of the child's latest task instead of its first one.

        Returns:
            A pack for `git unpack-objects`, or nothing if none is stored. `git apply --3way` needs its objects.

        Raises:
            NotFound: With code `no_diff` if the session is not a lead's child.
        """
        params = omit_none(unapplied=unapplied or None)
        return self._api.call("GET", f"/v1/sessions/{quote_id(session_id)}/diff/base", params=params).content

    def publish(
        self,
        session_id: Ref,
        *,
        pull_request: bool = False,
        title: str | None = None,
        body: str | None = None,
        draft: bool | None = None,
        require_diff: str | None = None,
    ) -> documents.SubmitReceipt:
        """Queue a run that commits a session's changes and pushes its branch.

        Args:
            session_id: ID of an open session with a repository.
            pull_request: Whether to also open or update the session's pull request.
            title: Subject of the commit and title of the pull request.
            body: Description of the pull request.
            draft: Whether to mark the pull request as a draft or as ready. By default, its status is kept.
                Without a pull request, work whose check fails is pushed only if this is true.
            require_diff: The `id` of the `session_diff` that you have read, from the session's last run. If the session
                has another diff, the run fails with `publish_changed` and pushes nothing.

        Returns:
            The queued run. After `wait`, its `publication` has the commit and the link.

        Raises:
            InvalidRequest: With code `cannot_publish` if the session lacks a repository or a token.
        """
        return self._fetch(
            documents.SubmitReceipt,
            "POST",
            f"/v1/sessions/{quote_id(session_id)}/publish",
            body=omit_none(pull_request=pull_request, title=title, body=body, draft=draft, require_diff=require_diff),
            headers={"Idempotency-Key": uuid.uuid4().hex},
        )

    def discard_unpublished(self, session_id: Ref) -> documents.SubmitReceipt:
        """Queue a run that drops the changes and commits that a session has not pushed. No agent or check runs.

        Args:
            session_id: ID of an open session with a repository.

        Returns:
            The queued run. Its diff shows the removal, and a fork of the run before it has the dropped work.

        Raises:
            InvalidRequest: With code `cannot_publish` if the session lacks a repository.
        """
        path, headers = f"/v1/sessions/{quote_id(session_id)}/discard", {"Idempotency-Key": uuid.uuid4().hex}
        return self._fetch(documents.SubmitReceipt, "POST", path, headers=headers)
