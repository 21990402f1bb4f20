"""The worker's services and the stored state that the repository steps of one attempt share."""

import hashlib
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import replace
from datetime import timedelta
from typing import Any, Protocol

from oah.core.model.repositories.repository import Approval, Checkout
from oah.errors import AgentError
from oah.ports.repositories import RetryLater, SetupTools

_RETRY_SECONDS = (1, 2, 4, 8)


class AttemptTools(SetupTools, Protocol):
    """The worker's services for one attempt."""

    @property
    def session_variables(self) -> Mapping[str, str]:
        """The values of the session's own variables."""

    def list_changing_variables(self) -> dict[str, str]:
        """Return the environment variables that hold a secret, a placeholder or the proxy's address.

        Their values must not be stored.
        """

    def is_forbidden_variable(self, name: str) -> bool:
        """Return whether the repository's file and setup may not set a variable."""

    def step(self, name: str, subject: str) -> AbstractContextManager[dict[str, Any]]:
        """Record the block as a step with the yielded data. An exception or an `error` entry fails the step."""

    def run_command(self, command: str, timeout: timedelta, *, setup: bool = False) -> tuple[bool, str]:
        """Run an input of the `exec` profile in the session's sandbox. Return whether it succeeded, and its output."""

    def has_refused_hosts(self) -> bool:
        """Return whether the session's host list has refused a connection since the last setup began."""

    def is_out_of_time(self) -> bool:
        """Return whether the run has passed a time limit, without being cancelled."""

    def pause(self, seconds: float) -> None:
        """Wait, unless the run is stopped."""

    def save(self, checkout: Checkout) -> None:
        """Store the checkout's state. Raises if the attempt no longer owns the session."""

    def save_files(self) -> None:
        """Take a snapshot from which a later attempt starts."""

    def list_uploads(self) -> Collection[str]:
        """Return the paths that were uploaded to the session since the run started."""

    def list_requesters(self) -> list[str | None]:
        """Return the actor for whom the run works, and the one that has created its session."""

    def locate_session(self) -> str:
        """Return the address of the session in the console."""

    def secret(self, name: str) -> str:
        """Return a secret's current value. For a GitHub App's key, return a token instead."""


class SavedFiles:
    """Takes at most one snapshot for each turn and commit."""

    def __init__(self, tools: AttemptTools) -> None:
        self._tools = tools
        self._head: str | None = None

    def save(self, head: str) -> None:
        """Take a snapshot, unless there is one with this turn and this commit."""
        if head != self._head:
            self._tools.save_files()
            self._head = head

    def forget(self) -> None:
        """Note that a turn has changed the files since the last snapshot."""
        self._head = None

    @property
    def has_turn(self) -> bool:
        """Whether a snapshot has the latest turn."""
        return self._head is not None


class CheckoutRecord:
    """A session's repository state, such as its base and published commits. `store` and `update` also save it."""

    def __init__(self, state: Checkout, tools: AttemptTools) -> None:
        self._state = state
        self._tools = tools

    @property
    def state(self) -> Checkout:
        """The current state."""
        return self._state

    def store(self, state: Checkout) -> None:
        """Replace the state."""
        self._state = state
        self._tools.save(state)

    def defer(self, **changes: Any) -> None:
        """Change some fields, and leave them to the next save."""
        self._state = replace(self._state, **changes)

    def save_unchecked(self) -> None:
        """Save the state without its check result. If the attempt ends before its check, its files are unchecked."""
        self._tools.save(replace(self._state, check="not_run", checked_tree=None))

    def update(self, **changes: Any) -> None:
        """Change some fields."""
        self.store(replace(self.state, **changes))

    def approve(self, approval: Approval) -> None:
        """Save which automatic runs may publish the session's files. Called before and after a turn."""
        self.defer(approval=approval)
        self.save_unchecked()

    def warn(self, text: str) -> None:
        """Add a warning to the run, and keep it for an attempt that resumes after the turn."""
        text = self._tools.hide(text)
        self._tools.warn(text)
        if (turn := self.state.finished_turn) is not None and text not in turn.warnings:
            self.update(finished_turn=replace(turn, warnings=[*turn.warnings, text]))


def retry[T](tools: AttemptTools, operation: Callable[[], T]) -> T:
    """Repeat an operation after a temporary failure, waiting as the server asks or else for longer each time."""
    delays, waited = iter(_RETRY_SECONDS), 0.0
    while True:
        try:
            return operation()
        except AgentError as error:
            if isinstance(error, RetryLater):
                waited += error.seconds
                seconds = error.seconds if waited <= error.patience else 0
            else:
                seconds = next(delays, 0) if error.code == "repository_unreachable" else 0
            if not seconds:
                raise
            tools.show(f"{error.message}; trying again in {seconds:.0f} s\n")
        tools.pause(seconds)


def digest_text(text: str) -> str:
    """Return the SHA-256 digest of a text, in hexadecimal."""
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()


def read_token(tools: AttemptTools, secret: str) -> str:
    """Return the token in a secret, which may start with a user name."""
    return tools.secret(secret).strip().split(":", 1)[-1]
