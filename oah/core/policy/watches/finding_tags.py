"""Read the `<line-comment>` tags in a reviewing agent's reply. Models vary the format, so it is read leniently."""

from __future__ import annotations

import re
from collections.abc import Mapping

from oah.core.model.review import Finding, Severity
from oah.core.parsing.forge_text import one_line

_TAG = re.compile(
    r"(?:^(?P<indent>[ \t]{0,40})(?:(?:[-*+]|\d{1,3}[.)])[ \t]{1,4})?)?(?<!`)"
    r"<line-comment\s(?P<attributes>[^<>]{1,1000})>(?P<body>(?:(?!(?<!`)<line-comment\s).)*?)</line-comment>",
    re.DOTALL | re.MULTILINE,
)
_ATTRIBUTE = re.compile(r"""([\w-]+)\s*=\s*(?:"([^"]*)"|'([^']*)'|(\S+))""")
_SUGGESTION = re.compile(r"(?:^(?P<indent>[ \t]{0,40}))?(?<!`)<suggestion>(?P<code>.*)", re.DOTALL | re.MULTILINE)
_LINES = re.compile(r"L?([1-9][0-9]{0,8})(?:\s*(?:-|\u2013|\.\.)\s*L?([1-9][0-9]{0,8}))?")
_SEVERITIES: Mapping[str, Severity] = {
    **dict.fromkeys(("high", "critical", "blocker", "major"), "high"),
    **dict.fromkeys(("medium", "moderate"), "medium"),
    **dict.fromkeys(("low", "minor", "nit"), "low"),
}


def split_findings(reply: str) -> tuple[str, list[Finding]]:
    """Return a reply without its findings, and those findings in their order."""
    return _TAG.sub("", reply).strip(), [_read_finding(each) for each in _TAG.finditer(reply)]


def _read_finding(tag: re.Match[str]) -> Finding:
    attributes = {name.lower(): "".join(values).strip() for name, *values in _ATTRIBUTE.findall(tag["attributes"])}
    lines = _LINES.match(attributes.get("line") or attributes.get("lines", ""))
    first, last = sorted((int(lines[1]), int(lines[2] or lines[1]))) if lines else (0, 0)
    text, suggestion = _split_suggestion(tag["body"])
    return Finding(
        path=one_line(attributes.get("path") or attributes.get("file", ""), 500),
        first=first,
        last=last,
        is_old=attributes.get("side", "").lower() in ("old", "left"),
        severity=_SEVERITIES.get(attributes.get("severity", "").lower()),
        text=_unindent(text, tag["indent"]).strip(),
        suggestion=suggestion,
    )


def _split_suggestion(body: str) -> tuple[str, str | None]:
    """Return the text and the suggested code. A line break next to a tag is not part of the code."""
    found = _SUGGESTION.search(body)
    if found is None or "</suggestion>" not in found["code"]:
        return body, None
    code, _, rest = found["code"].partition("</suggestion>")
    lines = _unindent(code, found["indent"]).split("\n")
    if not lines[0].strip():
        del lines[0]
    if lines and not lines[-1].strip():
        del lines[-1]
    return body[: found.start()] + rest, "\n".join(lines)


def _unindent(text: str, indent: str | None) -> str:
    return text.replace("\r\n", "\n").replace(f"\n{indent or ''}", "\n")
