"""Implement the dispatch port with Lua scripts, using one round trip per operation."""

from collections.abc import Sequence
from datetime import timedelta

from redis import exceptions as foreign

from oah.adapters.redis import errors
from oah.adapters.redis.codec import (
    as_ms,
    chunks,
    decode_free_results,
    decode_placements,
    encode_group,
    from_ms,
    maybe_from_ms,
    maybe_ms,
    split_rows,
)
from oah.adapters.redis.connection import RedisConnection, ScriptCall
from oah.adapters.redis.epochs import RedisEpochs
from oah.adapters.redis.scripts import Value
from oah.core.model.dispatch.group import Group
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId, WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import Placement
from oah.errors import EpochMismatch, InvalidRequest, Rebuilding
from oah.ports.broker.protocol import (
    BindRequest,
    BoundSession,
    ClaimedSession,
    ClaimReply,
    ClaimRequest,
    DueEntry,
    EnqueueRequest,
    EnsureRequest,
    ExpiredLease,
    FreeRequest,
    FreeResult,
    GroupCap,
    HeldLease,
    HoldRequest,
    LeaseView,
    PlacementResult,
    RecoverRequest,
    ReleaseRequest,
    RenewalStatus,
    RenewReply,
    RestoreRequest,
    TickReply,
    UnbindRequest,
    WorkspaceLimit,
)

Items = Sequence[Sequence[Value]]


