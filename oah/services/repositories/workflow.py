"""Check out, set up, check and publish a session's repository during one attempt.

Each push is recorded in SQL before it starts. An attempt that follows a lost one therefore recognises that attempt's
commit on the server and replaces it. Any other commit on the session's branch is merged, and commits that a person has
removed from it stay removed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, Protocol, TypeVar

from oah.core.model.repository import Checkout, CheckReport, GitRepository, Publication, session_branch
from oah.core.model.session import Session
from oah.core.policy import repositories as policy
from oah.errors import AgentError
from oah.ports.repositories import Clone, Forge, Progress, PullRequest, Remote

T = TypeVar("T")
_RETRY_SECONDS = (1, 2, 4, 8)
_MAX_OUTPUT_CHARACTERS = 8_000
_MAX_ERROR_CHARACTERS = 1_500


class AttemptTools(Progress, Protocol):
    """The worker's services for one attempt."""

    def step(self, name: str, subject: str) -> AbstractContextManager[dict[str, Any]]:
        """Record the block as a step with the yielded data. An exception or an `error` entry fails the step."""

    def run_command(self, command: str, timeout: timedelta) -> tuple[bool, str]:
        """Run a shell command in the session's sandbox. Return whether it succeeded, and its output."""

    def pause(self, seconds: float) -> None:
        """Wait, unless the run is stopped."""

    def save(self, checkout: Checkout) -> None:
        """Store the checkout's state. Raises if the attempt no longer owns the session."""

    def secret(self, name: str) -> str:
        """Return a secret's current value."""

    def has_secret(self, content: Iterable[bytes]) -> bool:
        """Return whether the content has one of the session's or the repository's secrets."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishRequest:
    """The texts for a publication. `title` is the caller's own, and `topic` is the default for a pull request."""

    pull_request: bool
    title: str | None
    topic: str
    prompt: str
    reply: str


