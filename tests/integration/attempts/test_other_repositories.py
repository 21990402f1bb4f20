"""No turn starts without current copies of the team's repository and of the granted ones."""

import pytest

from oah.core.policy.access.entrances import Origin
from tests.support import eventually
from tests.support.agents.scripted_agent import hold
from tests.support.harnesses.attempts import AGENT, ENDED
from tests.support.harnesses.breaker_site import ONE_SLOT, advance, await_held, find_problems, queue, start_trial
from tests.support.harnesses.delegation import start_lead
from tests.support.samples.git_repos import create_repository, git

pytestmark = pytest.mark.expensive


@pytest.fixture
def site(site):
    """The repository `shop` may read `lib`, and `other` may not. Both get the instructions of `handbook`."""
    for name, fields in (("lib", {}), ("handbook", {"team_skills": True})):
        path = create_repository(site.root / name, {"AGENTS.md": b"Write British English."})
        site.client.set_repository(name, f"ssh://127.0.0.1{path}", **fields)
    site.client.set_repository("shop", **site.repository(reads=["lib"]))
    site.client.set_repository("other", **site.repository())
    return site


def hide(site, name):
    (site.root / name).rename(site.root / "hidden")


def commit_instructions(site, content):
    (site.root / "handbook/AGENTS.md").write_bytes(content)
    git(site.root / "handbook", "commit", "-qam", "Edit")


def enter(site, origin, finished):
    """Give the current session work of one origin, and return the run that would have its turn."""
    client = site.client
    match origin:
        case Origin.SUBMIT | Origin.STEER:  # A submit that finds no turn to steer becomes a run.
            return site.submit(on_busy="steer" if origin is Origin.STEER else None)
        case Origin.RUN_MESSAGE:
            return client.send_to_session(site.session, "Hello.", mode="run")["run_id"]
        case Origin.MESSAGE | Origin.WAKE | Origin.MANUAL_WAKE:
            sent = client.send_to_session(site.session, "Hello.")
            return sent["wake_run_id"] or client.wake_session(site.session)["run_id"]
        case Origin.REQUEUE:
            return client.requeue(finished)["id"]
        case Origin.REWIND:
            return client.submit(client.fork_session(site.session, rewind=True), "Work.")["id"]


@pytest.mark.release
@pytest.mark.parametrize("name", ["handbook", "lib"])
def test_no_path_leads_to_a_turn_while_a_repository_is_unavailable(site, name):
    site.start_worker(settings={"breaker_seconds": 0})
    site.open_session(repository="shop", key="thread")
    finished = site.run()["id"]
    site.client.create_schedule("daily", "@yearly", run={"input": "Work."}, session_id=site.session)
    hide(site, name)
    paths = [
        lambda: site.client.submit(site.client.create_session(AGENT, repository="shop"), "Work.")["id"],
        lambda: site.client.submit(site.client.fork_session(site.session), "Work.")["id"],
        lambda: site.client.trigger_schedule("daily")["run_id"],
        lambda: site.client.publish(site.session)["id"],
        *(lambda origin=origin: enter(site, origin, finished) for origin in Origin),
    ]
    for path in paths:
        result = site.result(path())
        assert (result["code"], result["warnings"]) == ("repository_not_found", [])
        assert f"without a current copy of the repository {name}" in result["error"]["message"]
    assert (len(site.agent.turns), site.server.head()) == (1, None)
    assert f"oah_repository_mirror_failures_total {len(paths)}.0" in site.client.metrics()


@pytest.mark.release
def test_drained_turn_continues_only_with_the_teams_instructions(site):
    site.open_session(repository="shop")
    site.agent.will(["echo > new", hold])
    run = site.submit()
    site.agent.await_hold()
    site.worker.drain()
    commit_instructions(site, b"\xff")
    site.start_worker()
    assert (site.result(run)["code"], len(site.agent.turns)) == ("instructions_invalid", 1)
    commit_instructions(site, b"Use tabs.")
    site.client.requeue(run, start="continue")
    assert site.result(run)["code"] is None
    continued = site.agent.turns[1].request
    assert (continued.continues, "Use tabs." in continued.instructions) == (True, True)


def test_child_gets_no_turn_without_the_teams_instructions(site):
    lead = start_lead(site, repository="shop")
    hide(site, "handbook")
    lead("delegate", name="parser", task="Parse.")
    assert "repository_not_found" in lead("wait")
    assert len(site.agent.turns) == 1
    lead.end()


@pytest.mark.parametrize(
    ("fault", "cure", "code", "bystander"),
    [
        pytest.param(
            lambda site: commit_instructions(site, b"x" * 40_000),
            lambda site: commit_instructions(site, b"Be brief."),
            "instructions_invalid",
            {"agent": "shell", "repository": "shop"},
            id="bad commit",
            marks=pytest.mark.journey,
        ),
        pytest.param(
            lambda site: hide(site, "lib"),
            lambda site: site.client.delete_repository("lib"),
            "repository_not_found",
            {"agent": AGENT, "repository": "other"},
            id="deleted dependency",
        ),
    ],
)
def test_breaker_holds_only_the_sessions_that_need_the_repository_until_it_is_cured(site, fault, cure, code, bystander):
    site.start_worker(settings=ONE_SLOT)
    site.open_session(repository="shop")
    assert site.run()["code"] is None
    fault(site)
    site.client.pause("workspace", "default")
    runs = [*queue(site, 5, repository="shop"), site.submit()]
    site.client.resume("workspace", "default")
    held = await_held(site, runs)
    assert [site.result(run)["code"] for run in runs if run not in held] == [code] * 3
    site.open_session(**bystander)
    assert site.run()["code"] is None

    [problem] = find_problems(site.client)
    assert (problem["kind"], problem["cause"], problem["runs"]) == ("repository_outage", code, 6)
    assert f"the repository {problem['culprit']} cannot be copied" in problem["summary"]
    start_trial(site)
    assert await_held(site, held) == held, "a failed trial returns to the queue"

    cure(site)
    start_trial(site)
    eventually(lambda: not find_problems(site.client), within=30)
    advance(site)
    assert [site.result(run)["code"] for run in held] == [None] * 3


def test_session_of_a_deleted_repository_cannot_read_a_later_one_with_a_granted_name(site):
    site.start_worker()
    site.open_session(repository="shop")
    for name in ("shop", "lib"):
        site.client.delete_repository(name)
    site.client.set_repository("lib", f"ssh://127.0.0.1{site.root / 'absent'}")
    assert site.run()["code"] is None, "the run did not try to fetch the new repository"


@pytest.mark.release
def test_worker_that_alone_cannot_reach_the_handbook_leaves_its_runs_to_a_peer(site):
    peer = site.start_worker()
    peer.broker.broken |= {"claim", "wait"}
    (site.root / "broken").mkdir()
    (site.root / "broken/ssh").write_text("#!/bin/sh\necho 'Host key verification failed.' >&2; exit 255")
    (site.root / "broken/ssh").chmod(0o755)
    worker = site.start_worker(settings={"worker": {"slots": 1, "path": f"{site.root / 'broken'}:/usr/bin:/bin"}})
    eventually(lambda: len(site.resources.broker.list_recent_workers()) == 2)
    runs = queue(site, 5, repository="other")
    eventually(lambda: worker.context.avoided.claims)
    peer.broker.on()
    eventually(lambda: advance(site) or all(site.status(run) in ENDED for run in runs), within=30)
    assert [site.result(run)["code"] for run in runs] == ["repository_untrusted"] * 2 + [None] * 3
