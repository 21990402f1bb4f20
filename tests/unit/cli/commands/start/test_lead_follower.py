"""The summary of a lead's children after its run."""

from unittest.mock import Mock

import pytest

from oah.cli.commands.start.lead_follower import LeadFollower
from oah.core.model.runs.report import Usage

COMMAND = "oah session apply --unapplied ses_2"


@pytest.mark.parametrize(
    ("unapplied", "warnings", "is_named"), [(True, [], True), (False, [], False), (True, [COMMAND], False)]
)
def test_summary_after_a_cancel_names_unapplied_work_once(capsys, unapplied, warnings, is_named):
    usage = dict.fromkeys(Usage.__slots__)
    run = {
        "id": "run_2",
        "session_id": "ses_2",
        "status": "cancelled",
        "ended_at": "now",
        "warnings": [],
        "usage": usage,
    }
    child = {"name": "docs", "agent": "shell", "session_id": "ses_2", "unapplied": unapplied}
    client = Mock(runs=lambda **_: [run], children=lambda _: [child])
    LeadFollower(client, Mock()).finish(run | {"id": "run_1", "session_id": "ses_1", "warnings": warnings}, quiet=False)
    assert (COMMAND in capsys.readouterr().err) == is_named
