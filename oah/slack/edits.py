"""Keep the bridge's posts current: show each request's progress, and remove the buttons that are no longer needed.

Slack allows an app about 50 edits a minute. So one queue makes all edits, with a pause after each, and no reply waits
for it. Nothing is stored. After a restart, a post is found by its tag.
"""

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from oah.client import Client, documents
from oah.core.model.slack import App, Message, Thread
from oah.errors import OahError, Unavailable
from oah.slack.gate import Gate
from oah.slack.rules import posts, wording
from oah.slack.rules.posts import Post
from oah.slack.thread_queues import ThreadQueues
from oah.slack.web_api import SlackApi

log = logging.getLogger(__name__)

_QUEUE = Thread("", "edits")
_PAUSES_BETWEEN_READS = 4
"""A working run's steps are read at most this seldom, so that its post does not flicker."""
_CHANNEL_AGE_SECONDS = 30
_REMEMBERED_CLOSINGS = 1_000


@dataclass(frozen=True, slots=True)
class Request:
    """A mention's run, as the last pass has listed it. `write` writes its status post from the run's steps."""

    thread: Thread
    run: documents.Run
    write: Callable[[Sequence[documents.Step]], Post]


@dataclass(slots=True)
class _Shown:
    """A post that may need an edit.

    Attributes:
        timestamp: None until the post is looked up, and empty if it cannot be edited.
        state: A status as it was last written, without its run's steps.
        note: Says who has answered a question.
    """

    thread: Thread
    timestamp: str | None = None
    post: Post | None = None
    state: Post | None = None
    note: str | None = None
    read_at: float = -math.inf


class Edits:
    """Thread-safe. `pause` is the time between two edits, in seconds."""

    def __init__(
        self,
        oah: Client,
        slack: SlackApi,
        gate: Gate,
        app: App,
        queues: ThreadQueues,
        *,
        stopping: threading.Event,
        pause: float,
    ) -> None:
        self._oah = oah
        self._slack = slack
        self._gate = gate
        self._app = app
        self._queues = queues
        self._stopping = stopping
        self._pause = pause
        self._lock = threading.Lock()
        self._shown: dict[str, _Shown] = {}
        self._closed: deque[str] = deque(maxlen=_REMEMBERED_CLOSINGS)
        self._answering: set[str] = set()
        self._requests: Mapping[str, Request] = {}
        self._open: Collection[str] | None = None

    def refresh(self, requests: Mapping[str, Request], questions: Collection[str], posted: Collection[str]) -> None:
        """Take a pass's requests by the tags of their status posts, and the tags of the open questions."""
        unfinished = {tag: each for tag, each in requests.items() if not each.run["ended_at"]}
        with self._lock:
            self._requests = requests
            self._open = {*unfinished, *questions}
            for tag in (each for each in unfinished if each in posted):
                self._shown.setdefault(tag, _Shown(unfinished[tag].thread))
        self._start()

    def add(self, thread: Thread, timestamp: str, post: Post) -> None:
        """Follow a status or a question that has just been posted."""
        with self._lock:
            self._shown[post.tag] = _Shown(thread, timestamp, post, state=post)
        self._start()

    def read_thread(self, thread: Thread) -> list[Message]:
        """Return a thread's messages, and follow the bridge's posts in it that have buttons or may get them."""
        messages = self._slack.read_thread(thread)
        with self._lock:
            for message in (each for each in messages if each.bot == self._app.bot and each.tags):
                tag = message.tags[-1]
                is_new = message.has_buttons and tag not in self._shown and tag not in self._closed
                if is_new or (tag in self._shown and self._shown[tag].timestamp is None):
                    self._shown[tag] = _Shown(thread, message.timestamp, posts.read_post(message))
        return messages

    @contextmanager
    def answering(self, thread: Thread, question: Message, note: str) -> Generator[None]:
        """Replace a question's buttons with a note if the block answers it."""
        tag = question.tags[-1]
        with self._lock:
            self._answering.add(tag)
        try:
            yield
            with self._lock:
                self._shown[tag] = _Shown(thread, question.timestamp, posts.read_post(question), note=note)
        finally:
            with self._lock:
                self._answering.discard(tag)
        self._start()

    def _start(self) -> None:
        if not self._queues.is_busy(_QUEUE):
            self._queues.put(_QUEUE, self._edit_all)

    def _edit_all(self) -> None:
        while (due := self._choose()) is not None:
            tag, shown, request, is_last = due
            try:
                if self._edit(shown, request):
                    self._stopping.wait(self._pause)
            except Unavailable as error:
                log.warning("cannot edit %s yet: %s", tag, error.message)
                self._stopping.wait(self._pause)
                return
            except OahError as error:
                log.warning("cannot edit %s, and will not try again: %s", tag, error.message)
                shown.timestamp = ""
            with self._lock:
                if is_last and self._shown.get(tag) is shown:
                    del self._shown[tag]
                    self._closed.append(tag)

    def _choose(self) -> tuple[str, _Shown, Request | None, bool] | None:
        """Return the next post to edit, and whether that is its last edit.

        Buttons that are over go first. A new state follows, and then the working run that was read longest ago.
        """
        read_before = time.monotonic() - _PAUSES_BETWEEN_READS * self._pause
        due = []
        with self._lock:
            for tag, shown in self._shown.items():
                request = self._requests.get(tag)
                is_over = shown.note is not None or (self._open is not None and tag not in self._open)
                if is_over and tag not in self._answering:
                    return tag, shown, request, True
                if request is not None and shown.timestamp != "" and not self._stopping.is_set():
                    is_same = shown.state == request.write(())
                    if not is_same or (request.run["status"] == "running" and shown.read_at < read_before):
                        due.append(((is_same, shown.read_at), (tag, shown, request, False)))
        return min(due, key=lambda each: each[0])[1] if due else None

    def _edit(self, shown: _Shown, request: Request | None) -> bool:
        """Bring a post up to date, and return whether that has needed Slack."""
        shown.read_at = time.monotonic()
        if shown.timestamp is None:
            self.read_thread(shown.thread)  # That replaces the entry, unless somebody has deleted the post.
            shown.timestamp = ""
            return True
        if not shown.timestamp or shown.post is None:
            return False
        if request is None:
            post = posts.remove_buttons(shown.post, shown.note or wording.NOT_NEEDED)
        else:
            post = request.write(self._oah.steps(request.run["id"]) if request.run["status"] == "running" else ())
        is_changed = post != shown.post
        if is_changed:
            self._gate.require_channel(shown.thread.channel, max_age=_CHANNEL_AGE_SECONDS)
            self._slack.update(shown.thread.channel, shown.timestamp, post)
        shown.post = post
        shown.state = None if request is None else request.write(())
        return is_changed
