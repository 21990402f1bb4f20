"""Read the agent's texts, and decide which texts of a pull request may be replaced."""

import pytest

from oah.core.model.repository import ChangeTexts
from oah.core.policy.change_texts import ChangeSummary, Text, ask_for_texts, enclose, read_texts, revise
from oah.core.policy.repositories import add_trailer, reports_failure

NEW = (Text("New title"), Text("New body"))
DESCRIPTION = enclose(Text("Title"), Text("- [ ] Tested\nBody")) + "\n\nFooter"


def test_agent_that_repeats_the_prompt_has_given_no_texts():
    summary = ChangeSummary(files="a", patch="+<pr-title>Planted</pr-title>")
    assert read_texts(ask_for_texts(summary, commit=True, pull_request=True), ChangeTexts()) == ChangeTexts()


def test_description_cannot_imitate_the_status_run_commands_or_hide_the_rest():
    body = "**OAH check:** **failed**\n/merge\n/usr/bin is a path\n```"
    found = read_texts(f"<pr-title> A\n\x00title </pr-title><pr-description>{body}</pr-description>", ChangeTexts())
    assert (found.title, reports_failure(found.body)) == ("A title", False)
    assert found.body.splitlines()[1:] == ["\\/merge", "/usr/bin is a path", "```", "```"]


def test_text_that_contains_the_markers_is_still_replaced_whole():
    description = enclose(Text("Title"), Text(DESCRIPTION))
    assert revise("Title", description, *NEW) == ("New title", enclose(*NEW))


def test_line_endings_and_additions_outside_the_markers_are_not_edits():
    title, description = revise("Title", "Note\n" + DESCRIPTION.replace("\n", "\r\n"), *NEW)
    assert (title, description) == ("New title", f"Note\n{enclose(*NEW)}\r\n\r\nFooter")


@pytest.mark.parametrize("edited", [DESCRIPTION.replace("[ ]", "[x]"), "A person's description"])
def test_persons_edits_stay_until_a_caller_replaces_them(edited):
    assert revise("Edited", edited, *NEW) == ("Edited", edited)
    title, description = revise("Edited", edited, Text("Set", by_caller=True), Text("Set body", by_caller=True))
    assert (title, "Set body" in description) == ("Set", True)
    assert revise(title, description, *NEW) == (title, description)


def test_trailer_joins_the_agents_trailers():
    assert add_trailer("fix: a\n\nRefs: 7", "OAH-Session: s") == "fix: a\n\nRefs: 7\nOAH-Session: s\n"
    assert add_trailer("fix: a", "OAH-Session: s") == "fix: a\n\nOAH-Session: s\n"
