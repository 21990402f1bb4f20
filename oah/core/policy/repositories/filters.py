"""Decide whether the blobs of a push are the output of their git filters.

A clone gets only the name of a filter, from `.gitattributes`. If the filter's command is missing or fails, git commits
a file as it is. That commit stays as it is once the filter works, so the blobs themselves must be tested.
"""

import re
import shlex
from collections.abc import Mapping
from enum import Enum, auto

from oah.core.model.repositories.outgoing import FilteredBlob, FilterTrial
from oah.core.policy.repositories.publishing import name_files
from oah.errors import AgentError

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


def check_filters(trials: Mapping[FilteredBlob, FilterTrial | None]) -> None:
    """Raise `publish_contains_secret` unless each blob is known to be its filter's output.

    OAH cannot know what a filter keeps from the server, so all filters count alike. The oldest blob must come first.
    """
    verdicts = {blob: classify(blob, trial) for blob, trial in trials.items()}
    refused = [blob for blob, verdict in verdicts.items() if verdict is not Verdict.FILTERED]
    if not refused:
        return
    oldest = refused[0]
    alike = (each for each in refused if (each.filter, verdicts[each]) == (oldest.filter, verdicts[oldest]))
    raise _refuse(oldest, verdicts[oldest], sorted({each.path for each in alike}))


def _refuse(oldest: FilteredBlob, verdict: Verdict, paths: list[str]) -> AgentError:
    name = name_files([oldest.filter])
    command = name_files([f"git config {shlex.quote(f'filter.{oldest.filter}.clean')} COMMAND"])
    install = f"install the filter in the repository's setup, with its own installer or with {command}; then "
    undo = f"ask the agent to run `git reset {oldest.commit[:12]}~`, which keeps the files, and publish again"
    problem, effect, remedy = {
        Verdict.NO_FILTER: (f"the clone lacks the git filter {name}", "would", install),
        Verdict.FILTER_FAILS: (
            f"the git filter {name} fails",
            "would",
            "make it work with the check's variables; then ",
        ),
        Verdict.UNFILTERED: (f"a commit is not known to have passed through the git filter {name}", "could", ""),
    }[verdict]
    message = f"{problem}, so nothing was pushed: {name_files(paths)} {effect} reach the server unfiltered"
    return AgentError(message, code="publish_contains_secret", hint=remedy + undo)
