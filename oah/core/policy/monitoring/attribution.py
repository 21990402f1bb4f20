"""Select and add up the usage of a workspace's actors."""

from collections import defaultdict
from collections.abc import Mapping

from oah.core.model.access import actor
from oah.core.model.providers.usage import Usage, sum_usage

type ByAgent = Mapping[str, Usage]


def add_unattributed(by_actor: Mapping[str, ByAgent], totals: ByAgent) -> Mapping[str, ByAgent]:
    """Assign the part of `totals` that no actor accounts for to the actor `unknown`."""
    unattributed = {}
    for agent, total in totals.items():
        rest = total.since(sum_usage([each[agent] for each in by_actor.values() if agent in each]))
        if rest.total_tokens or round(rest.cost_usd or 0, 6):  # Sums of floats differ in their last digits.
            unattributed[agent] = rest
    return {**by_actor, actor.UNKNOWN: unattributed} if unattributed else by_actor


def select_actors(by_actor: Mapping[str, ByAgent], text: str) -> Mapping[str, ByAgent]:
    """Return the usage of the actors that a filter selects."""
    selection = actor.parse_filter(text)
    return {name: by_agent for name, by_agent in by_actor.items() if selection.includes(name)}


def sum_actors(by_actor: Mapping[str, ByAgent]) -> dict[str, Usage]:
    """Return the totals of several actors for each agent."""
    agents = sorted({*each for each in by_actor.values()})
    return {agent: sum_usage([each[agent] for each in by_actor.values() if agent in each]) for agent in agents}


def sum_people(by_actor: Mapping[str, ByAgent]) -> dict[str, Usage]:
    """Return, for each actor that is a person, the usage of all actors of that person."""
    people = {name: actor.identify_person(name) for name in by_actor if actor.is_person(name)}
    parts = defaultdict[str, list[Usage]](list)
    for name, person in people.items():
        parts[person] += by_actor[name].values()
    return {name: sum_usage(parts[person]) for name, person in people.items()}
