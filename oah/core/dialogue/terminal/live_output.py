"""Limit the text of a turn's `run.output` events to its head and tail, and say where it was cut."""

from oah.core.dialogue.terminal.text import format_gap

HEAD_BYTES = 1024 * 1024
TAIL_BYTES = 64 * 1024
LIMIT_NOTICE = "\n[oah: live output truncated; when the run has ended, `oah run result --full RUN` prints all of it]\n"


class LiveOutputLimiter:
    """Limits the output that is published for one turn of an agent.

    Up to `head_bytes` are published as they arrive. Of the remaining output, only the last `tail_bytes` are kept, to be
    published when the turn ends.
    """

    def __init__(self, *, head_bytes: int = HEAD_BYTES, tail_bytes: int = TAIL_BYTES) -> None:
        self._room = head_bytes
        self._tail_bytes = tail_bytes
        self._tail = b""
        self._withheld = 0

    def feed(self, text: str) -> str:
        """Take the next chunk of the agent's output, and return the part that may be published now.

        Chunks are returned unchanged while their total size is within `head_bytes`. The chunk that exceeds the limit is
        cut, at a line break if possible, and `LIMIT_NOTICE` is appended. Later calls return an empty string.
        """
        data = text.encode(errors="replace")
        if self._withheld:
            self._withhold(data)
            return ""
        if len(data) <= self._room:
            self._room -= len(data)
            return text
        end = data.rfind(b"\n", 0, self._room) + 1 or self._room
        shown = data[:end].decode(errors="ignore")
        self._withhold(data[len(shown.encode()) :])
        return shown + LIMIT_NOTICE

    def finish(self) -> str:
        """Return the end of the output that `feed` has withheld.

        If more than `tail_bytes` were withheld, the result starts with a notice of how many bytes were dropped. The
        output then resumes at the start of a line, if possible.
        """
        if self._withheld == len(self._tail):
            return self._tail.decode()
        tail = self._tail[self._tail.find(b"\n", 0, -1) + 1 :]
        return format_gap(self._withheld - len(tail)) + tail.decode(errors="ignore")

    def _withhold(self, data: bytes) -> None:
        self._withheld += len(data)
        self._tail = (self._tail + data)[-self._tail_bytes :]
