"""Tune garbage collection for faster process startup.

Objects created at startup live until exit. Scanning them frees nothing and takes about a seventh of the startup time,
so collection is disabled during startup and those objects are then frozen.
"""

import atexit
import gc
from collections.abc import Generator
from contextlib import contextmanager

YOUNG_OBJECTS = 5_000
"""Allocations between collections. At the default of 700, a batch of runs is scanned several times while in use."""


@contextmanager
def pause_gc() -> Generator[None]:
    """Disable garbage collection until the block exits or `freeze_gc` is called."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def freeze_gc() -> None:
    """Exclude all existing objects from future collections, and enable the collector."""
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
    gc.enable()


def tune_gc_for_command() -> None:
    """Collect less often while a command loads, and skip the collection at exit."""
    gc.set_threshold(YOUNG_OBJECTS)
    atexit.register(gc.freeze)


def collect_garbage() -> None:
    """Free reference cycles now. A quiet process rarely reaches the threshold, and closed agents hold large buffers."""
    gc.collect()
