"""Decide which sessions an agent may message, and which run answers for the wake that its message causes.

A session's *lineage* is the session, the one whose agent created it, and so on. Two sessions are *related* if their
lineages meet. A run *covers* a wake by being its parent, so the run's limits, actor and cancellation apply to it.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from oah.core.model.ids import RunId
from oah.core.model.runs.run import Run, RunKind
from oah.core.model.sessions.session import Session
from oah.core.options import AUTOMATIC_REVIEW, NEEDS_RELEASE, WEBHOOK_SCHEDULE
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.delegation.inheritance import AGENT_ARGUMENTS, limit_to_ancestors, pick_provider_variables
from oah.core.policy.sessions.rights import list_excess_rights
from oah.core.policy.sessions.settings import find_level
from oah.errors import Forbidden


def require_reach(
    sender: Sequence[Session], recipient: Sequence[Session], rules: AdmissionRules, *, is_answer: Callable[[], bool]
) -> None:
    """Raise Forbidden `message_refused` unless an agent may message a session.

    The first two arguments list a session and then its ancestors. `is_answer` looks up whether the recipient has
    messaged the sender.
    """
    if not {each.id for each in sender}.isdisjoint(each.id for each in recipient):
        return
    if any(mark in each.options for each in sender for mark in (AUTOMATIC_REVIEW, NEEDS_RELEASE, WEBHOOK_SCHEDULE)):
        message = "a session that works on an outsider's text can message only its own children"
        raise Forbidden(message, code="message_refused")
    target = limit_to_ancestors(recipient, rules)
    accepted = target.options.get("messages_from")
    if accepted == "related":
        raise Forbidden(f"session {target.id} accepts no messages from unrelated agents", code="message_refused")
    if accepted == "workspace":
        return
    if (names := _list_borrowed_rights(limit_to_ancestors(sender, rules), target, rules)) and not is_answer():
        raise Forbidden(
            f"session {target.id} has rights that the sender lacks: {', '.join(names)}",
            code="message_refused",
            hint="its owner can accept such messages with --messages-from workspace",
        )


def _list_borrowed_rights(sender: Session, recipient: Session, rules: AdmissionRules) -> list[str]:
    """Return the settings through which a recipient could do something for the sender that the sender cannot."""
    provider = pick_provider_variables(recipient, rules)
    compared = replace(recipient, env={name: value for name, value in recipient.env.items() if name not in provider})
    ignored = {"messages_from", "max_memory_bytes", "max_processes"}  # These give no access to anything.
    if all(
        each.lane.profile in rules.default_permissions and "permissions" not in each.options
        for each in (sender, recipient)
    ):
        ignored.add("permissions")  # Programs have different names for their default level.
    names = [name for name in list_excess_rights(compared, sender, rules) if name not in ignored]
    has_other_arguments = recipient.env.get(AGENT_ARGUMENTS) not in (None, "", sender.env.get(AGENT_ARGUMENTS))
    others = {
        AGENT_ARGUMENTS: has_other_arguments and find_level(sender, rules) != "all",
        "auto_publish": "auto_publish" in recipient.options and "auto_publish" not in sender.options,
        "repository": not _list_repository_secrets(recipient) <= _list_repository_secrets(sender),
    }
    return names + [name for name, is_borrowed in others.items() if is_borrowed]


def _list_repository_secrets(session: Session) -> set[str]:
    return set() if session.repository is None else set(session.repository.secrets)


def find_covering_run(line: Iterable[Run], recipient: Sequence[Session]) -> RunId | None:
    """Return the run that covers a message, which becomes the parent of any wake that the message causes.

    `line` has the sending run and then its ancestors. The result is the first of them that belongs to the recipient's
    session or to one of its ancestors. A wake that has a parent is skipped, so that a conversation does not deepen the
    tree of runs.
    """
    session_ids = {each.id for each in recipient}
    candidates = (run for run in line if run.kind is not RunKind.WAKE or run.parent_run_id is None)
    return next((run.id for run in candidates if run.session_id in session_ids), None)
