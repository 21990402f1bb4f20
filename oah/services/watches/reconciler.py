"""Bring one issue or pull request in line: read the state, decide, apply one action, and repeat.

`oah/core/policy/watch.py` explains why this is safe to interrupt, to repeat and to run twice at once.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import assert_never

from oah.core.model.forge import Comment, Item, ItemRef, Person
from oah.core.model.watch import Proposal, Thread, Watch
from oah.core.policy import watch as policy
from oah.core.policy.watch_texts import describe_failure
from oah.errors import AgentError, Forbidden, InvalidRequest, PayloadTooLarge
from oah.ports.projects import Project
from oah.ports.store.watches import ThreadStore
from oah.ports.telemetry import Telemetry
from oah.services.watches.observer import Observer
from oah.services.watches.sessions import WatchedSessions

log = logging.getLogger(__name__)

_MAX_ACTIONS = 30
_MAX_LOGS = 5
_MAX_FAILURES = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class ThreadReconciler:
    """Applies the watch policy. `now` returns the database's time."""

    threads: ThreadStore
    sessions: WatchedSessions
    telemetry: Telemetry
    now: Callable[[], datetime]
    console_url: str

    def __call__(self, watch: Watch, project: Project, ref: ItemRef, proposals: Sequence[Proposal]) -> timedelta:
        """Apply all due actions, and return how long the item can go unread. Raises `OahError`."""
        # Both come before the forge's state, which therefore shows every comment that the thread counts as posted.
        thread, now = self.threads.get_thread(watch, ref), self.now()
        if (item := project.read_item(ref)) is None:
            return self._forget(watch, project, thread)
        observer = Observer(watch, project, item, proposals, now=now, console_url=self.console_url)
        delay, refusals = timedelta(0), list[AgentError]()
        for _ in range(_MAX_ACTIONS):
            view = observer.view(thread, self.sessions.read(thread))
            if (action := policy.decide(view)) is None:
                delay = policy.next_read_delay(view)
                break
            if isinstance(action, policy.Post | policy.Edit):
                saved = self._comment(watch, project, observer, view, action, refusals)
            else:
                saved = self._apply(watch, project, item, thread, action)
            if saved is None:
                break  # Another leader has changed the thread, or watching has stopped.
            thread = saved
        if refusals:
            raise refusals[0]
        return delay

    def _apply(
        self,
        watch: Watch,
        project: Project,
        item: Item,
        thread: Thread,
        action: policy.Record | policy.Submit | policy.CloseSession,
    ) -> Thread | None:
        match action:
            case policy.Record():
                return self.threads.save_thread(watch, action.thread)
            case policy.Submit():
                return self._submit(watch, project, item, thread, action)
            case policy.CloseSession():
                assert thread.session_id is not None
                self.sessions.close(watch, thread.session_id)
                return thread
            case _:
                assert_never(action)

    def _submit(
        self, watch: Watch, project: Project, item: Item, thread: Thread, action: policy.Submit
    ) -> Thread | None:
        """Submit a run. A full queue or a closed session raises, so that a later poll tries again."""
        failures = (
            describe_failure(check, project.read_log(check) if index < _MAX_LOGS else "")
            for index, check in enumerate(action.failures[:_MAX_FAILURES])
        )
        try:
            saved = self.sessions.submit(watch, item, action, "\n\n".join((action.prompt, *failures)))
        except (InvalidRequest, Forbidden, PayloadTooLarge) as error:
            return self.threads.save_thread(watch, policy.refuse(thread, action, error.message).thread)
        if saved is not None:
            self.telemetry.count("oah_watch_runs_total", cause="request" if action.requests else "automatic")
        return saved

    def _comment(
        self,
        watch: Watch,
        project: Project,
        observer: Observer,
        view: policy.View,
        action: policy.Post | policy.Edit,
        refusals: list[AgentError],
    ) -> Thread | None:
        """Post or edit a comment. A refusal is added to `refusals` if a later poll will try again."""
        thread = view.thread
        if isinstance(action, policy.Post):
            claimed = self.threads.save_thread(watch, replace(thread, posting_until=self.now() + policy.POSTING_TIME))
            if claimed is None:
                return None
            thread = replace(claimed, posting_until=None)
        try:
            if isinstance(action, policy.Post):
                comment_id = project.post_comment(thread.ref, action.text)
            else:
                project.edit_comment(thread.ref, comment_id := action.comment_id, action.text)
        except AgentError as error:
            if error.code == "repository_unreachable":  # The claim stays, because the comment can still arrive.
                raise
            if policy.gives_up(view):
                log.warning("dropped a comment on %s of %s: %s", thread.ref, watch.name, error.message)
            else:
                refusals.append(error)
                observer.refused.add(action.key)
            thread = policy.note_refusal(replace(view, thread=thread), action.key)
        else:
            observer.item = _with_comment(observer.item, comment_id, action.text)
        return thread if thread == view.thread else self.threads.save_thread(watch, thread)

    def _forget(self, watch: Watch, project: Project, thread: Thread) -> timedelta:
        """Stop following an item that was deleted."""
        if thread.active:
            project.describe()  # A forge also answers 404 to a token that has lost its access.
            if thread.created and thread.session_id is not None and self.sessions.read(thread).is_open:
                self.sessions.close(watch, thread.session_id)
            self.threads.save_thread(watch, policy.forget(thread).thread)
        return policy.IDLE_DELAY


def _with_comment(item: Item, comment_id: int, text: str) -> Item:
    """Show a comment that OAH has just written in the item, without reading the forge again."""
    others = (each for each in item.comments if (each.kind, each.id) != ("comment", comment_id))
    own = Comment(id=comment_id, author=Person(0, "oah"), text=text, created_at=item.updated_at, url="", by_token=True)
    return replace(item, comments=(*others, own))
