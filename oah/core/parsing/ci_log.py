"""Find the failure in the log of a CI job. The end of a log is often clean-up or a report."""

from __future__ import annotations

import re

from oah.core.parsing.forge_text import printable

MAX_EXCERPT_CHARACTERS = 8_000
_MAX_STEPS = 3
_TIMESTAMP = re.compile(r"^\ufeff?\d{4}-\d\d-\d\dT[\d:.]+Z ", re.MULTILINE)
_STEP = re.compile(r"^(?=##\[group\]Run |Post job cleanup\.|⭐ Run )", re.MULTILINE)
_ERROR = re.compile(r"^(?:##\[error\]| *❌ +Failure - ).*", re.MULTILINE)
_GITLAB_SCRIPT = re.compile(r"section_(?:start|end):\d+:step_script")


def excerpt_failure(log: str) -> str:
    """Return the failed steps of a GitHub or Gitea job, the script of a GitLab job, or else the log, shortened."""
    log = _TIMESTAMP.sub("", log)
    steps = _list_failed_steps(log)[:_MAX_STEPS] or _GITLAB_SCRIPT.split(log)[1:2] or [log]
    return "\n\n".join(printable(_shorten(each, MAX_EXCERPT_CHARACTERS // len(steps))).strip() for each in steps)


def _list_failed_steps(log: str) -> list[str]:
    """Return each step that reports an error, up to its last error."""
    ends = ((step, [each.end() for each in _ERROR.finditer(step)]) for step in _STEP.split(log))
    return [step[: found[-1]] for step, found in ends if found]


def _shorten(text: str, limit: int) -> str:
    """Keep the start, which has the command and often the first error, and the end."""
    if len(text) <= limit:
        return text
    start = limit // 4
    return f"{text[:start]}\n[{len(text) - limit} characters are left out]\n{text[start - limit :]}"
