"""Read and write stored documents so that a later release can add keys to them.

A reader gets only the keys that this release knows, so no response shows any other. A writer replaces only those keys.

An unknown key is ignored, unless its name marks it as a *restriction*. Work with an unknown restriction is refused,
because it would otherwise run with more rights than its caller gave it. A new field that limits what an agent may do
must therefore have such a name.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, ClassVar, Protocol


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


RESTRICTION_PREFIXES = ("allowed_", "denied_", "max_", "require_")
UNKNOWN_RESTRICTIONS = "unknown_restrictions"
"""The key under which a decoded template lists the restrictions that make it unusable."""


class AnyKey:
    """The keys of a mapping in which they are data, such as names. A write then replaces all of its entries."""

    def __contains__(self, key: object) -> bool:
        """Return True for every key."""
        return True


@dataclass(frozen=True, slots=True)
class Shape:
    """The keys that this release knows in one kind of document.

    Attributes:
        keys: The known keys. They include those that only earlier releases wrote, so that a write drops them.
        parts: The shapes of the values that are documents themselves.
    """

    keys: Container[str]
    parts: Mapping[str, Shape] = field(default_factory=dict)

    def read(self, stored: Any) -> Any:
        """Return a document without its unknown keys. Any other value is returned unchanged."""
        if not isinstance(stored, Mapping):
            return stored
        known = pick(stored, self.keys)
        return known | {name: part.read(known[name]) for name, part in self.parts.items() if name in known}

    def write(self, document: Any, *, over: Any) -> Any:
        """Return what to store in place of `over`: the document, and the unknown keys that `over` has."""
        if not (isinstance(document, Mapping) and isinstance(over, Mapping)):
            return document
        unknown = {name: value for name, value in over.items() if name not in self.keys}
        parts = pick(self.parts, document)
        return {**unknown, **document} | {
            name: parts[name].write(document[name], over=over.get(name)) for name in parts
        }

    def list_unknown_restrictions(self, stored: Any) -> list[str]:
        """Return the dotted names of the restrictions in a document that this release does not know."""
        if not isinstance(stored, Mapping):
            return []
        names = [name for name in stored if name not in self.keys and is_restriction(name)]
        for name, part in self.parts.items():
            if name in stored:
                names += (f"{name}.{each}" for each in part.list_unknown_restrictions(stored[name]))
        return names


def is_restriction(name: str) -> bool:
    """Return whether a release that does not know this key must refuse the work."""
    return name.startswith(RESTRICTION_PREFIXES)


def describe_restrictions(names: Iterable[str]) -> str:
    """Return the message with which work is refused."""
    return f"a later release has stored the restriction {', '.join(names)}, which this release cannot enforce"


def pick(document: Mapping[str, Any], keys: Container[str]) -> dict[str, Any]:
    """Return the entries of a document that have one of these keys."""
    return {name: value for name, value in document.items() if name in keys}


def list_fields(kind: type[_Dataclass]) -> frozenset[str]:
    """Return the keys of the documents that store a dataclass."""
    return frozenset(each.name for each in fields(kind))


def build[Record: _Dataclass](kind: type[Record], stored: Mapping[str, Any], **decoded: Any) -> Record:
    """Build a dataclass from the keys that it knows. `decoded` replaces some of their values."""
    return kind(**pick(stored, list_fields(kind)) | decoded)
