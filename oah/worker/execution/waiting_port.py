"""Wrap a store so that each of its calls waits out an outage of the database."""

from collections.abc import Callable
from functools import partial
from typing import Any, cast

type Outlast = Callable[[Callable[[], Any]], Any]


def make_waiting[Port](port: Port, outlast: Outlast) -> Port:
    """Wrap a port, such as the store, so that each method call goes through `outlast`, which retries during an outage.

    The repositories that the port holds are wrapped too.
    """
    return cast(Port, _WaitingPort(port, outlast))


class _WaitingPort:
    def __init__(self, port: object, outlast: Outlast) -> None:
        self._port = port
        self._outlast = outlast

    def __getattr__(self, name: str) -> object:
        member = getattr(self._port, name)
        if not callable(member):
            return _WaitingPort(member, self._outlast)
        return lambda *arguments, **options: self._outlast(partial(member, *arguments, **options))
