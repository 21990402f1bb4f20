"""Test how a worker keeps suspects apart, and how an operator releases them."""

import json
import shlex
from datetime import timedelta

from click.testing import CliRunner

from oah.cli.main import oah
from oah.core.policy.monitoring import problems
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.placement import SessionPlacement
from oah.services.recovery.suspects import ReviewSuspects
from tests.support import eventually
from tests.support.agents.scripted_agent import hold
from tests.support.harnesses.attempts import AGENT
from tests.support.harnesses.store_driver import EPOCH, RawDatabase


def queue_lost_twice(site, count, *, is_suspect):
    """Queue runs that have waited for two minutes since their second recovery."""
    site.client.pause("all")
    runs = [site.client.submit(site.client.create_session(AGENT)["id"], "Work.")["id"] for _ in range(count)]
    record = json.dumps({"state": "requeued", "attempts": 2, "suspect": is_suspect})
    for run in runs:
        RawDatabase(site.database_url).query(
            f"UPDATE runs SET recovery_attempts = 2, recovery_state = 'requeued', recovery = '{record}',"
            f" queued_reason = 'recovered', queued_at = queued_at - 120000000,"
            f" created_at = created_at - 120000000 WHERE id = '{run}'"
        )
    site.client.resume("all")
    return runs


def review(site):
    places = SessionPlacement(site.store, site.resources.broker)
    ReviewSuspects(places, DecisionLog(site.resources.clock), timedelta(seconds=30))(EPOCH)


def list_problems(site):
    return [each for each in site.client.problems() if each["kind"] != "no_leader"]


def test_waiting_suspects_are_no_flood_and_one_command_releases_them(site, monkeypatch):
    monkeypatch.setattr(problems, "MIN_FLOOD", 2)
    site.client.create_workspace("shop")
    site.agent.will(*[hold] * 4)
    runs = queue_lost_twice(site, 4, is_suspect=True)
    site.start_worker(settings={"worker": {"slots": 6}})
    review(site)
    expected = [("long_waits", "suspects", 3)]
    eventually(lambda: [(each["kind"], each["cause"], each["runs"]) for each in list_problems(site)] == expected)
    [problem] = list_problems(site)
    assert sorted(map(site.status, runs)) == ["queued"] * 3 + ["running"]

    command = shlex.split(problem["commands"][0])
    assert CliRunner().invoke(oah, command[1:], env=site.command_env).output == "4 suspect(s) released\n"
    review(site)
    eventually(lambda: {site.status(run) for run in runs} == {"running"})
    assert not site.client.run(runs[0])["recovery"]["suspect"]

    [late] = queue_lost_twice(site, 1, is_suspect=True)
    eventually(lambda: site.client.run(late)["wait_reason"].get("limited_by") == ["suspect"])
    site.client.cancel_many([late, *runs])


def test_release_warns_about_a_misspelled_pool(site):
    site.start_worker()
    eventually(site.client.workers)

    def release(*pool):
        result = CliRunner().invoke(oah, ["resume", "suspects", *pool], env=site.command_env)
        assert (result.exit_code, result.stdout) == (0, "0 suspect(s) released\n")
        return result.stderr

    assert release("defualt") == "warning: pool 'defualt' has no worker or autoscaler; check its name\n"
    assert release("default") == ""
    assert release() == ""
