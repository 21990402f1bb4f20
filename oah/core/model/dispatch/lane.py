"""A lane is a session's routing key, ``<pool>/<profile>``, fixed when the session is created."""

import re
from dataclasses import dataclass

from oah.errors import InvalidRequest

NAME_PATTERN = re.compile(r"^[a-z0-9][a-z0-9._-]{0,62}\Z")
"""Valid pool, profile and workspace names. They are safe in Redis keys, paths and metric labels."""


_HOST = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z")


@dataclass(frozen=True, slots=True, order=True)
class Lane:
    """Selects the workers that can claim a session.

    `host` restricts the lane to workers that have the session's home. It is empty in the lane stored on the session.
    """

    pool: str
    profile: str
    host: str = ""

    def __str__(self) -> str:
        return f"{self.pool}/{self.profile}@{self.host}" if self.host else f"{self.pool}/{self.profile}"

    def with_host(self, host: str) -> Lane:
        """Return this lane restricted to one host."""
        return Lane(self.pool, self.profile, host)

    @classmethod
    def parse(cls, text: str) -> Lane:
        """Parse `pool/profile` or `pool/profile@host`. Raises `InvalidRequest` if it is malformed."""
        name, at, host = text.partition("@")
        pool, slash, profile = name.partition("/")
        if (
            not slash
            or not NAME_PATTERN.match(pool)
            or not NAME_PATTERN.match(profile)
            or (at and not _HOST.match(host))
        ):
            raise InvalidRequest(f"'{text}' is not a valid lane", hint="use the form pool/profile")
        return cls(pool, profile, host)
