"""Build one worker component for a unit test, with inert stand-ins for the collaborators that the test omits."""

import inspect

from oah.worker.capacity.lane_shares import LaneShares
from oah.worker.capacity.memory_forecast import MemoryForecast
from oah.worker.capacity.room_meter import RoomMeter
from oah.worker.control.run_commands import RunCommandHandler
from oah.worker.dispatch.balancer import Balancer
from oah.worker.dispatch.claimer import Claimer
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


def build(component, *args, **given):
    def stand_in(name):
        match name:
            case "waiting":
                return list if component is RunCommandHandler else build(WaitingRuns, *args[:2])
            case "shares":
                return build(LaneShares, args[0].all_lanes, args[0].slot_weight, slots=args[0].rules.slots)
            case "memory":
                return MemoryForecast(args[0])
            case "balancer":
                return build(
                    Balancer,
                    args[0],
                    build(RoomMeter, args[0], args[2], waiting=given["waiting"], shares=given["shares"]),
                )
            case "max_idle_slots":
                return lambda: given["slots"]
        return INERT.get(name, lambda *_, **__: None)

    for name, parameter in inspect.signature(component).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and parameter.default is parameter.empty and name not in given:
            given[name] = stand_in(name)
    built = component(*args, **given)
    if component is Claimer:
        given["shares"].max_idle_slots = built.max_idle_slots
    return built
