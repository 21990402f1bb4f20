"""Decide where each finding of a review appears: on its lines of the diff, or in the review's summary.

A forge may accept a place that is not in the diff and then hide the comment, or refuse the whole review for it. Every
place is therefore checked against the diff of the reviewed commit.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from oah.core.model.watches.forge import Comment, Item
from oah.core.model.watches.review import DiffLine, FileDiff, Finding, LineComment, ReviewDraft
from oah.core.parsing.forge_text import defuse, fence, span
from oah.core.policy.watches import requests
from oah.core.policy.watches.view import digest

_MAX_LINE_COMMENTS = 50
_MAX_FINDING_CHARACTERS = 10_000
_MAX_SUMMARY_CHARACTERS = 60_000
"""GitHub's limit for a comment is 65,536."""
_DISTINCTIVE_CHARACTERS = 12
"""A shorter line, such as a closing brace, is recognized together with the line above it."""
_HUNK_HEADER = re.compile(r"@@ -(\d{1,9})(?:,\d+)? \+(\d{1,9})(?:,\d+)? @@")
_FIXED = "**Fixed** as of"
_RANKS = {"high": 0, "medium": 1, None: 2, "low": 3}


@dataclass(frozen=True, slots=True)
class PlacedReview:
    """A review as it is posted. Each comment has its marker, and the summary has none yet."""

    summary: str
    comments: tuple[LineComment, ...]


@dataclass(frozen=True, slots=True)
class _Place:
    file: FileDiff
    lines: tuple[DiffLine, ...]
    fingerprint: str
    """Identifies the code, wherever later commits move it."""


def place(draft: ReviewDraft, key: str, item: Item, diffs: Sequence[FileDiff]) -> PlacedReview:
    """Divide a review between the diff and the summary. A line that has an earlier review's thread gets no second."""
    comments: list[LineComment] = []
    others: list[Finding] = []
    repeated: list[Finding] = []
    for finding, found, is_repeated in _classify(draft, item, diffs):
        if is_repeated:
            repeated.append(finding)
        elif found is None or len(comments) == _MAX_LINE_COMMENTS:
            others.append(finding)
        else:
            comments.append(_build_comment(finding, found, f"{key}-{len(comments)}"))
    return PlacedReview(_write_summary(draft, len(comments), others, repeated), tuple(comments))


def write_whole(draft: ReviewDraft, *, is_outdated: bool = False) -> str:
    """Write a review as one comment. It is outdated if the pull request has another latest commit."""
    return _write_summary(draft, 0, _sort(draft.findings), (), is_outdated=is_outdated)


def write_plainly(findings: Sequence[Finding]) -> list[str]:
    """Write each finding as Markdown, the most severe first."""
    return [_write_finding(each) for each in _sort(findings)]


def count_new(draft: ReviewDraft, item: Item, diffs: Sequence[FileDiff]) -> int:
    """Return the number of findings that repeat none of an earlier review."""
    return sum(not is_repeated for _, _, is_repeated in _classify(draft, item, diffs))


def has_review(item: Item) -> bool:
    """Return whether OAH has posted a review on a pull request."""
    return any(map(_is_of_review, item.comments))


def list_open(item: Item, fixed: Collection[int]) -> list[Comment]:
    """Return OAH's comments on lines that have a finding, apart from the `fixed` ones."""
    return [each for each in item.comments if each.kind == "line" and _is_of_review(each) and each.id not in fixed]


def mark_as_fixed(text: str, commit: str) -> str:
    """Return the text of a finding's comment for a forge that cannot resolve its thread."""
    marker, _, rest = text.partition("\n")
    return text if rest.startswith(_FIXED) else f"{marker}\n{_FIXED} {commit[:12]}.\n\n{rest}"


def digest_changes(diffs: Sequence[FileDiff] | None) -> str | None:
    """Return a value that a rebase or a merge of the base keeps, or None if the forge does not show all changes."""
    parts: list[object] = []
    for file in sorted(diffs or (), key=lambda each: each.path):
        lines = [line for hunk in _read_hunks(file.hunks) for line in hunk]
        if not lines:
            return None
        # The unchanged lines are included, because the same line can be wrong in another place.
        parts += (file.old_path, file.path, [(line.old is None, line.new is None, line.text) for line in lines])
    return digest(*parts) if parts else None


def _classify(
    draft: ReviewDraft, item: Item, diffs: Sequence[FileDiff]
) -> Iterator[tuple[Finding, _Place | None, bool]]:
    """Yield each finding with its place, and whether its line has a thread or an earlier summary has its text."""
    files = {each.old_path: each for each in diffs} | {each.path: each for each in diffs}
    known = set(map(requests.read_digest, list_open(item, draft.fixed)))
    summaries = [each.text for each in item.comments if each.kind != "line" and _is_of_review(each)]
    for finding in _sort(draft.findings):
        if (found := _find_place(finding, files)) is not None:
            yield finding, found, found.fingerprint in known
        else:
            text = _write_finding(finding, shows_suggestion=False)
            yield finding, None, any(f"{text}\n\n" in each for each in summaries)


def _is_of_review(comment: Comment) -> bool:
    return (requests.read_own_key(comment) or "").startswith("review-")


