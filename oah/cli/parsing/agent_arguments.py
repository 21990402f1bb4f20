"""Parse the option values that name files for an agent: attachments, schemas and MCP servers."""

import base64
import hashlib
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from oah.cli.parsing.arguments import Parsed
from oah.core.options import MAX_ATTACHMENT_BYTES, Attachment
from oah.core.parsing.text import decode_text

MAX_INLINE_BYTES = 700_000
"""The largest file whose base64 fits into a request with the default limits."""


def _read_start(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(MAX_INLINE_BYTES + 1)
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from None


def parse_attachment(text: str) -> Attachment:
    """Build an attachment from a file path. It holds a small file's content, or a large file's path and digest.

    Raises ValueError if the file cannot be attached.
    """
    path = Path(text).expanduser()
    data = _read_start(path)
    if len(data) <= MAX_INLINE_BYTES:
        return {"name": path.name, "data": base64.b64encode(data).decode()}
    if not path.resolve().is_relative_to(Path.cwd()):
        raise ValueError(describe_large_file(path))
    # The agent may work on another copy of this directory.
    return {"name": path.resolve().relative_to(Path.cwd()).as_posix(), "sha256": _digest(path)}


@dataclass(frozen=True, slots=True)
class LocalFile:
    """A large file outside the current directory, which only a worker on this machine can attach."""

    path: Path
    sha256: str


def parse_local_attachment(text: str) -> Attachment | LocalFile:
    """Like `parse_attachment`, but also accept a large file anywhere on this machine."""
    path = Path(text).expanduser()
    is_large = path.is_file() and len(_read_start(path)) > MAX_INLINE_BYTES
    if not is_large or path.resolve().is_relative_to(Path.cwd()):
        return parse_attachment(text)
    if path.stat().st_size > MAX_ATTACHMENT_BYTES:
        raise ValueError(f"{path} exceeds {MAX_ATTACHMENT_BYTES} bytes; name it in the prompt instead")
    return LocalFile(path.resolve(), _digest(path))


def describe_large_file(path: Path) -> str:
    """Say why a file outside the current directory cannot be sent."""
    return (
        f"{path} exceeds {MAX_INLINE_BYTES} bytes, so only its path can be sent; "
        "copy it into the agent's working directory, and run this command there"
    )


def rebase_attachment(file: Attachment, session_cwd: str | None) -> Attachment:
    """Name a large file by its path in the session's `cwd`, if the command runs in a subdirectory of that."""
    if "sha256" not in file or session_cwd is None or not Path.cwd().is_relative_to(session_cwd):
        return file
    return {**file, "name": (Path.cwd().relative_to(session_cwd) / file["name"]).as_posix()}


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _parse_document(text: str) -> dict[str, Any]:
    if not text.lstrip().startswith("{"):
        data = _read_start(Path(text).expanduser())
        if len(data) > MAX_INLINE_BYTES:
            raise ValueError(f"{text} exceeds {MAX_INLINE_BYTES} bytes")
        text = decode_text(data, source=text)
    try:
        value = json.loads(text)
    except json.JSONDecodeError as error:
        raise ValueError(f"not valid JSON: {error}") from None
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None
    if not isinstance(value, dict):
        raise ValueError("expected a JSON object")
    return value


def unwrap_mcp_servers(document: dict[str, Any]) -> Any:
    """Return the servers of an `.mcp.json` file, or the document itself if it has only servers."""
    return document.get("mcpServers", document)


ATTACHMENT = Parsed("file", parse_attachment)
LOCAL_ATTACHMENT = Parsed("file", parse_local_attachment)
JSON_DOCUMENT = Parsed("json|file", _parse_document)
