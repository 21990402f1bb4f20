"""Reference model of each broker script's effect on a session, without indexes."""

from collections.abc import Iterable
from dataclasses import dataclass, replace

RANK = {"resume": 1, "interactive": 2, "subagent": 3, "background": 4, "suspect": 5}
RUN_CLASSES = {"interactive", "subagent", "background"}


def highest(one: str | None, other: str | None) -> str | None:
    if one is None or other is None:
        return one or other
    if "suspect" in (one, other):
        return "suspect"
    return min(one, other, key=RANK.__getitem__)


@dataclass(frozen=True)
class ModelSessionState:
    """A session's state. `cls` is the class in which it is ready or was claimed."""

    place: str = "idle"
    cls: str | None = None
    enqueued_class: str | None = None
    worker: str | None = None
    token: str | None = None
    request: str | None = None
    counter: int = 0
    expired: bool = False
    reasons: frozenset[str] = frozenset()
    """Hold reasons of a held or parked session."""

    @property
    def owned(self) -> bool:
        return self.place in ("leased", "parked")


IDLE = ModelSessionState()


def ready(cls: str | None) -> ModelSessionState:
    return ModelSessionState("ready", cls or "interactive")


class Model:
    """Session states by name. Each method returns the script's expected reply."""

    def __init__(self) -> None:
        self.sessions: dict[str, ModelSessionState] = {}

    def copy(self) -> Model:
        other = Model()
        other.sessions = dict(self.sessions)
        return other

    def __getitem__(self, name: str) -> ModelSessionState:
        return self.sessions.get(name, IDLE)

    def __setitem__(self, name: str, standing: ModelSessionState) -> None:
        self.sessions[name] = standing

    def having(self, *places: str) -> list[str]:
        return sorted(name for name, s in self.sessions.items() if s.place in places)

    def enqueue(self, name: str, cls: str) -> str:
        s = self[name]
        if s.place == "idle":
            self[name] = ready(cls)
        elif s.place == "ready" and s.cls != "suspect":
            self[name] = replace(s, cls=highest(s.cls, cls))
        elif s.owned and not s.reasons:
            self[name] = replace(s, enqueued_class=highest(s.enqueued_class, cls))
        return self[name].place

    def ensure(self, name: str, cls: str) -> str:
        s = self[name]
        if s.place in ("idle", "held") or (s.place, s.cls) == ("ready", "suspect"):
            self[name] = ready(cls)
        elif s.place == "ready" and {s.cls, cls} <= RUN_CLASSES:
            self[name] = replace(s, cls=cls)
        elif s.owned:
            waiting = cls if {s.enqueued_class, cls} <= RUN_CLASSES else highest(s.enqueued_class, cls)
            self[name] = replace(s, enqueued_class=waiting, reasons=frozenset())
        return self[name].place

    def hold(self, name: str, reason: str) -> str:
        s = self[name]
        if s.place == "parked":
            self[name] = replace(s, enqueued_class=None, reasons=s.reasons | {reason})
        elif not s.owned:
            self[name] = ModelSessionState("held", s.cls, reasons=s.reasons | {reason})
        return self[name].place

    def claimed(self, name: str, worker: str, request: str, counter: int) -> ModelSessionState:
        """Assert that the session was claimable, lease it and return its new state."""
        s = self[name]
        if s.place == "ready":
            self[name] = ModelSessionState("leased", s.cls, None, worker, request, request, counter)
        else:
            assert (s.place, s.worker, s.expired) == ("parked", worker, False), f"{name} was {s}"
            assert s.enqueued_class, f"{name} was not called"
            self[name] = replace(
                s, place="leased", cls=s.enqueued_class, enqueued_class=None, request=request, counter=counter
            )
        return self[name]

    def renew(
        self, worker: str, table: dict[str, str], pending: Iterable[str], counter: int, agentless: Iterable[str]
    ) -> tuple[list[str], set[str], set[str]]:
        states = []
        for name, token in table.items():
            s = self[name]
            if not s.owned or s.token != token or s.worker != worker:
                states.append("lost")
            else:
                states.append("expired" if s.expired else "extended")
        returned, strangers = set(), set()
        for name, s in list(self.sessions.items()):
            if not s.owned or s.worker != worker or name in table or s.request in pending or s.counter >= counter:
                continue
            if s.place == "leased" or name in agentless:
                self[name] = ready(highest(s.cls, s.enqueued_class))
                returned.add(name)
            else:
                strangers.add(name)
        return states, returned, strangers

    def restore(self, name: str, worker: str, token: str, over: str | None, *, parked: bool, rebuilding: bool) -> bool:
        s = self[name]
        place = "parked" if parked else "leased"
        if s.owned and s.token == token and s.worker == worker and not (rebuilding and s.place != place):
            self[name] = replace(s, expired=False)
            return True
        if s.owned and s.token not in (token, over) and not rebuilding:
            return False
        waited = s.cls if s.place == "ready" else s.enqueued_class
        reasons = s.reasons if parked else frozenset()
        self[name] = ModelSessionState(
            place, "interactive", None if reasons else waited, worker, token, reasons=reasons
        )
        return True

    def free(self, name: str, token: str, target: str, cls: str | None, *, held: bool = False) -> str:
        s = self[name]
        if not s.owned:
            return s.place
        if s.token != token:
            return "other"
        if target == "parked":
            request = None if s.place == "leased" else s.request
            enqueued_class, reasons = (
                (None, frozenset({"backoff"})) if held else (highest(s.enqueued_class, cls), frozenset())
            )
            self[name] = replace(s, place="parked", enqueued_class=enqueued_class, request=request, reasons=reasons)
        elif target == "held":
            self[name] = ModelSessionState("held", s.cls, reasons=frozenset({"backoff"}))
        elif target == "ready" or s.enqueued_class:
            self[name] = ready(highest(cls, s.enqueued_class) or s.cls)
        else:
            self[name] = IDLE
        return self[name].place

    def release(self, name: str, token: str, cls: str) -> str:
        s = self[name]
        if not s.owned:
            return s.place
        if s.token != token:
            return "other"
        if s.place == "leased":
            self[name] = ready(highest(cls, s.enqueued_class))
        return self[name].place

    def recover(self, name: str, token: str, target: str, cls: str | None) -> str:
        s = self[name]
        if s.owned and s.token != token:
            return "other"
        if s.place in ("idle", "leased", "parked"):
            if target == "held":
                self[name] = ModelSessionState("held", s.cls, reasons=frozenset({"backoff"}))
            elif target == "ready" or s.enqueued_class:
                self[name] = ready(highest(cls, s.enqueued_class) or s.cls)
            else:
                self[name] = IDLE
        return self[name].place

    def cancel(self, name: str) -> str:
        s = self[name]
        if s.place == "ready":
            self[name] = IDLE
        elif s.place == "parked":
            self[name] = replace(s, enqueued_class=None)
        return self[name].place
