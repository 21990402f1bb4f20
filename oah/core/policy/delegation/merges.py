"""Decide which part of a child's change a lead may apply, and which part its files already have."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from fnmatch import fnmatchcase

from oah.core.parsing.patch import FilePatch
from oah.core.policy.runs.auto_answer import ASK_ALWAYS, AnswerRules, Deny, decide, describe_tool_call
from oah.core.policy.sessions.path_rules import restricts_editing

_SHARED_SETTINGS = (".agents", ".mcp.json")


@dataclass(frozen=True, slots=True, kw_only=True)
class EditLimits:
    """The rules that decide which files a lead may not edit, and therefore may not change with `apply`.

    A child can still edit those files: its agent program may not know the rules, or may bypass them with a command.

    Attributes:
        top: The root of the lead's working tree.
        directory: The subdirectory in which the lead works.
        cwd: The directory against which relative paths in `rules` are resolved.
        agent_files: Patterns for the agent programs' settings files, which can run commands.
        has_all_permissions: Whether the lead may edit those settings files, and files outside `directory`.
        rules: The permission rules of the lead's program that deny a tool call. Rules that require approval are
            included if `apply` ran without asking for approval.
        answers: The workspace's and the profile's rules for answering permission requests.
    """

    top: str
    directory: str = ""
    cwd: str
    agent_files: Sequence[str] = ()
    has_all_permissions: bool = False
    rules: Sequence[str] = ()
    answers: AnswerRules = ASK_ALWAYS

    def forbids(self, path: str) -> bool:
        """Return whether `apply` must withhold a change of this path below `top`."""
        absolute = f"{self.top}/{path}"
        if restricts_editing(self.rules, absolute, cwd=self.cwd):
            return True
        if self.answers.deny_patterns and isinstance(decide(describe_tool_call(absolute), self.answers), Deny):
            return True
        settings = (each.casefold() for each in (*_SHARED_SETTINGS, *self.agent_files) if not each.endswith(".md"))
        is_setting = any(fnmatchcase(f"/{path.casefold()}/", f"*/{each}/*") for each in settings)
        is_outside = bool(self.directory) and not path.startswith(f"{self.directory}/")
        return not self.has_all_permissions and (is_setting or is_outside)


def is_withheld(file: FilePatch, forbids: Callable[[str], bool]) -> bool:
    """Return whether `apply` must skip a file, because its old or new path is forbidden or it is a submodule.

    A submodule is skipped because its entry names a commit that only the child has.
    """
    is_submodule = re.search(rb"(?m)^(index \S+|(new|deleted) file mode) 160000$", file.text.partition(b"\n@@ ")[0])
    return bool(is_submodule) or forbids(file.path) or forbids(file.old_path or file.path)


def name_marker(side: str) -> str:
    """Return git's closing conflict marker for the merge side labelled `side`."""
    return f">>>>>>> {side}"


class Fate(Enum):
    """What a lead has done with one file of an applied change."""

    KEPT = auto()
    REWORKED = auto()
    """The lead has undone part of the change. This counts as the lead's own edit, so no merge restores that part."""
    TAKEN_BACK = auto()
    """The lead has reverted the file's whole change, which counts as unapplied again."""


def find_fates(
    files: Sequence[FilePatch], edits: Sequence[FilePatch], reset: Collection[str], *, fits: Callable[[FilePatch], bool]
) -> list[Fate]:
    """Return, for each file of a child's applied change, whether the lead has kept, reworked or reverted it.

    If other lines have replaced a file's whole change, the lead may have rewritten the change, or reverted it and then
    edited the file. This case counts as a revert if the lead has also reverted another file. Otherwise the next `apply`
    would restore only half of the change.

    Args:
        edits: The diff from the child's version to the lead's files.
        reset: The paths in `edits` whose content is the same as before the change.
        fits: Returns whether a file's change would merge again without a conflict.
    """
    fates = [_find_fate(each, edits, reset, fits) for each in files]
    if Fate.TAKEN_BACK in fates:
        return [_find_fate(each, edits, reset, lambda _: True) for each in files]
    return fates


def _find_fate(
    file: FilePatch, edits: Sequence[FilePatch], reset: Collection[str], fits: Callable[[FilePatch], bool]
) -> Fate:
    edit = next((each for each in edits if (each.old_path or each.path) == file.path), None)
    is_moved = edit is not None and edit.path not in (file.path, file.old_path)
    if file.path in reset and not is_moved:
        return Fate.TAKEN_BACK
    own, later = _count_lines(file), _count_lines(edit) if edit else Counter()
    undone = [line for line, count in own.items() if count * later[line] < 0]
    if not undone:
        return Fate.KEPT
    is_gone = all(count * (count + later[line]) <= 0 for line, count in own.items())
    return Fate.TAKEN_BACK if is_gone and not is_moved and fits(file) else Fate.REWORKED


def list_undone(whole: Sequence[FilePatch], latest: Sequence[FilePatch], edits: Sequence[FilePatch]) -> list[str]:
    """Return the files in which a lead has undone work that it had applied before the child's latest task.

    That work is part of the merge's base, so no merge brings it back.

    Args:
        whole: The child's change over all tasks.
        latest: Its change since the start of the latest task.
        edits: The lead's change since then.
    """
    by_child, by_lead = ({each.old_path or each.path: each for each in files} for files in (latest, edits))
    return [each.path for each in whole if _is_undone(each, by_child.get(each.path), by_lead.get(each.path))]


def _is_undone(whole: FilePatch, latest: FilePatch | None, edit: FilePatch | None) -> bool:
    if edit is None:
        return False
    if whole.binary:
        return latest is None and edit.binary
    pending = _count_lines(latest) if latest else Counter()
    later = _count_lines(edit)
    return any(count * later[line] < 0 and not pending[line] for line, count in _count_lines(whole).items())


def _count_lines(file: FilePatch) -> Counter[bytes]:
    """Return how many times a patch adds each line. A removal counts as negative, so a moved line does not count."""
    counts: Counter[bytes] = Counter()
    for line in file.text.partition(b"\n@@ ")[2].split(b"\n")[1:]:
        if line.startswith((b"+", b"-")) and (text := line[1:].strip()):
            counts[text] += 1 if line.startswith(b"+") else -1
    return counts
