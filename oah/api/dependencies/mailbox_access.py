"""Resolve mailboxes and check access to them.

Within a workspace, knowing an address is enough to send, read and receive. Session mailboxes are the exception: agents
of other sessions can only send to them.
"""

from functools import partial
from typing import Annotated

from fastapi import Path
from pydantic import AfterValidator

from oah.api.auth import Principal
from oah.api.schemas.requests import Filter
from oah.api.state import ApiState
from oah.api.streaming.mailbox_notifier import MAX_READERS_PER_KEY, MAX_READERS_PER_RUN
from oah.api.streaming.mailbox_subscriptions import AccessCheck, allow_always, allow_while_active
from oah.core.model.ids import WorkspaceId
from oah.core.model.messaging.mailbox import MAX_ADDRESS_LENGTH, Mailbox
from oah.core.model.messaging.message import Sender
from oah.errors import NotFound
from oah.services.access import workspaces


def _validate_address(text: str) -> str:
    """Validate a mailbox address, reporting a malformed one as not found."""
    if not 0 < len(text) <= MAX_ADDRESS_LENGTH or not all(c.isascii() and (c.isalnum() or c in "._-") for c in text):
        raise NotFound(f"{text[:80]!r} is not a valid mailbox address", code="mailbox_not_found")
    return text


Address = Annotated[str, Path(), AfterValidator(_validate_address)]
WorkspaceParam = Filter
"""Workspace name or ID. Only needed with a key that can access all workspaces."""


def resolve_caller_workspace(state: ApiState, caller: Principal, named: str | None) -> WorkspaceId:
    """Return the workspace that a mailbox request applies to. Raises `NotFound`."""
    own = caller.workspace_id
    if caller.fence is not None:
        own = state.get_session_workspace(caller.fence.session_id)
    return workspaces.resolve(state.context.store.access, named, own)


def get_readable_mailbox(state: ApiState, caller: Principal, named: str | None, address: str) -> Mailbox:
    """Return a mailbox that the caller may read, or raise `NotFound`."""
    mailbox = state.context.mailboxes.mailbox(resolve_caller_workspace(state, caller, named), address)
    fence = caller.fence
    if fence is not None and mailbox.session_id is not None and mailbox.session_id != fence.session_id:
        raise NotFound(f"mailbox {address} not found", code="mailbox_not_found")
    return mailbox


def build_sender(caller: Principal) -> Sender:
    """Build the sender identity from the authenticated caller."""
    fence = caller.fence
    return (
        Sender(by=caller.actor)
        if fence is None
        else Sender(by=caller.actor, session_id=fence.session_id, run_id=fence.run_id)
    )


def build_access_check(state: ApiState, caller: Principal) -> AccessCheck:
    """Return a callback that revalidates the caller during a long-lived read."""
    fence, store = caller.fence, state.context.store
    if fence is not None:
        return allow_while_active(lambda: store.steps.get_active_fence(fence.run_id) == fence)
    return allow_always if caller.key is None else partial(state.keyring.check, caller.digest)


def get_reader_limit(caller: Principal) -> int:
    """Return the caller's limit on concurrent subscriptions and long-polling receives."""
    return MAX_READERS_PER_KEY if caller.fence is None else MAX_READERS_PER_RUN


def qualify_holder(workspace_id: WorkspaceId, name: str) -> str:
    """Prefix a lease holder's name with its workspace, so that names cannot collide across workspaces."""
    return f"{workspace_id}/{name}"
