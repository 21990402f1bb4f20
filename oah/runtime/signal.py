"""Let a component notify others that are built after it."""

from collections.abc import Callable


class Signal[**P]:
    """A function that calls its receivers in order, in the caller's thread. Connect them before any thread starts."""

    def __init__(self) -> None:
        self._receivers: list[Callable[P, object]] = []

    @property
    def is_connected(self) -> bool:
        """Whether the signal has a receiver."""
        return bool(self._receivers)

    def connect(self, *receivers: Callable[P, object]) -> None:
        """Add receivers."""
        self._receivers += receivers

    def __call__(self, *arguments: P.args, **options: P.kwargs) -> None:
        """Call each receiver. An exception skips the later ones."""
        for receiver in self._receivers:
            receiver(*arguments, **options)
