"""Decide where each finding of a review appears: on its lines of the diff, or in the review's summary.

A forge may accept a place that is not in the diff and then hide the comment, or refuse the whole review for it. Every
place is therefore checked against the diff of the reviewed commit.
"""

import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from oah.core.model.forges.forge import Comment, Item
from oah.core.model.forges.review import DiffLine, FileDiff, Finding, LineComment, ReviewDraft
from oah.core.parsing.forge_text import defuse, fence, span
from oah.features.watches.rules import requests
from oah.features.watches.rules.view import digest

_MAX_LINE_COMMENTS = 50
_MAX_FINDING_CHARACTERS = 10_000
_MAX_SUMMARY_CHARACTERS = 60_000
"""The maximum length of a review's summary. GitHub's limit for a comment is 65,536."""
_NOTICE_CHARACTERS = 100
_DISTINCTIVE_CHARACTERS = 12
"""A shorter line, such as a closing brace, is recognized together with the line above it."""
_HUNK_HEADER = re.compile(r"@@ -(\d{1,9})(?:,\d+)? \+(\d{1,9})(?:,\d+)? @@")
_LISTED_FINDING = re.compile(r"^(?:\*\*\w+\*\* )?`[^`\n]+`(?: before the change)?\n\n.*", re.MULTILINE)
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
    """Divide a review's findings between comments on lines of the diff and the summary.

    A finding that the forge already shows is only counted.
    """
    comments: list[LineComment] = []
    others: list[Finding] = []
    repeated = 0
    for finding, found, is_repeated in _classify(draft, item, diffs):
        if is_repeated:
            repeated += 1
        elif found is None or len(comments) == _MAX_LINE_COMMENTS:
            others.append(finding)
        else:
            comments.append(_build_comment(finding, found, f"{key}-{len(comments)}"))
    return PlacedReview(_write_summary(draft, len(comments), others, repeated), tuple(comments))


def write_whole(draft: ReviewDraft, *, is_outdated: bool = False) -> str:
    """Write a review as one comment. It is outdated if the pull request has another latest commit."""
    return _write_summary(draft, 0, _sort(draft.findings), 0, is_outdated=is_outdated)


def write_plainly(findings: Sequence[Finding]) -> list[str]:
    """Write each finding as Markdown, the most severe first."""
    return [_write_finding(each) for each in _sort(findings)]


def count_new(draft: ReviewDraft, item: Item, diffs: Sequence[FileDiff]) -> int:
    """Return the number of findings that repeat none of an earlier review."""
    return sum(not is_repeated for _, _, is_repeated in _classify(draft, item, diffs))


def divide(draft: ReviewDraft) -> tuple[ReviewDraft, list[str]]:
    """Return the part of a review that fits one comment, and further comments with its other findings."""
    left = _sort(draft.findings)
    count = len(_fit(left, _MAX_SUMMARY_CHARACTERS - len(draft.summary) - len(draft.footer)))
    if count == len(left):
        return draft, []
    notice = f"The next comments have {len(left) - count} more findings."
    first = replace(draft, findings=tuple(left[:count]), footer=f"{notice}\n\n{draft.footer}")
    texts = []
    while left := left[count:]:
        count = max(len(_fit(left, _MAX_SUMMARY_CHARACTERS)), 1)
        texts.append(write_whole(ReviewDraft(draft.commit, "This continues the review.", "", tuple(left[:count]))))
    return first, texts


def count_unfixed(item: Item, fixed: Collection[int]) -> int:
    """Count the posted findings that nobody has answered, resolved or found to be fixed."""
    answered = {each.discussion for each in item.comments if each.discussion and not requests.read_own_key(each)}
    on_lines = sum(not (each.is_resolved or each.discussion in answered) for each in list_open(item, fixed))
    listings = (each.partition("indings:\n\n")[2] for each in _list_summaries(item))
    return on_lines + len({*_LISTED_FINDING.findall(listing) for listing in listings})


def has_review(item: Item) -> bool:
    """Return whether OAH has posted a review on a pull request."""
    return any(map(_is_of_review, item.comments))


