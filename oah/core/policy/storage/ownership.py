"""Decide whether a database may delete the blobs that it does not know.

A missing row can mean that the blobs are garbage. It can also mean a wrong database, a store that deployments share,
or an outdated copy of the right database. Each deployment therefore leaves a *registration* in the store that it uses.
"""

import json
import re
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from enum import Enum, auto

REGISTRATIONS_ROOT = "deployments/"


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment:
    """The identity of a database, which its backups and copies share.

    Attributes:
        created_at: When the first migration ran.
        restored_at: When `oah db hold` last ran, which ends a restore.
    """

    database: str
    created_at: datetime
    restored_at: datetime | None

    @property
    def id(self) -> str:
        """The name of the deployment's registration."""
        return self.created_at.astimezone(UTC).strftime("%Y%m%dT%H%M%S.%f")


@dataclass(frozen=True, slots=True, kw_only=True)
class Registration:
    """The record that a deployment uses a store.

    Attributes:
        seen_at: When its leader last wrote the registration.
        has_strangers: Whether the store had sessions of another database, such as one that never registered.
    """

    database: str = "unknown"
    seen_at: str = "an unknown time"
    has_strangers: bool = False

    def encode(self) -> bytes:
        """Return the content of the registration's blob."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, data: bytes) -> Registration:
        """Read a registration. A damaged one still counts, and assumes the worst."""
        try:
            fields = json.loads(data)
            return cls(database=fields["database"], seen_at=fields["seen_at"], has_strangers=fields["has_strangers"])
        except ValueError, KeyError, TypeError:
            return cls(has_strangers=True)


def is_registration_key(key: str) -> bool:
    """Return whether a blob key is that of a deployment's registration."""
    return re.fullmatch(rf"{REGISTRATIONS_ROOT}[0-9]+T[0-9]+\.[0-9]+", key) is not None


class Ownership(Enum):
    """The relation of a database to a blob store."""

    SOLE = auto()
    SHARED = auto()
    FOREIGN = auto()


def decide_ownership(*, is_registered: bool, other_registrations: int, stored: int, known: int) -> Ownership:
    """Decide whose store it is. `stored` counts the sessions and runs with blobs, and `known` those in the database."""
    if stored and not known and not is_registered:
        return Ownership.FOREIGN
    return Ownership.SHARED if other_registrations else Ownership.SOLE


def is_explained_by_restore(restored_at: datetime | None, written_at: Iterable[datetime]) -> bool:
    """Return whether a restore accounts for unknown blobs. Any that were written after it prove another writer."""
    return restored_at is not None and all(each <= restored_at for each in written_at)
