"""Tune garbage collection for faster process startup.

Objects created at startup live until exit. Scanning them frees nothing and takes about a seventh of the startup time,
so collection is disabled during startup and those objects are then frozen.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def pause_gc() -> Iterator[None]:
    """Disable garbage collection until the block exits or `freeze_gc` is called."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def freeze_gc() -> None:
    """Exclude all existing objects from future collections, and enable the collector."""
    gc.freeze()
    gc.enable()
