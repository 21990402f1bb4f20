"""A heavy workspace costs a steady one no attempt and no request."""

import resource

import pytest

from tests.support.harnesses.neighbours import API_FILES, CASES, limit_api, start_neighbours
from tests.support.plugins.warm import warm

DEFAULT_CASES = ("waiting_runs", "streams")
TURNS = 5


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "case", [pytest.param(name, marks=() if name in DEFAULT_CASES else pytest.mark.release) for name in CASES]
)
def test_steady_workspace_is_unharmed(case, short_tmp, postgres_fresh_url):
    with start_neighbours(short_tmp / "d", postgres_fresh_url, starter=warm()) as site:
        with CASES[case](site):
            for _ in range(TURNS):
                site.take_turn()
        assert site.count_harm() == {"lost_attempts": 0, "failed_requests": 0}, site.steady.statuses
        assert max(site.heavy.statuses, default=200) < 500


def test_api_raises_its_descriptor_limit_but_not_that_of_its_agents(start_fleet):
    fleet = start_fleet(workers=0, controller=False, api_with_workers=True, starter=limit_api(warm()))
    assert resource.prlimit(fleet.pids["api"], resource.RLIMIT_NOFILE) == (API_FILES[1], API_FILES[1])
    result = fleet.client.execute("ulimit -Sn; ulimit -Hn", agent="shell", timeout=120)
    assert tuple(map(int, result["output"].split())) == API_FILES
