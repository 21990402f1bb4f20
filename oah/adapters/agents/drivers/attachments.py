"""Make a run's attachments available to its agent."""

import base64
import hashlib
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.agents.session_files import SessionFiles
from oah.core.options import MAX_ATTACHMENT_BYTES, Attachment
from oah.errors import AgentError
from oah.ports.agent import TurnRequest


@dataclass(frozen=True, slots=True)
class AttachedFile:
    """An attachment at a path that the agent can read."""

    path: Path
    data: bytes


def load_attachments(session: SessionFiles, request: TurnRequest) -> list[AttachedFile]:
    """Write inline attachments to the home, and read the others. Raises AgentError `input_rejected`."""
    files = []
    for number, attachment in enumerate(request.options.get("attachments", ()), 1):
        try:
            files.append(_load(session, attachment, f"attachments/{request.run_id}/{number}"))
        except OSError as error:
            name = attachment["name"] + (
                "" if "data" in attachment else f" from the working directory {session.cwd.root}"
            )
            is_large = isinstance(error, FileNotFoundError) and "sha256" in attachment
            advice = "; a large file is sent only as a path, so upload it to the session first" if is_large else ""
            raise AgentError(f"cannot attach {name}: {error.strerror}{advice}", code="input_rejected") from None
        if sum(len(file.data) for file in files) > MAX_ATTACHMENT_BYTES:
            raise AgentError(
                f"with {attachment['name']}, the attachments exceed {MAX_ATTACHMENT_BYTES} bytes", code="input_rejected"
            )
        if (expected := attachment.get("sha256")) and expected != hashlib.sha256(files[-1].data).hexdigest():
            reason = f"cannot attach {files[-1].path}: its content differs from the file that was given"
            raise AgentError(f"{reason}; upload that file to the session first", code="input_rejected")
    return files


def _load(session: SessionFiles, attachment: Attachment, directory: str) -> AttachedFile:
    if "data" in attachment:
        file = session.home.file(f"{directory}/{attachment['name']}")
        data = base64.b64decode(attachment["data"])
        file.replace(data)
        return AttachedFile(Path(file.path), data)
    file = session.cwd.file(attachment["name"])
    with file.open() as opened:
        return AttachedFile(Path(file.path), opened.read(MAX_ATTACHMENT_BYTES + 1))
