"""Test the further turns for a refusal's reason and for a reply that breaks the output schema."""

import pytest

from oah.core.model.providers.usage import Usage
from oah.errors import InvalidRequest
from oah.ports.agent import ResumeInfo
from tests.support.agents.scripted_agent import ASK, failure, reply

pytestmark = pytest.mark.expensive

SCHEMA = {"type": "object", "properties": {"team": {"enum": ["billing"]}}}


@pytest.mark.journey
@pytest.mark.parametrize("exits", [False, True])
def test_invalid_reply_is_corrected_within_the_runs_limits(site, exits):
    texts = ("Here: {}", '{"team": "sales"}', '{"team": "billing"}')
    replies = [reply(text, tree_empty=exits, usage=Usage(input_tokens=1)) for text in texts]
    site.agent.will([lambda _: site.worker.skip(100), replies[0]], *replies[1:])
    result = site.run(output_schema=SCHEMA, timeout=500, attachments=[{"name": "a.txt", "data": "aGk="}])
    assert (result["structured_output"], result["usage"]["input_tokens"]) == ({"team": "billing"}, 3)
    assert ("it is not JSON" in site.agent.texts[1], "at /team" in site.agent.texts[2]) == (True, True)
    last = site.agent.turns[-1].request
    assert (last.options, last.attempt, last.timeout.seconds <= 400) == ({"output_schema": SCHEMA}, 1, True)


def test_run_fails_after_two_corrections_and_keeps_the_first_reply(site):
    site.agent.will(reply("The ticket does not exist."))
    result = site.run(output_schema=SCHEMA)
    assert (result["code"], result["output"]) == ("output_invalid", "The ticket does not exist.")
    assert len(site.agent.turns) == 3


def test_failed_correction_keeps_the_reply(site):
    site.agent.will(reply("Billing."), failure("agent_exited"))
    result = site.run(output_schema=SCHEMA)
    assert (result["code"], result["output"]) == ("agent_exited", "Billing.")


DATE = {"type": "string", "format": "date"}
VAGUE = '"last Tuesday"'


def test_broken_format_is_corrected_and_the_live_text_starts_again(site):
    site.agent.will(reply(VAGUE), reply('"2026-03-03"'))
    site.open_session()
    site.start_worker()
    shown = []
    callbacks = {"on_text": shown.append, "on_restart": shown.clear}
    result = site.client.execute("When?", session=site.session, output_schema=DATE, timeout=60, **callbacks)
    assert (result["structured_output"], result["warnings"], shown) == ("2026-03-03", [], ['"2026-03-03"'])


@pytest.mark.parametrize("correction", [reply(VAGUE), reply("No idea."), failure("provider_error")])
def test_format_that_stays_broken_gives_a_warning_and_no_failure(site, correction):
    site.agent.will(reply(VAGUE), correction, correction)
    result = site.run(output_schema=DATE)
    assert (result["status"], result["structured_output"], len(site.agent.turns)) == ("completed", "last Tuesday", 3)
    assert ["breaks a format" in each for each in result["warnings"]] == [True]


def test_agent_that_has_forgotten_its_reply_is_not_asked_again(site):
    site.agent.openings.append(ResumeInfo())
    site.agent.will(reply(tree_empty=True))
    assert (site.run(output_schema=SCHEMA)["code"], len(site.agent.turns)) == ("output_invalid", 1)


@pytest.mark.journey
@pytest.mark.parametrize("with_answer", [False, True])
def test_agent_gets_the_reason_of_a_refusal_once(site, with_answer):
    site.agent.will(ASK, lambda turn: reply(turn.request.take_refusal_reason() if with_answer else "Stopped."))
    run = site.await_question(site.submit())
    with pytest.raises(InvalidRequest, match="only a refusal"):
        site.client.send_input(run, "yes", reason="Use staging.")
    site.client.send_input(run, "no", reason="Use staging.")
    assert site.result(run)["output"] == ("Use staging." if with_answer else "Stopped.\n\nDone.")
    assert site.agent.turns[1].answer == "2"
    assert ["Use staging." in text for text in site.agent.texts[2:]] == ([] if with_answer else [True])


def test_reason_reaches_a_run_that_slept(site):
    site.agent.will(ASK)
    run = site.await_sleep(site.submit())
    site.answer(run, "no, use staging")
    assert (site.result(run)["status"], "use staging" in site.agent.texts[1]) == ("completed", True)


def test_reason_that_never_arrives_gives_a_warning(site):
    site.agent.will(ASK, failure("agent_exited"))
    run = site.submit()
    site.answer(run, "no, use staging")
    assert site.result(run)["warnings"] == ["the agent did not get the reason for a refusal"]
