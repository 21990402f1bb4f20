"""Bring one issue or pull request in line: read the state, decide, apply one action, and repeat.

`oah/features/watches/rules/decision.py` explains why this is safe to interrupt, to repeat and to run twice at once.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import assert_never

from oah.core.model.forges.forge import Comment, Item, ItemRef, Person, PullSummary
from oah.core.policy.providers import person_budget
from oah.errors import AgentError, Forbidden, InvalidRequest, LimitReached, PayloadTooLarge
from oah.features.watches.model import Proposal, Thread, Watch
from oah.features.watches.rules import decision as policy
from oah.features.watches.rules import reading
from oah.features.watches.rules.view import (
    CloseSession,
    Edit,
    Execute,
    Post,
    Record,
    RequestReview,
    Resolve,
    Submit,
    ThreadView,
)
from oah.features.watches.services.access import ForgeAccess
from oah.features.watches.services.briefing import BriefingBuilder
from oah.features.watches.services.observer import Observer
from oah.features.watches.services.review_poster import post_review
from oah.features.watches.services.sessions import WatchedSessions
from oah.features.watches.services.setbacks import Setbacks
from oah.features.watches.sql.threads import ThreadRepository
from oah.ports.forge_projects import Project
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

_MAX_ACTIONS = 30


@dataclass(frozen=True, slots=True, kw_only=True)
class ThreadReconciler:
    """Applies the watch policy. `now` returns the database's time."""

    threads: ThreadRepository
    access: ForgeAccess
    sessions: WatchedSessions
    telemetry: Telemetry
    setbacks: Setbacks
    now: Callable[[], datetime]
    console_url: str

    def __call__(
        self,
        watch: Watch,
        project: Project,
        ref: ItemRef,
        list_proposals: Callable[[], Sequence[Proposal]],
        local_state: str | None,
        summary: PullSummary | None,
        *,
        working_sessions: int = 0,
    ) -> timedelta | None:
        """Apply all due actions, and return how long the item can go unread. Raises `OahError`.

        `local_state` and `summary` describe the item before this read. The thread records them as covered.
        `working_sessions` counts the sessions for which the account's quota must last.
        """
        # Both come before the forge's state, which therefore shows every comment that the thread counts as posted.
        thread, now = self.threads.get_thread(watch, ref), self.now()
        if (item := project.read_item(ref)) is None:
            self._forget(watch, project, thread)
            return None
        proposals: Sequence[Proposal] = ()
        if not ref.is_issue:
            self.threads.record_outcome(watch, ref.number, item.state)
            # An earlier list could lack the session that opened this pull request. A comment would then start another.
            proposals = list_proposals()
        observer = Observer(
            watch,
            project,
            item,
            proposals,
            now=now,
            console_url=self.console_url,
            setbacks=self.setbacks,
            working_sessions=working_sessions,
        )
        try:
            observer.add_mentions()
        except AgentError as error:
            if not thread.is_live:  # A stop could not cancel the unread request that starts the session.
                raise
            observer.errors.append(error)
        view = self._converge(watch, project, observer, thread)
        if observer.errors:
            raise observer.errors[0]
        if view is None:
            return timedelta(0)
        self.sessions.record_checks(watch, view)
        seen = reading.record_read(view, local_state, summary)
        if view.thread.active and seen != view.thread.seen:
            self.threads.save_thread(watch, replace(view.thread, seen=seen))
        return reading.find_next_delay(view)

    def _converge(self, watch: Watch, project: Project, observer: Observer, thread: Thread) -> ThreadView | None:
        """Apply actions until none is due, and return the last view. Return None if some may be left."""
        is_complete = not observer.errors
        for _ in range(_MAX_ACTIONS):
            view = self._observe(watch, observer, thread)
            try:
                view = observer.complete(view) if is_complete else view
            except AgentError as error:
                observer.errors.insert(0, error)
                is_complete = False
            action = policy.decide(view) if is_complete else policy.decide_stop(observer.add_stops(view))
            if action is None:
                return view
            if isinstance(action, Post | Edit):
                saved = self._comment(watch, project, observer, view, action)
            else:
                saved = self._apply(watch, project, observer, view, action)
            if saved is None:
                break  # Another leader has changed the thread, or watching has stopped.
            thread = saved
        return None

    def _observe(self, watch: Watch, observer: Observer, thread: Thread) -> ThreadView:
        reader = self.sessions.reader
        session = reader.read(thread.session_id, None if thread.review else thread.run_id)
        reviewer = reader.read(thread.review.session_id if thread.review else None, thread.run_id)
        linked = None if thread.linked_ref is None else self.threads.get_thread(watch, thread.linked_ref)
        return observer.view(thread, session, reviewer, linked)

    def _apply(
        self,
        watch: Watch,
        project: Project,
        observer: Observer,
        view: ThreadView,
        action: Record | Submit | CloseSession | Execute | RequestReview | Resolve,
    ) -> Thread | None:
        match action:
            case Record():
                return self._record(watch, action)
            case Submit():
                return self._submit(watch, project, observer, view, action)
            case CloseSession():
                self.sessions.close(watch, action.session_id)
                return view.thread
            case Execute():
                self.sessions.execute(watch, action.order)
                return self.threads.save_thread(watch, action.thread)
            case RequestReview():
                self._request_review(watch, project, observer, action)
                return self.threads.save_thread(watch, action.thread)
            case Resolve():
                self._resolve(watch, project, observer, action)
                return self.threads.save_thread(watch, action.thread)
            case _:
                assert_never(action)

    def _record(self, watch: Watch, action: Record) -> Thread | None:
        saved = self.threads.save_thread(watch, action.thread, action.tally)
        if saved is not None and action.tally is not None:
            self.telemetry.count("oah_watch_reviews_total", outcome=action.tally.outcome)
        return saved

    def _resolve(self, watch: Watch, project: Project, observer: Observer, action: Resolve) -> None:
        """Resolve a fixed finding's thread. A refusal is final, because the review has named the finding anyway."""
        try:
            resolve = partial(project.resolve_discussion, action.thread.ref, action.comment, action.text)
            observer.attempt("resolution of a thread", resolve)
        except AgentError as error:
            if error.code == "repository_unreachable":
                raise
            log.warning("cannot resolve a review thread on %s of %s: %s", action.thread.ref, watch.name, error.message)
            self.telemetry.count("oah_watch_threads_unresolved_total")

    def _request_review(self, watch: Watch, project: Project, observer: Observer, action: RequestReview) -> None:
        """Ask for a review. A refusal is final, because the reply on the issue has notified the requester anyway."""
        try:
            observer.attempt("reviewer", partial(project.request_review, action.thread.ref, action.login))
        except AgentError as error:
            if error.code == "repository_unreachable":
                raise
            log.warning("cannot request a review of %s of %s: %s", action.thread.ref, watch.name, error.message)

    def _submit(
        self, watch: Watch, project: Project, observer: Observer, view: ThreadView, action: Submit
    ) -> Thread | None:
        """Submit a run. A full queue or a closed session raises, so that a later poll tries again."""
        session_id = None if action.is_review else action.thread.session_id
        received = {} if session_id is None else self.sessions.reader.read_received(session_id)
        connect = partial(self.access.connect, watch.workspace_id)
        builder = BriefingBuilder(project, observer, received, self.access.list_granted(watch), connect)
        briefing = builder.build(action, view.linked)
        try:
            saved = self.sessions.submit(watch, view.item, briefing)
        except (InvalidRequest, Forbidden, PayloadTooLarge, LimitReached) as error:
            if isinstance(error, LimitReached) and error.code != person_budget.EXHAUSTED:
                raise
            reason = f"{error.message}; {error.hint}" if action.is_automatic_review and error.hint else error.message
            return self._record(watch, policy.refuse(view.thread, action, reason))
        if saved is not None:
            cause = "request" if action.requests else "review" if action.is_review else "automatic"
            self.telemetry.count("oah_watch_runs_total", cause=cause)
            self.telemetry.count("oah_watch_attachments_failed_total", briefing.failed_downloads)
            for omission in saved.omissions:
                log.info("%s of %s: %s", saved.ref, watch.name, omission)
        return saved

    def _comment(
        self,
        watch: Watch,
        project: Project,
        observer: Observer,
        view: ThreadView,
        action: Post | Edit,
    ) -> Thread | None:
        """Post or edit a comment. A refusal is added to the observer's errors if a later poll will try again."""
        thread = view.thread
        if isinstance(action, Post):
            claimed = self.threads.save_thread(watch, replace(thread, posting_until=self.now() + policy.POSTING_TIME))
            if claimed is None:
                return None
            thread = replace(claimed, posting_until=None)
        try:
            comment_id = self._send(project, observer, action)
        except AgentError as error:
            if error.code == "repository_unreachable":  # The claim stays, because the comment can still arrive.
                raise
            if policy.gives_up(view):
                log.warning("dropped a comment on %s of %s: %s", thread.ref, watch.name, error.message)
            else:
                observer.errors.append(error)
                observer.refused.add(action.key)
            thread = policy.note_refusal(replace(view, thread=thread), action.key)
        else:
            observer.item = _with_comment(observer.item, comment_id, action.text)
        return thread if thread == view.thread else self.threads.save_thread(watch, thread)

    def _send(self, project: Project, observer: Observer, action: Post | Edit) -> int | None:
        """Post or edit a comment on the forge. Return its ID, or None if it is part of a review."""
        item = observer.item
        if isinstance(action, Edit):
            project.edit_comment(item.ref, action.comment_id, action.text)
            return action.comment_id
        text: str | None = action.text
        if action.review is not None:
            text = post_review(project, observer, action.key, action.review, self.telemetry)
        elif action.discussion is not None:
            reply = partial(project.post_in_discussion, item.ref, action.discussion, action.text)
            text = None if observer.try_optional("reply in a thread", reply) else text
        if text is None:
            return None
        return observer.attempt(f"comment {action.key}", partial(project.post_comment, item.ref, text))

    def _forget(self, watch: Watch, project: Project, thread: Thread) -> None:
        """Stop following an item that was deleted."""
        if thread.active:
            project.describe()  # A forge also answers 404 to a token that has lost its access.
            created = (
                thread.session_id if thread.created else None,
                thread.review.session_id if thread.review else None,
            )
            for session_id in filter(None, created):
                if self.sessions.reader.read(session_id, None).is_open:
                    self.sessions.close(watch, session_id)
            self.threads.save_thread(watch, policy.forget(thread).thread)


def _with_comment(item: Item, comment_id: int | None, text: str) -> Item:
    """Show a comment that OAH has just written in the item, without reading the forge again.

    A part of a review gets a temporary, negative ID.
    """
    others = (each for each in item.comments if (each.kind, each.id) != ("comment", comment_id))
    own = Comment(
        id=comment_id or -len(item.comments),
        author=Person(0, "oah"),
        text=text,
        created_at=item.updated_at,
        url="",
        by_token=True,
    )
    return replace(item, comments=(*others, own))
