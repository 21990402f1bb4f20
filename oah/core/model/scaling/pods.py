"""What Kubernetes knows about the pods of a pool."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum

from oah.core.model.runs.run import RunError


class StartStage(IntEnum):
    """How far from starting a pod is. A higher stage is worse."""

    STARTING = 0
    UNSCHEDULED = 1
    """No node has room for it, which a node autoscaler may still change."""
    FAILING = 2


@dataclass(frozen=True, slots=True)
class PodStart:
    """A pod whose worker has not started. `pod` is empty if the pod could not be created."""

    pod: str
    stage: StartStage
    reason: str


@dataclass(frozen=True, slots=True)
class NewWorkers:
    """Whether the workers that a pool still lacks can start, with the reason in Kubernetes' words."""

    can_start: bool
    reason: str


@dataclass(frozen=True, slots=True)
class Restart:
    """The latest restart of one container."""

    container: str
    count: int
    reason: str


@dataclass(frozen=True, slots=True)
class LivePod:
    """A pod that has not ended.

    Attributes:
        may_be_moved: Whether a node autoscaler is still free to evict it, because nobody has said otherwise.
        restarts: The restarts that its worker has not been told of.
    """

    name: str
    may_be_moved: bool = False
    restarts: tuple[Restart, ...] = ()


@dataclass(frozen=True, slots=True)
class DeadPod:
    """A pod whose containers have all ended for good. It has an `error` if it exceeded a limit of its own."""

    name: str
    reason: str
    error: RunError | None = None
