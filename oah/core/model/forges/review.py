"""An agent's review of a pull request, and its place in the pull request's diff."""

from dataclasses import dataclass
from typing import Literal

Severity = Literal["high", "medium", "low"]
type ReviewOutcome = Literal["completed", "failed", "cancelled"]
RULES_FILE = "REVIEW.md"
MAX_RULES_CHARACTERS = 50_000
REVIEWED_REF = "refs/oah/reviewed"
"""In a review's clone, the last reviewed commit, merged with the part of the base that the pull request has now."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One remark about a file. Its place is the agent's claim, which may be wrong.

    Attributes:
        first: The number of the first line, or 0 if the remark names none. `last` is that of the last line.
        is_old: Whether the lines are counted in the file before the change.
        text: Markdown as the agent wrote it.
        suggestion: The code that should replace the lines. An empty text deletes them.
    """

    path: str
    first: int = 0
    last: int = 0
    is_old: bool = False
    severity: Severity | None = None
    text: str
    suggestion: str | None = None


@dataclass(frozen=True, slots=True)
class ReviewDraft:
    """A review that is not yet posted. `summary` and `footer` are Markdown that is safe to post.

    `fixed` has the IDs of the earlier comments whose lines may get a new finding.
    """

    commit: str
    summary: str
    footer: str
    findings: tuple[Finding, ...]
    fixed: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class ReviewTally:
    """The end of a review: who is charged for it, its new findings, and the earlier ones that it has found fixed."""

    outcome: ReviewOutcome
    actor: str | None = None
    findings: int = 0
    fixed: int = 0


@dataclass(frozen=True, slots=True)
class FileDiff:
    """One file of a pull request. `hunks` is a unified diff, which is empty if the forge shows none."""

    path: str
    old_path: str
    hunks: str


@dataclass(frozen=True, slots=True)
class DiffLine:
    """A line of a diff, with its number before and after the change. One is None for an added or a removed line."""

    old: int | None
    new: int | None
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LineComment:
    """A comment on consecutive `lines` of a diff, which all exist on the same side.

    Attributes:
        text: Markdown that is safe to post.
        suggestion: The code that replaces exactly these lines. It is set only on the new side, and has no code fence.
    """

    path: str
    old_path: str
    lines: tuple[DiffLine, ...]
    is_old: bool
    text: str
    suggestion: str | None = None

    @property
    def numbers(self) -> list[int]:
        """The numbers of the lines on their side."""
        return [(each.old if self.is_old else each.new) or 0 for each in self.lines]

    def write(self, language: str) -> str:
        """Return the text with the suggestion, in a code block of the language that the forge can apply."""
        if self.suggestion is None:
            return self.text
        code = f"{self.suggestion}\n" if self.suggestion else ""
        return f"{self.text}\n\n```{language}\n{code}```"
