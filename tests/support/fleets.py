"""Fixtures for fleets of real processes, in directories short enough for Unix socket paths."""

import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.embedded.private import stop_if_unused
from oah.testing.fleet import Fleet
from tests.support.warm import warm


@pytest.fixture
def short_tmp() -> Iterator[Path]:
    """A short temporary directory. Teardown also stops private servers inside it."""
    directory = Path(tempfile.mkdtemp(prefix="oah-t-", dir="/tmp"))
    yield directory
    for data_dir in (directory, *directory.glob("*")):
        stop_if_unused(data_dir)
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
def start_fleet(short_tmp: Path) -> Iterator[Callable[..., Fleet]]:
    """Factory for fleets that stop at teardown, one per directory. Pass `starter=execute` for fresh interpreters."""
    with ExitStack() as stack:

        def start(name: str = "d", **options: Any) -> Fleet:
            return stack.enter_context(Fleet(short_tmp / name, **{"starter": warm(), **options}))

        yield start
