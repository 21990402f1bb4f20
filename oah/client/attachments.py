"""Convert paths and bytes to a run's attachments, and upload those that do not fit in its request."""

from __future__ import annotations

import base64
import hashlib
import os
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

from oah.client.encoding import Ref
from oah.client.keyed_session import KeyedSession
from oah.client.results import ResultCalls
from oah.client.sessions import SessionCalls
from oah.core.options import ATTACHMENT_DIRECTORY, MAX_ATTACHMENT_BYTES
from oah.errors import InvalidRequest, PayloadTooLarge

_MAX_INLINE_BYTES = 700_000
"""The limit for the files in one request together. In base64, they stay below the API's default limit."""
_CONTENT = (os.PathLike, bytes, bytearray, memoryview)
_SIGNATURES = {b"\x89PNG": ".png", b"\xff\xd8\xff": ".jpg", b"GIF8": ".gif", b"%PDF": ".pdf"}


class FileCalls(SessionCalls, ResultCalls):
    """The client methods for sessions and their files, which attachments need together."""


def encode_attachments(client: FileCalls, session: Ref | KeyedSession, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's options with each `Path` or `bytes` among its attachments replaced by the API's form."""
    given = options.get("attachments")
    if not isinstance(given, list | tuple):
        return dict(options)
    files = {number: _read(each, number) for number, each in enumerate(given) if isinstance(each, _CONTENT)}
    if sum(len(data) for _, data in files.values()) > MAX_ATTACHMENT_BYTES:
        raise PayloadTooLarge(
            f"the attachments exceed {MAX_ATTACHMENT_BYTES} bytes", hint="send fewer or smaller files"
        )

    @cache
    def open_directory() -> Ref:
        target = _open_session(client, session) if isinstance(session, KeyedSession) else session
        client.upload_file(target, f"{ATTACHMENT_DIRECTORY}/.gitignore", "*\n")  # They must not enter a diff.
        return target

    attachments = list(given)
    room = _MAX_INLINE_BYTES - sum(len(each.get("data") or "") for each in given if isinstance(each, Mapping))
    for number, (name, data) in files.items():
        if len(data) <= room:
            room -= len(data)
            attachments[number] = {"name": name, "data": base64.b64encode(data).decode()}
        else:
            digest = hashlib.sha256(data).hexdigest()
            attachments[number] = {"name": f"{ATTACHMENT_DIRECTORY}/{digest[:16]}/{name}", "sha256": digest}
            client.upload_file(open_directory(), attachments[number]["name"], data)
    return {**options, "attachments": attachments}


def _read(source: Any, number: int) -> tuple[str, bytes]:
    """Return an attachment's name and content. Bytes are named by their position and their type."""
    if not isinstance(source, os.PathLike):
        data = bytes(source)
        suffix = next((each for start, each in _SIGNATURES.items() if data.startswith(start)), "")
        return f"attachment-{number + 1}{suffix}", data
    path = Path(source).expanduser()
    try:
        with path.open("rb") as file:
            return path.name, file.read(MAX_ATTACHMENT_BYTES + 1)
    except OSError as error:
        raise InvalidRequest(f"cannot attach {path}: {error.strerror}") from None


def _open_session(client: FileCalls, session: KeyedSession) -> Ref:
    """Return the key's open session, creating it if necessary. Only the submit compares or updates its settings."""
    fields = {name: value for name, value in session.fields.items() if name != "update"}
    found = client.sessions(key=str(session.key), workspace=fields.get("workspace"), state="open", limit=1)
    return found[0] if found else client.create_session(**fields)
