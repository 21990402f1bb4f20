"""Rules for resuming an agent's conversation, and for finding its ID."""

import re
from dataclasses import dataclass, field

from oah.core.dialogue.screens.classify import Pattern
from oah.core.dialogue.transcripts.validation import TranscriptRules

REF_PLACEHOLDER = "{ref}"
_UUID = "[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{12}"
_SAFE = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@-]{0,199}\Z")


@dataclass(frozen=True, slots=True, kw_only=True)
class ResumeRules:
    """The parsed `[resume]` table of a profile."""

    argv: tuple[str, ...]
    new: tuple[str, ...] = ()
    capture: Pattern | None = None
    record: str = ""
    records: TranscriptRules = field(default_factory=TranscriptRules)
    refused: tuple[Pattern, ...] = ()
    any_cwd: bool = False
    root: tuple[str, str] = ("", "")

    def build_arguments(self, ref: str, *, new: bool) -> tuple[str, ...]:
        """Return the extra command-line arguments that start or resume conversation `ref`."""
        return tuple(part.replace(REF_PLACEHOLDER, ref) for part in (self.new if new else self.argv))

    def is_refusal(self, text: str) -> bool:
        """Return whether the screen text reports a failure to resume."""
        lines = text.splitlines()
        return any(pattern.search(line) for pattern in self.refused for line in lines)

    def capture_ref(self, text: str) -> str | None:
        """Return the last valid conversation ID in the screen text, or None."""
        if self.capture is None:
            return None
        found = [match.group(1) for line in text.splitlines() if (match := self.capture.search(line)) is not None]
        return next((name for name in reversed(found) if name and is_valid_session_ref(name)), None)


def is_valid_session_ref(text: str) -> bool:
    """Return whether an untrusted conversation ID from the agent is safe to use as an argument."""
    return _SAFE.match(text) is not None


def extract_ref_from_path(record: str, path: str) -> str | None:
    """Extract the conversation ID from a POSIX path relative to HOME, or return None if it does not match `record`."""
    pieces = []
    for part in re.split(r"(\*\*/|\*|\{ref\})", record):
        match part:
            case "**/":
                pieces.append("(?:[^/]+/)*")
            case "*":
                pieces.append("[^/]*")
            case "{ref}":
                pieces.append(f"({_UUID})")
            case _:
                pieces.append(re.escape(part))
    found = re.match("".join(pieces) + r"\Z", path)
    return None if found is None or not found.groups() else str(found[1])
