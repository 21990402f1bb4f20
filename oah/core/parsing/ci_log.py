"""Find the failure in the log of a CI job. The end of a log is often clean-up or a report."""

import re

from oah.core.parsing.markdown.characters import printable, split_plain_lines

MAX_EXCERPT_CHARACTERS = 8_000
_MAX_STEPS = 3
_TIME = r"\d{4}-\d\d-\d\dT[\d:.]+Z "
_STREAM = "[0-9a-f]{2}[OE]"
"""Matches the stream code that GitLab puts after a log line's time.

A space follows it, or a plus sign if the line continues the previous one.
"""
_CONTINUATION = re.compile(rf"\n{_TIME}{_STREAM}\+")
_TIMESTAMP = re.compile(rf"^\ufeff?{_TIME}(?:{_STREAM}(?:[ +]|$))?", re.MULTILINE)
_STEP = re.compile(r"^(?=##\[group\]Run |Post job cleanup\.|⭐ Run )", re.MULTILINE)
_ERROR = re.compile(r"^(?:##\[error\]| *❌ +Failure - ).*", re.MULTILINE)
_GITLAB_SCRIPT = re.compile(r"section_(?:start|end):\d+:step_script")
_TEST_REPORTS = (
    r"=+ (?:FAILURES|ERRORS) =+$",  # pytest
    r"(?:FAIL|ERROR): \w+ \([\w.]+\)",  # unittest
    r" *--- FAIL: ",  # Go
    r" *● (?!Console$)| FAIL  ",  # Jest and Vitest
    r" *\d+ failing$",  # Mocha
    r"---- \S+ stdout ----$",  # Cargo
    r"Failures:$|There (?:was|were) \d+ (?:failure|error)",  # RSpec and PHPUnit
    r" *not ok \d",  # TAP
    r"\S+ > .* FAILED$|\[ERROR\] Tests run: ",  # Gradle and Maven
    r" +Failed \S+ \[",  # .NET
)
_TOOL_ERRORS = (
    r"(?:\S+ (?:- )?)?(?:fatal )?error(?:\[\w+\]| [A-Z]+\d+)?: ",  # Compilers and type checkers
    r"\S+\.go:\d+:\d+: ",
    r" +\d+:\d+ +error ",  # ESLint
    r"\[ERROR\] |ERROR: |npm (?:error|ERR!) |fatal: |panic: ",
    r"Traceback \(most recent call last\)|[\w.]*(?:Error|Exception): ",
    r"##\[error\](?!Process completed)",
)
_FIRST_ERROR = tuple(
    re.compile(f"^(?:{'|'.join(each)})", re.MULTILINE) for each in ((r"E {3}",), _TEST_REPORTS, _TOOL_ERRORS)
)
"""The patterns that find the first error in a CI log, in order of preference.

The order matters because tests that pass also log errors, and pytest's `E` can follow a long listing.
"""


def excerpt_failure(log: str) -> str:
    """Return the failed steps of a GitHub or Gitea job, the script of a GitLab job, or else the log, shortened."""
    log = _TIMESTAMP.sub("", _CONTINUATION.sub("", log))
    steps = _list_failed_steps(log)[:_MAX_STEPS] or _GITLAB_SCRIPT.split(log)[1:2] or [log]
    texts = ("\n".join(split_plain_lines(each)).strip() for each in steps)
    return "\n\n".join(printable(_shorten(each, MAX_EXCERPT_CHARACTERS // len(steps))) for each in texts)


def _list_failed_steps(log: str) -> list[str]:
    """Return each step that reports an error, up to its last error."""
    ends = ((step, [each.end() for each in _ERROR.finditer(step)]) for step in _STEP.split(log))
    return [step[: found[-1]] for step, found in ends if found]


def _shorten(text: str, limit: int) -> str:
    """Keep the start with the command, the text around the first error, and the end with the summary."""
    if len(text) <= limit:
        return text
    head = limit // 8
    middle = limit * 5 // 8
    end = len(text) - (limit - head - middle)
    error = next((found.start() for each in _FIRST_ERROR if (found := each.search(text))), len(text))
    start = max(head, min(error - middle // 4, end - middle))
    parts = (text[:head], _mark_gap(start - head), text[start : start + middle], _mark_gap(end - start - middle))
    return "".join((*parts, text[end:]))


def _mark_gap(length: int) -> str:
    return f"\n[{length} characters are left out]\n" if length else ""
