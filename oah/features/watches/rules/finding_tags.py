"""Read the tags in a reviewing agent's reply. Models vary the format, so it is read leniently."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from oah.core.model.forges.review import Finding, Severity
from oah.core.parsing.forge_text import one_line

_TAG = re.compile(
    r"(?:^(?P<indent>[ \t]{0,40})(?:(?:[-*+]|\d{1,3}[.)])[ \t]{1,4})?)?(?<!`)"
    r"<line-comment\s(?P<attributes>[^<>]{1,1000})>(?P<body>(?:(?!(?<!`)<line-comment\s).)*?)</line-comment>",
    re.DOTALL | re.MULTILINE,
)
_FIXED = re.compile(r"(?<!`)<fixed\s[^<>0-9]{0,40}([0-9]{1,20})[^<>]{0,200}>(?:\s{0,10}</fixed>)?")
_CLEAN = re.compile(r"(?<!`)<no-findings\s?/?>(?:</no-findings>)?")
_UNREAD = re.compile(r"(?<!`)</?line-comment")
_ATTRIBUTE = re.compile(r"""(?<![\w-])([\w-]+)\s*=\s*(?:"([^"]*)"|'([^']*)'|(\S+))""")
_SUGGESTION = re.compile(r"(?:^(?P<indent>[ \t]{0,40}))?(?<!`)<suggestion>(?P<code>.*)", re.DOTALL | re.MULTILINE)
_LINES = re.compile(r"L?([1-9][0-9]{0,8})(?:\s*(?:-|\u2013|\.\.)\s*L?([1-9][0-9]{0,8}))?")
_SEVERITIES: Mapping[str, Severity] = {
    **dict.fromkeys(("high", "critical", "blocker", "major"), "high"),
    **dict.fromkeys(("medium", "moderate"), "medium"),
    **dict.fromkeys(("low", "minor", "nit"), "low"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ReviewReply:
    """A review's messages without their tags.

    Attributes:
        earlier: The messages before the `summary`.
        fixed: The IDs of the comments that the agent calls fixed.
        is_clean: Whether the agent says that it has no finding, and has left no broken tag of one.
        has_broken_tag: Whether the text has a finding that could not be read.
    """

    summary: str
    earlier: tuple[str, ...]
    findings: tuple[Finding, ...]
    fixed: frozenset[int]
    is_clean: bool
    has_broken_tag: bool = False


def read_review(reply: str, earlier: Sequence[str] = ()) -> ReviewReply:
    """Read a run's messages. A finding in the reply replaces an earlier one about its lines."""
    messages = [split_findings(each) for each in (*earlier, reply)]
    final = messages[-1][1]
    places = set(map(_locate, final))
    others = [each for _, found in messages[:-1] for each in found if _locate(each) not in places]
    rest = "\n".join(text for text, _ in messages)
    *before, summary = (_CLEAN.sub("", _FIXED.sub("", text)).strip() for text, _ in messages)
    return ReviewReply(
        summary=summary,
        earlier=tuple(filter(None, before)),
        findings=tuple(dict.fromkeys((*final, *others))),
        fixed=frozenset(map(int, _FIXED.findall(rest))),
        is_clean=bool(_CLEAN.search(rest)) and not (final or others or _UNREAD.search(rest)),
        has_broken_tag=bool(_UNREAD.search(rest)),
    )


def split_findings(reply: str) -> tuple[str, list[Finding]]:
    """Return a reply without its findings, and those findings in their order."""
    return _TAG.sub("", reply).strip(), [_read_finding(each) for each in _TAG.finditer(reply)]


def _locate(finding: Finding) -> tuple[object, ...]:
    return finding.path, finding.first, finding.last, finding.is_old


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
