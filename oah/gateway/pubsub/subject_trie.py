"""Match ordinary subjects to subscriptions with a trie. `*` matches one token and `>` matches the rest."""

from collections.abc import Callable, Iterator
from typing import Protocol


class Listener(Protocol):
    """A subscription stored in the trie."""

    @property
    def subject(self) -> str: ...

    @property
    def queue(self) -> str | None: ...


class _Node[L: Listener]:
    __slots__ = ("listeners", "next")

    def __init__(self) -> None:
        self.next: dict[str, _Node[L]] = {}
        self.listeners: dict[int, L] = {}


class SubjectTrie[L: Listener]:
    """The subscriptions of one workspace."""

    def __init__(self) -> None:
        self._root: _Node[L] = _Node()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, listener: L) -> None:
        """Add a listener unless it is already present."""
        node = self._root
        for token in listener.subject.split("."):
            node = node.next.setdefault(token, _Node())
        if id(listener) not in node.listeners:
            node.listeners[id(listener)] = listener
            self._count += 1

    def remove(self, listener: L) -> None:
        """Remove a listener, if present, and prune empty branches."""
        path = [self._root]
        tokens = listener.subject.split(".")
        for token in tokens:
            node = path[-1].next.get(token)
            if node is None:
                return
            path.append(node)
        if path[-1].listeners.pop(id(listener), None) is None:
            return
        self._count -= 1
        for token, node, parent in zip(reversed(tokens), reversed(path), reversed(path[:-1]), strict=False):
            if node.listeners or node.next:
                return
            del parent.next[token]

    def find_matches(self, subject: str) -> Iterator[L]:
        """Iterate over the listeners whose pattern matches a literal subject."""
        return _walk(self._root, subject.split("."), 0)

    def select_recipients(self, subject: str, pick: Callable[[int], int], exclude: Callable[[L], bool]) -> list[L]:
        """Return all matching plain listeners and one member of each matching queue group.

        `pick` maps a group's size to a member index. Listeners for which `exclude` returns true are skipped.
        """
        plain: list[L] = []
        groups: dict[str, list[L]] = {}
        for listener in self.find_matches(subject):
            if exclude(listener):
                continue
            if listener.queue is None:
                plain.append(listener)
            else:
                groups.setdefault(listener.queue, []).append(listener)
        return plain + [members[pick(len(members))] for members in groups.values()]


def _walk[L: Listener](node: _Node[L], tokens: list[str], at: int) -> Iterator[L]:
    if at == len(tokens):
        yield from node.listeners.values()
        return
    rest = node.next.get(">")
    if rest is not None:
        yield from rest.listeners.values()
    for token in (tokens[at], "*"):
        branch = node.next.get(token)
        if branch is not None:
            yield from _walk(branch, tokens, at + 1)
