"""Gather the facts that the policy needs about one item, with as few requests as possible."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from oah.core.model.forge import Check, Item, Person, Revision
from oah.core.model.watch import Proposal, SessionFacts, Thread, Watch
from oah.core.policy import watch as policy
from oah.core.policy import watch_requests
from oah.ports.projects import Project


class Observer:
    """Builds the views of one item during one poll, and asks the forge each question once. Raises `AgentError`."""

    def __init__(
        self,
        watch: Watch,
        project: Project,
        item: Item,
        proposals: Sequence[Proposal],
        *,
        now: datetime,
        console_url: str,
    ) -> None:
        self.item = item
        self.refused: set[str] = set()
        self._watch, self._project, self._now, self._console_url = watch, project, now, console_url
        self._proposal = policy.find_proposal(item, proposals)
        self._writers: dict[Person, bool] = {}

    def view(self, thread: Thread, session: SessionFacts) -> policy.View:
        """Return the view for a thread's next decision."""
        writers = self._find_writers(thread)
        revisions = self._revisions if writers and not thread.is_live and self.item.ref.is_issue else []
        writers = writers.union(filter(self._is_writer, (each.editor for each in revisions if each.editor)))
        view = policy.View(
            thread=thread,
            item=self.item,
            now=self._now,
            since=self._watch.since,
            session=session,
            proposal=self._proposal,
            writers=writers,
            revisions=revisions,
            checks=self._checks if policy.follows_checks(thread, self.item) and not session.busy else (),
            refused=frozenset(self.refused),
            console_url=self._console_url,
        )
        return replace(view, base_checks=self._base_checks) if policy.list_failures(view) else view

    def _find_writers(self, thread: Thread) -> frozenset[Person]:
        """Check the authors of the candidates. If they may start a session, check all authors for its prompt."""
        candidates = watch_requests.list_candidates(self.item, thread, self._watch.since)
        writers = frozenset(filter(self._is_writer, (each.author for each in candidates)))
        if not writers or thread.is_live:
            return writers
        return writers.union(filter(self._is_writer, (self.item.author, *(each.author for each in self.item.comments))))

    def _is_writer(self, person: Person) -> bool:
        if self._watch.users or person.is_bot:
            return not person.is_bot and watch_requests.is_listed(person, self._watch.users)
        if person not in self._writers:
            self._writers[person] = self._project.is_writer(person)
        return self._writers[person]

    @functools.cached_property
    def _revisions(self) -> list[Revision]:
        return self._project.list_revisions(self.item)

    @functools.cached_property
    def _checks(self) -> list[Check]:
        return self._project.list_checks(self.item.head)

    @functools.cached_property
    def _base_checks(self) -> list[Check]:
        return self._project.list_checks(self.item.base)
