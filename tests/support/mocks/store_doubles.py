"""Helpers for test doubles that replace or wrap the repositories of a store."""

from collections.abc import Callable
from typing import Any, get_type_hints

from oah.ports.store.store import Store

PORTS: dict[str, type] = {
    name: get_type_hints(member.fget)["return"] for name, member in vars(Store).items() if isinstance(member, property)
}
"""The Protocol of each repository, by its attribute name on the store."""


class RepositoryDouble:
    """A repository that gets each method of its port from ``resolve(method_name)`` on every access."""

    def __init__(self, repository: str, resolve: Callable[[str], Any]) -> None:
        self._repository, self._resolve = repository, resolve

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(PORTS[self._repository], name):
            raise AttributeError(name)
        return self._resolve(name)


class _OpenedDouble:
    """A feature's repository, or a part of it, whose methods are wrapped."""

    def __init__(self, inner: Any, wrap: Callable[[str, Any], Any]) -> None:
        self._inner, self._wrap = inner, wrap

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        return self._wrap(name, found) if callable(found) else _OpenedDouble(found, self._wrap)


def intercept(inner: Any, name: str, wrap: Callable[[str, Any], Any]) -> Any:
    """Return ``wrap(name, method)`` for a method of ``inner``. For a repository, wrap each of its methods."""
    found = getattr(inner, name)
    if name == "open" and hasattr(inner, "migrate"):
        return lambda repository: _OpenedDouble(found(repository), wrap)
    if name in PORTS and not callable(found):
        return RepositoryDouble(name, lambda method: wrap(method, getattr(found, method)))
    return wrap(name, found)


class StoreOverrides:
    """Wraps a real store. A method set on a subclass or an instance replaces the repository method of that name."""

    def __init__(self, real: Store) -> None:
        self.real = real

    def __getattr__(self, name: str) -> Any:
        return intercept(self.real, name, self._override)

    def _override(self, name: str, method: Any) -> Any:
        return getattr(self, name) if name in vars(self) or hasattr(type(self), name) else method
