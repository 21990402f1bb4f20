"""Run git in a session's clone, without credentials."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import IO

from oah.adapters.git.clone.inspection import InspectionCache
from oah.adapters.git.command import OBJECT_ID, SCRIPTS, git_environment, shell_prelude
from oah.adapters.git.filter_environment import build_filter_environment
from oah.adapters.git.notes import Notes
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.errors import AgentError
from oah.files.confined import Tree
from oah.ports.repositories import FilterVariables

_DIRECTORY = Path(__file__).parent


@dataclass(frozen=True, slots=True, kw_only=True)
class CloneShell:
    """Runs scripts in a clone. Git reads the agent's own configuration from `home`, but runs no hooks.

    Attributes:
        identity: The session's variables that name a commit's author and committer.
        libraries: The files whose shell functions a script can call.
        inspections: The last scan of the files, which all parts of a clone share.
    """

    top: Path
    home: Path
    branch: str
    user: AgentUser
    search_path: str
    timeout: timedelta
    identity: Mapping[str, str] = field(default_factory=dict)
    filter_variables: FilterVariables = dict
    libraries: tuple[Path, ...] = (SCRIPTS / "stage.sh", SCRIPTS / "trees.sh", _DIRECTORY / "files.sh")
    inspections: InspectionCache = field(default_factory=InspectionCache)

    @property
    def notes(self) -> Notes:
        """OAH's own small files in the clone."""
        return Notes(Tree(self.top, (self.user.uid, self.user.gid)))

    def including(self, library: str | Path) -> CloneShell:
        """Return a shell that also has the functions of a file, which is by default in this package."""
        return replace(self, libraries=(*self.libraries, _DIRECTORY / library))

    def call(self, function: str, *arguments: str, stdin: bytes | IO[bytes] = b"") -> str:
        """Run one shell function, and return its output."""
        return self.run(f'{function} "$@"', *arguments, stdin=stdin)

    def run(self, script: str, *arguments: str, stdin: bytes | IO[bytes] = b"", into: IO[bytes] | None = None) -> str:
        """Run a script in which `g` is git, and return its output unless that goes `into` a file."""
        env = git_environment(self.top, self.search_path) | {"HOME": str(self.home), **self.identity}
        del env["GIT_CONFIG_GLOBAL"]
        env |= build_filter_environment(
            self.filter_variables, top=self.top, home=self.home, user=self.user, search_path=self.search_path
        )
        argv = ("/bin/sh", "-c", shell_prelude(libraries=self.libraries) + script, "sh", *arguments)
        own = (self.top, self.home)
        try:
            done = self.user.run(argv, cwd=self.top, env=env, timeout=self.timeout, own=own, stdin=stdin, stdout=into)
        except TimeoutError:
            raise
        except OSError as error:
            raise AgentError(f"cannot run git in the session's clone: {error}", code="repository_failed") from error
        if done.returncode:
            raise AgentError(" ".join(done.stderr.decode(errors="replace").split())[-800:], code="repository_failed")
        return os.fsdecode(done.stdout).rstrip("\n")

    def object_id(self, script: str, *arguments: str, stdin: bytes = b"") -> str:
        """Run a script in the clone, and return the git object ID that it prints.

        The ID is validated, because the agent can influence it and the worker passes it to its own git.
        """
        found = self.run(script, *arguments, stdin=stdin)
        if not OBJECT_ID.fullmatch(found):
            raise AgentError("git returned an invalid object ID", code="repository_failed")
        return found
