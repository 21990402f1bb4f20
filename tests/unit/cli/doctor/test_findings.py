"""A negative limit does not mean "unlimited". Earlier releases start with one, so it gets a warning, not an error."""

import pytest

from oah.cli.doctor.findings import Level, check_settings
from oah.settings import Settings

UNBOUNDED = [
    "input_bytes",
    "body_bytes",
    "queued_per_session",
    "queued_per_workspace",
    "batch_runs",
    "recording_head_bytes",
    "recording_tail_bytes",
]


@pytest.mark.parametrize("name", UNBOUNDED)
def test_negative_limit_loads_with_a_warning(name):
    settings = Settings(limits={name: -1})

    warning = f"OAH_LIMITS__{name.upper()} is -1, which does not mean unlimited; set a large number instead"
    assert settings.limits.list_warnings() == [warning]
    assert (Level.WARNING, warning) in [(each.level, each.message) for each in check_settings(settings, [])]


def test_zero_gets_no_warning():
    assert Settings(limits=dict.fromkeys(UNBOUNDED, 0)).limits.list_warnings() == []
