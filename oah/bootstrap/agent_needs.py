"""Read from the profiles what the console must know to propose an agent."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from oah.core.dialogue.config.profile import Profile, choose_fallback_permissions, list_recommended
from oah.core.policy.agent_offers import AgentNeeds
from oah.core.policy.caller import is_endpoint, is_key


def collect_agent_needs(profiles: Mapping[str, Profile]) -> dict[str, AgentNeeds]:
    """Return the requirements of each profile."""
    needs = {name: _read_variables(profile) for name, profile in profiles.items()}
    for best, fallback in list_recommended(profiles):
        needs[best] = replace(needs[best], rank=0)
        if fallback in profiles:
            level = choose_fallback_permissions(profiles[best], profiles[fallback], "")
            needs[fallback] = replace(needs[fallback], rank=1, permissions=level)
    return needs


def _read_variables(profile: Profile) -> AgentNeeds:
    keys = tuple(filter(is_key, profile.provider_env))
    layout = profile.user_settings
    selectors = layout.selectors if layout else ()
    if any(name in profile.env for name in (*keys, *selectors)):
        return AgentNeeds()
    return AgentNeeds(
        keys=keys,
        companions=tuple(filter(is_endpoint, profile.provider_env)),
        alternatives=(layout.variable, *selectors) if layout else (),
    )
