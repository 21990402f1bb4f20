"""Run several shell commands in one sandbox, and read the output and the failure of each separately."""

import mmap
import secrets
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import IO

from oah.adapters.git.command import describe_exit
from oah.errors import OahError


@dataclass(frozen=True, slots=True)
class Section:
    """A range of a command's output. It stays in its file until it is read, because a patch can have any size."""

    data: mmap.mmap
    start: int
    end: int
    failure: str | None = None

    @property
    def size(self) -> int:
        """The number of bytes."""
        return self.end - self.start

    def read(self) -> bytes:
        """Return the bytes. Raises OahError if the command has failed."""
        if self.failure is not None:
            raise OahError(self.failure)
        return self.data[self.start : self.end]

    def partition(self, separator: bytes) -> tuple[Section, Section]:
        """Return the parts before and after the first separator. Without one, the second part is empty."""
        at = self.data.find(separator, self.start, self.end)
        if at < 0:
            return self, replace(self, start=self.end)
        return replace(self, end=at), replace(self, start=at + len(separator))


class Sections:
    """A script that runs each command in a subshell, whether or not the earlier ones have succeeded.

    Attributes:
        code: The shell code. Its standard output must go to a file, for `read`.
    """

    def __init__(self, commands: Sequence[str]) -> None:
        self._count = len(commands)
        self._boundary = secrets.token_hex(16)
        report = f"printf '{self._boundary}%s %s{self._boundary}' $? \"$errors\""
        steps = "; ".join(f"errors=$({{ {each}; }} 2>&1 >&3); {report}" for each in commands)
        self.code = f"{{ {steps}; }} 3>&1"

    @contextmanager
    def read(self, file: IO[bytes]) -> Generator[list[Section]]:
        """Yield each command's output. Raises OahError if the script has not ended."""
        try:
            data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        except ValueError:  # The file is empty.
            raise OahError("git's output is missing") from None
        with data:
            rest = Section(data, 0, len(data))
            sections = []
            for _ in range(self._count):
                output, rest = rest.partition(self._boundary.encode())
                report, rest = rest.partition(self._boundary.encode())
                status, _, errors = report.read().partition(b" ")
                if not status.isdigit():
                    raise OahError("git's output is incomplete")
                sections.append(replace(output, failure=describe_exit(int(status), errors) if int(status) else None))
            yield sections
