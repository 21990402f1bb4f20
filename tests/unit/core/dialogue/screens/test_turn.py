"""A screen is inspected less often only while its program works and draws."""

import pytest

from oah.core.dialogue.screens.turn import needs_inspection


@pytest.mark.parametrize(
    ("since_working", "quiet", "expected"),
    [(0.03, 0, False), (0.4, 0.1, False), (0.2, 0.2, True), (0.5, 0, True)],
    ids=["next frame", "between frames", "drawing has stopped", "dialog beside an animation"],
)
def test_working_screen_is_inspected_twice_a_second_or_when_it_is_quiet(since_working, quiet, expected):
    assert needs_inspection(since_working=since_working, quiet=quiet) is expected
