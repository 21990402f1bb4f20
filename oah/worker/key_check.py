"""Decide whether a secret that this worker cannot decrypt is the worker's fault or the run's.

It is the worker's while another worker of the same lane has a key that this one lacks. The run is then released, and
this worker accepts no runs. Without such a worker, waiting would not help, so the run fails.
"""

import contextlib
from collections.abc import Callable, Sequence

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerCheck, WorkerReport, WorkerState
from oah.core.model.sessions.session import Session
from oah.errors import Unavailable
from oah.ports.store.access.secrets import SecretStore

KEY_ERRORS = ("secrets_key_wrong", "secrets_key_missing")


class KeyCheck:
    """A preflight check that fails while another worker can decrypt secrets that this worker cannot.

    It passes until a run has met an unreadable secret, because not every worker needs an encryption key.
    """

    def __init__(
        self,
        secrets: SecretStore,
        key_ids: Callable[[], frozenset[str]],
        list_workers: Callable[[], Sequence[WorkerReport]],
    ) -> None:
        self._secrets = secrets
        self._key_ids = key_ids
        self._list_workers = list_workers
        self._session: Session | None = None
        self._problem: str | None = None

    def note_unreadable(self, session: Session) -> None:
        """Record that a secret of this session is unreadable, so that later checks examine its workspace's secrets."""
        self._session = session

    def __call__(self) -> None:
        """Raise Unavailable while another worker can read more of those secrets."""
        if self._session is not None:
            with contextlib.suppress(Unavailable):  # The last result stands during an outage.
                self._problem = self._find_problem(self._session)
        if self._problem is not None:
            raise Unavailable(self._problem, code="secrets_key_wrong")

    def _find_problem(self, session: Session) -> str | None:
        needed = {each.key_id for each in self._secrets.list_secrets(session.workspace_id)}
        lacking = needed - self._key_ids()
        for worker in self._list_workers():
            if _can_take_over(worker, session.lane) and (keys := lacking.intersection(worker.key_ids)):
                return f"OAH_SECRETS_KEY lacks the key {min(keys)} for stored secrets, which worker {worker.name} has"
        return None


def _can_take_over(worker: WorkerReport, lane: Lane) -> bool:
    is_leaving = worker.cordoned or worker.draining or worker.state is WorkerState.STOPPING
    serves = worker.pool == lane.pool and lane.profile in worker.profiles
    return serves and not is_leaving and WorkerCheck.SECRETS not in worker.pressure
