"""Turn a request for a change into repositories, branches, run fields and a ceiling for the cost."""

import fnmatch
import hashlib
import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from oah.core.model.changes.change import CHANGE_METADATA_KEY, Ceiling, Change, RunOrigin, StartRequest
from oah.core.model.repositories.repository import SESSION_PLACEHOLDER
from oah.core.model.runs.run import RunClass
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.changes.limits import METERED_LIMITS, tighten
from oah.core.policy.delegation.inheritance import AGENT_ARGUMENTS
from oah.core.policy.runs.retry import UNATTENDED_RETRIES
from oah.core.policy.sessions.defaults import AGENT_FIELDS
from oah.core.policy.sessions.rights import find_supported_level
from oah.errors import InvalidRequest
from oah.features.watches.model import MAX_AUTOMATIC_TURNS

_NOT_INHERITED = ("input", "publish", "attachments", "output_schema", "command")
_DESCRIPTIVE = ("title", "labels", "metadata")
_MAX_NAMED = 20


def select_repositories(patterns: Sequence[str], names: Collection[str], *, strict: bool = True) -> list[str]:
    """Return the names that match a pattern, in order. With `strict`, each pattern must match, to catch typos."""
    known = set(names)
    unselected = set(known)
    for pattern in dict.fromkeys(patterns):
        matches = {pattern} if pattern in known else set(_filter(unselected, pattern))
        if strict and not matches and not any(_filter(known, pattern)):
            listed = ", ".join(sorted(known)[:_MAX_NAMED]) + (", ..." if len(known) > _MAX_NAMED else "")
            message = f"no repository matches '{pattern[:80]}'"
            raise InvalidRequest(message, code="unknown_repository", hint=f"known: {listed or '-'}")
        unselected -= matches
    return sorted(known - unselected)


def _filter(names: Collection[str], pattern: str) -> Iterator[str]:
    """Yield the matching names. Compiling a pattern is slow, so the usual kind, with only stars, is not compiled."""
    if "?" in pattern or "[" in pattern:
        yield from fnmatch.filter(names, pattern)
    elif "*" in pattern:
        first, *middle, last = pattern.split("*")
        parts = list(filter(None, middle))
        for name in (each for each in names if each.startswith(first) and each.endswith(last, len(first))):
            if _contains_in_order(name[len(first) : len(name) - len(last)], parts):
                yield name


def _contains_in_order(text: str, parts: Sequence[str]) -> bool:
    for part in parts:
        _, found, text = text.partition(part)
        if not found:
            return False
    return True


def inherit(
    change: Change | None, session: Mapping[str, Any], run: Mapping[str, Any], rules: AdmissionRules
) -> tuple[Any, Any]:
    """Complete a start's options with those of the last one."""
    if change is None:
        return session, run
    earlier = change.session
    if (agent := session.get("agent", earlier.get("agent"))) != earlier.get("agent"):
        earlier = _adapt_to_agent(earlier, agent, rules)
    return _merge(earlier, session), _merge(change.run, run)


def _adapt_to_agent(earlier: Mapping[str, Any], agent: str, rules: AdmissionRules) -> dict[str, Any]:
    """Drop the options that belong to the earlier agent. The permission level stays, unless a script has none."""
    kept = {name: value for name, value in earlier.items() if name not in AGENT_FIELDS}
    if "env" in kept:
        kept["env"] = {name: value for name, value in kept["env"].items() if name != AGENT_ARGUMENTS}
    if (level := earlier.get("permissions")) and find_supported_level(agent, "all", rules):
        kept["permissions"] = find_supported_level(agent, level, rules) or level
    return kept


def keep_for_later(request: StartRequest) -> Change:
    """Return the change with the options that its next start inherits. It never inherits a request to publish."""
    run = {name: value for name, value in request.run.items() if name not in _NOT_INHERITED}
    return Change(
        workspace_id=request.workspace_id, name=request.name, session=request.session, run=run, created_by=request.by
    )


def _merge(earlier: Mapping[str, Any], later: Mapping[str, Any]) -> dict[str, Any]:
    merged = {**earlier, **later}
    for name, value in later.items():
        if isinstance(value, dict) and isinstance(earlier.get(name), dict):
            merged[name] = earlier[name] | value
    return merged


def digest_prompt(request: StartRequest) -> str:
    """Identify a prompt with its attachments."""
    return _digest([request.run["input"], request.run.get("attachments")])


def digest_options(request: StartRequest) -> str:
    """Identify the session options that can affect the work."""
    return _digest({name: value for name, value in request.session.items() if name not in _DESCRIPTIVE})


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:24]


def name_branch(request: StartRequest, definition: Mapping[str, Any], number: int) -> str:
    """Name a change's branch after the change, within the repository's own rule. Later branches get a number."""
    requested = (request.session.get("repository") or {}).get("branch")
    template: str = requested or definition.get("branch") or SESSION_PLACEHOLDER
    return template.replace(SESSION_PLACEHOLDER, request.name) + (f"-{number}" if number > 1 else "")


def build_run_fields(run: Mapping[str, Any], *, is_script: bool, origin: RunOrigin) -> dict[str, Any]:
    """Add a change's defaults to run fields. A script uses no model, so its usage limits apply only to repairs."""
    retries = {} if run.keys() & UNATTENDED_RETRIES.keys() else UNATTENDED_RETRIES
    given = {name: value for name, value in run.items() if not (is_script and name in METERED_LIMITS)}
    record = {"scheduled": origin is RunOrigin.SCHEDULE} | ({"named": True} if origin is RunOrigin.NAME else {})
    metadata = {**run.get("metadata", {}), CHANGE_METADATA_KEY: record}
    return {"class": RunClass.BACKGROUND.value, **retries, **given, "metadata": metadata}


def find_ceiling(limits: Mapping[str, Any], *, is_script: bool, watch_limits: Mapping[str, Any] | None) -> Ceiling:
    """Return the most that one run and its automatic repairs cost. `watch_limits` is None if none can follow."""
    each_repair = 0 if watch_limits is None else tighten(limits, watch_limits).get("max_cost_usd")
    return Ceiling(
        run=0 if is_script else limits.get("max_cost_usd"),
        repairs=None if each_repair is None else each_repair * MAX_AUTOMATIC_TURNS,
    )
