"""Tests for reporting whether input reached a waiting run."""

from typing import Any

import pytest

from oah.core.model.ids import RunId
from oah.core.policy.access import admission
from oah.errors import InDoubt, Unavailable
from oah.ports.store.fleet.commands import InputDelivery, RunCommandStatus
from oah.ports.store.runs.steps import RunCaller
from oah.services.runs.steps import StepService
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore

RUN, REQUEST = RunId("r"), RunId("q")
UNAVAILABLE = Unavailable("the store is away")
TYPED = RunCommandStatus(7, RUN, taken=True, answer=InputDelivery.DELIVERED)
WAITS = RunCommandStatus(7, RUN, taken=False, answer=None)


def answer(**answers: Any) -> Any:
    store: Any = ScriptedStore(send_input_command=[None], **answers)
    speaking = StepService(store, Scripted(), admission.AdmissionRules(), RunCaller(RUN))  # type: ignore[arg-type]
    return speaking.send_input("yes", REQUEST, lambda: None, tries=2)


def test_delivered_input_is_reported() -> None:
    assert answer(get_command_status=[TYPED], get_run=["the run"]) == ("the run", InputDelivery.DELIVERED)


@pytest.mark.parametrize(
    "answers",
    [
        {"get_command_status": [UNAVAILABLE]},
        {"get_command_status": [WAITS, UNAVAILABLE]},
        {"get_command_status": [TYPED], "get_run": [UNAVAILABLE]},
    ],
)
def test_outage_after_request_raises_in_doubt(answers: dict[str, Any]) -> None:
    with pytest.raises(InDoubt) as raised:
        answer(**answers)
    assert raised.value.code == "in_doubt"


def test_unclaimed_input_raises_worker_silent() -> None:
    with pytest.raises(Unavailable) as raised:
        answer(get_command_status=[WAITS], withdraw_command=[True])
    assert raised.value.code == "worker_silent"


def test_outage_before_request_is_not_in_doubt() -> None:
    store: Any = ScriptedStore(send_input_command=[UNAVAILABLE])
    with pytest.raises(Unavailable) as raised:
        StepService(store, Scripted(), admission.AdmissionRules(), RunCaller(RUN)).send_input(  # type: ignore[arg-type]
            "yes", REQUEST, lambda: None, tries=2
        )
    assert not isinstance(raised.value, InDoubt)
