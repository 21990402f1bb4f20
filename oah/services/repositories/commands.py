"""Run a repository's setup, check and hooks, and keep the files that they write out of the session's change.

A lock file must not gain the address of a worker's proxy. An address that the base branch or the user's variables
already name does not count.
"""

import functools
import json
from collections.abc import Callable, Collection
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta

from oah.core.model.repositories.branches import PLACEHOLDER_COMMIT
from oah.core.model.repositories.repository import GitRepository
from oah.core.policy.providers.proxy_routes import PROXY_HOST_VARIABLE
from oah.core.policy.repositories import commands, dependencies
from oah.core.policy.repositories import publishing as policy
from oah.core.policy.repositories.repository_environment import describe_setup_context
from oah.core.policy.storage.setup_cache import RESTORED
from oah.errors import AgentError
from oah.ports.clone import Clone, ReportAdditions
from oah.ports.repositories import Remote, SetupCache
from oah.services.repositories.attempt import AttemptTools, CheckoutRecord, digest_text
from oah.services.repositories.session_environment import SessionEnvironment

_MAX_OUTPUT_CHARACTERS = 8_000


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The result of a setup, a check or a hook. `uploads` has the paths that were uploaded while it ran."""

    passed: bool
    output: str
    uploads: Collection[str]


@dataclass(frozen=True, slots=True)
class RepositoryCommands:
    """The commands of one attempt. Methods raise AgentError."""

    environment: SessionEnvironment
    _: KW_ONLY
    record: CheckoutRecord
    clone: Clone
    remote: Remote
    tools: AttemptTools

    @property
    def _repository(self) -> GitRepository:
        return self.environment.current.repository

    def start_directory(self) -> str | None:
        """Return the subdirectory in which the agent and the commands start, after making sure that it exists."""
        path, state = self._repository.directory, self.record.state
        may_create = bool(state.pushes) or state.base_commit == PLACEHOLDER_COMMIT
        if path is not None and not self.clone.setup.ensure_directory(path, create=may_create):
            raise AgentError(f"the repository has no directory {path}", code="repository_ref_not_found")
        return path

    def restore_setup(self, restore: Callable[[ReportAdditions], bool], *, is_untouched: bool) -> bool:
        """Call `restore` to unpack the cached result of the setup command, and return whether that succeeded.

        After a success, the setup counts as done.
        """
        self.start_directory()
        generated = self.clone.generated.ignoring_generated(setup=True, is_untouched=is_untouched)
        with self.tools.step("setup", self._repository.setup or "") as data, generated as report_additions:
            is_restored = restore(report_additions)
            data["output"] = RESTORED if is_restored else "the cached result was not usable"
        if is_restored:
            self.clone.setup.mark_set_up(self._build_setup_key())
        return is_restored

    def set_up_if_needed(self, *, force: bool = False, cache: SetupCache | None = None) -> None:
        """Run the setup unless it has succeeded with the current inputs. Raises `setup_failed`."""
        command = self._repository.setup
        if not command:
            return
        if not force and (known := self.clone.setup.read_setup()) is not None:
            if not known:  # Release 0.3.0 did not record which setup it ran.
                self.clone.setup.mark_set_up(self._build_setup_key())
            if not known or known == self._build_setup_key():
                return
        kept: Collection[str] = ()
        if self.has_edited_inputs():
            kept = self.clone.setup.list_tracked(dependencies.list_dependency_globs(self._repository.setup_inputs))
        self.clone.setup.mark_set_up(None)
        result = self.run("setup", command, self.start_directory(), cache, kept=kept)
        if not result.passed:
            excerpt = policy.keep_both_ends(result.output, policy.MAX_ERROR_CHARACTERS)
            hint = "allow the hosts that it needs with --setup-host" if self.tools.has_refused_hosts() else None
            hint = hint or self.environment.explain_other_file()
            raise AgentError(f"the setup `{command}` failed: {excerpt}", code="setup_failed", hint=hint)
        for text in commands.describe_ended_processes(result.output):
            self.record.warn(text)
        self.clone.setup.mark_set_up(self._build_setup_key())  # The setup may have rewritten its own inputs.

    def fill_cache_from_base(self, cache: SetupCache) -> None:
        """Run a new clone's setup on the base's head, so that it can be cached, and keep the result for the clone.

        None of the clone's own commits may run code first. If the cached result does not match the clone's own setup
        inputs, the setup must run again.
        """
        clone, base = self.clone, self.remote.base_head()
        if base is None or self._is_reviewed() or not clone.history.can_visit(base, self._repository.setup_inputs):
            return
        try:
            clone.history.begin_visit(base)
            self.set_up_if_needed(cache=cache)
        except AgentError as error:
            self.record.warn(f"the setup was not cached, because it failed on the base branch: {error.message}")
        clone.history.end_visit()
        if cache.find() is None:
            clone.setup.mark_set_up(None)

    def has_edited_inputs(self) -> bool:
        """Return whether the session has changed an input of a setup that once succeeded."""
        inputs = self._repository.setup_inputs
        return bool(inputs and self.clone.setup.was_set_up() and self.clone.files.list_changed(inputs))

    def run(
        self,
        name: str,
        command: str,
        directory: str | None = None,
        cache: SetupCache | None = None,
        *,
        kept: Collection[str] = (),
    ) -> CommandResult:
        """Run a command as the step `name`.

        Files that the command generates are normally not published, but its edits of the paths in `kept` are.
        """
        script = self.environment.prepare_command(name, command, directory)
        timeout = timedelta(seconds=self._repository.timeout_seconds)
        run = functools.partial(self.tools.run_command, script, timeout, setup=name == "setup")
        if name == "setup":
            run = functools.partial(self.environment.run_setup, run)
        if cache is not None and self._is_reviewed():
            run = functools.partial(cache.run, run)
        earlier = set(self.tools.list_uploads())
        uploads: set[str] = set()
        generated = self.clone.generated.ignoring_generated(setup=name == "setup", kept=kept, foreign=uploads)
        with self.tools.step(name, command) as data, generated:
            passed, output = run()
            uploads.update(set(self.tools.list_uploads()) - earlier)
            data["output" if passed else "error"] = output[-policy.MAX_ERROR_CHARACTERS :]
        warnings = commands.describe_ignored_failures(name, command, output)
        if name == "check":
            warnings += commands.describe_skipped_entries(self._repository.check_entries, output)
        for text in warnings if passed else ():
            self.record.warn(text)
        return CommandResult(passed, (output if name == "setup" else output[-_MAX_OUTPUT_CHARACTERS:]).strip(), uploads)

    def refuse_proxy_address(self, commit: str) -> None:
        """Raise `publish_contains_proxy` for a lock file that would install only through a worker's proxy."""
        variables = self.tools.session_variables
        proxy = variables.get(PROXY_HOST_VARIABLE)
        if not proxy:
            return
        user_values = [*variables.values(), *self._repository.variables.values()]
        for path in self.clone.files.list_changed(
            dependencies.list_pinning_globs(self._repository.setup_inputs), commit
        ):
            added = self.clone.files.list_new_matches(commit, path, dependencies.LOOPBACK_ADDRESS)
            if address := dependencies.find_proxy_address(path, added, proxy=proxy, user_values=user_values):
                message = f"the address of a worker's proxy, {address}, is in {policy.name_files([path])}"
                raise AgentError(message, code="publish_contains_proxy")

    def _build_setup_key(self) -> str:
        repository = self._repository
        context = (json.dumps(each, sort_keys=True) for each in describe_setup_context(repository))
        return digest_text(
            "\0".join((repository.setup or "", self.clone.setup.digest_files(repository.setup_inputs), *context))
        )

    def _is_reviewed(self) -> bool:
        """Return whether the clone is at the base's head. Other commits may run code that nobody has reviewed."""
        return self.clone.files.head() == self.remote.base_head()
