"""Steering text reaches the model once, however its turn ends."""

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.core.policy.messaging.wake import WakeRules
from oah.errors import InvalidRequest
from tests.support import eventually
from tests.support.agents.scripted_agent import ASK, failure, hold, reply

pytestmark = pytest.mark.expensive

TEXT = "Use staging."
AT_ONCE = {"max_retries": 1, "retry": {"initial_seconds": 0.01}}


def steer(site, *, is_read=False, as_message=False, then=None, **fields):
    """Start a run, and send text that its program accepts. Return the run and its turn."""
    site.agent.keeps_transcripts = True
    site.agent.will([hold, then or reply()])
    run = site.submit(**fields)
    turn = site.agent.await_hold()
    if as_message:
        site.client.send_to_session(site.session, TEXT, mode="steer")
        eventually(lambda: list_messages(site) == ["delivered"])
    else:
        assert site.client.steer(site.session, TEXT)["delivery"] == "delivered"
    assert list_states(site) == ["pending"]
    if is_read:
        turn.read_steering()
    return run, turn


def list_states(site):
    return [
        each["state"] for run in site.client.runs(session=site.session, sort="execution") for each in run["steering"]
    ]


def list_messages(site):
    site.store.message_recovery.sweep_messages(WakeRules())
    return [each["state"] for each in site.client.session_messages(site.session)]


def end_attempt(site, cause, run, turn):
    """End the steered attempt, and return the run that goes on."""
    match cause:
        case "drain":
            site.worker.drain()
            assert list_messages(site) != ["acked"] or list_states(site) == ["read"]
            site.start_worker()
        case "kill":
            site.worker.lose_leases()
            site.worker.await_empty()
            site.worker.close()
            site.start_worker("disk1")
        case "sleep":
            turn.released = True
            site.answer(site.await_sleep(run), "yes")
        case "retry":
            turn.released = True
        case "interrupt":
            return site.submit("Do this instead.", on_busy="interrupt")
        case "drain_and_interrupt":
            site.worker.drain()
            run = site.submit("Do this instead.", on_busy="interrupt")
            site.start_worker()
    return run


@pytest.mark.parametrize("as_message", [False, True], ids=["steer", "message"])
@pytest.mark.parametrize("is_read", [False, True], ids=["unread", "read"])
@pytest.mark.parametrize("cause", ["drain", "kill", "sleep", "retry", "interrupt", "drain_and_interrupt"])
def test_model_gets_the_text_once(site, cause, is_read, as_message):
    then = {"sleep": ASK, "retry": failure("agent_exited")}.get(cause)
    run, turn = steer(site, is_read=is_read, as_message=as_message, then=then, **AT_ONCE)
    result = site.result(end_attempt(site, cause, run, turn))
    assert (result["status"], [each for each in result["warnings"] if "steering" in each]) == ("completed", [])
    assert "".join(site.agent.texts).count(TEXT) == (not is_read)
    assert list_messages(site) == ["acked"] * as_message
    has_own_turn = as_message and "interrupt" in cause and not is_read
    assert list_states(site) == ["not_delivered" if has_own_turn else "read"]


def test_text_that_the_restored_conversation_lacks_is_sent_again(site):
    run, _ = steer(site, is_read=True)
    site.worker.drain()
    assert list_states(site) == ["read"]
    site.agent.keeps_transcripts = False
    site.start_worker()
    assert site.result(run)["status"] == "completed"
    assert TEXT in site.agent.texts[-1]


@pytest.mark.journey
@pytest.mark.parametrize("control", ["cancel", "rollback"])
def test_text_of_a_discarded_turn_is_marked_as_not_delivered(site, control):
    run, _ = steer(site)
    if control == "cancel":
        site.client.cancel(run)
    site.run("Next.", on_busy="rollback" if control == "rollback" else "enqueue")
    assert site.result(run)["warnings"] == ["the run ended before the model had read 1 steering text"]
    assert (site.agent.texts, list_states(site)) == (["Work.", "Next."], ["not_delivered"])
    shown = CliRunner().invoke(oah, ["session", "show", site.session, "--conversation"], env=site.command_env).output
    assert f"> Work.\n\n> (sent during the turn, not delivered)\n> {TEXT}\n" in shown
    assert [each["id"] for each in site.client.runs(q="staging")] == [run]


def test_completed_turn_has_read_its_text_and_an_erasure_removes_it(site):
    run, turn = steer(site)
    turn.released = True
    assert (site.result(run)["warnings"], list_states(site)) == ([], ["read"])
    site.worker.drain()
    site.client.erase(site.session)
    eventually(lambda: not site.store.steering.list_steering([run]))


def test_rollback_ends_the_warm_agent_of_a_run_that_waits_for_its_retry(site):
    site.agent.will(failure("agent_raised", keep_warm=True))
    run = site.submit(max_retries=1, retry={"initial_seconds": 60})
    eventually(lambda: site.client.run(run)["next_attempt_at"])
    assert site.run("Do this instead.", on_busy="rollback")["status"] == "completed"
    first, second = site.agent.turns
    assert (second.program is not first.program, second.spec.is_voided(run)) == (True, True)


def test_order_of_execution_needs_a_session(site):
    with pytest.raises(InvalidRequest, match="needs a session or a key"):
        site.client.runs(sort="execution")
