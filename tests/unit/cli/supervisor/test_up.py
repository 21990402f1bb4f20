"""Tests for how `oah up` handles child exits during startup."""

import pytest

from oah.cli.errors import Exit
from oah.cli.supervisor.stack import ChildExit
from oah.cli.supervisor.up import check_startup_failure


@pytest.mark.parametrize(
    ("exit_code", "in_a_row", "ends"),
    [
        (2, 1, Exit.USAGE),
        (1, 1, None),
        (1, 2, None),
        (-9, 2, None),
        (1, 3, Exit.UNAVAILABLE),
        (-9, 3, Exit.UNAVAILABLE),
    ],
)
def test_startup_aborts_on_bad_settings_or_third_crash(
    exit_code: int, in_a_row: int, ends: Exit | None, capsys: pytest.CaptureFixture[str]
) -> None:
    assert check_startup_failure(ChildExit("api", exit_code, in_a_row, 0.5, ())) is ends
    assert ("error: api" in capsys.readouterr().err) is (ends is not None)
