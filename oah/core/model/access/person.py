"""People who sign in through an identity provider, and the rules that give them access."""

from dataclasses import dataclass

from oah.core.model.access.workspace import Scope


@dataclass(frozen=True, slots=True, kw_only=True)
class Person:
    """A person as the identity provider describes them.

    Attributes:
        email: Set only if the provider has verified it.
        remarks: The reasons why an address or groups are missing, for a person who is refused.
    """

    name: str
    email: str | None
    groups: frozenset[str]
    remarks: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessRule:
    """Gives a scope to a group, or to an address or `*@DOMAIN`. The scope `admin` covers all workspaces."""

    group: str | None = None
    email: str | None = None
    workspace: str
    scope: Scope
