"""Write OAH's comments on the issues and pull requests of a watched repository."""

import re
from collections.abc import Sequence
from dataclasses import replace

from oah.core.model.forges.forge import Comment
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage
from oah.core.model.repositories.repository import HeldCommit
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import locate_session
from oah.core.parsing.forge_text import defuse, fence, one_line, printable, span
from oah.core.policy.repositories.sensitive_files import HELD, WARNING
from oah.core.policy.repositories.withheld_work import advise_on_withheld_work
from oah.features.watches.model import MERGED, REOPENED, RunResult, SessionFacts, Thread
from oah.features.watches.rules import answers
from oah.features.watches.rules.view import ThreadView, digest

_MAX_WARNINGS = 10
_MAX_QUOTED_CHARACTERS = 2_000
_MAX_NAMES_CHARACTERS = 4_000
_MAX_NAMED_FINDINGS = 20

EDITED = (
    "OAH did not start, because this issue changed after the request, possibly by a person who may not instruct OAH."
    " Read it again, then comment `/oah`."
)
UNLABELLED = "OAH dropped the requests that were waiting, because the label was removed. Comment `/oah` to start again."
NOTHING_HELD = "OAH pushed nothing, because no work is held here. It is already pushed, or its session has ended."
STOPPED = (
    "OAH is cancelling the active run and the waiting requests. Checks and conflicts start no run until the next"
    " request. Comment `/oah retry` to continue."
)
NOTHING_TO_STOP = "Nothing was running. Checks and conflicts start no run until the next request."
REVIEWS_STOPPED = "Automatic reviews of this pull request pause until then too."
NOTHING_TO_RETRY = "There is no failed or stopped request to repeat. Comment `/oah` with instructions."
BASE_OF_PULL_REQUEST = (
    "OAH did not act on this request, because the pull request decides the base branch. Change its base on the forge,"
    " then comment `/oah` there to have the work rebased."
)
STOPPED_WORK_WAITS = (
    "This review waits, because the session has the unfinished work of a request that was stopped or has failed."
    " Comment `/oah` with instructions. The agent then finishes or undoes that work, and reads this review."
)
_HOW_TO_ANSWER = "To answer, start a comment with `/oah`."
_HOW_TO_RESPOND = "The next review reads your replies. A comment that starts with `/oah` lets OAH change the branch."
_HOW_TO_REPEAT = "Comment `/oah retry` to repeat it."
_BASE_HINT = "If the base branch is wrong, choose another with `/oah base BRANCH`."
_SETUP_HINT = "If the setup needs a host that the agent may not reach, allow it with `oah repo add --setup-host`."


def write_reply(thread: Thread, result: RunResult) -> str:
    """Write the comment that reports a thread's finished run."""
    return "\n\n".join(filter(None, (write_answer(result), write_outcome(thread, result))))


def write_answer(result: RunResult, *, may_be_empty: bool = False) -> str:
    """Write the agent's part of a reply."""
    reply = defuse(result.reply)
    text = "\n\n".join(filter(None, (answers.write_earlier(result.earlier, reply), reply)))
    expects_text = result.status is RunStatus.COMPLETED and not (may_be_empty or result.is_release)
    return text or ("The agent gave no reply." if expects_text else "")


def write_outcome(thread: Thread, result: RunResult, *, is_open: bool = True) -> str:
    """Write OAH's part of a reply: errors, warnings, what was pushed and how to continue."""
    is_complete = result.status is RunStatus.COMPLETED
    parts = []
    if not (is_complete or result.hold):
        parts.append(_describe_error(result.error or result.status))
    parts += _describe_warnings(result.warnings)
    if result.error.startswith("setup_failed"):
        parts.append(_SETUP_HINT)
    if result.error.startswith("repository_ref_not_found") and thread.ref.is_issue:
        parts.append(_BASE_HINT)
    parts += list(dict.fromkeys(thread.omissions))[:_MAX_WARNINGS]
    if not thread.has_automatic_run:
        parts.append(_describe_push(thread, result))
    if thread.ref.is_issue and result.pull_request_url:
        parts.append(f"Pull request: {result.pull_request_url}")
    parts.append(_describe_choices(thread, result) if is_open else "The pull request ended before this was posted.")
    return "\n\n".join(filter(None, parts))


