"""Keep a watch's runs on a change's pull request within the change's rules."""

from oah.core.model.changes.change import (
    ChangeLink,
    MemberKey,
    RepairRules,
    add_change_link,
    identify_member,
    read_change_link,
)
from oah.core.model.providers.usage import sum_usage
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import Session
from oah.core.policy.repositories.withheld_work import has_preview
from oah.ports.store.store import Store
from oah.ports.store.types import SessionOverview


def read_rules(store: Store, session: Session, overview: SessionOverview) -> RepairRules | None:
    """Return the rules for a change's session. Cancelling its last run outside the forge stops repairs too."""
    key, mark = identify_member(session), read_change_link(session)
    members = [] if key is None else store.changes.list_members(key.workspace_id, key.change, [key.repository])
    if mark is None or not members:
        return None
    is_cancelled = False
    if overview.last_run_id is not None and overview.last_status == RunStatus.CANCELLED:
        is_cancelled = not (store.runs.get_run(overview.last_run_id, None).cancel_requested_by or "").startswith(
            "watch:"
        )
    works = store.tasks.read_work({session.id, members[0].session_id or session.id})
    previews = {each for each, work in works.items() if has_preview(work)}
    shares_files = session.id in previews and not mark.is_script
    return RepairRules(
        key=members[0].key,
        limits=members[0].limits,
        is_script=mark.is_script,
        is_halted=members[0].is_stopped or is_cancelled,
        preview="same_session" if shares_files else "other_session" if previews else None,
    )


def adopt_session(store: Store, key: MemberKey, session: Session) -> Session:
    """Make an unsaved session of the watch's agent a part of the change, so that its table and actions cover it."""
    for member in store.changes.list_members(key.workspace_id, key.change, [key.repository]):
        replaced = store.tasks.read_work([member.repair_session_id] if member.repair_session_id else [])
        usage = sum_usage([member.earlier_usage, *(each.session.usage for each in replaced.values())])
        store.changes.attach_repair(key, session.id, earlier_usage=usage)
    return add_change_link(session, ChangeLink(name=key.change, continues=True))


def is_stopped(store: Store, key: MemberKey) -> bool:
    """Return whether a change's automatic repairs are turned off for the repository that `key` names."""
    return any(each.is_stopped for each in store.changes.list_members(key.workspace_id, key.change, [key.repository]))
