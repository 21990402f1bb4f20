"""Find workers that have one identity, because one's data directory is a copy of the other's."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import timedelta

from oah.core.model.fleet.problem import DetectedProblem, ProblemKind
from oah.core.model.fleet.worker import WorkerReport
from oah.core.policy.monitoring.problems import format_command

OVERLAP = timedelta(seconds=90)
"""How long two workers must have run together. A network file system may show an old stamp for a minute."""


def find_clones(workers: Iterable[WorkerReport]) -> Iterator[DetectedProblem]:
    """Yield a problem for each worker whose disk has the storage ID of an older worker's disk, but is another one."""
    by_disk: dict[str, list[WorkerReport]] = defaultdict(list)
    for worker in sorted(workers, key=lambda each: each.started_at):
        if worker.storage_id and worker.start_stamp and worker.last_seen_at:
            by_disk[worker.storage_id].append(worker)
    for same in by_disk.values():
        original, *others = _list_overlapping(same) or same[:1]
        yield from (_describe_clone(each, original) for each in others if each.start_stamp != original.start_stamp)


def _list_overlapping(workers: Sequence[WorkerReport]) -> list[WorkerReport]:
    """Return the workers that have reported well after the last start, unlike one that has been restarted."""
    settled_at = workers[-1].started_at + OVERLAP
    return [each for each in workers if each.last_seen_at and each.last_seen_at >= settled_at]


def _describe_clone(clone: WorkerReport, original: WorkerReport) -> DetectedProblem:
    return DetectedProblem(
        kind=ProblemKind.BROKEN_WORKER,
        cause="copied_disk",
        culprit=clone.name,
        pool=clone.pool,
        since=clone.started_at,
        summary=(
            f"worker {clone.id} on {clone.host} has a copy of the data directory of {original.id} on {original.host}, "
            "so sessions move between them unnoticed. Drain it, delete workers/ and homes/.mark in its data directory, "
            "and start it again"
        ),
        commands=(format_command("worker", "drain", clone.id),),
    )
