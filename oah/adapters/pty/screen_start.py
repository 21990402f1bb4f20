"""Write the files that a program needs in its home to skip first-run prompts."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from oah.core.dialogue.screen_profile import StartFile
from oah.errors import AgentError
from oah.ports.agent import AgentSpec


def write_start_files(spec: AgentSpec, files: Sequence[StartFile]) -> None:
    """Create any missing home files that suppress first-run prompts. Raises AgentError `spawn_failed`."""
    home = Path(spec.home)
    for file in files:
        path = home / file.path
        if path.exists():
            continue
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(file.text.replace("{cwd}", spec.cwd).replace("{home}", spec.home), encoding="utf-8")
            if spec.uid is not None:
                for entry in (path, *path.parents):
                    if entry == home:
                        break
                    os.chown(entry, spec.uid, -1 if spec.gid is None else spec.gid)
        except OSError as error:
            raise AgentError(f"cannot write {path}: {error.strerror}", code="spawn_failed") from error
