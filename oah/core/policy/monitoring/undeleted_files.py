"""Report the directories of sessions that workers cannot delete."""

import shlex
from collections.abc import Iterable, Iterator

from oah.core.model.fleet.problem import DetectedProblem, ProblemKind
from oah.core.model.fleet.worker import WorkerReport


def find_undeleted_files(workers: Iterable[WorkerReport]) -> Iterator[DetectedProblem]:
    """Yield a problem for each worker with such directories. Of the workers that share one, the first names it."""
    named: set[str] = set()
    for worker in sorted(workers, key=lambda each: each.name):
        if paths := [path for path in worker.undeleted if path not in named]:
            named.update(paths)
            yield DetectedProblem(
                kind=ProblemKind.UNDELETED_FILES,
                culprit=worker.name,
                pool=worker.pool,
                summary=(
                    f"worker {worker.name} cannot delete all files in {', '.join(paths)}, which usually means that "
                    f"another user owns them. Delete them on {worker.host}"
                ),
                commands=(shlex.join(("sudo", "rm", "-rf", *paths)),),
            )
