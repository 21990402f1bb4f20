"""A reply as it grows on a screen: the lines that stand, each shown once."""

from __future__ import annotations


class PartialReply:
    """`look` with the reply as it stands now; what is new of it, as far as it will stay."""

    def __init__(self) -> None:
        self._last: list[str] = []
        self._emitted: list[str] = []

    def update(self, reply: str) -> str:
        """New lines that stood already when it was last looked; the last line may still grow. A program that redraws
        what was shown adds nothing until the end."""
        lines = reply.split("\n") if reply else []
        last, self._last = self._last, lines
        stable = _common_prefix_length(lines, last)
        stable = min(stable, len(lines) - 1)
        return self._emit(lines, stable)

    def finish(self, reply: str) -> str:
        """The rest, with the reply as it ended; all of it when it is another than was shown."""
        lines = reply.split("\n") if reply else []
        if self._emitted and _common_prefix_length(lines, self._emitted) < len(self._emitted):
            self._emitted = []
            return "\n" + reply
        return self._emit(lines, len(lines)).removesuffix("\n") if lines else ""

    def _emit(self, lines: list[str], count: int) -> str:
        known = len(self._emitted)
        if count <= known or lines[:known] != self._emitted:
            return ""
        self._emitted = lines[:count]
        return "".join(line + "\n" for line in lines[known:count])


def _common_prefix_length(lines: list[str], others: list[str]) -> int:
    """How many lines they begin with in common."""
    count = 0
    for line, other in zip(lines, others, strict=False):
        if line != other:
            break
        count += 1
    return count
