"""Find the part of a published change that a session's previous diff did not show."""

from __future__ import annotations

from oah.core.parsing.patch import FilePatch, split_patch
from oah.core.policy.repositories.publishing import name_files


def describe_unreviewed(reviewed: bytes | None, published: bytes | None) -> str | None:
    """Return a warning about the files whose change differs between two of a session's diffs, if any.

    An upload, an edit in a terminal, the check or a person's commit can change files after the last run. Only the
    changed lines are compared, because a newer base gives the same change another context. None stands for a
    diff that could not be captured or read.
    """
    if reviewed is None or published is None:
        return "the publication could not be compared with the session's previous diff, and may have further changes"
    known = {each.path: _describe_edit(each) for each in split_patch(reviewed)}
    paths = [each.path for each in split_patch(published) if known.get(each.path) != _describe_edit(each)]
    return (
        f"the publication has changes that the session's diff did not show yet: {name_files(paths)}" if paths else None
    )


def _describe_edit(file: FilePatch) -> tuple[object, ...]:
    lines = [line for line in file.text.partition(b"\n@@ ")[2].split(b"\n") if line.startswith((b"+", b"-"))]
    return file.change, file.old_path, file.modes[1], file.result_id if file.binary else lines
