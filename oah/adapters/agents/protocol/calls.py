"""Identify the tool call that a permission request is about, so that another process can recognize the same call."""

import json
import os
from pathlib import PurePath

from oah.adapters.agents.host.sandbox import session_roots
from oah.adapters.agents.logs.files import FileTail, LogFiles
from oah.adapters.agents.session_files import SessionFiles
from oah.core.dialogue.protocol.fields import get_text
from oah.core.dialogue.protocol.permissions import PermissionPrompt
from oah.core.dialogue.protocol.rules import ProtocolRules

_TAIL_BYTES = 1024 * 1024


class CallDigests:
    """Computes a digest of each tool call that asks for permission, so that an answer applies only to that call."""

    def __init__(self, files: SessionFiles, rules: ProtocolRules, ref: str | None) -> None:
        self._cwd, self._transcript, self._ref = files.spec.cwd, rules.transcript, ref
        self._logs = LogFiles(files, rules.transcript_root)

    def __call__(self, prompt: PermissionPrompt) -> str:
        """Return the tool call's digest, or an empty string if it is not known yet.

        A command whose directory cannot be determined has no digest. If the run continues in a new process after the
        user's approval, it therefore asks about that command again.
        """
        if not prompt.is_command:
            return prompt.digest("")
        directory = get_text(prompt.call, "rawInput", "cwd") or self._read_directory(
            get_text(prompt.call, "toolCallId")
        )
        if not os.path.isabs(directory):
            return ""
        # The session's directory can have another path on the next host.
        path, root = PurePath(session_roots.resolve(directory)), session_roots.resolve(self._cwd)
        return prompt.digest(str(path.relative_to(root) if path.is_relative_to(root) else path))

    def _read_directory(self, call_id: str) -> str:
        """Return the `cwd` of the call's record, for programs whose shell keeps its directory between calls."""
        for file, size in self._logs.find([self._transcript], self._ref).items():
            for record in reversed(FileTail(file, max(size - _TAIL_BYTES, 0)).read()):
                if call_id and get_text(record, "cwd") and json.dumps(call_id) in json.dumps(record):
                    return get_text(record, "cwd")
        return ""