class RedisDispatch:
    """Dispatch operations of the Redis broker."""

    def __init__(self, connection: RedisConnection, epochs: RedisEpochs) -> None:
        self._connection = connection
        self._epochs = epochs

    def enqueue(
        self, epoch: EpochId, requests: Sequence[EnqueueRequest], *, fail_fast: bool = False
    ) -> list[PlacementResult]:
        items = [
            (
                *(h.session_id, h.run_id, str(h.lane), h.workspace_id, h.ready_class.value),
                *(maybe_ms(h.due_in), h.priority, h.is_first),
            )
            for h in requests
        ]
        return decode_placements(self._run_chunked(epoch, "enqueue", "request", items, fail_fast=fail_fast))

    def ensure(self, epoch: EpochId, sessions: Sequence[EnsureRequest]) -> list[PlacementResult]:
        return decode_placements(self._run(epoch, [_build_ensure_call(chunk) for chunk in chunks(sessions)]))

    def hold(self, epoch: EpochId, holds: Sequence[HoldRequest]) -> list[Placement]:
        items = [(h.session_id, ",".join(h.reasons), maybe_ms(h.until_in)) for h in holds]
        return [Placement(state) for state in self._run_chunked(epoch, "hold", "hold", items)]

    def claim(self, epoch: EpochId, request: ClaimRequest) -> ClaimReply:
        reply = self._connection.run_scripts(epoch, [_build_claim_call(request)], verify=self._epochs.verify)[0]
        return self._decode_claim_reply(request, self._check_reply(reply))

    def renew(
        self,
        epoch: EpochId,
        worker_id: WorkerId,
        table: Sequence[HeldLease],
        *,
        lease: timedelta,
        counter: int,
        pending: Sequence[ClaimToken] = (),
        agentless: Sequence[SessionId] = (),
    ) -> RenewReply:
        groups: dict[str, Items] = {
            "pending": [(request,) for request in pending],
            "held": [(held.session_id, held.token) for held in table],
            "agentless": [(session,) for session in agentless],
        }
        # Skip the check for a restarted or replaced server. Only a new epoch satisfies that check, and none can be
        # created while SQL is unavailable. Renewing on stale data is safe because tokens are never reused.
        call = ScriptCall("renew", [worker_id, as_ms(lease), counter], groups)
        fields = self._check_reply(self._connection.run_scripts(epoch, [call])[0])[1:]
        listed = int(fields[0])
        states, rest = fields[1 : listed + 1], fields[listed + 1 :]
        returned_count = int(rest[0])
        if returned_count:
            self._connection.telemetry.count("oah_leases_returned_total", returned_count)
        return RenewReply(
            states=tuple(RenewalStatus(state) for state in states),
            returned=tuple(SessionId(session) for session in rest[1 : returned_count + 1]),
            unknown_sessions=tuple(SessionId(session) for session in rest[returned_count + 1 :]),
        )

    def restore(self, epoch: EpochId, sessions: Sequence[RestoreRequest]) -> list[bool]:
        items = [
            (
                *(s.session_id, s.worker_id, s.token, s.parked, str(s.lane), s.workspace_id, s.ready_class.value),
                *(as_ms(s.life), s.replaces),
            )
            for s in sessions
        ]
        return [value == "1" for value in self._run_chunked(epoch, "restore", "session", items)]

    def free(self, epoch: EpochId, sessions: Sequence[FreeRequest]) -> list[FreeResult]:
        return decode_free_results(self._run_chunked(epoch, "free", "session", _encode_frees(sessions)))

    def release(self, epoch: EpochId, sessions: Sequence[ReleaseRequest]) -> list[FreeResult]:
        items = [(s.session_id, s.token, s.ready_class.value) for s in sessions]
        return decode_free_results(self._run_chunked(epoch, "release", "session", items))

    def bind(self, epoch: EpochId, sessions: Sequence[BindRequest]) -> list[FreeResult]:
        items = [(s.session_id, s.token, s.ready_class.value, s.host, as_ms(s.wait)) for s in sessions]
        return decode_free_results(self._run_chunked(epoch, "bind", "session", items))

    def unbind(self, epoch: EpochId, sessions: Sequence[UnbindRequest]) -> list[Placement]:
        items = [(s.session_id, maybe_ms(s.wait)) for s in sessions]
        return [Placement(state) for state in self._run_chunked(epoch, "unbind", "session", items)]

    def expire(self, epoch: EpochId, *, limit: int, lease: timedelta = timedelta(0)) -> list[ExpiredLease]:
        fields = self._run(epoch, [ScriptCall("expire", [limit, as_ms(lease)])])
        return [
            ExpiredLease(
                session_id=SessionId(session),
                worker_id=WorkerId(worker) if worker else None,
                token=ClaimToken(token) if token else None,
                parked=parked == "1",
                passed=from_ms(passed),
            )
            for session, worker, token, parked, passed in split_rows(fields, 5)
        ]

    def recover(self, epoch: EpochId, sessions: Sequence[RecoverRequest]) -> list[FreeResult]:
        items = [
            (
                *(s.session_id, s.token, s.target.value, str(s.lane), s.workspace_id),
                *(_encode_class(s.ready_class), maybe_ms(s.until_in), ",".join(s.reasons), s.priority),
            )
            for s in sessions
        ]
        return decode_free_results(self._run_chunked(epoch, "recover", "session", items))

    def cancel(self, epoch: EpochId, sessions: Sequence[SessionId]) -> list[Placement]:
        return [Placement(state) for state in self._run_chunked(epoch, "cancel", "session", [(s,) for s in sessions])]

    def remove_due(self, epoch: EpochId, runs: Sequence[RunId]) -> None:
        self._run_chunked(epoch, "remove_due", "due", [(run,) for run in runs])

    def tick(self, epoch: EpochId, *, limit: int) -> TickReply:
        next_due, oldest, count, waiting, *rest = self._run(epoch, [ScriptCall("tick", [limit])])
        due_end = 2 * int(count)
        bound_end = due_end + 2 * int(waiting)
        return TickReply(
            due=tuple(DueEntry(RunId(run), SessionId(session)) for run, session in split_rows(rest[:due_end], 2)),
            bound=tuple(
                _decode_bound_session(session, lane) for session, lane in split_rows(rest[due_end:bound_end], 2)
            ),
            holds_ended=tuple(SessionId(session) for session in rest[bound_end:]),
            next_due_in=maybe_from_ms(next_due),
            oldest_ready=maybe_from_ms(oldest),
        )

    def pop_run_hints(self, epoch: EpochId, heads: Sequence[SessionId]) -> None:
        self._run_chunked(epoch, "pop_run_hints", "head", [(head,) for head in heads])

    def get_leases(self, epoch: EpochId, sessions: Sequence[SessionId]) -> list[LeaseView]:
        fields = self._run_chunked(epoch, "leases", "session", [(s,) for s in sessions])
        return [
            LeaseView(
                session_id=session,
                place=Placement(state),
                worker_id=WorkerId(worker) if worker else None,
                token=ClaimToken(token) if token else None,
                life=maybe_from_ms(life) if life != "-1" else timedelta(milliseconds=-1),
                ready_class=ReadyClass(name) if name else None,
            )
            for session, (state, worker, token, life, name) in zip(sessions, split_rows(fields, 5), strict=True)
        ]

    def set_workspace_limits(self, epoch: EpochId, workspaces: Sequence[WorkspaceLimit]) -> None:
        self._run_chunked(epoch, "limits", "limit", [(w.workspace_id, w.weight, w.max_active) for w in workspaces])

    def set_group_caps(self, epoch: EpochId, caps: Sequence[GroupCap]) -> None:
        self._run(epoch, [ScriptCall("caps", groups={"cap": [(encode_group(c.group), c.limit) for c in caps]})])

    def drop_active(self, epoch: EpochId, group: Group, sessions: Sequence[SessionId]) -> int:
        value = encode_group(group)
        calls = [ScriptCall("inactive", [value], {"session": [(s,) for s in chunk]}) for chunk in chunks(sessions)]
        return sum(int(value) for value in self._run(epoch, calls))

    def _run_chunked(
        self, epoch: EpochId, script: str, group: str, items: Items, *, fail_fast: bool = False
    ) -> list[str]:
        return self._run(
            epoch, [ScriptCall(script, groups={group: chunk}) for chunk in chunks(items)], fail_fast=fail_fast
        )

    def _run(self, epoch: EpochId, calls: Sequence[ScriptCall], *, fail_fast: bool = False) -> list[str]:
        """Run scripts and concatenate their replies. Raises `EpochMismatch`, `Unavailable` or `Backpressure`."""
        fields: list[str] = []
        for reply in self._connection.run_scripts(epoch, calls, fail_fast=fail_fast, verify=self._epochs.verify):
            fields += self._check_reply(reply)[1:]
        return fields

    def _check_reply(self, answer: list[str] | foreign.ResponseError) -> list[str]:
        if isinstance(answer, foreign.ResponseError):
            raise errors.translate(answer, address=self._connection.endpoint.address)
        if answer[0] == "EPOCH":
            raise EpochMismatch(f"Redis is at epoch '{answer[1] if len(answer) > 1 else ''}'")
        if answer[0] == "REBUILDING":
            raise Rebuilding("Redis is being rebuilt from SQL")
        return answer

    def _decode_claim_reply(self, request: ClaimRequest, words: list[str]) -> ClaimReply:
        _, more, needed, next_due, ticked, *rest = words
        return ClaimReply(
            sessions=tuple(
                ClaimedSession(
                    SessionId(session),
                    ClaimToken(token),
                    parked=parked == "1",
                    ready_class=ReadyClass(name),
                    slots=int(slots),
                )
                for session, token, parked, name, slots in split_rows(rest, 5)
            ),
            more_left=more == "1",
            next_due_in=maybe_from_ms(next_due),
            tick_age=maybe_from_ms(ticked),
            slots_needed=int(needed),
        )


