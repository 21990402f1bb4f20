"""Let a restore reach the session's git server, which it needs only to replace a damaged base."""

from dataclasses import dataclass
from pathlib import Path

from oah.core.model.repositories.repository import GitRepository
from oah.errors import AgentError
from oah.ports.homes import CheckoutSource
from oah.ports.secrets import require_secret
from oah.services.repositories.definitions import read_repository
from oah.worker.context import RepositoryAdapters
from oah.worker.execution.repository_tools import exchange_app_key
from oah.worker.execution.turn_control import AttemptControl


@dataclass(frozen=True, slots=True)
class AttemptCheckoutSource:
    """Clones the session's repository for a restore, and shows git's progress in the run's output.

    It implements `CheckoutSource` and `Progress`. The repository's definition and secret are read only when needed.
    """

    adapters: RepositoryAdapters
    control: AttemptControl

    def clone(self, into: Path, commit: str | None) -> None:
        with self.control.budget:
            self._open().clone(into, commit)

    def verify_history(self, top: Path) -> None:
        self._open().verify_history(top)

    def show(self, text: str) -> None:
        self.control.on_output(text)

    def raise_if_stopped(self) -> None:
        self.control.raise_if_stopped()

    def _open(self) -> CheckoutSource:
        session = self.control.access.session
        repository = read_repository(self.control.store.repositories, session)
        if repository is None:
            raise AgentError("the session has no repository", code="repository_failed")
        return self.adapters.checkouts.open_source(session, repository, lambda: self._read_credential(repository), self)

    def _read_credential(self, repository: GitRepository) -> str | None:
        name, workspace_id = repository.secret, self.control.access.session.workspace_id
        if not name:
            return None
        value = require_secret(self.control.secrets, name, workspace_id)
        return exchange_app_key(repository, self.adapters.forge, name, value)