def _describe_warnings(warnings: Sequence[str]) -> list[str]:
    """Quote a run's warnings. The one about sensitive files comes first, and has its names in code spans."""
    sensitive = [each for each in warnings if each.startswith(WARNING)]
    others = [each for each in warnings if each not in sensitive]
    lines = "\n".join(one_line(each, 500) for each in others[:_MAX_WARNINGS])
    named = [f"**Sensitive files:** {defuse(each.removeprefix(WARNING), _MAX_NAMES_CHARACTERS)}" for each in sensitive]
    return [*named, f"Warnings:\n\n{_show(lines)}" if others else ""]


def _describe_choices(thread: Thread, result: RunResult) -> str:
    if result.hold is not None:
        return "The work waits for a writer, as OAH's next comment explains."
    if thread.has_automatic_run:
        is_complete = result.status is RunStatus.COMPLETED
        return _HOW_TO_RESPOND if is_complete else "Comment `/oah review` to ask for another."
    if result.status is not RunStatus.COMPLETED:
        return "Comment `/oah retry` to repeat the request, or `/oah` with other instructions."
    return _HOW_TO_ANSWER if result.pushed is None and thread.ended is None else ""


def write_hold(hold: HeldCommit) -> str:
    """Write the comment that shows a commit whose push waits for a writer's approval.

    It is separate from the agent's reply, so that each fits the forge's limit on a comment's size.
    """
    files = defuse(hold.files, _MAX_NAMES_CHARACTERS)
    reason = f"it changes sensitive files: {files}" if files else "it has changed since its release"
    patch = fence(hold.patch, "diff")
    parts = (
        f"The work is saved, but not pushed, because it comes from an issue by a non-writer and {reason}",
        defuse(patch, len(patch)) if hold.patch else files and "The last commit undoes those changes.",
        "" if hold.is_complete else "**This is only the start.** `oah session diff` shows the whole change.",
        f"A push starts CI. To allow it, comment `/oah push {hold.commit}`. Or comment `/oah` with instructions.",
    )
    return "\n\n".join(filter(None, parts))


def write_other_commit(hold: HeldCommit) -> str:
    """Write the comment that refuses to release another commit than the held one."""
    return f"OAH pushed nothing, because that is not the full ID of the held commit.\n\n{write_hold(hold)}"


def write_refusal(reason: str) -> str:
    """Write the comment that reports a run that OAH did not accept."""
    return f"OAH could not start a run:\n\n{_show(reason)}\n\nCorrect that, then comment `/oah retry`."


def write_review_refusal(reason: str) -> str:
    """Write the part of the status that reports an automatic review that OAH did not accept."""
    return f"OAH could not start the review:\n\n{_show(reason)}"


def write_missing_verdict(commit: str) -> str:
    """Write the part of the status that reports a reply with neither a finding nor `<no-findings/>`."""
    return f"The review of {commit[:12]} gave no verdict, so the next one covers its changes too. {_HOW_TO_REPEAT}"


def write_verdict(commit: str, result: RunResult, fixed: Sequence[Comment], *, unfixed: int) -> str:
    """Write the status comment's section for an automatic review that failed or found nothing new.

    `fixed` has the earlier findings that are now fixed. `unfixed` counts those that are neither fixed nor answered.
    """
    if result.status is not RunStatus.COMPLETED:
        error = _show(result.error or result.status)
        return f"The review of {commit[:12]} did not complete:\n\n{error}\n\n{_HOW_TO_REPEAT}"
    parts = (
        f"**No new findings in {commit[:12]}.**",
        defuse(result.reply, _MAX_QUOTED_CHARACTERS),
        describe_fixed(fixed),
        f"Earlier findings that are unanswered and not known to be fixed: {unfixed}." if unfixed else "",
        *_describe_warnings(result.warnings),
    )
    return "\n\n".join(filter(None, parts))


def describe_fixed(comments: Sequence[Comment]) -> str:
    """Name the earlier findings that a review has found to be fixed."""
    links = [f"[{span(one_line(each.place or '?', 100))}]({each.url})" for each in comments[:_MAX_NAMED_FINDINGS]]
    more = f" and {len(comments) - len(links)} more" if len(comments) > len(links) else ""
    return f"Fixed: {', '.join(links)}{more}" if links else ""


