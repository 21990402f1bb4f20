"""Commit concurrent submits in shared transactions, using `oah.runtime.group_commit`."""

from collections.abc import Callable, Sequence

from oah.errors import RequestError
from oah.ports.store.protocol import AcceptedRun, NewRun
from oah.ports.telemetry import Telemetry
from oah.runtime.group_commit import GroupCommit

Commit = Callable[[Sequence[NewRun]], list[AcceptedRun | RequestError]]


class SubmitBatcher:
    """Group commit for submits, shared by all request threads.

    Accepted runs are passed to a callback after each commit. Batches are limited in size, but a single caller's runs
    may exceed the limit.
    """

    def __init__(
        self,
        commit: Commit,
        *,
        committed: Callable[[Sequence[AcceptedRun]], None],
        telemetry: Telemetry,
        max_size: int = 256,
    ) -> None:
        self._commit = commit
        self._on_committed = committed
        self._telemetry = telemetry
        self._batches: GroupCommit[NewRun, AcceptedRun | RequestError] = GroupCommit(
            self._commit_batch, max_batch=max_size
        )

    @property
    def waiting(self) -> int:
        """Number of callers whose batch has not started."""
        return self._batches.waiting

    @property
    def busy(self) -> bool:
        """Whether a commit is in progress."""
        return self._batches.busy

    def submit(self, runs: Sequence[NewRun]) -> list[AcceptedRun | RequestError]:
        """Commit the runs and return their results in input order.

        Raises `Unavailable` or `InDoubt`, in which case no run is known to be accepted.
        """
        return self._batches(runs)

    def _commit_batch(self, runs: Sequence[NewRun]) -> list[AcceptedRun | RequestError]:
        results = self._commit(runs)
        self._telemetry.observe("oah_batch_size", len(runs), work="submit")
        self._on_committed([result for result in results if isinstance(result, AcceptedRun)])
        return results