def _encode_class(ready_class: ReadyClass | None) -> str | None:
    return None if ready_class is None else ready_class.value


def _decode_bound_session(session: str, lane: str) -> BoundSession:
    """Decode a host-bound session. A missing or invalid lane becomes an empty lane with no host."""
    try:
        return BoundSession(SessionId(session), Lane.parse(lane))
    except InvalidRequest:
        return BoundSession(SessionId(session), Lane("", ""))


def _build_claim_call(request: ClaimRequest) -> ScriptCall:
    order = [(str(lane), ready_class.value) for lane, ready_class in request.order]
    fixed: list[Value] = [request.worker_id, request.request, as_ms(request.lease), request.counter, request.want]
    avoided = [(str(each.lane), each.workspace_id, each.trial or "", " ".join(each.others)) for each in request.avoided]
    groups: dict[str, Items] = {"pick": order, "avoided": avoided}
    groups["barred"] = [(name, ready_class.value, weight) for name, ready_class, weight in request.barred]
    groups["turn"] = [(ready_class.value,) for ready_class in request.turns]
    groups["weight"] = request.weights
    fixed += [request.suspect_place, request.resumes_only, request.slots, request.lends]
    return ScriptCall("claim", fixed, groups)


def _encode_frees(sessions: Sequence[FreeRequest]) -> Items:
    return [
        (
            *(s.session_id, s.token, s.target.value, _encode_class(s.ready_class)),
            *(maybe_ms(s.until_in), ",".join(s.reasons), s.priority),
        )
        for s in sessions
    ]


def _build_ensure_call(chunk: Sequence[EnsureRequest]) -> ScriptCall:
    """Build an `ensure` call. Runs form a separate group, each with its session's 1-based index in the chunk."""
    sessions = [
        (
            *(s.session_id, str(s.lane), s.workspace_id, s.ready_class.value),
            *(None if s.score is None else repr(float(s.score)), s.runs is not None, s.priority),
        )
        for s in chunk
    ]
    runs: list[tuple[int, str, bool]] = []
    for n, s in enumerate(chunk, start=1):
        runs += [(n, run, True) for run in s.promoted]
        runs += [(n, run, False) for run in s.runs or ()]
    return ScriptCall("ensure", groups={"session": sessions, "run": runs})
