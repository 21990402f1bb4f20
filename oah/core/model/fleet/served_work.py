"""The work that a local supervisor gives its session worker."""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedWork:
    """The work that a local supervisor assigns to its worker.

    Attributes:
        pools: The pools whose sessions the worker claims.
        paths: The `PATH` of each command that submits runs to those pools.
        repositories: The local git repositories in which those sessions have worktrees.
    """

    pools: Sequence[str] = ()
    paths: Sequence[str] = ()
    repositories: Sequence[str] = ()
