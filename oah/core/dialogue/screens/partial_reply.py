"""Stream a reply line by line while it is being drawn on screen."""


class PartialReply:
    """Tracks successive versions of a reply and emits each stable line once."""

    def __init__(self) -> None:
        self._last: list[str] = []
        self._emitted: list[str] = []

    def update(self, reply: str) -> str:
        """Return the lines not yet emitted that are unchanged since the previous update.

        The last line is withheld because it may still grow. Nothing is returned while the reply differs from the lines
        already emitted.
        """
        lines = reply.split("\n") if reply else []
        last, self._last = self._last, lines
        stable = _common_prefix_length(lines, last)
        stable = min(stable, len(lines) - 1)
        return self._emit(lines, stable)

    def finish(self, reply: str) -> str:
        """Return the rest of the final reply, or all of it if lines already emitted have changed."""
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
    count = 0
    for line, other in zip(lines, others, strict=False):
        if line != other:
            break
        count += 1
    return count