def _sort(findings: Sequence[Finding]) -> list[Finding]:
    return sorted(findings, key=lambda each: _RANKS[each.severity])


def _find_place(finding: Finding, files: Mapping[str, FileDiff]) -> _Place | None:
    """Return those of a finding's lines that the last hunk with any of them shows."""
    path = posixpath.normpath(finding.path).lstrip("/")
    file = files.get(path) or (files.get(path[2:]) if path.startswith(("a/", "b/")) else None)
    if file is None or not finding.last:
        return None
    hunks = list(_read_hunks(file.hunks))
    is_old = finding.is_old or all(line.new is None for hunk in hunks for line in hunk)  # The file may be deleted.
    for hunk in reversed(hunks):
        side = [(number, line) for line in hunk if (number := line.old if is_old else line.new)]
        if inside := [at for at, (number, _) in enumerate(side) if finding.first <= number <= finding.last]:
            end = inside[-1]
            is_distinctive = len(side[end][1].text.strip()) >= _DISTINCTIVE_CHARACTERS
            code = [line.text.strip() for _, line in side[end if is_distinctive else max(end - 1, 0) : end + 1]]
            return _Place(file, tuple(side[at][1] for at in inside), digest(file.path, is_old, *code))
    return None


def _read_hunks(text: str) -> Iterator[list[DiffLine]]:
    for hunk in re.split(r"^(?=@@ )", text, flags=re.MULTILINE):
        if (header := _HUNK_HEADER.match(hunk)) is None:
            continue
        old, new = int(header[1]), int(header[2])
        lines = []
        for line in hunk.split("\n")[1:]:
            was_there, is_there = line.startswith((" ", "-")), line.startswith((" ", "+"))
            if was_there or is_there:
                lines.append(DiffLine(old if was_there else None, new if is_there else None, line[1:]))
            old += was_there
            new += is_there
        yield lines


def _build_comment(finding: Finding, found: _Place, key: str) -> LineComment:
    """Build a comment. Its suggestion can be applied only if it replaces exactly the lines that the agent named."""
    is_old = finding.is_old or found.lines[-1].new is None
    code = finding.suggestion
    is_whole = len(found.lines) == finding.last - finding.first + 1
    can_apply = code is not None and is_whole and not is_old and _is_safe_as_written(code)
    text = _write_finding(finding, shows_suggestion=not can_apply)
    return LineComment(
        path=found.file.path,
        old_path=found.file.old_path,
        lines=found.lines,
        is_old=is_old,
        text=requests.mark(key, text, found.fingerprint),
        suggestion=code if can_apply else None,
    )


def _is_safe_as_written(code: str) -> bool:
    """Return whether code fits a plain code block. A line that looks like a quick action must be indented."""
    return not code or defuse(fence(code), _MAX_FINDING_CHARACTERS) == f"```\n{code}\n```"


def _write_finding(finding: Finding, *, shows_suggestion: bool = True) -> str:
    lines = f"{finding.first}-{finding.last}" if finding.first != finding.last else finding.last
    where = span(f"{finding.path}:{lines}" if finding.last else finding.path or "?")
    severity = f"**{finding.severity.capitalize()}** " if finding.severity else ""
    side = " before the change" if finding.is_old else ""
    parts = [f"{severity}{where}{side}", defuse(finding.text, _MAX_FINDING_CHARACTERS)]
    if shows_suggestion and finding.suggestion:
        parts += ["Suggested code:", defuse(fence(finding.suggestion), _MAX_FINDING_CHARACTERS)]
    elif shows_suggestion and finding.suggestion is not None:
        parts.append("Suggestion: delete these lines.")
    return "\n\n".join(filter(None, parts))


def _write_summary(
    draft: ReviewDraft,
    placed: int,
    others: Sequence[Finding],
    repeated: Sequence[Finding],
    *,
    is_outdated: bool = False,
) -> str:
    heading = f"**Review of {draft.commit[:12]}**"
    if is_outdated:
        heading += " (The pull request has changed since. The line numbers are those of that commit.)"
    parts = [heading, draft.summary, f"Findings on lines of the diff: {placed}." if placed else ""]
    room = _MAX_SUMMARY_CHARACTERS - len(draft.summary) - len(draft.footer)
    shown_others = _fit(others, room)
    shown_repeated = _fit(repeated, room - sum(map(len, shown_others)))
    if shown_others:
        parts += ["Other findings:" if placed else "Findings:", *shown_others]
    if shown_repeated:
        title = f"Findings on code that an earlier review commented on: {len(shown_repeated)}"
        parts += [f"<details><summary>{title}</summary>", *shown_repeated, "</details>"]
    if left_out := len(others) + len(repeated) - len(shown_others) - len(shown_repeated):
        parts.append(f"Findings that did not fit here, and are only in the session: {left_out}.")
    return "\n\n".join(filter(None, (*parts, draft.footer)))


def _fit(findings: Sequence[Finding], room: int) -> list[str]:
    shown = []
    for finding in findings:
        text = _write_finding(finding)
        room -= len(text) + 2
        if room < 0:
            break
        shown.append(text)
    return shown
