"""Query parameters that the session and run lists share."""

from typing import Annotated

from fastapi import Depends, Query
from starlette.concurrency import run_in_threadpool

from oah.api.auth import Caller
from oah.api.dependencies.holds import ListTurn
from oah.api.schemas.requests import Filter
from oah.api.state import ApiStateDep
from oah.core.policy.access.admission import parse_label_filter
from oah.ports.store.types import ListFilter
from oah.services.runs.selection import parse_time

_TIME_FORMS = "An ISO 8601 date or time (UTC by default), or an age such as `2h`."

Labels = Annotated[
    list[str] | None,
    Query(max_length=20, description="Session label, as `KEY=VALUE`, or `KEY` for any value. All must match."),
]
Search = Annotated[
    str | None, Query(max_length=200, pattern=r"^[^\x00]*$", description="Text in a prompt, title, session key or ID.")
]
Cwd = Annotated[
    str | None, Query(max_length=4096, pattern=r"^[^\x00]*$", description="Only sessions with exactly this `cwd`.")
]
Since = Annotated[str | None, Query(max_length=64, description=f"Created at or after this time. {_TIME_FORMS}")]
Until = Annotated[str | None, Query(max_length=64, description=f"Created before this time. {_TIME_FORMS}")]
Actor = Annotated[
    str | None,
    Query(max_length=400, pattern=r"^[^\x00]*$", description="An actor, such as `key:ID` or `me`, or a name."),
]


async def parse_actor(api_state: ApiStateDep, caller: Caller, actor: Actor = None) -> str | None:
    """Return the actor to filter by."""
    return actor and await run_in_threadpool(api_state.expand_actor, caller, actor)


ActorFilter = Annotated[str | None, Depends(parse_actor)]


async def parse_list_filter(
    api_state: ApiStateDep,
    actor: ActorFilter,
    _: ListTurn,
    agent: Filter = None,
    label: Labels = None,
    since: Since = None,
    until: Until = None,
    q: Search = None,
    cwd: Cwd = None,
) -> ListFilter:
    """Parse the filters that the session and run lists share. Raises `InvalidRequest`.

    The `ListTurn` dependency first waits until the workspace is below its limit on concurrent list requests.
    """
    now = api_state.context.clock.now()
    return ListFilter(
        search=q and q.strip(),
        agent=agent,
        cwd=cwd,
        actor=actor,
        labels=tuple(map(parse_label_filter, label or ())),
        since=parse_time("since", since, now),
        until=parse_time("until", until, now),
    )


ListFilterDep = Annotated[ListFilter, Depends(parse_list_filter)]
