"""Build one worker component for a unit test, with inert stand-ins for the collaborators that the test omits."""

import inspect
from dataclasses import replace
from datetime import timedelta

from oah.core.model.dispatch.lane import Lane
from oah.core.model.runs.run import ReadyClass
from oah.ports.store.protocol import QueuedSession
from oah.services.dispatch.claim import ClaimSessions
from oah.services.dispatch.settle import SettleRuns
from oah.worker.capacity.lane_shares import LaneShares
from oah.worker.capacity.memory_forecast import MemoryForecast
from oah.worker.capacity.room_meter import RoomMeter
from oah.worker.control.run_commands import RunCommandHandler
from oah.worker.dispatch.balancer import Balancer
from oah.worker.dispatch.claim_planner import ClaimPlanner
from oah.worker.dispatch.question_recorder import QuestionRecorder
from oah.worker.dispatch.return_recorder import ReturnRecorder
from oah.worker.dispatch.run_starter import RunStarter
from oah.worker.state.lifecycle import Intake, Lifecycle
from oah.worker.state.waiting_runs import WaitingRuns

INERT = {
    "is_accepting": lambda: True,
    "may_open": lambda: False,
    "unsettled": lambda: 0,
    "resumable_profiles": list,
    "ready_warm_profiles": list,
    "scaler": None,
    "warm_agents": None,
}


def build(component, context, *args, **given):
    """A keyword argument that is not given comes from the context's attribute of that name, or is a stand-in."""

    def stand_in(name):
        match name:
            case "waiting":
                return list if component is RunCommandHandler else build(WaitingRuns, context, args[0])
            case "shares":
                return build_shares(context.serving.all_lanes, context.slot_weight, context.rules.slots)
            case "memory":
                return build(MemoryForecast, context)
            case "balancer":
                room = build(RoomMeter, context, args[1], waiting=given["waiting"], shares=given["shares"])
                return build(Balancer, context, room)
            case "planner":
                shared = {each: given[each] for each in ("intake", "waiting", "shares", "balancer")}
                return build(ClaimPlanner, context, *args, **shared)
            case "service":
                return SettleRuns(context.store, context.broker, context.epochs, context.telemetry)
            case "questions":
                waiting = build(WaitingRuns, context, args[0])
                return build(QuestionRecorder, context, args[0], waiting, given["service"])
            case "returns":
                return build(ReturnRecorder, context, args[0], given["service"])
            case "claim":
                return ClaimSessions(context.broker, context.epochs, context.telemetry)
            case "starter":
                return build(RunStarter, context, *args, given["waiting"], stopped=lambda: given["intake"].stopped)
            case "intake":
                return Intake()
            case "lifecycle":
                return Lifecycle()
        return INERT.get(name, lambda *_, **__: None)

    for name, parameter in inspect.signature(component).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and parameter.default is parameter.empty and name not in given:
            given[name] = getattr(context, name) if hasattr(context, name) else stand_in(name)
    return component(*args, **given)


def build_shares(lanes, weight, slots):
    return LaneShares(lanes, weight, slots=slots)


def queued_session(session_id, **fields):
    """Return the queue state of a session with one eligible run, unless `fields` change that."""
    ready = QueuedSession(
        session_id=session_id,
        lane=Lane("default", "shell"),
        workspace_id="default",
        ready_class=ReadyClass.INTERACTIVE,
        first_run_id=None,
        holds=(),
        until_in=None,
        owner=None,
        oldest_age=timedelta(0),
        wrong_epoch=False,
        queued_count=1,
    )
    return replace(ready, **fields)
