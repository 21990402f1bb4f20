"""Decide who may instruct the bridge, and in which channels. The arguments are Slack's own documents."""

import re
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Any

_SHARED = ("is_ext_shared", "is_pending_ext_shared")
_ACTOR = re.compile(r"[\w.@+'-]{1,254}", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessRules:
    """The operator's choices.

    Attributes:
        channels: The name of each listed channel's stored repository, or None if it has none.
        users: The IDs and email addresses of the only people who may instruct. If it is empty, every full member may.
        allows_anyone: Whether a public channel is allowed although `users` is empty.
    """

    channels: Mapping[str, str | None]
    users: AbstractSet[str] = frozenset()
    allows_anyone: bool = False


def find_channel_refusal(channel: Mapping[str, Any], rules: AccessRules) -> str | None:
    """Return why the bridge must not work in a listed channel, with the cure."""
    if any(map(channel.get, _SHARED)):
        return "it is shared with another organisation; use a channel of your own"
    if channel.get("is_im") or channel.get("is_mpim"):
        return "it is a direct message; use a channel"
    if channel.get("is_archived"):
        return "it is archived; unarchive it"
    if not channel.get("is_member"):
        return "the app is not a member; invite it with /invite"
    if not (channel.get("is_private") or rules.users or rules.allows_anyone):
        return "it is public, so every member can join it; make it private, or start the bridge with --user or --anyone"
    return None


def find_person_refusal(user: Mapping[str, Any], team: str, rules: AccessRules) -> str | None:
    """Return why a user may not instruct."""
    if user.get("is_bot") or user.get("is_app_user"):
        return "apps may not instruct OAH"
    if user.get("deleted") or user.get("is_restricted") or user.get("is_ultra_restricted"):
        return "only full members may instruct OAH"
    teams = (user.get("team_id"), *(user.get("enterprise_user") or {}).get("teams", ()))
    if user.get("is_stranger") or team not in teams:
        return "only members of this Slack workspace may instruct OAH"
    names = {user["id"].casefold(), _read_email(user).casefold()}
    if rules.users and names.isdisjoint(each.casefold() for each in rules.users):
        return "you are not on the list of people who may instruct OAH"
    return None


def name_actor(user: Mapping[str, Any]) -> str:
    """Return the name under which OAH records a person: their email address, or else their ID."""
    email = _read_email(user)
    return email if _ACTOR.fullmatch(email) else str(user["id"])


def _read_email(user: Mapping[str, Any]) -> str:
    return str((user.get("profile") or {}).get("email") or "")
