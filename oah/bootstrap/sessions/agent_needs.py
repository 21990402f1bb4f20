"""Read from the profiles what the console must know to propose an agent."""

from collections.abc import Mapping
from dataclasses import replace

from oah.core.dialogue.config.profile import (
    Profile,
    build_provider_rules,
    choose_fallback_permissions,
    list_recommended,
)
from oah.core.policy.providers.resolution import resolve_provider
from oah.core.policy.sessions.agent_offers import AgentNeeds


def collect_agent_needs(profiles: Mapping[str, Profile]) -> dict[str, AgentNeeds]:
    """Return the requirements of each profile."""
    needs = {name: _read_variables(profile) for name, profile in profiles.items()}
    for successor, best, fallback in list_recommended(profiles):
        if successor:
            needs[successor] = replace(needs[successor], rank=0)
        needs[best] = replace(needs[best], rank=1)
        if fallback in profiles:
            level = choose_fallback_permissions(profiles[best], profiles[fallback], "")
            needs[fallback] = replace(needs[fallback], rank=2, permissions=level)
    return needs


def _read_variables(profile: Profile) -> AgentNeeds:
    rules = build_provider_rules(profile)
    provider = resolve_provider(rules, {})
    keys = tuple(name for name in provider.credential_names if name in profile.provider_env)
    layout = profile.user_settings
    selectors = rules.selectors
    if any(name in profile.env for name in (*keys, *selectors)):
        return AgentNeeds()
    return AgentNeeds(
        keys=keys,
        companions=tuple(name for name in provider.destination_names if name in profile.provider_env),
        alternatives=(layout.variable, *selectors) if layout else (),
    )