def write_new_base(base: str, thread: Thread) -> str:
    """Write the comment that announces a new session on another base branch."""
    return (
        f"OAH starts a new session on {span(one_line(base))}."
        f" `oah session diff {thread.session_id}` shows any work of the earlier one, which was not pushed."
    )


def write_preview_wait(view: ThreadView) -> str:
    """Write the reply to a request that waits for a preview. It names no file, because none of them is public yet."""
    return f"{_describe_preview(view)} OAH then starts on this request by itself."


def write_stalled(turns: int) -> str:
    """Write the comment that says that OAH has stopped trying to fix a failed check or a conflict."""
    return (
        f"OAH has taken {turns} automatic turns, and this pull request still has a failed check or a conflict."
        " It now waits for a review or a `/oah` comment."
    )


def write_paused(turns: int) -> str:
    """Write the comment that says that OAH pauses after answering reviews `turns` times in a row."""
    return (
        f"OAH has answered reviews {turns} times in a row. It pauses, in case a program is writing them."
        " Comment `/oah` to continue with the reviews that are waiting."
    )


def write_status(view: ThreadView) -> str:
    """Write the status comment. It holds no current time, which would change at every poll."""
    thread = view.thread
    session = view.session
    session_id = thread.review.session_id if thread.review else thread.session_id
    link = session_id and _link_session(view, "open the session", session_id)
    facts = (f"**OAH:** {_name_state(view)}", _describe_cost(session.usage), _describe_base(view), link)
    parts = [" · ".join(filter(None, facts)), _describe_past_reviews(view), "" if thread.review else thread.verdict]
    if thread.ref.is_issue and session.pull_request_url:
        parts.append(f"Pull request: {session.pull_request_url}")
    if thread.ended is None or thread.review:
        parts.append(_describe_obstacle(thread, view.working))
        parts.append(_describe_next_step(view))
    if (thread.ended is not None or view.is_stopped) and session.unpushed and not session.busy:
        text = f"The last run did not push its work. `oah session diff {thread.session_id}` shows what was saved."
        parts.append(text)
    if thread.ended == REOPENED:
        parts.append("A review or a `/oah` comment continues the pull request in a new session.")
    elif thread.ended is not None and view.item.state == "open":
        parts.append("Comment `/oah` to start a new session. Reviews and checks no longer start runs.")
    if thread.dropped_comments:
        parts.append("The forge refused a comment from OAH. The session has the agent's replies.")
    return "\n\n".join(filter(None, parts))


def digest_status(view: ThreadView) -> str:
    """Return a value that changes when the status comment needs an edit.

    The cost of a busy session and the numbers in the reason for a wait are left out. They change all the time, and each
    edit counts towards the rate limit.
    """
    session = replace(view.session, usage=UNKNOWN_USAGE) if view.session.busy else view.session
    session = replace(session, wait=drop_numbers(session.wait))
    reviewer = replace(view.reviewer, wait=drop_numbers(view.reviewer.wait))
    return digest(write_status(replace(view, session=session, reviewer=reviewer)))


def drop_numbers(wait: str | None) -> str | None:
    """Return the reason for a wait without its counts. A time stays, because a reader would rely on it."""
    return wait and re.sub(r"(?<![\w:.+-])\d+(?![\w:.+-])", "", wait)


def _describe_push(thread: Thread, result: RunResult) -> str:
    if thread.review and result.changed_files:
        files = "1 file" if result.changed_files == 1 else f"{result.changed_files} files"
        return f"Nothing was pushed. The agent changed {files}, but a review is never published."
    if result.pushed is None:
        return "Nothing was pushed."
    changes = result.pushed_files and f", with changes to {defuse(result.pushed_files, _MAX_NAMES_CHARACTERS)}"
    return f"Pushed {result.pushed[:12]}{changes}."


def _describe_obstacle(thread: Thread, session: SessionFacts) -> str:
    """Say what the session waits for, or why it failed. The reply of the thread's own run has the whole error."""
    if session.question:
        where = "below" if session.question.run_id == thread.run_id else "where the run was started, or in the console"
        return f"The agent asks this. Answer it {where}.\n\n{_show(session.question.question.text)}"
    if session.busy:
        return _show(session.wait) if session.wait else ""
    if not session.failure or _is_held(session):
        return ""
    return _describe_error(one_line(session.failure.partition("\n")[0]) if thread.unfinished else session.failure)


