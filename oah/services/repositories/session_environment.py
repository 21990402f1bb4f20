"""Read a repository's environment during one attempt, and give its variables to the commands and the agent."""

import contextlib
import json
import shlex
from collections.abc import Callable, Generator, Mapping
from dataclasses import replace
from typing import Any

from oah.core.model.repositories.environment_file import FILE_NAME, MAX_FILE_BYTES, EnvironmentFile
from oah.core.model.repositories.repository import FileCopy, GitRepository
from oah.core.policy.repositories import commands
from oah.core.policy.repositories import variables as policy
from oah.core.policy.repositories.filters import select_filter_variables
from oah.core.policy.repositories.repository_environment import (
    RepositoryEnvironment,
    choose_file_ref,
    list_file_paths,
    resolve_environment,
)
from oah.core.specs.environment_file import parse_environment_file, read_file_text
from oah.errors import AgentError, InvalidRequest
from oah.ports.clone import Clone
from oah.ports.repositories import Remote, ServerBranch, SessionShell
from oah.services.repositories.attempt import AttemptTools, CheckoutRecord

_OWN_GIT = '__oah_git=$(command -v git); git() { "$__oah_git" "$@"; }'
"""Keeps the repository's PATH from choosing the git with which OAH starts the hooks."""


class SessionEnvironment:
    """The effective definition of a session's repository. Methods raise AgentError.

    The checkout's record has the last file that was read, which applies while the server is unavailable.

    Args:
        repository: The session's repository, without its file.
        definition: The stored repository, which alone decides where the file is read. Empty if it has been deleted.
    """

    def __init__(
        self,
        repository: GitRepository,
        definition: Mapping[str, Any],
        *,
        record: CheckoutRecord,
        clone: Clone,
        remote: Remote,
        shell: SessionShell,
        tools: AttemptTools,
    ) -> None:
        self._stored = repository
        self._definition = definition
        self._record = record
        self._clone = clone
        self._remote = remote
        self._shell = shell
        self._tools = tools
        self.current = self._resolve(record.state.environment)

    @property
    def is_unread(self) -> bool:
        """Whether the session may have a file that no attempt has read."""
        return self._has_server_file and self._record.state.environment is None

    @property
    def has_setup_from_file(self) -> bool:
        """Whether the setup can change without the session's user knowing."""
        return self._stored.setup is None

    def refresh(self) -> None:
        """Read the environment file as the git server has it. Raises `environment_invalid` if it has a mistake."""
        if not self._has_server_file or not (self._definition or self.is_unread):
            return
        remote, definition = self._remote, self._definition
        remote.ensure_fetched()
        found = remote.read_file(choose_file_ref(definition, remote.base_branch()), list_file_paths(definition))
        with _as_run_error():
            text = read_file_text(found.path, found.content)
        copy = FileCopy(path=found.path, ref=found.ref, commit=found.commit, text=text)
        known = self._record.state.environment
        if known is None or (known.path, known.text) != (copy.path, copy.text):
            self.current = self._resolve(copy)
        directory = self._stored.directory
        if directory and directory != definition.get("directory"):
            own = remote.read_file(found.ref, [f"{directory}/{FILE_NAME}"])
            if own.commit:
                self._tools.warn(
                    f"{own.path} does not apply, because only a stored --subdirectory chooses the file;"
                    " store that directory as a repository of its own"
                )
        if copy != known:
            self._record.update(environment=copy)

    def open_trusted_branch(self) -> ServerBranch:
        """Return the git server's branch from which the environment file is read."""
        definition, known = self._definition, self._record.state.environment
        if known is not None and known.ref and not (definition and self._remote.has_fetched()):
            return self._remote.open_branch(known.ref)
        self._remote.ensure_fetched()
        return self._remote.open_branch(choose_file_ref(definition, self._remote.base_branch()))

    def find_team_check(self) -> str | None:
        """Return the check of the stored repository or its file, which a review's session has turned off."""
        stored = replace(self._stored, check=self._definition.get("check"))
        return self._resolve(self._record.state.environment, stored).repository.check

    def report_mistakes(self) -> None:
        """Warn about the parts of the environment file that have no effect or refer to unknown variables."""
        templates = self.current.repository.variables
        for text in self.current.warnings:
            self._tools.warn(text)
        for name, unknown in policy.list_unknown_references(templates, self._list_known_variables()):
            self._tools.warn(
                f"{FILE_NAME}: {name} refers to ${unknown}, which the session lacks; write $$ for a dollar sign"
            )

    def explain_other_file(self) -> str | None:
        """Return a hint if the setup comes from a file that differs from the one in the session's starting commit."""
        known = self._record.state.environment
        if known is None or not (known.text and self.has_setup_from_file and self._remote.has_fetched()):
            return None
        with contextlib.suppress(AgentError, InvalidRequest):
            own = self._remote.read_file(self._record.state.base_commit, [known.path])
            if read_file_text(own.path, own.content) != known.text:
                return (
                    f"the setup comes from {known.path} on {known.ref}, and this branch started with another version;"
                    f" merge {known.ref}, or give a lasting branch its own file with --environment-branch"
                )
        return None

    def find_broken_edit(self) -> tuple[str, str] | None:
        """Return the path and the mistake of a file that the session has changed, and that would stop all sessions."""
        for path in list_file_paths(self._definition):
            if (content := self._clone.files.read_edit(path, limit=MAX_FILE_BYTES)) is not None:
                try:
                    parse_environment_file(path, read_file_text(path, content))
                except InvalidRequest as error:
                    return path, self._tools.hide(f"{error.message}; {error.hint}" if error.hint else error.message)
        return None

    def list_variables(self, *, with_exports: bool = True) -> dict[str, str]:
        """Return the variables that the environment file sets, apart from the forbidden ones.

        `with_exports` adds the variables that the setup command has exported.
        """
        repository, known = self.current.repository, self._list_known_variables()
        values = policy.expand(self._drop_forbidden(repository.variables), known)
        if with_exports and repository.setup and repository.setup_exports:
            known |= values
            for name, template in self._drop_forbidden(self._read_exports()).items():
                values |= policy.expand({name: template}, known)
        return values

    def list_filter_variables(self) -> dict[str, str]:
        """Return the check's variables for the git filters that OAH's own git commands run."""
        return select_filter_variables(self._list_known_variables() | self.list_variables())

    def prepare_command(self, step: str, command: str, directory: str | None) -> str:
        """Return the script of a setup, a check or the hooks, with the repository's variables."""
        entries = self.current.repository.check_entries if step == "check" else ()
        script = command if step == "hooks" else commands.guard_lines(command, entries)
        if directory is not None:
            script = f"cd {shlex.quote(f'./{directory}')}\n{script}"
        variables, lines = self.list_variables(with_exports=step != "setup"), []
        if step == "hooks" and variables:
            variables = {name: value for name, value in variables.items() if not name.startswith("GIT_")}
            lines.append(_OWN_GIT)
        if variables:
            lines.append(self._shell.load_command(variables))
        if step == "setup" and self.current.repository.setup_exports:
            script = self._shell.record_variables(script)
        if step == "setup":
            script = self._shell.report_processes(script)
        return commands.start_script(command, "\n".join((*lines, script)))

    def run_setup(self, run: Callable[[], tuple[bool, str]]) -> tuple[bool, str]:
        """Run the repository's setup command, and store the environment variables that it exports.

        They go into a file in the clone, so that the setup cache and the session's snapshots include them.
        """
        if not self.current.repository.setup_exports:
            return run()
        self._shell.take_recording()  # An interrupted setup may have left one.
        passed, output = run()
        before, after = self._shell.take_recording()
        if passed and not after:
            self._tools.warn(
                "the variables of the setup are lost; it must not end with `exec`, "
                "call `exit` after setting its own EXIT trap, or empty $TMPDIR"
            )
        if passed:
            self._clone.setup.write_exports(json.dumps(self._record_exports(before, after) if before else {}))
        return passed, output

    @property
    def _has_server_file(self) -> bool:
        return self._stored.name is not None and self._stored.environment_file is None

    def _resolve(self, copy: FileCopy | None, stored: GitRepository | None = None) -> RepositoryEnvironment:
        if self._stored.environment_file is not None:
            copy = FileCopy(path=FILE_NAME, text=self._stored.environment_file)
        file = EnvironmentFile()
        if copy is not None and copy.text:
            with _as_run_error():
                file = parse_environment_file(copy.path, copy.text)
            if set(file.reads).difference(self._stored.reads):  # The warning names the line.
                file = parse_environment_file(copy.path, copy.text, with_places=True)
        environment = resolve_environment(
            stored or self._stored, file, stored_env=self._tools.session_variables, defaults={}, watch={}
        )
        return replace(environment, settings=())  # They have the values of secrets.

    def _list_known_variables(self) -> dict[str, str]:
        known = self._shell.base_variables | dict(self._tools.session_variables)
        return known | {"PWD": "/".join(filter(None, (known["OAH_CHECKOUT"], self._stored.directory)))}

    def _drop_forbidden(self, templates: Mapping[str, str]) -> dict[str, str]:
        if forbidden := [name for name in templates if self._tools.is_forbidden_variable(name)]:
            self._tools.warn(
                f"the repository cannot set {', '.join(forbidden)}, so the session has not received it;"
                " use `oah repo set NAME --env`"
            )
        return {name: value for name, value in templates.items() if name not in forbidden}

    def _record_exports(self, before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, str]:
        own = self._shell.own_paths | {value: name for name, value in self._tools.list_changing_variables().items()}
        templates = policy.record_exports(before, after, own)
        for name, template in list(templates.items()):
            if secret := self._tools.find_secret([template.encode(errors="replace")]):
                self._tools.warn(f"the setup's variable {name} was dropped, because it contains the secret {secret}")
                del templates[name]
        return templates

    def _read_exports(self) -> dict[str, str]:
        with contextlib.suppress(ValueError, AttributeError):  # The agent can write the note.
            exports = json.loads(self._clone.setup.read_exports())
            return {name: value for name, value in exports.items() if isinstance(value, str) and "\0" not in value}
        return {}


@contextlib.contextmanager
def _as_run_error() -> Generator[None]:
    try:
        yield
    except InvalidRequest as error:
        raise AgentError(error.message, code="environment_invalid", hint=error.hint) from None
