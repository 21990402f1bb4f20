"""Read and close a change's pull request, at the pace that its forge allows."""

from dataclasses import dataclass, field

from oah.core.model.changes.change import MemberKey
from oah.core.model.repositories.repository import GitRepository
from oah.core.policy.changes.pacing import RequestKind, find_window
from oah.core.policy.runs.retry import PUBLISH_PACED
from oah.ports.repositories import Forge, RetryLater
from oah.ports.store.changes import ChangeStore, TaskStore


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberForge:
    """Makes the forge requests for one repository of a change.

    Methods raise `AgentError`, or `RetryLater` if the forge's rate limit allows no request yet.
    """

    key: MemberKey
    repository: GitRepository
    token: str = field(repr=False)
    forge: Forge
    changes: ChangeStore
    tasks: TaskStore

    def reserve(self, kind: RequestKind, *, patience: float = 0) -> float:
        """Reserve a request and return the seconds to wait for it, which are at most `patience`."""
        address = self.repository.web_address
        window = find_window(self.forge.identify(address, self.token), kind)
        wait = 0 if window is None else self.changes.reserve_request(address.origin, kind, window, patience=patience)
        if wait > patience:
            message = f"waiting about {wait:.0f} s to stay within the rate limits of {address.host}"
            raise RetryLater(message, code=PUBLISH_PACED, seconds=wait, patience=0)
        return wait

    def read_state(self, url: str) -> str:
        """Ask whether a pull request is open, merged or closed, and record the answer."""
        state = self.forge.read(self.repository.web_address, self.token, url).status
        self.record_state(url, state)
        return state

    def refresh(self, url: str) -> str:
        """Read, record and return the state of a pull request that no watch polls.

        Unlike `read_state`, this also records whether the pull request has a conflict.
        """
        found = self.forge.read(self.repository.web_address, self.token, url)
        self.record_state(url, found.status)
        self.tasks.record_conflict((self.key.workspace_id, self.key.repository, url), has_conflict=found.has_conflict)
        return found.status

    def find_open(self, branch: str, *, containing: str) -> str | None:
        """Return the URL of a branch's open pull request, if its description has this text."""
        return self.forge.find_open(self.repository.web_address, self.token, branch, containing=containing)

    def record_state(self, url: str, state: str) -> None:
        """Record a pull request's state, which `oah change show` displays."""
        self.tasks.record_state((self.key.workspace_id, self.key.repository, url), state)

    def withdraw(self, url: str) -> None:
        """Close the change's own open pull request.

        The withdrawal is recorded first, so that the closed pull request never looks like a person's rejection.
        """
        self.changes.mark_withdrawn(self.key)
        self.forge.close(self.repository.web_address, self.token, url)
        self.record_state(url, "closed")
