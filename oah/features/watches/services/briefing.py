"""Gather the texts, attachments and logs for one run. The agent has no token with which to fetch them itself."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from oah.core.model.forges.forge import Attachment, Check, Item, ItemRef, TextRef
from oah.core.model.repositories.repository import GitRepository
from oah.core.model.storage.session_file import Upload
from oah.core.parsing.forge_text import one_line, span
from oah.errors import AgentError
from oah.features.watches.model import Description, Thread
from oah.features.watches.rules import passages as watch_passages
from oah.features.watches.rules import prompts, references
from oah.features.watches.rules.passages import Passage
from oah.features.watches.rules.requests import DESCRIPTION_KEY
from oah.features.watches.rules.view import Submit, digest
from oah.features.watches.services.observer import Observer
from oah.ports.forge_projects import Project

_MAX_REFERENCES = 10
_MAX_FAILURES = 50
_MAX_LOGS = 5
_MAX_LOG_BYTES = 4 * 1024 * 1024
_MAX_ATTACHMENTS = 20
_MAX_ATTACHMENT_BYTES = 10 * 1024 * 1024
_MAX_TOTAL_ATTACHMENT_BYTES = 25 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Briefing:
    """A run's input.

    Attributes:
        action: The decision to submit, whose thread now records the approved description and the omissions.
        quotes: The first and the last line of each passage's text in the prompt, by its key in the run's item.
        sent: What the conversation has after this run: each passage's fingerprint and each attachment's path.
        is_from_outsider: Whether an issue by a person who is not a writer instructs the agent.
    """

    action: Submit
    prompt: str
    quotes: Mapping[str, tuple[int, int]]
    files: Sequence[Upload]
    sent: Mapping[str, str]
    failed_downloads: int
    is_from_outsider: bool = False


class BriefingBuilder:
    """Builds one briefing. Raises `AgentError`.

    `received` is the `sent` of the session's last completed run. `granted` has the other repositories whose issues the
    agent may get, which `connect` opens.
    """

    def __init__(
        self,
        project: Project,
        observer: Observer,
        received: Mapping[str, str],
        granted: Sequence[GitRepository],
        connect: Callable[[GitRepository], Project],
    ) -> None:
        self._project = project
        self._granted = {each.web_address.path.casefold(): each for each in granted}
        self._connect = connect
        self._observer = observer
        self._received = received
        self._files: list[Upload] = []
        self._failed_downloads: list[str] = []

    def build(self, action: Submit, linked: Thread | None) -> Briefing:
        """Read everything that the run's agent may know about the item, its linked item and their references."""
        if action.releases is not None:  # The agent gets no turn.
            action = replace(action, thread=replace(action.thread, omissions=()))
            prompt = f"Push the released commit {action.releases}"
            return Briefing(action=action, prompt=prompt, quotes={}, files=(), sent=self._received, failed_downloads=0)
        item = self._observer.mark_resolved() if action.is_review else self._observer.item
        if action.is_review:
            action = replace(action, failures=self._observer.list_failed_checks())
        asked_at = max((each.created_at for each in action.requests), default=None)
        thread = replace(action.thread, approved=self._approve(item, action.thread.approved, asked_at))
        passages = self._list_passages(item, thread, linked)
        paths = self._save_attachments(passages)
        whole = (prompts.write_passages(passages), prompts.describe_attachments(paths))
        self._files.append(Upload(prompts.THREAD_FILE, "\n\n".join(whole).encode()))
        omissions = [each.omission for each in passages if each.omission and self._is_news(each)]
        action = replace(action, thread=replace(thread, omissions=(*omissions, *self._failed_downloads)))
        parts = (
            prompts.write_prompt(item, action, passages, self._received),
            prompts.describe_attachments({a: p for a, p in paths.items() if _name(a) not in self._received}),
            *self._failed_downloads,
            *(
                self._save_log(number, each, is_review=action.is_review)
                for number, each in enumerate(action.failures[:_MAX_FAILURES], 1)
            ),
        )
        sent = {each.name: prompts.fingerprint(each) for each in passages}
        sent |= {_name(attachment): path for attachment, path in paths.items()}
        prompt = "\n\n".join(filter(None, parts))
        shown = (each for each in passages if each.ref == item.ref and each.key in (*action.causes, DESCRIPTION_KEY))
        return Briefing(
            action=action,
            prompt=prompt,
            quotes={each.key: lines for each in shown if (lines := prompts.locate_text(prompt, each))},
            files=self._files,
            sent=sent,
            failed_downloads=len(self._failed_downloads),
            is_from_outsider=any(each.origin == "approved" for each in passages),
        )

    def _is_news(self, passage: Passage) -> bool:
        return prompts.is_news(passage, self._received)

    def _approve(self, item: Item, approved: Description | None, asked_at: datetime | None) -> Description | None:
        """Return the version of an issue's description that the agent may follow.

        That is the current description, unless the user who asked for work at `asked_at` cannot have seen it. The
        earlier `approved` version then applies. Returns None for a pull request, or if there has been no request.
        """
        asked_at = asked_at or (approved.asked_at if approved else None)
        if asked_at is None or not item.ref.is_issue:
            return None
        current = watch_passages.read_description(item, asked_at)
        if current == approved:
            return current
        revisions = self._observer.list_revisions(item)
        writers = self._observer.find_writers([item.author, *(each.editor for each in revisions if each.editor)])
        return current if watch_passages.is_unchanged_since(asked_at, item, revisions, writers) else approved

    def _list_passages(self, item: Item, thread: Thread, linked: Thread | None) -> list[Passage]:
        passages = self._read(item, thread)
        if linked is not None:
            passages = [*self._read_other(linked), *passages]
        known = {each.ref for each in passages}
        addresses = {path: str(each.web_address).casefold() for path, each in self._granted.items()}
        named = dict.fromkeys(references.list_references(passages, item.url, addresses))
        referenced: list[Passage] = []
        for index, ref in enumerate(each for each in named if each not in known):
            if index == _MAX_REFERENCES:
                referenced.append(watch_passages.withhold(ref, f"it follows only {_MAX_REFERENCES} references"))
                break
            referenced += (each for each in self._read_other(Thread(ref=ref)) if each.instructs or not each.source)
        return [*referenced, *passages]

    def _read(self, item: Item, thread: Thread) -> list[Passage]:
        writers = self._observer.find_writers([item.author, *(each.author for each in item.comments)])
        return watch_passages.list_passages(item, writers, thread.approved, is_own=thread.own)

    def _read_other(self, thread: Thread) -> list[Passage]:
        other = thread.ref.repository
        if other and other not in self._granted:
            return [watch_passages.withhold(thread.ref, "this repository's definition grants no access to that one")]
        try:
            project = self._find_project(thread.ref)
            item = self._observer.attempt(f"text of {thread.ref}", lambda: project.read_item(thread.ref))
        except AgentError as error:
            if error.code == "repository_unreachable" and not other:
                raise
            return [watch_passages.withhold(thread.ref, "the forge refused to show it")]
        if item is None and other:
            return [watch_passages.withhold(thread.ref, "it does not exist")]
        if item is None or item.url == self._observer.item.url:
            return []
        # GitHub redirects to an issue that was transferred to another repository.
        expected = other or references.split_address(self._observer.item.url)[1].casefold()
        if item.is_confidential or references.split_address(item.url)[1].casefold() != expected:
            return [watch_passages.withhold(thread.ref, "it is confidential or has moved")]
        return self._read(item, replace(thread, approved=self._approve(item, thread.approved, None)))

    def _find_project(self, ref: ItemRef) -> Project:
        return self._connect(self._granted[ref.repository]) if ref.repository else self._project

    def _save_attachments(self, passages: Sequence[Passage]) -> dict[Attachment, str]:
        """Return the path of each attachment. Those that the session lacks are downloaded, newest first."""
        found: dict[str, tuple[Attachment, Passage]] = {}
        for passage in (each for each in reversed(passages) if each.instructs):
            linked = map(self._find_project(passage.ref).find_attachment, passage.visible.links)
            for attachment in (*passage.attachments, *filter(None, linked)):
                found.setdefault(_name(attachment), (attachment, passage))
        paths = {attachment: self._received[name] for name, (attachment, _) in found.items() if name in self._received}
        missing = [each for name, each in found.items() if name not in self._received]
        for attachment, passage in missing[:_MAX_ATTACHMENTS]:
            if (path := self._download(attachment, passage)) is not None:
                paths[attachment] = path
        if len(missing) > _MAX_ATTACHMENTS:
            self._failed_downloads.append(f"OAH fetched only the newest {_MAX_ATTACHMENTS} attachments.")
        return paths

    def _download(self, attachment: Attachment, passage: Passage) -> str | None:
        left = _MAX_TOTAL_ATTACHMENT_BYTES - sum(len(each.content) for each in self._files)
        # An outsider could name a file of another repository that the token can read.
        anonymous = attachment.is_guessable and passage.origin != "writer"
        try:
            content = self._find_project(passage.ref).read_attachment(
                attachment,
                TextRef(passage.ref, passage.key),
                max_bytes=min(left, _MAX_ATTACHMENT_BYTES),
                anonymous=anonymous,
            )
        except AgentError as error:
            # The message of a failed connection has the storage's signed address.
            reason = "its storage is unreachable" if "://" in error.message else error.message
            if self._is_news(passage):
                name = span(one_line(attachment.name))
                self._failed_downloads.append(f"OAH could not fetch the attachment {name}: {reason}.")
            return None
        self._files.append(Upload(prompts.name_attachment(attachment, content), content))
        return self._files[-1].path

    def _save_log(self, number: int, check: Check, *, is_review: bool) -> str:
        """Save a failed check's log, and return its part of the prompt."""
        log = self._project.read_log(check) if number <= _MAX_LOGS else ""
        path = f".git/oah-files/check-{number}.log"
        content = log.encode()
        if len(content) > _MAX_LOG_BYTES:
            content = b"[OAH left out the start of this log.]\n" + content[-_MAX_LOG_BYTES:]
        if content:
            self._files.append(Upload(path, content))
        return prompts.describe_failure(check, log, path, is_review=is_review)


def _name(attachment: Attachment) -> str:
    return f"file:{digest(attachment.url)[:12]}"
