"""Read the attachments that `oah exec` has left at their place on the user's machine."""

import base64
import hashlib
import os
import stat
from contextlib import suppress

from oah.core.options import MAX_ATTACHMENT_BYTES, Attachment, RunOptions
from oah.runtime.exec_records import ExecRecords


def include_local_files(options: RunOptions, session_id: str, records: ExecRecords) -> RunOptions:
    """Return the options with the content of each attachment whose path the session's command has recorded.

    A file that has changed or is gone stays without content, so the driver fails the run.
    """
    if "attachments" not in options:
        return options
    return {**options, "attachments": [_include(each, session_id, records) for each in options["attachments"]]}


def _include(attachment: Attachment, session_id: str, records: ExecRecords) -> Attachment:
    if "data" in attachment or "sha256" not in attachment:
        return attachment
    path = records.locate_file(session_id, attachment["sha256"])
    with suppress(OSError), open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            content = file.read(MAX_ATTACHMENT_BYTES + 1)
            if hashlib.sha256(content).hexdigest() == attachment["sha256"]:
                return {**attachment, "data": base64.b64encode(content).decode()}
    return attachment
