"""Decide what a new session of each agent needs in a workspace, and which agent to propose."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

UNRANKED = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentNeeds:
    """A profile's requirements.

    Attributes:
        keys: The variables that can hold its provider's key, best first. Empty if it needs none.
        companions: The variables that go with a key, such as the provider's address.
        alternatives: The variables with which the program finds a login or another provider by itself.
        rank: The profile's position among its program's `Drivers`, or `UNRANKED`.
        permissions: The level at which a fallback asks the same questions as the best profile.
    """

    keys: tuple[str, ...] = ()
    companions: tuple[str, ...] = ()
    alternatives: tuple[str, ...] = ()
    rank: int = UNRANKED
    permissions: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentOffer:
    """The fields to add to a workspace's defaults. See `documents.AgentOffer`."""

    name: str
    proposed: bool
    secrets: tuple[str, ...]
    missing_key: str | None
    permissions: str | None


def list_offers(
    agents: Mapping[str, AgentNeeds], defaults: Mapping[str, Any], stored: Collection[str]
) -> list[AgentOffer]:
    """List the default agent, the coding agents with a key, those without one, and then all others."""

    def order(offer: AgentOffer) -> tuple[bool, bool, bool, int, str]:
        is_default = offer.name == defaults.get("agent")
        return not is_default, not offer.proposed, bool(offer.missing_key), agents[offer.name].rank, offer.name

    return sorted((_build_offer(name, needs, defaults, stored) for name, needs in agents.items()), key=order)


def _build_offer(name: str, needs: AgentNeeds, defaults: Mapping[str, Any], stored: Collection[str]) -> AgentOffer:
    env = defaults.get("env") or {}
    is_default = name == defaults.get("agent")
    inherits_level = "permissions" in defaults and not defaults.get("agent")
    is_configured = any(variable in env for variable in (*needs.keys, *needs.alternatives))
    wanted = () if is_configured else needs.keys
    key = next((variable for variable in wanted if variable in stored), None)
    companions = (variable for variable in needs.companions if variable in stored and variable not in env)
    return AgentOffer(
        name=name,
        proposed=is_default or needs.rank < UNRANKED,
        secrets=(key, *companions) if key else (),
        missing_key=wanted[0] if wanted and not key else None,
        permissions=None if is_default or inherits_level else needs.permissions,
    )