def list_open(item: Item, fixed: Collection[int]) -> list[Comment]:
    """Return OAH's comments on lines that have a finding, apart from the `fixed` ones."""
    return [each for each in item.comments if each.kind == "line" and _is_of_review(each) and each.id not in fixed]


def mark_as_fixed(text: str, commit: str | None) -> str:
    """Return the text of a finding's comment for a forge that cannot resolve its thread."""
    marker, _, rest = text.partition("\n")
    version = commit[:12] if commit else "a later review"
    return text if rest.startswith(_FIXED) else f"{marker}\n{_FIXED} {version}.\n\n{rest}"


def digest_changes(diffs: Sequence[FileDiff] | None) -> str | None:
    """Return a digest of a pull request's diff that ignores line numbers.

    The digest therefore survives a rebase or a merge of the base branch. Returns None if the forge does not show all
    changes.
    """
    parts: list[object] = []
    for file in sorted(diffs or (), key=lambda each: each.path):
        lines = [*hunk for hunk in _read_hunks(file.hunks)]
        if not lines:
            return None
        # The unchanged lines are included, because the same line can be wrong in another place.
        parts += (file.old_path, file.path, [(line.old is None, line.new is None, line.text) for line in lines])
    return digest(*parts) if parts else None


def _classify(
    draft: ReviewDraft, item: Item, diffs: Sequence[FileDiff]
) -> Iterator[tuple[Finding, _Place | None, bool]]:
    """Yield each finding with its place, and whether an earlier review has the same text about the same code."""
    files = {each.old_path: each for each in diffs} | {each.path: each for each in diffs}
    threads = list_open(item, draft.fixed)
    summaries = _list_summaries(item)
    for finding in _sort(draft.findings):
        if (found := _find_place(finding, files)) is not None:
            on_same_code = (each for each in threads if requests.read_digest(each) == found.fingerprint)
            yield finding, found, any(_shows(each.text, finding) for each in on_same_code)
        else:
            text = _write_finding(finding, shows_suggestion=False)
            yield finding, None, any(f"{text}\n\n" in f"{each}\n\n" for each in summaries)


def _shows(comment: str, finding: Finding) -> bool:
    """Return whether a line comment has a finding's severity and text. Its line numbers may differ."""
    heading, _, rest = comment.partition("\n\n")
    has_severity = finding.severity is None or f"**{finding.severity.capitalize()}**" in heading
    return has_severity and f"{rest}\n\n".startswith(f"{defuse(finding.text, _MAX_FINDING_CHARACTERS)}\n\n")


def _list_summaries(item: Item) -> list[str]:
    return [each.text for each in item.comments if each.kind != "line" and _is_of_review(each)]


def _is_of_review(comment: Comment) -> bool:
    return (requests.read_own_key(comment) or "").startswith("review-")


def _sort(findings: Sequence[Finding]) -> list[Finding]:
    return sorted(findings, key=lambda each: _RANKS[each.severity])


def _find_place(finding: Finding, files: Mapping[str, FileDiff]) -> _Place | None:
    """Return the place in the diff for a finding's comment, or None if the diff shows none of its lines.

    If the lines span several hunks, only those in the last hunk are used.
    """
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
    repeated: int,
    *,
    is_outdated: bool = False,
) -> str:
    heading = f"**Review of {draft.commit[:12]}**"
    if is_outdated:
        heading += " (The pull request has changed since. The line numbers are those of that commit.)"
    parts = [heading, draft.summary, f"Findings on lines of the diff: {placed}." if placed else ""]
    shown = _fit(others, _MAX_SUMMARY_CHARACTERS + _NOTICE_CHARACTERS - len(draft.summary) - len(draft.footer))
    if shown:
        parts += ["Other findings:" if placed else "Findings:", *shown]
    if left_out := len(others) - len(shown):  # Release 0.7.0 stored its drafts without dividing them.
        parts.append(f"Findings that did not fit here, and are only in the session: {left_out}.")
    if repeated:
        parts.append(f"Findings that an earlier review already has: {repeated}.")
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
