"""Options and environment for running git in a directory that an agent can modify."""

import functools
import os
import re
import shlex
from pathlib import Path

GIT = ("git", "-c", "core.hooksPath=/dev/null", "-c", "core.fsmonitor=false", "-c", "safe.directory=*")
BRANCH = "oah/{session}"
"""The branch of a session's worktree."""
BASE_REF = "refs/oah/base"
"""The commit at which OAH checked out a session's repository, or from which it restarted after a merge."""
UPSTREAM_REF = "refs/oah/upstream"
"""The head of the base branch at the last fetch."""
SYNCED_REF = "refs/oah/synced"
"""The last head of the server's branch that the clone has pushed or taken in."""
RETIRED_REF = "refs/oah/retired"
"""The last merged commit, after which the clone restarted from the base branch."""
OBJECT_ID = re.compile(r"[0-9a-f]{64}|[0-9a-f]{40}")
OLDEST_GIT = (2, 34)
"""The first version of git with `add --sparse`."""
_USAGE_ERROR = 129
_MAX_MESSAGE_CHARACTERS = 600
SCRIPTS = Path(__file__).with_name("scripts")
_LIBRARIES = tuple(SCRIPTS / name for name in ("stage.sh", "session_change.sh", "exchange.sh", "trees.sh"))


def name_start_ref(session_id: str) -> str:
    """Return the ref of the commit with which a child first got its lead's files."""
    return f"refs/oah/start/{session_id}"


def name_task_ref(session_id: str) -> str:
    """Return the ref of the commit with which a child last got newer files from its lead."""
    return f"refs/oah/task/{session_id}"


def describe_output(output: bytes) -> str:
    """Return the end of git's output as text."""
    return output.decode("utf-8", "replace").strip()[-_MAX_MESSAGE_CHARACTERS:]


def describe_exit(status: int, errors: bytes) -> str:
    """Describe a failed git command. Git prints its usage if it is too old for an option."""
    if status == _USAGE_ERROR or b"\nusage: git " in errors:
        reason = describe_output(errors.partition(b"\n")[0])
        return f"OAH needs git {'.'.join(map(str, OLDEST_GIT))} or newer, and this git has refused a command: {reason}"
    return f"git exited with status {status}: {describe_output(errors)}"


def shell_prelude(*settings: str, libraries: tuple[Path, ...] = _LIBRARIES) -> str:
    """Return the shell code that precedes OAH's git scripts.

    It defines `g`, which runs git with the given `NAME=VALUE` settings. It also defines variables for OAH's refs, and
    the functions of the `libraries`. If `OAH_FILTER_PATH` is set, git's filters get it as their `PATH`.
    """
    own = ("core.splitIndex=false", "core.safecrlf=false", "gc.auto=0", *settings)
    options = shlex.join((*GIT[1:], *(word for setting in own for word in ("-c", setting))))
    plain = f'g() {{ git {options} "$@"; }}'
    with_path = f'OAH_GIT=$(command -v git); g() {{ PATH=$OAH_FILTER_PATH "$OAH_GIT" {options} "$@"; }}'
    return f'if [ -z "${{OAH_FILTER_PATH:-}}" ]; then {plain}; else {with_path}; fi\n{_read_functions(libraries)}\n'


@functools.cache
def _read_functions(libraries: tuple[Path, ...]) -> str:
    refs = f"BASE_REF={BASE_REF} UPSTREAM_REF={UPSTREAM_REF} SYNCED_REF={SYNCED_REF} RETIRED_REF={RETIRED_REF}"
    return "\n".join([refs, *(each.read_text(encoding="utf-8") for each in libraries)])


def copy_environment() -> dict[str, str]:
    """Return this process's variables, even if another thread removes one meanwhile."""
    return {name: value for name in list(os.environ) if (value := os.environ.get(name)) is not None}


def git_environment(top: Path, search_path: str) -> dict[str, str]:
    """Return an environment without the worker's configuration or secrets, in which git does not look above `top`.

    It has none of the repository's variables either.
    """
    return {
        "PATH": search_path,
        "HOME": "/nonexistent",
        "LC_ALL": "C",
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_CONFIG_GLOBAL": os.devnull,
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_OPTIONAL_LOCKS": "0",
        "GIT_CEILING_DIRECTORIES": str(top.parent),
    }
