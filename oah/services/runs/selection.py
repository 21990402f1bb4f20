"""Parse the filters that select runs to list, cancel or requeue, and serialize those filters for maintenance jobs."""

from collections.abc import Iterator, Mapping
from dataclasses import asdict, fields
from datetime import UTC, datetime
from typing import Any

from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import RecoveryState, RunClass, RunStatus
from oah.core.parsing.values import parse_timestamp
from oah.core.policy.access.admission import parse_label_filter
from oah.errors import InvalidRequest
from oah.ports.store.protocol import RunStore
from oah.ports.store.types import ListFilter, RunSelection

_TIMES = ("created_after", "since", "until", "ended_since")
_SHARED_FIELDS = frozenset(each.name for each in fields(ListFilter))


def parse_selection(given: Mapping[str, Any], workspace_id: WorkspaceId | None, *, now: datetime) -> RunSelection:
    """Convert a request's filters to a `RunSelection`. Raises `InvalidRequest`.

    IDs in `given` must be full IDs, not abbreviations, and the actor must have passed `expand_actor`.
    """
    values = {name: value for name, value in given.items() if value is not None}
    status = values.pop("status", ())
    renamed = {"session": "session_id", "parent": "parent_run_id", "q": "search", "label": "labels"}
    flat = {renamed.get(name, name): value for name, value in values.items()}
    flat["workspace_id"] = workspace_id
    flat["status"] = [status] if isinstance(status, str) else status
    flat["labels"] = list(map(parse_label_filter, _list_labels(flat.get("labels", ()))))
    if "search" in flat:
        flat["search"] = flat["search"].strip()
    return _build_selection(flat | {name: parse_time(name, flat[name], now) for name in _TIMES if name in flat})


def reject_empty_filters(given: Mapping[str, Any]) -> None:
    """Raise `InvalidRequest` if a filter is a blank string. Call this before changing the selected runs.

    A blank filter usually comes from an unset variable, and could select too many runs.
    """
    if empty := [name for name, value in given.items() if isinstance(value, str) and not value.strip()]:
        raise InvalidRequest(f"the filter {empty[0]} is empty")


def parse_time(name: str, value: datetime | str | None, now: datetime) -> datetime | None:
    """Parse a filter's date, time or age. Raises `InvalidRequest`."""
    try:
        return parse_timestamp(value, now=now, zone=UTC) if isinstance(value, str) else value
    except ValueError as error:
        raise InvalidRequest(f"{name}: {error}") from None


def find_unknown_names(store: RunStore, selection: RunSelection) -> Iterator[tuple[str, str]]:
    """Yield `("pool", name)` or `("worker", name)` for each such filter that matches no stored session or attempt."""
    matching = selection.matching or ListFilter()
    if matching.pool and not store.has_used(selection.workspace_id, pool=matching.pool):
        yield "pool", matching.pool
    if matching.worker and not store.has_used(selection.workspace_id, worker=matching.worker):
        yield "worker", matching.worker


def serialize_selection(selection: RunSelection) -> dict[str, Any]:
    """Return the fields that are set, in the flat form in which a job stores them."""
    flat = asdict(selection)
    flat |= flat.pop("matching") or {}
    given = {name: value for name, value in flat.items() if value not in (None, ())}
    return given | {name: given[name].isoformat() for name in _TIMES if name in given}


def deserialize_selection(stored: Mapping[str, Any]) -> RunSelection:
    """Rebuild a selection from the output of `serialize_selection`.

    A filter that only a later release knows raises `TypeError`, because ignoring the filter would select too many runs.
    """
    times = {name: datetime.fromisoformat(stored[name]) for name in _TIMES if stored.get(name)}
    return _build_selection({**stored, **times})


def _list_labels(labels: Any) -> list[str]:
    if isinstance(labels, Mapping):
        return [f"{key}={value}" for key, value in labels.items()]
    return [labels] if isinstance(labels, str) else list(labels)


def _build_selection(flat: Mapping[str, Any]) -> RunSelection:
    values = {name: value for name, value in flat.items() if value is not None}
    values["status"] = tuple(map(RunStatus, values.get("status", ())))
    values["labels"] = tuple((key, value) for key, value in values.get("labels", ()))
    for name, kind in (("recovery_state", RecoveryState), ("run_class", RunClass)):
        if name in values:
            values[name] = kind(values[name])
    shared = {name: values.pop(name) for name in _SHARED_FIELDS & values.keys()}
    return RunSelection(**values, matching=ListFilter(**shared))
