"""Tests for validating the broker's epoch against SQL."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.dispatch.epoch import EpochState, EpochView
from oah.core.model.ids import EpochId
from oah.core.policy.dispatch.epochs import EpochMismatch, Suspect, Trusted, Unfinished, evaluate_epoch

NEW, OLD = EpochId("epoch_2"), EpochId("epoch_1")
GOOD = EpochView(NEW, EpochState.OPEN, "server-a", "server-a", 1, timedelta(seconds=9))


@pytest.mark.parametrize(
    ("view", "newest", "known", "expected"),
    [
        (GOOD, NEW, False, Trusted()),
        (replace(GOOD, state=EpochState.REBUILDING), NEW, False, Unfinished()),
        (replace(GOOD, state=None), NEW, False, Unfinished()),
        (GOOD, None, False, Suspect(EpochMismatch.FIRST)),
        (replace(GOOD, id=None, state=None), None, False, Suspect(EpochMismatch.FIRST)),
        (replace(GOOD, id=None, state=None), NEW, False, Suspect(EpochMismatch.MISSING)),
        (replace(GOOD, id=OLD), NEW, True, Suspect(EpochMismatch.OLDER)),
        (replace(GOOD, id=EpochId("x")), NEW, False, Suspect(EpochMismatch.UNKNOWN)),
        (replace(GOOD, server_run_id="server-b"), NEW, False, Suspect(EpochMismatch.SERVER_CHANGED)),
        (
            replace(GOOD, state=EpochState.REBUILDING, server_run_id="server-b"),
            NEW,
            False,
            Suspect(EpochMismatch.SERVER_CHANGED),
        ),
        (replace(GOOD, server_run_id=None), NEW, False, Trusted()),
        (replace(GOOD, run_id=None), NEW, False, Trusted()),
    ],
)
def test_epoch_state_is_classified(view: EpochView, newest: EpochId | None, known: bool, expected: object) -> None:
    assert evaluate_epoch(view, newest, known=known) == expected
