"""Gather the facts that the policy needs about one item, with as few requests as possible."""

import contextlib
import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from functools import cached_property, partial

from oah.core.model.forges.forge import Check, Item, ItemRef, Person, Revision
from oah.core.model.forges.review import FileDiff
from oah.errors import AgentError
from oah.features.watches.model import Proposal, SessionFacts, Thread, Watch
from oah.features.watches.rules import automatic_reviews, findings, requests, reviews
from oah.features.watches.rules import decision as policy
from oah.features.watches.rules.budget import Priority, find_shortage
from oah.features.watches.rules.view import ThreadView
from oah.features.watches.services.setbacks import Setbacks
from oah.ports.forge_projects import Project

log = logging.getLogger(__name__)


class Observer:
    """Builds the views of one item during one poll, and asks the forge each question once.

    Raises `AgentError`. `errors` collects the failures that must not hold up a writer's request.
    """

    def __init__(
        self,
        watch: Watch,
        project: Project,
        item: Item,
        proposals: Sequence[Proposal],
        *,
        now: datetime,
        console_url: str,
        setbacks: Setbacks,
        working_sessions: int = 0,
    ) -> None:
        self._setbacks = setbacks
        self._working_sessions = working_sessions
        self.item = item
        self.errors: list[AgentError] = []
        self.refused: set[str] = set()
        self._watch, self._project, self._now, self._console_url = watch, project, now, console_url
        self._proposal = policy.find_proposal(item, proposals)
        self._writers: dict[Person, bool] = {}
        self._revisions: dict[ItemRef, list[Revision]] = {}
        self._checks: dict[str, list[Check] | None] = {}

    def add_mentions(self) -> None:
        """Let mentions of OAH's account and an assignment to it count as requests, if the watch says so.

        The mentions count even if reading the assignment fails, because one of them may be a stop.
        """
        item, since = self.item, self._watch.mentions_since
        if since is None:
            return
        login = self._project.read_login()
        self.item = requests.address(item, login, None, since=since)
        if item.ref.is_issue and login in item.assignees:
            self.item = requests.address(item, login, self._project.find_assignment(item.ref, login), since=since)

    def view(self, thread: Thread, session: SessionFacts, reviewer: SessionFacts, linked: Thread | None) -> ThreadView:
        """Build the item's view from the facts that are already known, without a request to the forge."""
        return ThreadView(
            thread=thread,
            item=self.item,
            now=self._now,
            since=self._watch.since,
            session=session,
            reviewer=reviewer,
            linked=linked,
            proposal=self._proposal,
            trigger=self._watch.reviews,
            refused=frozenset(self.refused),
            approvals=self._watch.approvals,
            console_url=self._console_url,
        )

    def add_stops(self, view: ThreadView) -> ThreadView:
        """Return the view with the writers that are needed to carry out a pending `/oah stop`.

        If any unhandled request is a stop, this checks the write access of each request's author. An author whose check
        fails is left out.
        """
        candidates = requests.list_candidates(self.item, view.thread, self._watch.since)
        writers: set[Person] = set()
        for candidate in candidates if any(each.command == "stop" for each in candidates) else ():
            with contextlib.suppress(AgentError):
                writers |= self.find_writers([candidate.author])
        return replace(view, writers=frozenset(writers))

    def complete(self, view: ThreadView) -> ThreadView:
        """Add the forge's facts that the thread's next decision needs."""
        item, thread, session = self.item, view.thread, view.session
        candidates = requests.list_candidates(item, thread, self._watch.since)
        writers = self.find_writers(each.author for each in candidates)
        if writers:
            writers |= self.find_writers(each.author for each in item.comments if each.discussion)
        view = replace(view, writers=writers)
        if writers and not thread.is_live and item.ref.is_issue:
            return self._add_history(view)
        view = self._add_review_facts(view)
        return self._add_checks(view) if policy.follows_checks(thread, item) and not session.busy else view

    def attempt[T](self, step: str, request: Callable[[], T]) -> T:
        """Call `request`, and count its failures under the name `step`. See `Setbacks.attempt`."""
        return self._setbacks.attempt(self.item.url, step, request)

    def try_optional[T](self, step: str, request: Callable[[], T]) -> T | None:
        """Return the result of `request`, or None if the forge refuses it or keeps failing at it."""
        try:
            return self.attempt(step, request)
        except AgentError as error:
            if error.code == "repository_unreachable":
                raise
        return None

    def find_writers(self, people: Iterable[Person]) -> frozenset[Person]:
        """Return those of `people` who may instruct the agent."""
        return frozenset(filter(self._is_writer, people))

    def list_revisions(self, item: Item) -> list[Revision]:
        """Return the updates that may have changed an issue's text."""
        if item.ref not in self._revisions:
            self._revisions[item.ref] = self._project.list_revisions(item)
        return self._revisions[item.ref]

    def list_failed_checks(self) -> list[Check]:
        """Return the failed checks of the pull request's head."""
        return [each for each in self._list_checks(self.item.head) or () if each.state == "failed"]

    def mark_resolved(self) -> Item:
        """Return the item with every resolved review thread marked, which can take a request of its own."""
        item = self.item
        try:
            resolved = self._project.list_resolved(item.ref) if findings.list_open(item, ()) else set()
        except AgentError as error:
            log.warning("%s: cannot read which review threads are resolved: %s", item.url, error.message)
            return item
        comments = (replace(each, is_resolved=True) if each.discussion in resolved else each for each in item.comments)
        return replace(item, comments=tuple(comments))

    def _add_review_facts(self, view: ThreadView) -> ThreadView:
        if automatic_reviews.has_new_commit(view):
            author = self.find_writers([self.item.author])
            is_old = bool(author) and automatic_reviews.predates_trigger(view)
            view = replace(view, writers=view.writers | author, pushed_at=self._pushed_at if is_old else None)
        if view.thread.awaits_review:
            shortage = find_shortage(
                self._project.list_quotas(), Priority.REVIEW, self._now, working=self._working_sessions
            )
            view = replace(view, has_review_quota=shortage is None)
        if not reviews.needs_diff(view):
            return view
        return replace(view, diff=self._diff, item=self.mark_resolved() if view.thread.review else view.item)

    @cached_property
    def _pushed_at(self) -> datetime:
        """The time of the last push, or else the best estimate of it."""
        pushed_at = None
        with contextlib.suppress(AgentError):
            pushed_at = self._project.read_push_time(self.item)
        read_commit = partial(self._project.read_commit_time, self.item.head)
        return pushed_at or self.try_optional("commit's time", read_commit) or self.item.updated_at

    @cached_property
    def _diff(self) -> Sequence[FileDiff] | None:
        """The head's changes. If the forge refuses to show them, posting the review reports that."""
        return self.try_optional("diff", partial(self._project.read_diff, self.item.ref, self.item.head))

    def _add_history(self, view: ThreadView) -> ThreadView:
        """Add the facts that an issue needs before its session starts."""
        revisions = self.list_revisions(self.item)
        people = (self.item.author, *(each.editor for each in revisions if each.editor))
        pull_request = self._project.read_item(view.linked.ref) if view.linked else None
        return replace(
            view,
            revisions=revisions,
            writers=view.writers | self.find_writers(people),
            has_open_pull_request=pull_request is not None and pull_request.state == "open",
        )

    def _add_checks(self, view: ThreadView) -> ThreadView:
        checked = replace(view, checks=self._list_checks(self.item.head) or ())
        if not policy.list_failures(checked):
            return checked
        base_checks = self._list_checks(self.item.base)
        return view if base_checks is None else replace(checked, base_checks=base_checks)

    def _list_checks(self, revision: str) -> list[Check] | None:
        if revision not in self._checks:
            try:
                self._checks[revision] = self._project.list_checks(revision)
            except AgentError as error:
                self._checks[revision] = None
                self.errors.append(error)
        return self._checks[revision]

    def _is_writer(self, person: Person) -> bool:
        if self._watch.users or person.is_bot:
            return not person.is_bot and requests.is_listed(person, self._watch.users)
        if person not in self._writers:
            self._writers[person] = self._project.is_writer(person)
        return self._writers[person]