class RepositoryWorkflow:
    """The repository steps of one attempt. `check` and `publication` hold their results. Methods raise AgentError."""

    def __init__(
        self,
        session: Session,
        run_id: str,
        repository: GitRepository,
        *,
        clone: Clone,
        remote: Remote,
        forge: Forge,
        tools: AttemptTools,
    ) -> None:
        self.repository = repository
        self.check = CheckReport() if repository.check else None
        self.publication: Publication | None = None
        self._session_id, self._run_id = session.id, run_id
        self._branch = session_branch(session.id)
        self._clone, self._remote, self._forge, self._tools = clone, remote, forge, tools
        self._state = session.checkout or Checkout(base_commit="")

    def prepare(self, *, lost_directories: bool) -> None:
        """Create the clone if it is missing, merge new commits on the session's branch, and run the setup if needed."""
        if not self._clone.exists():
            with self._tools.step("checkout", self.repository.url) as data:
                data["output"] = self._retry(lambda: self._remote.check_out(self._state.base_commit or None))
                self._update(base_commit=data["output"])
                if self._state.pushes:
                    self._retry(self._merge_remote)
        elif not self._state.base_commit:
            self._update(base_commit=self._clone.adopt())
        elif self._state.pushes:
            # The agent can work without the server, and it is the one to resolve a conflict.
            with contextlib.suppress(AgentError), self._tools.step("pull", self._branch):
                head = self._remote.fetch()
                self._remote.track_base()
                self._merge_head(head)
        if self.repository.setup and (lost_directories or not self._clone.is_set_up()):
            self._set_up(self.repository.setup)
        if self._state.check != "not_run":  # If this attempt ends early, its files are unchecked.
            self._tools.save(replace(self._state, check="not_run", checked_tree=None))

    def run_check(self, *, repeat_failure: bool) -> bool:
        """Run the check unless its result for these files is known. Return False if it ran and failed."""
        command = self.repository.check
        if not command or self.check is None:
            return True
        tree, status = self._clone.tree(), self._state.check
        if tree == self._state.checked_tree and not (repeat_failure and status == "failed"):
            self._update()
            self.check = replace(self.check, status=status)
            return True
        self.check = CheckReport(fix_turns=self.check.fix_turns)
        if self._state.checked_tree is None and tree == self._clone.tree(self._state.base_commit):
            return True
        self._update(check="not_run", checked_tree=None)
        passed, output = self._run_command("check", command, edits=False)
        self._update(check="passed" if passed else "failed", checked_tree=self._clone.tree())
        self.check = replace(self.check, status=self._state.check, output=output)
        return passed

    def next_fix_prompt(self, *, agent_can_fix: bool) -> str:
        """Return the prompt for another turn after a failed check. Raises `check_failed` if no turn is left."""
        check = self.check or CheckReport()
        if not agent_can_fix or check.fix_turns >= self.repository.fix_turns:
            raise self._check_failure()
        self.check = replace(check, fix_turns=check.fix_turns + 1)
        return policy.fix_prompt(self.repository.check or "", check.output)

    def publish(self, request: PublishRequest, *, despite_check: bool) -> None:
        """Commit, push, and open or update the pull request."""
        with self._tools.step("publish", self._branch) as data:
            if excluded := self._clone.excluded_directories():
                self._tools.show(f"not publishing new files in {excluded[:10]}; `git add -f` includes a file\n")
            earlier = self._state.published_commit
            commit = self._retry(lambda: self._push(request, despite_check=despite_check))
            self.publication = Publication(branch=self._branch, commit=commit)
            if commit is not None:
                url = self._retry(lambda: self._sync_pull_request(request, commit, changed=commit != earlier))
                self._update(published_commit=commit, pull_request_url=url)
                self.publication = replace(self.publication, pull_request_url=url)
            data["output"] = self.publication.pull_request_url or commit or "there is no change to publish"

    def _set_up(self, command: str) -> None:
        self._clone.mark_set_up(done=False)
        passed, output = self._run_command("setup", command, edits=True)
        if not passed:
            raise AgentError(f"the setup `{command}` failed: {output[-_MAX_ERROR_CHARACTERS:]}", code="setup_failed")
        self._clone.mark_set_up(done=True)

    def _run_command(self, name: str, command: str, *, edits: bool) -> tuple[bool, str]:
        with self._tools.step(name, command) as data, self._clone.ignoring_generated(edits=edits):
            passed, output = self._tools.run_command(command, timedelta(seconds=self.repository.timeout_seconds))
            data["output" if passed else "error"] = output[-_MAX_ERROR_CHARACTERS:]
        return passed, output[-_MAX_OUTPUT_CHARACTERS:].strip()

    def _check_failure(self) -> AgentError:
        output = self.check.output[-_MAX_ERROR_CHARACTERS:] if self.check else ""
        return AgentError(f"the check `{self.repository.check}` failed: {output}", code="check_failed")

    def _merge_remote(self) -> str | None:
        """Merge the server's branch unless a push may replace it, and return its head."""
        head = self._remote.fetch()
        self._merge_head(head)
        return head

    def _merge_head(self, head: str | None) -> None:
        if head is None:
            return
        if not policy.was_pushed_by(self._state, head, self._run_id) and (dropped := self._remote.find_dropped(head)):
            self._update(protected_commit=head)
            self._remote.merge(head, dropped=dropped)
            return
        clone, protected = self._clone, self._state.protected_commit
        replaceable = policy.may_replace(
            self._state,
            head,
            self._run_id,
            known_locally=clone.has(head),
            keeps_protected=protected is None or clone.contains(protected),
        )
        if not replaceable:
            self._update(protected_commit=head)
            if not clone.contains(head):
                self._remote.merge(head)

    def _push(self, request: PublishRequest, *, despite_check: bool) -> str | None:
        clone, base = self._clone, self._state.base_commit
        message = f"{request.title or policy.subject(request.prompt)}\n\nOAH-Session: {self._session_id}\n"
        before, committed = clone.head(), clone.commit(message)
        remote = self._merge_remote()
        published = remote or self._state.published_commit
        if published and published != clone.head():
            self._remote.merge_base_if_squashed(published)
        if not self.run_check(repeat_failure=False) and not despite_check:  # A merge changes the checked files.
            raise self._check_failure()
        head = clone.commit(message)
        if remote is None and clone.tree(head) == clone.tree(base):
            return None
        if head == published:  # A merged and deleted branch is not created again.
            return head
        self._state = policy.remember_push(self._state, head, self._run_id)
        self._update()
        try:
            self._remote.push(head, base=base, replaces=remote, has_secret=self._tools.has_secret)
        except AgentError as error:
            if error.code == "publish_contains_secret" and head == committed:
                clone.reset(before)  # Removing the secret from the files is then enough.
            raise
        return head

    def _sync_pull_request(self, request: PublishRequest, commit: str, *, changed: bool) -> str | None:
        repository, known = self.repository, self._state.pull_request_url
        if not request.pull_request and known is None:
            return None
        secret = repository.token_secret
        if secret is None:
            raise AgentError(
                "the branch was pushed, but a pull request needs a token",
                code="pull_request_failed",
                hint="give the repository an api_secret",
            )
        status = self.check.status if self.check else "not_run"
        pull_request = PullRequest(
            repository=repository.web_address,
            token=self._tools.secret(secret).strip().split(":", 1)[-1],
            branch=self._branch,
            base=self._remote.base_branch(),
            title=request.title or policy.subject(request.prompt if known else request.topic),
            description=policy.describe_change(request.reply, self._session_id),
            status=policy.status_line(repository.check, status, commit),
            draft=status == "failed",
            rename=bool(request.title),
        )
        if url := self._forge.update(pull_request):
            return url
        if known is not None and not changed:
            return known
        has_change = self._clone.tree(commit) != self._clone.tree(self._state.base_commit)
        return self._forge.create(pull_request) if request.pull_request and has_change else None

    def _update(self, **changes: Any) -> None:
        self._state = replace(self._state, **changes)
        self._tools.save(self._state)

    def _retry(self, operation: Callable[[], T]) -> T:
        for seconds in _RETRY_SECONDS:
            try:
                return operation()
            except AgentError as error:
                if error.code != "repository_unreachable":
                    raise
                self._tools.show(f"{error.message}; trying again in {seconds} s\n")
            self._tools.pause(seconds)
        return operation()
