"""Decide on `/oah review`.

A review runs in a session of its own, which starts from the pull request's branch but does not continue it. Its one run
does not publish, and the session is then closed. No later request can therefore push the files that it leaves.
"""

from __future__ import annotations

import re
from dataclasses import replace

from oah.core.model.forge import Line
from oah.core.model.watch import Note, RunResult, Thread, Unfinished
from oah.core.parsing.forge_text import defuse, one_line, span
from oah.core.policy.watches import texts
from oah.core.policy.watches.view import Action, CloseSession, Record, Submit, View

_MAX_FINDINGS = 20
_FINDING = re.compile(
    r'^<line-comment path="([^"\n]{1,500})" line="([1-9][0-9]{0,8})">((?:(?!^<line-comment ).)*?)</line-comment>',
    re.DOTALL | re.MULTILINE,
)


def start(view: View) -> Action | None:
    """Start a review, once the requests before it are done."""
    thread = view.thread
    requests = view.requests
    if thread.ref.is_issue or thread.run_id is not None or thread.review is not None:
        return None
    asked = [each for each in requests if each.command == "review"]
    if not asked or requests[0] not in asked:
        return None
    if all(each.command in ("review", "retry") for each in requests):
        asked = requests
    causes = tuple(each.key for each in asked)
    thread = replace(
        thread,
        active=True,
        reports=True,
        handled=thread.handled + causes,
        unfinished=Unfinished(causes, "running"),
        reply_in=None,
    )
    return Submit(thread=thread, causes=causes, requests=asked, is_review=True)


def finish(view: View) -> Action | None:
    """Close a review's session once its result is collected, or its pull request has ended."""
    thread = view.thread
    if thread.review is None or (thread.run_id is not None and view.item.state == "open"):
        return None
    if view.reviewer.is_open:
        return CloseSession(thread.review.session_id)
    return Record(replace(thread, review=None)) if thread.run_id is None else None


def is_posting(view: View) -> bool:
    """Return whether a review is not yet on the forge, from which the next run's prompt takes it."""
    return any(each.key.startswith("review-") and each.key not in view.refused for each in view.thread.outbox)


def list_notes(thread: Thread, result: RunResult, commit: str) -> list[Note]:
    """Split a review into its comments on lines and its summary. Each names its line, in case the forge refuses it."""
    notes = []
    final = _FINDING.findall(result.reply)[:_MAX_FINDINGS]
    places = {each[:2] for each in final}
    earlier = [found for each in result.earlier for found in _FINDING.findall(each) if found[:2] not in places]
    findings = [*final, *dict.fromkeys(earlier)][:_MAX_FINDINGS]
    for index, (path, number, text) in enumerate(findings):
        line = Line(one_line(path, 500), int(number), commit)
        place = span(f"{line.path}:{line.number}")
        notes.append(Note(f"review-{thread.run_id}-{index}", f"{place}\n\n{defuse(text.strip())}", line=line))
    summary = _FINDING.sub("", result.reply, count=_MAX_FINDINGS).strip()
    if notes and not summary:
        summary = "See the comments on the lines."
    rest = (_FINDING.sub(lambda found: "" if found.groups() in findings else found[0], each) for each in result.earlier)
    result = replace(result, reply=summary, earlier=tuple(filter(None, map(str.strip, rest))))
    return [*notes, Note(f"review-{thread.run_id}", texts.write_reply(thread, result))]
