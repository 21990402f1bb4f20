"""Commit and push a session's work, and open or update its pull request.

Each push is recorded in SQL before it starts, and the files are saved before it. An attempt that follows a lost one
therefore pushes the same commit.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace

from oah.core.model.repositories.branches import PLACEHOLDER_COMMIT, Branches
from oah.core.model.repositories.repository import (
    Checkout,
    CheckStatus,
    GitRepository,
    Publication,
)
from oah.core.parsing.forge_text import CUT_NOTE, defuse, defuse_title, visible_text
from oah.core.policy.repositories import publishing as policy
from oah.core.policy.repositories.branches import Proceed, find_rejected, list_new_roots, list_repeated, protect
from oah.core.policy.repositories.change_texts import Text, choose_text, enclose
from oah.core.policy.repositories.filters import check_filters
from oah.core.policy.repositories.sensitive_files import add_to_status
from oah.errors import AgentError
from oah.ports.repositories import (
    Clone,
    Forge,
    PreparedPush,
    PullRequest,
    Remote,
)
from oah.services.repositories.attempt import AttemptTools, CheckoutRecord, SavedFiles, read_token, retry
from oah.services.repositories.branch_sync import BranchSync
from oah.services.repositories.change_guard import ChangeGuard
from oah.services.repositories.checks import Checks
from oah.services.repositories.commands import RepositoryCommands
from oah.services.repositories.descriptions import Descriptions, PublishRequest
from oah.services.repositories.sensitive_changes import SensitiveChanges
from oah.services.repositories.session_environment import SessionEnvironment


class Publisher:
    """The publication of one attempt, whose result is `publication`. See `RepositoryWorkflow` for the arguments."""

    def __init__(
        self,
        session_id: str,
        run_id: str,
        branch: str,
        *,
        clone: Clone,
        remote: Remote,
        forge: Forge,
        tools: AttemptTools,
        record: CheckoutRecord,
        files: SavedFiles,
        environment: SessionEnvironment,
        commands: RepositoryCommands,
        checks: Checks,
        sync: BranchSync,
        descriptions: Descriptions,
        sensitive: SensitiveChanges,
        change: ChangeGuard | None,
        from_forge: bool,
        closes: int | None,
    ) -> None:
        self._session_id, self._run_id, self._branch = session_id, run_id, branch
        self._clone, self._remote, self._forge, self._tools = clone, remote, forge, tools
        self._record, self._files, self._sync = record, files, sync
        self._environment, self._commands, self._checks = environment, commands, checks
        self._descriptions, self._sensitive, self._change = descriptions, sensitive, change
        self._from_forge, self._closes = from_forge, closes
        self._own_commit: str | None = None
        self.publication: Publication | None = None

    def publish(self, request: PublishRequest) -> None:
        """Commit, push, and open or update the pull request."""
        with self._tools.step("publish", self._branch) as data, self._recording_unpublished():
            before = self._state
            branches, commit = retry(self._tools, lambda: self._push(request))
            self.publication = Publication(branch=self._branch, commit=commit)
            if self._state.hold is not None:
                self._record.update(hold=None)
            if omitted := self._clone.list_omitted():
                self._record.warn(
                    f"not published: {policy.name_files(omitted)}; the agent can include a file with `git add -f`"
                )
            if self._change is not None and branches.is_empty:
                self._change.withdraw(self._record)
            elif commit is not None:
                rejected = find_rejected(branches, before)  # A fork's first push must not look like a deleted branch.
                url = retry(self._tools, lambda: self._sync_pull_request(request, branches, commit, omitted, rejected))
                self._record.update(pull_request_url=url or self._state.pull_request_url)
                self.publication = replace(self.publication, pull_request_url=url)
            data["output"] = self.publication.pull_request_url or commit or "there is no change to publish"

    @contextlib.contextmanager
    def _recording_unpublished(self) -> Iterator[None]:
        """Remember files that the block fails to publish, so that a turn that leaves them unchanged tries again."""
        if self._state.unpublished_tree is not None:
            self._record.update(unpublished_tree=None)
        tree = self._clone.tree() if self._from_forge else None  # Git cannot run once the time is up.
        try:
            yield
        except AgentError as error:
            if error.code not in policy.FAULTS_OF_THE_TURN:
                with contextlib.suppress(AgentError):
                    self._record.update(unpublished_tree=self._clone.tree())
            raise
        except Exception:
            if tree is not None and self._tools.is_out_of_time():
                self._record.update(unpublished_tree=tree)
            raise

    def _push(self, request: PublishRequest) -> tuple[Branches, str | None]:
        """Commit and push the work. Return the branches' state before the push, and the commit to report, if any."""
        clone, trailer = self._clone, f"OAH-Session: {self._session_id}"
        text = request.title or self._descriptions.texts.commit_message or policy.subject(request.prompt)
        message = policy.add_trailer(text, trailer)
        if request.title:  # The server may have refused an earlier subject.
            clone.undo_unpushed(trailer, " ".join(request.title.split()))
        if self._checks.report is None and self._repository.setup_inputs:  # Otherwise, the check has done this.
            self._commands.set_up_if_needed()
        self._commands.refuse_proxy_address()
        before = clone.head()
        try:
            committed = self._commit(message)
            self._own_commit = committed if committed != before else None
            self._files.save(committed)
            branches, effect = self._commit_checked(request, message)
            return branches, self._push_head(request, branches, effect)
        except AgentError as error:
            if error.code in ("hook_failed", "publish_rejected"):
                self._descriptions.forget()
            # Removing the secret or the address from the files, or switching the branch, is then enough.
            is_undone = error.code in ("publish_contains_proxy", "publish_contains_secret", "publish_incomplete")
            if is_undone and self._own_commit == clone.head():
                clone.reset(before)
            raise

    def _commit(self, message: str, tree: str | None = None) -> str:
        """Commit `tree`, or else the outstanding changes. Hooks are the repository's code, so they run like a check."""
        clone = self._clone
        if not self._repository.hooks:
            return clone.commit(message, tree)
        if command := clone.stage(message, tree):
            files = clone.tree()
            passed, output = self._commands.run("hooks", command)
            # A formatter's hook corrects the files and then fails, so it gets a second try.
            if not passed and clone.tree() != files and (command := clone.stage(message)):
                passed, output = self._commands.run("hooks", command)
            if not passed and command:
                raise _hook_failure("commit", output)
        return clone.head()

    def _commit_checked(self, request: PublishRequest, message: str) -> tuple[Branches, Proceed]:
        """Pull, run the check, and commit exactly the checked files. Sign the commit if there is a signing key."""
        branches, effect = self._sync.run(pushing=True)
        if self._environment.is_unread:  # The server was unavailable when the run began.
            retry(self._tools, self._environment.refresh)
            self._checks.follow_definition()
        secret = self._repository.signing_secret
        key = None if secret is None else self._tools.secret(secret)
        self._commands.set_up_if_needed()
        if not self._checks.run(repeat_failure=False) and not request.explicit:  # A merge changes the checked files.
            raise self._checks.describe_failure()
        self._commands.refuse_proxy_address()  # A hook, the setup or the check may have rewritten a lock file.
        checked = self._state.checked_tree if self._checks.report else None
        head = self._commit(message, checked) if checked else branches.head  # The check may have edited files.
        if branches.base == PLACEHOLDER_COMMIT and not branches.is_empty:
            self._remote.create_base(key)
            self._record.warn(
                f"the repository was empty, so OAH created `{self._remote.base_branch()}` with an empty commit"
            )
            head, self._own_commit = self._sync.run(pushing=True)[0].head, None
        if key is not None:
            is_own, head = self._own_commit == head, self._remote.sign(key)
            self._own_commit = head if is_own else None
        if head != branches.head:
            branches, effect = self._sync.run(pushing=True)
        if branches.head != head or (checked and self._clone.tree(head) != checked):
            raise AgentError("the branch changed after the check", code="repository_unreachable")
        return branches, effect

    def _run_pre_push_hook(self, head: str, replaces: str | None) -> None:
        if self._repository.hooks and (command := self._clone.pre_push_command(head, replaces)):
            passed, output = self._commands.run("hooks", command)
            if not passed:
                raise _hook_failure("push", output)

    def _push_head(self, request: PublishRequest, branches: Branches, effect: Proceed) -> str | None:
        head, rejected = branches.head, find_rejected(branches, self._state)
        if branches.is_empty and not branches.unmerged(branches.remote):
            return None
        if head == rejected and not request.explicit:
            self._record.warn(
                "the published work was rejected and has not changed; `oah session publish` proposes it again"
            )
            return None
        self._report_effects(request, branches, effect, rejected)
        if head != branches.remote:
            self._files.save(head)
        with self._remote.prepare_push(head, base=self._state.base_commit, replaces=branches.remote) as push:
            # A held push shows its patch on the forge, so plain text must be refused before that.
            warnings = check_filters(push.try_filters()) if head != branches.remote else []
            self._sensitive.inspect(branches, self._repository, push=push, record=self._record, tools=self._tools)
            if head != branches.remote:
                self._send(push, branches)
        for text in warnings:
            self._record.warn(text)
        self._record.update(published_commit=head)
        return head

    def _send(self, push: PreparedPush, branches: Branches) -> None:
        self._run_pre_push_hook(branches.head, branches.remote)
        state = policy.remember_push(self._state, branches.head, self._run_id)
        was_merged = branches.pull_request is not None and branches.pull_request.status == "merged"
        self._record.store(replace(state, pull_request_url=None) if was_merged else state)
        push.send(self._tools.find_secret)
        self._record.state = protect(branches, self._state, branches.head)

    def _report_effects(
        self, request: PublishRequest, branches: Branches, effect: Proceed, rejected: str | None
    ) -> None:
        """Warn about everything that a push drops, proposes again or sends to another base."""
        if effect.dropped:
            self._record.warn(
                f"the push replaces published commits that the agent removed: {policy.name_commits(effect.dropped)}"
            )
        if effect.altered:
            self._record.warn(
                f"the push replaces these commits with copies that differ: {policy.name_commits(effect.altered)}"
            )
        self._list_notes(request, branches, rejected)

    def _list_notes(self, request: PublishRequest, branches: Branches, rejected: str | None) -> list[str]:
        """Return notes on commits or a base branch that a reviewer would not expect, and add them as run warnings."""
        notes = []
        if rejected and (repeated := list_repeated(branches, rejected)):
            notes.append(
                "these commits are proposed again, after their pull request was closed or their branch was deleted: "
                + policy.name_commits(repeated)
            )
        ref, base = (self._repository.ref or "").removeprefix("refs/heads/"), self._remote.base_branch()
        ref = self._state.base_branch or self._repository.base or ref
        if others := self._remote.list_branches_with(list_new_roots(branches, self._state)):
            notes.append(f"this includes commits of {policy.name_files(others)} that `{base}` lacks")
        if request.pull_request and ref not in ("", "HEAD", base):
            notes.append(
                f"`{ref}` is not a branch on the server, so the pull request targets `{base}`"
                f" and includes any commits of `{ref}` that `{base}` lacks"
            )
        for note in notes:
            self._record.warn(note)
        return [self._tools.hide(note) for note in notes]

    def _sync_pull_request(
        self, request: PublishRequest, branches: Branches, commit: str, omitted: list[str], rejected: str | None
    ) -> str | None:
        repository, known = self._repository, self._state.pull_request_url
        if not request.pull_request and known is None:
            return None
        secret = repository.token_secret
        if secret is None:
            raise AgentError(
                "the branch was pushed, but a pull request needs a token",
                code="pull_request_failed",
                hint="give the repository an api_secret",
            )
        status = self._checks.report.status if self._checks.report else "not_run"
        texts = self._descriptions.texts
        if self._from_forge:
            texts = replace(texts, title=defuse_title(texts.title or ""), body=defuse(visible_text(texts.body or "")))
            topic, prompt, reply = defuse_title(request.topic), defuse_title(request.prompt), request.reply
            request = replace(
                request,
                topic=topic,
                prompt=prompt,
                reply=defuse(reply, escaped_limit=policy.MAX_DESCRIPTION_CHARACTERS - len(CUT_NOTE)),
            )
        overrules = self._change.overrules if self._change else "always"
        title = choose_text(request.title or None, texts.title, overrules)
        body = choose_text(request.body, texts.body, overrules)
        first_title = title or Text(policy.subject(request.prompt if known or branches.retired else request.topic))
        sensitive = map(self._tools.hide, self._sensitive.proposed)
        pull_request = PullRequest(
            repository=repository.web_address,
            token=read_token(self._tools, secret),
            branch=self._branch,
            base=self._remote.base_branch(),
            title=first_title.value,
            description="",
            status=add_to_status(self._write_status(status, commit, omitted), sensitive),
            draft=status == "failed",
            new_title=title,
            new_body=body,
            wants_draft=request.draft,
            stays_draft=self._state.draft,
        )
        if self._change is not None:
            self._change.await_turn("write")
        if url := self._forge.update(pull_request):
            self._record.state = replace(
                self._state, draft=self._state.draft if request.draft is None else request.draft
            )
            return url
        if not request.pull_request or branches.is_empty:
            return None
        if self._change is not None:
            self._change.approve_creation(self._record)
        # A known pull request has ended, even if the forge could not tell that before the push.
        rejected = rejected or (branches.synced if known else None)
        text = enclose(first_title, body or Text(policy.quote_reply(request.reply)))
        notes = self._list_notes(request, branches, rejected)
        description = policy.add_footer(text, self._session_id, notes, closes=self._closes)
        self._record.state = replace(self._state, draft=bool(request.draft))
        return self._forge.create(replace(pull_request, description=description))

    def _write_status(self, status: CheckStatus, commit: str, omitted: Sequence[str]) -> str:
        line = policy.status_line(self._repository.check, status, commit, list(map(self._tools.hide, omitted)))
        broken = self._environment.find_broken_edit()
        return line if broken is None else f"{line} {policy.describe_broken_file(broken[0])}"

    @property
    def _repository(self) -> GitRepository:
        return self._environment.current.repository

    @property
    def _state(self) -> Checkout:
        return self._record.state


def _hook_failure(action: str, output: str) -> AgentError:
    return AgentError(f"a git hook refused the {action}: {output[-policy.MAX_ERROR_CHARACTERS :]}", code="hook_failed")
