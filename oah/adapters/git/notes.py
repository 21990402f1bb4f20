"""Read and write OAH's own small files in a session's clone, without entering the sandbox.

The agent can replace any of them, so no link is followed, and a reader must validate the content.
"""

import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from oah.errors import AgentError
from oah.files.confined import Tree

_MAX_BYTES = 50_000_000


@dataclass(frozen=True, slots=True)
class Notes:
    """The notes below the top of a clone."""

    top: Tree

    def exists(self, name: str) -> bool:
        """Return whether there is an entry of any type."""
        return self.top.file(name).exists()

    def read(self, name: str) -> str:
        """Return a note without its final line breaks. Anything but a regular file of the agent's user is empty."""
        with suppress(OSError), self.top.file(name).open() as file:
            size = min(os.fstat(file.fileno()).st_size, _MAX_BYTES)
            return os.fsdecode(file.read(size)).rstrip("\n")
        return ""

    def write(self, name: str, text: str) -> None:
        """Replace a note in one step. Raises AgentError."""
        with _translate_errors(name):
            draft = self.top.file(f"{name}.new")
            draft.replace(text.encode())
            draft.move_to(name)

    def move(self, name: str, target: str) -> None:
        """Rename a note if it exists. Raises AgentError."""
        with _translate_errors(name), suppress(FileNotFoundError):
            self.top.file(name).move_to(target)

    def remove(self, name: str) -> None:
        """Remove a note if it exists. Raises AgentError."""
        with _translate_errors(name), suppress(FileNotFoundError):
            self.top.file(name).remove()


@contextmanager
def _translate_errors(name: str) -> Generator[None]:
    try:
        yield
    except OSError as error:
        raise AgentError(f"cannot write {name} in the session's clone: {error}", code="repository_failed") from error
