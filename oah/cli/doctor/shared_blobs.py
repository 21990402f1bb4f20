"""Check that the workers write to the blob store that the API reads, by looking for the recordings of recent runs."""

from collections.abc import Iterator, Mapping

from oah.cli.doctor.findings import Finding, ok, warn
from oah.core.model.ids import WorkerId, worker_name
from oah.errors import NotFound
lazy from oah.client import Client

_RECENT_RUNS = 10
_MAX_WORKERS = 3
"""Each sample downloads one recording."""


def examine_shared_blobs(client: Client) -> Iterator[Finding]:
    """Read the latest recording of each worker that has recently completed a run."""
    runs = _find_recorded_runs(client)
    missing = {worker: run_id for worker, run_id in runs.items() if not _has_recording(client, run_id)}
    if missing:
        yield warn(
            "shared_blobs",
            f"the API's blob store lacks the recording of {_describe(missing)}, so diffs and files can be missing too",
            "give the API, the controllers and the workers the same OAH_BLOBS_URL, such as database://",
        )
    elif runs:
        yield ok("shared_blobs", f"the API reads the recordings of {', '.join(sorted(runs))}")


def _find_recorded_runs(client: Client) -> dict[str, str]:
    """Return the ID of the latest completed run with a recording, by the name of its worker."""
    found: dict[str, str] = {}
    for run in client.runs(status="completed", limit=_RECENT_RUNS):
        for attempt in client.attempts(run["id"])[-1:]:
            if attempt["recording"] and len(found) < _MAX_WORKERS:
                found.setdefault(worker_name(WorkerId(attempt["worker_id"])), run["id"])
    return found


def _has_recording(client: Client, run_id: str) -> bool:
    try:
        client.recording(run_id)
    except NotFound as error:
        return error.code != "no_recording"  # Otherwise the whole run has just been deleted.
    return True


def _describe(runs: Mapping[str, str]) -> str:
    return " and ".join(f"{run_id} from worker {worker}" for worker, run_id in sorted(runs.items()))
