"""Provide the previous release's source, so that a benchmark can measure it on the same machine."""

import compileall
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.compatibility.versions import COMMITS, PREVIOUS

PROJECT = Path(__file__).parents[1]


@contextmanager
def previous_source() -> Iterator[Path]:
    """Yield a directory for `PYTHONPATH` that holds the previous release, with its bytecode."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        source = Path(name)
        source.chmod(0o755)
        archive = subprocess.check_output(["git", "archive", COMMITS[PREVIOUS], "oah"], cwd=PROJECT)
        subprocess.run(["tar", "x"], cwd=source, input=archive, check=True)
        compileall.compile_dir(source, quiet=1)
        yield source
