"""Record each attempt's terminal output, input and size changes as an asciicast v2 blob that asciinema can play.

The reader thread only buffers bytes in memory. One writer thread encodes and uploads them every few seconds, and the
thread that ends the attempt finishes the recording. After the first 64 MiB, only the last 16 MiB are kept. They stay in
memory and are written at the end, after a marker event that gives the number of omitted bytes. Events are split at
character boundaries.
"""

import codecs
import json
import logging
import threading
import time
from collections import deque

from oah.errors import OahError
from oah.ports.blobs import Blobs

HEAD_BYTES = 64 * 1024 * 1024
TAIL_BYTES = 16 * 1024 * 1024
"""Default limits per attempt: the first 64 MiB and the last 16 MiB are kept."""
FLUSH_SECONDS = 2.0
_EARLY_FLUSH_BYTES = 1024 * 1024
_PENDING_BYTES = 16 * 1024 * 1024
_CUT_LABEL = "cut: {} bytes left out"

_log = logging.getLogger(__name__)


class Recording:
    """Recording of one attempt. `feed` does no I/O, so the reader thread can call it."""

    def __init__(
        self,
        blobs: Blobs,
        key: str,
        *,
        cols: int,
        rows: int,
        title: str,
        head_bytes: int = HEAD_BYTES,
        tail_bytes: int = TAIL_BYTES,
    ) -> None:
        self.key = key
        self._blobs = blobs
        self._caps = head_bytes, tail_bytes
        self._started_at = time.monotonic()
        self._lock = threading.Lock()
        self._writing = threading.Lock()
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._pending: deque[tuple[float, str, bytes | str]] = deque()
        self._pending_bytes = 0
        self._tail: deque[tuple[float, str, bytes | str]] = deque()
        self._tail_bytes = 0
        self._written = 0
        self._missing = 0
        self._storage_error: str | None = None
        self._closed = False
        header = {
            "version": 2,
            "width": cols,
            "height": rows,
            "timestamp": int(time.time()),
            "title": title,
            "env": {"TERM": "xterm-256color"},
        }
        self._header = json.dumps(header) + "\n"

    # Events (any thread)

    def feed(self, data: bytes) -> None:
        """Record terminal output."""
        self._append_event("o", data, len(data))

    def record_input(self, text: str) -> None:
        """Record input sent to the program."""
        self._append_event("i", text, len(text))

    def record_resize(self, *, rows: int, cols: int) -> None:
        """Record a change of terminal size."""
        self._append_event("r", f"{cols}x{rows}", 16)

    def mark(self, label: str) -> None:
        """Record a marker, which players show as a chapter."""
        self._append_event("m", label, len(label))

    def _append_event(self, kind: str, data: bytes | str, size: int) -> None:
        at = time.monotonic() - self._started_at
        with self._lock:
            if self._closed:
                return
            if (
                self._written + self._pending_bytes < self._caps[0]
                and self._pending_bytes < _PENDING_BYTES
                and not self._tail
            ):
                self._pending.append((at, kind, data))
                self._pending_bytes += size
                return
            self._tail.append((at, kind, data))
            self._tail_bytes += size
            while self._tail_bytes > self._caps[1] and len(self._tail) > 1:
                _, _, dropped = self._tail.popleft()
                self._tail_bytes -= len(dropped)
                self._missing += len(dropped)

    # Uploading

    @property
    def needs_early_flush(self) -> bool:
        """Whether enough data is buffered to flush before the next interval."""
        return self._pending_bytes > _EARLY_FLUSH_BYTES

    def flush(self) -> None:
        """Upload buffered events. A storage error ends the recording but does not fail the run."""
        with self._writing:
            with self._lock:
                events, self._pending, size = self._pending, deque(), self._pending_bytes
                self._pending_bytes = 0
                self._written += size
                self._take_backlog(events)
            self._write(events)

    def _take_backlog(self, events: deque[tuple[float, str, bytes | str]]) -> None:
        """Move events that are in the tail only because uploads were slow, so that normal recording resumes."""
        while self._tail and self._written < self._caps[0]:
            at, kind, data = self._tail.popleft()
            if self._missing:
                events.append((at, "m", _CUT_LABEL.format(self._missing)))
                self._missing = 0
            events.append((at, kind, data))
            self._tail_bytes -= len(data)
            self._written += len(data)

    def finish(self) -> str | None:
        """Upload all remaining events and return the blob key, or None if storage failed. Idempotent."""
        self.flush()
        with self._writing:
            with self._lock:
                if self._closed:
                    return None if self._storage_error else self.key
                self._closed = True
                tail, self._tail = self._tail, deque()
            if self._missing:
                label = _CUT_LABEL.format(self._missing)
                self._decoder.reset()
                tail.appendleft((tail[0][0] if tail else 0.0, "m", label))
            self._write(tail, last=True)
        return None if self._storage_error else self.key

    def _write(self, events: deque[tuple[float, str, bytes | str]], *, last: bool = False) -> None:
        header, self._header = self._header, ""
        lines = [header] if header else []
        while events:
            at, kind, data = events.popleft()
            text = data if isinstance(data, str) else self._decoder.decode(data)
            if text:
                lines.append(_encode_event(at, kind, text))
        if last and (rest := self._decoder.decode(b"", final=True)):
            lines.append(_encode_event(time.monotonic() - self._started_at, "o", rest))
        if self._storage_error or not lines:
            return
        try:
            write = self._blobs.put if header else self._blobs.append
            write(self.key, "".join(lines).encode())
        except OahError as error:
            self._storage_error = str(error)
            _log.warning("recording %s stopped early: %s", self.key, error)


def _encode_event(at: float, kind: str, text: str) -> str:
    return f'[{at:.6f}, "{kind}", {json.dumps(text.encode("utf-8", "replace").decode())}]\n'


class RecordingWriter:
    """Background thread that flushes open recordings every few seconds, so that they survive a worker crash."""

    def __init__(self, *, seconds: float = FLUSH_SECONDS) -> None:
        self._seconds = seconds
        self._open: set[Recording] = set()
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="uploads", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Flush all recordings and stop the thread. Idempotent."""
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join()

    def add(self, recording: Recording) -> None:
        with self._lock:
            self._open.add(recording)

    def finish(self, recording: Recording) -> str | None:
        """Finish and unregister a recording. Return its blob key, or None if storage failed."""
        with self._lock:
            self._open.discard(recording)
        return recording.finish()

    def _run(self) -> None:
        last = time.monotonic()
        while not self._stop.wait(self._seconds / 8):
            with self._lock:
                recordings = list(self._open)
            flush_all = time.monotonic() - last >= self._seconds
            last = time.monotonic() if flush_all else last
            for recording in recordings:
                if flush_all or recording.needs_early_flush:
                    recording.flush()
        for recording in list(self._open):
            recording.flush()