def _show(text: str) -> str:
    rest = "\n[The rest is left out.]" if len(text) > _MAX_QUOTED_CHARACTERS else ""
    return defuse(fence(printable(text[:_MAX_QUOTED_CHARACTERS]) + rest))


def _describe_error(error: str) -> str:
    return f"The run did not complete:\n\n{_show(error)}"


def _name_state(view: ThreadView) -> str:
    thread = view.thread
    session = view.working
    if thread.ended is not None and thread.review is None:
        if thread.ended == MERGED or (view.sibling is not None and view.sibling.ended == MERGED):
            return f"done, because {MERGED}"
        return "idle" if thread.ended == REOPENED else f"stopped, because {thread.ended}"
    if session.busy:
        work = f"reviewing {thread.review.commit[:12]}" if thread.review and thread.has_automatic_run else "working"
        return "waiting for an answer" if session.question else "waiting" if session.wait else work
    if view.is_stopped:
        return "stopped until the next request"
    if session.failure:
        return "waiting for a writer to allow the push" if _is_held(session) else "failed"
    if thread.stalled or session.has_preview or session.has_stopped_work:
        return "waiting for a person"
    return "waiting for a review" if _awaits_review(view) else "idle"


def _is_held(session: SessionFacts) -> bool:
    return (session.failure or "").startswith(HELD)


def _awaits_review(view: ThreadView) -> bool:
    return view.session.pull_request_url is not None if view.item.ref.is_issue else view.thread.own


def _describe_next_step(view: ThreadView) -> str:
    """Say what OAH does next, or what a person can do. A question has its own instructions."""
    session = view.working
    if session.question:
        return ""
    if session.busy:
        then = "posts the review" if view.thread.review else "checks and pushes any change, and replies"
        return f"When the agent has finished, OAH {then}. `/oah stop` cancels the run."
    if hold := _describe_hold(view):
        return hold
    if view.thread.automatic is not None and view.thread.session_id is None and view.thread.unfinished is None:
        return "Comment `/oah review` for another review, or `/oah` with instructions for changes."
    if session.has_stopped_work:
        return (
            "Reviews and checks start nothing, because a request has left unfinished work."
            " Comment `/oah retry` to finish it, or `/oah` with other instructions."
        )
    if view.is_stopped or session.failure:
        return "Comment `/oah retry` to continue, or `/oah` with other instructions."
    if view.thread.stalled or not _awaits_review(view):
        return "Comment `/oah` with instructions to continue."
    return "Review or merge the pull request. A review, a failed check or a conflict starts another run."


def _describe_preview(view: ThreadView) -> str:
    if (change := view.session.change) is not None:
        name = change.key.change
        return f"Work here waits, because `oah change diff {name}` has a preview that nobody has published yet."
    return (
        "Work here waits, because the session has changes that nobody has asked to publish."
        f" Its owner can {advise_on_withheld_work(view.thread.session_id or 'SESSION')}."
    )


def _describe_hold(view: ThreadView) -> str:
    session = view.working
    if session.has_preview or (session.change is not None and session.change.preview is not None):
        return _describe_preview(view)
    if _is_held(session):
        return "The work changes sensitive files. OAH's comment about them has the command that pushes them."
    return ""


def _describe_base(view: ThreadView) -> str:
    base = view.session.base if view.item.ref.is_issue else view.item.base
    return f"base {span(one_line(base))}" if base else ""


def _link_session(view: ThreadView, text: str, session_id: str) -> str:
    return f"[{text}]({locate_session(view.console_url, session_id)})"


def _describe_past_reviews(view: ThreadView) -> str:
    past = view.thread.past_reviews
    if past is None:
        return ""
    facts = (
        past.commit and f"up to {past.commit[:12]}",
        _describe_cost(past.usage),
        _link_session(view, "open the last one", past.session_id),
    )
    return f"Reviews: {' · '.join(filter(None, facts))}"


def _describe_cost(usage: Usage) -> str:
    if usage.cost_usd is not None:
        return f"{usage.cost_usd:.2f} USD"
    return "" if usage.total_tokens is None else f"{usage.total_tokens:,} tokens"
