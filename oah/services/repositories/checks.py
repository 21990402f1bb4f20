"""Run a repository's check, and decide whether the agent gets another turn to fix its work."""

from __future__ import annotations

from dataclasses import replace

from oah.core.model.repositories.repository import (
    Checkout,
    CheckReport,
    GitRepository,
)
from oah.core.policy.repositories import dependencies
from oah.core.policy.repositories import publishing as policy
from oah.errors import AgentError
from oah.ports.repositories import (
    Clone,
)
from oah.services.repositories.attempt import CheckoutRecord, SavedFiles, digest_text
from oah.services.repositories.commands import RepositoryCommands
from oah.services.repositories.session_environment import SessionEnvironment


class Checks:
    """The check of one attempt. Methods raise AgentError.

    Attributes:
        report: The latest result, or None if the repository has no check.
        fix_turns: How many turns the run has spent on fixes, in all of its attempts.
    """

    def __init__(
        self,
        environment: SessionEnvironment,
        commands: RepositoryCommands,
        *,
        record: CheckoutRecord,
        clone: Clone,
        files: SavedFiles,
        from_forge: bool,
    ) -> None:
        self._environment, self._commands = environment, commands
        self._record, self._clone, self._files = record, clone, files
        self._from_forge = from_forge
        self._has_asked_for_repair = False
        self.report = CheckReport() if self._repository.check else None
        self.fix_turns = 0

    def run(self, *, repeat_failure: bool) -> bool:
        """Run the check unless its result for these files is known. Return False if it ran and failed."""
        command = self._repository.check
        if not command or self.report is None:
            return True
        tree, status = self._clone.tree(), self._state.check
        if tree == self._state.checked_tree and not (repeat_failure and status == "failed"):
            self._record.update()
            self.report = replace(self.report, status=status)
            return True
        self.report = CheckReport(fix_turns=self.report.fix_turns)
        if self._state.checked_tree is None and tree == self._clone.base_tree():
            return True
        self._record.update(check="not_run", checked_tree=None)
        if self._files.head is None:
            self._files.save(self._clone.head())
        if self._repository.setup_inputs or self._from_forge:
            self._commands.set_up_if_needed()
        passed, output = self._commands.run("check", command, self._commands.start_directory())
        self._record.update(check="passed" if passed else "failed", checked_tree=self._clone.tree())
        self.report = replace(self.report, status=self._state.check, output=output)
        return passed

    def next_fix_prompt(self, *, agent_can_fix: bool) -> str:
        """Return the prompt for another turn after a failed check. Raises `check_failed` if no turn is left."""
        if not (agent_can_fix and self._take_fix_turn()):
            raise self.describe_failure()
        return policy.fix_prompt(self._repository.check or "", self.report.output if self.report else "")

    def ask_to_repair_file(self, *, agent_can_fix: bool) -> str | None:
        """Return a prompt, once, if the session has broken the environment file. If it stays broken, warn."""
        try:
            broken = self._environment.find_broken_edit()
        except AgentError:  # The check or the commit reports a clone that git cannot read.
            return None
        if broken is None:
            return None
        _, mistake = broken
        if agent_can_fix and not self._has_asked_for_repair and self._take_fix_turn():
            self._has_asked_for_repair = True
            return policy.file_fix_prompt(mistake)
        self._record.warn(f"once merged, this change stops all sessions of the repository: {mistake}")
        return None

    def ask_to_fix(self, error: AgentError) -> str | None:
        """Return the prompt for another turn if the agent's work has caused an error, and a turn is left."""
        prompts = {"hook_failed": policy.hook_fix_prompt, "publish_contains_proxy": dependencies.proxy_fix_prompt}
        if error.code == "setup_failed" and self._commands.has_edited_inputs():
            prompts[error.code] = dependencies.setup_fix_prompt
        return prompts[error.code](error.message) if error.code in prompts and self._take_fix_turn() else None

    def count_fix_turns(self, count: int) -> None:
        """Set the number of turns that have been spent on fixes."""
        self.fix_turns = count
        if self.report is not None:
            self.report = replace(self.report, fix_turns=count)

    def follow_definition(self) -> None:
        """Use the current check command. A recorded result of another command no longer counts."""
        check = "\0".join(self._repository.check_entries) or self._repository.check or ""
        self._record.state = policy.follow_check(self._state, digest_text(check))
        self.report = (self.report or CheckReport(fix_turns=self.fix_turns)) if self._repository.check else None

    def describe_failure(self) -> AgentError:
        """Return the error for a failed check, with the end of its output."""
        output = self.report.output[-policy.MAX_ERROR_CHARACTERS :] if self.report else ""
        return AgentError(f"the check `{self._repository.check}` failed: {output}", code="check_failed")

    def _take_fix_turn(self) -> bool:
        """Count a turn that fixes the work. Return False if none is left."""
        if self.fix_turns >= self._repository.fix_turns:
            return False
        self.count_fix_turns(self.fix_turns + 1)
        return True

    @property
    def _repository(self) -> GitRepository:
        return self._environment.current.repository

    @property
    def _state(self) -> Checkout:
        return self._record.state
