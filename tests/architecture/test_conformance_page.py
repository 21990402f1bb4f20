"""The conformance table in the documentation is generated from the suite."""

from tests.support.conformance import PAGE, render_page


def test_page_matches_the_suite() -> None:
    assert PAGE.read_text(encoding="utf-8") == render_page(), "run `make reference`"
