"""Test driver with shorthand for broker operations."""

import itertools
from datetime import timedelta
from typing import Any

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.run import READY_CLASS_ORDER, ReadyClass
from oah.core.model.sessions.session import HoldReason, Placement
from oah.ports.broker.protocol import (
    Broker,
    ClaimReply,
    ClaimRequest,
    EnqueueRequest,
    EnsureRequest,
    FreeRequest,
    FreeResult,
    HeldLease,
    HoldRequest,
    LeaseView,
    PlacementResult,
    RecoverRequest,
    ReleaseRequest,
    RenewReply,
    RestoreRequest,
    TargetPlacement,
)
from tests.support.checks.broker_audit import audit, shift_time

LANE = Lane("pool", "shell")
WS = WorkspaceId("ws")
W1, W2 = WorkerId("one.1"), WorkerId("two.1")
LEASE = timedelta(seconds=6)
ORDER = tuple((LANE, ready_class) for ready_class in READY_CLASS_ORDER)
INTERACTIVE, BACKGROUND = ReadyClass.INTERACTIVE, ReadyClass.BACKGROUND
S = SessionId("s")


class BrokerDriver:
    """A broker with its open epoch and a raw Redis client."""

    def __init__(self, broker: Broker, epoch: EpochId, client: Any) -> None:
        self.broker, self.epoch, self.client = broker, epoch, client
        self._numbers = itertools.count(1)

    def request(self) -> ClaimToken:
        return ClaimToken(f"{next(self._numbers):032x}")

    def enqueue_run(
        self,
        session: str = S,
        run: str | None = None,
        *,
        cls: ReadyClass = INTERACTIVE,
        ws: str = WS,
        lane: Lane = LANE,
        due: timedelta | None = None,
        priority: int = 0,
        is_first: bool = False,
    ) -> PlacementResult:
        run = run or f"run-{next(self._numbers)}"
        enqueue_run = EnqueueRequest(
            SessionId(session), RunId(run), lane, WorkspaceId(ws), cls, due, priority, is_first
        )
        return self.broker.enqueue(self.epoch, [enqueue_run])[0]

    def ensure(self, session: str = S, *, cls: ReadyClass = INTERACTIVE, ws: str = WS, **more: Any) -> PlacementResult:
        return self.broker.ensure(self.epoch, [EnsureRequest(SessionId(session), LANE, WorkspaceId(ws), cls, **more)])[
            0
        ]

    def hold(self, session: str = S, *reasons: HoldReason, until: timedelta | None = None) -> Placement:
        hold = HoldRequest(SessionId(session), reasons or (HoldReason.PAUSED,), until)
        return self.broker.hold(self.epoch, [hold])[0]

    def claim(
        self,
        worker: WorkerId = W1,
        *,
        want: int = 1,
        request: ClaimToken | None = None,
        lease: timedelta = LEASE,
        counter: int = 1,
        order: Any = ORDER,
        suspect: bool = True,
        resumes_only: bool = False,
        avoided: Any = (),
        barred: Any = (),
        **more: Any,
    ) -> ClaimReply:
        request = request or self.request()
        claim_request = ClaimRequest(
            worker, request, lease, counter, want, order, suspect, resumes_only, avoided, barred, **more
        )
        return self.broker.claim(self.epoch, claim_request)

    def take(self, session: str = S, worker: WorkerId = W1, *, ws: str = WS, lease: timedelta = LEASE) -> ClaimToken:
        """Enqueue and claim a session. Return its claim token."""
        self.enqueue_run(session, ws=ws)
        reply = self.claim(worker, lease=lease)
        assert [claimed.session_id for claimed in reply.sessions] == [session]
        return reply.sessions[0].token

    def free(self, session: str, token: str, target: TargetPlacement, **more: Any) -> FreeResult:
        return self.broker.free(self.epoch, [FreeRequest(SessionId(session), ClaimToken(token), target, **more)])[0]

    def release(self, session: str, token: str, cls: ReadyClass = INTERACTIVE) -> FreeResult:
        return self.broker.release(self.epoch, [ReleaseRequest(SessionId(session), ClaimToken(token), cls)])[0]

    def recover(self, session: str, token: str, target: TargetPlacement, **more: Any) -> FreeResult:
        recover = RecoverRequest(SessionId(session), ClaimToken(token), target, LANE, WS, **more)
        return self.broker.recover(self.epoch, [recover])[0]

    def restore(
        self,
        session: str,
        worker: WorkerId,
        token: str,
        *,
        parked: bool = False,
        life: timedelta = LEASE,
        replaces: ClaimToken | None = None,
    ) -> bool:
        restore = RestoreRequest(
            SessionId(session), worker, ClaimToken(token), parked, LANE, WS, INTERACTIVE, life=life, replaces=replaces
        )
        return self.broker.restore(self.epoch, [restore])[0]

    def renew(self, worker: WorkerId = W1, *table: tuple[str, str], counter: int = 99, **more: Any) -> RenewReply:
        held = [HeldLease(SessionId(session), ClaimToken(token)) for session, token in table]
        return self.broker.renew(self.epoch, worker, held, lease=LEASE, counter=counter, **more)

    def cancel(self, session: str = S) -> Placement:
        return self.broker.cancel(self.epoch, [SessionId(session)])[0]

    def view(self, session: str = S) -> LeaseView:
        return self.broker.get_leases(self.epoch, [SessionId(session)])[0]

    def place(self, session: str = S) -> Placement:
        return self.view(session).place

    def pass_time(self, seconds: float) -> None:
        shift_time(self.client, int(seconds * 1000))

    def audit(self) -> None:
        audit(self.client)
