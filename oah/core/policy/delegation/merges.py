"""Decide which part of a child's change a lead may apply, and which part its files already have."""

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from oah.core.model.sessions.applies import ApplyReport
from oah.core.model.sessions.delegation import Merge
from oah.core.parsing.patch import FilePatch
from oah.core.policy.runs.auto_answer import ASK_ALWAYS, AnswerRules, AskUser, Deny, decide, describe_tool_call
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
        rules: The permission rules of the lead's program that deny a tool call, in one list for each source. Rules
            that require approval are included if `apply` ran without asking for approval.
        answers: The workspace's and the profile's rules for answering permission requests.
        is_unasked: Whether `apply` ran without asking for approval.
    """

    top: str
    directory: str = ""
    cwd: str
    agent_files: Sequence[str] = ()
    has_all_permissions: bool = False
    rules: Sequence[Sequence[str]] = ()
    answers: AnswerRules = ASK_ALWAYS
    is_unasked: bool = False

    def forbids(self, path: str) -> bool:
        """Return whether `apply` must withhold a change of this path below `top`."""
        absolute = f"{self.top}/{path}"
        if any(restricts_editing(each, absolute, cwd=self.cwd) for each in self.rules):
            return True
        if self._breaks_answer_rule(absolute):
            return True
        settings = (each.casefold() for each in (*_SHARED_SETTINGS, *self.agent_files) if not each.endswith(".md"))
        is_setting = any(fnmatchcase(f"/{path.casefold()}/", f"*/{each}/*") for each in settings)
        is_outside = bool(self.directory) and not path.startswith(f"{self.directory}/")
        return not self.has_all_permissions and (is_setting or is_outside)

    def _breaks_answer_rule(self, path: str) -> bool:
        checked = {rule.name for rule in self.answers.call_rules}
        decision = decide(describe_tool_call(path), self.answers)
        if isinstance(decision, AskUser):
            return self.is_unasked and decision.rule in checked
        return isinstance(decision, Deny) and bool(checked)


def is_withheld(file: FilePatch, forbids: Callable[[str], bool]) -> bool:
    """Return whether `apply` must skip a file, because its old or new path is forbidden or it is a submodule.

    A submodule is skipped because its entry names a commit that only the child has.
    """
    is_submodule = re.search(rb"(?m)^(index \S+|(new|deleted) file mode) 160000$", file.text.partition(b"\n@@ ")[0])
    return bool(is_submodule) or forbids(file.path) or forbids(file.old_path or file.path)


def name_marker(side: str) -> str:
    """Return git's closing conflict marker for the merge side labelled `side`."""
    return f">>>>>>> {side}"


def summarize_merge(outcome: ApplyReport, *, reverted: Collection[str]) -> Merge:
    """Return the paths of an apply for a lead. `reverted` has those that it had taken back before the latest task."""
    conflicts = _show(outcome.conflicts)
    files = [each for each in outcome.files if each.path not in conflicts]
    added = {each.path for each in files if each.change in ("added", "renamed")}
    deleted = {each.old_path or each.path for each in files if each.change in ("deleted", "renamed")}
    deleted.difference_update(conflicts)
    merged = sorted({*(each.path for each in files), *deleted})
    return Merge(
        merged=merged,
        added=sorted(added - deleted),
        deleted=sorted(deleted - added),
        conflicts=conflicts,
        withheld=_show(outcome.withheld),
        is_repeat=outcome.is_repeat,
        reworked=_show(outcome.undone),
        restored=sorted({*_show(outcome.restored), *(each for each in merged if each in reverted)}),
        filtered=_show(f"{outcome.copies}/{each}" for each in outcome.filtered),
        notes=[f"a merge driver has failed: {outcome.driver_errors}"] if outcome.driver_errors else [],
    )


def _show(paths: Iterable[str]) -> list[str]:
    """Return paths as valid text. A file's name need not be UTF-8."""
    return [each.encode(errors="surrogateescape").decode(errors="replace") for each in paths]


def list_kept(change: Sequence[FilePatch], edits: Sequence[FilePatch]) -> list[FilePatch]:
    """Return the files of a change that still have one of its new lines after later edits."""
    later = {each.old_path or each.path: _count_lines(each) for each in edits}
    return [
        each
        for each in change
        if any(count > 0 < count + later.get(each.path, Counter())[line] for line, count in _count_lines(each).items())
    ]


def _count_lines(file: FilePatch) -> Counter[bytes]:
    """Return how many times a patch adds each line. A removal counts as negative, so a moved line does not count."""
    counts: Counter[bytes] = Counter()
    for line in file.text.partition(b"\n@@ ")[2].split(b"\n")[1:]:
        if line.startswith((b"+", b"-")) and (text := line[1:].strip()):
            counts[text] += 1 if line.startswith(b"+") else -1
    return counts
