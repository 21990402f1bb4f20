"""The conformance table in the documentation is generated from the suite."""

from tests.support.agents.conformance import PAGE, render_page


def test_page_matches_the_suite() -> None:
    assert PAGE.read_text(encoding="utf-8") == render_page(), "run `make reference`"


def test_every_cell_has_a_recorded_pass_or_a_limit() -> None:
    assert "|?|" not in render_page(), "run `OAH_TEST_RECORD=1 make test-agents`"
