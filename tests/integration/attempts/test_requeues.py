"""Test the files and the text that an agent gets after a manual requeue."""

import pytest

from oah.core.policy.runs.continuation import NOTICE_START
from oah.errors import Conflict, LimitReached
from tests.support.agents.scripted_agent import failure, hold

pytestmark = pytest.mark.expensive

APPEND = "echo line >> log"


def lose_run(site):
    """Return a run that has failed because its worker was lost after a tool call."""
    site.agent.will([APPEND, hold])
    run = site.submit("Add a line.", recovery={"strategy": "fail"}, timeout=500)
    site.agent.await_hold()
    site.await_steps(run)
    site.worker.lose_leases()
    site.worker.await_empty()
    site.worker.broker.on()
    site.result(run)
    return run


def test_repeated_prompt_names_the_calls_that_the_files_include(site):
    run = lose_run(site)
    [preview] = site.client.requeue_many([run], dry_run=True)["items"]
    assert "may include part of its earlier attempt" in preview["files"]
    assert preview["starts"] == ["repeat", "continue", "original"]
    assert site.client.requeue(run)["files"] == preview["files"]
    site.result(run)
    turn = site.agent.turns[1]
    assert (turn.text.startswith("Add a line.\n\n[OAH] "), '"Bash"' in turn.text, turn.files) == (True, True, {"log"})
    site.client.requeue(run)
    site.result(run)
    assert site.agent.texts[2] == "Add a line.", "a completed run was not interrupted"


def test_script_gets_only_its_input_again(site):
    site.open_session("shell")
    site.agent.will([APPEND, failure("exit_nonzero")])
    run = site.run("make")["id"]
    site.client.requeue(run)
    site.result(run)
    assert site.agent.texts == ["make", "make"]


@pytest.mark.parametrize("is_latest", [True, False])
def test_turn_continues_only_if_the_conversation_ends_with_it(site, is_latest):
    run = lose_run(site)
    if not is_latest:
        site.run()
    site.client.requeue(run, start="continue")
    warnings = site.result(run)["warnings"]
    assert site.agent.texts[-1].startswith(NOTICE_START if is_latest else "Add a line.")
    assert ["could not continue" in each for each in warnings] == [True] * (not is_latest)


def test_failed_turn_of_a_warm_agent_continues(site):
    site.agent.will([APPEND, failure("provider_quota", keep_warm=True)])
    run = site.run()["id"]
    site.client.requeue(run, start="continue")
    assert (site.result(run)["warnings"], site.agent.turns[1].request.continues) == ([], True)


@pytest.mark.journey
@pytest.mark.parametrize("earlier", [set(), {"earlier"}])
def test_restart_has_the_original_files_and_keeps_the_later_ones(site, earlier):
    for name in earlier:
        site.agent.will(f"echo > {name}")
        site.run()
    run = lose_run(site)
    site.run()
    receipt = site.client.requeue(run, start="original", reason="clean")
    assert [each["data"]["reason"] for each in site.client.audit(action="run.requeued")] == ["clean"]
    assert site.result(receipt["id"])["status"] == "completed"
    turn = site.agent.turns[-1]
    assert (turn.text, turn.files, turn.request.timeout is None) == ("Add a line.", earlier, False)
    assert site.client.download_file(site.session, "log") == b"line\n"


def test_repeated_restart_with_one_key_starts_one_run(site):
    site.result(run := site.submit())
    request = {"body": {"start": "original"}, "headers": {"idempotency-key": "once"}}
    first, second = (site.client._fetch(dict, "POST", f"/v1/runs/{run}/requeue", **request) for _ in range(2))
    assert (first["id"], first["session_id"]) == (second["id"], second["session_id"])
    assert (len(list(site.client.sessions())), len(list(site.client.audit(action="run.requeued")))) == (2, 1)


def test_restart_is_refused_if_the_original_files_were_not_saved(site):
    site.start_worker()
    site.agent.will(APPEND, [APPEND, lambda _: site.worker.blobs.off()], lambda _: site.worker.blobs.on())
    runs = [site.run()["id"] for _ in range(3)]
    with pytest.raises(Conflict) as refused:
        site.client.requeue(runs[2], start="original")
    assert refused.value.code == "snapshot_unavailable"


def test_refused_restart_leaves_no_fork(site):
    site.result(run := site.submit())
    site.client.update_workspace("default", runs_per_minute=1, runs_burst=1)
    site.run()
    with pytest.raises(LimitReached):
        site.client.requeue(run, start="original")
    assert [each["id"] for each in site.client.sessions()] == [site.session]


def test_a_lost_attempts_recording_plays_as_far_as_it_was_written(site):
    run = lose_run(site)
    written = b'{"version": 2, "width": 80, "height": 24}\n[0.1, "o", "deleting"]\n'
    site.resources.blobs.put(f"recordings/{run}/1.cast", written + b'[0.2, "o", "cu')
    assert site.client.attempts(run)[0]["recording"] == f"recordings/{run}/1.cast"
    assert site.client.recording(run) == site.client.recording(run, attempt=1) == written
