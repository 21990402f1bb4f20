"""Find and describe the calls that an interruption has left in doubt.

A call is *in doubt* if it may have acted outside the session's files, and the agent's conversation lacks its result.
"""

import json
from collections.abc import Iterable, Sequence
from datetime import datetime

from oah.core.model.runs.question import DialogKind
from oah.core.model.runs.run import Attempt, Step
from oah.core.model.runs.step import CALLS_HELD, MAX_STEPS_PER_RUN, StepKind, StepOutcome
from oah.core.model.storage.checkpoint import ASLEEP_KEY, Continuation
from oah.core.policy.recovery.repeats import INTERRUPTIONS

_MAX_LISTED = 40
WHOLE_INPUT = "any command or tool call of this run"
"""Stands for the calls of a program that does not record each one before it starts."""
UNHELD_CALLS = "calls that were not recorded, because the agent ran no OAH tool hook"
EXCESS_CALLS = f"calls that were not recorded, because the run has {MAX_STEPS_PER_RUN} steps"
_MAX_CALL_CHARACTERS = 240
_LOCAL_TOOLS = frozenset(
    {"Read", "Glob", "Grep", "WebFetch", "WebSearch", "ToolSearch", "Edit", "Write", "NotebookEdit", "TodoWrite"}
    | {"Agent", "AskUserQuestion", "mcp__oah__wait", "mcp__oah__list"}
    | {"read", "search", "fetch", "edit", "view_image", "apply_patch"}
)
"""Tools that change nothing but files. A subagent's calls are steps of their own. Any other tool may act elsewhere."""


def acts_elsewhere(step: Step) -> bool:
    """Return whether a step is a call that can have an effect outside the session's files."""
    name = step.data.get("mcp_tool") or step.name
    return step.kind == StepKind.TOOL and name not in _LOCAL_TOOLS and step.outcome != StepOutcome.DENIED


def _is_unfinished(step: Step) -> bool:
    """Return whether a step's attempt ended before the step did."""
    return step.ended_at is None or step.outcome == StepOutcome.ABANDONED


def _is_hidden(step: Step) -> bool:
    """Return whether a call may act although the conversation never shows its result directly."""
    given = step.data.get("input")
    is_background = isinstance(given, dict) and given.get("run_in_background")
    return bool(step.data.get("subagent") or is_background) and acts_elsewhere(step)


def list_unanswered(steps: Sequence[Step], saved_at: datetime | None = None) -> list[Step]:
    """Return the calls of one attempt whose results its conversation lacks, if it is complete up to `saved_at`.

    The results of a script's calls reach the conversation together, when the next model call starts.
    """
    unanswered = []
    next_model_call = None
    for step in reversed(steps):
        if step.kind == StepKind.MODEL:
            next_model_call = step.at
        elif step.kind == StepKind.TOOL:
            answered_at = next_model_call if step.data.get("scripted") else step.ended_at
            is_missing = answered_at is None or (saved_at is not None and answered_at > saved_at)
            if is_missing or _is_unfinished(step) or _is_hidden(step):
                unanswered.append(step)
    return unanswered[::-1]


def find_calls(attempts: Sequence[Attempt], steps: Sequence[Step], continuation: Continuation | None) -> list[Step]:
    """Return the calls in doubt since the run's first start, or since its last retry or manual requeue.

    `continuation` describes the conversation that goes on. Without one, the agent has the result of no call.
    """
    first = _find_first_attempt(attempts)
    links = {each.attempt: each.continued_from for each in attempts}
    unknown: set[int] = set()
    begun_in = None
    while continuation is not None:
        unknown.update(continuation.unknown_steps)
        begun_in = continuation.attempt
        continuation = links.pop(begun_in, None)
    missing = (step for step in steps if begun_in is None or step.attempt < begun_in or step.number in unknown)
    return _select_acting([step for step in missing if step.attempt >= first], steps)


def _select_acting(calls: Iterable[Step], steps: Sequence[Step]) -> list[Step]:
    """Return those of `calls` that may have acted elsewhere. `steps` has all steps of their attempts."""
    return [call for call in calls if acts_elsewhere(call) and not _awaited_permission(call, steps)]


def find_gaps(attempts: Sequence[Attempt], steps: Sequence[Step]) -> list[str]:
    """Return the reasons why the steps may lack a call, although each should have been stored before it started."""
    first = _find_first_attempt(attempts)
    holding = {step.attempt for step in steps if step.name == CALLS_HELD}
    calling = {step.attempt for step in steps if step.kind == StepKind.TOOL and step.outcome == StepOutcome.COMPLETED}
    gaps = [UNHELD_CALLS] if any(attempt >= first for attempt in calling - holding) else []
    return [*gaps, EXCESS_CALLS] if steps and steps[-1].number >= MAX_STEPS_PER_RUN else gaps


def _find_first_attempt(attempts: Sequence[Attempt]) -> int:
    return max((each.attempt for each in attempts if each.reason not in INTERRUPTIONS), default=1)


def _awaited_permission(call: Step, steps: Sequence[Step]) -> bool:
    """Return whether a call was its attempt's only open one, and the agent got no answer to its request for it."""
    if not _is_unfinished(call):
        return False
    own = [step for step in steps if step.attempt == call.attempt]
    unfinished = [step for step in own if step.kind == StepKind.TOOL and _is_unfinished(step)]
    asked = [step.data for step in own if step.number > call.number and "question" in step.data]
    if unfinished != [call] or len(asked) != 1 or asked[0]["question"].get("kind") != DialogKind.PERMISSION:
        return False
    return "answer" not in asked[0] or ASLEEP_KEY in asked[0]


def describe_open_calls(steps: Sequence[Step]) -> list[str]:
    """Describe the calls that one attempt has left in doubt, even if its whole conversation has survived."""
    return describe_calls(_select_acting(list_unanswered(steps), steps))


def describe_calls(calls: Sequence[Step]) -> list[str]:
    """Describe each call in one line. If there are too many, reads give way first, and then the oldest calls."""
    listed = {step.number for step in sorted(calls, key=acts_elsewhere)[-_MAX_LISTED:]}
    lines = [_describe(step) for step in calls if step.number in listed]
    return [*lines, f"and {len(calls) - _MAX_LISTED} other calls"] if len(calls) > _MAX_LISTED else lines


def _describe(step: Step) -> str:
    """Describe a call in one line, which has no control characters."""
    ending = "started" if step.outcome in (None, StepOutcome.ABANDONED) else step.outcome
    return f"{quote(step.name)} ({ending}): {quote(step.data.get('input', ''))}"


def add_calls(message: str, calls: Sequence[str]) -> str:
    """Extend an error or a warning with the descriptions of the calls in doubt, if there are any."""
    return f"{message}; these may have acted: {'; '.join(calls)}" if calls else message


def quote(value: object) -> str:
    """Return a value as JSON of limited length."""
    text = json.dumps(value)
    return text if len(text) <= _MAX_CALL_CHARACTERS else f"{text[:_MAX_CALL_CHARACTERS]}..."
