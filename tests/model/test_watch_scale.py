"""One installation's repositories stay within GitHub's quota, and commands stay quick, without a webhook."""

import math
import statistics

import pytest

from tests.support.harnesses.watch_company import Company
from tests.support.harnesses.watch_world import WatchWorld
from tests.support.mocks.mock_forge import MockForge, in_process

pytestmark = [pytest.mark.timeout(3600), pytest.mark.parametrize("store_url", ["sqlite"], indirect=True)]


def report_delay(company):
    """Print the minutes from the opening of a pull request to its review, of which the agent takes five."""
    minutes = [each / 60 for each in company.reviews if math.isfinite(each)]
    print(f"their delay: median {statistics.median(minutes):.1f} min, longest {max(minutes):.1f} min", flush=True)


@pytest.mark.system
@pytest.mark.release
def test_300_repositories_with_20_working_sessions(store, store_url, monkeypatch):
    """The second leader's token is renewed after 55 minutes, so one hour has both its start and that renewal."""
    world = WatchWorld(store, in_process(MockForge("github"), monkeypatch))
    company = Company(world, store_url.removeprefix("sqlite:///"), repositories=300)
    tokens = len(world.forge.granted)
    company.run(72, sessions=20, leader_changes_at=12)

    rest, both = company.count_busiest_hour({"core"}), company.count_busiest_hour({"core", "graphql"})
    print(f"\nbusiest hour: {both} counted requests, {rest} without GraphQL; {company.finished} runs completed")
    print(f"slowest of {len(company.stops)} stops: {max(company.stops):.0f} s")
    print(
        f"slowest of {len(company.labels)} labels: {max(company.labels):.0f} s; longest gap {company.longest_gap:.0f} s"
    )
    assert len(world.forge.granted) - tokens == 3 and company.finished >= 25
    assert both <= 5000 and world.forge.limits.refused == 0 and world.errors() == []
    assert max(company.stops) <= 60 and max(*company.labels, company.longest_gap) <= 180


@pytest.mark.system
@pytest.mark.release
@pytest.mark.parametrize(("account", "reviews"), [("app", 100), ("token", 100), ("app", 400)])
def test_automatic_reviews_in_the_busiest_hour_yield_to_commands(store, store_url, monkeypatch, account, reviews):
    world = WatchWorld(store, in_process(MockForge("github"), monkeypatch))
    company = Company(
        world, store_url.removeprefix("sqlite:///"), repositories=300, has_reviews=True, is_app=account == "app"
    )
    company.run(72, sessions=20, leader_changes_at=12, reviews=reviews)
    ended_at = world.clock.seconds
    rest, graphql, content = (company.count_busiest_hour({each}) for each in ("core", "graphql", "content"))
    commands, stops, labels = map(max, (company.commands, company.stops, company.labels))
    print(f"\nbusiest hour: {rest} REST, {graphql} GraphQL and {content} content-creating requests")
    print(f"slowest stop: {stops:.0f} s; other command: {commands:.0f} s; label: {labels:.0f} s")
    print(f"longest gap between two polls of a repository: {company.longest_gap:.0f} s")
    print(f"{company.count_posted()} of {reviews} reviews were posted in that hour")
    report_delay(company)
    assert content <= 500 and stops <= 60 and max(commands, labels, company.longest_gap) <= 180

    company.continue_reviews(until=lambda: company.count_posted() >= 100)
    print(f"100 reviews were posted within {(world.clock.seconds - ended_at) / 60:.0f} more minutes")
    report_delay(company)
    assert (world.forge.limits.refused, company.count_posted() >= 100) == (0, True)
