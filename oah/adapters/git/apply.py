"""Merge a session's change into a checkout's files, for `oah session apply` and for a lead's `apply`.

The result is what `git merge` would give if each applied version were a commit that the checkout had merged. So a part
that was undone since stays undone. Applies of which the checkout has nothing left, as after a reset, do not count.

The merge is computed from trees. Its result is then written as one entry of a journal in the checkout's git directory.
That entry's note records the applied version, so the files and the record change together.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property

from oah.adapters.git.legacy_applies import read_command_records
from oah.adapters.git.trees import SUBMODULE, Merged, Shell, Trees, list_names
from oah.adapters.git.versions import Version, Versions
from oah.adapters.git.working_files import WorkingFiles, WriteFailed, describe_failure, recover
from oah.core.model.sessions.applies import WHOLE, ApplyRecord, ApplyReport, SessionPatch, order_steps
from oah.core.model.sessions.delegation import LEAD
from oah.core.parsing.patch import FilePatch, split_patch
from oah.core.policy.delegation.merges import list_undone, name_marker
from oah.core.policy.sessions import remains
from oah.errors import Conflict, NotFound, OahError
from oah.files import journal


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyRequest:
    """A session's current files, and how to merge them.

    Attributes:
        changes: The session's newest change in each series. Applying one counts as applying all of them.
        series: The series whose change is merged.
        labels: The names of the checkout and of the session in conflict markers.
        forbids: Returns whether a path must stay as it is.
        from_base: Whether to ignore the earlier applies, and so to bring back the parts that were undone.
        legacy: Records of earlier applies that are stored outside the checkout.
    """

    session_id: str
    changes: Mapping[str, SessionPatch]
    series: str = WHOLE
    labels: tuple[str, str] = ("ours", "theirs")
    forbids: Callable[[str], bool] = lambda _: False
    from_base: bool = False
    legacy: Sequence[ApplyRecord] = ()


class ApplyTarget:
    """A working tree into which sessions' changes are merged. Methods raise OahError or OSError.

    The constructor first rolls back an apply that was killed.

    Attributes:
        recovery: A sentence about files that this rollback has left alone because of newer edits, if any.
    """

    def __init__(self, shell: Shell) -> None:
        self.trees = Trees(shell)
        git_directory = os.fsdecode(shell.call("g", "rev-parse", "--absolute-git-dir")).removesuffix("\n")
        self._records = f"{git_directory}/oah-applied"
        self._journal = f"{self._records}/journal"
        edited = recover(self.trees, self._journal)
        self.recovery = edited and f"an earlier apply was interrupted; {edited}"

    def add_objects(self, pack: bytes) -> None:
        """Store the objects of a git pack, such as the uncommitted files from which a change starts."""
        self.trees.shell.call("g", "unpack-objects", "-q", stdin=pack)

    def has_records(self, session_id: str) -> bool:
        """Return whether this or an earlier release may have applied a session here."""
        legacy = self.trees.shell.operate(journal.read_files, self._records, [f"{session_id}.json"])
        return bool(legacy or self.read_steps(session_id))

    def read_steps(self, session_id: str) -> list[ApplyRecord]:
        """Return the records of a session's applies, without those of earlier releases."""
        return self._read_journal(session_id)[0]

    def plan(self, request: ApplyRequest) -> MergePlan:
        """Compare a session's files and its earlier applies with the checkout, without changing anything."""
        steps, name = self._read_journal(request.session_id)
        legacy = [
            *request.legacy,
            *read_command_records(self.trees, self._records, request.session_id, request.changes),
        ]
        blank = ApplyRecord(name=name, changes={}, seen=[each.name for each in legacy])
        return MergePlan(self.trees, request, order_steps(steps, legacy), blank)

    def apply(self, request: ApplyRequest) -> ApplyReport:
        """Merge a change into the files, completely or not at all.

        Raises Conflict, whose message says in which state the files are.
        """
        with _explain_refusal():
            plan = self.plan(request)
            step = plan.record()
            outcome = replace(plan.describe(), before=remains.collect_before([*plan.kept, step]))
            if outcome.is_repeat:
                return outcome
            filtered = plan.files.list_filtered(plan.result.tree)
            plan.files.write(plan.result.tree, self._journal, step.name, step.encode())
        return replace(outcome, filtered=filtered, copies=f"{self._journal}/{step.name}/{journal.COPIES}")

    def revert(self, run_id: str, patch: bytes) -> ApplyReport:
        """Take a run's patch out of the files, completely or not at all. `undo` brings it back.

        Raises Conflict, whose message says in which state the files are.
        """
        with _explain_refusal():
            files = WorkingFiles(self.trees, self.trees.empty)
            files.read(list_names(parts := split_patch(patch)))
            tree = self.trees.unpatch(files.tree, parts)
            withheld = files.list_unwritable(tree)
            tree = files.omit(tree, withheld)
            outcome = ApplyReport(files=self.trees.list_edits(files.tree, tree), filtered=files.list_filtered(tree))
            name = self._read_journal(run_id)[1]
            files.write(tree, self._journal, name, run_id.encode())
        return replace(outcome, withheld=sorted(withheld), copies=f"{self._journal}/{name}/{journal.COPIES}")

    def undo(self, session_id: str | None) -> tuple[str, dict[str, bool]]:
        """Restore the files from before the latest apply, or from before a session's latest one.

        Returns the ID of that session or reverted run, and whether each of the files exists now. Raises NotFound, or
        Conflict if one of them has changed since.
        """
        shell = self.trees.shell
        try:
            name, paths, edited = shell.operate(journal.undo, shell.top, self._journal, session_id)
        except OSError as error:
            recover(self.trees, self._journal, cause=describe_failure(error))
            raise Conflict(describe_failure(error), hint="check the files with `git status`") from error
        if not name:
            message = f"this checkout has no apply{f' of {session_id}' * bool(session_id)} to undo"
            raise NotFound(message, hint=f"only the last {journal.KEPT_COPIES} keep their copies")
        if edited:
            hint = f"copy the files that you need from {self._journal}/{name}/{journal.COPIES}"
            raise Conflict(f"these files have changed since the apply: {', '.join(edited)}", hint=hint)
        return name.partition("-")[2], paths

    def _read_journal(self, session_id: str) -> tuple[list[ApplyRecord], str]:
        notes, name = self.trees.shell.operate(journal.read_notes, self._journal, session_id)
        return list(filter(None, (ApplyRecord.decode(*each) for each in notes.items()))), name


