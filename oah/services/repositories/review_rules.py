"""Read a team's review rules from the branch that a pull request cannot change."""

from __future__ import annotations

import posixpath

from oah.core.model.watches.review import MAX_RULES_CHARACTERS, RULES_FILE
from oah.core.parsing.toml_file import decode_file
from oah.errors import InvalidRequest
from oah.services.repositories.attempt import AttemptTools, retry
from oah.services.repositories.session_environment import SessionEnvironment


def read_review_rules(environment: SessionEnvironment, tools: AttemptTools) -> str:
    """Return the rules at the top of the repository, and those of its subdirectory. Raises AgentError."""
    branch = retry(tools, environment.open_trusted_branch)
    directory = environment.current.repository.directory or ""
    paths = list(dict.fromkeys((RULES_FILE, posixpath.join(directory, RULES_FILE))))
    files = branch.read(paths)
    parts = []
    for path in (each for each in paths if each in files):
        try:
            parts.append(decode_file(path, files[path].data))
        except InvalidRequest as error:
            tools.warn(f"{branch.name}: {error.message}, so the reviewer may misread it; {error.hint}")
            parts.append(files[path].data.decode(errors="replace").replace("\0", ""))
    text = "\n\n".join(parts)
    if len(text) > MAX_RULES_CHARACTERS:
        tools.warn(
            f"{branch.name}: the reviewer got only the first {MAX_RULES_CHARACTERS:,} characters of {RULES_FILE}"
        )
    return text[:MAX_RULES_CHARACTERS]
