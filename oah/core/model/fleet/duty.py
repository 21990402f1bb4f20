"""The work that a local supervisor gives its session worker."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Duty:
    """The pools to serve, with their callers' values of `PATH` and the repositories of their sessions' worktrees."""

    pools: Sequence[str] = ()
    paths: Sequence[str] = ()
    repositories: Sequence[str] = ()