@contextmanager
def _explain_refusal() -> Iterator[None]:
    try:
        yield
    except WriteFailed:
        raise
    except OahError as error:
        raise Conflict(
            f"the change does not apply, and no file was changed: {error.message}", hint=error.hint
        ) from error
    except OSError as error:
        raise Conflict(f"the change does not apply, and no file was changed: {error}") from error


class MergePlan:
    """The merge of one request. Each part is computed when it is first needed.

    Attributes:
        files: The checkout's files.
        kept: The earlier applies in the request's series that count. The merge starts from the last of them.
        dropped: The later ones, of which the checkout has nothing left.
    """

    def __init__(self, trees: Trees, request: ApplyRequest, steps: Sequence[ApplyRecord], blank: ApplyRecord) -> None:
        self._trees = trees
        self._request = request
        self._blank = blank
        self._change = request.changes[request.series]
        self._whole = split_patch(request.changes.get(WHOLE, self._change).patch)
        own = [each for each in steps if request.series in each.changes]
        earlier = [each.changes[request.series] for each in own]
        self._versions = Versions(trees, self._change, earlier, remains.collect_before(own))
        self.files = WorkingFiles(trees, self._versions.base)
        self._read_files(own)
        count = next((count for count in range(len(own)) if not self._has_remains(own, count)), len(own))
        self.kept, self.dropped = own[:count], own[count:]

    @property
    def applied(self) -> SessionPatch | None:
        """The last version that counts as applied."""
        return self.kept[-1].changes[self._request.series] if self.kept else None

    @property
    def base(self) -> str:
        """The tree from which the session's change starts."""
        return self._versions.base

    @property
    def start(self) -> str:
        """The tree of the last version that counts as applied, or else `base`."""
        return self._build(self.kept[-1]).tree if self.kept else self._versions.base

    @cached_property
    def result(self) -> Merged:
        """The files after the merge, without the withheld changes."""
        return Merged(self.files.omit(self._merged.tree, self._unwritten), self._merged.conflicts - self._unwritten)

    def describe(self) -> ApplyReport:
        """Return what the merge does to the files."""
        result, request = self.result, self._request
        changed = self._trees.compare(self.files.tree, result.tree)
        is_repeat = self.applied is not None and self.applied.digest == self._change.digest
        conflicts = self._conflicts
        return ApplyReport(
            files=self._trees.list_edits(self.files.tree, result.tree),
            conflicts=conflicts,
            unmarked=sorted(result.conflicts.difference(self._marked)),
            withheld=sorted({*(os.fsdecode(each.raw_paths[1]) for each in self._forbidden), *self._unwritten}),
            submodules=self._find_submodules(),
            undone=[] if request.from_base else [each for each in self.list_undone() if each not in conflicts],
            restored=[each for each in self.list_dropped() if each in changed],
            is_repeat=is_repeat and not (changed or result.conflicts or self.dropped),
        )

    def record(self) -> ApplyRecord:
        """Return the record that the checkout has after the merge."""
        changed = self._trees.compare(self.files.tree, self.result.tree)
        sides = {path: (self.files.get_entry(path),) * 2 for path in self.result.conflicts} | changed
        skipped = {*list_names(self._forbidden), *self._unwritten}
        changes = {
            series: replace(change, patch=b"".join(_omit(split_patch(change.patch), skipped)))
            for series, change in self._request.changes.items()
        }
        return replace(
            self._blank,
            changes=changes,
            before={path: old for path, (old, _) in sides.items()},
            after={path: new for path, (_, new) in sides.items()},
            conflicts=self._conflicts,
            dropped=[each.name for each in self.dropped],
        )

    def list_lacking(self) -> list[str]:
        """Return the files with work that the checkout lacks: new work, and files whose applied change is all gone."""
        changed = self._trees.compare(self.files.tree, self.result.tree)
        return sorted({*changed, *self.result.conflicts, *self._unwritten, *self._taken_back})

    def list_dropped(self) -> list[str]:
        """Return the files of the applies of which the checkout has nothing left."""
        paths = set(remains.collect_before(self.dropped))
        if self.dropped and not paths:  # Some earlier releases did not record them.
            paths.update(self._trees.compare(self.start, self._build(self.dropped[-1]).tree))
        return sorted(paths)

    def list_undone(self) -> list[str]:
        """Return the files in which the checkout has undone some of the applied work. No merge brings that back."""
        if not self.kept and self._request.series == WHOLE:
            return []
        latest = self._trees.list_edits(self.start, self._versions.build(self._change).tree)
        undone = list_undone(self._whole, latest, self._trees.list_edits(self.start, self.files.tree))
        if self._request.series == WHOLE:
            # After a rebase, the patch also has commits that the checkout got from elsewhere.
            undone = remains.select_written(self.kept, self.files, undone)
        # A file without lines can be taken back too.
        return sorted({*undone, *remains.select_reset(self.kept, self.files, self._taken_back)})

    # The earlier applies

    def _build(self, step: ApplyRecord) -> Version:
        return self._versions.build(step.changes[self._request.series])

    def _read_files(self, steps: Sequence[ApplyRecord]) -> None:
        versions = [self._versions.build(self._change), *map(self._build, steps[-1:])]
        changes = [self._trees.compare(each.base, each.tree) for each in versions]
        self.files.read(
            {*list_names(self._whole), *remains.collect_before(steps), *(path for each in changes for path in each)}
        )
        # The checkout can have renamed the files of the base, and those that an earlier apply has added.
        expected = {path for path, (old, _) in changes[0].items() if old}
        for applied in changes[1:]:
            expected = expected.difference(applied).union(path for path, (_, new) in applied.items() if new)
        if self._request.series != WHOLE:
            expected.update(self._trees.compare(self._versions.base, self.files.tree))
        self.files.follow_renames(expected, [self._versions.base, *(each.tree for each in versions[1:])])

    def _find_name(self, path: str) -> str:
        return remains.find_name(self.files, path)

    def _has_remains(self, steps: Sequence[ApplyRecord], count: int) -> bool:
        """Return whether the checkout has anything left of the steps after the first `count`."""

        def find_traces() -> remains.Traces:
            changes = [each.changes[self._request.series] for each in steps]
            origin = self._versions.find_origin(changes[-1], changes[count - 1] if count else None)
            return self._find_traces(self._build(steps[-1]), origin)

        return remains.has_remains(steps[count:], self.files, find_traces)

    def _find_traces(self, version: Version, older: str) -> remains.Traces:
        """Return what would happen if the checkout went from a version back to an older tree."""
        self.files.read(self._trees.compare(version.tree, older))
        reverted = self._trees.revert(self.files.tree, older, version.tree)
        affected = {*self._trees.compare(self.files.tree, reverted.tree), *reverted.conflicts}
        if not reverted.conflicts:
            return remains.Traces(affected)
        kept = map(self._find_name, self._trees.list_kept(older, version.tree, self.files.tree))
        return remains.Traces(affected, set(reverted.conflicts).difference(kept))

    @cached_property
    def _taken_back(self) -> list[str]:
        """The files that have nothing left of their applied change, while other files have."""
        if not self.kept:
            return []
        version = self._build(self.kept[-1])
        different = self._trees.compare(version.tree, self.files.tree)
        edited = [path for path in self._trees.compare(version.base, version.tree) if path in different]
        return remains.list_taken_back(self.kept, self.files, edited, lambda: self._find_traces(version, version.base))

    # The merge

    @cached_property
    def _forbidden(self) -> list[FilePatch]:
        """The parts of the patch that must be withheld. The merge would follow a file that the checkout has renamed."""
        return [each for each in split_patch(self._change.patch) if self._is_forbidden(each)]

    def _is_forbidden(self, part: FilePatch) -> bool:
        return any(self._request.forbids(name) for path in list_names([part]) for name in {path, self._find_name(path)})

    @cached_property
    def _merged(self) -> Merged:
        skipped = list_names(self._forbidden)

        def keeps(part: FilePatch) -> bool:
            return skipped.isdisjoint(list_names([part])) and not self._is_forbidden(part)

        newest = self._versions.build(self._change, keeps)
        applied = None if self._request.from_base else self.applied
        earlier = None if applied is None else (applied, self._versions.build(applied, keeps))
        bases = self._versions.find_merge_bases(
            newest, earlier, {path for each in self.kept for path in each.conflicts}
        )
        return self.files.merge(bases, newest.tree, self._request.labels)

    @cached_property
    def _unwritten(self) -> frozenset[str]:
        """The paths whose result is withheld after the merge."""
        merged = self._merged
        forbidden = filter(self._request.forbids, self._trees.compare(self.files.tree, merged.tree))
        submodules = (path for path in merged.conflicts if self.files.get_entry(path).startswith(SUBMODULE))
        return frozenset((*self.files.list_unwritable(merged.tree), *forbidden, *submodules))

    def _find_submodules(self) -> dict[str, str]:
        if not self._unwritten:
            return {}
        changes = self._trees.compare(self.files.tree, self._versions.build(self._change).tree)
        sides = {path: changes[path] for path in sorted(self._unwritten) if path in changes}
        return {
            path: new.removeprefix(SUBMODULE) * new.startswith(SUBMODULE)
            for path, (old, new) in sides.items()
            if old.startswith(SUBMODULE) or new.startswith(SUBMODULE)
        }

    @property
    def _conflicts(self) -> list[str]:
        return sorted(self.result.conflicts.union(self._marked))

    @cached_property
    def _marked(self) -> list[str]:
        """The files with markers from this merge, from an earlier apply, or from the session.

        A child has markers if it has not resolved a conflict with its lead's newer files.
        """
        inherited = f"\n+{name_marker(LEAD)}".encode()
        suspects = list_names(each for each in split_patch(self._change.patch) if inherited in each.text)
        suspects.difference_update(list_names(self._forbidden))
        suspects.update(self.result.conflicts, *(step.conflicts for step in self.kept))
        markers = [name_marker(side) for side in (self._request.labels[1], LEAD)]
        return self._trees.list_marked(self.result.tree, suspects, markers)


def _omit(parts: Sequence[FilePatch], paths: set[str]) -> Iterator[bytes]:
    return (each.text for each in parts if paths.isdisjoint(list_names([each])))
