"""A worker restarts its listener, which costs Redis round trips, only when it has run out of ready sessions."""

from unittest.mock import Mock

import pytest

from oah.worker.dispatch.claim_gate import ClaimGate


@pytest.mark.parametrize("backlog", [True, False])
def test_spare_capacity_claims_from_backlog_or_listens(backlog):
    claimer, listener = Mock(has_backlog=backlog, new_run_capacity=lambda: 1), Mock(skipping_lanes=True)
    gate = ClaimGate(claimer, listener, changed=Mock())

    gate.on_slot_freed()
    gate.use_spare_capacity()

    assert claimer.notify_work.called is backlog
    assert listener.resume_lanes.called is not backlog
