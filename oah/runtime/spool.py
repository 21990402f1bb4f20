"""Temporary copies of downloads, so that an error is known before the first byte is sent."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import IO


@contextmanager
def spooled() -> Iterator[IO[bytes]]:
    """Yield a temporary file to fill. It is rewound and left open if the block succeeds, and closed otherwise."""
    with ExitStack() as stack:
        file = stack.enter_context(tempfile.TemporaryFile())
        yield file
        file.seek(0)
        stack.pop_all()
