"""Only a person's own prompt or a command lets a program expand the paths in it."""

from oah.runtime.exec_records import ExecRecords
from tests.support.agents.scripted_agent import reply


def test_only_a_command_may_expand_paths(site):
    site.run("See @../notes")
    site.run("See @../notes", command=True)
    assert [turn.request.may_expand_paths() for turn in site.agent.turns] == [False, True]


def test_person_may_expand_paths_in_a_prompt_but_not_in_its_follow_up(site):
    site.open_session()
    ExecRecords(site.start_worker().disk).add_typed_prompt(site.session, "See @../notes")
    site.agent.will(reply("No JSON."), reply("{}"))
    assert site.run("See @../notes", output_schema={"type": "object"})["code"] is None
    assert [turn.request.may_expand_paths() for turn in site.agent.turns] == [True, False]


def test_other_text_in_a_persons_session_may_not_expand_paths(site):
    site.open_session()
    records = ExecRecords(site.start_worker().disk)
    records.mark_attended(site.session)
    records.add_typed_prompt(site.session, "See @../notes")
    site.run("See @../notes\n\nPiped @../key")
    assert [turn.request.may_expand_paths() for turn in site.agent.turns] == [False]
