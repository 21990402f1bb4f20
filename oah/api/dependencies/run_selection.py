"""The filters with which the routes list, cancel and requeue runs."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any

from pydantic import Field, field_validator
from starlette.responses import Response

from oah.api.auth import Principal, require_scope
from oah.api.middleware.warnings import warn_if_unknown
from oah.api.state import ApiState
from oah.core.model.access.workspace import Scope
from oah.core.model.runs.run import RecoveryState, RunClass, RunStatus
from oah.core.specs.base import Body, Instant
from oah.core.specs.session import SessionKey
from oah.errors import Forbidden, InvalidRequest, Unavailable
from oah.ports.store.sessions.short_ids import IdKind
from oah.ports.store.types import RunSelection
from oah.services.access import workspaces
from oah.services.runs.selection import find_unknown_names, parse_selection, reject_empty_filters
from oah.services.runs.sessions import DEFAULT_POOL

_Time = Annotated[Instant | Annotated[str, Field(max_length=64)], Field(union_mode="left_to_right")]
_Labels = Annotated[list[str], Field(max_length=20)] | str | Annotated[dict[str, str], Field(max_length=20)]


class RequeueFilterBody(Body):
    """The filters of `GET /v1/runs`. For a requeue, `since` and `until` apply to a run's end, not its creation."""

    status: list[RunStatus] | RunStatus | None = Field(
        default=None, description="Defaults to `failed` and `timed_out`, or for a cancel to all unfinished ones."
    )
    error_code: str | None = Field(default=None, description="Only include this error code.")
    recovery_state: RecoveryState | None = Field(default=None, description="Only include this recovery state.")
    workspace: str | None = Field(default=None, description="Workspace name or ID. Defaults to the key's workspace.")
    agent: str | None = Field(default=None, description="Name of the agent profile.")
    session: str | None = Field(default=None, description="Only include this session.")
    key: SessionKey | None = Field(default=None, description="Only the sessions that have had this key.")
    parent: str | None = Field(default=None, description="Only include children of this run.")
    after: str | None = Field(default=None, description="Only include dependents of this run.")
    run_class: RunClass | None = Field(default=None, description="Only include this scheduling class.")
    pool: str | None = Field(default=None, description="Only include this pool.")
    worker: str | None = Field(default=None, description="Name or ID of the worker of the last attempt.")
    actor: str | None = Field(default=None, description="An actor, such as `key:ID` or `me`, or a name.")
    label: _Labels = Field(default=[], description="Session labels, as `KEY=VALUE` or `KEY`, or as an object.")
    q: str | None = Field(default=None, max_length=200, description="Text in a prompt, title, session key or ID.")
    cwd: str | None = Field(default=None, max_length=4096, description="Only sessions with exactly this `cwd`.")
    created_after: Instant | None = Field(default=None, description="Only include runs created after this time.")
    since: _Time | None = Field(default=None, description="Earliest time, or an age such as `2h`.")
    until: _Time | None = Field(default=None, description="Latest time, or an age such as `2h`.")
    ended_since: _Time | None = Field(default=None, description="Finished at or after this time, or within this age.")

    @field_validator("status", mode="before")
    @classmethod
    def _name_statuses(cls, value: object) -> object:
        """Refuse an unknown status before the union does, whose message would only ask for a list."""
        for each in value if isinstance(value, list) else [value]:
            if each is not None and each not in list(RunStatus):
                raise ValueError(f"expected one of {', '.join(RunStatus)}")
        return value

    def select(self, state: ApiState, caller: Principal) -> RunSelection:
        """Return the selection of a request that changes runs. Raises `InvalidRequest` or `NotFound`."""
        given = self.model_dump(exclude_none=True)
        reject_empty_filters(given)
        return select_runs(state, caller, given)


def select_condition(
    state: ApiState, caller: Principal, by_filter: RequeueFilterBody | None, only_if: RequeueFilterBody | None
) -> RunSelection | None:
    """Return the selection that a bulk action checks again for each run, or None if the request has only IDs."""
    if by_filter is not None and only_if is not None:
        raise InvalidRequest("'only_if' needs 'run_ids'", hint="add its conditions to 'filter'")
    given = by_filter or only_if
    if given is None:
        return None
    if caller.fence is None:  # A run key may list its children, which are all that it can change.
        require_scope(caller, Scope.READ)
    return given.select(state, caller)


def select_runs(state: ApiState, caller: Principal, given: Mapping[str, Any]) -> RunSelection:
    """Resolve the workspace and the abbreviated IDs of a request's filters, and parse the others."""
    values = dict(given)
    workspace_id = caller.workspace_id
    has_key = values.get("key") is not None  # It names a conversation in one workspace.
    if has_key and caller.fence is not None:
        raise Forbidden("a run key cannot use a session key")
    if (workspace := values.pop("workspace", None)) is not None or has_key:
        workspace_id = workspaces.resolve(state.context.store.access, workspace, caller.workspace_id)
    for name, kind in (("session", IdKind.SESSION), ("parent", IdKind.RUN), ("after", IdKind.RUN)):
        if values.get(name) is not None:
            values[name] = state.expand_id(caller, kind, values[name])
    if values.get("actor"):
        values["actor"] = state.expand_actor(caller, values["actor"])
    return parse_selection(values, workspace_id, now=state.context.clock.now())


def warn_of_unknown_names(response: Response, state: ApiState, selection: RunSelection) -> None:
    """Warn about an agent, a pool or a worker that has never existed. Call this if the selection matches no run."""
    matching = selection.matching
    if matching is None:
        return
    if matching.agent is not None:
        warn_if_unknown(response, "agent", matching.agent, state.known_agents(matching.agent))
    for kind, name in find_unknown_names(state.context.store.runs, selection):
        with suppress(Unavailable):
            if not _is_live(state, kind, name):
                warn_if_unknown(response, kind, name, ())


def _is_live(state: ApiState, kind: str, name: str) -> bool:
    broker = state.context.broker
    if kind == "worker":
        return bool(broker.find_workers(name))
    return name == DEFAULT_POOL or any(name in each.served_pools for each in broker.list_recent_workers())
