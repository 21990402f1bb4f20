"""Decide whether the blobs of a push are the output of their git filters.

A clone gets only the name of a filter, from `.gitattributes`. If the filter's command is missing or fails, git commits
a file as it is. That commit stays as it is once the filter works, so the blobs themselves must be tested.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum, auto

from oah.core.model.repositories.outgoing import FilteredBlob, FilterTrial
from oah.core.policy.repositories.publishing import name_files
from oah.errors import AgentError

_ENCRYPTING = re.compile(r"crypt|sops|vault|strongbox|secret|gpg|(?<![a-z])age(?![a-z])", re.IGNORECASE)
_NOT_FOR_FILTERS = re.compile(
    r"(GIT|OAH|LC|BASH)_\w*|HOME|PWD|TMPDIR|XDG_CONFIG_HOME|LD_PRELOAD|LD_AUDIT|ENV|CDPATH|POSIXLY_CORRECT|SHELLOPTS"
)


class Verdict(Enum):
    """How a blob relates to its filter."""

    FILTERED = auto()
    NO_FILTER = auto()
    FILTER_FAILS = auto()
    UNFILTERED = auto()
    """The filter works, but the blob is not known to be its output."""


def select_filter_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of a check without those that would change how OAH's own git or shell works."""
    return {name: value for name, value in variables.items() if not _NOT_FOR_FILTERS.fullmatch(name)}


def classify(blob: FilteredBlob, trial: FilterTrial | None) -> Verdict:
    """Decide whether a blob is its filter's output. `trial` is None if the clone lacks the filter.

    The filter must give the same blob again. If it gives another result each time, it need only decode the blob.
    """
    if trial is None:
        return Verdict.NO_FILTER
    if blob.id in (trial.encoded, trial.encoded_file):
        return Verdict.FILTERED
    if trial.recoded == trial.recoded_again:
        is_converted = trial.recoded == blob.id
    elif trial.can_decode:
        is_converted = trial.decoded not in (None, blob.id)
    else:  # Only the working file can show what the blob was made from.
        is_converted = blob.is_final
    if is_converted and blob.id != trial.file:
        return Verdict.FILTERED
    return Verdict.FILTER_FAILS if trial.encoded is None else Verdict.UNFILTERED


def check_filters(trials: Mapping[FilteredBlob, FilterTrial | None]) -> list[str]:
    """Return warnings about the blobs that are pushed without their filter. The oldest blob must come first.

    Raises:
        AgentError: `publish_contains_secret` if that filter's name suggests encryption, or `hook_failed` if it fails.
    """
    groups: dict[tuple[str, Verdict], list[FilteredBlob]] = {}
    for blob, trial in trials.items():
        if (verdict := classify(blob, trial)) is not Verdict.FILTERED:
            groups.setdefault((blob.filter, verdict), []).append(blob)
    for (name, verdict), blobs in groups.items():
        if _ENCRYPTING.search(name):
            raise _refuse_plain_text(name, verdict, blobs)
    for (name, verdict), blobs in groups.items():
        if verdict is Verdict.FILTER_FAILS:
            message = f"the git filter {name_files([name])} fails on {_name_paths(blobs)}, so nothing was pushed"
            raise AgentError(message, code="hook_failed", hint="make it work with the variables of the check")
    return [_warn(name, verdict, blobs) for (name, verdict), blobs in groups.items()]


def _refuse_plain_text(name: str, verdict: Verdict, blobs: list[FilteredBlob]) -> AgentError:
    encrypting = f"the encrypting filter {name_files([name])}"
    undo = f"if the agent has committed them, ask it to run `git reset {blobs[0].commit[:12]}~`, which keeps the files"
    problem, effect, remedy = {
        Verdict.NO_FILTER: (f"the clone lacks {encrypting}", "would", "unlock the repository in its setup; "),
        Verdict.FILTER_FAILS: (f"{encrypting} fails", "would", "make it work with the variables of the check; "),
        Verdict.UNFILTERED: (f"a commit is not known to have passed through {encrypting}", "could", ""),
    }[verdict]
    message = f"{problem}, so nothing was pushed: {_name_paths(blobs)} {effect} reach the server in plain text"
    return AgentError(message, code="publish_contains_secret", hint=remedy + undo)


def _warn(name: str, verdict: Verdict, blobs: list[FilteredBlob]) -> str:
    if verdict is Verdict.NO_FILTER:
        problem = f"the clone lacks the filter {name_files([name])}, so these files were pushed without it"
    else:
        problem = f"a pushed version of these files may not have passed through the filter {name_files([name])}"
    return f"{problem}: {_name_paths(blobs)}"


def _name_paths(blobs: list[FilteredBlob]) -> str:
    return name_files(sorted({each.path for each in blobs}))
