"""The wait reason that lists of runs show."""

import pytest

from oah.cli.display.waiting import get_wait_code


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        (None, None),
        ({"code": "no_worker"}, "no_worker"),
        ({"code": "no_free_slot", "suspect": True, "limited_by": []}, "no_free_slot"),
        ({"code": "no_free_slot", "suspect": True, "limited_by": ["suspect"]}, "suspect"),
    ],
)
def test_run_that_is_kept_from_idle_slots_shows_suspect(reason, shown):
    assert get_wait_code({"wait_reason": reason}) == shown
