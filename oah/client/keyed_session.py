"""Refer to a session by the caller's own key."""

from collections.abc import Mapping
from typing import Any, Unpack
from uuid import UUID

from oah.client.arguments import SessionArguments
from oah.client.base import omit_none, reject_unknown
from oah.client.encoding import with_ids


class KeyedSession:
    """The open session that has a key. Pass it to `submit`, `steer` or `execute`, which create it if there is none.

    Args:
        key: Your name for the conversation, such as `ticket-7`. It has up to 255 characters.
        agent: Name of the agent profile.
        metadata: JSON data to store with the session.
        update: Give an open session the settings that a new one would get, from the submitted run onwards. It keeps
            its conversation and files. A setting that you omit returns to its default. A `title` and `labels`
            are set if they differ from the previous request's, so a person's edits stay.
        **options: Further arguments of `Client.create_session`. Without `update`, they apply only to a new session.
    """

    def __init__(
        self,
        key: str | UUID,
        agent: str | None = None,
        *,
        metadata: Mapping[str, Any] | None = None,
        update: bool = False,
        **options: Unpack[SessionArguments],
    ) -> None:
        reject_unknown(options, SessionArguments.__optional_keys__)
        self.key = key
        self.fields = with_ids(omit_none(key=key, agent=agent, metadata=metadata, update=update or None, **options))

    def __repr__(self) -> str:
        return f"KeyedSession({self.key!r})"
